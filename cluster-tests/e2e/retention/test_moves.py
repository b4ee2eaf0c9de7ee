"""The state of folds outlives their events when the replicas of a partition move."""

from functools import partial

from federation.servers import Node, until

from .case import FLAGS
from .folds import ANN, FoldCase

SCHEMA = """
CREATE STREAM visits (id INT) WITH (partitions = 1, retention = '1 second');
CREATE MATERIALIZED VIEW total AS SELECT count(*) AS n FROM visits;
INSERT INTO visits SELECT value FROM generate_series(1, 2000)
"""

# A node with this flag stops folding at offset 1,000, which stands for an import that takes long.
STALL = "--inject-view-panic=total"


class Moves(FoldCase):
    def test_the_only_voter_stays_until_its_successor_has_the_state(self) -> None:
        [old] = self.start(1)
        new = self.enterContext(Node("--name=m0", *FLAGS, STALL, seed=old))

        # A drained node gets a learner of each partition, so the old node is the owner.
        old.run("node", "drain", "m0")
        for statement in SCHEMA.split(";"):
            old.sql(statement)
        until(lambda: "the view is parked" in new.output())
        until(partial(self.has_no_visits, old))
        old.run("node", "activate", "m0")

        with self.assertRaises(AssertionError):
            new.run("node", "decommission", "n0", "--wait=6")
        self.assert_rows(new, "SELECT count(*) FROM system.nodes", (2,))

        # The move ends once the successor can get the state, which then survives a crash.
        new.flags.remove(STALL)
        new.kill()
        new.start()
        until(partial(self.assert_rows, new, "SELECT count(*) FROM system.nodes", (1,)))
        old.kill()
        new.kill()
        new.start()
        self.assert_view(new, "total", (2000,))
        self.assert_view(new, "lifetime", (ANN, 2, 1000), ("bob", 2, 1000), ("cy", 1, 900))

    def test_a_parked_view_moves_with_its_history(self) -> None:
        query = "SELECT sum(9 / item)::BIGINT AS q FROM orders WHERE cents <> 100"
        [old] = self.start(1, parks=f"WITH (on_error = 'park') AS {query}")
        self.order(old, "dan", 0)
        until(lambda: old.sql("SELECT 1 FROM system.views WHERE state LIKE 'parked%'") != [])

        new = self.enterContext(Node("--name=m0", *FLAGS, seed=old))
        new.run("node", "decommission", "n0", "--wait=60")
        old.kill()
        new.sql("DELETE FROM orders WHERE customer = 'dan'")
        self.assert_view(new, "parks", (3,))

    def test_the_loss_of_state_moves_with_its_partition(self) -> None:
        old = self.enterContext(Node("--name=n0", *FLAGS))
        old.sql("CREATE STREAM idle (id INT)")
        for statement in SCHEMA.replace("n FROM visits", "n FROM visits GROUP BY id").split(";"):
            old.sql(statement)
        until(partial(self.has_no_visits, old))

        # With a group for each event, the middle of a large file holds nothing but groups. A kill
        # during a compaction leaves them in two files, of which only one is in use.
        old.kill()
        files = {path: bytearray(path.read_bytes()) for path in old.folder.glob("data/state/*.sst")}
        largest = max(map(len, files.values()))
        for path, content in files.items():
            if largest <= 2 * len(content):
                content[len(content) // 2] ^= 1
                path.write_bytes(content)
        old.start()
        query = "SELECT sum(n) FROM total"
        until(lambda: old.error(query) and "not imported yet" in old.output())

        new = self.enterContext(Node("--name=m0", *FLAGS, seed=old))
        new.run("node", "decommission", "n0", "--wait=60")
        old.kill()
        until(lambda: any(text in new.output() for text in ("not imported yet", "starts from the")))
        self.assertIn("REBUILD VIEW", new.error(query))
        new.sql("REBUILD VIEW total WITH (accept_history_loss = true)")
        self.assert_view(new, "total")

    def has_no_visits(self, node: Node) -> bool:
        self.flush_folds(node)
        return node.sql("SELECT count(*) FROM visits") == [(0,)]
