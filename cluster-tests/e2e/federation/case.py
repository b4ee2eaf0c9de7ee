"""What the tests have in common."""

import subprocess
import tempfile
import unittest
from pathlib import Path
from typing import Any

from .servers import Database, Node, once_available, until, until_redundant


class Case(unittest.TestCase):
    maxDiff = 2000

    @classmethod
    def directory(cls):
        return Path(cls.enterClassContext(tempfile.TemporaryDirectory()))

    def certificates(self, *names):
        """Returns a directory with a self-signed certificate of localhost for each name."""
        files = self.directory()
        files.chmod(0o755)
        for name in names:
            words = ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=t"]
            words += ["-addext", "basicConstraints=critical,CA:FALSE"]
            words += ["-addext", "subjectAltName=DNS:localhost", "-keyout", f"{name}.key"]
            words += ["-out", f"{name}.pem"]
            subprocess.run(words, cwd=files, check=True, capture_output=True)
        return files

    def three_nodes(self, *flags):
        first = self.enterContext(Node(*flags))
        nodes = [first, *(self.enterContext(Node(*flags, seed=first)) for _ in range(2))]
        until_redundant(nodes)
        return nodes

    def limit_disk(self, node, size):
        disk = node.folder / "data"
        disk.mkdir()
        if subprocess.run(["mount", "-t", "tmpfs", f"-osize={size}", "tmpfs", disk]).returncode:
            self.skipTest("mounting a small disk needs root")
        self.enterContext(node)
        self.addCleanup(subprocess.run, ["umount", "--lazy", disk], check=True)
        return node

    def runner(self, nodes, kind, name):
        """Returns the node that runs a source or sink."""
        series = f'link_lag_seconds{{kind="{kind}",name="{name}"'

        def find():
            running = [node for node in nodes if series in node.metrics()]
            return running[0] if len(running) == 1 else False

        return until(find)

    def converges(self, ours: Database, theirs: Database, query, their_query=None):
        """Waits until a source has given a query the result that it has on the other side."""
        expected = theirs.sql(their_query or query)
        until(lambda: self.assert_rows(ours.sql(query), expected))

    def delivers(self, ours: Database, theirs: Database, query: str, their_query: str = "") -> None:
        """Waits until a sink's target has the result that the node returns first."""
        expected = once_available(lambda: ours.sql(query))
        until(lambda: self.assert_rows(theirs.sql(their_query or query), expected))

    def assert_rows(self, found: list[Any], expected: list[Any]) -> None:
        # A diff of long lists would take minutes.
        wrong = [pair for pair in zip(found, expected, strict=False) if pair[0] != pair[1]]
        self.assertEqual((len(found), wrong[:3]), (len(expected), []))

    def fails_with(self, node, kind, name, text):
        def probe():
            state, error = node.status(kind, name)
            self.assertIn(text, error)
            self.assertEqual(state, "failing")

        until(probe)
