"""A cluster with folds whose first events retention has deleted."""

import unittest
from functools import partial
from typing import Any

from federation.servers import Node, once_available, until
from transactions.cluster import started

from .case import FLAGS

# Compression leaves such a name as it is, so it can be searched for in files.
ANN = "ann-7f3c91d2e8b6"

SCHEMA = """
CREATE STREAM orders (customer TEXT, item INT, cents BIGINT, at TIMESTAMPTZ NOT NULL)
  WITH (partitions = 2, event_time = 'at', retention = '30 days');
CREATE STREAM idle (n INT);
CREATE MATERIALIZED VIEW lifetime AS
  SELECT customer, count(*) AS n, sum(cents)::BIGINT AS cents FROM orders GROUP BY customer
"""


class FoldCase(unittest.TestCase):
    """Ann and Bob each have an order of 900 cents that has expired, and one of 100 that has not."""

    def start(self, node_count: int, *flags: str, **views: str) -> list[Node]:
        """A view is given by its query, or by `WITH (…) AS` and its query."""
        nodes = [Node(f"--name=n{number}", *FLAGS, *flags) for number in range(node_count)]
        self.enterContext(started(nodes))
        node = nodes[0]
        for statement in SCHEMA.split(";"):
            node.sql(statement)
        for name, query in views.items():
            rest = query if query.startswith("WITH (") else f"AS {query}"
            node.sql(f"CREATE MATERIALIZED VIEW {name} {rest}")
        for customer in (ANN, "bob", "cy"):
            self.order(node, customer, 900, days_ago=40)
        for each in nodes:
            until(partial(self.has_expired, each))
        for customer in (ANN, "bob"):
            self.order(node, customer, 100)
        for name in ("lifetime", *views):
            node.sql(f"SELECT count(*) FROM {name}")
        return nodes

    def order(self, node: Node, customer: str, cents: int, days_ago: int = 0) -> None:
        at = f"now() - INTERVAL '{days_ago} days'"
        node.sql(f"INSERT INTO orders VALUES ('{customer}', {cents // 100}, {cents}, {at})")

    def flush_folds(self, node: Node) -> None:
        """Retention waits for the state of folds to be flushed, which the drop of a view does."""
        node.sql("CREATE MATERIALIZED VIEW IF NOT EXISTS passing AS SELECT count(*) FROM idle")
        node.sql("DROP MATERIALIZED VIEW passing")

    def has_expired(self, node: Node) -> bool:
        self.flush_folds(node)
        return node.sql("SELECT count(*) FROM orders") == [(0,)]

    def assert_view(self, node: Node, view: str, *rows: tuple[Any, ...]) -> None:
        """A read may fail while state is copied, but the first that succeeds must be right."""
        self.assertCountEqual(once_available(partial(node.sql, f"TABLE {view}")), rows, view)

    def assert_audits(self, nodes: list[Node], *views: str) -> None:
        """No node finds a difference, and all have the same groups in their own replicas."""
        building = "SELECT count(*) FROM system.views WHERE state <> 'serving'"
        for node in nodes:
            until(partial(self.assert_rows, node, building, (0,)))
        for view in views:
            digests = set()
            for node in nodes:
                audit = once_available(partial(node.sql, f"AUDIT VIEW {view}"))
                self.assertNotIn("differs", [row[5] for row in audit], audit)
                digests.add(tuple(row[4] for row in audit))
            self.assertEqual(len(digests), 1, view)

    def assert_rows(self, node: Node, query: str, *rows: tuple[Any, ...]) -> None:
        self.assertCountEqual(node.sql(query), rows, query)

    def replace(self, node: Node, view: str, rest: str) -> str:
        """Replaces a view, waits for the switch, and returns the notices."""
        _, notices = node.noticed(f"CREATE OR REPLACE MATERIALIZED VIEW {view} {rest}")
        generations = f"SELECT count(DISTINCT id) FROM system.views WHERE view = '{view}'"
        until(partial(self.assert_rows, node, generations, (1,)))
        return notices
