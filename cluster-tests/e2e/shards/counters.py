"""Reads the counters of a view with shards from `EXPLAIN VIEW`."""

import re
from collections import Counter
from dataclasses import dataclass

from federation.servers import Node, until


@dataclass
class Exchange:
    """What all shards have received between two stages."""

    text: str
    rows: int
    size: int
    busiest_percent: float


@dataclass
class Copy:
    """One node's copy of a shard."""

    shard: int
    node: str
    stored: int
    events: int
    received: int


def explained(node: Node, view: str) -> list[str]:
    """Returns each row as one line."""
    return [f"{operator}: {why}" for operator, _, why in node.sql(f"EXPLAIN VIEW {view}")]


def exchanges(node: Node, view: str) -> list[Exchange]:
    """Returns the exchanges of a view."""
    pattern = r"exchange .*received: (\d+) rows, (\d+) bytes.*busiest shard: ([\d.]+) %.*"
    found = (re.fullmatch(pattern, line) for line in explained(node, view))
    return [Exchange(it[0], int(it[1]), int(it[2]), float(it[3])) for it in found if it]


def copies(node: Node, view: str) -> list[Copy]:
    """Returns the copies that have state. Those of the asked node are on `this node`."""
    pattern = r"shard (\d+) on (.*?): .*stored: (\d+) .*read: (\d+) .*received: (\d+) "
    found = (re.match(pattern, line) for line in explained(node, view))
    return [Copy(int(it[1]), it[2], int(it[3]), int(it[4]), int(it[5])) for it in found if it]


def largest_share(all_copies: list[Copy]) -> float:
    """Returns the part of the view's state that its fullest node has."""
    by_node: Counter[str] = Counter()
    for copy in all_copies:
        by_node[copy.node] += copy.stored
    return max(by_node.values()) / sum({copy.shard: copy.stored for copy in all_copies}.values())


def await_shards(node: Node, view: str, count: int) -> None:
    """Waits until the generation that serves has this many shards."""
    until(lambda: {copy.shard for copy in copies(node, view)} == set(range(count)))
