"""The examples in the pages on models, routing and the Python package run as they are written."""

import io
import re
import unittest
from contextlib import redirect_stdout

from alluvium_client import Client
from federation.servers import Node

from . import ROOT


def first_block(page, language):
    return re.search(rf"```{language}\n(.*?)```", (ROOT / "docs" / page).read_text(), re.DOTALL)[1]


class Documents(unittest.TestCase):
    def test_examples(self):
        node = self.enterContext(Node("--memory-bytes=256MB"))
        db = self.enterContext(Client(node.client))
        # A reader runs the examples on one node, so their names must not collide.
        db.script(first_block("../README.md", "sql"))
        self.assertEqual(db.script(first_block("MODELS.md", "sql"))[-1].rows(), [{"minutes": 29}])
        route = db.script(first_block("ROUTING.md", "sql"))[-1].table
        self.assertEqual(route["node"].to_pylist(), ["home", "bridge", "work"])
        for _ in range(2):
            with redirect_stdout(io.StringIO()) as printed:
                exec(first_block("PYTHON.md", "python").replace("127.0.0.1:7400", node.client), {})
            self.assertIn("[{'city': 'Oslo', 'km': 42}]", printed.getvalue())
