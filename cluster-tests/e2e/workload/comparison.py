"""Compares rows by value and in any order."""

import json
import math
from collections import Counter
from collections.abc import Iterable, Sequence
from datetime import UTC, datetime
from decimal import Decimal
from typing import Any

ROWS_SHOWN = 5
ROW_LENGTH_SHOWN = 400


class Difference(Exception):
    """The cluster has done something else than the model."""


def _comparable(value: Any) -> Any:
    """Returns a hashable value. Python already compares integers, decimals and floats by value."""
    if isinstance(value, float) and math.isnan(value):
        return Decimal, "NaN"
    if isinstance(value, dict | list):
        return list, json.dumps(value, sort_keys=True)
    if isinstance(value, datetime) and value.tzinfo is not None:
        return value.astimezone(UTC)
    return value


def as_multiset(rows: Iterable[Sequence[Any]]) -> Counter[tuple[Any, ...]]:
    return Counter(tuple(map(_comparable, row)) for row in rows)


def require_equal(
    subject: str, found: Iterable[Sequence[Any]], expected: Iterable[Sequence[Any]]
) -> None:
    ours = as_multiset(found)
    theirs = as_multiset(expected)
    if ours == theirs:
        return
    lines = [f"{subject}: {ours.total()} rows, and the model has {theirs.total()}"]
    for label, rows in [("only here", ours - theirs), ("only in the model", theirs - ours)]:
        shown = list(rows.elements())[:ROWS_SHOWN]
        lines += [f"  {label}: {repr(row)[:ROW_LENGTH_SHOWN]}" for row in shown]
    raise Difference("\n".join(lines))
