"""The state of dataflows outlives their events, through crashes and new nodes."""

from federation.servers import Node, until, until_redundant
from transactions.cluster import killed

from .case import FLAGS, Case

IMPORTED = "imported the state of a dataflow"


class Nodes(Case):
    def test_all_nodes_crash_and_are_then_replaced_in_turn(self) -> None:
        nodes = self.start(3, shard_replicas=1)
        self.expire(*nodes)
        with killed(*nodes):
            pass
        self.assert_views(*nodes)

        for number in range(3):
            new = self.enterContext(Node(f"--name=m{number}", *FLAGS, seed=nodes[-1]))
            new.run("node", "decommission", f"n{number}")
            nodes.pop(0).kill()
            nodes.append(new)
            until_redundant(nodes)
        self.assert_views(*nodes)
        self.order(nodes[0], 4)
        self.move(nodes[1], 2, "a")
        self.assert_views(*nodes)

    def test_a_dead_node_holds_nothing_and_imports_when_it_returns(self) -> None:
        nodes = self.start(3)
        self.assert_views(*nodes)
        with killed(nodes[2]):
            until(lambda: nodes[0].sql("SELECT count(*) FROM system.nodes WHERE alive") == [(2,)])
            self.order(nodes[0], 10)
            self.move(nodes[0], 1, "c")
            self.expire(nodes[0])
        self.assert_views(*nodes)
        until(lambda: IMPORTED in nodes[2].output())
