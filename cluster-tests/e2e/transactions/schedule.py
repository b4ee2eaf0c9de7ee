"""Runs interleaved sessions on PostgreSQL and on a cluster, and compares every step.

In a file, `== name` starts a schedule and `a: SQL` is a step of session a, b or c. Each session has
its own node. The step `CLOSE` closes the connection. PostgreSQL says which steps block, and until
when. Each server reports its waits, so nothing depends on how long a step takes.
"""

import os
import socket
from collections.abc import Sequence
from concurrent.futures import Future, wait
from contextlib import ExitStack
from pathlib import Path
from typing import Any

from federation.servers import Database, until

from .sessions import WAIT_SECONDS, in_background, outcome, waiting


def load(file: str) -> dict[str, list[str]]:
    schedules: dict[str, list[str]] = {}
    for line in (Path(__file__).parent / "schedules" / file).read_text().splitlines():
        if line.startswith("== "):
            steps = schedules[line.removeprefix("== ")] = []
        elif line and not line.startswith("#"):
            steps.append(line)
    return schedules


class Sessions(ExitStack):
    """The sessions of one side, and their statements whose results have not been compared."""

    def __init__(self, servers: Sequence[Database]) -> None:
        super().__init__()
        self.open = {name: server.connect() for name, server in zip("abc", servers, strict=True)}
        self.running: dict[str, Future[Any]] = {}
        for name in self.open:
            self.callback(self.disconnect, name)

    def send(self, name: str, sql: str) -> None:
        assert name not in self.running, f"session {name} is blocked"
        self.running[name] = in_background(lambda: outcome(self.open[name], sql))

    def disconnect(self, name: str) -> None:
        session = self.open[name]
        if name in self.running and not session.closed:
            # The statement's thread must let go of the connection before it is freed.
            with socket.socket(fileno=os.dup(session.fileno())) as connection:
                connection.shutdown(socket.SHUT_RDWR)
            wait([self.running.pop(name)])
        session.close()


def compare(steps: list[str], postgres: Database, nodes: Sequence[Database]) -> None:
    with Sessions([postgres] * 3) as theirs, Sessions(nodes) as ours, postgres.connect() as monitor:
        for number, step in enumerate(steps, 1):
            name, _, sql = step.partition(": ")
            if sql == "CLOSE":
                _disconnect_from_postgres(theirs, name, monitor)
                ours.disconnect(name)
            else:
                theirs.send(name, sql)
                ours.send(name, sql)
            try:
                _compare_results(theirs, ours, monitor)
                _require_blocked(ours, nodes[0])
            except AssertionError as error:
                raise AssertionError("\n".join(["", *steps[:number], str(error)])) from None


def _disconnect_from_postgres(theirs: Sessions, name: str, monitor: Any) -> None:
    query = f"SELECT 1 FROM pg_stat_activity WHERE pid = {theirs.open[name].info.backend_pid}"
    theirs.disconnect(name)
    until(lambda: not monitor.execute(query).fetchall())


def _compare_results(theirs: Sessions, ours: Sessions, monitor: Any) -> None:
    # Wait until each of PostgreSQL's statements has ended, or is blocked by another session.
    query = "SELECT count(*) FROM pg_stat_activity WHERE pg_blocking_pids(pid) <> '{}'"
    while blocked := wait(theirs.running.values(), 0.005).not_done:
        if monitor.execute(query).fetchall() == [(len(blocked),)]:
            break

    for name in [name for name, future in theirs.running.items() if future not in blocked]:
        expected, _ = theirs.running.pop(name).result()
        assert wait([ours.running[name]], WAIT_SECONDS).done, f"{name} blocks; expected {expected}"
        found, message = ours.running.pop(name).result()
        assert found == expected, f"{name} got {found} {message}\nPostgreSQL: {expected}"


def _require_blocked(ours: Sessions, node: Database) -> None:
    futures = ours.running.values()
    if futures:
        until(lambda: any(map(Future.done, futures)) or waiting(node) == len(futures), WAIT_SECONDS)
    for name, future in ours.running.items():
        assert not future.done(), f"{name} got {future.result()}, but blocks in PostgreSQL"
