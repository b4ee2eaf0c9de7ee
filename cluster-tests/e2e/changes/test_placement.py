"""Views have three copies in a cluster of five nodes, and every node serves them."""

import itertools
import tempfile
import time
import unittest
from collections import Counter
from contextlib import suppress
from functools import partial

import alluvium_client
import psycopg
from federation.servers import Node, once_available, until, until_redundant
from transactions.cluster import killed, started
from transactions.sessions import repeating

from .follower import Follower, files_with
from .test_faults import BALANCES, SCHEMA
from .test_layers import ANN, FLAGS

SCORES = """CREATE OR REPLACE MATERIALIZED VIEW scores AS
    SELECT player, name, max(score) AS score{} FROM plays JOIN teams USING (team) GROUP BY 1, 2"""


class Case(unittest.TestCase):
    def start(self, count=5):
        nodes = [Node(f"--name=n{number}", *FLAGS) for number in range(count)]
        self.nodes = self.enterContext(started(nodes))
        self.sql = nodes[0].sql

    def create_scores(self, retention="forever"):
        self.sql(f"""CREATE STREAM plays (player TEXT, team INT, score INT)
            WITH (partitions = 2, retention = '{retention}')""")
        self.sql("CREATE TABLE teams (team INT PRIMARY KEY, name TEXT)")
        self.sql("INSERT INTO teams VALUES (0, 'even'), (1, 'odd')")
        self.sql(SCORES.format(""))

    def play(self, count):
        self.sql(f"""INSERT INTO plays
            SELECT n::TEXT, n % 2, n FROM generate_series(1, {count}) g (n)""")

    def holders(self, view):
        query = f"SELECT max(state_bytes) > 0 FROM system.views WHERE view = '{view}'"
        return [node for node in self.nodes if node.sql(query) == [(True,)]]

    def others(self, view):
        until(lambda: self.assertEqual(len(self.holders(view)), 3))
        holders = self.holders(view)
        return [node for node in self.nodes if node not in holders]

    def assert_everywhere(self, query, *rows):
        for node in self.nodes:
            self.assertEqual(once_available(partial(node.sql, query)), list(rows))


class Reads(Case):
    def test_a_node_without_a_copy_serves_indexes_ranks_lookups_and_audits(self):
        self.start()
        self.create_scores()
        self.play(21_000)
        other = self.others("scores")[0]
        other.sql("CREATE INDEX ON scores (score DESC)")
        ranked = "SELECT player, rank() OVER (ORDER BY score DESC) AS place FROM scores"
        rank = f"SELECT place FROM ({ranked}) r WHERE player = '1000'"
        self.assertEqual(other.sql(rank), [(20_001,)])
        until(lambda: "Window" not in str(other.sql(f"EXPLAIN ANALYZE {rank}")))
        self.assert_everywhere(rank, (20_001,))
        self.assert_everywhere("SELECT count(*) FROM scores WHERE score > 500", (20_500,))
        page = "SELECT score FROM scores ORDER BY score DESC OFFSET 20000 LIMIT 2"
        self.assert_everywhere(page, (1000,), (999,))
        self.assert_everywhere("SELECT sum(score) FROM scores WHERE score IN (3, 40)", (43,))
        with alluvium_client.Client(other.client) as client:
            for key in ({"player": "7"}, {"score": 7}):
                found = client.lookup("scores", key, limit=10).rows()
                self.assertEqual(found, [{"player": "7", "name": "odd", "score": 7}])
        self.assertEqual(other.sql("AUDIT VIEW scores")[0][5], "equal")
        self.assertIn("ask there", other.noticed("EXPLAIN VIEW scores")[1])

        # A ranking is stored beside the view that it reads.
        other.sql(f"CREATE MATERIALIZED VIEW places AS {ranked.replace('DESC', '')}")
        place = "SELECT place FROM places WHERE player = '1000'"
        until(lambda: "Window" not in str(other.sql(f"EXPLAIN ANALYZE {place}")))
        other.sql("INSERT INTO plays VALUES ('last', 0, 0)")
        self.assert_everywhere(place, (1001,))
        self.assertEqual(self.others("places"), self.others("scores"))


class Faults(Case):
    def test_transfers_balance_on_every_node_while_holders_fail(self):
        self.start()
        for statement in SCHEMA.split(";"):
            self.sql(statement)
        readers = self.others("bank")
        holders = self.holders("bank")
        follower = Follower(readers, "bank")
        follower.invariant = lambda rows: [row[0] for row in rows.elements()] == [0]
        self.enterContext(follower).reach()
        accounts = itertools.cycle(range(1, 21))
        results = Counter()

        def transfer():
            with suppress(psycopg.Error):
                readers[0].sql(f"""BEGIN; INSERT INTO entries VALUES ({next(accounts)}, 7);
                    UPDATE accounts SET balance = balance - 7 WHERE id = 1; COMMIT""")
            time.sleep(0.02)

        def read(node):
            with suppress(psycopg.Error):
                results.update(node.sql(BALANCES))
            time.sleep(0.02)

        def await_progress():
            reads, changes = results.total() + 20, len(follower.changes) + 10
            until(lambda: reads < results.total() and changes < len(follower.changes), 120)

        with repeating(transfer, *(partial(read, node) for node in readers)):
            await_progress()
            for fault, holder in zip((killed, Node.frozen), holders, strict=False):
                with fault(holder):
                    await_progress()
                until_redundant(self.nodes)
        self.assertEqual(set(results), {(0, 0, 0, 0)})
        follower.reach()
        self.assertEqual(len(set(follower.changes)), len(follower.changes))


class Moves(Case):
    def test_a_new_holder_copies_the_state_and_follows_its_table(self):
        self.start(1)
        self.create_scores()
        self.play(11_000)
        odd = "SELECT count(*) FROM scores WHERE name = 'odd'"
        self.assertEqual(self.sql(odd), [(5500,)])
        self.nodes.append(self.enterContext(Node(*FLAGS, seed=self.nodes[0])))
        until(lambda: "imported the state of a dataflow" in self.nodes[1].output())
        self.sql("UPDATE teams SET name = 'odd'")
        self.assert_everywhere(odd, (11_000,))
        self.assertEqual(self.nodes[1].sql("AUDIT VIEW scores")[0][5], "equal")

    def test_a_history_outlives_an_erasure_a_new_measure_a_move_and_a_restore(self):
        self.start(4)
        self.create_scores("1 second")
        self.play(10)
        self.sql(f"INSERT INTO plays VALUES ('{ANN}', 0, 99)")
        until(lambda: self.sql("SELECT count(*) FROM plays") == [(0,)])
        [other] = self.others("scores")
        total = "SELECT sum(score) FROM scores"
        self.assert_everywhere(total, (154,))

        other.sql(f"DELETE FROM plays WHERE player = '{ANN}'")
        self.assertEqual(other.sql(total), [(55,)])
        other.sql(SCORES.format(", count(*) AS n"))
        until(lambda: other.sql("SELECT sum(score), sum(n) FROM scores") == [(55, 0)])
        self.assertEqual(self.others("scores"), [other])
        until(lambda: not any(files_with(node, ANN) for node in self.nodes))

        # The new name ranks the nodes in another order. The former holder drops its copy.
        names = ["scores"]
        while "ask there" in other.noticed(f"EXPLAIN VIEW {names[-1]}")[1]:
            names.append(f"scores_{len(names)}")
            other.sql(f"ALTER MATERIALIZED VIEW {names[-2]} RENAME TO {names[-1]}")
        total = total.replace("scores", names[-1])
        self.assert_everywhere(total, (55,))
        until(lambda: other in self.holders(names[-1]))
        until(lambda: len(self.holders(names[-1])) == 3, 240)
        self.assert_everywhere(total, (55,))

        folder = self.enterContext(tempfile.TemporaryDirectory())
        self.others(names[-1])[0].run("backup", "create", folder)
        restored = Node(*FLAGS)
        restored.run("backup", "restore", folder, "--data-dir=data", online=False)
        self.assertEqual(self.enterContext(restored).sql(total), [(55,)])
