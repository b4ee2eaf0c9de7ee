"""Starts a server and a node, creates a source, and waits for it."""

import threading
from collections.abc import Iterator
from contextlib import contextmanager

from ..servers import Node, Postgres, allow, once_available

#: The time limit of a statement in a long run, and the flag that allows it.
LONG_SECONDS = 3600
LONG_STATEMENTS = f"--query-timeout={LONG_SECONDS}s"


@contextmanager
def connected_node(postgres: Postgres, *flags: str) -> Iterator[Node]:
    """Starts a node that knows the server as `pg`."""
    with Node(allow(postgres), *flags) as node:
        node.sql(postgres.server("pg"))
        yield node


def creation(name: str, tables: str = "", options: str = "", server: str = "pg") -> str:
    """Returns `CREATE SOURCE` for a source that shares its name with the schemas of both sides."""
    text = f"CREATE SOURCE {name} FROM SERVER {server} SCHEMA {name} {tables} INTO SCHEMA {name}"
    return f"{text} WITH ({options})" if options else text


def wait_for(node: Node, source: str, lsn: str = "", seconds: float = 60) -> None:
    """Runs `WAIT FOR SOURCE`, and cancels it after `seconds`."""
    position = f" LSN '{lsn}'" if lsn else ""
    with node.connect() as session:
        timer = threading.Timer(seconds, session.cancel)
        timer.start()
        try:
            session.execute(f"WAIT FOR SOURCE {source}{position}")
        finally:
            timer.cancel()


def wait_after_fault(node: Node, source: str, seconds: float = 60) -> None:
    """Waits for a source that may fail at first."""
    once_available(lambda: wait_for(node, source, seconds=seconds))


def slots(postgres: Postgres) -> list[str]:
    query = "SELECT slot_name FROM pg_replication_slots WHERE NOT temporary ORDER BY 1"
    return [name for [name] in postgres.sql(query)]
