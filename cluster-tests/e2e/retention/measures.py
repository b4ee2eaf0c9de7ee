"""A cluster with dataflows whose first events retention has deleted."""

import time
import unittest
from collections.abc import Sequence
from functools import partial
from typing import Any

from federation.servers import Node, once_available, until
from transactions.cluster import started

from .case import FLAGS

SCHEMA = """
CREATE STREAM orders (shop INT, cents BIGINT, tax BIGINT, at TIMESTAMPTZ NOT NULL)
  WITH (partitions = {partitions}, event_time = 'at', retention = '1 second');
CREATE STREAM notes (shop INT, note TEXT);
INSERT INTO notes VALUES (1, 'opened');
CREATE TABLE shops (shop INT PRIMARY KEY, region TEXT);
INSERT INTO shops VALUES (1, 'north'), (2, 'south'), (3, NULL)
"""

# The start of a minute, two hours ago.
START = (int(time.time()) // 60 - 120) * 60

# The shop, the cents and the second of some orders.
EXPIRED = [(1, 900, 0), (2, 800, 30), (3, 700, 100)]


class MeasureCase(unittest.TestCase):
    def start(
        self,
        node_count: int,
        partitions: int = 2,
        expired: Sequence[tuple[int, int, int]] = EXPIRED,
        /,
        **views: str,
    ) -> list[Node]:
        """Retention deletes the `expired` orders, and no later one."""
        nodes = [Node(f"--name=n{number}", *FLAGS) for number in range(node_count)]
        self.enterContext(started(nodes))
        node = nodes[0]
        for statement in SCHEMA.format(partitions=partitions).split(";"):
            node.sql(statement)
        for name, rest in views.items():
            node.sql(f"CREATE MATERIALIZED VIEW {name} {rest}")
        for shop, cents, second in expired:
            self.order(node, shop, cents, second)
        for each in nodes:
            until(partial(self.assert_rows, each, "SELECT count(*) FROM orders", (0,)))
        node.sql("ALTER STREAM orders SET (retention = '30 days')")
        return nodes

    def order(self, node: Node, shop: int, cents: int, second: int = 110) -> None:
        """The tax is a tenth, and null for less than ten cents."""
        tax = cents // 10 or "NULL"
        at = f"to_timestamp({START + second})"
        node.sql(f"INSERT INTO orders VALUES ({shop}, {cents}, {tax}, {at})")

    def assert_rows(self, node: Node, query: str, *rows: tuple[Any, ...]) -> None:
        """A read may fail while state is copied, but the first that succeeds must be right."""
        self.assertCountEqual(once_available(partial(node.sql, query)), rows, query)

    def replace(self, node: Node, **views: str) -> str:
        """Replaces some views, waits for their switch, and returns the notices."""
        notices = ""
        for name, rest in views.items():
            notices += node.noticed(f"CREATE OR REPLACE MATERIALIZED VIEW {name} {rest}")[1]
        self.await_switch(node)
        return notices

    def await_switch(self, node: Node) -> None:
        until(lambda: not any(row[7] for row in node.sql("SHOW VIEWS")))

    def assert_equal_copies(self, nodes: list[Node], *views: str) -> None:
        """An audit reads the node's own copy."""
        for view in views:
            audits = [once_available(partial(node.sql, f"AUDIT VIEW {view}")) for node in nodes]
            self.assertEqual(len({audit[0][4] for audit in audits}), 1, view)
