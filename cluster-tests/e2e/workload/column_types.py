"""The types of the workload's columns, each with values that are easy to get wrong."""

import json
from collections.abc import Callable
from dataclasses import dataclass
from datetime import date, datetime, time
from decimal import Decimal
from typing import Any

import pyarrow


@dataclass(frozen=True)
class ColumnType:
    name: str
    arrow: pyarrow.DataType
    #: Converts the text of a value to what Arrow takes.
    parse: Callable[[str], Any]
    #: Values in PostgreSQL's text format.
    samples: tuple[str, ...]
    #: The types that `ALTER COLUMN … TYPE` accepts for it.
    wider: tuple[str, ...] = ()
    #: True if both databases have `min` and `max` for it.
    is_ordered: bool = True

    def to_json(self, text: str) -> str:
        """Returns a value as a JSON client would send it."""
        if self.name == "JSON":
            return text
        if self.name == "BOOLEAN" or self.name.endswith("[]"):
            return json.dumps(self.parse(text))
        is_number = self.parse in (int, float, Decimal) and text[-1].isdigit()
        return text if is_number else json.dumps(text)


def _integer(name: str, arrow: pyarrow.DataType, *wider: str) -> ColumnType:
    limit = 1 << (arrow.bit_width - 1)
    return ColumnType(name, arrow, int, ("0", "-1", "7", str(limit - 1), str(-limit)), wider)


def _numeric(precision: int, scale: int, *wider: str) -> ColumnType:
    largest = "9" * (precision - scale) + "." + "9" * scale
    samples = ("0", "0.01", "-19.99", largest, f"-{largest}")
    arrow = pyarrow.decimal128(precision, scale)
    return ColumnType(f"NUMERIC({precision}, {scale})", arrow, Decimal, samples, wider)


def _bytes(text: str) -> bytes:
    return bytes.fromhex(text.removeprefix("\\x"))


def _integers(text: str) -> list[int | None]:
    return list(json.loads(f"[{text[1:-1].lower()}]"))


_FLOATS = ("0", "0.5", "-1.25", "16777216", "NaN", "Infinity", "-Infinity")
_TEXTS = (
    "",
    "02134",
    "it's",
    'a "b", c',
    "tab\tand\nline",
    "\\xcafe",
    "NULL",
    " ü€𝄞 ",
    "x" * 70_000,
)
_TIMES = ("1969-12-31 23:59:59.999999", "2024-02-29 12:00:00", "2200-01-01 00:00:00.000001")
_UUIDS = ("00000000-0000-0000-0000-000000000000", "f81d4fae-7dec-11d0-a765-00a0c91e6bf6")
_DOCUMENTS = ("{}", '{"a": [1, null], "b": "ü"}', "[1.5, {}]")

TYPES = {
    column_type.name: column_type
    for column_type in [
        _integer("SMALLINT", pyarrow.int16(), "INTEGER", "BIGINT"),
        _integer("INTEGER", pyarrow.int32(), "BIGINT"),
        _integer("BIGINT", pyarrow.int64(), "NUMERIC(24, 4)"),
        _numeric(12, 2, "NUMERIC(24, 4)"),
        _numeric(24, 4),
        ColumnType("REAL", pyarrow.float32(), float, _FLOATS, ("DOUBLE PRECISION",)),
        ColumnType("DOUBLE PRECISION", pyarrow.float64(), float, (*_FLOATS, "0.1", "1e300")),
        ColumnType("TEXT", pyarrow.string(), str, _TEXTS),
        ColumnType("BOOLEAN", pyarrow.bool_(), json.loads, ("true", "false"), is_ordered=False),
        ColumnType(
            "BYTEA", pyarrow.binary(), _bytes, ("\\x", "\\x00", "\\xcafe"), is_ordered=False
        ),
        ColumnType(
            "DATE", pyarrow.date32(), date.fromisoformat, ("0001-01-01", "1969-12-31", "9999-12-31")
        ),
        ColumnType(
            "TIME", pyarrow.time64("us"), time.fromisoformat, ("00:00:00", "23:59:59.999999")
        ),
        ColumnType("TIMESTAMP", pyarrow.timestamp("us"), datetime.fromisoformat, _TIMES),
        ColumnType(
            "TIMESTAMPTZ",
            pyarrow.timestamp("us", "UTC"),
            datetime.fromisoformat,
            tuple(f"{text}+05:30" for text in _TIMES),
        ),
        ColumnType(
            "INTERVAL", pyarrow.string(), str, ("1 day 02:30:00", "-00:00:00.000001", "3 mons")
        ),
        ColumnType("UUID", pyarrow.string(), str, _UUIDS, ("TEXT",), is_ordered=False),
        ColumnType("JSON", pyarrow.string(), str, _DOCUMENTS, is_ordered=False),
        ColumnType(
            "INTEGER[]",
            pyarrow.list_(pyarrow.int32()),
            _integers,
            ("{}", "{1,NULL,-3}"),
            is_ordered=False,
        ),
    ]
}


def literal(text: str | None) -> str:
    """Returns a SQL literal without a type, which takes that of the column it is assigned to."""
    return "NULL" if text is None else "'" + text.replace("'", "''") + "'"
