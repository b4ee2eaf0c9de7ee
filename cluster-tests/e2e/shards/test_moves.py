"""Nodes, shards and partitions come and go while a view is written, read and followed."""

import os
import random
import time
import unittest
from contextlib import contextmanager, suppress

import psycopg
from changes.follower import Follower
from federation.servers import Node, until, until_redundant
from transactions.cluster import started
from transactions.sessions import repeating
from upgrades.release import HOLD, OLD_BINARY, stop_for_upgrade

from .counters import await_shards, copies, explained

IS_FULL = "E2E_FULL" in os.environ
ACCOUNTS = 200_000 if IS_FULL else 10_000

QUERY = """SELECT city, sum(balance)::BIGINT AS balance, sum(version)::BIGINT AS versions
    FROM accounts JOIN owners USING (owner) GROUP BY city"""

# The view must be balanced, and at the cut of the table.
JOINT_READ = """SELECT sum(balance), sum(versions),
    (SELECT sum(version) FROM accounts WHERE id < 20) FROM v"""


class Transfers(unittest.TestCase):
    def start(self, node_count, options, *flags, accounts=ACCOUNTS, binary=""):
        nodes = [Node(f"--name=n{number}", *flags, binary=binary) for number in range(node_count)]
        self.nodes = self.enterContext(started(nodes))
        self.sql = nodes[0].sql
        self.sql("""CREATE TABLE accounts (id INT PRIMARY KEY, owner INT, balance INT, version INT)
            WITH (partitions = 4)""")
        self.sql("CREATE TABLE owners (owner INT PRIMARY KEY, city INT)")
        self.sql(f"INSERT INTO accounts SELECT n, n % 500, 0, 0 FROM range({accounts}) g (n)")
        self.sql("INSERT INTO owners SELECT n, n % 7 FROM range(500) g (n)")
        self.sql(f"CREATE MATERIALIZED VIEW v WITH ({options}) AS {QUERY}")
        self.sql("TABLE v")
        self.versions = 0
        self.waits = []
        self.choices = random.Random(1)

    def transfer(self):
        payer, payee = self.choices.sample(range(20), 2)
        with suppress(psycopg.Error):
            self.sql(f"""UPDATE accounts SET version = version + 1, owner = (owner + 1) % 500,
                balance = balance + CASE id WHEN {payer} THEN -7 ELSE 7 END
                WHERE id IN ({payer}, {payee})""")
            self.versions += 2
        self.read()

    def read(self):
        acknowledged, start = self.versions, time.monotonic()
        [(balance, versions, in_table)] = self.sql(JOINT_READ)
        self.waits.append(time.monotonic() - start)
        self.assertEqual((balance, versions), (0, in_table))
        self.assertLessEqual(acknowledged, versions)

    def await_transfers(self):
        wanted = self.versions + 6
        until(lambda: wanted <= self.versions or self.has_failed.is_set())

    @contextmanager
    def under_load(self):
        follower = Follower(self.nodes[:1], "v")
        follower.invariant = lambda rows: sum(row[1] for row in rows) == 0
        with follower:
            follower.reach()
            with repeating(self.transfer, self.read) as self.has_failed:
                yield
                self.await_transfers()
            follower.reach()
        self.assertCountEqual(self.sql("TABLE v"), self.sql(QUERY))
        # Only a full run has the machine to itself.
        if IS_FULL:
            self.assertLess(max(self.waits), 5)


class Moves(Transfers):
    def test_a_node_joins_and_another_is_killed(self):
        self.start(3, "shards = 4, replicas = 2")
        with self.under_load():
            new = self.enterContext(Node("--name=new", seed=self.nodes[0]))

            def own():
                return [copy for copy in copies(new, "v") if copy.node == "this node"]

            until(lambda: len(own()) == 2)
            for copy in own():
                self.assertLess(copy.events + copy.received, 0.05 * ACCOUNTS)
            until_redundant([*self.nodes, new])
            self.nodes[1].kill()
            self.await_transfers()
            until(lambda: len(copies(new, "v")) == 8)
        self.assertFalse([node for node in (*self.nodes, new) if "all are built" in node.output()])

    def test_fewer_shards_and_more_partitions(self):
        self.start(3 if IS_FULL else 1, "shards = 10", accounts=ACCOUNTS // 10)
        with self.under_load():
            self.sql("ALTER MATERIALIZED VIEW v SET (shards = 4)")
            await_shards(self.nodes[0], "v", 4)
            self.sql("ALTER TABLE accounts SET (partitions = 8)")
        self.assertEqual([row[5] for row in self.sql("AUDIT VIEW v")], ["equal"] * 4)

    def upgrade(self, node):
        stop_for_upgrade(node)
        node.start()
        until_redundant(self.nodes)

    def test_the_shards_of_cluster_version_10_get_stages(self):
        self.start(
            3, "shards = 3", *([] if OLD_BINARY else [HOLD]), accounts=100, binary=OLD_BINARY
        )
        node, *others = self.nodes
        self.assertIn("in_shard_", str(explained(node, "v")))
        self.upgrade(node)
        self.assertIn("version 11", node.error("ALTER MATERIALIZED VIEW v SET (shards = 2)"))
        with repeating(self.read):
            for other in others:
                self.upgrade(other)
            await_shards(node, "v", 3)
        self.transfer()
        self.assertNotIn("in_shard_", str(explained(node, "v")))
        self.assertCountEqual(self.sql("TABLE v"), self.sql(QUERY))
