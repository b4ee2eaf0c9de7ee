"""Keeps a copy of a view or table, and notices a repeated change or a second snapshot."""

import threading
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any, Self

import alluvium_client
from federation.servers import Node, once_available, until

Rows = Counter[tuple[Any, ...]]


def files_with(node: Node, text: str) -> list[str]:
    """Returns the files of a node that have a text."""
    while True:
        # A removed file may have been rewritten under another name, so the search restarts.
        with suppress(FileNotFoundError):
            files = [path for path in node.folder.glob("data/**/*") if path.is_file()]
            return [str(path) for path in files if text.encode() in path.read_bytes()]


class Follower:
    """Subscribes within a `with` block. The next block resumes where that one has ended."""

    def __init__(self, nodes: Sequence[Node], name: str, where: str = "", **login: Any) -> None:
        self.nodes = nodes
        self.name = name
        self.where = where
        self.login = login
        self.rows: Rows = Counter()
        self.frontier: alluvium_client.Frontier | None = None
        self.snapshots = 0
        #: All changes that were not part of a snapshot, each beginning with its kind.
        self.changes: list[tuple[Any, ...]] = []
        #: Must hold at every frontier.
        self.invariant: Callable[[Rows], bool] = lambda _: True
        self.failure: Exception | None = None

    def __enter__(self) -> Self:
        self.client = alluvium_client.Client([node.client for node in self.nodes], **self.login)
        self.subscription = self.client.subscribe(self.name, self.where, after=self.frontier)
        self.thread = threading.Thread(target=self._follow, daemon=True)
        self.thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.subscription.close()
        self.thread.join()
        self.client.close()

    def reach(self, snapshots: int = 1) -> None:
        """Waits until the copy equals a query, and checks the number of snapshots so far."""
        sql = f"SELECT * FROM {self.name} WHERE {self.where or 'true'}"

        def compare() -> None:
            result = once_available(lambda: self.nodes[0].sql(sql, **self.login))
            is_equal = self.rows == Counter(result) and snapshots <= self.snapshots
            assert is_equal or self.failure, f"{self.name}: {self.rows} for {result}"[:2000]

        until(compare)
        if self.failure:
            raise self.failure
        assert self.snapshots == snapshots, f"{self.name}: {self.snapshots} snapshots"

    def catch_up(self, snapshots: int = 1) -> None:
        with self:
            self.reach(snapshots)

    def _follow(self) -> None:
        try:
            for batch in self.subscription:
                rows: Rows = Counter() if batch.is_snapshot else self.rows.copy()
                changes = [tuple(change.values()) for change in batch.rows()]
                for change in changes:
                    rows[change[1:]] += 1 if change[0] == "upsert" else -1
                    assert rows[change[1:]] >= 0, f"{change} of a row that is not there"
                assert self.invariant(+rows), f"at {batch.frontier}: {+rows}"
                self.changes += [] if batch.is_snapshot else changes
                self.snapshots += batch.is_snapshot
                self.frontier = batch.frontier
                self.rows = +rows
        except (AssertionError, alluvium_client.Error) as error:
            self.failure = error
