"""A cluster with dataflows over a stream whose events expire within seconds."""

import unittest
from collections import Counter
from functools import partial
from typing import Any

from federation.servers import Node, once_available, until
from transactions.cluster import started

FLAGS = ("--segment-age=200ms",)

SCHEMA = """
CREATE STREAM orders (id INT NOT NULL, item INT NOT NULL, cents BIGINT, at TIMESTAMPTZ)
  WITH (partitions = 2, retention = '1 second');
CREATE TABLE items (item INT PRIMARY KEY, shelf TEXT) WITH (history = '1 second');
INSERT INTO items VALUES (0, 'a'), (1, 'a'), (2, 'b');
CREATE VIEW paid AS SELECT id, cents FROM orders WHERE cents > 0;
CREATE MATERIALIZED VIEW shelves AS
  SELECT shelf, sum(cents)::BIGINT AS cents FROM orders JOIN items USING (item) GROUP BY shelf;
CREATE MATERIALIZED VIEW latest AS
  SELECT DISTINCT ON (item) item, id FROM orders ORDER BY item, id DESC;
CREATE MATERIALIZED VIEW large AS SELECT id FROM paid WHERE cents >= 50;
CREATE MATERIALIZED VIEW best AS SELECT id, cents FROM orders ORDER BY cents DESC, id LIMIT 3;
CREATE MATERIALIZED VIEW last_hour AS
  SELECT item, count(*) AS n FROM orders WHERE at > now() - INTERVAL '1 hour' GROUP BY item;
CREATE MATERIALIZED VIEW sharded WITH (shards = 3, replicas = {replicas}) AS
  SELECT item, count(*) AS n FROM orders GROUP BY item
"""


class Case(unittest.TestCase):
    """Keeps every order, and computes from those what the views must show."""

    def start(self, node_count: int, shard_replicas: int = 3) -> list[Node]:
        nodes = [Node(f"--name=n{number}", *FLAGS) for number in range(node_count)]
        self.enterContext(started(nodes))
        for statement in SCHEMA.format(replicas=shard_replicas).split(";"):
            nodes[0].sql(statement)
        self.orders: list[tuple[int, int, int]] = []
        self.shelves = {0: "a", 1: "a", 2: "b"}
        self.order(nodes[0], 30)
        return nodes

    def order(self, node: Node, count: int) -> None:
        first = len(self.orders)
        new = [(n, n % 3, n * 37 % 101) for n in range(first, first + count)]
        for part in (new[::2], new[1::2]):
            rows = ", ".join(f"({n}, {item}, {cents}, now())" for n, item, cents in part)
            node.sql(f"INSERT INTO orders VALUES {rows}")
        self.orders += new

    def move(self, node: Node, item: int, shelf: str) -> None:
        node.sql(f"UPDATE items SET shelf = '{shelf}' WHERE item = {item}")
        self.shelves[item] = shelf

    def expire(self, *nodes: Node, stream: str = "orders") -> None:
        for node in nodes:
            until(partial(self.assert_empty, node, stream))

    def assert_empty(self, node: Node, stream: str) -> None:
        self.assertEqual(node.sql(f"SELECT count(*) FROM {stream}"), [(0,)])

    def expected(self) -> dict[str, list[tuple[Any, ...]]]:
        totals: Counter[str] = Counter()
        for _, item, cents in self.orders:
            totals[self.shelves[item]] += cents
        ranked = sorted(self.orders, key=lambda order: (-order[2], order[0]))
        counts = list(Counter(item for _, item, _ in self.orders).items())
        return {
            "shelves": list(totals.items()),
            "latest": list({item: n for n, item, _ in self.orders}.items()),
            "large": [(n,) for n, _, cents in self.orders if cents >= 50],
            "best": [(n, cents) for n, _, cents in ranked[:3]],
            "last_hour": counts,
            "sharded": counts,
        }

    def assert_views(self, *nodes: Node) -> None:
        """A read may fail while a copy is repaired, but the first that succeeds must be right."""
        for node in nodes:
            for view, rows in self.expected().items():
                found = once_available(partial(node.sql, f"TABLE {view}"))
                self.assertCountEqual(found, rows, view)
