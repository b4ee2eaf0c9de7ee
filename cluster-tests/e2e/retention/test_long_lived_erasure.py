"""One customer is erased from the views that are made to run for years."""

import threading
import unittest
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Any

from federation.servers import Node, once_available, until
from transactions.cluster import killed, started

from .case import FLAGS
from .folds import ANN
from .test_dataflow_erasure import HER_NAME
from .test_erasure import ERASE, state_files_with

EVENTS = "(customer TEXT, item INT, cents BIGINT, at TIMESTAMPTZ NOT NULL)"
TIMED = "partitions = 1, event_time = 'at'"
SCHEMA = f"""
CREATE STREAM orders {EVENTS} WITH ({TIMED}, retention = '1 second');
CREATE STREAM kept {EVENTS} WITH ({TIMED})
"""


class LongLivedCase(unittest.TestCase):
    """Each view over `orders` has a twin over `kept`, which gets only the orders that must stay."""

    def start(self, *statements: str, **views: str) -> Node:
        node = Node("--name=n0", *FLAGS)
        self.enterContext(started([node]))
        self.node = node
        self.views = views
        yesterday = datetime.now(UTC) - timedelta(days=1)
        self.origin = yesterday.replace(minute=0, second=0, microsecond=0)
        for statement in (*SCHEMA.split(";"), *statements):
            node.sql(statement)
        for name, rest in views.items():
            node.sql(f"CREATE MATERIALIZED VIEW {name} {rest.format('orders')}")
            node.sql(f"CREATE MATERIALIZED VIEW {name}_twin {rest.format('kept')}")
            # A read also puts the writes so far before later ones, for a temporal join.
            self.rows(f"TABLE {name}")
            self.rows(f"TABLE {name}_twin")
        return node

    def add(self, stream: str, customer: str, minute: int, cents: int = 100) -> None:
        at = self.origin + timedelta(minutes=minute)
        self.node.sql(f"INSERT INTO {stream} VALUES ('{customer}', 1, {cents}, '{at}')")

    def order(self, customer: str, minute: int, cents: int = 100) -> None:
        self.add("orders", customer, minute, cents)
        self.add("kept", customer, minute, cents)

    def expire(self, stream: str = "orders") -> None:
        """Waits until the events of a stream are gone. Later ones stay."""
        until(lambda: self.node.sql(f"SELECT count(*) FROM {stream}") == [(0,)])
        self.node.sql(f"ALTER STREAM {stream} SET (retention = '30 days')")

    def rows(self, query: str) -> list[Any]:
        return list(once_available(partial(self.node.sql, query)))

    def assert_twins(self) -> None:
        for name in self.views:
            rows = self.rows(f"TABLE {name}_twin")
            self.assertTrue(rows, name)
            self.assertCountEqual(self.rows(f"TABLE {name}"), rows, name)

    def assert_her_name_leaves_the_disk(self) -> None:
        until(lambda: not state_files_with(self.node, HER_NAME))


PRICES = (
    "CREATE TABLE prices (item INT PRIMARY KEY, price BIGINT)",
    "INSERT INTO prices VALUES (1, 10)",
)
PRICED = "{0} o JOIN prices FOR SYSTEM_TIME AS OF o._appended_at p ON o.item = p.item"


class TemporalJoins(LongLivedCase):
    def test_the_others_keep_the_prices_of_their_time(self) -> None:
        node = self.start(
            *PRICES,
            priced=f"AS SELECT customer, cents, price FROM {PRICED}",
            spent=f"AS SELECT customer, sum(price) AS total FROM {PRICED} GROUP BY customer",
        )
        self.add("orders", ANN, 0)
        self.order("bob", 1)
        self.expire()
        node.sql("UPDATE prices SET price = 20")
        self.rows("TABLE priced")
        self.add("orders", ANN, 2)
        self.order("bob", 3)
        node.sql(ERASE)
        self.assertCountEqual(self.rows("TABLE priced"), [("bob", 100, 10), ("bob", 100, 20)])
        self.assert_twins()
        self.assert_her_name_leaves_the_disk()

    def test_totals_go_on_counting_unless_they_are_by_her_key(self) -> None:
        found = "orders o JOIN people FOR SYSTEM_TIME AS OF o._appended_at p ON customer = p.name"
        node = self.start(
            "CREATE TABLE people (name TEXT PRIMARY KEY, region TEXT)",
            f"INSERT INTO people VALUES ('{ANN}', 'north'), ('bob', 'north')",
            f"CREATE MATERIALIZED VIEW regions AS SELECT region, count(*) FROM {found} GROUP BY 1",
            f"CREATE MATERIALIZED VIEW names AS SELECT name, count(*) FROM {found} GROUP BY 1",
        )
        self.rows("TABLE regions")
        self.add("orders", ANN, 0)
        self.expire()
        self.add("orders", ANN, 1)
        self.assertIn('view "regions" cannot find the events', node.noticed(ERASE)[1])
        self.assertEqual(self.rows("TABLE regions"), [("north", 2)])
        self.assertEqual(self.rows("TABLE names"), [])


HORIZON = "WITH (dataflow = true, final_after = '5 minutes')"
RETAINED = "WITH (dataflow = true, final_after = '5 minutes', retention = '30 minutes')"
WINDOWS = """SELECT customer, tumble(at, INTERVAL '10 minutes') AS start, count(*) AS n,
  max(cents) AS most, count(DISTINCT cents) AS amounts FROM {0} GROUP BY 1, 2"""
BY_CUSTOMER = "OVER (PARTITION BY customer ORDER BY at)"
CLICKS = f"CREATE STREAM clicks {EVENTS} WITH ({TIMED})"
NEAR = "c.at BETWEEN o.at AND o.at + INTERVAL '10 minutes'"


class Horizons(LongLivedCase):
    def erase_her(self) -> None:
        """Ann has rows that are freed, final, and open. The others' later rows need their state."""
        self.add("orders", ANN, 0)
        self.order("bob", 1)
        # This many rows give a running total a subtotal.
        at = f"TIMESTAMPTZ '{self.origin}' + INTERVAL '10 minutes' + n * INTERVAL '1 second'"
        self.node.sql(
            f"INSERT INTO orders SELECT '{ANN}', 1, n, {at} FROM generate_series(1, 40) g(n)"
        )
        self.order("bob", 12)
        self.expire()
        self.add("orders", ANN, 28, 700)
        self.order("bob", 29, 300)
        for name in self.views:
            self.assertNotEqual(self.rows(f"TABLE {name}"), self.rows(f"TABLE {name}_twin"), name)

        self.node.sql(ERASE)
        self.assert_twins()
        self.assert_her_name_leaves_the_disk()

        # Her next order is her first. Nothing is released or dropped that was erased.
        with killed(self.node):
            pass
        self.order(ANN, 29, 5)
        self.order("bob", 27)
        self.order("cy", 50)
        self.assert_twins()
        self.order("cy", 66)
        self.assert_twins()

    def test_windows_and_sessions(self) -> None:
        sessions = """SELECT customer, session(at, INTERVAL '3 minutes') AS start, count(*) AS n
          FROM {0} GROUP BY 1, 2"""
        self.start(
            windows=f"{HORIZON} AS {WINDOWS}",
            closed=f"{HORIZON} AS {WINDOWS} EMIT FINAL",
            recent=f"{RETAINED} AS {WINDOWS} EMIT FINAL",
            events=f"{RETAINED} AS SELECT customer, at FROM {{0}}",
            visits=f"{HORIZON} AS {sessions}",
        )
        self.erase_her()

    def test_lag_and_running_totals(self) -> None:
        self.start(
            gaps=f"{HORIZON} AS SELECT customer, at, lag(cents) {BY_CUSTOMER} AS was FROM {{0}}",
            sums=f"{HORIZON} AS SELECT customer, at, sum(cents) {BY_CUSTOMER} AS spent FROM {{0}}",
        )
        self.erase_her()

    def test_joins(self) -> None:
        pairs = f"{HORIZON} AS SELECT o.customer, o.at, c.at AS clicked FROM {{0}} o"
        self.start(
            CLICKS,
            near=f"{pairs} LEFT JOIN clicks c ON o.item = c.item AND {NEAR}",
            latest=f"{pairs} ASOF JOIN clicks c MATCH_CONDITION (o.at >= c.at) ON o.item = c.item",
            again=f"{pairs} JOIN {{0}} c ON o.customer = c.customer AND {NEAR}",
        )
        self.add("clicks", "bob", 2)
        self.add("clicks", "bob", 25)
        self.erase_her()
        self.add("clicks", "bob", 30)
        self.assert_twins()

    def test_the_totals_of_a_reader_follow(self) -> None:
        top = "SELECT customer, sum(n) AS n FROM {0}_closed GROUP BY 1 ORDER BY 2 DESC, 1 LIMIT 1"
        closed = f"CREATE MATERIALIZED VIEW {{0}}_closed {HORIZON} AS {WINDOWS} EMIT FINAL"
        self.start(closed.format("orders"), closed.format("kept"), top=f"AS {top}")
        self.erase_her()

    def test_orders_that_arrive_meanwhile_count_once(self) -> None:
        node = self.start(windows=f"{HORIZON} AS {WINDOWS}")
        self.order("bob", 20)
        self.expire()
        is_done = threading.Event()

        def keep_ordering() -> None:
            while not is_done.is_set():
                self.add("orders", ANN, 20)
                self.add("orders", ANN, 0)
                self.rows("TABLE windows")

        with ThreadPoolExecutor(1) as pool:
            ordering = pool.submit(keep_ordering)
            try:
                for _ in range(3):
                    node.sql(ERASE)
            finally:
                is_done.set()
            ordering.result()

        # The orders of minute 0 have expired, and do so again.
        hers = f"WHERE customer = '{ANN}'"
        in_time = node.sql(f"SELECT count(*) FROM orders {hers} AND at > '{self.origin}'")
        self.assertEqual(self.rows(f"SELECT coalesce(sum(n), 0) FROM windows {hers}"), in_time)


class AddedMeasures(LongLivedCase):
    def add_measures(self, views: dict[str, str], added: str) -> None:
        for name, rest in views.items():
            self.node.sql(f"CREATE OR REPLACE MATERIALIZED VIEW {name} {rest.format(added)}")
        until(lambda: not any(row[7] for row in self.node.sql("SHOW VIEWS")))

    def test_she_leaves_the_old_columns_and_the_new_ones(self) -> None:
        totals = "SELECT customer, count(*) AS n {0}"
        start = "tumble(at, INTERVAL '10 minutes') AS start"
        views = {
            "joined": f"AS {totals} FROM orders JOIN prices USING (item) GROUP BY 1",
            "priced": f"AS {totals} FROM {PRICED.format('orders')} GROUP BY 1",
            "recent": f"AS {totals} FROM orders WHERE at > now() - INTERVAL '3 days' GROUP BY 1",
            "windows": f"{RETAINED} AS {totals}, {start} FROM orders GROUP BY customer, start",
        }
        node = self.start(*PRICES)
        for name, rest in views.items():
            node.sql(f"CREATE MATERIALIZED VIEW {name} {rest.format('')}")
            self.rows(f"TABLE {name}")
        self.add("orders", ANN, 0)
        self.add("orders", "bob", 1)
        self.expire()
        self.add("orders", ANN, 2, 700)
        self.add("orders", "bob", 3, 300)
        node.sql("ALTER STREAM orders RENAME COLUMN cents TO amount")
        self.add_measures(views, ", max(amount) AS most")

        node.sql(ERASE)
        for name in views:
            rows = self.rows(f"SELECT customer, n, most FROM {name}")
            self.assertEqual(rows, [("bob", 2, 300)], name)
        self.assert_her_name_leaves_the_disk()

        # The next measure does not bring her back, and she can be erased again.
        self.add("orders", ANN, 4, 5)
        self.add_measures(views, ", max(amount) AS most, min(amount) AS least")
        for name in views:
            rows = self.rows(f"SELECT customer, n, most, least FROM {name}")
            self.assertCountEqual(rows, [(ANN, 1, 5, 5), ("bob", 2, 300, 300)], name)
        node.sql(ERASE)
        for name in views:
            self.assertEqual(self.rows(f"SELECT customer, n FROM {name}"), [("bob", 2)], name)

    def test_a_refusal_says_what_can_be_kept(self) -> None:
        totals = "AS SELECT customer, count(*) FROM {0} JOIN prices USING (item) {1} GROUP BY 1"
        node = self.start(*PRICES, joined=totals.format("{0}", ""))
        self.order("bob", 0)
        self.expire()
        changed = totals.format("orders", "WHERE cents > 0")
        refusal = node.error(f"CREATE OR REPLACE MATERIALIZED VIEW joined {changed}")
        self.assertIn("start from the query in SHOW VIEWS", refusal)
        self.assertIn("accept_history_loss", refusal)
        self.assert_twins()


class Unions(LongLivedCase):
    def test_she_keeps_only_the_rows_of_retained_events(self) -> None:
        both = "SELECT customer, cents FROM orders UNION ALL SELECT customer, -cents FROM refunds"
        totals = f"SELECT customer, sum(cents)::BIGINT AS cents FROM ({both}) b GROUP BY customer"
        node = self.start(
            f"CREATE STREAM refunds {EVENTS} WITH ({TIMED}, retention = '1 second')",
            f"CREATE MATERIALIZED VIEW ledger AS {both}",
            f"CREATE MATERIALIZED VIEW balances AS {totals}",
        )
        for customer in (ANN, "bob"):
            self.add("orders", customer, 0, 100)
            self.add("refunds", customer, 1, 30)
        self.expire()
        self.expire("refunds")
        self.add("orders", ANN, 2, 200)
        self.add("refunds", ANN, 3, 7)
        self.assertCountEqual(self.rows("TABLE balances"), [(ANN, 263), ("bob", 70)])

        self.assertIn('with the rows of "refunds"', node.noticed(ERASE)[1])
        self.assertCountEqual(self.rows("TABLE ledger"), [(ANN, -7), ("bob", 100), ("bob", -30)])
        self.assertCountEqual(self.rows("TABLE balances"), [(ANN, -7), ("bob", 70)])
        node.sql(f"DELETE FROM refunds WHERE customer = '{ANN}'")
        self.assertEqual(self.rows("TABLE balances"), [("bob", 70)])
        self.assert_her_name_leaves_the_disk()

    def test_equal_numbers_of_other_things_are_in_the_way(self) -> None:
        node = self.start(
            "CREATE STREAM deliveries (supplier INT) WITH (retention = '1 second')",
            numbers="AS SELECT item FROM {0} UNION ALL SELECT supplier FROM deliveries",
        )
        node.sql("INSERT INTO deliveries VALUES (1)")
        self.expire("deliveries")
        self.assertIn('"numbers" mixes the rows', node.error("DELETE FROM orders WHERE item = 1"))
