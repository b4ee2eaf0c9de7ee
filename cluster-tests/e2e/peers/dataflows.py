"""The benchmarks of dataflows. Prints Markdown for docs/BENCHMARKS.md.

Usage: dataflows.py BINARY nexmark|top3|changes|ranks|freshness|shards...
"""

import functools
import itertools
import queue
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable

import duckdb
import nexmark
import psycopg
import pyarrow
import redis
import top_three
from local_nodes import Node, cluster, head, median, row, seconds

CHANGES, CHANGES_PER_APPEND = 50_000, 500
READS = 200
SCORE = "(hash(n) % 1000000000)::BIGINT"


def numbered(columns: str, first: int, end: int) -> pyarrow.Table:
    """Returns one row for each number `n` of a range."""
    return duckdb.sql(f"SELECT {columns} FROM range({first}, {end}) t (n)").to_arrow_table()


def cpu_per_change(node: Node, accounts: int, numbers: "itertools.count[int]") -> float:
    """Returns the microseconds that one payment to a random account costs the node."""
    first = next(numbers) * CHANGES
    payments = numbered(f"{SCORE} % {accounts} AS account, n AS amount", first, first + CHANGES)
    before = node.cpu_seconds()
    for start in range(0, CHANGES, CHANGES_PER_APPEND):
        part = payments.slice(start, CHANGES_PER_APPEND).to_pylist()
        values = ", ".join(f"({it['account']}, {it['amount']})" for it in part)
        node.sql(f"INSERT INTO payments VALUES {values}")
        node.sql("SELECT * FROM totals LIMIT 1")
    return (node.cpu_seconds() - before) / CHANGES * 1e6


def changes(binary: str) -> None:
    """A join and an aggregate, whose cost per change should not grow with their state."""
    head("rows in the join", "build, s", "CPU per change, µs")
    for accounts in [1_000_000, 10_000_000]:
        with cluster(binary, 1) as [node]:
            node.sql("CREATE STREAM accounts (id BIGINT, branch BIGINT)")
            node.sql("CREATE STREAM payments (account BIGINT, amount BIGINT)")
            node.load({"accounts": numbered("n AS id, n % 1000 AS branch", 0, accounts)})
            node.sql(
                "CREATE MATERIALIZED VIEW totals AS SELECT branch, sum(amount) AS total "
                "FROM payments JOIN accounts ON id = account GROUP BY branch"
            )
            build = seconds(node.sql, "SELECT * FROM totals LIMIT 1")
            row(f"{accounts:,}", build, median(cpu_per_change, node, accounts, itertools.count()))


def milliseconds(read: Callable[[], object]) -> float:
    """Returns the median latency of a read."""
    return 1e3 * statistics.median(seconds(read) for _ in range(READS))


def compare_ranks(node: Node, peer: redis.Redis, players: int) -> None:
    """Prints the latency of each kind of read, after checking that both systems agree."""
    order, middle = "ORDER BY score DESC, player", players // 2
    ranked = f"(SELECT player, row_number() OVER ({order}) AS place FROM scores) r"
    reads: list[tuple[str, str, Callable[[], object]]] = [
        ("top 10", f"SELECT * FROM scores {order} LIMIT 10", lambda: peer.zrevrange("s", 0, 9)),
        (
            "a page in the middle",
            f"SELECT * FROM scores {order} LIMIT 10 OFFSET {middle}",
            lambda: peer.zrevrange("s", middle, middle + 9),
        ),
        ("one rank", f"SELECT place FROM {ranked} WHERE player = 7", lambda: peer.zrevrank("s", 7)),
        ("the total", "SELECT count(*) FROM scores", lambda: peer.zcard("s")),
    ]
    assert node.sql(reads[3][1]) == [(peer.zcard("s"),)] == [(players,)]
    assert peer.zscore("s", node.sql(reads[0][1])[0][0]) == node.sql(reads[0][1])[0][1]
    for name, sql, theirs in reads:
        own = median(milliseconds, functools.partial(node.sql, sql))
        row(f"{players:,}", name, own, median(milliseconds, theirs))


def ranks(binary: str) -> None:
    """Ranked reads of an indexed table, beside a sorted set."""
    with tempfile.TemporaryDirectory() as folder, cluster(binary, 1) as [node]:
        socket = f"{folder}/redis.socket"
        server = ["redis-server", "--port", "0", "--unixsocket", socket, "--save", ""]
        with subprocess.Popen(server, cwd=folder, stdout=subprocess.DEVNULL) as process:
            try:
                node.sql("CREATE TABLE scores (player BIGINT PRIMARY KEY, score BIGINT)")
                node.sql("CREATE INDEX ON scores (score DESC, player)")
                head("rows", "read", "Alluvium, ms", "Redis, ms")
                for first, end in itertools.pairwise([0, 100_000, 1_000_000, 10_000_000]):
                    rows = numbered(f"n AS player, {SCORE} AS score", first, end)
                    taken = seconds(node.load, {"scores": rows})
                    taken += seconds(node.sql, "SELECT count(*) FROM scores")
                    row(f"{end:,}", f"loading {end - first:,} more", round(1e3 * taken), "")
                    peer = redis.Redis(unix_socket_path=socket)
                    for batch in rows.to_batches(50_000):
                        peer.zadd("s", dict(zip(*batch.to_pydict().values(), strict=True)))
                    compare_ranks(node, peer, end)
            finally:
                process.kill()


def follow(node: Node, view: str, arrivals: "queue.Queue[float]") -> None:
    """Reports the time at which each new row of a view arrives, until the node ends."""
    try:
        for change in node.connect().cursor().stream(f"SUBSCRIBE TO {view} FROM SNAPSHOT"):
            if "upsert" in change:
                arrivals.put(time.perf_counter())
    except psycopg.Error:
        return


def freshness(binary: str) -> None:
    """The time from the start of an append until a read or a subscriber has its effect."""
    views = {
        "a plain aggregate": "SELECT player, max(score) AS score FROM plays GROUP BY player",
        "a join and a top 10": "SELECT name, max(score) AS score FROM plays JOIN players "
        "USING (player) GROUP BY name ORDER BY score DESC LIMIT 10",
    }
    head("view", "to a read, ms", "to a subscriber, ms")
    for name, query in views.items():
        with cluster(binary, 1) as [node]:
            node.sql("CREATE STREAM players (player BIGINT, name TEXT)")
            node.sql("CREATE STREAM plays (player BIGINT, score BIGINT)")
            node.load({"players": numbered("n AS player, 'p' || n AS name", 0, 100_000)})
            node.sql(f"CREATE MATERIALIZED VIEW v AS {query}")
            row(name, *latencies(node))


def latencies(node: Node) -> tuple[float, float]:
    """Returns the two latencies of the view `v`, in which each append changes the best row."""
    scores, arrivals = itertools.count(), queue.Queue[float]()

    def play() -> None:
        node.sql(f"INSERT INTO plays VALUES (7, {next(scores)})")

    def to_a_read() -> None:
        play()
        node.sql("SELECT * FROM v LIMIT 10")

    def to_a_subscriber() -> None:
        play()
        arrivals.get(timeout=60)

    read = median(milliseconds, to_a_read)
    threading.Thread(target=follow, args=(node, "v", arrivals), daemon=True).start()
    arrivals.get(timeout=60)
    return read, median(milliseconds, to_a_subscriber)


def shards(binary: str) -> None:
    """A join whose state exceeds the memory of a node, whole on three nodes and divided."""
    count = 3_000_000
    data = {it: numbered(f"n AS id, md5('{it}' || n) AS note", 0, count) for it in ["a", "b"]}
    head("3 nodes of 512 MB", "build, s", "state per node, MiB", "peak memory per node, MiB")
    for options in ["dataflow = true", "shards = 3, replicas = 1"]:
        with cluster(binary, 3, "--memory-bytes=512MB") as nodes:
            for name in data:
                nodes[0].sql(f"CREATE STREAM {name} (id BIGINT, note TEXT)")
            nodes[0].load(data)
            nodes[0].sql(
                f"CREATE MATERIALIZED VIEW v WITH ({options}) AS "
                "SELECT id, a.note AS a, b.note AS b FROM a JOIN b USING (id)"
            )
            build = sum(seconds(node.sql, "SELECT * FROM v LIMIT 1") for node in nodes)
            assert nodes[1].sql("SELECT count(*) FROM v") == [(count,)]
            state = "SELECT sum(state_bytes)::bigint FROM system.views"
            sizes = ", ".join(str(node.sql(state)[0][0] >> 20) for node in nodes)
            row(f"`{options}`", build, sizes, ", ".join(str(it.peak_mib()) for it in nodes))


PARTS = {"nexmark": nexmark.run, "top3": top_three.run}
PARTS |= {it.__name__: it for it in [changes, ranks, freshness, shards]}

for part in sys.argv[2:]:
    PARTS[part](sys.argv[1])
