"""Builds one join on 1, 2, 4 and 8 nodes with one replica. Prints Markdown for docs/BENCHMARKS.md.

Usage: python -m shards.scaling [--full] [--divide-memory], with the binary in ALLUVIUM_BIN.
"""

import os
import sys
from contextlib import ExitStack
from pathlib import Path

from federation.servers import Node

from .counters import copies, exchanges, largest_share

ROWS = 2_000_000 if "--full" in sys.argv else 50_000
BATCH_ROWS = 50_000
MIB = 1 << 20

# The sum of the nodes' budgets with --divide-memory. Otherwise each has the default.
CLUSTER_MIB = 4096

VIEW = """CREATE MATERIALIZED VIEW v WITH (shards = 8, replicas = 1) AS
    SELECT a.id, a.note AS a, b.note AS b FROM a JOIN b ON a.id = b.other"""


def proc(node: Node, file: str) -> str:
    """Reads a file about the process of a node."""
    assert node.process is not None
    return Path(f"/proc/{node.process.pid}/{file}").read_text()


def cpu_seconds(node: Node) -> float:
    """Returns the CPU time of a node so far."""
    ticks = proc(node, "stat").rpartition(")")[2].split()[11:13]
    return sum(map(int, ticks)) / os.sysconf("SC_CLK_TCK")


def peak_mib(node: Node) -> float:
    """Returns the most resident memory that a node has had."""
    return int(proc(node, "status").partition("VmHWM:")[2].split()[0]) / 1024


def measure(node_count: int) -> tuple[list[float], float]:
    """Returns the highest CPU time, state and added memory of a node, and the exchanged MiB."""
    flags = ["--query-timeout=30m"]
    if "--divide-memory" in sys.argv:
        flags.append(f"--memory-bytes={CLUSTER_MIB // node_count}MiB")
    with ExitStack() as stack:
        nodes = [stack.enter_context(Node("--name=n0", *flags))]
        for number in range(1, node_count):
            nodes.append(stack.enter_context(Node(f"--name=n{number}", *flags, seed=nodes[0])))
        sql = nodes[0].sql
        for name in "ab":
            sql(f"""CREATE STREAM {name} (id BIGINT, other BIGINT, note TEXT) PARTITION BY (id)
                WITH (partitions = 8, replicas = 1)""")
            for first in range(0, ROWS, BATCH_ROWS):
                sql(f"""INSERT INTO {name} SELECT n, {ROWS - 1} - n, md5('{name}' || n)
                    FROM range({first}, {first + BATCH_ROWS}) g (n)""")
        before = [(node, cpu_seconds(node), peak_mib(node)) for node in nodes]
        sql(VIEW)
        assert sql("SELECT count(*) FROM v") == [(ROWS,)]
        cpu = max(cpu_seconds(node) - seconds for node, seconds, _ in before)
        memory = max(peak_mib(node) - mib for node, _, mib in before)
        shards = copies(nodes[0], "v")
        state = largest_share(shards) * sum(shard.stored for shard in shards) / MIB
        return [cpu, state, memory], sum(edge.size for edge in exchanges(nodes[0], "v")) / MIB


def main() -> None:
    """Prints each figure with its ratio to an even share of the figure for one node."""
    print("| nodes | CPU, s | state, MiB | added memory, MiB | exchanged by all, MiB |")
    print("|---|---|---|---|---|")
    alone: list[float] = []
    for count in (1, 2, 4, 8):
        figures, exchanged = measure(count)
        alone = alone or figures
        pairs = zip(figures, alone, strict=True)
        cells = " | ".join(f"{own:.1f} ({own * count / whole:.2f})" for own, whole in pairs)
        print(f"| {count} | {cells} | {exchanged:.0f} |", flush=True)


if __name__ == "__main__":
    main()
