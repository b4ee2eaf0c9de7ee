"""One customer is erased from the views that are made to run for years."""

import unittest
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Any

from federation.servers import Node, once_available, until
from transactions.cluster import started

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
        self.assertIn('view "names"', node.error(ERASE))
        node.sql("DROP MATERIALIZED VIEW names")
        self.assertIn('view "regions" cannot find the events', node.noticed(ERASE)[1])
        self.assertEqual(self.rows("TABLE regions"), [("north", 2)])
