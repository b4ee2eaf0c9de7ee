"""Measures the applications, routing and training, and prints tables for docs/BENCHMARKS.md.

In `cluster-tests/e2e`, with `ALLUVIUM_BIN` set and the Python of the clients' environment:

    python -m applications.benchmark applications|routes|models
"""

import argparse
import itertools
import re
import statistics
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import networkx
import numpy
import pandas
from alluvium_client import Client
from federation.servers import Node

from .deployment import NAMES, Deployment, play, rounds
from .graphs import grid


def timed(action: Callable[[], Any]) -> float:
    """Returns the milliseconds that an action takes."""
    start = time.perf_counter()
    action()
    return 1000 * (time.perf_counter() - start)


def median_of_five(action: Callable[[], Any]) -> float:
    return statistics.median(timed(action) for _ in range(5))


def spread(times: list[float]) -> str:
    return " | ".join(f"{it:.0f}" for it in numpy.percentile(times, [50, 99]))


def feed(cluster: Deployment, name: str, application: Any, count: int) -> tuple[int, list[float]]:
    """Plays a round each second. Returns the number of rows, and each round's freshness."""
    # A read waits until its view reflects every acknowledged event.
    reads = [f"SELECT 1 FROM {view} LIMIT 1" for view in cluster.views(name)]
    rows, freshness, start = 0, [], time.monotonic()
    for number, actions in enumerate(itertools.islice(rounds(name), count)):
        time.sleep(max(0, start + number - time.monotonic()))
        play(application, actions)
        freshness.append(timed(lambda: [cluster.db.query(sql) for sql in reads]))
        rows += sum(map(len, actions.values()))
    return round(rows / max(count, time.monotonic() - start)), freshness


def applications(seconds: int) -> None:
    deployment = Deployment(NAMES, "--memory-bytes=1GB", on_s3=True)
    with deployment as cluster, ThreadPoolExecutor(10) as threads:
        installed, ended = {name: cluster.install(name) for name in NAMES}, threading.Event()

        def browse(application: Any) -> list[float]:
            return [timed(application.page) for _ in iter(lambda: ended.wait(0.37), True)]

        fed = [threads.submit(feed, cluster, *it, seconds) for it in installed.items()]
        browsed = [threads.submit(browse, it) for it in installed.values()]
        try:
            results = [it.result() for it in fed]
        finally:
            ended.set()
        print("| application | rows/s | freshness p50, ms | p99 | page p50, ms | p99 |")
        print("|---|---|---|---|---|---|")
        for name, (rate, freshness), pages in zip(NAMES, results, browsed, strict=True):
            print(f"| {name} | {rate} | {spread(freshness)} | {spread(pages.result())} |")
        verdicts = {
            it for name in NAMES for view in cluster.views(name) for it in cluster.audit(view)
        }
        assert verdicts == {"equal"}, verdicts
        peaks = [peak_bytes(node) for node in cluster.nodes]
        print("Peak resident memory, MB:", ", ".join(f"{it / 1e6:.0f}" for it in peaks))
        assert max(peaks) <= 2e9, "a node has used more than 2 GB"


def peak_bytes(node: Node) -> int:
    status = Path(f"/proc/{node.process.pid}/status").read_text()
    return 1024 * int(re.search(r"VmHWM:\s*(\d+)", status)[1])


def routes(_: int) -> None:
    edges = grid(501)
    graph = networkx.from_pandas_edgelist(edges, edge_attr="cost", create_using=networkx.DiGraph)
    with Node("--memory-bytes=2GB") as node, Client(node.client) as db:
        db.query("CREATE STREAM roads (source INT, target INT, cost FLOAT8)")
        with db.producer("roads", "roads") as producer:
            producer.append_table(edges)
        print("| route | edges | Alluvium, ms | networkx `dijkstra_path`, ms | bidirectional, ms |")
        print("|---|---|---|---|---|")
        sql = "SELECT node FROM shortest_path(roads, $1, $2) ORDER BY step"
        middle = 250 * 502
        for name, ends in [
            ("corner to corner", (0, 500 * 502)),
            ("corner to middle", (0, middle)),
            ("nearby", (middle, middle + 20 * 502)),
        ]:
            path = networkx.dijkstra_path(graph, *ends, "cost")
            assert db.query(sql, *ends).table["node"].to_pylist() == path
            times = [median_of_five(lambda ends=ends: db.query(sql, *ends))]
            for search in [networkx.dijkstra_path, networkx.bidirectional_dijkstra]:
                times.append(median_of_five(lambda it=search, ends=ends: it(graph, *ends, "cost")))
            print(f"| {name} | {len(path) - 1} |", " | ".join(f"{it:.0f}" for it in times), "|")


def models(_: int) -> None:
    print("| features | rows/s in a query | ms to delete a row and read the view's model |")
    print("|---|---|---|")
    with Node("--memory-bytes=2GB") as node, Client(node.client) as db:
        for count, rows in [(5, 500_000), (20, 200_000), (100, 20_000)]:
            print(f"| {count} | {' | '.join(model_costs(db, count, rows))} |")


def model_costs(db: Client, count: int, rows: int) -> list[str]:
    names = [f"x{number}" for number in range(count + 1)]
    frame = pandas.DataFrame(
        numpy.random.default_rng(1).normal(size=(rows, count + 1)), None, names
    )
    columns = ", ".join(f"{name} FLOAT8" for name in names)
    db.script(f"""CREATE STREAM s{count} ({columns});
        CREATE TABLE t{count} (id INT PRIMARY KEY, {columns})""")
    for target, content in [(f"s{count}", frame), (f"t{count}", frame.assign(id=range(rows)))]:
        with db.producer(target, target) as producer:
            producer.append_table(content)
    train = f"SELECT linear_regression({', '.join(names)}) AS model FROM "
    rate = 1000 * rows / median_of_five(lambda: db.query(f"{train} s{count}"))
    db.script(f"CREATE MATERIALIZED VIEW m{count} AS {train} t{count}; SELECT * FROM m{count}")
    ids = itertools.count()
    change = f"DELETE FROM t{count} WHERE id = {{}}; SELECT * FROM m{count}"
    return [f"{rate:,.0f}", f"{median_of_five(lambda: db.script(change.format(next(ids)))):.1f}"]


if __name__ == "__main__":
    benchmarks = {it.__name__: it for it in [applications, routes, models]}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("name", choices=benchmarks)
    parser.add_argument("--seconds", type=int, default=120, help="how long the applications run")
    options = parser.parse_args()
    benchmarks[options.name](options.seconds)
