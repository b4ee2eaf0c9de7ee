"""Copies pgbench at full speed to three nodes, with kills on both sides.

Each transaction adds the same amount to four tables, so a view's four sums must always agree.
"""

import argparse
import random
import time
from contextlib import ExitStack
from functools import partial

from transactions.cluster import killed, started

from ..servers import Node, Postgres, allow, once_available, until, until_redundant
from .reader import Reader
from .sources import LONG_STATEMENTS, creation, wait_after_fault, wait_for

SUMS = """SELECT k, sum(a) AS accounts, sum(t) AS tellers, sum(b) AS branches, sum(h) AS history
    FROM (SELECT 0 AS k, abalance AS a, 0 AS t, 0 AS b, 0 AS h FROM pgbench_accounts
        UNION ALL SELECT 0 AS k, 0 AS a, tbalance AS t, 0 AS b, 0 AS h FROM pgbench_tellers
        UNION ALL SELECT 0 AS k, 0 AS a, 0 AS t, bbalance AS b, 0 AS h FROM pgbench_branches
        UNION ALL SELECT 0 AS k, 0 AS a, 0 AS t, 0 AS b, delta AS h FROM pgbench_history) amounts
    GROUP BY k"""
LOOKUP = "SELECT accounts, tellers, branches, history FROM sums WHERE k = 0"
SOURCE = "public"
CATCH_UP_SECONDS = 600


def _owner(nodes: list[Node]) -> Node:
    """Returns the node that runs the source."""

    def find() -> Node | bool:
        running = [node for node in nodes if "link_lag_seconds{" in node.metrics()]
        return running[0] if len(running) == 1 else False

    owner: Node = until(find)
    return owner


def _await_change(reader: Reader) -> None:
    """Waits for new sums, because a copy that stands still would always agree."""
    before = len(reader.seen)
    reader.await_read()
    until(lambda: len(reader.seen) > before, 120)


def _require_agreement(readers: list[Reader]) -> None:
    wrong = [row for reader in readers for row in list(reader.seen) if len(set(row)) != 1]
    assert not wrong, f"the sums differ in {len(wrong)} results, such as {wrong[:3]}"


def _load_and_kill(
    postgres: Postgres, readers: list[Reader], number: int, clients: int, seconds: float
) -> None:
    """Runs one round. The victim is in turn the source's node, PostgreSQL and another node."""
    nodes = [reader.node for reader in readers]
    with postgres.pgbench("--no-vacuum", f"--client={clients}", "--time=600") as load:
        try:
            _await_change(readers[0])
            time.sleep(random.uniform(0.5, 1.5) * seconds)
            assert load.poll() is None, "pgbench has failed"
            if number % 3 == 1:
                postgres.kill()
                postgres.start()
                return
            owner = _owner(nodes)
            survivor, other = [reader for reader in readers if reader.node is not owner]
            with killed(owner if number % 3 == 0 else other.node):
                survivor.await_read()
                _await_change(survivor)
        finally:
            load.terminate()
    until_redundant(nodes)


def run(reads: int, kills: int, scale: int, clients: int, seconds: float, sessions: int = 1) -> str:
    with ExitStack() as stack:
        postgres = stack.enter_context(Postgres())
        postgres.pgbench("--initialize", f"--scale={scale}").communicate()
        postgres.sql("ALTER TABLE pgbench_history REPLICA IDENTITY FULL")
        nodes = [Node(allow(postgres), LONG_STATEMENTS) for _ in range(3)]
        stack.enter_context(started(nodes))
        nodes[0].sql(postgres.server("pg"))
        nodes[0].sql(creation(SOURCE))
        wait_for(nodes[0], SOURCE, seconds=CATCH_UP_SECONDS)
        nodes[0].sql(f"CREATE MATERIALIZED VIEW sums AS {SUMS}")

        readers = [stack.enter_context(Reader(it, LOOKUP, kills=True)) for it in nodes * sessions]
        rounds = 0
        loaded_reads = 0
        while rounds < kills or loaded_reads < reads:
            _load_and_kill(postgres, readers[: len(nodes)], rounds, clients, seconds)
            _require_agreement(readers)
            rounds += 1
            loaded_reads = sum(reader.reads for reader in readers)

        # A wait on one node makes the last transaction visible on all.
        sessions = "SELECT 1 FROM pg_stat_activity WHERE application_name = 'pgbench'"
        until(lambda: postgres.sql(sessions) == [])
        stopped = time.monotonic()
        wait_after_fault(nodes[1], SOURCE, CATCH_UP_SECONDS)
        lag = time.monotonic() - stopped
        [(count, total)] = postgres.sql("SELECT count(*), sum(delta) FROM pgbench_history")
        for node in nodes:
            found = once_available(partial(node.sql, LOOKUP))
            assert found == [(total,) * 4], f"the sums are {found}, and {total} in PostgreSQL"
        _require_agreement(readers)
        audits = nodes[2].sql(f"AUDIT SOURCE {SOURCE}")
        assert [row[-1] for row in audits] == ["equal"] * 4, audits
    states = len({row for reader in readers for row in reader.seen})
    return (
        f"the sums agree in {loaded_reads:,} reads of {states:,} states, over {count:,}"
        f" transactions and {rounds} kills; the copy caught up in {lag:.1f} s"
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--reads", type=int, default=100_000, help="at least")
    parser.add_argument("--kills", type=int, default=6, help="at least")
    parser.add_argument("--scale", type=int, default=1)
    parser.add_argument("--clients", type=int, default=4)
    parser.add_argument("--sessions", type=int, default=12, help="that read from each node")
    parser.add_argument("--seconds", type=float, default=10, help="between kills, on average")
    print(run(**vars(parser.parse_args())))


if __name__ == "__main__":
    main()
