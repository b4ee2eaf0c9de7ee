"""Filters whose plans differ once their rows are in segments."""

import unittest

from federation.servers import Node, until

SETUP = """CREATE STREAM t (id int, at timestamp, s text, span interval) WITH (partitions = 1);
INSERT INTO t VALUES (1, '2024-01-01 23:00', 'ab', '1 day'), (2, '2024-01-03 01:00', 'c', '36:00');
CREATE STREAM stays AS SELECT at::date AS began, DATE '2024-01-05' AS ended FROM t;
CREATE STREAM zeros AS SELECT 0::float8 AS f FROM generate_series(1, 1000);
CREATE STREAM signed AS SELECT f::float8 AS f FROM (VALUES ('-0'), ('1')) v (f)
"""
FILTERS = {
    "at::date < '2024-01-03'": [(1,)],
    "at::date <= '2024-01-03'": [(1,), (2,)],
    "at::date = at": [],
    "2 IN (SELECT ended - began FROM stays)": [(1,), (2,)],
    "abs(CASE WHEN s LIKE '%b' THEN id END) = 1": [(1,)],
    "span > '25 hours'": [(2,)],
}


class Segments(unittest.TestCase):
    def test_filters(self):
        node = self.enterContext(Node("--segment-age=200ms"))
        node.sql(SETUP)
        until(lambda: not node.sql("SELECT 1 FROM system.partitions WHERE sealed_end < end_offset"))
        for condition, rows in FILTERS.items():
            with self.subTest(condition):
                self.assertEqual(node.sql(f"SELECT id FROM t WHERE {condition} ORDER BY id"), rows)

        # Segments store intervals as text, whose least and greatest values are no bounds.
        ranked = "SELECT id, rank() OVER (ORDER BY span DESC) FROM t WHERE id < 7 ORDER BY id"
        self.assertEqual(node.sql(ranked), [(1, 2), (2, 1)])
        self.assertEqual(node.sql("SELECT count(*) FROM signed JOIN zeros USING (f)"), [(1000,)])
