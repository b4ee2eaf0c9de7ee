"""Sources and sinks are spread over the live nodes, and move with the node that comes or goes."""

from transactions.cluster import killed
from upgrades.release import HOLD

from .case import Case
from .receiver import Receiver
from .servers import Node, allow, once_available, until

SINKS = 24


class Placement(Case):
    def create_sinks(self, node):
        node.sql("CREATE STREAM events (n BIGINT) WITH (partitions = 1)")
        for number in range(SINKS):
            node.sql(f"CREATE SINK s{number} FROM events INTO 'o{number}' WITH (interval = '1s')")

    def placement(self, nodes, position=None):
        """Waits until all nodes show every sink running on the same node, and returns those."""
        query = "SELECT name, node, state, position FROM system.sinks ORDER BY 1"

        def agreed():
            first, *others = [node.sql(query) for node in nodes]
            self.assertEqual([row[2] for row in first], ["running"] * SINKS)
            self.assertEqual(others, [first] * len(others))
            if position:
                self.assertEqual({row[3] for row in first}, {position})
            return {name: node for name, node, _, _ in first}

        return until(agreed)

    def id_of(self, node):
        [(number,)] = node.sql(f"SELECT node FROM system.nodes WHERE peer = '{node.peer}'")
        return number

    def test_the_loss_of_a_node_moves_only_its_share(self):
        nodes = self.three_nodes(f"--import-dir={self.directory()}")
        self.create_sinks(nodes[0])
        before = self.placement(nodes)
        self.assertLess(1, len(set(before.values())))
        victim = self.runner(nodes, "sink", "s0")
        lost = self.id_of(victim)
        self.assertEqual(before["s0"], lost)
        survivors = [node for node in nodes if node is not victim]

        # A frozen node is the harder loss, since it comes back as a former runner.
        with victim.frozen():
            once_available(lambda: survivors[0].sql("SELECT count(*) FROM events"))
            survivors[0].sql("INSERT INTO events VALUES (1)")
            after = self.placement(survivors, "0:1")
        for name, node in before.items():
            self.assertEqual(after[name] != node, node == lost, name)
        until(lambda: self.placement(nodes) == before)
        survivors[0].sql("INSERT INTO events VALUES (2)")
        self.placement(nodes, "0:2")
        self.assertEqual(victim.sql("SELECT n FROM read_parquet('o0') ORDER BY 1"), [(1,), (2,)])

    def test_a_killed_node_loses_its_share_before_it_counts_as_dead(self):
        nodes = self.three_nodes(f"--import-dir={self.directory()}")
        self.create_sinks(nodes[0])
        before = self.placement(nodes)
        victim = self.runner(nodes, "sink", "s0")
        survivors = [node for node in nodes if node is not victim]
        share = f"SELECT name FROM system.sinks WHERE node = {before['s0']}"
        with killed(victim):
            until(lambda: survivors[0].sql(share) == [])
            self.assertEqual(survivors[0].sql("SELECT node FROM system.nodes WHERE NOT alive"), [])
            once_available(lambda: survivors[0].sql("SELECT count(*) FROM events"))
            survivors[0].sql("INSERT INTO events VALUES (1)")
            self.placement(survivors, "0:1")
        until(lambda: self.placement(nodes) == before)

    def test_a_webhook_keeps_its_request_when_it_moves(self):
        receiver = self.enterContext(Receiver())
        receiver.response = (503, {"Retry-After": "3600"})
        nodes = self.three_nodes(allow(receiver))
        nodes[0].sql("CREATE STREAM events (n BIGINT) WITH (partitions = 1)")
        nodes[0].sql("INSERT INTO events VALUES (1)")
        nodes[0].sql(f"CREATE SINK alerts FROM events INTO '{receiver.url}'")
        for node in nodes:
            self.fails_with(node, "sink", "alerts", "503")
        nodes[0].sql("INSERT INTO events VALUES (2)")

        # The first runner waits for an hour, so only another can deliver.
        receiver.response = (200, {})
        first = self.id_of(self.runner(nodes, "sink", "alerts"))
        nodes[0].run("node", "drain", f"n{first}", "--wait=0")
        until(lambda: self.assertEqual([it["n"] for it in receiver.items("alerts")], [1, 2]))
        accepted = next(request for request in receiver.requests if request.status == 200)
        self.assertEqual(accepted.id, receiver.requests[0].id)
        moved = f"SELECT state, node <> {first} FROM system.sinks"
        until(lambda: [node.sql(moved) for node in nodes] == [[("running", True)]] * 3)
        nodes[0].sql("PAUSE SINK alerts")
        self.assertEqual(nodes[0].sql("SELECT node FROM system.sinks"), [(None,)])

    def test_sinks_stay_with_the_leader_until_the_cluster_version_rises(self):
        files = f"--import-dir={self.directory()}"
        held = self.enterContext(Node(files, HOLD))
        nodes = [held, self.enterContext(Node(files, seed=held))]
        self.create_sinks(held)
        self.assertEqual(len(set(self.placement(nodes).values())), 1)
        held.kill()
        held.flags.remove(HOLD)
        held.start()
        until(lambda: len(set(self.placement(nodes).values())) == 2)
        once_available(lambda: held.sql("SELECT count(*) FROM events"))
        held.sql("INSERT INTO events VALUES (1)")
        self.placement(nodes, "0:1")
