"""PostgreSQL, which says what each statement must do and what each user must see."""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from federation.servers import Postgres

from .steps import ADMIN


class Model:
    """The database `model` of a server. Its other database, `postgres`, is the target of a sink."""

    def __init__(self, server: Postgres) -> None:
        self.server = server
        server.sql("CREATE DATABASE model")
        self.session = server.connect(dbname="model", prepare_threshold=None)

    @contextmanager
    def transaction(self, user: str) -> Iterator[None]:
        """Acts as a user. An exception undoes the changes."""
        with self.session.transaction():
            if user != ADMIN:
                self.session.execute(f"SET LOCAL ROLE {user}")
            yield

    def execute(self, sql: str) -> list[Any] | None:
        """Returns the rows of a statement, if it has any."""
        cursor = self.session.execute(sql)
        return list(cursor.fetchall()) if cursor.description else None

    def query(self, sql: str, user: str = ADMIN) -> list[Any]:
        with self.transaction(user):
            return self.execute(sql) or []

    def save(self) -> None:
        self._copy("model", "saved")

    def restore(self) -> None:
        self._copy("saved", "model")

    def _copy(self, source: str, target: str) -> None:
        # PostgreSQL copies and drops only databases that nobody is connected to.
        self.session.close()
        self.server.sql(f"DROP DATABASE IF EXISTS {target} (FORCE)")
        self.server.sql(f"CREATE DATABASE {target} TEMPLATE {source}")
        self.session = self.server.connect(dbname="model", prepare_threshold=None)
