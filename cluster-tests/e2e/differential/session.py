"""Runs a case on either side."""

import itertools

import psycopg
from psycopg import pq

from . import writes
from .results import Failure, Result, Rows
from .servers import Servers
from .tree import Case, Route

_view_numbers = itertools.count()
# The classes of SQLSTATEs for a violated constraint, and for a row that is changed twice.
VIOLATIONS = ("23", "21")
TEXT = 25


class Connection:
    """A connection that returns values as the text that the server sent."""

    def __init__(self, server: str) -> None:
        self._connection = psycopg.connect(server, autocommit=True)
        self._zone = ""

    def close(self) -> None:
        self._connection.close()

    def set_zone(self, zone: str) -> None:
        if zone != self._zone:
            self._connection.execute(f"SET TIME ZONE '{zone}'".encode(), prepare=False)
            self._zone = zone

    def run(self, sql: str) -> Result:
        result = self._connection.pgconn.exec_(sql.encode())
        if self._connection.pgconn.status != pq.ConnStatus.OK:
            raise ConnectionError(f"the server closed the connection during: {sql}")
        if result.status == pq.ExecStatus.FATAL_ERROR:
            state = result.error_field(pq.DiagnosticField.SQLSTATE) or b""
            message = result.error_field(pq.DiagnosticField.MESSAGE_PRIMARY) or b""
            return Failure(state.decode(), message.decode())
        columns = range(result.nfields)
        rows = [
            tuple(_text(result.get_value(row, column)) for column in columns)
            for row in range(result.ntuples)
        ]
        tag = _text(result.command_status)
        return Rows([result.ftype(column) for column in columns], rows, tag)


def _text(value: bytes | None) -> str | None:
    return None if value is None else value.decode()


class Session:
    """A connection to each server, for one thread."""

    def __init__(self, servers: Servers) -> None:
        self._reference = Connection(servers.reference)
        self._tails = Connection(servers.tails)
        self._segments = Connection(servers.segments)

    def close(self) -> None:
        for connection in (self._reference, self._tails, self._segments):
            connection.close()

    def theirs(self, case: Case, wide: bool = False) -> Result:
        """PostgreSQL runs the query itself, because that is what a view of it must equal."""
        self._reference.set_zone(case.zone)
        if case.query.kind == "script":
            return _run_script(self._reference, case, Route.DIRECT, wide)
        return self._reference.run(case.query.sql(wide))

    def ours(self, case: Case) -> Result:
        connection = self._segments if case.sealed else self._tails
        connection.set_zone(case.zone)
        if case.query.kind == "script":
            return _run_script(connection, case, case.route, wide=False, drop="CASCADE PURGE")
        if case.route is Route.DIRECT:
            return connection.run(case.query.sql())
        name = f"v{next(_view_numbers)}"
        view = f"{case.route.value} {name}"
        created = connection.run(f"CREATE {view} AS {case.query.sql()}")
        if isinstance(created, Failure):
            return created
        result = connection.run(f"SELECT * FROM {name}")
        if case.route is Route.MATERIALIZED and isinstance(result, Rows):
            # A view reports an event on which it fails by setting it aside.
            reasons = connection.run(f"SELECT reason FROM system.quarantine WHERE view = '{name}'")
            assert isinstance(reasons, Rows), reasons
            if reasons.rows:
                result = Failure("22000", str(reasons.rows[0][0]))
        dropped = connection.run(f"DROP {view}")
        assert isinstance(dropped, Rows), dropped
        return result


def _run_script(
    connection: Connection, case: Case, route: Route, wide: bool, drop: str = ""
) -> Result:
    """Returns a row for the outcome of each write, and for each row that a statement returns."""
    table = f"w{next(_view_numbers)}"
    pieces = [piece for _, piece in case.query.walk() if piece.kind in ("write", "read")]
    statements = [writes.FIRST_ROWS, *(piece.sql(wide) for piece in pieces)]

    def run(sql: str) -> Result:
        return connection.run(sql.replace(writes.TABLE, table))

    created = run(writes.DEFINITION)
    assert isinstance(created, Rows), created
    try:
        if route is not Route.DIRECT:
            created = run(f"CREATE {route.value} {table}_view AS {statements.pop()}")
            if isinstance(created, Failure):
                return created
            statements.append(f"SELECT * FROM {table}_view")
        lines = []
        for number, result in enumerate(map(run, statements)):
            if isinstance(result, Rows):
                lines += [f"{number}: {line}" for line in [result.tag, *result.rows]]
            elif result.state.startswith(VIOLATIONS):
                # Of several violations, either server may report any.
                lines.append(f"{number}: violation")
            else:
                return result
        return Rows([TEXT], [(line,) for line in lines])
    finally:
        dropped = run(f"DROP TABLE {table} {drop}")
        assert isinstance(dropped, Rows), dropped
