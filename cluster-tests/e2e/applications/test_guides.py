"""Runs the `sh` blocks of each page in `docs/guides/` in one shell, on ports of the harness.

A `text` block directly after one holds the last lines of its standard output, in which `...`
stands for a number.
"""

import os
import re
import signal
import subprocess
import tempfile
import unittest
from contextlib import suppress
from pathlib import Path

from event_bus.case import RAW, Broker
from federation.servers import PASSWORD, Postgres, free_port, installed

from . import ROOT

GUIDES = ROOT / "docs/guides"
BLOCK = re.compile(r"```sh\n(.*?)```\n(?:\n```text\n(.*?)```)?", re.DOTALL)
END = "=== end of block ==="


def run_shell(script, folder, environment):
    """Returns the exit status and both outputs, and ends whatever the script has left running."""
    with open(folder / "stdout", "w") as stdout, open(folder / "stderr", "w") as stderr:
        shell = subprocess.Popen(
            ["bash", "-euo", "pipefail", "-c", script],
            cwd=folder,
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=stdout,
            stderr=stderr,
            start_new_session=True,
        )
    try:
        with suppress(subprocess.TimeoutExpired):
            shell.wait(200)
    finally:
        with suppress(ProcessLookupError):
            os.killpg(shell.pid, signal.SIGKILL)
    return shell.wait(), (folder / "stdout").read_text(), (folder / "stderr").read_text()


class Guides(unittest.TestCase):
    def check(self, markdown, **environment):
        folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        (folder / "alluvium").symlink_to(os.path.abspath(os.environ["ALLUVIUM_BIN"]))
        environment |= {"PATH": f"{folder}:{os.environ['PATH']}", "HOME": str(folder)}
        for key in ["LISTEN", "PEER_LISTEN", "HTTP_LISTEN", "PG_LISTEN"]:
            environment[f"ALLUVIUM_{key}"] = f"127.0.0.1:{free_port()}"
        environment["ALLUVIUM_ADDR"] = environment["ALLUVIUM_LISTEN"]
        markdown = markdown.replace("127.0.0.1:7402", environment["ALLUVIUM_HTTP_LISTEN"])
        markdown = markdown.replace("127.0.0.1:9192", f"127.0.0.1:{free_port()}")

        blocks = BLOCK.findall(markdown)
        self.assertEqual(sum(bool(text) for _, text in blocks), markdown.count("```text"))
        script = "".join(f"{code}echo '{END}' $?\n" for code, _ in blocks)
        status, stdout, stderr = run_shell(script, folder, environment)
        log = "".join(path.read_text()[-3000:] for path in folder.glob("*.log"))
        outputs = stdout.split(f"{END} 0\n")[:-1]
        self.assertEqual((status, len(outputs)), (0, len(blocks)), f"\n{stdout}{stderr}{log}")
        for (code, expected), output in zip(blocks, outputs, strict=True):
            pattern = "[0-9.]+".join(map(re.escape, expected.split("...")))
            self.assertRegex(output, rf"(?m)^{pattern}\Z", code)

    def test_postgresql(self):
        server = self.enterContext(Postgres())
        self.check(
            (GUIDES / "postgresql.md").read_text(),
            PGHOST="127.0.0.1",
            PGPORT=str(server.port),
            PGDATABASE="postgres",
            PGUSER="postgres",
            PGPASSWORD=PASSWORD,
        )

    def test_kafka(self):
        installed("kcat", Path("/usr/bin"), "kcat")
        broker = self.enterContext(Broker())
        broker.sql(f"CREATE STREAM payments ({RAW}) WITH (partitions = 1)")
        self.check((GUIDES / "kafka.md").read_text(), BROKER=broker.kafka)

    def test_multi_tenant(self):
        self.check((GUIDES / "multi-tenant.md").read_text())

    def test_sizing(self):
        self.check((GUIDES / "sizing.md").read_text())

    def test_every_guide_has_a_test(self):
        for page in GUIDES.iterdir():
            self.assertIn("test_" + page.stem.replace("-", "_"), dir(self))

    def test_a_failed_command_or_another_output_is_noticed(self):
        page = "```sh\n{}\n```\n\n```text\n7\n```\n"
        self.check(page.format("echo 7"))
        for code in ["echo 17", "echo 7; echo 8", "false; echo 7", "echo 7; false && :", "exit"]:
            self.assertRaises(AssertionError, self.check, page.format(code))
