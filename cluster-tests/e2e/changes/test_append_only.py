"""A large append-only result keeps its rows in a log, until something needs them in order."""

import alluvium_client
from federation.servers import until
from transactions.cluster import killed

from .follower import Follower, files_with
from .test_layers import ANN, Case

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
