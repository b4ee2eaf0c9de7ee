"""The tables that the statements read, and the awkward values in them.

All tables have the same columns. `t` and `u` hold values on which most operations succeed, `x`
holds the extremes of each type, and `e` is empty.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from random import Random

ROWS = {"t": 16, "u": 6, "x": 8, "e": 0}
NULL_SHARE = 0.2

# Half-hour offsets, a change of half an hour, and a change at midnight.
ZONES = [
    "UTC",
    "America/New_York",
    "Europe/Berlin",
    "Asia/Kolkata",
    "Australia/Lord_Howe",
    "America/Sao_Paulo",
]


@dataclass(frozen=True)
class Column:
    """A column, and the values of its rows, each list joined by semicolons."""

    name: str
    kind: str
    type: str
    usual: str
    extreme: str = ""

    def values(self, with_extremes: bool) -> list[str]:
        return (self.extreme if with_extremes and self.extreme else self.usual).split(";")

    def literal(self, value: str | None) -> str:
        return f"NULL::{self.type}" if value is None else f"{quoted(value)}::{self.type}"


COLUMNS = [
    Column("k", "small", "int", "0;1;1;2;2;3;-1"),
    Column("i2", "int", "smallint", "0;1;-1;2;7;-7;100", "32767;-32768;-1;0;182"),
    Column("i4", "int", "int", "0;1;-1;2;3;10;-15;1000", "2147483647;-2147483648;-1;100000"),
    Column(
        "i8",
        "int",
        "bigint",
        "0;1;-2;3;10;255;-100000;3000000000",
        "9223372036854775807;-9223372036854775808;9007199254740993;-1",
    ),
    Column(
        "n2",
        "numeric",
        "numeric(12,2)",
        "0;1;0.5;-0.5;1.5;2.5;-2.5;0.01;19.99;1234567.89",
        "9999999999.99;-9999999999.99;0.01;2147483647.5",
    ),
    Column(
        "n6",
        "numeric",
        "numeric(20,6)",
        "0;1;0.1;-0.000001;0.333333;2.675;-10;1000.0005",
        "99999999999999.999999;-99999999999999.999999;0.000001",
    ),
    Column("f4", "float", "real", "0;-0;1;0.5;-2.5;1.25;1024;NaN", "3e38;1e-37;0.1;16777216"),
    Column(
        "f8",
        "float",
        "float8",
        "0;-0;1;0.5;1.5;2.5;-2.5;0.1;1000.25;NaN;Infinity",
        "1.7e308;-1.7e308;1e-300;-Infinity;NaN;9007199254740992;1e19",
    ),
    Column(
        "s",
        "text",
        "text",
        ";a;A;ab;abc;a b; pad ;a,b,,c;é;Zoë;日本語;50%;a_b;12;it's;longer than twelve bytes",
        ";😀 x;a\\b;NULL;-0;1e3; 7 ;true;2024-02-30;ÀÉ",
    ),
    Column("b", "bool", "boolean", "true;false"),
    Column(
        "d",
        "date",
        "date",
        "2024-01-31;2024-02-29;2024-03-10;2023-12-31;2021-01-03;1969-12-31;2017-10-15;2000-01-01",
        "0001-01-01;9999-12-31;1582-10-10;1677-01-01;2262-12-31",
    ),
    Column(
        "ts",
        "timestamp",
        "timestamp",
        "2024-03-10 02:30:00;2024-11-03 01:30:00;2024-03-31 02:30:00;2024-10-27 02:30:00;"
        "2024-01-31 00:00:00;2024-02-29 12:00:00.5;1969-12-31 23:59:59.999999;2021-01-03 13:05:09",
        "0001-01-01 00:00:00;9999-12-31 23:59:59.999999;1600-02-29 06:00:00;2300-07-01 12:00:00",
    ),
    Column(
        "tz",
        "timestamptz",
        "timestamptz",
        "2024-03-10 06:59:59+00;2024-03-10 07:00:00+00;2024-11-03 05:30:00+00;"
        "2024-11-03 06:30:00+00;2024-03-30 23:30:00+00;2024-10-27 01:30:00+00;"
        "2024-04-06 15:15:00+00;2017-10-15 12:00:00+00;1969-12-31 23:59:59.25+00",
        "0001-01-02 00:00:00+00;9999-12-30 23:59:59+00;1850-06-01 12:00:00+00;"
        "2300-07-01 12:00:00+00",
    ),
    Column(
        "iv",
        "interval",
        "interval",
        "0 seconds;1 day;24 hours;36 hours;1 month;30 days;-1 day;90 minutes;1 year 2 months;"
        "1 day -1 hours;0.5 seconds",
        "1000 years;-100000 days;1000000 hours;0.000001 seconds",
    ),
    Column("ia", "ints", "int[]", "{};{1};{1,2,3};{3,1,1};{1,NULL};{NULL};{-1,0}"),
    Column("sa", "texts", "text[]", '{};{a};{a,ab,é};{"",NULL};{"a b",A,A}'),
    Column(
        "j",
        "json",
        "jsonb",
        '{};[];null;7;"a";[1, 2, [3]];["a", null];{"b":"x","a":1};{ "a":null };'
        '{"a": {"b": [1, 2.5]}, "b": true};{"a": "é", "b": [{"a": 1}]}',
    ),
]


# The parameters of the last two are compared with columns that their arguments name too.
FUNCTIONS = [
    "clamped(value bigint, most bigint) RETURNS bigint RETURN greatest(0, least(value, most))",
    "label(text, bigint DEFAULT 7) RETURNS text STRICT RETURN concat($1, ':', $2)",
    "namesakes(wanted bigint) RETURNS bigint RETURN (SELECT count(*) FROM u a WHERE k = wanted)",
    "partners(wanted bigint) RETURNS TABLE (id int, s text) LANGUAGE sql "
    "AS 'SELECT a.id, a.s FROM u a WHERE a.k = wanted'",
]


def quoted(text: str) -> str:
    return "'" + text.replace("'", "''") + "'"


def definitions(are_streams: bool) -> Iterator[str]:
    """Yields the statements that create the tables and functions."""
    columns = ", ".join(f"{column.name} {column.type}" for column in COLUMNS)
    for table in ROWS:
        body = f"{table} (id int NOT NULL, {columns})"
        if are_streams:
            yield f"CREATE STREAM {body} PARTITION BY (id) WITH (partitions = 2)"
        else:
            yield f"CREATE TABLE {body}"
    yield from (f"CREATE FUNCTION {function}" for function in FUNCTIONS)


def inserts(random: Random) -> Iterator[str]:
    """Yields the statements that fill the tables."""
    for table, count in ROWS.items():
        columns = [_cells(random, column, count, table == "x") for column in COLUMNS]
        rows = [f"({id}, {', '.join(row)})" for id, row in enumerate(zip(*columns, strict=True))]
        if rows:
            yield f"INSERT INTO {table} VALUES {', '.join(rows)}"


def _cells(random: Random, column: Column, count: int, with_extremes: bool) -> list[str]:
    """Uses every value before it repeats one."""
    values = column.values(with_extremes)
    random.shuffle(values)
    nulls = round(count * NULL_SHARE)
    cells = ["NULL"] * nulls + [quoted(values[at % len(values)]) for at in range(count - nulls)]
    random.shuffle(cells)
    return cells
