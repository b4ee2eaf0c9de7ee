"""Finds the anomalies that READ COMMITTED forbids in a recorded history.

Each write adds to a row, marks it with a unique version, and returns the version that it replaced.
That gives the order of each row's writes without any clock. Rows start at version 0.
"""

import graphlib
from collections import Counter, defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Literal


@dataclass
class Write:
    row: int
    version: int
    replaced: int
    amount: int


@dataclass
class Transaction:
    #: What the client was told.
    outcome: Literal["committed", "aborted", "unknown"] = "aborted"
    #: In order, without those that a rollback to a savepoint has undone.
    writes: list[Write] = field(default_factory=list)


@dataclass
class History:
    transactions: dict[int, Transaction]
    #: The versions that any reader has seen.
    reads: set[int]
    #: The transactions whose events are in the stream at the end.
    present: set[int]
    #: By how much each row has changed at the end.
    changes: dict[int, int]


def anomalies(history: History) -> Iterator[str]:
    """Each message starts with the anomaly's name and a colon."""
    committed = {}
    for number, transaction in history.transactions.items():
        is_present = number in history.present
        if transaction.outcome == "committed" and not is_present:
            yield f"lost commit: transaction {number}"
        if transaction.outcome == "aborted" and is_present:
            yield f"kept abort: transaction {number}"
        if is_present:
            committed[number] = transaction.writes
    yield from _dirty_reads(history, committed)
    yield from _dirty_writes(committed)
    yield from _lost_increments(history, committed)


def _dirty_reads(history: History, committed: dict[int, list[Write]]) -> Iterator[str]:
    # A write has read the version that it replaced, even if it was aborted later.
    seen = set(history.reads)
    for transaction in history.transactions.values():
        own = {write.version for write in transaction.writes}
        seen |= {write.replaced for write in transaction.writes} - own

    written = {write.version for writes in committed.values() for write in writes}
    final = {0}
    for writes in committed.values():
        final.update({write.row: write.version for write in writes}.values())
    for version in sorted(seen - final):
        yield f"{'intermediate' if version in written else 'aborted'} read: version {version}"


def _dirty_writes(committed: dict[int, list[Write]]) -> Iterator[str]:
    author = {write.version: number for number, writes in committed.items() for write in writes}
    predecessors = {
        number: {author[write.replaced] for write in writes if write.replaced in author} - {number}
        for number, writes in committed.items()
    }
    try:
        graphlib.TopologicalSorter(predecessors).prepare()
    except graphlib.CycleError as error:
        yield f"dirty write: transactions {error.args[1]} overwrote each other"


def _lost_increments(history: History, committed: dict[int, list[Write]]) -> Iterator[str]:
    successors = defaultdict(list)
    sums: Counter[int] = Counter()
    for number, writes in committed.items():
        for write in writes:
            successors[write.row, write.replaced].append(number)
            sums[write.row] += write.amount
    for (row, version), numbers in successors.items():
        if len(numbers) > 1:
            yield f"lost increment: transactions {numbers} replaced version {version} of row {row}"
    for row in sums.keys() | history.changes.keys():
        if (change := history.changes.get(row)) != sums[row]:
            yield f"lost increment: row {row} has changed by {change}, not by {sums[row]}"
