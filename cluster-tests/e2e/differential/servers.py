"""Starts the servers that are compared, and loads the same rows into each."""

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

import psycopg
from clients.reference_server import reference_server
from federation.servers import Node, until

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
            until(lambda: not connection.execute(unsealed).fetchall(), WAIT_SECONDS_MAX)
        yield servers


@contextmanager
def _node(binary: Path, segment_age: str) -> Iterator[str]:
    with Node(f"--segment-age={segment_age}", "--log=error", binary=binary) as node:
        try:
            yield f"host=127.0.0.1 port={node.port} user=differential dbname=alluvium"
        finally:
            if node.process and node.process.poll() is not None:
                print("A node ended. Its log ends:", node.output()[-LOG_END_LENGTH:])
