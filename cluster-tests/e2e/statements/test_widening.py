"""Views follow a column whose type becomes wider."""

import unittest

from federation.servers import Node, until

VIEWS = {
    "plain": ("VIEW", "", "SELECT k, n FROM s"),
    "tops": ("MATERIALIZED VIEW", "", "SELECT k, max(n) AS n FROM s GROUP BY k"),
    "ranked": ("MATERIALIZED VIEW", "", "SELECT k, n FROM tops ORDER BY n DESC, k LIMIT 1"),
    "pairs": ("MATERIALIZED VIEW", "", "SELECT p.k, t.n FROM plain p JOIN tops t ON p.n = t.n"),
    "logged": ("MATERIALIZED VIEW", "WITH (history = '1 hour')", "SELECT k, n FROM s"),
    "sharded": ("MATERIALIZED VIEW", "WITH (shards = 2)", "SELECT max(k) k, n FROM s GROUP BY n"),
}


class Widening(unittest.TestCase):
    def setUp(self):
        self.node = self.enterContext(Node("--segment-age=200ms"))

    def assert_rows(self, rows):
        for name in VIEWS:
            expected = rows[-1:] if name == "ranked" else rows
            self.assertEqual(self.node.sql(f"TABLE {name} ORDER BY k"), expected, name)

    def has_expired(self):
        """Retention waits for the state of folds to be flushed, which the drop of a view does."""
        self.node.sql("CREATE MATERIALIZED VIEW passing AS SELECT count(*) FROM idle")
        self.node.sql("DROP MATERIALIZED VIEW passing")
        return not self.node.sql("TABLE s")

    def check(self, key):
        self.node.sql(f"CREATE TABLE s (k int {key}, n int); INSERT INTO s VALUES (1, 5)")
        for name, (kind, options, query) in VIEWS.items():
            self.node.sql(f"CREATE {kind} {name} {options} AS {query}")
        self.node.sql("CREATE MATERIALIZED VIEW apart AS SELECT count(k) FROM s")
        self.node.sql("CREATE INDEX ON tops (n)")
        self.assert_rows([(1, 5)])

        _, notices = self.node.noticed("ALTER TABLE s ALTER n TYPE bigint, RENAME n TO m")
        self.assertIn('"pairs" is built again', notices)
        self.assertNotIn("apart", notices)
        self.node.sql(f"INSERT INTO s VALUES (2, {2**40})")
        self.assert_rows([(1, 5), (2, 2**40)])
        self.assertEqual(self.node.sql(f"SELECT k FROM tops WHERE n = {2**40}"), [(2,)])
        self.assertEqual(self.node.sql("TABLE apart"), [(2,)])

    def test_the_views_of_a_stream_take_wider_values(self):
        self.check("")

    def test_the_views_of_a_table_take_wider_values(self):
        self.check("PRIMARY KEY")

    def test_a_view_that_would_fail_or_lose_events_prevents_it(self):
        self.node.sql("CREATE STREAM s (n int) WITH (retention = '1 second')")
        self.node.sql("CREATE STREAM idle (n int)")
        self.node.sql("CREATE VIEW a AS SELECT n FROM s; CREATE VIEW b AS SELECT chr(n) FROM a")
        self.assertIn('"b" cannot follow', self.node.error("ALTER STREAM s ALTER n TYPE float8"))
        self.node.sql("CREATE MATERIALIZED VIEW top AS SELECT max(n) FROM s")
        self.node.sql("INSERT INTO s VALUES (1)")
        until(self.has_expired)
        self.assertIn("retention", self.node.error("ALTER STREAM s ALTER n TYPE bigint"))
        self.assertEqual(self.node.sql("TABLE top"), [(1,)])
