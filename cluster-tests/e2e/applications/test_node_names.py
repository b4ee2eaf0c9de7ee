"""Nodes without a configured name get distinct ones, and keep them."""

import json
import unittest

from federation.servers import Node, until


def own_name(node):
    return json.loads(node.run("status", "--format=json"))["name"]


class Names(unittest.TestCase):
    def test_default_names_are_distinct_and_survive_a_restart(self):
        first = self.enterContext(Node())
        nodes = [first, *(self.enterContext(Node(seed=first)) for _ in range(2))]
        names = [own_name(node) for node in nodes]
        self.assertEqual(names[0], "alluvium")
        self.assertEqual(len(set(names)), 3, names)
        query = "SELECT name FROM system.nodes ORDER BY node"
        until(lambda: self.assertEqual(first.sql(query), [(name,) for name in names]))
        nodes[2].kill()
        nodes[2].start()
        self.assertEqual(own_name(nodes[2]), names[2])

    def test_a_configured_or_stored_name_gets_no_suffix(self):
        first = self.enterContext(Node())
        second = self.enterContext(Node("--name=alluvium", seed=first))
        self.assertEqual(own_name(second), "alluvium")
        second.kill()
        second.flags.remove("--name=alluvium")
        second.start()
        self.assertEqual(own_name(second), "alluvium")
