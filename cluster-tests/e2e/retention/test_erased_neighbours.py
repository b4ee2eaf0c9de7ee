"""One customer is erased from views with a horizon in which the rows of others have read hers."""

from functools import partial

from federation.servers import once_available
from transactions.cluster import killed

from .folds import ANN
from .test_erasure import ERASE
from .test_erasure_shapes import START, ShapeCase
from .test_long_lived_erasure import CLICKS, HORIZON, RETAINED

BY_ITEM = "OVER (PARTITION BY item ORDER BY at)"
ONCE = f"""SELECT item, customer, at FROM (SELECT *, lag(at) {BY_ITEM} AS previous FROM orders) o
  WHERE previous IS NULL OR previous < at - INTERVAL '1 hour'"""
BEFORE = f"""SELECT item, customer, lag(customer) {BY_ITEM} AS who, lag(cents) {BY_ITEM} AS cents
  FROM orders"""
TOTALS = f"""SELECT customer, at, (sum(cents) {BY_ITEM})::BIGINT AS cents,
  min(customer) {BY_ITEM} AS least FROM orders"""
NEAR = "o.at BETWEEN c.at AND c.at + INTERVAL '30 seconds'"


class Neighbours(ShapeCase):
    def test_deduplication_on_three_nodes(self) -> None:
        self.start(
            node_count=3, once=f"{RETAINED} AS {ONCE}", sent=f"{HORIZON} AS {ONCE} EMIT FINAL"
        )
        self.node.sql("CREATE INDEX by_customer ON once (customer)")
        self.add(("bob", 3, 1, 23))
        self.check("SELECT item, customer FROM once", (1, ANN), (2, ANN), (3, "bob"))
        self.assertIn('"once" has freed earlier rows', self.erase())
        with killed(self.nodes[0]):
            pass

        # Only a repeat that is not final takes her place.
        self.check("SELECT item, customer FROM once", (2, "dan"), (3, "bob"))
        self.check("TABLE sent")
        self.check_disk()
        self.add(("fay", 2, 1, 20), ("fay", 1, 1, 24), (ANN, 4, 1, 24), ("cy", 3, 1, 35))
        for view in ("once", "sent"):
            self.check(f"SELECT item, customer FROM {view}", (2, "fay"), (3, "bob"), (4, ANN))
            audits = [once_available(partial(it.sql, f"AUDIT VIEW {view}")) for it in self.nodes]
            self.assertEqual(len({audit[0][4] for audit in audits}), 1, audits)

    def test_the_other_copies_know_what_was_final_when_the_statement_returned(self) -> None:
        self.start(node_count=3, sent=f"{HORIZON} AS {ONCE} EMIT FINAL")
        first, *others = self.nodes
        self.erase()

        # The others lose what they have not flushed, and cannot import the first one's state.
        with killed(first):
            with killed(*others):
                pass
            for node in others:
                self.assertEqual(once_available(partial(node.sql, "TABLE sent")), [])
        self.check("TABLE sent")

    def test_totals_and_hashes_after_deduplication(self) -> None:
        self.start(
            once=f"{HORIZON} AS {ONCE}",
            counts="WITH (dataflow = true) AS SELECT customer, count(*) FROM once GROUP BY 1",
            hashed=f"{HORIZON} AS SELECT item, md5(customer) AS c FROM ({ONCE}) o",
            lowered=f"{HORIZON} AS SELECT item, lower(customer) AS c FROM ({ONCE}) o",
        )
        # A key that is spelled alike keeps its open row, which an earlier order can still retract.
        self.add((ANN.upper(), 3, 1, 23))
        self.erase()
        self.check("TABLE lowered", (2, "dan"), (3, ANN))
        self.add(("dan", 3, 1, 22))
        self.check("TABLE lowered", (2, "dan"), (3, "dan"))
        self.check("TABLE counts", ("dan", 2))
        self.check("SELECT item, c = md5('dan') FROM hashed", (2, True), (3, True))

    def test_lag_totals_and_sessions(self) -> None:
        self.start(
            before=f"{HORIZON} AS {BEFORE}",
            pairs=f"{HORIZON} AS SELECT who, customer, count(*) FROM ({BEFORE}) b GROUP BY 1, 2",
            totals=f"{RETAINED} AS {TOTALS}",
            visits=f"""{HORIZON} AS SELECT item, session(at, INTERVAL '3 minutes'), count(*) AS n,
                count(DISTINCT customer) AS buyers, min(customer) AS least FROM orders
                GROUP BY 1, 2""",
        )
        self.erase()
        self.check_disk()
        self.add(("fay", 1, 1, 24), ("fay", 2, 1, 20))
        before = "SELECT customer, who, cents FROM before WHERE customer <> 'dan'"
        rows = [("bob", None, 900), ("cy", "bob", 500), ("eve", "dan", 300)]
        self.check(before, *rows, ("fay", "cy", 400), ("fay", None, None))
        pairs = "SELECT who, customer FROM pairs WHERE customer IN ('bob', 'dan')"
        self.check(pairs, (None, "bob"), ("fay", "dan"), ("dan", "dan"))
        totals = "SELECT customer, cents, least FROM totals WHERE customer <> 'dan'"
        sums = [("bob", 1400, None), ("cy", 1800, None), ("eve", 701, "dan")]
        self.check(totals, *sums, ("fay", 1801, "fay"), ("fay", 1, "fay"))
        visits = "SELECT item, n, buyers, least FROM visits"
        self.check(visits, (1, 3, 3, None), (1, 1, 1, "fay"), (2, 4, 3, "dan"))

    def test_lists_of_a_moving_frame(self) -> None:
        self.start(
            recent=f"""{HORIZON} AS SELECT item, customer, array_agg(customer) OVER w AS names,
                json_agg(customer) OVER w AS listed, top_k(customer, 2) OVER w AS best
                FROM orders WINDOW w AS (PARTITION BY item ORDER BY at ROWS 1 PRECEDING)"""
        )
        self.erase()
        self.check_disk()
        self.add(("fay", 1, 1, 24))
        lengths = "json_array_length(listed), cardinality(best)"
        query = f"SELECT array_to_string(names, ' '), {lengths} FROM recent WHERE item = 1"
        self.check(query, ("bob", 1, 1), ("bob cy", 2, 2), ("cy fay", 2, 2))

    def test_spellings_and_composed_values_after_state(self) -> None:
        totals = "SELECT customer, count(*) OVER (PARTITION BY {}(customer) ORDER BY at) AS n"
        self.start(
            lowered=f"{HORIZON} AS {totals.format('lower')} FROM orders",
            hashed=f"{HORIZON} AS {totals.format('md5')} FROM orders",
            least=f"{HORIZON} AS SELECT {START}, upper(min(customer)) AS c FROM orders GROUP BY 1",
            texts=f"{HORIZON} AS SELECT customer || ':' || item FROM ({ONCE}) o",
            objects=f"{HORIZON} AS SELECT json_build_object('c', customer) FROM ({ONCE}) o",
        )
        self.erase()
        self.check_disk()
        self.check("SELECT c FROM least", (None,), ("DAN",))
        self.check("TABLE texts", ("dan:2",))
        self.check("TABLE objects", ({"c": "dan"},))
        self.add((ANN, 2, 1, 24), ("bob", 2, 1, 24))
        for view in ("lowered", "hashed"):
            rows = [(ANN, 1), ("bob", 1), ("bob", 2)]
            self.check(f"SELECT * FROM {view} WHERE customer < 'c'", *rows)

    def test_rows_that_show_her_in_further_operators(self) -> None:
        rows = f"(SELECT *, lag(customer) {BY_ITEM} AS who FROM orders) o"
        shown = f"{HORIZON} AS SELECT o.customer, who,"
        self.start(
            CLICKS,
            ahead=f"{shown} lead(cents) OVER (ORDER BY at, who) AS n FROM {rows}",
            divided=f"{shown} count(*) OVER (PARTITION BY who ORDER BY at) AS n FROM {rows}",
            paired=f"{shown} c.cents FROM {rows} FULL JOIN clicks c ON c.item = o.item AND {NEAR}",
            keyed=f"{shown} c.cents FROM {rows} LEFT JOIN clicks c ON c.customer = who AND {NEAR}",
        )
        self.add(("x", 1, 7, 1), ("dan", 2, 8, 23), stream="clicks")
        self.erase()
        self.check_disk()
        self.add(("fay", 2, 1, 24))
        chosen = "WHERE customer IN ('bob', 'eve')"
        self.check(f"SELECT * FROM ahead {chosen}", ("bob", None, 400), ("eve", "dan", 1))
        self.check(f"SELECT * FROM divided {chosen}", ("bob", None, 1), ("eve", "dan", 2))
        self.check(f"SELECT * FROM paired {chosen}", ("bob", None, 7), ("eve", "dan", 8))
        self.check(f"SELECT * FROM keyed {chosen}", ("bob", None, None), ("eve", "dan", 8))

    def test_a_subtotal_outlasts_her_rows(self) -> None:
        self.start(totals=f"{HORIZON} AS {TOTALS}")
        self.add((ANN, 3, 1, 23), *[("bob", 3, 1, 24)] * 40, *[("cy", 3, 1, 40)] * 40)
        self.erase()
        self.check_disk()
        self.add(("fay", 3, 1, 41))
        totals = "SELECT DISTINCT customer, cents, least FROM totals WHERE cents < 100"
        self.check(totals, ("bob", 41, None), ("cy", 81, "cy"), ("fay", 82, "cy"))

    def test_a_key_of_two_columns(self) -> None:
        least = f"SELECT item, {START}, min(customer) AS least FROM orders GROUP BY 1, 2"
        self.start(before=f"{HORIZON} AS {BEFORE}", least=f"{HORIZON} AS {least}")
        self.node.sql(f"{ERASE} AND item = 1")
        self.check(
            "SELECT customer, who FROM before WHERE cents > 700", ("bob", None), ("dan", ANN)
        )
        self.check(f"SELECT item FROM before WHERE customer = '{ANN}'", (2,))
        self.check("SELECT item, least FROM least", (1, None), (2, ANN))

    def test_the_default_of_a_lag_is_no_key(self) -> None:
        query = f"SELECT customer, lag(customer, 1, 'none') {BY_ITEM} AS who FROM orders"
        self.start(before=f"{HORIZON} AS {query}")
        self.assertIn("the default", self.node.error("DELETE FROM orders WHERE customer = 'none'"))
        self.erase()
        self.check("SELECT who FROM before WHERE customer = 'dan'", ("none",), ("dan",))

    def test_asof_and_full_joins(self) -> None:
        shown = "SELECT c.customer AS visitor, o.customer, o.cents FROM clicks c"
        full = f"{shown} FULL JOIN orders o ON c.item = o.item AND {NEAR}"
        self.start(
            CLICKS,
            latest=f"""{HORIZON} AS {shown} ASOF JOIN orders o MATCH_CONDITION (c.at >= o.at)
                ON c.item = o.item""",
            paired=f"{HORIZON} AS {full}",
            recent=f"{RETAINED} AS {full}",
        )
        self.add(("fay", 2, 7, 20), (ANN, 5, 1, 22))
        self.add(("x", 1, 0, 0), ("y", 1, 0, 1), ("z", 2, 0, 21), stream="clicks")
        self.check("TABLE latest", ("x", ANN, 900), ("y", "bob", 500), ("z", ANN, 800))
        self.erase()
        finals = [("x", None, None), ("y", "bob", 500)]
        self.check("TABLE latest", *finals, ("z", "fay", 7))
        clicked = "WHERE visitor IS NOT NULL OR customer IS NULL"
        for view in ("paired", "recent"):
            self.check(f"SELECT * FROM {view} {clicked}", *finals, ("z", None, None))
        self.check_disk()
        self.add(("gus", 2, 9, 21), ("gus", 3, 1, 45))
        self.add(("w", 4, 0, 45), stream="clicks")
        self.check(f"SELECT * FROM recent {clicked}", ("z", "gus", 9), ("w", None, None))

    def test_a_full_join_that_shows_the_key_of_either_side(self) -> None:
        query = f"""SELECT coalesce(o.customer, c.customer) AS customer, c.item, o.cents
          FROM clicks c FULL JOIN orders o ON c.customer = o.customer AND {NEAR}"""
        self.start(CLICKS, paired=f"{HORIZON} AS {query}")
        self.add((ANN, 7, 0, 0), ("bob", 8, 0, 1), (ANN, 9, 0, 21), stream="clicks")
        self.assertIn('with the rows of "clicks"', self.erase())
        self.check("SELECT * FROM paired WHERE customer < 'c'", (ANN, 9, None), ("bob", 8, 500))
        self.node.sql(f"DELETE FROM clicks WHERE customer = '{ANN}'")
        self.check_disk()
