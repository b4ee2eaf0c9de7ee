"""`JOIN … FOR SYSTEM_TIME AS OF` meets each event with the row that its table then had."""

import unittest
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any

from federation.servers import Node, until
from transactions.cluster import killed, started

FLAGS = ("--segment-age=200ms",)

BILLED = """CREATE MATERIALIZED VIEW billed AS SELECT o.id, r.cents FROM orders o
  LEFT JOIN rates FOR SYSTEM_TIME AS OF o._appended_at r ON o.item = r.item"""


class Joins(unittest.TestCase):
    def start(self, node_count: int, retention: str = "forever") -> list[Node]:
        nodes = [Node(f"--name=n{number}", *FLAGS) for number in range(node_count)]
        self.enterContext(started(nodes))
        for statement in (
            "CREATE STREAM orders (id INT, item INT)"
            f" WITH (partitions = 3, retention = '{retention}')",
            "CREATE TABLE rates (item INT PRIMARY KEY, cents INT)"
            " WITH (partitions = 2, history = '1 second')",
            BILLED,
            "INSERT INTO rates VALUES (0, 0), (1, 0)",
        ):
            nodes[0].sql(statement)
        return nodes

    def assert_billed(self, nodes: list[Node], rows: list[tuple[Any, ...]]) -> None:
        """A node may fail a read while it starts, but the first that succeeds must be right."""
        for node in nodes:
            self.assertCountEqual(until(partial(node.sql, "TABLE billed")), rows)

    def assert_audit(self, node: Node) -> None:
        [row] = until(partial(node.sql, "AUDIT VIEW billed"))
        self.assertIn("equal", row)

    def test_later_changes_alter_no_row(self) -> None:
        [node] = self.start(1)
        node.sql(
            """CREATE MATERIALIZED VIEW below AS SELECT o.id, r.cents FROM orders o
            LEFT JOIN rates FOR SYSTEM_TIME AS OF PROCTIME() r
            ON o.item = r.item AND o.id < r.cents"""
        )
        node.sql("UPDATE rates SET cents = 2")
        node.sql("INSERT INTO orders VALUES (1, 1), (2, 1), (3, 9)")
        # An event meets the writes of its own transaction.
        node.sql("BEGIN; INSERT INTO orders VALUES (4, 1); UPDATE rates SET cents = 7; COMMIT")
        node.sql("DELETE FROM rates WHERE item = 1")
        node.sql("INSERT INTO orders VALUES (5, 1), (6, 0)")
        node.sql("INSERT INTO rates VALUES (9, 50)")
        rows = [(1, 2), (2, 2), (3, None), (4, 7), (5, None), (6, 7)]
        self.assert_billed([node], rows)
        self.assertCountEqual(node.sql("TABLE below"), [rows[0], (2, None), *rows[2:]])

        node.sql("ALTER TABLE rates RENAME COLUMN cents TO price")
        node.sql("ALTER TABLE rates RENAME TO prices")
        with killed(node):
            pass
        self.assert_billed([node], rows)
        self.assert_audit(node)

        query = "SELECT 1 FROM orders JOIN prices FOR SYSTEM_TIME AS OF PROCTIME() USING (item)"
        self.assertIn("only in a materialized view", node.error(query))

    def test_all_copies_follow_the_append_times_of_concurrent_writes(self) -> None:
        nodes = self.start(3)
        # This stream gets each change of the table, with the same append time.
        nodes[0].sql("CREATE STREAM changes (item INT, cents INT)")

        def change(node: Node, item: int, cents: int) -> None:
            node.sql(
                f"""BEGIN; UPDATE rates SET cents = {cents} WHERE item = {item};
                INSERT INTO changes VALUES ({item}, {cents}); COMMIT"""
            )

        def reprice(item: int) -> None:
            for cents in range(1, 30):
                change(nodes[item], item, cents)

        def order(number: int) -> None:
            for n in range(number * 100, number * 100 + 30):
                nodes[number].sql(f"INSERT INTO orders VALUES ({n}, {n % 2})")
                own = nodes[number - 1].sql(f"SELECT count(*) FROM billed WHERE id = {n}")
                self.assertEqual(own, [(1,)])

        for item in range(2):
            change(nodes[0], item, 0)
        # The read closes the time of these changes, so that every order is later.
        self.assert_billed(nodes, [])
        with ThreadPoolExecutor(5) as pool:
            tasks = [pool.submit(reprice, item) for item in range(2)]
            tasks += [pool.submit(order, number) for number in range(3)]
        for task in tasks:
            task.result()

        changes = nodes[0].sql("SELECT item, cents, _appended_at FROM changes")
        rows = [
            (n, max(cents for key, cents, since in changes if key == item and since <= at))
            for n, item, at in nodes[0].sql("SELECT id, item, _appended_at FROM orders")
        ]
        new = self.enterContext(Node("--name=new", *FLAGS, seed=nodes[0]))
        self.assert_billed([*nodes, new], rows)
        self.assert_audit(new)

    def test_a_new_node_gets_the_rows_whose_events_are_gone(self) -> None:
        [node] = self.start(1, retention="1 second")
        for n in range(3):
            node.sql(f"INSERT INTO orders VALUES ({n}, 1)")
            node.sql(f"UPDATE rates SET cents = {n + 1}")
        until(lambda: node.sql("SELECT count(*) FROM orders") == [(0,)])
        new = self.enterContext(Node("--name=new", *FLAGS, seed=node))
        self.assert_billed([node, new], [(0, 0), (1, 1), (2, 2)])
        new.sql("INSERT INTO orders VALUES (3, 1)")
        self.assert_billed([node, new], [(0, 0), (1, 1), (2, 2), (3, 3)])
