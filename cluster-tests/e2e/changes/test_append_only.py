"""A large append-only result keeps its rows in a log, until something needs them in order."""

import alluvium_client
from federation.servers import Node, once_available, until, until_redundant
from transactions.cluster import killed, started

from .follower import Follower, files_with
from .test_layers import ANN, FLAGS, Case

TOTALS = "SELECT count(*), sum(id) FROM kept"
ALL = [(33_000, 3 * 11_000 * 11_001 // 2)]


class AppendOnly(Case):
    def fill(self, retention="forever"):
        self.start(retention)
        self.create("kept", "SELECT id, customer FROM orders WHERE item = 1")
        for customer in ("zoe", ANN, "bob"):
            self.sql(f"""INSERT INTO orders
                SELECT 11001 - n, '{customer}', 1 FROM generate_series(1, 11000) g (n)""")
            self.sql(TOTALS)
        self.assertTrue(self.is_logged())
        self.assertLess(self.entries("kept"), 11_200)

    def is_logged(self):
        return "in a log" in str(self.sql("EXPLAIN VIEW kept"))

    def test_scans_readers_and_subscribers_leave_the_log_as_it_is(self):
        self.fill()
        self.assertEqual(self.sql("SELECT id FROM kept ORDER BY id")[:4], [(1,), (1,), (1,), (2,)])
        copies = "SELECT DISTINCT count(*) FROM kept GROUP BY id"
        self.assertEqual(self.sql(copies), [(3,)])
        self.create("copies", copies, "WITH (dataflow = true)")
        self.assert_rows("copies", (3,))
        Follower([self.node], "kept").catch_up()
        self.assertEqual(self.sql("AUDIT VIEW kept")[0][5], "equal")
        self.assertTrue(self.is_logged())

        self.sql("CREATE INDEX ON kept (customer)")
        until(lambda: not self.is_logged())
        self.assertEqual(self.sql("SELECT count(*) FROM kept WHERE customer = 'bob'"), [(11_000,)])

    def test_the_pairs_of_a_join_that_works_in_slices_go_to_the_log(self):
        self.start("forever")
        self.sql("CREATE STREAM copies (item INT, copy INT)")
        self.create("kept", "SELECT id, copy FROM orders JOIN copies USING (item)")
        self.sql("INSERT INTO orders SELECT n, 'bob', 1 FROM range(2000) g (n)")
        self.assertEqual(self.sql("SELECT count(*) FROM kept"), [(0,)])
        self.sql("INSERT INTO copies SELECT 1, n FROM range(1000) g (n)")
        self.assertEqual(self.sql("SELECT count(*), max(copy) FROM kept"), [(2_000_000, 999)])
        self.assertTrue(self.is_logged())

    def test_a_read_by_key_is_right_at_once_and_sorts_the_rows(self):
        self.fill()
        with alluvium_client.Client(self.node.client) as client:
            found = client.lookup("kept", {"id": 7}, limit=2).rows()
        self.assertEqual([row["customer"] for row in found], [ANN, "bob"])
        for condition, count in [("id = 7", 3), ("id IN (9, 7)", 6), ("id > 10990", 30)]:
            self.assertEqual(len(self.sql(f"SELECT * FROM kept WHERE {condition}")), count)
        until(lambda: self.entries("kept") == 33_000)
        with killed(self.node):
            pass
        self.assertEqual(self.sql(TOTALS), ALL)

    def test_the_log_outlives_its_events_and_a_restore_and_is_erased(self):
        self.fill("1 second")
        self.expire()
        self.restore()
        self.assertEqual(self.sql(TOTALS), ALL)
        self.assertTrue(self.is_logged())
        self.sql(f"DELETE FROM orders WHERE customer = '{ANN}'")
        self.assertEqual(self.sql(TOTALS), [(22_000, 11_000 * 11_001)])
        until(lambda: not files_with(self.node, ANN))


class ChangeLogs(Case):
    """The change log of such a view has only hashes of the rows beyond its history."""

    ROWS = 12_000
    LOG = "FROM system.partitions WHERE stream LIKE 'alluvium_changes%'"

    def fill(self):
        self.create("kept", "SELECT id, customer FROM orders", "WITH (history = '1 hour')")
        self.order()
        self.sql(f"""INSERT INTO orders SELECT n, md5(n::TEXT) || md5((-n)::TEXT), 1
            FROM generate_series(1, {self.ROWS}) g (n)""")
        self.follower = Follower([self.node], "kept")
        self.follower.catch_up()

    def outlast_history(self):
        [(end,)] = self.sql(f"SELECT end_offset {self.LOG}")
        with self.follower:
            self.sql("ALTER MATERIALIZED VIEW kept SET (history = '2 seconds')")
            until(lambda: self.sql(f"SELECT start_offset + 1 >= {end} {self.LOG}") == [(True,)])
        self.sql("ALTER MATERIALIZED VIEW kept SET (history = '1 hour')")

    def segment_bytes(self):
        return sum(path.stat().st_size for path in self.node.folder.glob("data/**/*.parquet"))

    def test_old_rows_leave_the_disk_and_are_read_from_the_view(self):
        self.start("1 second")
        self.fill()
        self.expire()
        until(lambda: self.sql(f"SELECT segment_bytes > {32 * self.ROWS} {self.LOG}") == [(True,)])
        self.outlast_history()
        until(lambda: self.assertIn(self.segment_bytes() // self.ROWS, (8, 9)))

        # The second snapshot is made from the hashes of the first.
        self.sql("INSERT INTO orders SELECT n, 'bob', 1 FROM generate_series(1, 1000) g (n)")
        self.follower.catch_up()
        self.outlast_history()
        [(time,)] = self.sql("SELECT now()")
        earlier = self.sql("TABLE kept")
        self.order()
        self.assertCountEqual(self.sql(f"SELECT * FROM kept AS OF '{time}'"), earlier)
        self.follower.catch_up()
        self.restore()
        self.follower.nodes = [self.node]
        self.order()
        self.follower.catch_up()

        # The log still has this row, and can remove it. From here on it decides on snapshots.
        with self.follower:
            self.sql(f"DELETE FROM orders WHERE customer = '{ANN}'")
            self.follower.reach()
        for condition in ("", "id = 2", "customer = 'bob'"):
            Follower([self.node], "kept", condition).catch_up()

        # It has only hashes of these, and begins again.
        with self.follower:
            self.sql("DELETE FROM orders WHERE customer = 'bob'")
            self.follower.reach(snapshots=2)
        until(lambda: self.assertEqual(files_with(self.node, ANN), []))

    def test_a_new_writer_logs_each_missing_row_once(self):
        nodes = [Node(f"--name=n{number}", *FLAGS) for number in range(3)]
        self.node = self.enterContext(started(nodes))[0]
        self.sql = self.node.sql
        self.sql("CREATE STREAM orders (id INT, customer TEXT, item INT)")
        self.fill()
        self.outlast_history()
        self.follower.nodes = nodes
        for _ in range(3):
            until_redundant(nodes)
            [(owner,)] = self.sql(f"SELECT owner {self.LOG}")
            self.sql = nodes[owner - 2].sql
            with self.follower:
                self.order()
                with killed(nodes[owner - 1]):
                    once_available(self.order)
                self.follower.reach()
        self.sql("REBUILD VIEW kept")
        self.follower.catch_up()
        query = "SELECT id, customer FROM orders"
        self.create("kept", f"{query} UNION ALL {query} WHERE id = 7")
        self.follower.catch_up()
        self.assertEqual({change[0] for change in self.follower.changes}, {"upsert"})

    def test_wide_rows_beyond_the_memory_of_a_statement_are_matched(self):
        self.node = self.enterContext(Node("--query-memory-bytes=64MB", *FLAGS))
        self.sql = self.node.sql
        self.sql("CREATE STREAM orders (id INT, customer TEXT, item INT)")
        wide = "SELECT id, repeat(md5(id::TEXT), 40) FROM orders"
        self.create("kept", wide, "WITH (history = '2 seconds')")
        self.sql("INSERT INTO orders (id) SELECT n FROM generate_series(1, 80000) g (n)")
        until(lambda: self.sql(f"SELECT start_offset > 75000 {self.LOG}") == [(True,)])
        with killed(self.node):
            pass
        self.order()
        Follower([self.node], "kept", "id = 2").catch_up()
