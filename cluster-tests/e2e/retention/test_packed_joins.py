"""The rows of a large join, which a backlog stores in packs, outlive their events."""

import unittest
from functools import partial

from federation.servers import Node, once_available, until
from transactions.cluster import killed, started

from .case import FLAGS
from .folds import ANN
from .test_dataflow_erasure import HER_NAME
from .test_erasure import ERASE, state_files_with

COUNT = 200_000
ORDERS = f"""SELECT n / 50 AS item, CASE WHEN n % 1000 = 7 THEN '{ANN}' ELSE 'bob' END AS customer,
  n AS cents FROM generate_series(0, {COUNT - 1}) g (n)"""
TOTALS = """SELECT shelf, customer, count(*) AS n, sum(cents)::BIGINT AS cents
  FROM {} JOIN items USING (item) GROUP BY shelf, customer"""
SCHEMA = f"""
CREATE STREAM orders (item BIGINT, customer TEXT, cents BIGINT) WITH (partitions = 1);
CREATE TABLE items (item BIGINT PRIMARY KEY, shelf BIGINT);
INSERT INTO items SELECT n, n % 3 FROM generate_series(0, {COUNT // 50}) g (n);
INSERT INTO orders {ORDERS};
CREATE MATERIALIZED VIEW totals AS {TOTALS.format("orders")};
ALTER STREAM orders SET (retention = '1 second')"""


class PackedJoins(unittest.TestCase):
    def check(self, node, condition="true"):
        """Moves every item, so that the view reads all stored orders."""
        once_available(partial(node.sql, "UPDATE items SET shelf = (shelf + item) % 5 + 1"))
        expected = node.sql(TOTALS.format(f"(SELECT * FROM ({ORDERS}) o WHERE {condition}) o"))
        self.assertCountEqual(once_available(partial(node.sql, "TABLE totals")), expected)

    def test_they_follow_a_kill_a_restore_and_an_erasure(self):
        nodes = [Node(f"--name=n{number}", *FLAGS) for number in range(3)]
        self.enterContext(started(nodes))
        for statement in SCHEMA.split(";"):
            nodes[0].sql(statement)
        until(lambda: nodes[0].sql("SELECT count(*) FROM orders") == [(0,)])
        with killed(nodes[1]):
            self.check(nodes[0])
        self.check(nodes[1])

        folder = str(nodes[0].folder / "backups")
        nodes[0].run("backup", "create", folder)
        restored = Node(*FLAGS)
        restored.run("backup", "restore", folder, "--data-dir=data", online=False)
        self.check(self.enterContext(restored))

        self.assertTrue(all(state_files_with(node, HER_NAME) for node in nodes))
        nodes[0].sql(ERASE)
        for node in nodes:
            self.check(node, "customer = 'bob'")
        until(lambda: not any(state_files_with(node, HER_NAME) for node in nodes))
