"""Nodes of the last release.

`ALLUVIUM_OLD_BIN` names its binary. Without it, the nodes hold its cluster version.
"""

import os
import signal

from federation.servers import Node, until

OLD_BINARY = os.environ.get("ALLUVIUM_OLD_BIN", "")
HOLD = "--hold-cluster-version=10"


def released_node(*flags: str) -> Node:
    return Node(*flags, binary=OLD_BINARY) if OLD_BINARY else Node(*flags, HOLD)


def stop_for_upgrade(node: Node) -> None:
    """Stops a node. Its next start runs the binary under test."""
    node.kill(signal.SIGTERM)
    node.binary = os.path.abspath(os.environ["ALLUVIUM_BIN"])
    node.flags = [flag for flag in node.flags if flag != HOLD]


def until_upgraded(nodes: list[Node]) -> None:
    """Waits until all nodes know that the cluster has raised its version."""
    upgraded = "SELECT min(cluster_version) > 10 FROM system.nodes"
    until(lambda: all(node.sql(upgraded) == [(True,)] for node in nodes))
