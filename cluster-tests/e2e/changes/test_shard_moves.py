"""Shards follow zones and localities, and few of them move when a node joins."""

import unittest

from federation.servers import Node, once_available, until
from transactions.cluster import killed, started
from transactions.sessions import repeating

from .test_layers import FLAGS

TOTAL = "SELECT count(*), sum(n)::INT FROM counts"


def shards_on(node, view):
    query = f"SELECT partition FROM system.views WHERE view = '{view}' AND groups > 0"
    return {shard for (shard,) in node.sql(query)}


def node_in(zone, number, **options):
    return Node(f"--name=n{number}", f"--locality=zone={zone}", *FLAGS, **options)


class ShardMoves(unittest.TestCase):
    def test_a_new_node_imports_its_share_of_its_zone(self):
        nodes = self.enterContext(started([node_in(zone, n) for n, zone in enumerate("aab")]))
        sql = nodes[0].sql
        sql("CREATE STREAM hits (page INT) WITH (partitions = 1, retention = '1 second')")
        sql("CREATE STREAM inside (page INT) WITH (replicas = 1, locality = 'zone=a')")
        for view, stream in [("counts", "hits"), ("private", "inside")]:
            sql(f"""CREATE MATERIALIZED VIEW {view} WITH (shards = 6, replicas = 2)
                AS SELECT page, count(*) AS n FROM {stream} GROUP BY page""")
            sql(f"INSERT INTO {stream} SELECT n % 100 FROM generate_series(1, 500) n")
        until(lambda: sql("SELECT count(*) FROM hits") == [(0,)])

        def assert_loads(view, loads):
            until(lambda: self.assertEqual([len(shards_on(it, view)) for it in nodes], loads))

        assert_loads("counts", [3, 3, 6])
        assert_loads("private", [6, 6, 0])
        before = [shards_on(node, "counts") for node in nodes[:2]]

        def read():
            self.assertEqual(sql(TOTAL), [(100, 500)])

        with repeating(read):
            new = self.enterContext(node_in("b", 3, seed=nodes[0]))
            until(lambda: self.assertEqual(len(shards_on(new, "counts")), 3))
        self.assertEqual([shards_on(node, "counts") for node in nodes[:2]], before)
        self.assertEqual(shards_on(new, "private"), set())

        # The new node stands in for the other one of its zone.
        with killed(nodes[2]):
            once_available(read)
            until(lambda: self.assertEqual(len(shards_on(new, "counts")), 6))
