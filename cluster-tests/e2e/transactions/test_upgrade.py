"""A cluster without transactions gets them node by node, under load."""

import itertools
import time
import unittest
from collections import Counter
from functools import partial

import psycopg
from federation.servers import until, until_redundant
from upgrades.release import released_node, stop_for_upgrade, until_upgraded

from .cluster import started
from .sessions import repeating

#: Each write leaves its number, so that one with an unknown outcome hides no lost or doubled one.
WRITES = {
    "t": "UPDATE t SET n = n + 1, trail = trail || ' {0}' WHERE id = {0} % 2",
    "s": "INSERT INTO s VALUES ({0})",
}


class Upgrade(unittest.TestCase):
    def write(self, node, name):
        number = next(self.numbers)
        try:
            node.sql(WRITES[name].format(number))
            self.acknowledged[node, name].append(number)
        except psycopg.Error as error:
            self.last_errors[node, name] = error
        time.sleep(0.02)

    def await_writes(self):
        """Every node must accept both kinds of writes."""
        goals = {writer: len(numbers) + 10 for writer, numbers in self.acknowledged.items()}

        def probe():
            for writer, goal in goals.items():
                count = len(self.acknowledged[writer])
                self.assertGreater(count, goal, self.last_errors.get(writer))

        until(probe)

    def test_no_write_is_lost_or_doubled(self):
        nodes = [released_node() for _ in range(3)]
        first = self.enterContext(started(nodes))[0]
        first.sql("""CREATE STREAM s (number BIGINT) WITH (partitions = 3);
            CREATE TABLE t (id BIGINT PRIMARY KEY, n BIGINT, trail TEXT) WITH (partitions = 3);
            CREATE MATERIALIZED VIEW fold AS SELECT count(*) AS n FROM s;
            CREATE MATERIALIZED VIEW flow AS SELECT sum(n) AS n FROM t;
            INSERT INTO t VALUES (0, 0, ''), (1, 0, '')""")
        self.numbers = itertools.count()
        self.acknowledged = {writer: [] for writer in itertools.product(nodes, WRITES)}
        self.last_errors = {}

        with repeating(*(partial(self.write, *writer) for writer in self.acknowledged)):
            for node in nodes:
                self.await_writes()
                stop_for_upgrade(node)
                node.start()
                until_redundant(nodes)
            until_upgraded(nodes)
            self.await_writes()

        trails = " ".join(trail for [trail] in first.sql("SELECT trail FROM t"))
        increments = list(map(int, trails.split()))
        appends = [number for [number] in first.sql("SELECT number FROM s")]
        found = Counter(increments + appends)
        self.assertEqual([number for number in found if found[number] > 1], [])
        self.assertEqual(set().union(*self.acknowledged.values()) - set(found), set())

        totals = "SELECT flow.n, fold.n FROM flow, fold"
        for node in nodes:
            self.assertEqual(node.sql(totals), [(len(increments), len(appends))])
            node.sql("BEGIN; DELETE FROM t; INSERT INTO s VALUES (-1); ROLLBACK")
            self.assertEqual(node.sql(totals), [(len(increments), len(appends))], "after ROLLBACK")
