"""A table and a join, each of three times the disk of a node."""

import unittest
from functools import partial

from federation.servers import Node, once_available, until_redundant
from partitions.case import IS_FULL, Case, metric

from .counters import copies

DISK = 192 << 20
NODES = 12
BATCH_ROWS = 10_000
SPREAD = f"partitions = {NODES}, replicas = 1"


def rows_after(count, salt):
    """Returns a query of ids with notes of 1,024 random hex digits."""
    note = " || ".join(f"md5(n || '{salt}{part}')" for part in range(32))
    return f"SELECT n, {note} FROM generate_series({count + 1}, {count + BATCH_ROWS}) g (n)"


@unittest.skipUnless(IS_FULL, "fills the disks of twelve nodes")
class Size(Case):
    def setUp(self):
        flags = ["--memory-bytes=256MB", "--segment-bytes=2MB", "--query-timeout=5m"]
        first = self.limit_disk(Node(*flags), DISK)
        others = [self.limit_disk(Node(*flags, seed=first), DISK) for _ in range(NODES - 1)]
        self.nodes, self.sql = [first, *others], first.sql
        until_redundant(self.nodes)

    def test_a_table(self):
        sql, count = self.sql, 0
        sql(f"CREATE TABLE t (id INT PRIMARY KEY, note TEXT) WITH ({SPREAD})")
        while sum(metric(node, "table_bytes") for node in self.nodes) < 3 * DISK:
            insert = f"INSERT INTO t {rows_after(count, '.')} ON CONFLICT DO NOTHING"
            once_available(partial(sql, insert))
            count += BATCH_ROWS
        self.await_stored(count)
        self.assertEqual(sql("SELECT count(*), sum(length(note)) FROM t"), [(count, 1024 * count)])
        joined = "SELECT count(*) FROM t a JOIN t b ON a.id = b.id + 1"
        self.assertEqual(sql(joined), [(count - 1,)])
        self.assertEqual(sql("SELECT left(note, 32) = md5('7.0') FROM t WHERE id = 7"), [(True,)])

    def test_a_join(self):
        sql, count = self.sql, 0
        for name in "ab":
            sql(f"CREATE STREAM {name} (id INT, note TEXT) PARTITION BY (id) WITH ({SPREAD})")
        sql(f"""CREATE MATERIALIZED VIEW v WITH (shards = {NODES}, replicas = 1) AS
            SELECT a.id, a.note AS a, b.note AS b FROM a JOIN b ON a.id = b.id + 1""")
        while sum(copy.stored for copy in copies(self.nodes[0], "v")) < 3 * DISK:
            for name in "ab":
                sql(f"INSERT INTO {name} {rows_after(count, name)}")
            count += BATCH_ROWS
            self.assertEqual(sql("SELECT count(*) FROM v"), [(count - 1,)])
        paired = "left(a, 32) = md5(id || 'a0') AND left(b, 32) = md5((id - 1) || 'b0')"
        self.assertEqual(sql(f"SELECT count(*) FROM v WHERE {paired}"), [(count - 1,)])
        self.assertEqual(sql(f"SELECT {paired} FROM v WHERE id = 7"), [(True,)])
