"""Reading the events of a stream as they arrive."""

import datetime
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Any, Literal

import pyarrow

from . import frontier, statements
from .connection import Connection
from .frontier import Frontier
from .result import Row, read_ipc
from .resuming import Resuming

#: The oldest event, the next one, the first one appended from a time on, or the one after a
#: frontier.
Start = Literal["start", "now"] | datetime.datetime | Frontier


@dataclass(frozen=True)
class Events:
    """Events up to a frontier, with `_partition`, `_offset` and `_appended_at`.

    There may be none, if only the frontier has moved.
    """

    table: pyarrow.Table
    frontier: Frontier
    #: The partition and offsets of events that retention has deleted before they were read.
    missed: tuple[tuple[int, range], ...]

    def rows(self) -> list[Row]:
        return list(self.table.to_pylist())


class Consumer(Resuming[Events]):
    """The events of a stream: each once, and those of a partition in order, even if nodes fail."""

    def __init__(
        self, connection: Connection, stream: str, where: str, name: str | None, start: Start
    ) -> None:
        super().__init__(connection, stream, where)
        self._name = name
        self._first: dict[str, Any] = {"consumer": name}
        if isinstance(start, Frontier):
            self._first["frontier"] = frontier.to_fields(start)
        elif isinstance(start, datetime.datetime):
            self._first["time"] = start.astimezone(datetime.UTC).isoformat()
        elif start == "start":
            self._first["start"] = True
        elif start != "now":
            raise ValueError('start is "start", "now", a datetime or a Frontier')
        self._after: Frontier | None = None
        if start == "now":
            # The node's first frontier fixes the start, so that no later append is missed.
            self._read_ahead()

    def commit(self, events: Events) -> None:
        """Stores in the cluster that these events, and all before them, have been processed."""
        if self._name is None:
            raise ValueError("only a consumer with a name has a position; pass name to consume")
        sql = statements.bind("ADVANCE CONSUMER $1 TO $2", [self._name, str(events.frontier)])
        connection, in_doubt = self._connection, ["UNKNOWN", "DEADLINE_EXCEEDED"]
        connection.retried(
            lambda node: list(connection.start(node, "Query.Query", {"sql": sql}, None)), in_doubt
        )

    def _start(self) -> dict[str, Any]:
        if self._after is None:
            return {"stream": self._first}
        # With the name, the call would start at the stored position and repeat events.
        return {"stream": {"frontier": frontier.to_fields(self._after)}}

    def _receive(self, responses: Iterable[Any]) -> Iterator[Events | None]:
        empty, parts, missed = None, [], []
        for response in responses:
            if response.HasField("schema"):
                empty = read_ipc(response.schema)
                yield None
            if response.changes.HasField("missed"):
                gap = response.changes.missed
                missed.append((gap.partition, range(gap.first, gap.end)))
            if response.changes.batch:
                parts.append(read_ipc(response.changes.batch))
            if response.changes.HasField("frontier"):
                self._after = frontier.from_message(response.changes.frontier)
                yield Events(pyarrow.concat_tables(parts or [empty]), self._after, tuple(missed))
                parts, missed = [], []
