"""Decides what the two results of a case mean."""

import re
from dataclasses import dataclass, replace
from enum import Enum

from . import grammar
from .queries import projection
from .results import Failure, Result, Row, Rows, unmatched
from .session import Session
from .tree import Case, Node

OUT_OF_RANGE = "22003"
DATA_EXCEPTION = "22"
EARLIEST_YEAR_BC = 4714
# An internal error, and the end of a statement's time.
UNCLEAR_STATES = {"XX000", "57014"}
UNCLEAR_WORDS = re.compile(
    r"(?i:internal error|panic|bug report)|DataFusion|Arrow|Utf8|\b(U?Int|Float|Decimal|Date)\d+\b"
    r"|\b(Timestamp|Interval|Duration|List|Union|Time64)\(|\bBoolean\b|MonthDayNano"
    r"|[a-z]second\(|\bSome\("
)
ROWS_SHOWN = 4


class Outcome(Enum):
    EQUAL = "equal"
    BOTH_FAIL = "both fail"
    REFUSED = "we refuse"
    # SQL leaves open whether an expression is evaluated if the result does not depend on it.
    NOT_EVALUATED = "only PostgreSQL fails"
    DIFFERENT = "DIFFERENT ROWS"
    ACCEPTED = "MISSING ERROR"
    UNCLEAR = "UNCLEAR ERROR"

    @property
    def is_defect(self) -> bool:
        return self in (Outcome.DIFFERENT, Outcome.ACCEPTED, Outcome.UNCLEAR)


@dataclass(frozen=True)
class Verdict:
    """An outcome, and what each side said."""

    outcome: Outcome
    ours: str = ""
    theirs: str = ""


def judge(session: Session, case: Case) -> Verdict:
    ours, theirs = session.ours(case), _expected(session, case)
    if isinstance(ours, Failure):
        outcome = Outcome.REFUSED if isinstance(theirs, Rows) else Outcome.BOTH_FAIL
        if ours.state in UNCLEAR_STATES or UNCLEAR_WORDS.search(ours.message):
            outcome = Outcome.UNCLEAR
    elif isinstance(theirs, Failure):
        outcome = Outcome.ACCEPTED if _misses_error(session, case) else Outcome.NOT_EVALUATED
    else:
        extra, missing = unmatched(case.query, ours, theirs)
        if not extra and not missing:
            return Verdict(Outcome.EQUAL)
        return Verdict(Outcome.DIFFERENT, _rows(extra), _rows(missing))
    return Verdict(outcome, _describe(ours), _describe(theirs))


def row_expressions(query: Node) -> list[Node]:
    """Returns the compound expressions that need only the values of a row, smallest first."""
    found = [
        piece
        for _, piece in query.walk()
        if piece.kind in (*grammar.VALUES, "approx")
        and len(piece.parts) > 1
        and not piece.contains("call", "from")
    ]
    return sorted(found, key=lambda piece: len(piece.sql()))


def _expected(session: Session, case: Case) -> Result:
    """Our integer constants have 64 bits, so we may answer where PostgreSQL overflows 32."""
    theirs = session.theirs(case)
    if isinstance(theirs, Failure) and theirs.state == OUT_OF_RANGE:
        wide = session.theirs(case, wide=True)
        if isinstance(wide, Failure) or isinstance(session.ours(case), Rows):
            return wide
    return theirs


def _misses_error(session: Session, case: Case) -> bool:
    """Returns true if we also answer the innermost expression on which PostgreSQL fails."""
    source = case.query.parts[-1]
    if case.query.kind != "projection" or not isinstance(source, Node):
        return False
    for expression in row_expressions(case.query):
        part = replace(case, query=projection(expression, source))
        theirs = _expected(session, part)
        if isinstance(theirs, Failure):
            ours = session.ours(part)
            is_data = theirs.state.startswith(DATA_EXCEPTION)
            return is_data and isinstance(ours, Rows) and not _has_early_time(ours)
    return False


def _has_early_time(result: Rows) -> bool:
    """Our arithmetic on timestamps goes on before 4714 BC, where PostgreSQL's range ends."""
    times = (re.fullmatch(r"(\d+)-.* BC", str(value)) for row in result.rows for value in row)
    return any(time and int(time[1]) >= EARLIEST_YEAR_BC for time in times)


def _describe(result: Result) -> str:
    return _rows(result.rows) if isinstance(result, Rows) else f"{result.state}: {result.message}"


def _rows(rows: list[Row]) -> str:
    shown = [", ".join("NULL" if it is None else repr(it) for it in row) for row in rows]
    more = f" and {len(rows) - ROWS_SHOWN} more" if len(rows) > ROWS_SHOWN else ""
    return " ".join(f"({row})" for row in shown[:ROWS_SHOWN]) + more if rows else "no such rows"
