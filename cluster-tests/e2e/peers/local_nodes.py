"""Nodes on loopback for the benchmarks of dataflows, with their clients."""

import contextlib
import os
import pathlib
import re
import statistics
import time
from collections.abc import Callable, Iterator
from typing import Any

import pyarrow
from adbc_driver_flightsql import dbapi
from federation import servers

REPETITIONS = 5
BATCH_ROWS = 10_000


class Node:
    """A running node with an open session, so that no measurement includes connecting."""

    def __init__(self, server: servers.Node) -> None:
        assert server.process is not None
        self.server = server
        self.pid = server.process.pid
        self.session = self.connect()

    def connect(self) -> Any:
        """Opens a connection over the PostgreSQL protocol."""
        return self.server.connect(dbname="alluvium")

    def sql(self, text: str) -> list[Any]:
        """Runs a statement and returns its rows."""
        cursor = self.session.execute(text)
        return list(cursor.fetchall()) if cursor.description else []

    def load(self, tables: dict[str, pyarrow.Table]) -> None:
        """Appends rows to streams or tables, and returns once they are durable."""
        address = f"grpc://{self.server.client}"
        with dbapi.connect(address, autocommit=True) as flight, flight.cursor() as cursor:
            for name, rows in tables.items():
                cursor.adbc_ingest(name, rows.to_reader(BATCH_ROWS), mode="append")

    def cpu_seconds(self) -> float:
        """Returns the CPU time of the process."""
        fields = pathlib.Path(f"/proc/{self.pid}/stat").read_text().rsplit(")", 1)[1].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    def written_bytes(self) -> int:
        """Returns the bytes that the process has sent to the disk."""
        counters = pathlib.Path(f"/proc/{self.pid}/io").read_text()
        return int(re.findall(r"^write_bytes: (\d+)", counters, re.M)[0])

    def usage(self) -> list[float]:
        """Returns the CPU time, the context switches and the written bytes.

        The switches are those of the whole machine, because `/proc` forgets a thread that ends.
        """
        [switches] = re.findall(r"^ctxt (\d+)", pathlib.Path("/proc/stat").read_text(), re.M)
        return [self.cpu_seconds(), int(switches), self.written_bytes()]

    def peak_mib(self) -> int:
        """Returns the highest resident memory of the process."""
        status = pathlib.Path(f"/proc/{self.pid}/status").read_text()
        return int(re.findall(r"VmHWM:\s+(\d+)", status)[0]) >> 10


@contextlib.contextmanager
def cluster(binary: str, size: int, *flags: str) -> Iterator[list[Node]]:
    """Runs a cluster with empty data directories."""
    with contextlib.ExitStack() as running:
        nodes: list[Node] = []
        for _ in range(size):
            seed = nodes[0].server if nodes else None
            server = servers.Node("--query-timeout=20m", *flags, seed=seed, binary=binary)
            nodes.append(Node(running.enter_context(server)))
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
