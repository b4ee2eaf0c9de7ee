"""Reads in the background, to find states that no reader may see."""

import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Self

import psycopg

from ..servers import Node, until


class Reader:
    """Repeats a query of one row on a node, and counts how often it sees each result."""

    def __init__(self, node: Node, query: str, pause: float = 0.005, kills: bool = False) -> None:
        self.node = node
        self.query = query
        self.pause = pause
        #: True if nodes are killed, so that a read may fail.
        self.kills = kills
        self.seen: Counter[tuple[Any, ...]] = Counter()
        self.reads = 0
        self.last_error = ""
        self.stop = threading.Event()
        self.pool = ThreadPoolExecutor(1)

    def __enter__(self) -> Self:
        self.outcome = self.pool.submit(self._run)
        try:
            self.await_read()
        except BaseException:
            self.stop.set()
            raise
        return self

    def __exit__(self, failure: object, *_: object) -> None:
        try:
            if failure is None:
                self.await_read()
        finally:
            self.stop.set()
            self.pool.shutdown()
        self.outcome.result()

    def await_read(self) -> None:
        """Waits for the result of a read that begins after this call."""
        target = self.reads + 2

        def has_read() -> None:
            assert self.reads >= target or self.outcome.done(), f"no read: {self.last_error}"

        until(has_read)
        if self.outcome.done():
            self.outcome.result()

    def _run(self) -> None:
        while not self.stop.is_set():
            try:
                with self.node.connect() as session:
                    while not self.stop.wait(self.pause):
                        [row] = session.execute(self.query, prepare=True).fetchall()
                        self.seen[row] += 1
                        self.reads += 1
            except psycopg.Error as error:
                if not self.kills:
                    raise
                self.last_error = str(error)
                self.stop.wait(0.05)
