"""Gives each test a schema and a source of its own, on servers that its class shares."""

import itertools
import unittest
from collections import Counter
from typing import Any

from ..servers import Node, Postgres
from .sources import connected_node, creation, wait_for

#: A text that PostgreSQL stores outside its row, and does not log while it is unchanged.
LARGE = "(SELECT string_agg(md5(i::text), '') FROM generate_series(1, 1000) i)"
PARTITIONED = """CREATE TABLE t (id int PRIMARY KEY, n int, body text) PARTITION BY RANGE (id);
    CREATE TABLE p0 PARTITION OF t FOR VALUES FROM (0) TO (10);
    CREATE TABLE p1 PARTITION OF t FOR VALUES FROM (10) TO (20);
    CREATE TABLE p2 PARTITION OF t FOR VALUES FROM (20) TO (30);
    INSERT INTO t SELECT i, i FROM generate_series(0, 29, 2) i;"""
_NUMBERS = itertools.count(100)


def table(name: str, rows: int = 10) -> str:
    return f"""CREATE TABLE {name} (id int PRIMARY KEY, n int);
        INSERT INTO {name} SELECT i, i FROM generate_series(1, {rows}) i;"""


class Case(unittest.TestCase):
    flags: tuple[str, ...] = ()
    postgres: Postgres
    node: Node

    @classmethod
    def new_server(cls) -> Postgres:
        return Postgres()

    @classmethod
    def setUpClass(cls) -> None:
        cls.postgres = cls.enterClassContext(cls.new_server())
        cls.node = cls.enterClassContext(connected_node(cls.postgres, *cls.flags))

    def setUp(self) -> None:
        self.name = f"shop{next(_NUMBERS)}"
        self.postgres.sql(f"CREATE SCHEMA {self.name}")

    def tearDown(self) -> None:
        for [name] in self.node.sql("SELECT name FROM system.sources"):
            self.node.sql(f"DROP SOURCE {name}")

    def remote(self, text: str) -> list[Any]:
        """Runs one transaction in the test's schema in PostgreSQL."""
        return self.postgres.sql(text, options=f"-c DateStyle=ISO -c search_path={self.name}")

    def local(self, name: str, columns: str = "*") -> list[Any]:
        return self.node.sql(f"SELECT {columns} FROM {self.name}.{name} ORDER BY 1")

    def copy(self, definitions: str, tables: str = "", options: str = "") -> None:
        self.remote(definitions)
        self.node.sql(creation(self.name, tables, options))
        self.wait()

    def wait(self) -> None:
        wait_for(self.node, self.name)

    def change(self, text: str, name: str = "t", columns: str = "*") -> None:
        """Runs a transaction in PostgreSQL, which the copy of a table must follow."""
        self.remote(text)
        self.wait()
        self.assert_copied(name, columns)

    def assert_copied(self, name: str = "t", columns: str = "*") -> None:
        ours = _multiset(self.local(name, columns))
        theirs = _multiset(self.remote(f"SELECT {columns} FROM {name}"))
        if ours != theirs:
            self.fail(f"{name} has {ours - theirs!r:.500} and lacks {theirs - ours!r:.500}")

    def assert_audit_is_equal(self) -> None:
        rows = self.node.sql(f"AUDIT SOURCE {self.name}")
        self.assertEqual({row[-1] for row in rows}, {"equal"}, rows)

    def tables(self, column: str) -> dict[str, Any]:
        """Returns a column of `system.source_tables`, by the table's name without its schema."""
        rows = self.node.sql(f"""SELECT "table", {column} FROM system.source_tables
            WHERE source = '{self.name}'""")
        return {name.rpartition(".")[2]: value for name, value in rows}


def _multiset(rows: list[Any]) -> Counter[tuple[Any, ...]]:
    return Counter(tuple(tuple(v) if isinstance(v, list) else v for v in row) for row in rows)
