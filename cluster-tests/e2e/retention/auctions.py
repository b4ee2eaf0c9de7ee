"""Nexmark's events and views of them, on a cluster and in a copy that DuckDB keeps.

An event is a function of its number, so both systems generate it with the same statement.
"""

import time
from collections import Counter
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Any

import duckdb
from federation.servers import Node, once_available

LONG_SECONDS = 3600
NEXMARK = Path(__file__).parents[1] / "nexmark" / "queries.sql"

# The columns of each stream, which events `n` it gets, and their values. Of 50 events, one is a
# person, three are auctions and 46 are bids, as in Nexmark. The quotes are extra.
STREAMS = {
    "person": ("id BIGINT, name TEXT", "n % 50 = 0", "n / 50, 'name ' || n % 997"),
    "auction": ("seller BIGINT", "n % 50 BETWEEN 1 AND 3", "n / 50 - n * 7 % 41"),
    "bid": (
        "auction BIGINT, bidder BIGINT, price BIGINT, currency BIGINT, extra TEXT",
        "n % 50 > 3",
        "n / 50 * 3 - n * n % 101, n / 50 - n % 997, n * 7919 % 1000003, n % 23, 'bid ' || n",
    ),
    "quote": ("currency BIGINT, rate BIGINT", "n % 100 = 0", "n % 23, n * 31 % 1009"),
}

# The views that drop their old rows, and the column with the time of a row.
WINDOWED = {"q5": "start", "q7": "date_time", "q8": "start"}
VIEWS = [*WINDOWED, "now_filter", "system_time_join", "asof_join"]

RECENT = """SELECT auction, count(*) AS bids FROM bid
    WHERE date_time > now() - INTERVAL '{} seconds' GROUP BY auction"""
# These totals have a fixed size, and still depend on every bid of the run.
TOTALS = """SELECT b.currency, count(*) AS bids, sum(b.price * r.rate)::BIGINT AS total
    FROM bid b {} GROUP BY b.currency"""
# Each join in our words and in DuckDB's.
JOINS = {
    "system_time_join": (
        "JOIN rates FOR SYSTEM_TIME AS OF b._appended_at r ON b.currency = r.currency",
        "ASOF JOIN past_rates r ON b.currency = r.currency AND b.date_time > r.since",
    ),
    "asof_join": (
        "ASOF JOIN quote r MATCH_CONDITION (b.date_time >= r.date_time) ON b.currency = r.currency",
        "ASOF LEFT JOIN quote r ON b.currency = r.currency AND b.date_time >= r.date_time",
    ),
}


def now_micros() -> int:
    return time.time_ns() // 1000


def _nexmark(name: str) -> tuple[str, str]:
    """Returns a query in our words and in DuckDB's."""
    text = NEXMARK.read_text().split(f"-- {name}:")[1].split("\n", 1)[1]
    versions = text.split(";")[0].split("-- DuckDB")
    return versions[0], versions[-1]


def _plain(value: Any) -> Any:
    """Removes the zone of a time, because the copy has none."""
    has_zone = isinstance(value, datetime) and value.tzinfo is not None
    return value.astimezone(UTC).replace(tzinfo=None) if has_zone else value


def _read(node: Node, query: str) -> list[tuple[Any, ...]]:
    """A read may fail while a node gets its copy, but the first that succeeds must be right."""
    rows = once_available(partial(node.sql, query), LONG_SECONDS)
    return [tuple(map(_plain, row)) for row in rows]


def _require_equal(view: str, found: list[Any], expected: list[Any]) -> None:
    missing = list((Counter(expected) - Counter(found)).elements())
    extra = list((Counter(found) - Counter(expected)).elements())
    assert not missing and not extra, (
        f"{view} lacks {len(missing)} of {len(expected)} rows, such as {missing[:3]},"
        f" and has {len(extra)} others, such as {extra[:3]}"
    )


class Auctions:
    """Writes to a cluster and to the copy, and compares the two."""

    def __init__(self, folder: str, views: list[str], retention: int) -> None:
        self.views = views
        self.retention = retention
        self.events = 0
        #: No event is later than this time, in microseconds.
        self.newest = now_micros()
        self.copy = duckdb.connect(f"{folder}/copy.duckdb", config={"memory_limit": "2GB"})
        self.copy.execute("SET integer_division = true")
        self.copy.execute("CREATE MACRO to_timestamp_micros(n) AS make_timestamp(n::BIGINT)")
        self.copy.execute("CREATE MACRO tumble(moment, width) AS time_bucket(width, moment)")
        self.copy.execute("CREATE TABLE past_rates (currency BIGINT, rate BIGINT, since TIMESTAMP)")

    def create(self, node: Node) -> None:
        period = f"'{self.retention} seconds'"
        for name, (columns, _, _) in STREAMS.items():
            definition = f"{name} ({columns}, date_time TIMESTAMP)"
            options = f"event_time = 'date_time', retention = {period}"
            node.sql(f"CREATE STREAM {definition} WITH ({options})")
            self.copy.execute(f"CREATE TABLE {definition}")
        rates = "CREATE TABLE rates (currency BIGINT PRIMARY KEY, rate BIGINT)"
        node.sql(f"{rates} WITH (history = {period})")
        self.copy.execute(rates)
        self._write(node, "INSERT INTO rates SELECT n, n FROM generate_series(0, 22) g (n)")

        for view in self.views:
            _, notices = node.noticed(f"CREATE MATERIALIZED VIEW {view} {self._definition(view)}")
            for notice in notices.splitlines():
                print(f"{view}: {notice}", flush=True)
        self.newest = now_micros()

    def _definition(self, view: str) -> str:
        final = "final_after = '5 seconds'"
        if view in WINDOWED:
            return f"WITH ({final}, retention = '{self.retention} seconds') AS {_nexmark(view)[0]}"
        if view == "now_filter":
            return "AS " + RECENT.format(self.retention)
        options = f"WITH ({final})" if view == "asof_join" else ""
        return f"{options} AS {TOTALS.format(JOINS[view][0])}"

    def _write(self, node: Node, statement: str) -> None:
        node.sql(statement)
        self.copy.execute(statement)

    def append(self, node: Node, count: int, end: int) -> None:
        """Changes the rates, and appends events whose times reach from the newest to `end`."""
        # The reads fix the order of the change among the bids.
        self.await_views(node)
        self._write(node, "UPDATE rates SET rate = (rate * 17 + 1) % 1009")
        since = f"to_timestamp_micros({self.newest})"
        self.copy.execute(f"INSERT INTO past_rates SELECT *, {since} FROM rates")
        if "system_time_join" in self.views:
            _read(node, "TABLE system_time_join")

        step = max(1, (end - self.newest) // count)
        at = f"to_timestamp_micros({self.newest} + (n - {self.events} + 1) * {step})"
        numbers = f"generate_series({self.events}, {self.events + count - 1}) g (n)"
        for name, (_, condition, values) in STREAMS.items():
            rows = f"SELECT {values}, {at} FROM {numbers} WHERE {condition} ORDER BY n"
            self._write(node, f"INSERT INTO {name} {rows}")
        self.events += count
        self.newest += count * step

    def await_views(self, node: Node) -> None:
        """Returns when the views of a node have all events."""
        _read(node, " UNION ALL ".join(f"(SELECT 1 FROM {view} LIMIT 1)" for view in self.views))

    def compare(self, nodes: list[Node]) -> dict[str, int]:
        """Requires DuckDB's results of every node, and returns the number of rows of each view."""
        counts = {}
        # This view comes first, because it empties as time passes.
        if "now_filter" in self.views:
            counts["now_filter"] = min(self._compare_now_filter(node) for node in nodes)
        for view in self.views:
            if view in WINDOWED:
                # The view may have dropped any older row.
                oldest = f"to_timestamp_micros({self.newest - self.retention * 1_000_000})"
                kept = f"WHERE {WINDOWED[view]} > {oldest}"
                query = f"SELECT * FROM ({_nexmark(view)[1]}) q {kept}"
                counts[view] = self._compare(nodes, f"{view} {kept}", query)
            elif view in JOINS:
                counts[view] = self._compare(nodes, view, TOTALS.format(JOINS[view][1]))
        return counts

    def _compare(self, nodes: list[Node], source: str, query: str) -> int:
        expected = self.copy.execute(query).fetchall()
        for node in nodes:
            _require_equal(source, _read(node, f"SELECT * FROM {source}"), expected)
        return len(expected)

    def _compare_now_filter(self, node: Node) -> int:
        """The view must be right for one instant between the request and its response."""
        requested = now_micros()
        rows = _read(node, "TABLE now_filter")
        least = self._recent_bids(now_micros())
        most = self._recent_bids(requested)
        count = sum(bids for _, bids in rows)
        assert least <= count <= most, f"now_filter has {count} bids, and not {least} to {most}"
        # No two bids have the same time, so their number says which they are.
        newest = f"SELECT auction FROM bid ORDER BY date_time DESC LIMIT {count}"
        query = f"SELECT auction, count(*) FROM ({newest}) GROUP BY auction"
        _require_equal("now_filter", rows, self.copy.execute(query).fetchall())
        return len(rows)

    def _recent_bids(self, now: int) -> int:
        oldest = f"to_timestamp_micros({now - self.retention * 1_000_000})"
        query = f"SELECT count(*) FROM bid WHERE date_time > {oldest}"
        [(count,)] = self.copy.execute(query).fetchall()
        return int(count)
