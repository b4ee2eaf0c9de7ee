"""One customer is erased from dataflows that mix her rows with those of others."""

import re
import signal
import unittest
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Any

from federation.servers import Node, once_available, until
from transactions.cluster import killed, started

from .case import FLAGS
from .folds import ANN
from .test_dataflow_erasure import HER_NAME
from .test_erased_values import COUNTERS
from .test_erasure import ERASE, state_files_with
from .test_long_lived_erasure import CLICKS, EVENTS, HORIZON, PRICED, PRICES, RETAINED, TIMED

DATAFLOW = "WITH (dataflow = true) AS"
START = "tumble(at, INTERVAL '10 minutes')"
BEST = "AS SELECT customer, cents FROM orders ORDER BY cents DESC LIMIT 4"
REACH = f"""SELECT {START} AS start, count(*) AS n, count(DISTINCT customer) AS buyers,
  min(customer) AS least FROM orders GROUP BY 1"""
RANKS = f"""SELECT * FROM (
  SELECT *, row_number() OVER (PARTITION BY start ORDER BY cents DESC) AS place FROM (
    SELECT {START} AS start, customer, sum(cents)::BIGINT AS cents FROM orders GROUP BY 1, 2) t
  ) r WHERE place <= 2"""

# Each order has a customer, an item, its cents and its minute.
EXPIRED = [(ANN, 1, 900, 0), ("bob", 1, 500, 1), ("cy", 1, 400, 2)]
KEPT = [(ANN, 2, 800, 21), ("dan", 2, 300, 22), ("dan", 2, 300, 22), ("eve", 2, 100, 23)]


class ShapeCase(unittest.TestCase):
    """With a horizon, the window of the expired orders is final, and that of the others is open."""

    def start(self, *statements: str, node_count: int = 1, **views: str) -> None:
        self.nodes = [Node(f"--name=n{number}", *FLAGS) for number in range(node_count)]
        self.enterContext(started(self.nodes))
        self.node = node = self.nodes[0]
        yesterday = datetime.now(UTC) - timedelta(days=1)
        self.origin = yesterday.replace(minute=0, second=0, microsecond=0)
        node.sql(f"CREATE STREAM orders {EVENTS} WITH ({TIMED}, retention = '1 second')")
        for statement in statements:
            node.sql(statement)
        for name, rest in views.items():
            node.sql(f"CREATE MATERIALIZED VIEW {name} {rest}")
            once_available(partial(node.sql, f"SELECT count(*) FROM {name}"))
        self.add(*EXPIRED)
        for each in self.nodes:
            until(partial(self.has_expired, each))
        node.sql("ALTER STREAM orders SET (retention = '30 days')")
        self.add(*KEPT)

    def has_expired(self, node: Node) -> bool:
        return node.sql("SELECT count(*) FROM orders") == [(0,)]

    def add(self, *events: tuple[str, int, int, int], stream: str = "orders") -> None:
        rows = [(*event[:3], str(self.origin + timedelta(minutes=event[3]))) for event in events]
        self.node.sql(f"INSERT INTO {stream} VALUES {', '.join(map(str, rows))}")

    def erase(self) -> str:
        _, notices = self.node.noticed(ERASE)
        return notices

    def check(self, query: str, *rows: tuple[Any, ...]) -> None:
        for node in self.nodes:
            with self.subTest(query):
                self.assertCountEqual(once_available(partial(node.sql, query)), rows)

    def check_disk(self) -> None:
        until(lambda: not any(state_files_with(node, HER_NAME) for node in self.nodes))


class Unbounded(ShapeCase):
    def test_she_leaves_the_values_of_aggregates(self) -> None:
        self.start(
            items=f"""{DATAFLOW} SELECT item, count(*) AS n, count(DISTINCT customer) AS buyers,
                min(customer) AS least, arg_max(customer, cents) AS best,
                count(DISTINCT CASE WHEN cents > 450 THEN customer END) AS large,
                count(DISTINCT upper(customer)) FILTER (WHERE cents > 200) AS names
                FROM orders GROUP BY item""",
            frequent=f"{DATAFLOW} SELECT top_k(customer, 9) AS top FROM orders",
            recent="""AS SELECT count(*) AS n, count(DISTINCT customer) AS buyers FROM orders
                WHERE at > now() - INTERVAL '3 days'""",
            spelled=f"{DATAFLOW} SELECT upper(customer) AS c, count(*) AS n FROM orders GROUP BY 1",
        )
        notices = self.erase()
        self.assertIn('"items" loses the erased values', notices)
        self.assertEqual(re.findall(r'"(\w+)" cannot find the events', notices), ["items"])
        self.check("TABLE items", (1, 3, 2, None, None, 1, 2), (2, 4, 2, "dan", "dan", 0, 1))
        counts = [("bob", 1), ("cy", 1), ("dan", 2), ("eve", 1)]
        self.check(COUNTERS, *counts)
        self.check("SELECT lower(c), n FROM spelled", *counts)
        self.check("TABLE recent", (5, 4))
        self.check_disk()
        self.add((ANN, 2, 1, 24))
        self.check("SELECT * FROM items WHERE item = 2", (2, 5, 3, ANN, "dan", 0, 1))

    def test_totals_keep_counting_her_after_a_crash(self) -> None:
        self.start(total=f"{DATAFLOW} SELECT count(*) FROM orders")
        for count in range(8, 11):
            self.add((ANN, 2, 1, 24))
            self.node.sql(ERASE)
            with killed(self.node):
                pass
            self.check("TABLE total", (count,))

    def test_a_top_n_takes_each_retained_event_once(self) -> None:
        priced = f"AS SELECT customer, cents, price FROM {PRICED} ORDER BY cents DESC LIMIT 3"
        self.start(*PRICES, best=BEST, priced=priced.format("orders"))
        self.assertRegex(self.erase(), r'"best" keeps only .* only retained events can')
        self.check("TABLE best", ("bob", 500), ("cy", 400), ("dan", 300), ("dan", 300))
        self.check("TABLE priced", ("bob", 500, 10), ("cy", 400, 10))
        self.node.sql("DELETE FROM orders WHERE customer IN ('bob', 'cy')")
        self.check("TABLE best", ("dan", 300), ("dan", 300), ("eve", 100))
        self.check_disk()

    def test_a_join_supplies_the_next_best_even_if_its_event_is_gone(self) -> None:
        joined = "FROM orders JOIN labels USING (item)"
        self.start(
            "CREATE STREAM labels (item INT, label TEXT)",
            "INSERT INTO labels VALUES (1, 'one'), (2, 'two')",
            most=f"AS SELECT label, count(*), max(cents), min(customer) {joined} GROUP BY label",
            best=f"AS SELECT customer, label, cents {joined} ORDER BY cents DESC LIMIT 2",
            huge=f"AS SELECT count(*), max(customer) {joined} WHERE cents > 700",
            known="AS SELECT min(customer) FROM orders WHERE item IN (SELECT item FROM labels)",
        )
        self.erase()
        self.check("TABLE most", ("one", 2, 500, "bob"), ("two", 3, 300, "dan"))
        self.check("TABLE best", ("bob", "one", 500), ("cy", "one", 400))
        self.check("TABLE huge", (0, None))
        self.check("TABLE known", ("bob",))
        self.check_disk()

    def test_state_and_events_that_take_many_steps(self) -> None:
        self.start(
            "CREATE STREAM labels (item INT, label INT)",
            "INSERT INTO labels SELECT 2, n FROM generate_series(1, 20) g(n)",
            best=BEST,
            most="""AS SELECT count(*), max(cents), min(customer) FROM orders
                JOIN labels USING (item) WHERE cents > 0""",
            sharded="""WITH (shards = 2) AS SELECT item, count(DISTINCT customer), min(customer)
                FROM orders WHERE cents > 0 GROUP BY item""",
        )
        # Ann displaces all others. The equal orders of Dan are far apart.
        guests = "'g' || n, 2, (n <= 3000)::INT, now() FROM generate_series(1, 70000) g(n)"
        self.node.sql(f"INSERT INTO orders SELECT {guests}")
        self.add((ANN, 2, 700, 24), (ANN, 2, 600, 24), ("dan", 2, 300, 25))
        self.erase()
        self.check("TABLE best", ("dan", 300), ("dan", 300), ("dan", 300), ("eve", 100))
        self.check("TABLE most", (3004 * 20, 300, "dan"))
        self.check("TABLE sharded", (1, 2, None), (2, 3002, "dan"))

    def test_rows_without_her_key_are_found_by_their_events_or_values(self) -> None:
        self.start(
            *PRICES,
            "INSERT INTO prices VALUES (2, 20)",
            large="AS SELECT item, cents FROM orders WHERE cents > 450",
            priced="AS SELECT price FROM orders JOIN prices USING (item) WHERE cents > 450",
        )
        # These give the same row as an order of Bob's.
        self.add((ANN, 1, 500, 24), (ANN, 1, 500, 25))
        self.assertRegex(self.erase(), r'"large" cannot find .* \(cents, item\) stays')
        self.check("TABLE large", (1, 900), (1, 500))
        self.check("TABLE priced", (10,), (10,))
        self.node.sql("DELETE FROM orders WHERE cents = 900")
        self.check("TABLE large", (1, 500))

    def test_the_other_inputs_of_a_union_keep_their_rows(self) -> None:
        names = "SELECT customer FROM orders WHERE cents > 450 UNION ALL SELECT"
        self.start(
            "CREATE TABLE staff (name TEXT PRIMARY KEY)",
            f"INSERT INTO staff VALUES ('{ANN}'), ('zoe')",
            "CREATE STREAM deliveries (supplier TEXT)",
            f"INSERT INTO deliveries VALUES ('{ANN}'), ('zoe')",
            people=f"AS {names} name FROM staff",
            parties=f"AS {names} supplier FROM deliveries",
            fixed=f"AS {names} '{ANN}' UNION ALL SELECT 'zoe'",
            counts=f"AS SELECT customer, count(*) FROM ({names} name FROM staff) u GROUP BY 1",
        )
        self.erase()
        for view in ("people", "parties", "fixed"):
            self.check(f"TABLE {view}", (ANN,), ("bob",), ("zoe",))
        self.check("TABLE counts", (ANN, 1), ("bob", 1), ("zoe", 1))
        self.node.sql(f"DELETE FROM staff WHERE name = '{ANN}'")
        self.check("TABLE counts", ("bob", 1), ("zoe", 1))


class Bounded(ShapeCase):
    def test_open_windows_follow_and_final_ones_lose_her_name(self) -> None:
        frequent = f"SELECT {START} AS start, top_k(customer, 2) AS top FROM orders GROUP BY 1"
        self.start(
            reach=f"{HORIZON} AS {REACH}",
            closed=f"{RETAINED} AS {REACH} EMIT FINAL",
            frequent=f"{HORIZON} AS {frequent}",
            ranks=f"{HORIZON} AS {RANKS}",
            final_ranks=f"{RETAINED} AS {RANKS} EMIT FINAL",
        )
        self.assertIn('"ranks" cannot compute its final rows again', self.erase())
        reach = "SELECT n, buyers, least FROM"
        ranks = "SELECT customer, cents, place FROM"
        self.check(f"{reach} reach", (3, 3, None), (4, 2, "dan"))
        self.check(f"{reach} closed", (3, 3, None))
        self.check(f"{ranks} ranks", ("bob", 500, 2), ("dan", 600, 1), ("eve", 100, 2))
        self.check(f"{ranks} final_ranks", ("bob", 500, 2))
        names = "SELECT c['value'] FROM (SELECT unnest(top) AS c FROM frequent) f"
        self.check(names, ("bob",), ("dan",), ("eve",))
        self.check_disk()

        # The second window becomes final, and retention drops the first.
        self.add(("eve", 2, 600, 24), ("fay", 3, 1, 55))
        self.check(f"{reach} closed", (5, 2, "dan"))
        self.check(f"{ranks} final_ranks", ("eve", 700, 1), ("dan", 600, 2))

    def test_final_models_sketches_and_texts_lose_her_name(self) -> None:
        windows = f"{HORIZON} AS SELECT {START} AS start, {{}} AS v FROM orders GROUP BY 1"
        self.start(
            models=windows.format("naive_bayes(customer, cents)"),
            texts=windows.format("min(customer) || ' of ' || count(*)"),
            sketches=windows.format("top_k_state(customer, 9)"),
            frequent=f"""{HORIZON} AS SELECT date_trunc('hour', start) AS hour,
                top_k_merge(v, 9) AS top FROM sketches GROUP BY 1""",
        )
        self.erase()
        self.check("SELECT predict_class(v, 500) FROM models", ("bob",), ("dan",))
        self.check("SELECT v::JSON ->> 'rows' FROM models", ("2",), ("3",))
        self.check("SELECT v FROM texts", (None,), ("dan of 4",))
        self.check_disk()
        self.add(("eve", 2, 1, 24))
        merged = "(SELECT top_k_merge(v, 9) AS top FROM sketches) m"
        for query in (COUNTERS, COUNTERS.replace("frequent", merged)):
            self.check(query, ("bob", 1), ("cy", 1), ("dan", 2), ("eve", 2))

    def test_a_group_that_mentions_her_keeps_the_sketches_of_others(self) -> None:
        windows = f"""(SELECT {START} AS start, min(customer) AS least, count(*) AS n,
            top_k_state(customer, 9) AS v FROM orders GROUP BY 1) w"""
        totals = "least, sum(n) AS n, top_k_merge(v, 9) AS top"
        self.start(
            frequent=f"{HORIZON} AS SELECT {totals} FROM {windows} GROUP BY 1",
            hourly=f"""{HORIZON} AS SELECT date_trunc('hour', start) AS hour, {totals}
                FROM {windows} GROUP BY 1, 2""",
        )
        self.erase()
        self.check_disk()
        counters = [("bob", 1), ("cy", 1), ("dan", 2), ("eve", 1)]
        for view in ("frequent", "hourly"):
            self.check(f"SELECT least, n FROM {view}", (None, 3), ("dan", 4))
            self.check(COUNTERS.replace("frequent", view), *counters)

    def test_the_left_rows_of_a_join_outlast_their_match(self) -> None:
        pairs = """SELECT c.customer AS visitor, c.at, o.customer, coalesce(o.cents, 0) AS cents
          FROM clicks c LEFT JOIN orders o
          ON c.item = o.item AND o.at BETWEEN c.at AND c.at + INTERVAL '30 seconds'"""
        self.start(CLICKS, near=f"{HORIZON} AS {pairs}", recent=f"{RETAINED} AS {pairs}")
        self.add(("x", 1, 0, 0), ("y", 1, 0, 1), ("z", 2, 0, 21), stream="clicks")
        shown = "SELECT visitor, customer, cents FROM"
        self.check(f"{shown} near", ("x", ANN, 900), ("y", "bob", 500), ("z", ANN, 800))
        self.erase()
        self.check(f"{shown} near", ("x", None, None), ("y", "bob", 500), ("z", None, 0))
        self.check_disk()
        self.add(("fay", 2, 7, 21), ("fay", 3, 1, 45))
        self.add(("w", 4, 0, 45), stream="clicks")
        self.check(f"{shown} recent", ("z", "fay", 7), ("w", None, 0))

    def test_totals_duplicates_and_the_right_side_of_an_asof_join(self) -> None:
        visits = f"SELECT DISTINCT {START} AS start, customer FROM orders"
        self.start(
            CLICKS,
            buyers=f"{HORIZON} AS SELECT start, count(*) AS n FROM ({visits}) v GROUP BY 1",
            once=f"""{HORIZON} AS SELECT DISTINCT ON (item, at) customer, cents, at FROM orders
                ORDER BY item, at, cents DESC""",
            latest=f"""{HORIZON} AS SELECT c.item, c.at, o.customer, o.cents FROM clicks c
                ASOF JOIN orders o MATCH_CONDITION (c.at >= o.at) ON c.customer = o.customer""",
        )
        self.add(("eve", 2, 5, 21))
        self.add((ANN, 7, 0, 3), ("bob", 8, 0, 3), (ANN, 9, 0, 30), stream="clicks")
        latest = "SELECT item, customer, cents FROM latest"
        self.check(latest, (7, ANN, 900), (8, "bob", 500), (9, ANN, 800))
        self.erase()
        self.check("SELECT n FROM buyers", (3,), (2,))
        self.check("SELECT cents FROM once", (500,), (400,), (5,), (300,), (100,))
        self.check(latest, (7, None, None), (8, "bob", 500), (9, None, None))
        self.add((ANN, 2, 6, 29))
        self.check(latest, (7, None, None), (8, "bob", 500), (9, ANN, 6))

    def test_a_union_of_streams(self) -> None:
        both = "SELECT customer, at FROM orders UNION ALL SELECT customer, at FROM clicks"
        counts = f"SELECT customer, {START} AS start, count(*) AS n FROM ({both}) b GROUP BY 1, 2"
        self.start(CLICKS, counts=f"{HORIZON} AS {counts}")
        self.add((ANN, 1, 0, 0), ("bob", 1, 0, 1), (ANN, 2, 0, 21), stream="clicks")
        self.assertIn('with the rows of "clicks"', self.erase())
        rows = [(ANN, 1), ("bob", 2), ("cy", 1), ("dan", 2), ("eve", 1)]
        self.check("SELECT customer, n FROM counts", *rows)


class Copies(ShapeCase):
    def test_a_copy_that_was_down_does_not_erase_at_its_own_position(self) -> None:
        self.start(node_count=3, best=BEST, ranks=f"{HORIZON} AS {RANKS}")
        self.check("SELECT min(cents) FROM best", (400,))
        self.check("SELECT count(*) FROM ranks", (4,))
        self.node = self.nodes[2]
        alive = "SELECT count(*) FROM system.nodes WHERE alive"

        # Only the copy that is down still has Cy's order, and the second window open.
        with killed(self.nodes[0]):
            until(lambda: self.node.sql(alive) == [(2,)])
            once_available(partial(self.add, ("fay", 3, 450, 40)))
            for node in self.nodes[1:]:
                once_available(partial(node.sql, "SELECT 1 FROM best, ranks"))
            self.erase()
            once_available(partial(self.node.sql, "SELECT 1 FROM best, ranks"))
        self.check("TABLE best", ("bob", 500), ("fay", 450), ("dan", 300), ("dan", 300))
        self.check("SELECT customer, place FROM ranks", ("bob", 2), ("dan", 2), ("fay", 1))

        # The node whose turn it is to erase is killed at once.
        self.node.sql("DELETE FROM orders WHERE customer = 'fay'")
        with killed(self.nodes[0]):
            pass
        self.check("TABLE best", ("bob", 500), ("dan", 300), ("dan", 300), ("eve", 100))
        for view in ("best", "ranks"):
            audits = [once_available(partial(it.sql, f"AUDIT VIEW {view}")) for it in self.nodes]
            self.assertEqual(len({audit[0][4] for audit in audits}), 1, audits)
        self.check_disk()

    def test_copies_that_have_erased_without_each_other_converge(self) -> None:
        totals = "WITH (shards = 3) AS SELECT item, count(*) {} FROM orders GROUP BY 1"
        self.start(node_count=3, totals=totals.format(""), least=totals.format(", min(customer)"))
        first, second, third = self.nodes
        self.node = second

        def read() -> list[list[Any]]:
            queries = (f"SELECT * FROM {view} ORDER BY item" for view in ("totals", "least"))
            return [once_available(partial(second.sql, query)) for query in queries]

        # Only the first and the third node hold one of the shards, and they erase in turn. The
        # third never reads these orders of Ann.
        with killed(third):
            orders = [(who, item, 1, 40) for who in (ANN, "fay") for item in range(3, 30)]
            once_available(partial(self.add, *orders))
            self.erase()
            read()
            first.kill(signal.SIGTERM)
        read()
        first.start()

        # Retention goes on once the catalog has accepted the copy of each holder.
        until(lambda: second.sql("SELECT bool_and(alive) FROM system.nodes") == [(True,)])
        self.add(("gus", 1, 1, 41))
        second.sql("ALTER STREAM orders SET (retention = '1 second')")
        until(partial(self.has_expired, second))
        with killed(first):
            rows = read()
        with killed(third):
            self.assertEqual(read(), rows)
        self.assertEqual([row[2] for row in rows[1]], ["gus", "dan", *["fay"] * 27])
