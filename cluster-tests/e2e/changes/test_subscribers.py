"""Where subscriptions begin, and how those of views without the option `history` resume."""

import itertools
import re
import signal
import unittest
from contextlib import ExitStack

import alluvium_client
from alluvium_client.result import read_ipc
from federation.servers import Node, until
from row_security.case import OPENER
from transactions.cluster import killed

from .follower import Follower

HITS = """CREATE STREAM hits (n INT, at TIMESTAMPTZ NOT NULL) PARTITION BY (n)
    WITH (event_time = 'at', partitions = 1)"""
MINUTE = "tumble(at, INTERVAL '1 minute')"


class Subscribers(unittest.TestCase):
    def start(self, *flags):
        self.node = self.enterContext(Node(*flags))
        self.sql = self.node.sql
        self.sql(HITS)
        self.client = self.enterContext(alluvium_client.Client(self.node.client))

    def view(self, name, query="SELECT n FROM hits", options="dataflow = true"):
        self.sql(f"CREATE MATERIALIZED VIEW {name} WITH ({options}) AS {query}")

    def hit(self, number, second=0):
        self.sql(f"INSERT INTO hits VALUES ({number}, to_timestamp({second}))")

    def batch(self, view, after=None):
        with self.client.subscribe(view, after=after) as subscription:
            return next(subscription)

    def logs(self):
        return [name for name, *_ in self.sql("SHOW STREAMS") if name.startswith("alluvium_ch")]

    def test_a_write_after_a_grpc_call_is_a_change(self):
        self.start()
        self.sql("INSERT INTO hits SELECT -n, now() FROM generate_series(1, 20000) g (n)")
        connection = self.client._connection
        session = self.enterContext(self.node.connect())
        for number in range(5):
            self.view(f"v{number}")
            request = {"view": f"v{number}"}
            call = connection.start(connection.current, "Query.Subscribe", request, None)
            self.addCleanup(call.cancel)
            call.initial_metadata()
            session.execute("INSERT INTO hits VALUES (1, now())")
            self.assertTrue(next(call).HasField("schema"))
            self.hit(2)
            first = next(it.changes.batch for it in call if it.changes.batch)
            self.assertIn(1, read_ipc(first)["n"].to_pylist())

    def test_a_write_after_a_declaration_or_a_response_is_a_change(self):
        self.start()
        self.view("v")
        session = self.enterContext(self.node.connect())
        session.execute("BEGIN")
        session.execute("DECLARE changes CURSOR FOR SUBSCRIBE TO v")
        self.hit(1)
        self.assertEqual(session.execute("FETCH 1 FROM changes").fetchone()[:2], ("upsert", 1))

        self.view("w")
        with OPENER.open(f"http://{self.node.http}/v1/views/w/changes", timeout=60) as lines:
            self.hit(2)
            self.assertIn(b'"n":2', next(line for line in lines if b"upsert" in line))

    def test_a_consumer_from_now_begins_with_its_call(self):
        self.start()
        self.hit(0)
        consumer = self.enterContext(self.client.consume("hits", start="now"))
        self.hit(1)
        first = next(consumer)
        self.hit(2)
        rows = (row for events in itertools.chain([first], consumer) for row in events.rows())
        self.assertEqual(next(rows)["n"], 1)

        unknown = self.client.consume("nothing", start="now")
        self.assertRaises(alluvium_client.Error, next, unknown)

    def test_a_snapshot_has_followed_the_clock(self):
        self.start()
        self.view("v", "SELECT n FROM hits WHERE at > now()")
        self.batch("v")
        for _ in range(3):
            self.sql("INSERT INTO hits VALUES (1, now() + INTERVAL '300 milliseconds')")
            until(lambda: self.sql("SELECT n FROM hits WHERE at > now()") == [])
            self.assertEqual(self.batch("v").rows(), [])

    def test_rows_that_retention_drops_are_no_removals(self):
        self.start()
        windows = f"SELECT n, {MINUTE} AS minute FROM hits GROUP BY 1, 2 HAVING count(*) < 2"
        self.view("plain", options="dataflow = true, retention = '1 minute'")
        self.view("windows", windows, "dataflow = true, retention = '1 minute'")
        self.view("sharded", windows, "shards = 2, retention = '1 minute'")
        self.hit(1)
        frontiers = {view: self.batch(view).frontier for view in ("plain", "windows", "sharded")}
        self.hit(2, 1000)
        self.hit(3, 1030)
        for view in frontiers:
            self.assertCountEqual([row["n"] for row in self.batch(view).rows()], [2, 3])

        # Fenced writers lose the next step, and find it as a difference. It drops the window of 2,
        # and removes that of 3.
        for log in self.logs():
            self.sql(f"DROP PRODUCER {log}")
        self.sql("INSERT INTO hits VALUES (3, to_timestamp(1030)), (4, to_timestamp(1100))")
        for view in frontiers:
            self.assertEqual([row["n"] for row in self.batch(view).rows()], [4])
        with killed(self.node):
            pass

        for view, frontier in frontiers.items():
            changes = []
            for batch in self.enterContext(self.client.subscribe(view, after=frontier)):
                self.assertFalse(batch.is_snapshot)
                changes += [(row["_change"], row["n"]) for row in batch.rows()]
                if ("upsert", 4) in changes:
                    break
            removed = [number for change, number in changes if change == "remove"]
            self.assertEqual(removed, [] if view == "plain" else [3], view)

    def test_sessions_resume_after_a_restart(self):
        self.start()
        self.sql("""CREATE MATERIALIZED VIEW v AS SELECT n,
            session(at, INTERVAL '10 seconds') AS began, count(*) FROM hits GROUP BY 1, 2""")
        self.hit(1, 100)
        self.hit(1, 115)
        frontier = self.batch("v").frontier
        self.hit(1, 107)
        self.assertEqual(len(self.sql("TABLE v")), 1)
        self.node.kill(signal.SIGTERM)
        self.node.start()
        resumed = self.batch("v", frontier)
        changes = [(row["_change"], row["began"].timestamp()) for row in resumed.rows()]
        self.assertEqual(changes, [("remove", 115), ("upsert", 100)])

    def test_a_log_lasts_as_long_as_it_has_subscribers(self):
        self.start("--subscription-history=1s")
        self.view("followed")
        self.view("left")
        follower = self.enterContext(Follower([self.node], "followed"))
        follower.reach()
        kept = self.logs()
        away = Follower([self.node], "left")
        away.catch_up()
        self.assertEqual(len(self.logs()), 2)
        until(lambda: self.assertEqual(self.logs(), kept), 120)
        self.hit(1)
        follower.reach()
        away.catch_up(snapshots=2)

    def test_a_subscriber_with_a_key_gets_each_copy_of_a_row(self):
        self.start()
        self.sql("CREATE TABLE items (id INT PRIMARY KEY, shelf INT, turn INT)")
        self.sql("INSERT INTO items VALUES (1, 1, 0), (2, 1, 0), (3, 2, 0), (4, 3, 0)")
        self.view("v", "SELECT shelf, turn FROM items")
        conditions = ["shelf = 1", "shelf = 2 AND turn % 2 = 0"]
        followers = [self.enterContext(Follower([self.node], "v", it)) for it in conditions]
        for _ in range(5):
            self.sql("UPDATE items SET turn = turn + 1")
            for follower in followers:
                follower.reach()

    def test_a_subscriber_with_a_key_gets_small_and_large_steps_in_order(self):
        self.start()
        for view, options in [("v", "dataflow = true"), ("logged", "history = '1 hour'")]:
            self.view(view, "SELECT n, extract(epoch FROM at)::INT AS s FROM hits", options)
        conditions = ("n = 1", "n = 1 AND s = 2", "n = 1 AND s > 2", "n = 1 AND s + 1 = 2")
        each = itertools.product(("v", "logged"), conditions)
        followers = [Follower([self.node], view, condition) for view, condition in each]
        for _ in range(2):
            with ExitStack() as stack:
                for follower in followers:
                    stack.enter_context(follower).reach()
                for count in (1, 3, 100, 2, 100, 3):
                    self.sql(f"""INSERT INTO hits SELECT n, to_timestamp(s)
                        FROM generate_series(1, 2) a (n), generate_series(1, {count}) b (s)""")
                    for follower in followers:
                        follower.reach()

    def test_a_subscriber_with_a_key_that_stops_reading_misses_no_step(self):
        self.start()
        self.view("v")
        session = self.enterContext(self.node.connect())
        session.execute("BEGIN; DECLARE c CURSOR FOR SUBSCRIBE TO v WHERE n = 1")
        follower = self.enterContext(Follower([self.node], "v", "n = 1"))
        for _ in range(30):
            self.hit(1)
            follower.reach()
        frontiers = [session.execute("FETCH 1 FROM c").fetchone()[-1] for _ in range(30)]
        offsets = [int(re.split("[:@]", frontier)[1]) for frontier in frontiers]
        self.assertEqual(offsets, list(range(1, 31)))

    def test_the_subscriber_of_a_parked_view_gets_the_cause(self):
        self.start("--memory-bytes=512MB")
        self.sql("CREATE STREAM s (body TEXT)")
        # The event joins to more rows than 64 bits can count.
        thousand = "WITH g AS (SELECT 1 FROM generate_series(1, 1000))"
        self.view("v", f"{thousand} SELECT count(*) FROM s, g a, g b, g c, g d, g e, g f, g")
        self.sql("TABLE v")
        self.sql("INSERT INTO s VALUES ('x')")
        cause = self.node.error("TABLE v").splitlines()[0]
        self.assertIn(cause, self.node.error("SUBSCRIBE TO v"))
