"""The bank's schema, and its clients: tellers move money, and auditors check its sum."""

import itertools
import random
import re
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Any

import alluvium_client
import psycopg
from federation.servers import Node

from .history import Transaction, Write
from .sessions import is_unknown

CHECKING = range(10)
SAVINGS = range(10, 20)
ACCOUNTS = [*CHECKING, *SAVINGS]
OPENING_BALANCE = 1000
STALE_SECONDS = 0.5
#: The pause after each transfer, which leaves most of the CPU to the reads.
PAUSE_SECONDS = 0.15
#: The errors that a fault or a conflict explains. `None` is a lost connection.
EXPECTED = {None, "08006", "40001", "40003", "40P01", "57014", "57P03"}
EXPECTED |= {"UNAVAILABLE", "DEADLINE_EXCEEDED"}

TABLES = "SELECT id, balance, version FROM checking UNION ALL "
TABLES += "SELECT id, balance, version FROM savings"
STREAM = "SELECT id, sum(amount)::bigint AS balance FROM ledger GROUP BY id"
#: Each query returns the balances of all accounts; the last one four times.
QUERIES = {
    "tables": TABLES,
    "stream": STREAM,
    "fold": "SELECT id, balance FROM fold",
    "dataflow": "SELECT id, balance, version FROM dataflow",
    "joint": f"""{TABLES} UNION ALL SELECT id, balance, version FROM dataflow
        UNION ALL SELECT id, balance, 0 FROM fold UNION ALL SELECT *, 0 FROM ({STREAM}) AS s""",
}
#: The weight of each kind of read.
READS = {
    "query tables": 6,
    "query stream": 1,
    "query fold": 4,
    "query dataflow": 6,
    "query joint": 1,
    "lookup checking": 4,
    "lookup fold": 4,
    "lookup dataflow": 4,
    "stale-query tables": 1,
    "stale-query joint": 1,
    "stale-lookup fold": 2,
    "stale-lookup dataflow": 2,
}


def open_bank(node: Node, replicas: int) -> None:
    options = f"WITH (partitions = 3, replicas = {replicas})"
    # Points move only within `checking`, so that a lookup in that one table has a known sum.
    for table, accounts in [("checking", CHECKING), ("savings", SAVINGS)]:
        node.sql(f"""CREATE TABLE {table} (id BIGINT PRIMARY KEY, balance BIGINT, points BIGINT,
            version BIGINT, replaced BIGINT) {options}""")
        rows = ", ".join(f"({account}, {OPENING_BALANCE}, 0, 0, 0)" for account in accounts)
        node.sql(f"INSERT INTO {table} VALUES {rows}")
    node.sql(f"""CREATE STREAM ledger (transfer BIGINT, id BIGINT, amount BIGINT)
            PARTITION BY (id) {options};
        CREATE MATERIALIZED VIEW fold AS {STREAM};
        CREATE MATERIALIZED VIEW dataflow AS SELECT id, sum(balance)::bigint AS balance,
            max(version) AS version FROM ({TABLES}) AS accounts GROUP BY id""")
    node.sql(f"INSERT INTO ledger SELECT 0, id, balance FROM ({TABLES}) AS accounts")
    # Until then, a stale read may miss the opening balances.
    time.sleep(STALE_SECONDS)


class Record:
    """What all clients have done and seen."""

    def __init__(self) -> None:
        self.numbers = itertools.count(1)
        self.transactions: dict[int, Transaction] = {}
        self.versions_read: set[int] = set()
        #: The statement that looks up an unknown outcome, by transaction.
        self.lookups: dict[int, str] = {}


class Client(ExitStack):
    """The connections and counters of one thread."""

    def __init__(self, node: Node, record: Record, seed: float) -> None:
        super().__init__()
        self.node = node
        self.record = record
        self.random = random.Random(seed)
        self.done: Counter[str] = Counter()
        self.errors: Counter[str] = Counter()
        self.last_error = ""
        self._session = node.connect()
        self.callback(lambda: self._session.close())

    def session(self) -> Any:
        if self._session.closed:
            self._session = self.node.connect()
        return self._session

    @contextmanager
    def surviving_faults(self) -> Iterator[None]:
        try:
            yield
        except (psycopg.Error, alluvium_client.Error) as error:
            code = error.sqlstate if isinstance(error, psycopg.Error) else error.code
            if code not in EXPECTED:
                raise
            self.errors[code or "disconnected"] += 1
            self.last_error = str(error)
            self._session.close()
            time.sleep(0.1)


class Teller(Client):
    def step(self) -> None:
        with self.surviving_faults():
            self._transfer(self.session())
        time.sleep(self.random.uniform(0, 2 * PAUSE_SECONDS))

    def _transfer(self, session: Any) -> None:
        number = next(self.record.numbers)
        transaction = self.record.transactions[number] = Transaction()
        amount = self.random.randrange(1, 100) * self.random.choice([-1, 1])
        payer, payee = self.random.sample(CHECKING, 2)
        saver = self.random.choice(SAVINGS)
        legs = [(payer, -2 * amount, -1), (payee, amount, 1), (saver, amount, 0)]
        entry = "INSERT INTO ledger VALUES (%s, %s, %s)"

        # A few transfers lock in the opposite order, and may deadlock.
        session.execute("BEGIN")
        for account, change, points in sorted(legs, reverse=self.random.random() < 0.05):
            excess = 1_000_000 if self.random.random() < 0.1 else 0
            transaction.writes.append(self._add(session, account, change + excess, points))
            if self.random.random() < 0.1:
                with session.transaction(force_rollback=True):
                    self._add(session, account, 5000, 5)
                    session.execute(entry, (number, account, 5000))
            session.execute(entry, (number, account, change))
            if excess:
                transaction.writes.append(self._add(session, account, -excess, 0))

        if self.random.random() < 0.1:
            session.execute("ROLLBACK")
        else:
            self._commit(session, number)

    def _commit(self, session: Any, number: int) -> None:
        transaction = self.record.transactions[number]
        try:
            if session.execute("COMMIT").statusmessage == "COMMIT":
                transaction.outcome = "committed"
                self.done["commit"] += 1
        except psycopg.Error as error:
            if is_unknown(error):
                transaction.outcome = "unknown"
            if error.sqlstate == "40003":
                self.record.lookups[number] = re.findall("SHOW TRANSACTION '[^']+'", str(error))[0]
            raise

    def _add(self, session: Any, account: int, amount: int, points: int) -> Write:
        version = next(self.record.numbers)
        update = f"""UPDATE {"checking" if account in CHECKING else "savings"}
            SET balance = balance + %s, points = points + %s, replaced = version, version = %s
            WHERE id = %s RETURNING replaced"""
        [(replaced,)] = session.execute(update, (amount, points, version, account))
        return Write(account, version, replaced, amount)


class Auditor(Client):
    def __init__(self, node: Node, record: Record, seed: float) -> None:
        super().__init__(node, record, seed)
        self.grpc = self.enter_context(alluvium_client.Client(node.client, retry_seconds=1))

    def step(self) -> None:
        with self.surviving_faults():
            self.read(self.random.choices(list(READS), list(READS.values()))[0])

    def read(self, kind: str) -> None:
        method, name = kind.split()
        staleness = STALE_SECONDS if method.startswith("stale") else None
        if method == "query":
            cursor = self.session().cursor(row_factory=psycopg.rows.dict_row)
            rows = cursor.execute(QUERIES[name]).fetchall()
        elif method == "stale-query":
            rows = self.grpc.query(QUERIES[name], max_staleness=staleness).rows()
        else:
            keys = [{"id": account} for account in ACCOUNTS]
            rows = self.grpc.lookup(name, keys, limit=100, max_staleness=staleness).rows()
        self.check(kind, rows)

    def check(self, kind: str, rows: list[Any]) -> None:
        if kind.endswith("checking"):
            is_right = len(rows) == len(CHECKING) and sum(row["points"] for row in rows) == 0
        else:
            # The sources of a joint read must agree on every account.
            copies = Counter((row["id"], row["balance"]) for row in rows)
            is_right = list(copies.values()) == [4 if "joint" in kind else 1] * len(ACCOUNTS)
            is_right &= sum(balance for _, balance in copies) == OPENING_BALANCE * len(ACCOUNTS)
        assert is_right, f"{kind} on {self.node.client}: {[tuple(row.values()) for row in rows]}"
        self.record.versions_read.update([row.get("version", 0) for row in rows])
        self.done[kind] += 1


class Subscriber(Auditor):
    """Checks its copy of a view at each frontier. It resumes on the same node after a fault."""

    def __init__(self, node: Node, record: Record, view: str) -> None:
        super().__init__(node, record, 0)
        self.view = view
        self.read(f"query {view}")
        patient = self.enter_context(alluvium_client.Client(node.client))
        self.changes = self.enter_context(patient.subscribe(view))
        self.rows: dict[int, Any] = {}

    def step(self) -> None:
        if (changes := next(self.changes, None)) is None:
            return
        if changes.is_snapshot:
            self.rows.clear()
        for row in changes.rows():
            if row.pop("_change") == "upsert":
                self.rows[row["id"]] = row
            elif self.view == "fold" or self.rows.get(row["id"]) == row:
                self.rows.pop(row["id"], None)
        self.check(f"subscription {self.view}", list(self.rows.values()))
