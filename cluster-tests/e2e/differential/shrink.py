"""Reduces a case to a smaller one with the same outcome."""

import re
from collections.abc import Iterator
from dataclasses import replace

from . import grammar
from .data import COLUMNS
from .queries import projection, rows_of
from .session import Session
from .tree import NOTHING, Case, Node, Route, node
from .verdict import Verdict, judge, row_expressions

ATTEMPTS_MAX = 200
COLUMN = re.compile(r"[a-g]\.(\w+)")
BY_NAME = {column.name: column for column in COLUMNS}


def shrink(session: Session, case: Case, verdict: Verdict) -> tuple[Case, Verdict]:
    tried = {case}
    is_smallest = False
    while not is_smallest and len(tried) < ATTEMPTS_MAX:
        is_smallest = True
        for candidate in _candidates(case):
            if candidate in tried or ATTEMPTS_MAX <= len(tried):
                continue
            tried.add(candidate)
            # A candidate that PostgreSQL cannot plan has lost a name or a type that it needs.
            found = judge(session, candidate)
            if found.outcome is verdict.outcome and not found.theirs.startswith("42"):
                case, verdict, is_smallest = candidate, found, False
                break
    return case, verdict


def _candidates(case: Case) -> Iterator[Case]:
    """Yields simpler cases, the most promising first."""
    if case.route is not Route.DIRECT:
        yield replace(case, route=Route.DIRECT)
    for query in _single_expressions(case.query):
        yield replace(case, query=query, route=Route.DIRECT)
    for query in _smaller(case.query):
        yield replace(case, query=query)
    yield replace(case, zone="UTC")
    yield replace(case, sealed=False)
    for query in _with_constants(case.query):
        yield replace(case, query=query)


def _single_expressions(query: Node) -> Iterator[Node]:
    """Yields a query for each expression alone, since one of them is usually the cause."""
    source = query.parts[-1]
    if query.kind == "projection" and isinstance(source, Node):
        yield from (projection(it, source) for it in row_expressions(query)[:-1])
        return
    tables = sorted({it.sql() for _, it in query.walk() if it.kind == "table"} - {"e"})
    for expression in row_expressions(query):
        for path, piece in expression.walk():
            if column := COLUMN.fullmatch(piece.sql()):
                expression = expression.replaced(path, node(piece.kind, f"a.{column[1]}"))
        yield from (projection(expression, rows_of(table)) for table in tables)


def _smaller(query: Node) -> Iterator[Node]:
    for path, piece in query.walk():
        if piece.optional:
            yield query.replaced(path, NOTHING)
        elif piece.kind == "outputs":
            others = [it for _, it in piece.walk() if it.kind == "output"][1:]
            yield from (query.replaced(path, other) for other in others)
        elif piece.kind in grammar.VALUES and len(piece.parts) > 1:
            within = [it for at, it in piece.walk() if at and it.kind == piece.kind]
            columns = [node(it.kind, f"a.{it.name}") for it in COLUMNS if it.kind == piece.kind]
            yield from (query.replaced(path, other) for other in within[:3] + columns[:1])


def _with_constants(query: Node) -> Iterator[Node]:
    """Replaces a column by one of its values, so that the statement shows its input."""
    if query.kind != "projection":
        return
    for path, piece in query.walk():
        name = COLUMN.fullmatch(piece.sql())
        if name and (column := BY_NAME.get(name[1])):
            for value in [*column.values(" FROM x " in query.sql()), None]:
                yield query.replaced(path, node(piece.kind, column.literal(value)))
