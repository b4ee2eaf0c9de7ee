"""Measures what change logs, idle views and subscribers cost. Prints Markdown tables."""

import argparse
import os
import statistics
import time
from collections.abc import Iterator
from contextlib import ExitStack
from typing import Any

import alluvium_client
import duckdb
from peers.local_nodes import REPETITIONS, Node, cluster, head, median, row, seconds

JOIN = "SELECT name, max(score) AS score FROM plays JOIN players USING (player) GROUP BY name"
KINDS = {"without a log": "dataflow = true", "with a log": "history = '1 hour'"}
IDLE_SECONDS = 5
EVENTS = 200_000
SUBSCRIBERS = 10_000


def _start(stack: ExitStack, players: int, *flags: str) -> Node:
    [node] = stack.enter_context(cluster(os.environ["ALLUVIUM_BIN"], 1, *flags))
    node.sql("CREATE STREAM players (player BIGINT, name TEXT)")
    node.sql("CREATE STREAM plays (player BIGINT, score BIGINT)")
    node.sql(f"INSERT INTO players SELECT n, 'p' || n FROM generate_series(1, {players}) g (n)")
    return node


def _play(node: Node, changes: Iterator[tuple[Any, ...]]) -> None:
    node.session.execute("INSERT INTO plays VALUES (7, %s)", [time.time_ns()])
    while next(changes)[0] != "upsert":
        pass


def _freshness_ms(node: Node, changes: Iterator[tuple[Any, ...]]) -> float:
    return 1e3 * statistics.median(seconds(_play, node, changes) for _ in range(200))


def freshness() -> None:
    """The time from the start of an append until a subscriber has it."""
    head("a join and a top 10", "to a subscriber, ms")
    for kind, options in KINDS.items():
        with ExitStack() as stack:
            node = _start(stack, 100_000)
            top = f"{JOIN} ORDER BY score DESC LIMIT 10"
            node.sql(f"CREATE MATERIALIZED VIEW v WITH ({options}) AS {top}")
            changes = node.connect().cursor().stream("SUBSCRIBE TO v FROM SNAPSHOT")
            stack.callback(changes.close)
            row(kind, median(_freshness_ms, node, changes))


def _cpu_percent(node: Node, duration: float) -> float:
    before = node.cpu_seconds()
    time.sleep(duration)
    return 100 * (node.cpu_seconds() - before) / duration


def idle() -> None:
    """The cost of views without events."""
    head("1,000 idle joins in 1 GB", "% of a core", "peak memory, MiB")
    for kind, options in KINDS.items():
        with ExitStack() as stack:
            node = _start(stack, 10, "--memory-bytes=1GB")
            for number in range(1000):
                node.sql(f"CREATE MATERIALIZED VIEW v{number} WITH ({options}) AS {JOIN}")
            with alluvium_client.Client(node.server.client) as client:
                for number in range(1000):
                    with client.subscribe(f"v{number}") as changes:
                        next(changes)
            row(kind, median(_cpu_percent, node, IDLE_SECONDS), node.peak_mib())


def _ingest_cpu_seconds(node: Node, players: int) -> float:
    columns = f"(1 + hash(n) % {players})::BIGINT AS player, n + {time.time_ns()} AS score"
    plays = duckdb.sql(f"SELECT {columns} FROM range({EVENTS}) t (n)").to_arrow_table()
    before = node.cpu_seconds()
    node.load({"plays": plays})
    node.sql("TABLE v LIMIT 1")
    # The log and the subscribers get the changes after the view has them.
    for _ in range(100):
        if _cpu_percent(node, 0.5) < 20:
            break
    return node.cpu_seconds() - before


def subscribers() -> None:
    """Ingest through a join of 200,000 players, of whom 10,000 have a subscriber."""
    players = 200_000
    head("10,000 subscribers with a key", "CPU time of ingest, against that without them")
    for kind, options in KINDS.items():
        with ExitStack() as stack:
            nodes = [_start(stack, players, f"--connection-calls={SUBSCRIBERS}") for _ in range(2)]
            for node in nodes:
                node.sql(f"CREATE MATERIALIZED VIEW v WITH ({options}) AS {JOIN}")
                node.sql("TABLE v")
            client = stack.enter_context(alluvium_client.Client(nodes[0].server.client))
            for player in range(1, SUBSCRIBERS + 1):
                next(stack.enter_context(client.subscribe("v", f"name = 'p{player}'")))
            rounds = range(REPETITIONS)
            times = [[_ingest_cpu_seconds(it, players) for it in nodes] for _ in rounds]
            row(kind, statistics.median(followed / alone for followed, alone in times))


def main() -> None:
    parts = {part.__name__: part for part in (freshness, idle, subscribers)}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--parts", nargs="+", choices=parts, default=list(parts))
    for name in parser.parse_args().parts:
        parts[name]()


if __name__ == "__main__":
    main()
