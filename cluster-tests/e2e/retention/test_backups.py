"""Backups and recoveries keep the state of dataflows whose events are gone."""

import subprocess

from federation.servers import Node

from .case import FLAGS, Case


class Backups(Case):
    def restored(self, original: Node, *options: str) -> tuple[Node, str]:
        """Returns a node that runs on a new backup, and the warnings of the restore."""
        folder = str(original.folder / f"backups{len(options)}")
        original.run("backup", "create", folder, *options)
        node = Node(*FLAGS)
        command = [node.binary, "backup", "restore", folder, "--data-dir=data"]
        done = subprocess.run(command, cwd=node.folder, capture_output=True, text=True, check=True)
        return self.enterContext(node), done.stderr

    def test_a_restore_and_a_recovery_continue_from_the_state(self) -> None:
        nodes = self.start(3)
        self.expire(*nodes)
        nodes[0].sql("ALTER STREAM orders SET (retention = '1 day')")
        self.order(nodes[0], 6)
        node, warnings = self.restored(nodes[1])
        bare, bare_warnings = self.restored(nodes[1], "--without-view-state")
        self.assertNotIn("lacks state", warnings)
        self.assert_views(node)

        self.assertIn('view "shelves", so the restored view does not reflect 30', bare_warnings)
        everything = self.orders
        self.orders = everything[30:]
        self.assert_views(bare)

        self.orders = everything
        self.order(node, 4)
        self.move(node, 0, "c")
        self.assert_views(node)

        # The survivor has applied the six orders, because it has been asked for them.
        self.orders = everything[:36]
        self.shelves[0] = "a"
        self.assertEqual(nodes[0].sql("SELECT count(*) FROM orders"), [(6,)])
        for original in nodes:
            original.kill()
        nodes[0].run("recover", "--data-dir=data", online=False)
        nodes[0].start()
        self.assert_views(nodes[0])

    def test_a_new_node_and_a_restore_run_the_stored_plan(self) -> None:
        [old] = self.start(1)
        self.expire(old)

        # The query now has a subquery for the new name, and would be planned with other operators.
        explain = "EXPLAIN VIEW large"
        # Only the source, which comes first, shows the present names.
        operators = [row[0] for row in old.sql(explain)[1:]]
        old.sql("ALTER STREAM orders RENAME cents TO price")
        restored, warnings = self.restored(old)
        self.assertNotIn("lacks state", warnings)
        new = self.enterContext(Node("--name=new", *FLAGS, seed=old))
        self.assert_views(restored, new)
        for node in (restored, new):
            self.assertEqual([row[0] for row in node.sql(explain)[1:]], operators)
