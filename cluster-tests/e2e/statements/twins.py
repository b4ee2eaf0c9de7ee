"""Gives two schemas the same statements. The session of one has `alluvium.plan_cache` off."""

import itertools
import re
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from time import sleep
from typing import Any

import psycopg
from federation import case
from federation.servers import Node
from partitions.case import metric
from transactions.cluster import started

ATTEMPTS = 15
PASSWORD = "a long password"

#: The values of each run of a statement.
Runs = Sequence[Sequence[Any]]


class Session:
    def __init__(self, connection: Any, schema: str) -> None:
        self.connection = connection
        self.schema = schema
        self.notices: list[str] = []
        connection.add_notice_handler(lambda notice: self.notices.append(notice.message_primary))

    def outcome(self, text: str, values: Sequence[Any], is_prepared: bool) -> str:
        """Returns all that the client learns from a statement, without the name of the schema."""
        self.notices.clear()
        cursor = (psycopg.Cursor if is_prepared else psycopg.ClientCursor)(self.connection)
        try:
            cursor.execute(text, values, prepare=is_prepared)
            columns = [(column.name, column.type_code) for column in cursor.description or []]
            found = [cursor.statusmessage, columns, cursor.fetchall() if columns else None]
        except psycopg.Error as error:
            found = [error.sqlstate, error.diag.message_primary]
        return re.sub(rf"\b{self.schema}\b", "", repr([*found, self.notices]))


class Twins(case.Case):
    """The schemas `fast` and `slow`. Each must have a table `t` with the key `kind, id`."""

    node: Node
    sessions: list[Session]

    def start(self, count: int, *objects: str, flags: Sequence[str] = ()) -> None:
        secret = self.directory() / "password"  # type: ignore[no-untyped-call]
        secret.write_text(PASSWORD)
        flags = [*flags, "--auth=required", f"--admin-password-file={secret}"]
        nodes = [Node(*flags, user="admin", password=PASSWORD) for _ in range(count)]
        self.nodes = self.enterContext(started(nodes))
        self.node = nodes[-1]
        self.node.sql(
            f"CREATE SCHEMA fast; CREATE SCHEMA slow; CREATE USER ann PASSWORD '{PASSWORD}'"
        )
        self.sessions = self.connect("admin")
        self.define(*objects)

    def connect(self, user: str) -> list[Session]:
        sessions = []
        for schema, caches in [("fast", "on"), ("slow", "off")]:
            options = f"-c search_path={schema} -c alluvium.plan_cache={caches}"
            connection = self.enterContext(self.node.connect(user=user, options=options))
            sessions.append(Session(connection, schema))
        return sessions

    def define(self, *statements: str) -> None:
        """Runs statements in other sessions, so that the driver keeps what it has prepared."""
        for schema, statement in itertools.product(["fast", "slow"], statements):
            self.node.sql(statement, options=f"-c search_path={schema}")

    def execute(self, statement: str) -> None:
        for session in self.sessions:
            session.connection.execute(statement)

    @contextmanager
    def transaction(self) -> Iterator[None]:
        with ExitStack() as stack:
            for session in self.sessions:
                stack.enter_context(session.connection.transaction())
            yield

    def count(self) -> float:
        return metric(self.node, "point_statements_total")

    def compare(self, text: str, runs: Runs, is_prepared: bool = True) -> float:
        """Returns the number of runs that a point plan has completed."""
        fast, slow = self.sessions
        before = self.count()
        expected = [slow.outcome(text, values, is_prepared) for values in runs]
        self.assertEqual(self.count(), before, text)
        for values, planned in zip(runs, expected, strict=True):
            self.assertEqual(fast.outcome(text, values, is_prepared), planned, (text, values))
        return self.count() - before

    def check(
        self,
        statements: Sequence[tuple[str, Runs]],
        is_prepared: bool = True,
        has_plan: bool = True,
        undo: Sequence[str] = (),
    ) -> None:
        """Compares statements, and repeats all of them until each has run from a point plan.

        A plan expires with any change of the catalog, and an index may still be incomplete. An
        insert can be repeated only after a deletion among the statements or in `undo`.
        """
        with_plan: set[str] = set()
        for attempt in range(ATTEMPTS if has_plan else 1):
            if attempt:
                sleep(attempt**2 / 100)
                self.define(*undo)
            with_plan |= {it for it, runs in statements if self.compare(it, runs, is_prepared)}
            if all(text in with_plan for text, _ in statements):
                break
        self.assertEqual(with_plan, {text for text, _ in statements if has_plan})
        self.compare("SELECT * FROM t ORDER BY kind, id", [()], is_prepared=False)
