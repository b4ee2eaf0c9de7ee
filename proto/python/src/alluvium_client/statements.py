"""The text of statements: binding parameters, and splitting scripts."""

import datetime
import re
import uuid
from collections.abc import Iterator, Sequence
from decimal import Decimal

#: A value that can be a parameter.
Value = (
    None
    | bool
    | int
    | float
    | Decimal
    | str
    | bytes
    | uuid.UUID
    | datetime.date
    | datetime.time
    | datetime.timedelta
    | Sequence["Value"]
)

_TOKEN = re.compile(
    r"""(?P<comment>--[^\n]*|/\*)
      | [eE]'(?:[^'\\]|\\.|'')*' | '[^']*' | "[^"]*"
      | \$(?P<tag>(?:[^\W\d]\w*)?)\$.*?\$(?P=tag)\$
      | (?P<parameter>\$\d+) | \w[\w$]* | .""",
    re.VERBOSE | re.DOTALL,
)
_COMMENT_MARK = re.compile(r"/\*|\*/")
_READS = {"SELECT", "WITH", "VALUES", "TABLE", "EXPLAIN", "SHOW", "DESCRIBE", "AUDIT", "("}


def bind(text: str, values: Sequence[Value]) -> str:
    """Replaces `$1`, `$2`, … by literals, except in strings, quoted names and comments."""
    parts, unused = [], set(range(1, len(values) + 1))
    for kind, token in _tokens(text):
        if kind == "parameter":
            number = int(token[1:])
            if not 1 <= number <= len(values):
                raise ValueError(f"the statement uses {token}, but has {len(values)} parameters")
            unused.discard(number)
            # The spaces keep a literal from joining the token before or after it.
            token = f" {literal(values[number - 1])} "
        parts.append(token)
    if unused:
        raise ValueError(f"the statement does not use its parameter ${min(unused)}")
    return "".join(parts)


def literal(value: Value) -> str:
    """Returns a value as a SQL expression."""
    match value:
        case None:
            return "NULL"
        case bool():
            return "TRUE" if value else "FALSE"
        case int():
            return f"({int(value)})" if value < 0 else str(int(value))
        case float():
            return f"CAST('{float(value)!r}' AS DOUBLE PRECISION)"
        case Decimal() if value.is_finite():
            return f"({value:f})"
        case str():
            return "'" + value.replace("'", "''") + "'"
        case bytes():
            return f"X'{value.hex()}'"
        case uuid.UUID():
            return f"CAST('{value}' AS UUID)"
        case datetime.datetime():
            kind = "TIMESTAMP" if value.utcoffset() is None else "TIMESTAMPTZ"
            return f"CAST('{value.isoformat()}' AS {kind})"
        case datetime.date():
            return f"CAST('{value.isoformat()}' AS DATE)"
        case datetime.time():
            return f"CAST('{value.isoformat()}' AS TIME)"
        case datetime.timedelta():
            return f"CAST('{interval(value)}' AS INTERVAL)"
        case list() | tuple():
            return f"ARRAY[{', '.join(map(literal, value))}]"
    raise TypeError(f"{value!r} cannot be a parameter; convert it to a number or to text")


def interval(value: datetime.timedelta) -> str:
    return f"{value.days} days +{value.seconds}.{value.microseconds:06} seconds"


def split(script: str) -> list[str]:
    """Returns the statements of a script, without comments."""
    statements: list[list[str]] = [[]]
    for kind, token in _tokens(script):
        if token == ";":
            statements.append([])
        else:
            statements[-1].append(" " if kind == "comment" else token)
    return [text for tokens in statements if (text := "".join(tokens).strip())]


def is_read(text: str) -> bool:
    """Returns true for a statement that changes nothing, and so can be repeated."""
    words = (token for kind, token in _tokens(text) if kind != "comment" and not token.isspace())
    first = next(words, "").upper()
    if first == "WITH":
        return not any(word.upper() in {"INSERT", "UPDATE", "DELETE"} for word in words)
    return first in _READS


def _tokens(text: str) -> Iterator[tuple[str | None, str]]:
    start = 0
    while found := _TOKEN.match(text, start):
        end = _comment_end(text, start) if found[0] == "/*" else found.end()
        yield found.lastgroup, text[start:end]
        start = end


def _comment_end(text: str, start: int) -> int:
    depth = 0
    for mark in _COMMENT_MARK.finditer(text, start):
        depth += 1 if mark[0] == "/*" else -1
        if depth == 0:
            return mark.end()
    return len(text)
