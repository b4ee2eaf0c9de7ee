"""Freezes nodes under writes and reads. Prints Markdown for docs/BENCHMARKS.md.

Usage: python -m shards.freezes, with the binary in ALLUVIUM_BIN.
"""

import itertools
import statistics
import time
from collections import defaultdict
from contextlib import suppress
from functools import partial

import psycopg
from federation.servers import Node, once_available, until, until_redundant
from transactions.cluster import started
from transactions.sessions import repeating

from .counters import copies

NODES = 4
FREEZES = 5

#: The others declare the node dead within this time.
FROZEN_SECONDS = 6
PAUSE_SECONDS = 0.02

JOIN = """SELECT city, sum(balance) AS balance FROM accounts JOIN owners USING (owner)
    GROUP BY city"""
SCHEMA = [
    "CREATE TABLE accounts (id INT PRIMARY KEY, owner INT, balance INT) WITH (partitions = 4)",
    "CREATE TABLE owners (owner INT PRIMARY KEY, city INT)",
    "INSERT INTO accounts SELECT n, n % 500, 0 FROM range(100000) g (n)",
    "INSERT INTO owners SELECT n, n % 7 FROM range(500) g (n)",
    f"CREATE MATERIALIZED VIEW whole AS {JOIN}",
    f"CREATE MATERIALIZED VIEW divided WITH (shards = 4, replicas = 2) AS {JOIN}",
    "CREATE MATERIALIZED VIEW total WITH (dataflow = true) AS SELECT sum(balance) FROM divided",
]

#: The write waits for the election in each partition that the frozen node has owned.
STATEMENTS = {
    "a write, which waits for the elections": "UPDATE accounts SET balance = balance + 1 "
    "WHERE id IN (0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11)",
    "a read of a view": "TABLE whole",
    "a read of a view with shards": "TABLE divided",
    "a read of a view above that": "TABLE total",
}


def longest_waits(asked: Node, frozen: Node) -> dict[str, float]:
    """Returns for each statement the longest time between two of its results."""
    ends = {name: [time.monotonic()] for name in STATEMENTS}

    def run(name: str) -> None:
        with suppress(psycopg.Error):
            asked.sql(STATEMENTS[name])
            ends[name].append(time.monotonic())
        time.sleep(PAUSE_SECONDS)

    with repeating(*(partial(run, name) for name in STATEMENTS)):
        time.sleep(1)
        with frozen.frozen():
            time.sleep(FROZEN_SECONDS)
            thaw = time.monotonic()
            until(lambda: all(thaw < each[-1] for each in ends.values()))
            return {
                name: max(end - start for start, end in itertools.pairwise(each))
                for name, each in ends.items()
            }


def main() -> None:
    """Prints the median and the greatest of the longest waits in each freeze."""
    waits = defaultdict(list)
    with started([Node(f"--name=n{number}") for number in range(NODES)]) as nodes:
        for statement in SCHEMA:
            nodes[0].sql(statement)
        for turn in range(FREEZES):
            asked = nodes[(turn + 1) % NODES]
            until_redundant(nodes)
            until(partial(lambda node: len(copies(node, "divided")) == 2 * NODES, asked))
            for statement in STATEMENTS.values():
                once_available(partial(asked.sql, statement))
            for name, seconds in longest_waits(asked, nodes[turn % NODES]).items():
                waits[name].append(seconds)
    print("| statement | longest wait, s, median | at most |")
    print("|---|---|---|")
    for name, each in waits.items():
        print(f"| {name} | {statistics.median(each):.2f} | {max(each):.2f} |")


if __name__ == "__main__":
    main()
