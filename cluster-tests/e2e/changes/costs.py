"""Measures what change logs, idle views, subscribers and rankings cost. Prints Markdown tables.

If `ALLUVIUM_OLD_BIN` names a released binary, that is measured in the same run.
"""

import argparse
import itertools
import os
import statistics
import time
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from typing import Any

import alluvium_client
import duckdb
from federation.servers import once_available, until, until_redundant
from peers.local_nodes import REPETITIONS, Node, cluster, head, median, row, seconds

JOIN = "SELECT name, max(score) AS score FROM plays JOIN players USING (player) GROUP BY name"
FOLD = "SELECT player, max(score) AS score FROM plays GROUP BY player"
#: A binary and its flags. A view gets a change log from its first subscriber, from version 11 on.
KINDS = {
    "without a log": (os.environ["ALLUVIUM_BIN"], "--hold-cluster-version=10"),
    "with a log": (os.environ["ALLUVIUM_BIN"],),
    **({"released": (os.environ["ALLUVIUM_OLD_BIN"],)} if "ALLUVIUM_OLD_BIN" in os.environ else {}),
}
IDLE_SECONDS = 5
EVENTS = 200_000
SUBSCRIBERS = 10_000


def _start(stack: ExitStack, kind: str, players: int, *flags: str) -> Node:
    binary, *own = KINDS[kind]
    [node] = stack.enter_context(cluster(binary, 1, *own, *flags))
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
    head("to a subscriber, ms", "a join and a top 10", "a fold")
    for kind in KINDS:
        times = []
        for query in (f"{JOIN} ORDER BY score DESC LIMIT 10", FOLD):
            with ExitStack() as stack:
                node = _start(stack, kind, 100_000)
                node.sql(f"CREATE MATERIALIZED VIEW v AS {query}")
                changes = node.connect().cursor().stream("SUBSCRIBE TO v FROM SNAPSHOT")
                stack.callback(changes.close)
                times.append(median(_freshness_ms, node, changes))
        row(kind, *times)


def _cpu_percent(node: Node, duration: float) -> float:
    before = node.cpu_seconds()
    time.sleep(duration)
    return 100 * (node.cpu_seconds() - before) / duration


def idle() -> None:
    """The cost of views without events."""
    head("1,000 idle joins in 1 GB", "% of a core", "peak memory, MiB")
    for kind in KINDS:
        with ExitStack() as stack:
            node = _start(stack, kind, 10, "--memory-bytes=1GB")
            for number in range(1000):
                node.sql(f"CREATE MATERIALIZED VIEW v{number} AS {JOIN}")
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
    # The release scans the whole view for each new subscriber.
    for kind in [kind for kind in KINDS if kind != "released"]:
        options = "WITH (history = '1 hour')" if kind == "with a log" else ""
        with ExitStack() as stack:
            nodes = [
                _start(stack, kind, players, f"--connection-calls={SUBSCRIBERS}") for _ in range(2)
            ]
            for node in nodes:
                node.sql(f"CREATE MATERIALIZED VIEW v {options} AS {JOIN}")
                node.sql("TABLE v")
            client = stack.enter_context(alluvium_client.Client(nodes[0].server.client))
            for player in range(1, SUBSCRIBERS + 1):
                next(stack.enter_context(client.subscribe("v", f"name = 'p{player}'")))
            rounds = range(REPETITIONS)
            times = [[_ingest_cpu_seconds(it, players) for it in nodes] for _ in rounds]
            row(kind, statistics.median(followed / alone for followed, alone in times))


def _read_ms(node: Node, query: str) -> float:
    node.session.execute("INSERT INTO plays VALUES (7, %s)", [time.time_ns()])
    return 1e3 * seconds(node.sql, query)


def rankings() -> None:
    """Reads of rankings over a fold, each after a new event, once the node has become quiet."""
    head("rankings", "groups", "a top 10, ms", "one rank, ms", "CPU time of the load, s")
    for kind, groups in itertools.product(list(KINDS)[1:], (50_000, 1_000_000)):
        with ExitStack() as stack:
            node = _start(stack, kind, 1)
            create = "CREATE MATERIALIZED VIEW"
            node.sql(f"{create} v AS {FOLD}")
            node.sql(f"{create} best AS SELECT * FROM v ORDER BY score DESC LIMIT 10")
            node.sql(f"{create} places AS SELECT *, rank() OVER (ORDER BY score DESC) FROM v")
            node.sql(f"INSERT INTO plays SELECT n, n * 31 FROM generate_series(1, {groups}) g (n)")
            queries = ["SELECT * FROM best", "SELECT * FROM places WHERE player = 4711"]
            for query in queries:
                node.sql(query)
            until(partial(_is_quiet, node), 300)
            load = node.cpu_seconds()
            row(kind, groups, *(median(_read_ms, node, query) for query in queries), load)


def _backfill_cpu_seconds(node: Node, order: str) -> float:
    before = node.cpu_seconds()
    node.sql(f"CREATE MATERIALIZED VIEW v AS SELECT * FROM plays WHERE score > 0 {order}")
    node.sql("SELECT count(*) FROM v")
    spent = node.cpu_seconds() - before
    node.sql("DROP MATERIALIZED VIEW v")
    return spent


def filters() -> None:
    """The backfill of a view that only gains rows, which needs no order unless it asks for one."""
    head("a filter of 1 M events, CPU s", "without an order", "with `ORDER BY`")
    for kind in list(KINDS)[1:]:
        with ExitStack() as stack:
            node = _start(stack, kind, 1)
            series = "generate_series(1::BIGINT, 1000000) g (n)"
            node.sql(f"INSERT INTO plays SELECT n * 7919 % 1000003, n FROM {series}")
            row(kind, *(median(_backfill_cpu_seconds, node, it) for it in ("", "ORDER BY player")))


def _is_quiet(node: Node) -> bool:
    return _cpu_percent(node, 3) < 10


def _pause_seconds(nodes: list[Node], victim: int, query: str) -> float:
    until_redundant([node.server for node in nodes])
    reader = nodes[victim - 1].server
    once_available(partial(reader.sql, "INSERT INTO plays VALUES (7, 1)"))
    with nodes[victim].server.frozen():
        return seconds(once_available, partial(reader.sql, query))


def frozen() -> None:
    """The first read after the owner of a stream has stopped. The stream waits for the election."""
    head("a frozen owner", "first read, s")
    with cluster(os.environ["ALLUVIUM_BIN"], 3) as nodes:
        sql = nodes[0].server.sql
        until_redundant([node.server for node in nodes])
        sql("CREATE STREAM plays (player BIGINT, score BIGINT) WITH (partitions = 1)")
        sql(f"CREATE MATERIALIZED VIEW v0 AS {FOLD}")
        for layer in (1, 2, 3):
            sql(f"CREATE MATERIALIZED VIEW v{layer} WITH (dataflow = true) AS TABLE v{layer - 1}")

        def pause(relation: str) -> float:
            [(owner,)] = sql("SELECT DISTINCT owner FROM system.partitions WHERE stream = 'plays'")
            return _pause_seconds(nodes, owner - 1, f"SELECT count(*) FROM {relation}")

        row("the stream", median(pause, "plays"))
        row("three layers of views", median(pause, "v3"))


def main() -> None:
    functions = (freshness, idle, subscribers, rankings, filters, frozen)
    parts = {part.__name__: part for part in functions}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--parts", nargs="+", choices=parts, default=list(parts))
    for name in parser.parse_args().parts:
        parts[name]()


if __name__ == "__main__":
    main()
