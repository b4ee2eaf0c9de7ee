"""Runs views over streams with a retention, and checks that state, disk and memory stay level.

Their results must equal DuckDB's: after the load, after every node was replaced, and after a
restore. A quarter of the load must last several retentions, or the state is still filling.
"""

import argparse
import re
import sys
import tempfile
import time
from collections import Counter
from contextlib import ExitStack
from functools import partial

from federation.servers import Node, until, until_redundant
from transactions.cluster import started

from .auctions import LONG_SECONDS, VIEWS, Auctions, now_micros

MAX_RATIO = 1.3
# A load that slows down has fewer events within the retention, which would hide growth.
DURATION = "duration, ms"


def _sample(node: Node, auctions: Auctions) -> Counter[str]:
    auctions.await_views(node)
    states = dict(node.sql("SELECT view, state_bytes FROM system.views"))
    sample = Counter({f"state of {view}, bytes": states[view] for view in auctions.views})
    metrics = node.metrics()
    for name in ("disk", "memory"):
        [value] = re.findall(rf"^alluvium_{name}_bytes\S* (\d+)$", metrics, re.MULTILINE)
        sample[f"{name}, bytes"] = int(value)
    return sample


def _load(nodes: list[Node], auctions: Auctions, end: int, rate: int) -> Counter[str]:
    """Appends a batch each second, up to event `end`. Returns the peaks among all nodes."""
    peaks: Counter[str] = Counter()
    begin = time.monotonic()
    while auctions.events < end:
        count = min(rate, end - auctions.events)
        time.sleep(max(0, count / rate - (now_micros() - auctions.newest) / 1e6))
        auctions.append(nodes[0], count, now_micros())
        for node in nodes:
            peaks |= _sample(node, auctions)
    seconds = time.monotonic() - begin
    peaks[DURATION] = round(seconds * 1000)
    print(f"{end:,} events; this quarter took {seconds:.0f} s", flush=True)
    return peaks


def _report(second: Counter[str], last: Counter[str]) -> list[str]:
    """Prints each ratio, and returns those that are too high."""
    print(f"{'peak':34}{'second quarter':>16}{'last quarter':>16}{'ratio':>8}")
    failures = []
    for name in second | last:
        ratio = last[name] / max(1, second[name])
        print(f"{name:34}{second[name]:16,}{last[name]:16,}{ratio:8.2f}", flush=True)
        if ratio > MAX_RATIO:
            failures.append(f"{name}: {ratio:.2f}")
    return failures


def _compare(nodes: list[Node], auctions: Auctions, when: str) -> None:
    counts = ", ".join(f"{view} {count:,}" for view, count in auctions.compare(nodes).items())
    print(f"{when}, these rows equal DuckDB's: {counts}", flush=True)


def _compare_and_continue(nodes: list[Node], auctions: Auctions, rate: int, when: str) -> None:
    _compare(nodes, auctions, when)
    # The next second of events needs the state of the windows that were open.
    auctions.append(nodes[0], rate, min(auctions.newest + 1_000_000, now_micros()))
    _compare(nodes, auctions, "  with events for the open windows")
    # Time has passed meanwhile, so only these are sure to pass the filter on `now()`.
    auctions.append(nodes[0], rate, now_micros())
    _compare(nodes, auctions, "  with events up to the present")


def _replace_in_turn(stack: ExitStack, nodes: list[Node], flags: list[str]) -> None:
    for number in range(len(nodes)):
        new = stack.enter_context(Node(f"--name=m{number}", *flags, seed=nodes[-1]))
        new.run("node", "decommission", f"n{number}", f"--wait={LONG_SECONDS}")
        nodes.pop(0).kill()
        nodes.append(new)
        if len(nodes) > 1:
            until(partial(until_redundant, nodes), LONG_SECONDS)


def _restore(stack: ExitStack, nodes: list[Node], flags: list[str], folder: str) -> Node:
    """Ends the cluster, and returns a node that runs on its backup."""
    nodes[0].run("backup", "create", folder)
    for node in nodes:
        node.kill()
    restored = Node(*flags)
    restored.run("backup", "restore", folder, "--data-dir=data", online=False)
    return stack.enter_context(restored)


def run(
    events: int,
    rate: int,
    retention: int,
    node_count: int,
    memory: str,
    views: list[str],
    added_nodes: int = 0,
) -> list[str]:
    """Returns the ratios that are too high. A wrong result ends the run."""
    flags = [f"--memory-bytes={memory}", f"--query-timeout={LONG_SECONDS}s"]
    # Retention removes whole segments, so they must be shorter than it.
    flags.append(f"--segment-age={retention * 250}ms")
    with ExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="years-"))
        nodes = [Node(f"--name=n{number}", *flags) for number in range(node_count)]
        stack.enter_context(started(nodes))
        auctions = Auctions(folder, views, retention)
        stack.callback(auctions.copy.close)
        auctions.create(nodes[0])

        quarters = [_load(nodes, auctions, events * part // 4, rate) for part in range(1, 5)]
        failures = _report(quarters[1], quarters[3])
        _compare(nodes, auctions, "after the load")

        if added_nodes:
            for number in range(node_count, node_count + added_nodes):
                nodes.append(stack.enter_context(Node(f"--name=n{number}", *flags, seed=nodes[0])))
            until(partial(until_redundant, nodes), LONG_SECONDS)
        _replace_in_turn(stack, nodes, flags)
        _compare_and_continue(nodes, auctions, rate, "after every node was replaced")

        restored = _restore(stack, nodes, flags, f"{folder}/backup")
        _compare_and_continue([restored], auctions, rate, "after a restore")
    return failures


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--events", type=int, default=20_000_000)
    parser.add_argument("--rate", type=int, default=10_000, help="events a second, at most")
    parser.add_argument("--retention", type=int, default=60, help="seconds; a window has 10")
    parser.add_argument("--nodes", type=int, default=3, dest="node_count")
    parser.add_argument("--added-nodes", type=int, default=0, help="that join after the load")
    parser.add_argument("--memory", default="512MB", help="of each node")
    parser.add_argument("--views", nargs="+", choices=VIEWS, default=VIEWS)
    if failures := run(**vars(parser.parse_args())):
        sys.exit(f"more than {MAX_RATIO} times the second quarter: " + "; ".join(failures))


if __name__ == "__main__":
    main()
