"""A table gains columns after compaction has moved its rows to the end of its log."""

import unittest
from functools import partial

from federation.servers import Node, once_available, until
from transactions.cluster import killed

from .case import FLAGS

START = "SELECT start_offset FROM system.partitions WHERE stream = 'items'"


def change_and_compact(node: Node, statement: str) -> None:
    """Waits until only a snapshot has the rows that the statement has written."""
    node.sql(statement)
    [(last,)] = node.sql("SELECT max(_offset) FROM items")
    until(lambda: node.sql(START) > [(last,)])


class AddedColumns(unittest.TestCase):
    def test_a_compacted_table_keeps_old_and_new_values(self) -> None:
        node = self.enterContext(Node(*FLAGS))
        node.sql(
            "CREATE TABLE items (id INT PRIMARY KEY, n INT)"
            " WITH (partitions = 1, history = '1 second')"
        )
        node.sql("INSERT INTO items VALUES (1, 0), (2, 0), (3, 0)")
        change_and_compact(node, "UPDATE items SET n = id")
        node.sql("ALTER TABLE items ADD COLUMN note TEXT")
        self.assertCountEqual(node.sql("TABLE items"), [(1, 1, None), (2, 2, None), (3, 3, None)])

        # The end of a snapshot has null in a column whose earlier rows have its default.
        change_and_compact(node, "UPDATE items SET note = 'a' WHERE id = 1")
        node.sql("ALTER TABLE items ADD COLUMN tier INT DEFAULT 7")
        change_and_compact(node, "UPDATE items SET tier = 8 WHERE id = 2")
        rows = [(1, 1, "a", 7), (2, 2, None, 8), (3, 3, None, 7)]
        self.assertCountEqual(node.sql("TABLE items"), rows)

        # The state on disk may be from before either column.
        with killed(node):
            pass
        new = self.enterContext(Node(*FLAGS, seed=node))
        for each in (node, new):
            self.assertCountEqual(once_available(partial(each.sql, "TABLE items")), rows)
