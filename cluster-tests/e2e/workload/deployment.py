"""The nodes under test, and the directories that they share."""

import os
import subprocess
import tempfile
from contextlib import ExitStack
from pathlib import Path

from event_bus.case import Broker
from federation.servers import Postgres, allow, until

from .steps import ADMIN

PASSWORD = "a password of the workload"


class Deployment(ExitStack):
    """Owns every node that it has started, and removes them all on exit."""

    def __init__(self, sink_target: Postgres) -> None:
        super().__init__()
        self.folder = Path(self.enter_context(tempfile.TemporaryDirectory(prefix="workload-")))
        self.files = self.folder / "files"
        self.files.mkdir()
        (self.folder / "tier").mkdir()
        (self.folder / "password").write_text(PASSWORD)
        self.flags = [
            "--auth=required",
            f"--admin-password-file={self.folder}/password",
            f"--tier-url=file://{self.folder}/tier",
            f"--import-dir={self.files}",
            "--segment-age=1s",
            "--memory-bytes=1GB",
            allow(sink_target),
        ]
        #: The members of the cluster, whether they run or not.
        self.members: list[Broker] = []
        self.node_count = 0
        self.callback(self.discard_all)

    def new_node(self) -> Broker:
        """Adds a member that has not been started. It joins the others, if there are any."""
        self.node_count += 1
        seed = next(iter(self.running), None)
        name = f"--name=n{self.node_count}"
        node = Broker(name, *self.flags, seed=seed, user=ADMIN, password=PASSWORD)
        self.members.append(node)
        return node

    @property
    def running(self) -> list[Broker]:
        return [node for node in self.members if node.process and node.process.poll() is None]

    def node(self, number: int) -> Broker:
        """Returns a running node for any number."""
        running = self.running
        return running[number % len(running)]

    def discard(self, node: Broker) -> None:
        self.members.remove(node)
        node.__exit__()

    def discard_all(self) -> None:
        while self.members:
            self.discard(self.members[-1])

    def start_stopped(self) -> None:
        """Starts the members that do not run, all at once, because none is ready alone."""
        for node in self.members:
            if node not in self.running:
                node.launch()
        for node in self.members:
            node.await_start()

    def await_balance(self) -> None:
        """Waits until the cluster has made all its moves, and can lose any node."""
        state = """SELECT count(*) FILTER (WHERE alive), (SELECT count(*) FROM system.moves)
            FROM system.nodes"""
        for node in self.members:
            until(lambda node=node: node.sql(state) == [(len(self.members), 0)], 120)
            until(lambda node=node: node.get("/restart-risk"), 120)

    def command(self, *words: str, node: Broker | None = None, user: str = ADMIN) -> str:
        """Runs a command of the CLI, against `node` if one is given, and returns its output."""
        login = {"ALLUVIUM_USER": user, "ALLUVIUM_PASSWORD_FILE": f"{self.folder}/password"}
        environment = {"ALLUVIUM_ADDR": node.client, **login} if node else {}
        command = [os.environ["ALLUVIUM_BIN"], *words]
        done = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=300)
        if done.returncode:
            raise CommandFailed(f"alluvium {' '.join(words)}: {done.stderr}")
        return done.stdout


class CommandFailed(Exception):
    """A command of the CLI has ended with an error."""
