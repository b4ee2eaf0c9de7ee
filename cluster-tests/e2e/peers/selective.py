"""A few events of one user among five million, beside a table of DuckDB's.

Usage: python selective.py BINARY
"""

import pathlib
import re
import statistics
import sys
import tempfile
import time
from collections.abc import Callable
from typing import Any

import duckdb
from federation.servers import until
from local_nodes import REPETITIONS, Node, cluster, head, row

ROWS = 5_000_000
QUERIES = 20
EVENTS = f"""SELECT TIMESTAMP '2026-01-01' + to_milliseconds(n * 17) AS seen,
    (hash(n) % 1000000)::BIGINT AS user_id, 'host' || hash(n, 1) % 200 AS host,
    '/page/' || hash(n, 2) % 50000 AS url, (200 + hash(n, 3) % 4 * 100)::INT AS status,
    (hash(n, 4) % 100000)::BIGINT AS bytes, hash(n, 5) % 9000 / 7 AS millis
    FROM range({ROWS}) g (n)"""
STREAM = """CREATE STREAM requests (seen TIMESTAMP, user_id BIGINT, host TEXT, url TEXT, status INT,
    bytes BIGINT, millis DOUBLE PRECISION) PARTITION BY (host) WITH (partitions = 4)"""


def usage(pid: int | str) -> list[float]:
    """Returns the CPU milliseconds, context switches and written bytes of a process so far."""
    folder = pathlib.Path(f"/proc/{pid}")
    threads = [path.read_text().split() for path in folder.glob("task/*/schedstat")]
    written = re.findall(r"\bwrite_bytes: (\d+)", (folder / "io").read_text())[0]
    nanoseconds, _, switches = (sum(map(int, values)) for values in zip(*threads, strict=True))
    return [nanoseconds / 1e6, switches, int(written)]


def await_quiet(node: Node) -> None:
    """Waits until the node has sealed, merged and indexed its segments."""

    def is_quiet() -> bool:
        before = node.cpu_seconds()
        time.sleep(12)
        return node.cpu_seconds() - before < 0.3

    until(is_quiet, 600)


def measure(sql: Callable[[str], Any], pid: int | str, run: int) -> tuple[list[Any], list[float]]:
    """Returns the results of one run, and the milliseconds and the usage of each query."""
    users = [(run * QUERIES + number) * 7919 for number in range(QUERIES)]
    before = [time.perf_counter() * 1e3, *usage(pid)]
    results = [sorted(sql(f"SELECT * FROM requests WHERE user_id = {user}")) for user in users]
    after = [time.perf_counter() * 1e3, *usage(pid)]
    return results, [(end - start) / QUERIES for start, end in zip(before, after, strict=True)]


def compare(label: str, node: Node, peer: Any) -> None:
    """Prints the medians of both, which take turns and must return the same rows."""
    await_quiet(node)
    runs = []
    for run in range(REPETITIONS):
        found, own = measure(node.sql, node.pid, run)
        expected, other = measure(lambda text: peer.sql(text).fetchall(), "self", run)
        assert found == expected
        runs.append(own + other)
    medians = [statistics.median(figures) for figures in zip(*runs, strict=True)]
    pairs = list(zip(medians[:4], medians[4:], strict=True))
    row(label, *(f"{ours:.1f} / {theirs:.1f}" for ours, theirs in pairs), pairs[1][0] / pairs[1][1])


def main() -> None:
    """Measures the stream without an index and with one."""
    with (
        tempfile.TemporaryDirectory() as folder,
        duckdb.connect(f"{folder}/peer") as peer,
        cluster(sys.argv[1], 1, "--segment-age=3s") as [node],
    ):
        peer.execute(f"CREATE TABLE requests AS {EVENTS}; CHECKPOINT")
        node.sql(STREAM)
        node.load({"requests": peer.sql("FROM requests").to_arrow_table()})
        head("Alluvium / DuckDB", "ms", "CPU, ms", "context switches", "bytes written", "CPU ratio")
        compare("no index", node, peer)
        node.sql("CREATE INDEX ON requests (user_id)")
        compare("an index on the stream only", node, peer)
        peer.execute("CREATE INDEX by_user ON requests (user_id)")
        compare("an index on both", node, peer)


if __name__ == "__main__":
    main()
