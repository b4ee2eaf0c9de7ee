"""A node without a copy of a view follows changes of retention, and applies row policies."""

import tempfile
from pathlib import Path

import alluvium_client
from federation.servers import Node, until
from row_security.case import PASSWORD
from transactions.cluster import killed, started

from .follower import Follower
from .test_layers import FLAGS
from .test_placement import Case

ODD = {"user": "odd", "password": PASSWORD}


def scores(node, key, **login):
    with alluvium_client.Client(node.client, **login) as client:
        return [row["score"] for row in client.lookup("scores", key, limit=2).rows()]


class Retention(Case):
    def test_a_view_gains_a_history_through_a_node_without_a_copy(self):
        self.start(4)
        self.create_scores()
        self.play(10)
        [other] = self.others("scores")
        followers = [Follower([other], "scores", where) for where in ("", "name = 'odd'")]
        for follower in followers:
            self.enterContext(follower).reach()
        both = "SELECT sum(score), (SELECT count(*) FROM plays) FROM scores"

        # Retention waits for the holders alone.
        other.sql("ALTER STREAM plays SET (retention = '1 second')")
        for node in self.nodes:
            until(lambda node=node: node.sql("SELECT count(*) FROM plays") == [(0,)])
        self.assert_everywhere(both, (55, 0))
        self.assertEqual(scores(other, {"player": "7"}), [7])
        self.assertIn("accept_history_loss", other.error("REBUILD VIEW scores"))

        # The history stays when the retention goes.
        other.sql("ALTER STREAM plays SET (retention = 'forever')")
        other.sql("INSERT INTO plays VALUES ('7', 1, 17); UPDATE teams SET name = 'odd'")
        with killed(self.holders("scores")[-1]):
            pass
        self.assert_everywhere(both, (65, 1))
        self.assertEqual(scores(other, {"player": "7"}), [17])
        self.assertIn("accept_history_loss", other.error("REBUILD VIEW scores"))
        for follower in followers:
            follower.reach()
        self.assertEqual(self.others("scores"), [other])


class Policies(Case):
    def test_a_node_without_a_copy_shows_only_the_rows_of_the_policy(self):
        secret = Path(self.enterContext(tempfile.TemporaryDirectory())) / "password"
        secret.write_text(PASSWORD)
        flags = ("--auth=required", f"--admin-password-file={secret}", *FLAGS)
        nodes = [Node(f"--name=n{n}", *flags, user="admin", password=PASSWORD) for n in range(4)]
        self.nodes = self.enterContext(started(nodes))
        self.sql = nodes[0].sql
        self.create_scores()
        self.play(10)
        [other] = self.others("scores")
        other.sql("CREATE INDEX ON scores (score DESC)")
        other.sql(f"CREATE USER odd PASSWORD '{PASSWORD}'; GRANT SELECT ON scores, teams TO odd")

        ranked = "SELECT player, rank() OVER (ORDER BY score DESC) AS place FROM scores"
        results = {
            "SELECT count(*) FROM scores": [(5,)],
            "SELECT count(*) FROM scores WHERE score > 5": [(2,)],
            "SELECT score FROM scores ORDER BY score DESC OFFSET 1 LIMIT 2": [(7,), (5,)],
            f"SELECT place FROM ({ranked}) r WHERE player = '5'": [(3,)],
            "SELECT score FROM scores WHERE player = '2'": [],
            "SELECT sum(score) FROM scores JOIN teams USING (name)": [(25,)],
        }
        for rule in ("name = current_user", "name IN (SELECT name FROM teams WHERE team = 1)"):
            other.sql("DROP POLICY IF EXISTS own ON scores")
            other.sql(f"CREATE POLICY own ON scores USING ({rule})")
            for query, rows in results.items():
                self.assertEqual(other.sql(query, **ODD), rows, query)
            keys = ({"player": "7"}, {"player": "8"}, {"score": 7}, {"score": 8})
            self.assertEqual([scores(other, key, **ODD) for key in keys], [[7], [], [7], []])

        followers = [Follower([other], "scores", where, **ODD) for where in ("", "score = 11")]
        for follower in followers:
            self.enterContext(follower).reach()
        self.sql("INSERT INTO plays VALUES ('a', 0, 11), ('b', 0, 11), ('c', 1, 11)")
        self.assertEqual(scores(other, {"score": 11}, **ODD), [11])
        for follower in followers:
            follower.reach()
            self.assertEqual(follower.changes, [("upsert", "c", "odd", 11)])

        # Another policy makes the subscribers start over.
        self.sql("CREATE POLICY high ON scores USING (score > 10)")
        for follower in followers:
            follower.reach(snapshots=2)
        self.assertEqual([follower.rows.total() for follower in followers], [8, 3])
        self.assertEqual(self.others("scores"), [other])
