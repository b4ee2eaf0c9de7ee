"""Transfers balance through three layers of views, on nodes that fail or are upgraded."""

import os
import random
import time
import unittest
from collections import Counter
from contextlib import suppress
from functools import partial

import alluvium_client
import psycopg
from federation.servers import Node, Postgres, allow, once_available, until, until_redundant
from transactions.cluster import Network, killed, started
from transactions.sessions import repeating
from upgrades.release import released_node, stop_for_upgrade

from .follower import Follower

ROUNDS = 3 if os.environ.get("E2E_FULL") else 1

SCHEMA = """
CREATE TABLE accounts (id INT PRIMARY KEY, balance BIGINT) WITH (partitions = 3);
CREATE TABLE owners (id INT PRIMARY KEY, branch INT);
CREATE STREAM entries (id INT, amount BIGINT) WITH (partitions = 2);
INSERT INTO accounts SELECT n, 0 FROM generate_series(1, 20) g (n);
INSERT INTO owners SELECT n, n % 4 FROM generate_series(1, 20) g (n);
CREATE MATERIALIZED VIEW booked AS
  SELECT id, sum(amount)::BIGINT AS amount FROM entries GROUP BY id;
CREATE MATERIALIZED VIEW owned AS SELECT id, balance, branch FROM accounts JOIN owners USING (id);
CREATE MATERIALIZED VIEW branches WITH (dataflow = true) AS
  SELECT branch, sum(balance)::BIGINT AS balance, sum(coalesce(amount, 0))::BIGINT AS amount
  FROM owned LEFT JOIN booked USING (id) GROUP BY branch;
CREATE MATERIALIZED VIEW bank WITH (dataflow = true) AS
  SELECT sum(balance) + sum(amount) AS total, sum(amount) AS paid_out FROM branches
"""
#: The top layer agrees with itself, and with the stream, the fold and the table below it.
BALANCES = """SELECT total, paid_out - (SELECT coalesce(sum(amount), 0) FROM entries),
    paid_out - (SELECT coalesce(sum(amount), 0) FROM booked),
    paid_out + (SELECT sum(balance) FROM accounts) FROM bank"""


class Faults(unittest.TestCase):
    def create(self, nodes):
        self.enterContext(started(nodes))
        for statement in SCHEMA.split(";"):
            nodes[0].sql(statement)
        self.choices = random.Random(1)
        self.counts = Counter()
        self.wrong = []

    def transfer(self, node):
        payer, payee = self.choices.sample(range(1, 21), 2)
        with suppress(psycopg.Error):
            node.sql(f"""BEGIN; UPDATE accounts SET balance = balance - 7 WHERE id = {payer};
                INSERT INTO entries VALUES ({payee}, 7); COMMIT""")
            self.counts[node, "writes"] += 1
        time.sleep(0.05)

    def read(self, node):
        with suppress(psycopg.Error):
            rows = node.sql(BALANCES)
            self.wrong += [] if rows == [(0, 0, 0, 0)] else [rows]
            self.counts[node, "reads"] += 1
        time.sleep(0.05)

    def await_progress(self, nodes, kinds=("reads", "writes")):
        goals = {(node, kind): self.counts[node, kind] + 3 for node in nodes for kind in kinds}
        until(lambda: all(goal < self.counts[key] for key, goal in goals.items()))

    def test_transfers_balance_under_kills_splits_and_a_frozen_node(self):
        nodes = [Node(f"--name=n{number}") for number in range(3)]
        network = self.enterContext(Network(nodes))
        self.create(nodes)
        self.assertIn("changes of branches", str(nodes[0].sql("EXPLAIN VIEW bank")))
        follower = Follower(nodes, "bank")
        follower.invariant = lambda rows: [row[0] for row in rows.elements()] == [0]
        self.enterContext(follower).reach()

        work = [partial(job, node) for node in nodes for job in (self.transfer, self.read)]
        with repeating(*work):
            for turn in range(ROUNDS):
                for number, fault in enumerate([killed, network.split, Node.frozen], turn):
                    victim = nodes[number % 3]
                    with fault(victim):
                        self.await_progress([node for node in nodes if node is not victim])
                    self.await_progress(nodes)
                    until_redundant(nodes)
        self.assertEqual(self.wrong, [])
        follower.reach()
        self.assertEqual(len(set(follower.changes)), len(follower.changes))

    def test_views_subscribers_and_sinks_outlive_an_upgrade(self):
        postgres = self.enterContext(Postgres())
        postgres.sql("CREATE TABLE copy (branch INT PRIMARY KEY, balance BIGINT, amount BIGINT)")
        nodes = [released_node(f"--name=n{number}", allow(postgres)) for number in range(3)]
        self.create(nodes)
        nodes[0].sql(postgres.server("app"))
        nodes[0].sql("IMPORT FOREIGN SCHEMA public FROM SERVER app INTO public")
        nodes[0].sql("CREATE SINK copy FROM branches INTO copy")
        nodes[0].sql("INSERT INTO entries VALUES (1, 0)")
        with alluvium_client.Client(nodes[0].client) as client, client.subscribe("booked") as fold:
            old_frontier = next(fold).frontier
        follower = self.enterContext(Follower(nodes, "branches"))

        def transfer_and_compare(node):
            node.sql("UPDATE accounts SET balance = balance - 7 WHERE id = 3")
            node.sql("INSERT INTO entries VALUES (2, 7)")
            for reader in nodes:
                self.assertEqual(once_available(partial(reader.sql, BALANCES)), [(0, 0, 0, 0)])
            rows = node.sql("TABLE branches")
            until(lambda: self.assertCountEqual(postgres.sql("TABLE copy"), rows))
            until(lambda: self.assertEqual(follower.rows, Counter(rows)))

        for node in nodes:
            transfer_and_compare(node)
            stop_for_upgrade(node)
            node.start()
            until_redundant(nodes)

        # The old views stop copying their tables once the cluster has the new version.
        def borrows():
            rows = nodes[0].sql("EXPLAIN VIEW owned")
            return all("state: " not in why for name, _, why in rows if "rows of" in name)

        until(borrows)
        transfer_and_compare(nodes[0])
        client = self.enterContext(alluvium_client.Client(nodes[1].client))
        resumed = next(self.enterContext(client.subscribe("booked", after=old_frontier)))
        self.assertFalse(resumed.is_snapshot)
        self.assertEqual(resumed.rows(), [{"_change": "upsert", "id": 2, "amount": 28}])
