"""Starts the servers that are compared, and loads the same rows into each."""

import json
import os
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import psycopg
from clients.reference_server import die_with_parent, reference_server

from . import data

WAIT_SECONDS_MAX = 120
LOG_END_LENGTH = 4_000


@dataclass(frozen=True)
class Servers:
    """The connection strings of PostgreSQL, of a node that never seals and of one that has."""

    reference: str
    tails: str
    segments: str


@contextmanager
def start(binary: Path, inserts: list[str]) -> Iterator[Servers]:
    """Yields loaded servers, and removes them afterwards."""
    with (
        reference_server() as reference,
        _node(binary, segment_age="1000h") as tails,
        _node(binary, segment_age="1s") as segments,
    ):
        servers = Servers(reference.connection_string, tails, segments)
        for server in (servers.reference, tails, segments):
            with psycopg.connect(server, autocommit=True) as connection:
                for statement in [*data.definitions(server != servers.reference), *inserts]:
                    connection.execute(statement.encode())
        with psycopg.connect(segments, autocommit=True) as connection:
            unsealed = "SELECT 1 FROM system.partitions WHERE sealed_end < end_offset"
            _wait("all events are sealed", lambda: not connection.execute(unsealed).fetchall())
        yield servers


@contextmanager
def _node(binary: Path, segment_age: str) -> Iterator[str]:
    with tempfile.TemporaryDirectory(prefix="differential-") as directory:
        ready = Path(directory, "ready.json")
        command = [str(binary), "start", f"--data-dir={directory}/data", f"--ready-file={ready}"]
        command += [f"--{it}listen=127.0.0.1:0" for it in ("", "peer-", "http-", "pg-")]
        command += [f"--segment-age={segment_age}", "--log=error"]
        log = Path(directory, "log")
        # A node takes each variable with this prefix for one of its settings.
        env = {key: value for key, value in os.environ.items() if not key.startswith("ALLUVIUM_")}
        with (
            log.open("wb") as stderr,
            subprocess.Popen(
                command, stderr=stderr, env=env, preexec_fn=die_with_parent
            ) as process,
        ):
            try:
                _wait("the node is ready", lambda: ready.exists() or process.poll() is not None)
                host, port = json.loads(ready.read_text())["pg"].rsplit(":", 1)
                yield f"host={host} port={port} user=differential dbname=alluvium"
            finally:
                if process.poll() is not None:
                    print("A node ended. Its log ends:", log.read_text()[-LOG_END_LENGTH:])
                process.kill()


def _wait(what: str, has_happened: Callable[[], bool]) -> None:
    deadline = time.monotonic() + WAIT_SECONDS_MAX
    while not has_happened():
        if deadline < time.monotonic():
            raise TimeoutError(f"waited {WAIT_SECONDS_MAX} seconds until {what}")
        time.sleep(0.05)
