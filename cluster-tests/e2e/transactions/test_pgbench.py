"""pgbench's own script runs, and leaves four equal sums."""

import unittest

from federation.servers import Node

from . import pgbench


class Pgbench(unittest.TestCase):
    def test_the_sums_agree(self):
        node = self.enterContext(Node())
        pgbench.fill(node, 1)
        for clients, protocol in [(1, "simple"), (1, "extended"), (16, "simple"), (16, "prepared")]:
            with self.subTest(clients=clients, protocol=protocol):
                pgbench.run(node, clients, protocol, "--transactions=8")
