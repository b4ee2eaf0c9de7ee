"""Shows that wrong results are noticed and shrunk, with scripted results in place of servers."""

import unittest

from . import queries
from .report import Report
from .results import DOUBLE, NUMERIC, Failure, Rows
from .shrink import shrink
from .tree import Case, Route, node
from .verdict import Outcome, Verdict, judge

TEXT, BIGINT = 25, 20
ZERO_DIVISOR = Failure("22012", "division by zero")


class Scripted:
    """A session whose results are functions of the statement's text."""

    def __init__(self, ours, theirs):
        self.ours = lambda case: ours(case.query.sql())
        self.theirs = lambda case, wide=False: theirs(case.query.sql())


def column(oid, *values):
    return Rows([oid], [(value,) for value in values])


def case_of(value):
    return Case(queries.projection(value, queries.rows_of("t")), "UTC", False, Route.DIRECT)


class Verdicts(unittest.TestCase):
    def outcome(self, ours, theirs, kind="int"):
        case = case_of(node(kind, node("int", "a.k"), " / 0"))
        return judge(Scripted(lambda _: ours, lambda _: theirs), case).outcome

    def test_rows(self):
        for oid, ours, theirs, expected in [
            (NUMERIC, ["1.50", None], [None, "1.5"], Outcome.EQUAL),
            (DOUBLE, ["NaN", "-0"], ["NaN", "0"], Outcome.EQUAL),
            (NUMERIC, ["1234567.8899999998"], ["1234567.89"], Outcome.DIFFERENT),
            (BIGINT, ["9007199254740992"], ["9007199254740993"], Outcome.DIFFERENT),
            (BIGINT, ["1", "1", "2"], ["1", "2", "2"], Outcome.DIFFERENT),
            (BIGINT, [], ["1"], Outcome.DIFFERENT),
            (TEXT, [""], [None], Outcome.DIFFERENT),
            (TEXT, ["07"], ["7"], Outcome.DIFFERENT),
        ]:
            found = self.outcome(column(oid, *ours), column(oid, *theirs))
            self.assertIs(found, expected, (ours, theirs))

    def test_only_last_digits_of_approximate_values_may_differ(self):
        third = column(NUMERIC, "0.33333333333333333333")
        for ours, expected in [("0.3333333333333", Outcome.EQUAL), ("0.333333", Outcome.DIFFERENT)]:
            self.assertIs(self.outcome(column(NUMERIC, ours), third, "approx"), expected)

    def test_errors(self):
        one = column(BIGINT, "1")
        for ours, theirs, expected in [
            (ZERO_DIVISOR, ZERO_DIVISOR, Outcome.BOTH_FAIL),
            (Failure("0A000", "this is not supported"), one, Outcome.REFUSED),
            (one, ZERO_DIVISOR, Outcome.ACCEPTED),
            (Failure("22023", "cannot cast Utf8View"), ZERO_DIVISOR, Outcome.UNCLEAR),
            (Failure("22023", "Internal error: no"), one, Outcome.UNCLEAR),
            (Failure("XX000", "the statement ended unexpectedly"), one, Outcome.UNCLEAR),
        ]:
            self.assertIs(self.outcome(ours, theirs), expected, ours)

    def test_a_case_shrinks_to_its_cause(self):
        cause = node("text", "upper(", node("text", "'a'"), ")")
        case = case_of(node("int", "length(", node("text", cause, " || a.s"), ")"))
        session = Scripted(
            lambda sql: column(TEXT, "wrong" if "upper" in sql else "right"),
            lambda _: column(TEXT, "right"),
        )
        small, _ = shrink(session, case, judge(session, case))
        self.assertEqual(small.query.sql(), "SELECT upper('a') AS c0")

    def test_a_run_cannot_pass_by_refusing(self):
        for refusals, passes in [(0, True), (20, False)]:
            report = Report(seed=0)
            for outcome in [Outcome.EQUAL] * 100 + [Outcome.REFUSED] * refusals:
                report.count(Route.MATERIALIZED, Verdict(outcome))
            self.assertEqual(report.problems() == [], passes)

    def test_a_seed_repeats_its_cases(self):
        self.assertEqual(queries.case(7, 3), queries.case(7, 3))
        self.assertNotEqual(queries.case(7, 3), queries.case(8, 3))
