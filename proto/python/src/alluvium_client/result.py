"""The rows that a query or a lookup returns."""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

import pyarrow

from .frontier import Frontier, from_message

if TYPE_CHECKING:
    import pandas

#: A row, by column name.
Row = dict[str, Any]


@dataclass(frozen=True)
class Result:
    """Rows, with the events that they reflect."""

    table: pyarrow.Table
    #: A frontier for each stream that was read. Pass them as `as_of` to read the same events again.
    frontiers: tuple[Frontier, ...]
    #: Warnings, such as that a view leaves out quarantined events.
    notices: tuple[str, ...]
    #: The command tag of a statement, such as `DELETE 3`.
    tag: str = ""

    def rows(self) -> list[Row]:
        return list(self.table.to_pylist())

    def to_pandas(self) -> "pandas.DataFrame":
        return self.table.to_pandas()


def read_ipc(content: bytes) -> pyarrow.Table:
    return pyarrow.ipc.open_stream(content).read_all()


def collect(responses: Iterable[Any]) -> Result:
    """Assembles a result from its messages."""
    empty, parts = pyarrow.table({}), []
    for response in responses:
        if response.HasField("schema"):
            empty = read_ipc(response.schema)
        elif response.HasField("batch"):
            parts.append(read_ipc(response.batch))
        else:
            summary = response.summary
    frontiers = tuple(map(from_message, summary.as_of))
    table = pyarrow.concat_tables(parts or [empty])
    return Result(table, frontiers, tuple(summary.notices), summary.tag)
