"""The result of a statement, and when two results are the same.

PostgreSQL's type of a column decides. Numbers and JSON are compared by value, and all else by text.
"""

import json
import math
import re
import struct
from collections import Counter
from collections.abc import Hashable
from dataclasses import dataclass
from decimal import Decimal

from .tree import Node

Row = tuple[str | None, ...]

REAL, DOUBLE, NUMERIC, INTERVAL, JSONB = 700, 701, 1700, 1186, 3802
NUMBERS = {20, 21, 23, REAL, DOUBLE, NUMERIC}
# For values of the kind `approx`. A sum of `real` values has only about seven digits.
TOLERANCE, REAL_TOLERANCE = 1e-9, 1e-5
SECONDS = {"year": 360 * 86_400, "mon": 30 * 86_400, "day": 86_400}


@dataclass(frozen=True)
class Rows:
    """The type OID of each column, and the rows."""

    types: list[int]
    rows: list[Row]
    tag: str | None = None


@dataclass(frozen=True)
class Failure:
    """An error that the server reported."""

    state: str
    message: str


Result = Rows | Failure


def unmatched(query: Node, ours: Rows, theirs: Rows) -> tuple[list[Row], list[Row]]:
    """Returns the rows that only we have, and those that only PostgreSQL has."""
    if len(ours.types) != len(theirs.types):
        return ours.rows or [()], theirs.rows
    # Where values are grouped or ranked, any of several equal intervals may be shown.
    by_length = query.kind != "projection" or bool(re.search("greatest|least", query.sql()))

    def key(row: Row) -> tuple[Hashable, ...]:
        return tuple(_value(*cell, by_length) for cell in zip(row, theirs.types, strict=True))

    if query.kind == "ordered":
        is_same = list(map(key, ours.rows)) == list(map(key, theirs.rows))
        return ([], []) if is_same else (ours.rows, theirs.rows)
    if Counter(map(key, ours.rows)) == Counter(map(key, theirs.rows)):
        return [], []
    is_approximate = query.contains("approx")

    def matches(left: tuple[Hashable, ...], right: tuple[Hashable, ...]) -> bool:
        cells = zip(left, right, theirs.types, strict=True)
        return all(a == b or (is_approximate and _is_close(a, b, oid)) for a, b, oid in cells)

    extra, missing = [], [(key(row), row) for row in theirs.rows]
    for row in ours.rows:
        ours_key = key(row)
        match = next((it for it in missing if matches(ours_key, it[0])), None)
        if match is None:
            extra.append(row)
        else:
            missing.remove(match)
    return extra, [row for _, row in missing]


def _value(text: str | None, oid: int, by_length: bool) -> Hashable:
    if text is None or text == "NaN":
        return text
    try:
        if oid == REAL:
            return float(struct.unpack("f", struct.pack("f", float(text)))[0])
        if oid in NUMBERS:
            return float(text) if oid == DOUBLE else Decimal(text)
        if oid == JSONB:
            return json.dumps(json.loads(text), sort_keys=True)
    except (ArithmeticError, ValueError):
        return ("malformed", text)
    return _length(text) if oid == INTERVAL and by_length else text


def _length(interval: str) -> Hashable:
    """Returns the seconds of an interval as PostgreSQL counts them in comparisons."""
    units = re.findall(r"([-+]?\d+) (year|mon|day)", interval)
    clock = re.search(r"(-?)(\d+):(\d+):([\d.]+)$", interval)
    seconds = Decimal(sum(int(count) * SECONDS[unit] for count, unit in units))
    if clock:
        sign, hours, minutes, rest = clock.groups()
        seconds += (int(hours) * 3_600 + int(minutes) * 60 + Decimal(rest)) * (-1 if sign else 1)
    return seconds if units or clock else interval


def _is_close(ours: Hashable, theirs: Hashable, oid: int) -> bool:
    if not (isinstance(ours, Decimal | float) and isinstance(theirs, Decimal | float)):
        return False
    tolerance = REAL_TOLERANCE if oid == REAL else TOLERANCE
    is_fraction = oid in (REAL, DOUBLE, NUMERIC)
    return is_fraction and math.isclose(ours, theirs, rel_tol=tolerance, abs_tol=TOLERANCE)
