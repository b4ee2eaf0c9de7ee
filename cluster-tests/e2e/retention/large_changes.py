"""Updates a row that many rows join to, and adds rows under `lag` over one large key.

A new row may cost twice what it does in a small key. Meanwhile a read of another table may take
three times as long as on the idle node. Each ratio is the median of the rounds.
"""

import argparse
import random
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from statistics import mean, median
from typing import Any

from federation.servers import Node

MAX_ROW_RATIO = 2
MAX_READ_RATIO = 3
BATCH_ROWS = 50_000

SCHEMA = """
CREATE TABLE other (id INT PRIMARY KEY, value INT);
INSERT INTO other VALUES (1, 7);
CREATE TABLE shops (shop INT PRIMARY KEY, name TEXT);
INSERT INTO shops VALUES (1, 'first');
CREATE STREAM orders (id BIGINT, shop INT);
CREATE MATERIALIZED VIEW named AS SELECT id, name FROM orders JOIN shops USING (shop) ORDER BY id
"""
LAG = """CREATE MATERIALIZED VIEW {0}_lag AS
    SELECT place, lag(place) OVER (PARTITION BY sensor ORDER BY place) AS previous
    FROM {0} ORDER BY place"""


@contextmanager
def _reading(node: Node) -> Iterator[list[float]]:
    """Reads the other table in the background, and collects the seconds that each read takes."""
    times: list[float] = []
    stop = threading.Event()

    def read(session: Any) -> float:
        begin = time.perf_counter()
        rows = session.execute("SELECT value FROM other WHERE id = 1", prepare=True).fetchall()
        assert rows == [(7,)], rows
        return time.perf_counter() - begin

    def repeat(session: Any) -> None:
        times.append(read(session))
        while not stop.wait(0.005):
            times.append(read(session))

    with node.connect() as session, ThreadPoolExecutor(1) as pool:
        # The first read prepares the statement, and does not count.
        read(session)
        reader = pool.submit(repeat, session)
        try:
            yield times
        finally:
            stop.set()
        reader.result()


def _load(node: Node, stream: str, values: str, count: int, view: str) -> None:
    for first in range(0, count, BATCH_ROWS):
        numbers = f"generate_series({first}, {min(first + BATCH_ROWS, count) - 1}) g (n)"
        node.sql(f"INSERT INTO {stream} SELECT {values} FROM {numbers}")
    _require(node, f"SELECT count(*) FROM {view}", [(count,)])


def _require(node: Node, query: str, expected: list[Any]) -> None:
    found = node.sql(query)
    assert found == expected, f"{query} returned {found[:3]}, and not {expected}"


def _idle_reads(node: Node, seconds: float) -> list[float]:
    with _reading(node) as reads:
        time.sleep(seconds)
    return reads


def _rename(node: Node, name: str, orders: int) -> list[float]:
    """Renames the shop of all orders. Returns the times of the reads until the view has it."""
    with _reading(node) as reads:
        begin = time.perf_counter()
        node.sql(f"UPDATE shops SET name = '{name}' WHERE shop = 1")
        _require(node, "SELECT name FROM named WHERE id = 0", [(name,)])
        seconds = time.perf_counter() - begin
    _require(node, "SELECT name, count(*) FROM named GROUP BY name", [(name, orders)])
    print(f"an update of {orders:,} joined rows: {seconds:.2f} s", flush=True)
    return reads


def _add_rows(node: Node, stream: str, gaps: list[int]) -> tuple[float, list[float]]:
    """Puts a row into each gap between the even places, and reads it and its successor.

    Returns the mean seconds for a row, and the times of the other table's reads.
    """
    with node.connect() as session, _reading(node) as reads:
        begin = time.perf_counter()
        for gap in gaps:
            place = 2 * gap + 1
            session.execute(f"INSERT INTO {stream} VALUES (1, {place})")
            query = f"SELECT * FROM {stream}_lag WHERE place BETWEEN {place} AND {place + 1}"
            rows = sorted(session.execute(query).fetchall())
            assert rows == [(place, place - 1), (place + 1, place)], f"{query} returned {rows}"
        seconds = time.perf_counter() - begin
    return seconds / len(gaps), reads


def _judge(name: str, times: list[float], baselines: list[float], limit: int) -> bool:
    """Prints the median of the rounds' ratios, and returns whether it is within the limit."""
    ratios = [seconds / baseline for seconds, baseline in zip(times, baselines, strict=True)]
    print(
        f"{name}: {median(times) * 1000:.2f} ms against {median(baselines) * 1000:.2f} ms;"
        f" ratio {median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f}), limit {limit}",
        flush=True,
    )
    return median(ratios) <= limit


def _judge_reads(name: str, rounds: list[list[float]], idle: list[float]) -> bool:
    """A round counts with its mean, because a median would hide a read that stalls."""
    name += f" (the slowest took {max(map(max, rounds)) * 1000:.0f} ms)"
    return _judge(name, [mean(reads) for reads in rounds], idle, MAX_READ_RATIO)


def run(
    joined: int, large: int, small: int, new_rows: int, rounds: int, seconds: float, memory: str
) -> bool:
    """Returns whether all ratios are within their limits. A wrong result ends the run."""
    with Node(f"--memory-bytes={memory}", "--query-timeout=1h") as node:
        for statement in SCHEMA.split(";"):
            node.sql(statement)
        # After a load the node compacts its state, so it is idle only before.
        idle = [mean(_idle_reads(node, seconds)) for _ in range(rounds)]

        gaps = {}
        for stream, count in {"small": small, "large": large}.items():
            node.sql(f"CREATE STREAM {stream} (sensor INT, place BIGINT)")
            node.sql(LAG.format(stream))
            _load(node, stream, "1, 2 * n", count, f"{stream}_lag")
            gaps[stream] = random.Random(1).sample(range(count - 1), rounds * new_rows)
        small_times, large_times, lag_reads = [], [], []
        for number in range(rounds):
            small_time, _ = _add_rows(node, "small", gaps["small"][number::rounds])
            large_time, reads = _add_rows(node, "large", gaps["large"][number::rounds])
            small_times.append(small_time)
            large_times.append(large_time)
            lag_reads.append(reads)
        name = f"a new row among {large:,}, and among {small:,}"
        verdicts = [_judge(name, large_times, small_times, MAX_ROW_RATIO)]
        verdicts.append(_judge_reads("a read beside the new rows", lag_reads, idle))

        _load(node, "orders", "n, 1", joined, "named")
        join_reads = [_rename(node, f"name {number}", joined) for number in range(rounds)]
        verdicts.append(_judge_reads("a read beside the update", join_reads, idle))
    return all(verdicts)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--joined", type=int, default=2_000_000, help="rows that an update changes")
    parser.add_argument("--large", type=int, default=1_000_000, help="rows of the large key")
    parser.add_argument("--small", type=int, default=10_000, help="rows of the small key")
    parser.add_argument("--new-rows", type=int, default=100, help="for each key and round")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--seconds", type=float, default=2, help="of idle reads in each round")
    parser.add_argument("--memory", default="256MB")
    options = parser.parse_args()
    if options.rounds * options.new_rows >= min(options.small, options.large):
        parser.error("each key needs more rows than --rounds times --new-rows")
    if not run(**vars(options)):
        sys.exit("a ratio is above its limit")


if __name__ == "__main__":
    main()
