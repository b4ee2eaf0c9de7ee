"""A cluster with a table of accounts whose balances add up to zero."""

import os
import random
import tempfile
from contextlib import suppress

import psycopg
from federation import case
from federation.servers import Node, until
from transactions.cluster import started

IS_FULL = "E2E_FULL" in os.environ
TOTAL = "SELECT count(*), sum(balance)::BIGINT FROM accounts"


def metric(node: Node, name: str) -> float:
    return float(node.metrics().split(f"\nalluvium_{name} ")[1].split()[0])


def transfer(node: Node, accounts: int) -> None:
    """Moves money between two accounts, unless the transaction meets a conflict."""
    first, second = sorted(random.sample(range(1, accounts + 1), 2))
    with suppress(psycopg.errors.SerializationFailure):
        node.sql(f"""UPDATE accounts SET balance = balance - 7 WHERE id = {first};
            UPDATE accounts SET balance = balance + 7 WHERE id = {second}""")


class Case(case.Case):
    def start(self, count: int, *flags: str, binary: str = "") -> None:
        nodes = [Node(f"--name=n{number}", *flags, binary=binary) for number in range(count)]
        self.nodes = self.enterContext(started(nodes))
        self.sql = nodes[0].sql
        for node in nodes:
            self.addCleanup(self.assert_no_panic, node)

    def join(self, *flags: str) -> Node:
        """Adds a node to the cluster."""
        node = self.enterContext(Node(*flags, seed=self.nodes[0]))
        self.nodes.append(node)
        self.addCleanup(self.assert_no_panic, node)
        return node

    def assert_no_panic(self, node: Node) -> None:
        """A background task that panics fails no statement."""
        self.assertNotIn("panicked", node.output())

    def create_accounts(self, count: int, options: str) -> None:
        self.sql(f"""CREATE TABLE accounts (id INT PRIMARY KEY, branch INT, balance BIGINT)
            WITH ({options})""")
        self.sql(f"INSERT INTO accounts SELECT n, n % 10, 0 FROM generate_series(1, {count}) g (n)")

    def await_stored(self, total: int) -> list[float]:
        """Waits until the nodes store this many rows in all, and returns those of each."""

        def stored() -> list[float]:
            each = [metric(node, "table_rows") for node in self.nodes]
            self.assertEqual(sum(each), total, each)
            return each

        return list(until(stored))

    def await_settled(self, count: int = 1) -> None:
        """Waits until this many growths of tables have ended."""

        def settled() -> int:
            lines = "".join(node.output() for node in self.nodes).splitlines()
            return sum("completed a phase" in line and "Settled" in line for line in lines)

        until(lambda: settled() >= count)

    def restored(self) -> Node:
        """Returns a single node that has started from a backup of the cluster."""
        folder = self.enterContext(tempfile.TemporaryDirectory())
        self.nodes[0].run("backup", "create", folder)
        node = Node()
        node.run("backup", "restore", folder, "--data-dir=data", online=False)
        return self.enterContext(node)
