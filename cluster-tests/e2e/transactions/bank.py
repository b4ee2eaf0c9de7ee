"""Transfers money on three nodes with kills, pauses, splits and clocks five seconds apart.

Every read must find the same sum. The history is checked at the end, and against a backup.
"""

import argparse
import dataclasses
import itertools
import json
import random
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, ExitStack
from functools import partial

from federation.servers import Node, once_available, until

from . import bank_clients
from .bank_clients import Auditor, Client, Record, Subscriber, Teller
from .cluster import Network, killed, shift_clock, started
from .history import History, Transaction, anomalies
from .sessions import repeating

CLOCK_SHIFTS = [-5, 0, 5]
#: The range of a fault's length. An election takes up to two seconds.
FAULT_SECONDS = (2, 3)
#: The most reads between two faults.
ROUND_READS = 4000

Fault = Callable[[Node], AbstractContextManager[None]]


class Bank(ExitStack):
    def __init__(self, seed: int) -> None:
        super().__init__()
        self.random = random.Random(seed)
        self.record = Record()
        self.nodes = [Node("--segment-age=5s") for _ in CLOCK_SHIFTS]
        self.network = self.enter_context(Network(self.nodes))
        self.backups = self.enter_context(tempfile.TemporaryDirectory())
        self.tellers: list[Teller] = []
        self.auditors: list[Auditor] = []
        self.subscribers: list[Subscriber] = []
        self.faults: Counter[str] = Counter()

    def open(self, replicas: int) -> None:
        for node, seconds in zip(self.random.sample(self.nodes, 3), CLOCK_SHIFTS, strict=True):
            shift_clock(node, seconds)
        self.enter_context(started(self.nodes))
        bank_clients.open_bank(self.nodes[0], replicas)
        for node in self.nodes:
            self.tellers.append(Teller(node, self.record, self.random.random()))
            self.auditors.append(Auditor(node, self.record, self.random.random()))
        for node, view in zip(self.random.sample(self.nodes, 2), ["fold", "dataflow"], strict=True):
            self.subscribers.append(Subscriber(node, self.record, view))
        for client in self.clients:
            self.enter_context(client)

    @property
    def clients(self) -> list[Teller | Auditor]:
        return [*self.tellers, *self.auditors, *self.subscribers]

    def run(self, reads: int, faults: list[str]) -> set[int]:
        """Returns the transactions that were acknowledged before the backup began."""
        with repeating(*(client.step for client in self.clients)) as has_ended:
            try:
                rounds = max(len(faults), reads // ROUND_READS)
                for number, fault in zip(range(rounds), itertools.cycle(faults)):
                    self._await_progress(has_ended, reads * number // rounds)
                    self._inject(fault)
                self._await_progress(has_ended, reads)
                transactions = self.record.transactions.copy().items()
                saved = {number for number, it in transactions if it.outcome == "committed"}
                self.random.choice(self.nodes).run("backup", "create", self.backups)
                return saved
            finally:
                has_ended.set()
                for subscriber in self.subscribers:
                    subscriber.changes.close()

    def _await_progress(self, has_failed: threading.Event, reads: int) -> None:
        """Waits until every client has succeeded again, and the auditors have made `reads`."""
        while True:
            goals = [(client, _total([client]) + 2) for client in self.clients]
            deadline = time.monotonic() + 90
            for client, goal in goals:
                while _total([client]) < goal:
                    assert not has_failed.wait(0.05), "a client has failed"
                    assert time.monotonic() < deadline, f"{client} is stuck: {client.last_error}"
            if _total(self.auditors) >= reads:
                return

    def _inject(self, fault: str) -> None:
        node = self.random.choice(self.nodes)
        print(f"{fault} {node.client}, after {_total(self.auditors):,} reads", flush=True)
        faults: dict[str, Fault] = {
            "kill": killed,
            "pause": Node.frozen,
            "split": self.network.split,
        }
        with faults[fault](node):
            time.sleep(self.random.uniform(*FAULT_SECONDS))
        self.faults[fault] += 1

    def check(self) -> None:
        # The checker holds `SHOW TRANSACTION` to its answers, as it does `COMMIT`.
        for number, lookup in self.record.lookups.items():
            decision = until(partial(_decision, self.nodes[0], lookup))
            self.record.transactions[number].outcome = decision
        for node in self.nodes:
            _check(node, self.record.transactions, self.record.versions_read)

    def check_backup(self, saved: set[int]) -> None:
        node = Node()
        node.run("backup", "restore", self.backups, "--data-dir=data", online=False)
        self.enter_context(node)
        # Later commits may be missing, but none that a restored transaction has built on.
        expected = saved | once_available(lambda: _present(node))
        _check(node, {number: self.record.transactions[number] for number in expected}, set())

    def report(self) -> None:
        reads: Counter[str] = sum((it.done for it in self.auditors + self.subscribers), Counter())
        counters = {
            "reads": reads,
            "transfers": Counter(str(it.outcome) for it in self.record.transactions.values()),
            "errors": sum((client.errors for client in self.clients), Counter[str]()),
            "faults": self.faults,
        }
        for name, counts in counters.items():
            print(f"{counts.total():,} {name}: {dict(sorted(counts.items()))}")


def _total(clients: Sequence[Client]) -> int:
    return sum(client.done.total() for client in clients)


def _decision(node: Node, lookup: str) -> str:
    [(status,)] = node.sql(lookup)
    assert status in ("committed", "aborted", "unknown"), f"{lookup}: {status}"
    return str(status)


def _present(node: Node) -> set[int]:
    return {number for [number] in node.sql("SELECT DISTINCT transfer FROM ledger")} - {0}


def _check(node: Node, transactions: dict[int, Transaction], versions_read: set[int]) -> None:
    # No row may stay locked. The writes also wait for any transaction that is still undecided.
    for table in ("checking", "savings"):
        once_available(partial(node.sql, f"UPDATE {table} SET replaced = 0"))
    with Auditor(node, Record(), 0) as auditor:
        for kind in bank_clients.READS:
            auditor.read(kind)
    gaps = "SELECT _partition FROM ledger GROUP BY 1 HAVING max(_offset) + 1 <> count(*)"
    assert not node.sql(gaps), "the ledger's offsets have gaps"

    rows = node.sql(bank_clients.TABLES)
    changes = {account: balance - bank_clients.OPENING_BALANCE for account, balance, _ in rows}
    history = History(transactions, versions_read, _present(node), changes)
    if found := list(anomalies(history)):
        with tempfile.NamedTemporaryFile("w", prefix="history-", delete=False) as file:
            json.dump(dataclasses.asdict(history), file, default=sorted)
        raise AssertionError("\n".join([f"the history is in {file.name}", *found[:20]]))


def main() -> None:
    faults = ["kill", "pause", "split"]
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--reads", type=int, default=1000, help="the least number of reads")
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 32))
    parser.add_argument("--replicas", type=int, choices=[1, 3], default=3)
    parser.add_argument("--faults", nargs="*", choices=faults, default=faults)
    options = parser.parse_args()
    print(f"seed {options.seed}", flush=True)

    with Bank(options.seed) as bank:
        bank.open(options.replicas)
        try:
            saved = bank.run(options.reads, options.faults)
            bank.check()
            bank.check_backup(saved)
        except Exception:
            for node in bank.nodes:
                print(f"The log of {node.client} ends with:\n{node.output()[-2000:]}")
            raise
        finally:
            bank.report()


if __name__ == "__main__":
    main()
