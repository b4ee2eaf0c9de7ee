"""Views that build on the state of tables, dataflows and folds, crossed with changes of those."""

import random
import re
import signal
import tempfile
import unittest

import alluvium_client
from federation.servers import Node, once_available, until
from transactions.cluster import killed

from .follower import Follower, files_with

FLAGS = ("--segment-age=200ms",)
JOIN = "SELECT id, customer, shelf{} FROM orders JOIN items USING (item)"
# An encoded row has texts in blocks of eight bytes.
ANN = "aQ7zX9kW"


class Case(unittest.TestCase):
    def start(self, retention="forever"):
        self.node = self.enterContext(Node(*FLAGS))
        self.sql = self.node.sql
        self.sql(f"""CREATE STREAM orders (id INT, customer TEXT, item INT)
            WITH (partitions = 2, retention = '{retention}')""")
        self.sql("""CREATE TABLE items (item INT PRIMARY KEY, shelf TEXT)
            WITH (partitions = 2, history = '1 second')""")
        self.sql("INSERT INTO items VALUES (1, 'a'), (2, 'b')")

    def create(self, name, query, options=""):
        self.sql(f"CREATE OR REPLACE MATERIALIZED VIEW {name} {options} AS {query}")
        until(lambda: not any(row[7] for row in self.sql("SHOW VIEWS")))
        self.sql(f"TABLE {name} LIMIT 1")

    def order(self):
        self.sql(f"INSERT INTO orders VALUES (1, '{ANN}', 1), (2, 'bob', 2), (3, 'bob', 2)")

    def expire(self):
        until(lambda: self.sql("SELECT count(*) FROM orders") == [(0,)])

    def entries(self, view, operator=""):
        rows = [why for name, _, why in self.sql(f"EXPLAIN VIEW {view}") if operator in name]
        self.assertTrue(rows, f"{view} has no operator {operator}")
        return sum(int(count) for count in re.findall(r"state: (\d+)", " ".join(rows)))

    def restore(self):
        folder = self.enterContext(tempfile.TemporaryDirectory())
        self.node.run("backup", "create", folder)
        self.node.kill()
        self.node = Node(*FLAGS)
        self.node.run("backup", "restore", folder, "--data-dir=data", online=False)
        self.sql = self.enterContext(self.node).sql

    def assert_rows(self, view, *rows):
        self.assertCountEqual(once_available(lambda: self.sql(f"TABLE {view}")), rows)


class Chains(Case):
    def test_the_longest_chain_is_readable_after_it_is_compiled_again(self):
        self.start()
        self.order()
        chains = {
            "plain": ("VIEW", "id + 1"),
            "stored": ("MATERIALIZED VIEW", "id + 1"),
            "ranked": ("MATERIALIZED VIEW", "max(id) + 1"),
        }
        for name, (kind, column) in chains.items():
            self.sql(f"CREATE {kind} {name}1 AS SELECT max(id) AS id FROM orders")
            over = f"CREATE {kind} {name}{{}} AS SELECT {column} AS id FROM {name}{{}}"
            for level in range(2, 65):
                self.sql(over.format(level, level - 1))
            self.assertIn("nested more than 64 deep", self.node.error(over.format(65, 64)))

        # A replacement counts the levels of its readers too.
        self.sql("CREATE VIEW ids AS SELECT id FROM orders")
        deeper = "CREATE OR REPLACE VIEW plain1 AS SELECT max(id) AS id FROM ids"
        self.assertIn("nested more than 64 deep", self.node.error(deeper))

        self.sql("ALTER STREAM orders ADD COLUMN note TEXT")
        for name in chains:
            self.assert_rows(f"{name}64", (66,))


class Dataflows(Case):
    def layer(self, retention="forever"):
        self.start(retention)
        self.create("joined", JOIN.format(""))
        query = "SELECT customer, shelf, count(*) AS n FROM joined GROUP BY 1, 2"
        self.create("totals", query, "WITH (dataflow = true)")
        self.create("best", "SELECT customer, n FROM totals ORDER BY n DESC, customer LIMIT 2")
        self.order()

    def test_ten_views_over_a_join_add_no_join_state(self):
        self.layer()
        self.sql("INSERT INTO orders SELECT n, 'cy', 1 FROM generate_series(10, 2009) g (n)")
        for number in range(10):
            query = f"SELECT shelf, count(*) FROM joined WHERE id % 10 = {number} GROUP BY shelf"
            self.create(f"v{number}", query, "WITH (dataflow = true)")
            self.assertLessEqual(self.entries(f"v{number}"), 4)
        self.assertGreater(self.entries("joined"), 4000)
        self.sql("UPDATE items SET shelf = 'c' WHERE item = 1")
        self.assert_rows("v2", ("b", 1), ("c", 200))

    def test_readers_go_on_when_their_input_is_replaced(self):
        self.layer()
        follower = self.enterContext(Follower([self.node], "totals"))
        follower.reach()
        self.create("joined", JOIN.format(", item"))
        self.create("joined", JOIN.format(", item") + " WHERE id <> 3")
        follower.reach()
        self.assertEqual(follower.changes, [("remove", "bob", "b", 2), ("upsert", "bob", "b", 1)])
        self.sql("CREATE INDEX ON joined (shelf)")
        self.sql("ALTER TABLE items RENAME COLUMN shelf TO place")
        self.sql("UPDATE items SET place = 'z'")
        follower.reach()
        self.assert_rows("totals", (ANN, "z", 1), ("bob", "z", 1))

    def test_readers_have_the_history_of_their_input_and_follow_its_erasure(self):
        self.layer(retention="1 second")
        Follower([self.node], "best").catch_up()
        self.expire()
        self.create("late", "SELECT count(*) FROM joined", "WITH (dataflow = true)")
        self.sql("REBUILD VIEW totals")
        self.restore()
        self.assert_rows("late", (3,))
        follower = Follower([self.node], "best")
        follower.catch_up()
        self.assert_rows("best", ("bob", 2), (ANN, 1))
        self.sql(f"DELETE FROM orders WHERE customer = '{ANN}'")
        self.assert_rows("best", ("bob", 2))
        self.assert_rows("late", (2,))
        self.assertEqual(self.sql("AUDIT VIEW totals")[0][5], "equal")
        until(lambda: self.assertEqual(files_with(self.node, ANN), []))

    def test_a_view_that_borrows_its_table_is_erased_and_gains_a_measure(self):
        self.start()
        joined = "FROM orders JOIN items USING (item) GROUP BY shelf"
        self.create("shelves", f"SELECT shelf, count(DISTINCT customer) {joined}")
        self.create("names", "SELECT customer FROM orders UNION ALL SELECT shelf FROM items")
        self.order()
        for view in ("shelves", "names"):
            until(lambda view=view: self.entries(view, "rows of items") == 0)
        self.sql("ALTER STREAM orders SET (retention = '1 second')")
        self.expire()
        self.assertEqual(self.entries("shelves", "rows of items"), 0)
        # Neither view reads the id, so neither can tell which rows are meant.
        _, notices = self.node.noticed("DELETE FROM orders WHERE customer = 'bob' AND id = 2")
        self.assertRegex(notices, '"names".*customer')
        self.sql(f"DELETE FROM orders WHERE customer IN ('{ANN}', 'a')")
        self.create("shelves", f"SELECT shelf, count(DISTINCT customer), max(id) {joined}")
        self.sql("UPDATE items SET shelf = 'c' WHERE item = 2")
        self.assert_rows("shelves", ("c", 1, None))
        self.assert_rows("names", ("a",), ("c",), ("bob",), ("bob",))

    def test_a_view_does_not_copy_its_table(self):
        self.start()
        self.sql("INSERT INTO items SELECT n, 'a' FROM generate_series(3, 1000) g (n)")
        query = "SELECT left(shelf, 1), count(*) FROM items GROUP BY 1"
        self.create("shelves", query)
        changes = [
            f"UPDATE items SET shelf = '{ANN}' WHERE item = 5",
            "UPDATE items SET shelf = repeat('large', 400000) WHERE item = 6",
            "ALTER TABLE items ADD COLUMN note TEXT DEFAULT 'new'",
            "ALTER TABLE items DROP COLUMN note",
            "DELETE FROM items WHERE item < 500",
        ]
        for number, change in enumerate(changes):
            until(lambda: self.assertEqual(self.entries("shelves", "rows of items"), 0))
            self.sql(change)
            self.sql(f"UPDATE items SET shelf = '{number}' WHERE item % 7 = {number}")
            if number % 2:
                with killed(self.node):
                    pass
            self.assert_rows("shelves", *self.sql(query))
        until(lambda: self.assertEqual(files_with(self.node, ANN), []))


class Folds(Case):
    def expire(self):
        # Retention waits until the fold is on disk, which a clean stop brings about at once.
        self.sql("TABLE totals")
        self.node.kill(signal.SIGTERM)
        self.node.start()
        super().expire()

    def fold(self, retention="forever"):
        self.start(retention)
        self.create("totals", "SELECT customer, count(*) AS n FROM orders GROUP BY customer")
        self.order()

    def test_a_fold_without_its_events_is_ranked_indexed_and_logged(self):
        self.fold(retention="1 second")
        self.expire()
        self.create("best", "SELECT customer, n FROM totals ORDER BY n DESC, customer LIMIT 1")
        self.sql("CREATE INDEX ON totals (n)")
        self.sql("ALTER MATERIALIZED VIEW totals SET (history = '1 hour')")
        with alluvium_client.Client(self.node.client) as client:
            found = client.lookup("totals", {"n": 2}, limit=10)
        self.assertEqual(found.rows(), [{"customer": "bob", "n": 2}])
        followers = [Follower([self.node], name) for name in ("best", "totals")]
        for follower in followers:
            follower.catch_up()
        self.sql(f"INSERT INTO orders SELECT 4, '{ANN}', 1 FROM generate_series(1, 2)")
        with killed(self.node):
            pass
        for follower in followers:
            follower.catch_up()
        self.assertEqual(followers[0].changes, [("remove", "bob", 2), ("upsert", ANN, 3)])

        self.expire()
        self.create("totals", "SELECT customer, count(*) AS n, max(id) FROM orders GROUP BY 1")
        followers[0].catch_up()
        self.restore()
        self.assert_rows("totals", (ANN, 3, None), ("bob", 2, None))
        self.sql(f"DELETE FROM orders WHERE customer = '{ANN}'")
        self.assert_rows("best", ("bob", 2))
        Follower([self.node], "best").catch_up()
        until(lambda: self.assertEqual(files_with(self.node, ANN), []))

    def test_an_index_changes_neither_the_lookups_nor_the_rows_of_a_fold(self):
        self.fold()
        self.create("totals", "SELECT count(*) AS n, customer FROM orders GROUP BY customer")
        self.sql("CREATE INDEX by_n ON totals (n)")
        with alluvium_client.Client(self.node.client) as client:
            found = client.lookup("totals", {"customer": "bob"})
        self.assertEqual(found.rows(), [{"n": 2, "customer": "bob"}])
        Follower([self.node], "totals").catch_up()
        self.sql("DROP INDEX by_n")
        until(lambda: "alluvium_changes" not in str(self.sql("SHOW STREAMS")))

        self.sql("CREATE STREAM hits (at TIMESTAMPTZ) WITH (event_time = 'at')")
        hours = "SELECT tumble(at, INTERVAL '1 hour'), count(*) AS n FROM hits GROUP BY 1"
        self.create("hourly", f"{hours} EMIT FINAL")
        self.assertIn("no index was built", self.node.noticed("CREATE INDEX ON hourly (n)")[1])

    def test_a_view_over_a_plain_view_can_have_a_retention(self):
        self.start()
        self.sql("CREATE STREAM hits (at TIMESTAMPTZ) WITH (event_time = 'at', partitions = 1)")
        self.sql("CREATE VIEW plain AS SELECT at FROM hits")
        hours = "SELECT date_trunc('hour', at), count(*) AS n FROM plain GROUP BY 1"
        self.create("hourly", hours, "WITH (retention = '2 days')")
        self.sql("INSERT INTO hits VALUES ('2020-01-01'), ('2020-01-09'), ('2020-01-09')")
        self.assertEqual(self.sql("SELECT n FROM hourly"), [(2,)])

    def test_rankings_of_many_groups_stop_reading_them(self):
        self.fold()
        self.sql("INSERT INTO orders SELECT n, 'c' || n, 1 FROM generate_series(1, 21000) g (n)")
        top = "SELECT customer, count(*) AS n FROM orders GROUP BY 1 ORDER BY n DESC LIMIT 1"
        self.create("best", top)
        self.sql(
            "CREATE VIEW places AS SELECT *, rank() OVER (ORDER BY n DESC) AS place FROM totals"
        )
        queries = ["SELECT * FROM best", "SELECT place FROM places WHERE customer = 'c7'"]

        def reads_groups(query):
            self.sql(query)
            return bool(re.search("Groups|Window", str(self.sql(f"EXPLAIN ANALYZE {query}"))))

        self.assertTrue(reads_groups("SELECT * FROM totals"))
        until(lambda: not any(map(reads_groups, queries)))
        self.assertEqual([self.sql(query) for query in queries], [[("bob", 2)], [(2,)]])
        self.sql("INSERT INTO orders VALUES (0, 'c7', 1), (0, 'c7', 1)")
        self.assertEqual([self.sql(query) for query in queries], [[("c7", 3)], [(1,)]])

        # The order stays that of a column which the view does not show.
        self.create("names", "SELECT customer FROM totals ORDER BY n DESC LIMIT 2")
        until(lambda: not reads_groups("SELECT * FROM names"))
        self.assertEqual(self.sql("TABLE names"), [("c7",), ("bob",)])

    def test_readers_lose_the_windows_that_retention_drops(self):
        self.start()
        self.sql("""CREATE STREAM hits (at TIMESTAMPTZ, page INT)
            WITH (partitions = 2, event_time = 'at')""")
        query = (
            "SELECT tumble(at, INTERVAL '1 hour') AS hour, page, count(*) FROM hits GROUP BY 1, 2"
        )
        self.create("hourly", query, "WITH (retention = '2 hours')")
        self.create("total", "SELECT count(*) AS n FROM hourly", "WITH (dataflow = true)")
        for hour, pages in [(1, 3000), (2, 20), (4, 1), (9, 5)]:
            self.sql(f"""INSERT INTO hits SELECT '2026-01-01 0{hour}:30Z', n
                FROM generate_series(1, {pages}) g (n)""")
            self.assert_rows("total", *self.sql("SELECT count(*) FROM hourly"))
        self.assert_rows("total", (5,))

    def test_long_hops_get_an_index_with_the_history_of_their_fold(self):
        self.start()
        self.sql("""CREATE STREAM hits (at TIMESTAMPTZ, page INT)
            WITH (partitions = 2, event_time = 'at', retention = '1 second')""")
        query = """SELECT hop(at, INTERVAL '1 minute', INTERVAL '1 day') AS start, page,
            count(*) AS n FROM hits GROUP BY 1, 2"""
        self.create("daily", query, "WITH (retention = '7 days')")
        self.sql("""INSERT INTO hits SELECT '2026-01-01Z'::timestamptz + n * INTERVAL '1 minute',
            n % 10 * (n % 3) FROM generate_series(0, 1439) g (n)""")
        until(lambda: self.sql("SELECT count(*) FROM hits") == [(0,)])

        top = "SELECT page, n FROM daily WHERE start = '2026-01-01Z' ORDER BY n DESC, page LIMIT 2"
        self.assertEqual(self.sql(top), [(0, 576), (2, 96)])
        self.assertIn("Groups", str(self.sql(f"EXPLAIN ANALYZE {top}")))
        self.sql("CREATE INDEX ON daily (start, n DESC, page)")
        until(lambda: "Groups" not in str(self.sql(f"EXPLAIN ANALYZE {top}")))
        self.sql("INSERT INTO hits VALUES ('2026-01-01 12:00Z', 4)")
        self.assertEqual(self.sql(top), [(0, 576), (4, 97)])

    def test_readers_follow_hopping_windows_and_sessions(self):
        self.start()
        self.sql("""CREATE STREAM hits (at TIMESTAMPTZ, page INT, visitor INT)
            WITH (partitions = 2, event_time = 'at')""")
        windows = {
            "hops": "hop(at, INTERVAL '10 minutes', INTERVAL '25 minutes')",
            "long_hops": "hop(at, INTERVAL '1 minute', INTERVAL '70 minutes')",
            "visits": "session(at, INTERVAL '7 minutes')",
        }
        folds = []
        for name, window in windows.items():
            query = f"""SELECT {window} AS start, page, count(*) AS n,
                count(DISTINCT visitor) AS visitors FROM hits GROUP BY 1, 2"""
            self.create(name, query)
            self.create(f"recent_{name}", query, "WITH (retention = '1 hour')")
            folds += [name, f"recent_{name}"]
        rng = random.Random(53)

        def visit(minute):
            rows = [
                f"('2026-01-01Z'::timestamptz + INTERVAL '{minute - rng.randrange(90)} minutes', "
                f"{rng.choice([1, 2, 'NULL'])}, {rng.randrange(4)})"
                for _ in range(8)
            ]
            self.sql(f"INSERT INTO hits VALUES {', '.join(rows)}")

        # The readers start from a checkpoint of each fold.
        visit(0)
        self.node.kill(signal.SIGTERM)
        self.node.start()
        for fold in folds:
            self.create(f"over_{fold}", f"SELECT * FROM {fold}", "WITH (dataflow = true)")
            self.assertEqual(self.entries(f"over_{fold}", f"changes of {fold}"), 0)
        for minute in [*range(0, 200, 10), 900, 910]:
            visit(minute)
            for fold in folds:
                self.assert_rows(f"over_{fold}", *self.sql(f"TABLE {fold}"))
        self.assertLess(len(self.sql("TABLE recent_visits")), len(self.sql("TABLE visits")) / 2)
