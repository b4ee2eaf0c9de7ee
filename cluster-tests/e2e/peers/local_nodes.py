"""Nodes on loopback for the benchmarks of dataflows, with their clients."""

import contextlib
import json
import os
import pathlib
import re
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from typing import Any

import psycopg
import pyarrow
from adbc_driver_flightsql import dbapi

REPETITIONS = 5
BATCH_ROWS = 10_000

# A node refuses to start with a variable of its prefix that is not a setting.
ENVIRONMENT = {name: value for name, value in os.environ.items() if name != "ALLUVIUM_BIN"}


class Node:
    """A running node."""

    def __init__(self, pid: int, addresses: dict[str, str]) -> None:
        self.pid, self.addresses = pid, addresses
        self.session = self.connect()

    def connect(self) -> Any:
        """Opens a connection over the PostgreSQL protocol."""
        return psycopg.connect(f"postgresql://{self.addresses['pg']}/alluvium", autocommit=True)

    def sql(self, text: str) -> list[Any]:
        """Runs a statement and returns its rows."""
        cursor = self.session.execute(text)
        return list(cursor.fetchall()) if cursor.description else []

    def load(self, tables: dict[str, pyarrow.Table]) -> None:
        """Appends rows to streams or tables, and returns once they are durable."""
        address = f"grpc://{self.addresses['client']}"
        with dbapi.connect(address, autocommit=True) as flight, flight.cursor() as cursor:
            for name, rows in tables.items():
                cursor.adbc_ingest(name, rows.to_reader(BATCH_ROWS), mode="append")

    def cpu_seconds(self) -> float:
        """Returns the CPU time of the process."""
        fields = pathlib.Path(f"/proc/{self.pid}/stat").read_text().rsplit(")", 1)[1].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    def peak_mib(self) -> int:
        """Returns the highest resident memory of the process."""
        status = pathlib.Path(f"/proc/{self.pid}/status").read_text()
        return int(re.findall(r"VmHWM:\s+(\d+)", status)[0]) >> 10


@contextlib.contextmanager
def cluster(binary: str, size: int, *flags: str) -> Iterator[list[Node]]:
    """Runs a cluster with empty data directories."""
    with tempfile.TemporaryDirectory() as folder, contextlib.ExitStack() as running:
        nodes: list[Node] = []
        for number in range(size):
            ready = pathlib.Path(folder, f"ready-{number}")
            words = [binary, "start", f"--data-dir={folder}/{number}", f"--ready-file={ready}"]
            words += [f"--{it}listen=127.0.0.1:0" for it in ["", "peer-", "http-", "pg-"]]
            words += [f"--seeds={it.addresses['peer']}" for it in nodes[:1]]
            words += ["--query-timeout=20m", *flags]
            quiet = subprocess.DEVNULL
            process = subprocess.Popen(words, stdout=quiet, stderr=quiet, env=ENVIRONMENT)
            running.enter_context(process)
            running.callback(process.kill)
            while not ready.exists():
                assert process.poll() is None, f"{words} has failed"
                time.sleep(0.02)
            nodes.append(Node(process.pid, json.loads(ready.read_text())))
        yield nodes


def seconds(work: Callable[..., object], *arguments: object) -> float:
    """Returns the duration of a call."""
    begun = time.perf_counter()
    work(*arguments)
    return time.perf_counter() - begun


def median(measure: Callable[..., float], *arguments: object) -> float:
    """Repeats a measurement."""
    return statistics.median(measure(*arguments) for _ in range(REPETITIONS))


def row(*cells: object) -> None:
    """Prints a row of a Markdown table."""
    texts = [f"{cell:.2f}" if isinstance(cell, float) else str(cell) for cell in cells]
    print("|", " | ".join(texts), "|", flush=True)


def head(*names: str) -> None:
    """Begins a Markdown table."""
    print()
    row(*names)
    print("|" + "---|" * len(names))
