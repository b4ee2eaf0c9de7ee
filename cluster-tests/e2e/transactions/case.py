"""A cluster for the tests of one class, with a new table and stream for each."""

import unittest
from typing import Any

import psycopg
from federation.servers import Node

from .cluster import started
from .sessions import WAIT_SECONDS


class Case(unittest.TestCase):
    flags: tuple[str, ...] = ()
    node_count = 3
    nodes: list[Node]

    @classmethod
    def setUpClass(cls) -> None:
        flags = [f"--query-timeout={WAIT_SECONDS}s", *cls.flags]
        nodes = [Node(f"--name=n{number}", *flags) for number in range(cls.node_count)]
        cls.nodes = cls.enterClassContext(started(nodes))

    def setUp(self) -> None:
        self.a = self.session(0)
        self.b = self.session(-1)
        self.a.execute("""DROP TABLE IF EXISTS t CASCADE PURGE;
            DROP STREAM IF EXISTS s CASCADE PURGE;
            CREATE TABLE t (id BIGINT PRIMARY KEY, n BIGINT) WITH (partitions = 3);
            CREATE STREAM s (id BIGINT, n BIGINT) WITH (partitions = 1)""")
        self.a.execute("INSERT INTO t VALUES (1, 0), (2, 0)")

    def session(self, node: int) -> Any:
        session = self.nodes[node].connect()
        self.addCleanup(session.close)
        return session

    def begin_writes(self) -> None:
        """Leaves session a in a transaction that has written to both relations."""
        self.a.execute("BEGIN; UPDATE t SET n = 1; INSERT INTO s VALUES (1, 1)")

    def assert_writes(self, session: Any, are_kept: bool) -> None:
        query = "SELECT sum(n), (SELECT count(*) FROM s) FROM t"
        self.assert_rows(session, query, (2, 1) if are_kept else (0, 0))

    def assert_rows(self, session: Any, query: str, *rows: tuple[Any, ...]) -> None:
        self.assertCountEqual(session.execute(query).fetchall(), rows)

    def assert_fails(self, session: Any, sql: str, sqlstate: str | None = None) -> str:
        """Returns the message. Without `sqlstate`, any definite error but an internal one fits."""
        with self.assertRaises(psycopg.Error) as caught:
            session.execute(sql)
        if sqlstate:
            self.assertEqual(caught.exception.sqlstate, sqlstate, caught.exception)
        else:
            self.assertNotIn(caught.exception.sqlstate, (None, "40003", "XX000"), caught.exception)
        return str(caught.exception)
