"""Tables and views that the last release could not advance go on after the upgrade."""

import tarfile
import unittest

from federation.servers import Node, until
from transactions.cluster import killed

from . import stuck


class Healing(unittest.TestCase):
    def test_a_stuck_table_and_stuck_views_heal_without_a_statement(self):
        node = Node("--name=fixture", *stuck.FLAGS)
        with tarfile.open(stuck.FIXTURE) as archive:
            archive.extractall(node.folder)
        self.enterContext(node)

        until(lambda: node.get("/readyz"))
        states = "SELECT DISTINCT state, lag_events FROM system.views"
        self.assertEqual(node.sql(states), [("serving", 0)])
        for query, rows in stuck.RESULTS.items():
            self.assertEqual(node.sql(query), rows, query)

        # Changes of the kind that stopped them do not stop them again.
        node.sql("UPDATE docs SET a = 2 WHERE id = 2")
        node.sql("UPDATE shops SET name = 'market'")
        node.sql("INSERT INTO readings VALUES (1, 0, '')")
        with killed(node):
            pass
        self.assertEqual(node.sql("SELECT length(body) FROM docs WHERE a = 2"), [(3 << 20,)])
        self.assertEqual(node.sql("SELECT name, count(*) FROM sold GROUP BY 1"), [("market", 1500)])
        self.assertEqual(node.sql("SELECT count(*), sum(gap) FROM used"), [(201, 600)])
