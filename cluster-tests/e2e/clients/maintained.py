"""The queries of Nexmark or TPC-H as materialized views, beside DuckDB after each round of events.

Usage: maintained.py nexmark|tpch HOST:PORT... of the nodes of a cluster without streams. Each round
reads through the next node. The sources of TPC-H are tables, whose rows are also updated and
deleted. Exits with 0 when all views are equal to DuckDB's results.
"""

import datetime
import pathlib
import random
import re
import sys
import tempfile
from collections.abc import Iterator
from typing import Any

import duckdb
import pyarrow
import pyarrow.parquet

HERE = pathlib.Path(__file__).resolve().parents[1]
sys.path.append(str(HERE / "tpch"))
import tables  # noqa: E402

ROUNDS = 3
TPCH_SCALE = 0.02
NEXMARK_EVENTS = 15_000

TPCH_KEYS = {"partsupp": "ps_partkey, ps_suppkey", "lineitem": "l_orderkey, l_linenumber"}
# `#` stands for the number of the round.
TPCH_CHANGES = [
    "DELETE FROM lineitem WHERE l_orderkey % 23 = #",
    "DELETE FROM orders WHERE o_orderkey % 46 = #",
    "DELETE FROM supplier WHERE s_suppkey % 50 = #",
    "UPDATE lineitem SET l_quantity = l_quantity + 30, l_discount = 0.06 WHERE l_partkey % 17 = #",
    "UPDATE customer SET c_nationkey = (c_nationkey + 1) % 25 WHERE c_custkey % 5 = #",
    "UPDATE partsupp SET ps_supplycost = ps_supplycost + 100 WHERE ps_suppkey % 7 = #",
    "UPDATE part SET p_size = 15 WHERE p_partkey % 11 = #",
]

NEXMARK_STREAMS = {
    "person": "id BIGINT, name TEXT, city TEXT, state TEXT, date_time TIMESTAMP",
    "auction": "id BIGINT, item_name TEXT, seller BIGINT, category BIGINT, expires TIMESTAMP, "
    "date_time TIMESTAMP",
    "bid": "auction BIGINT, bidder BIGINT, price BIGINT, channel TEXT, url TEXT, extra TEXT, "
    "date_time TIMESTAMP",
    "side_input": "key BIGINT, value TEXT, date_time TIMESTAMP",
}


def nexmark_events(rng: random.Random) -> Iterator[tuple[str, tuple[Any, ...]]]:
    """Yields a person, three auctions and 46 bids in every 50 events, as the benchmark does."""
    for number in range(NEXMARK_EVENTS):
        at = datetime.datetime(2026, 3, 1, 23, 59) + datetime.timedelta(milliseconds=10 * number)
        people, auctions = number // 50 + 1, 3 * (number // 50 + 1)
        person = rng.randrange(max(0, people - 40), people + 2)
        if number < 100:
            yield "side_input", (number, f"value {number}", at)
        if number % 50 == 0:
            state = rng.choice(["OR", "ID", "CA", "WA", "AZ"])
            yield "person", (people - 1, f"name {people}", f"city {people % 9}", state, at)
        elif number % 50 < 4:
            expires = at + datetime.timedelta(seconds=rng.randrange(1, 12))
            item = auctions - number % 50
            yield "auction", (item, f"item {item}", person, rng.randrange(10, 15), expires, at)
        else:
            auction = rng.randrange(max(0, auctions - 30), auctions + 2)
            channel = rng.choice(["Apple", "Google", "Facebook", "Baidu", "one", "other"])
            url = f"https://example.com/{number % 3}/{number % 5}/{number % 7}/item.htm?query=1"
            url += rng.choice(["", f"&channel_id={number % 11}"])
            price, extra = int(100 * 10 ** (6 * rng.random())), "".join(rng.choices("abc", k=9))
            yield "bid", (auction, person, price, channel, url, extra, at)


def nexmark() -> tuple[list[str], dict[str, Any], list[str]]:
    """Returns the statements that create the streams, their rows, and the queries."""
    events, data = list(nexmark_events(random.Random(32))), {}
    for name, columns in NEXMARK_STREAMS.items():
        names = [column.split()[0] for column in columns.split(", ")]
        rows = [dict(zip(names, row, strict=True)) for stream, row in events if stream == name]
        data[name] = pyarrow.Table.from_pylist(rows)
    options = "WITH (partitions = 3, event_time = 'date_time')"
    streams = [f"CREATE STREAM {name} ({of}) {options}" for name, of in NEXMARK_STREAMS.items()]
    queries = (HERE / "nexmark/queries.sql").read_text().split(";\n")[:-1]
    assert len(queries) == 23, len(queries)
    return streams, data, queries


def tpch(scale: float = TPCH_SCALE) -> tuple[list[str], dict[str, Any], list[str]]:
    """Like `nexmark`."""
    data = {}
    with tempfile.TemporaryDirectory() as folder:
        tables.generate(scale, folder)
        for name in tables.NAMES:
            with pyarrow.parquet.ParquetFile(f"{folder}/{name}.parquet") as file:
                data[name] = tables.batches(file).read_all()
    queries = tables.statements("questions.sql")
    assert len(queries) == 22, len(queries)
    return [as_table(it) for it in tables.statements("streams.sql")], data, queries


def as_table(stream: str) -> str:
    """Adds a primary key to the definition of a stream: by default its first column."""
    name, first = re.findall(r"CREATE STREAM (\w+) \(\s*(\w+)", stream)[0]
    key = f", PRIMARY KEY ({TPCH_KEYS.get(name, first)}))"
    return re.sub(r"\n\)( PARTITION BY \S+)?", key, stream.replace("CREATE STREAM", "CREATE TABLE"))


def ask(address: str, sql: str) -> list[tuple[Any, ...]]:
    """Runs a statement on a node."""
    with tables.connect(address) as node, node.cursor() as cursor:
        cursor.execute(sql)
        return list(tables.rows(cursor.fetch_arrow_table()))


def append(address: str, reference: Any, data: dict[str, Any], number: int) -> None:
    """Gives both systems a random share of each stream, so that partners arrive in any order."""
    with tables.connect(address) as node, node.cursor() as cursor:
        for name, rows in data.items():
            order = random.Random(name).sample(range(len(rows)), len(rows))
            share = rows.take(order[number::ROUNDS])
            cursor.adbc_ingest(name, share.to_reader(tables.BATCH_ROWS), mode="append")
            reference.register("share", share)
            reference.execute(f"CREATE TABLE IF NOT EXISTS {name} AS FROM share LIMIT 0")
            reference.execute(f"INSERT INTO {name} FROM share")


def in_order(rows: list[tuple[Any, ...]]) -> list[tuple[Any, ...]]:
    """Sorts rows in which any value may be null."""
    return sorted(rows, key=lambda row: [(it is None, 0 if it is None else it) for it in row])


def main() -> None:
    """Runs the rounds, and prints each difference."""
    streams, data, queries = {"nexmark": nexmark, "tpch": tpch}[sys.argv[1]]()
    nodes, reference, differences = sys.argv[2:], duckdb.connect(), 0
    reference.execute("CREATE MACRO tumble(ts, size) AS time_bucket(size, ts)")
    for statement in streams:
        ask(nodes[0], statement)
    for number in range(ROUNDS):
        append(nodes[0], reference, data, number)
        for change in TPCH_CHANGES if sys.argv[1] == "tpch" else []:
            ask(nodes[-1], change.replace("#", str(number)))
            reference.execute(change.replace("#", str(number)))
        for index, query in enumerate(queries):
            texts = query.split("-- DuckDB\n")
            if number == 0:
                ask(nodes[0], f"CREATE MATERIALIZED VIEW v{index} AS\n{texts[0]}")
            ours = in_order(ask(nodes[(number + 1) % len(nodes)], f"SELECT * FROM v{index}"))
            theirs = in_order(reference.execute(texts[-1]).fetchall())
            difference = tables.difference(ours, theirs)
            if number == ROUNDS - 1 and not theirs:
                difference = "the result is empty, so it shows nothing"
            print(f"round {number}, v{index}: {difference or f'{len(ours)} rows'}", flush=True)
            differences += difference is not None
    sys.exit(1 if differences else 0)


if __name__ == "__main__":
    main()
