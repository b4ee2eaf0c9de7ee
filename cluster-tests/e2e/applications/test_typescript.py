"""The TypeScript package, in Node. The tests of the pages run it in a browser."""

import json
import os
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

from federation.servers import CACHE, Node, installed, until_redundant

from . import ROOT
from .test_documents import first_block


@unittest.skipUnless(shutil.which("node"), "Node.js is missing")
class TypeScript(unittest.TestCase):
    def run_program(self, *words, **options):
        done = subprocess.run(words, capture_output=True, text=True, timeout=300, **options)
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
        return done.stdout

    def test_on_three_nodes(self):
        nodes = [self.enterContext(Node("--memory-bytes=256MB"))]
        nodes += [self.enterContext(Node("--memory-bytes=256MB", seed=nodes[0])) for _ in range(2)]
        until_redundant(nodes)
        listed = [{"url": f"http://{node.http}", "pid": node.process.pid} for node in nodes]
        script = Path(__file__).with_name("typescript.mjs")
        self.run_program("node", script, env=os.environ | {"NODES": json.dumps(listed)})

    def test_the_example_of_the_manual_compiles_and_runs_with_a_password(self):
        tsc = installed("TypeScript", CACHE, "clients-node/node_modules/.bin/tsc")
        folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        password = folder / "password"
        password.touch(0o600)
        password.write_text("blåbær: syltetøy", "utf-8")
        flags = ["--memory-bytes=256MB", "--auth=required", f"--admin-password-file={password}"]
        login = {"user": "admin", "password": password.read_text("utf-8")}
        node = self.enterContext(Node(*flags, **login))

        example = first_block("TYPESCRIPT.md", "ts")
        example = example.replace('127.0.0.1:7402"', f'{node.http}", {json.dumps(login)}')
        example += "// @ts-expect-error\nexport const wrong = () => producer.send([{ page: 1 }]);\n"
        (folder / "example.mts").write_text(example)
        shutil.copytree(ROOT / "proto/typescript", folder / "node_modules/alluvium-client")
        options = ["--strict", "--skipDefaultLibCheck", "--module", "nodenext"]
        self.run_program(tsc, *options, "example.mts", cwd=folder)
        for _ in range(2):
            printed = self.run_program("node", "example.mjs", cwd=folder)
            self.assertEqual(printed, "[ { page: 'home', seconds: 42 } ]\n")
