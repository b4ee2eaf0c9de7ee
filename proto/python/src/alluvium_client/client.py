"""The entry point of the package."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Self

import pyarrow

from . import encoding, flight, frontier, statements
from .connection import Connection, Tls, authorization
from .consumer import Consumer, Start
from .frontier import Frontier, Frontiers
from .producer import Producer
from .result import Result, collect, read_ipc
from .statements import Value
from .subscription import Subscription
from .transaction import Transaction


class Client:
    """A client of a cluster. It connects on first use, and threads may share it.

    `addresses` are the client ports of one or more nodes. Reads, appends and subscriptions move to
    the next node when theirs fails, and raise `Error` after `retry_seconds` of failures.
    """

    def __init__(
        self,
        addresses: str | Sequence[str] = "127.0.0.1:7400",
        *,
        user: str | None = None,
        password: str = "",
        token: str | None = None,
        tls: Tls | None = None,
        retry_seconds: float = 60.0,
    ) -> None:
        several = addresses.split(",") if isinstance(addresses, str) else addresses
        headers = authorization(user, password, token)
        self._connection = Connection([it.strip() for it in several], headers, tls, retry_seconds)

    def query(
        self,
        sql: str,
        *parameters: Value,
        at_least: Frontiers | None = None,
        as_of: Frontiers | None = None,
        max_staleness: float | None = None,
        timeout: float | None = None,
    ) -> Result:
        """Runs one statement, with `parameters` for `$1`, `$2` and so on. Times are in seconds.

        The result reflects everything that was acknowledged before the call, unless one of
        `at_least`, `as_of` and `max_staleness` says otherwise. A statement that changes something
        is sent only once, so it may have had its effect if it fails with `UNAVAILABLE`.
        """
        request = {"sql": statements.bind(sql, parameters)}
        request |= _freshness(at_least, as_of, max_staleness, timeout)

        def attempt(node: int) -> Result:
            return collect(self._connection.start(node, "Query.Query", request, None))

        if statements.is_read(sql):
            return self._connection.retried(attempt)
        return self._connection.once(attempt)

    def script(self, text: str) -> list[Result]:
        """Runs statements that are separated by semicolons, up to the first that fails."""
        return [self.query(statement) for statement in statements.split(text)]

    def transaction(self) -> Transaction:
        """Begins a transaction. Its `with` block commits it, or rolls it back on an exception."""
        return self._connection.once(lambda node: Transaction(self._connection, node))

    def batches(
        self, sql: str, *parameters: Value, as_of: Frontiers = ()
    ) -> Iterator[pyarrow.RecordBatch]:
        """Streams a query's rows through Arrow Flight, without holding them all in memory."""
        if not statements.is_read(sql):
            raise ValueError("batches takes a query; run other statements with query")
        bound = statements.bind(sql, parameters)
        return flight.batches(self._connection, bound, frontier.listed(as_of))

    def lookup(
        self,
        view: str,
        keys: Mapping[str, Any] | Iterable[Mapping[str, Any]],
        *,
        limit: int = 0,
        columns: Sequence[str] = (),
        at_least: Frontiers | None = None,
        max_staleness: float | None = None,
        timeout: float | None = None,
    ) -> Result:
        """Reads rows of a view or table by key, or with `limit` by the leading key columns."""
        several = [keys] if isinstance(keys, Mapping) else keys
        lines = b"\n".join(map(encoding.json_line, several))
        request = {"view": view, "json": lines, "limit": limit, "columns": columns}
        request |= _freshness(at_least, None, max_staleness, timeout)
        connection = self._connection
        found = connection.retried(lambda it: connection.start(it, "Query.Lookup", request, None))
        frontiers = (frontier.from_message(found.frontier),)
        return Result(read_ipc(found.arrow_ipc), frontiers, tuple(found.notices))

    def producer(self, name: str, stream: str) -> Producer:
        """Opens the named producer for a stream or table."""
        return Producer(self._connection, name, stream)

    def subscribe(
        self, view: str, where: str = "", *parameters: Value, after: Frontier | str | None = None
    ) -> Subscription:
        """Follows the rows of a view or table that match `where`: from a snapshot, or `after`."""
        start = None if after is None else frontier.listed(after)[0]
        return Subscription(self._connection, view, statements.bind(where, parameters), start)

    def consume(
        self,
        stream: str,
        where: str = "",
        *parameters: Value,
        name: str | None = None,
        start: Start = "start",
    ) -> Consumer:
        """Reads a stream's events that match `where`: after the last commit, or from `start`."""
        return Consumer(self._connection, stream, statements.bind(where, parameters), name, start)

    def close(self) -> None:
        self._connection.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


def _freshness(
    at_least: Frontiers | None,
    as_of: Frontiers | None,
    max_staleness: float | None,
    timeout: float | None,
) -> dict[str, Any]:
    fields: dict[str, Any] = {}
    for name, frontiers in [("at_least", at_least), ("as_of", as_of)]:
        if frontiers is not None:
            fields[name] = {"frontiers": list(map(frontier.to_fields, frontier.listed(frontiers)))}
    if max_staleness is not None:
        fields["max_staleness_ms"] = round(1000 * max_staleness)
    if 1 < len(fields):
        raise ValueError("give only one of at_least, as_of and max_staleness")
    return fields if timeout is None else {**fields, "timeout_ms": max(1, round(1000 * timeout))}
