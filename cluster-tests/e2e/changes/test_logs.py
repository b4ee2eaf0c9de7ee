"""A change log on one node, crossed with what else happens to its view."""

import itertools
import re
import tempfile
import unittest
import urllib.request
from pathlib import Path

import alluvium_client
from federation.servers import Node, until
from row_security.case import OPENER
from transactions.cluster import killed

from .follower import Follower, files_with

FLAGS = ("--segment-age=200ms", "--connection-calls=1000")
QUERY = "SELECT id, customer, shelf FROM orders JOIN items USING (item)"
# An encoded row has texts in blocks of eight bytes.
ANN = "aQ7zX9kW"


class Logs(unittest.TestCase):
    def start(self, history="1 hour", retention="forever"):
        self.node = self.enterContext(Node(*FLAGS))
        self.sql = self.node.sql
        self.sql(f"""CREATE STREAM orders (id INT, customer TEXT, item INT)
            WITH (partitions = 2, retention = '{retention}')""")
        self.sql("CREATE TABLE items (item INT PRIMARY KEY, shelf TEXT) WITH (partitions = 2)")
        self.sql(f"CREATE MATERIALIZED VIEW v WITH (history = '{history}') AS {QUERY}")
        self.sql("INSERT INTO items VALUES (1, 'a'), (2, 'b')")
        self.sql(f"INSERT INTO orders VALUES (1, '{ANN}', 1), (2, 'bob', 2), (2, 'bob', 2)")
        follower = Follower([self.node], "v")
        follower.catch_up()
        return follower

    def logs(self):
        return [name for name, *_ in self.sql("SHOW STREAMS") if name.startswith("alluvium_ch")]

    def log_start(self):
        return self.sql(f"SELECT min(_offset) FROM {self.logs()[0]}")[0][0]

    def test_a_subscriber_gets_what_it_has_missed(self):
        everything = self.start()
        keyed = Follower([self.node], "v", "customer = 'bob'")
        keyed.catch_up()
        self.sql("UPDATE items SET shelf = 'c' WHERE item = 2")
        with killed(self.node):
            pass
        moved = [("remove", 2, "bob", "b")] * 2 + [("upsert", 2, "bob", "c")] * 2
        for follower in (everything, keyed):
            follower.catch_up()
            self.assertEqual(follower.changes, moved)

    def test_a_snapshot_has_every_acknowledged_event(self):
        self.start()
        for count in range(4, 24):
            self.sql(f"INSERT INTO orders VALUES ({count}, 'cy', 1)")
            with Follower([self.node], "v") as follower:
                follower.reach()
            self.assertEqual(follower.changes, [])

    def test_the_log_outlives_generations_with_the_same_columns(self):
        with self.start() as follower:
            self.sql("CREATE INDEX by_shelf ON v (shelf)")
            for statement in (
                "REBUILD VIEW v",
                f"CREATE OR REPLACE MATERIALIZED VIEW v AS {QUERY} WHERE id = 2",
            ):
                self.sql(statement)
                until(lambda: not self.sql("SHOW VIEWS")[0][7])
            follower.reach()
            self.assertEqual(follower.changes, [("remove", 1, ANN, "a")])

            self.sql("CREATE OR REPLACE MATERIALIZED VIEW v AS SELECT id, item FROM orders")
            follower.reach(snapshots=2)
        self.sql("ALTER MATERIALIZED VIEW v RENAME TO w")
        self.sql("INSERT INTO orders VALUES (3, 'cy', 1)")
        follower.name = "w"
        follower.catch_up(snapshots=2)
        self.assertEqual(len(self.logs()), 1)

    def test_alter_and_drop_begin_and_end_a_log(self):
        follower = self.start()
        self.sql("ALTER MATERIALIZED VIEW v SET (history = '2 hours')")
        self.assertEqual(self.sql("SHOW VIEWS")[0][-1], "2 hours")
        self.sql("INSERT INTO orders VALUES (3, 'cy', 1)")
        follower.catch_up()
        self.sql("ALTER MATERIALIZED VIEW v RESET (history)")
        until(lambda: self.logs() == [])
        self.sql("ALTER MATERIALIZED VIEW v SET (history = '1 hour')")
        follower.catch_up(snapshots=2)
        self.sql("DROP MATERIALIZED VIEW v")
        until(lambda: self.logs() == [])

        self.sql("CREATE STREAM hits (at TIMESTAMPTZ) WITH (event_time = 'at')")
        self.sql("""CREATE MATERIALIZED VIEW fold AS
            SELECT hop(at, INTERVAL '1 minute', INTERVAL '1 day'), count(*) FROM hits GROUP BY 1""")
        alter = "ALTER MATERIALIZED VIEW fold SET (history = '{}')"
        self.sql(alter.format("1 hour"))
        until(lambda: len(self.logs()) == 1)
        self.sql("CREATE VIEW sampled AS SELECT at FROM hits WHERE random() < 0.5")
        self.sql("CREATE MATERIALIZED VIEW unstored AS SELECT count(*) FROM sampled")
        refused = self.node.error("ALTER MATERIALIZED VIEW unstored SET (history = '1 hour')")
        self.assertIn("create or replace", refused)
        self.assertIn("finite", self.node.error(alter.format("forever")))
        clash = """CREATE MATERIALIZED VIEW clash WITH (history = '1 hour') AS
            SELECT id AS _copies FROM orders"""
        self.assertIn("rename the column", self.node.error(clash))

    def test_the_history_bounds_the_log(self):
        away = self.start(history="2 seconds")
        turns = itertools.count()

        def is_trimmed_beyond(offset):
            self.sql(f"UPDATE items SET shelf = 's{next(turns)}'")
            return offset < self.log_start()

        with Follower([self.node], "v") as connected:
            until(lambda: is_trimmed_beyond(0))
            first = self.log_start()
            until(lambda: is_trimmed_beyond(first))
            connected.reach()
        away.catch_up(snapshots=2)

    def test_large_steps_and_rows_arrive_whole(self):
        follower = self.start()
        follower.invariant = lambda rows: len({row[2] for row in rows if row[1] == "cy"}) <= 1
        with follower, Follower([self.node], "v", "id = 7") as keyed:
            keyed.reach()
            self.sql("INSERT INTO orders SELECT n, 'cy', 1 FROM generate_series(1, 60000) g (n)")
            self.sql("INSERT INTO orders VALUES (7, repeat('x', 3000000), 2)")
            for shelf in "cde":
                self.sql(f"UPDATE items SET shelf = '{shelf}' WHERE item = 1")
                keyed.reach()
            follower.reach()
        until(lambda: self.sql(f"SELECT count(snapshot) FROM {self.logs()[0]}")[0][0] > 60000)
        Follower([self.node], "v").catch_up()

    def test_subscribers_with_keys_share_one_read_of_a_large_step(self):
        self.start()
        self.sql("DELETE FROM items WHERE item = 1")
        self.sql("""INSERT INTO orders SELECT n, repeat(md5(n::text), 8), 1
            FROM generate_series(10, 40000) g (n)""")
        client = self.enterContext(alluvium_client.Client(self.node.client))
        ids = range(10, 40_000, 100)
        subscriptions = [self.enterContext(client.subscribe("v", f"id = {it}")) for it in ids]
        self.assertEqual([next(it).rows() for it in subscriptions], [[]] * len(ids))
        self.sql("INSERT INTO items VALUES (1, 'a')")
        self.assertEqual([row["id"] for it in subscriptions for row in next(it).rows()], list(ids))

        status = Path(f"/proc/{self.node.process.pid}/status").read_text()
        [peak_kb] = re.findall(r"VmHWM:\s+(\d+)", status)
        self.assertLess(int(peak_kb), 800_000)

    def erase(self, follower):
        self.assertTrue(until(lambda: files_with(self.node, ANN)))
        with follower:
            self.sql(f"DELETE FROM orders WHERE customer = '{ANN}'")
            until(lambda: self.assertEqual(files_with(self.node, ANN), []))
            follower.reach()
        self.assertEqual(follower.changes, [("remove", 1, ANN, "a")])
        stored = self.sql(f"SELECT data FROM {self.logs()[0]}")
        self.assertFalse(any(ANN.encode() in data for (data,) in stored))

    def test_erasure_reaches_the_log(self):
        self.erase(self.start())

    def test_erasure_reaches_the_log_of_expired_events(self):
        follower = self.start(retention="1 second")
        until(lambda: self.sql("SELECT count(*) FROM orders") == [(0,)])
        self.erase(follower)

    def test_a_frontier_that_a_restore_has_lost_is_refused(self):
        early = self.start()
        folder = self.enterContext(tempfile.TemporaryDirectory())
        self.node.run("backup", "create", folder)
        self.sql("INSERT INTO orders VALUES (3, 'lost', 1)")
        late = Follower([self.node], "v")
        late.catch_up()
        self.sql("INSERT INTO items VALUES (3, 'lost')")
        table = Follower([self.node], "items")
        table.catch_up()
        self.node.kill()

        restored = Node(*FLAGS)
        restored.run("backup", "restore", folder, "--data-dir=data", online=False)
        early.nodes = late.nodes = table.nodes = [self.enterContext(restored)]
        # Steps without changes put a mark at every offset, also at the lost one.
        for _ in range(4):
            restored.sql("INSERT INTO orders VALUES (4, 'unmatched', 9)")
            Follower([restored], "v").catch_up()
        restored.sql("INSERT INTO orders VALUES (5, 'cy', 1)")
        early.catch_up()
        late.catch_up(snapshots=2)
        restored.sql("INSERT INTO items SELECT n, 'z' FROM generate_series(10, 30) g (n)")
        table.catch_up(snapshots=2)

    def test_a_view_that_others_read_gains_a_column(self):
        self.start()
        self.sql("CREATE VIEW plain AS SELECT id FROM v")
        self.sql("""CREATE MATERIALIZED VIEW totals WITH (history = '1 hour') AS
            SELECT shelf, count(*) AS n FROM v GROUP BY shelf""")
        wider = "CREATE OR REPLACE MATERIALIZED VIEW v AS " + QUERY.replace("shelf", "shelf, item")
        for reader in (
            "SELECT * FROM v",
            "SELECT id FROM v NATURAL JOIN items",
            "SELECT item FROM v, items",
            "SELECT shelf FROM items WHERE EXISTS (SELECT 1 FROM v WHERE id = item)",
        ):
            self.sql(f"CREATE VIEW greedy AS {reader}")
            self.assertIn('meaning of view "greedy"', self.node.error(wider))
            self.sql("DROP VIEW greedy")
        with Follower([self.node], "totals") as follower:
            follower.reach()
            self.sql(wider)
            until(lambda: self.sql("SELECT item FROM v"))
            self.sql("INSERT INTO orders VALUES (3, 'cy', 1)")
            follower.reach()
        self.assertEqual(follower.changes, [("remove", "a", 1), ("upsert", "a", 2)])
        self.assertEqual(self.sql("SELECT sum(id) FROM plain"), [(8,)])

    def test_time_retention_and_shards_are_logged(self):
        self.start()
        self.sql("CREATE STREAM hits (n INT, at TIMESTAMPTZ NOT NULL) WITH (event_time = 'at')")
        windows = "SELECT sum(n) AS n FROM hits GROUP BY tumble(at, INTERVAL '1 minute')"
        views = {
            "recent": ") AS SELECT n FROM hits WHERE at > now() - INTERVAL '2 seconds'",
            "windows": f", retention = '1 minute') AS {windows}",
            "sharded": ", shards = 2) AS SELECT n, count(*) FROM hits GROUP BY n",
        }
        for name, rest in views.items():
            self.sql(f"CREATE MATERIALIZED VIEW {name} WITH (history = '1 hour' {rest}")
        followers = [Follower([self.node], name) for name in views]
        for number, age in ((1, "1 hour"), (2, "0 seconds")):
            self.sql(f"INSERT INTO hits VALUES ({number}, now() - INTERVAL '{age}')")
            for follower in followers:
                follower.catch_up()
        until(lambda: self.sql("TABLE recent") == [])
        followers[0].catch_up()
        self.assertCountEqual(followers[1].changes, [("remove", 1), ("upsert", 2)])

    def test_other_protocols_resume(self):
        frontier = str(self.start().frontier)
        self.sql("INSERT INTO orders VALUES (3, 'cy', 1)")
        session = self.enterContext(self.node.connect())
        rows = session.cursor().stream(f"SUBSCRIBE TO v FROM {frontier}")
        self.addCleanup(rows.close)
        *change, reached = next(rows)
        self.assertEqual(change, ["upsert", 3, "cy", "a"])

        url = f"http://{self.node.http}/v1/views/v/changes?from=snapshot&resume=true"
        request = urllib.request.Request(url, None, {"last-event-id": frontier})
        with OPENER.open(request, timeout=60) as lines:
            text = b"".join(itertools.islice(lines, 6)).decode()
        self.assertIn('"rows":[{"_change":"upsert","id":3,"customer":"cy","shelf":"a"}]', text)
        self.assertIn(f"id: {reached}", text)

    def test_a_table_resumes_from_its_own_log(self):
        self.start()
        self.sql("DROP MATERIALIZED VIEW v")
        self.sql("INSERT INTO items SELECT n, 'z' FROM generate_series(10, 20000) g (n)")
        follower = Follower([self.node], "items")
        follower.catch_up()
        self.sql("UPDATE items SET shelf = 'passing' WHERE item = 1")
        self.sql("UPDATE items SET shelf = 'c' WHERE item = 1")
        self.sql("INSERT INTO items VALUES (3, 'gone'), (4, 'd')")
        self.sql("DELETE FROM items WHERE item IN (2, 3)")
        follower.catch_up()
        net = [("remove", 1, "a"), ("upsert", 1, "c"), ("remove", 2, "b"), ("upsert", 4, "d")]
        self.assertCountEqual(follower.changes, net)

        # These are too many events for a list of their keys, and span many batches.
        for turn in range(7):
            self.sql(f"UPDATE items SET shelf = '{turn}' WHERE item % 10 <> 0")
        follower.catch_up()

        # The follower needs a snapshot only when the log starts beyond its frontier.
        offsets = "SELECT sum({}_offset) FROM system.partitions WHERE stream = 'items'"
        reached = self.sql(offsets.format("end"))
        self.sql("UPDATE items SET shelf = 'last'")
        self.sql("ALTER TABLE items SET (history = '1 second')")
        until(lambda: reached < self.sql(offsets.format("start")))
        self.sql("ALTER TABLE items SET (history = '1 hour')")
        follower.catch_up(snapshots=2)
        self.sql("DELETE FROM items WHERE item = 4")
        follower.catch_up(snapshots=2)
        self.assertEqual(follower.changes[-1], ("remove", 4, "last"))

        self.sql("ALTER TABLE items DROP shelf, ADD shelf TEXT DEFAULT 'other'")
        follower.catch_up(snapshots=3)
