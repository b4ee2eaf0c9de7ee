"""Sessions whose statements may block, and loads that run beside a test."""

import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager
from functools import partial
from typing import Any

import psycopg
from federation.servers import Database

#: The time after which a statement that should have ended counts as stuck.
WAIT_SECONDS = 30


def in_background(work: Callable[[], Any]) -> Future[Any]:
    """Unlike an executor's thread, this one does not keep a failed test from ending."""
    future: Future[Any] = Future()

    def run() -> None:
        try:
            future.set_result(work())
        except Exception as error:
            future.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    return future


@contextmanager
def repeating(*steps: Callable[[], Any]) -> Iterator[threading.Event]:
    """Repeats each step in a thread. An error sets the event, and is raised at the end."""
    has_ended = threading.Event()

    def repeat(step: Callable[[], Any]) -> None:
        try:
            while not has_ended.is_set():
                step()
        finally:
            has_ended.set()

    futures = [in_background(partial(repeat, step)) for step in steps]
    try:
        yield has_ended
    finally:
        has_ended.set()
        for future in futures:
            future.result(3 * WAIT_SECONDS)


def outcome(session: Any, sql: str) -> tuple[Any, str]:
    """Runs a statement. Returns what PostgreSQL must agree with, and the message of an error.

    `COPY … <<< a,b c,d` sends two rows, and `… %s <<< a b` is an `executemany` of two.
    """
    statement, _, words = sql.partition(" <<< ")
    rows = [list(map(int, word.split(","))) for word in words.split()]
    cursor = session.cursor()
    try:
        if statement.startswith("COPY"):
            with cursor.copy(statement) as copy:
                for row in rows:
                    copy.write_row(row)
        elif rows:
            cursor.executemany(statement, rows)
        else:
            cursor.execute(statement)
    except psycopg.Error as error:
        return (error.sqlstate, session.info.transaction_status.name), str(error)
    found = cursor.fetchall() if cursor.description else []
    ordered = found if "ORDER BY" in sql else sorted(found, key=repr)
    tag = cursor.rowcount if rows else cursor.statusmessage
    return (tag, ordered, session.info.transaction_status.name), ""


def waiting(node: Database) -> int:
    """Counts the cluster's transactions that wait for a lock."""
    return sum(bool(holder) for [holder] in node.sql("SELECT waits_for FROM system.transactions"))


def is_unknown(error: psycopg.Error) -> bool:
    """True if a commit that failed with this error may have taken effect."""
    return error.sqlstate in (None, "40003")
