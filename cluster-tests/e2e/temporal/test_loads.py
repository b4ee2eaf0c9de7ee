"""For a temporal join, a COPY above the size limit of a transaction counts from its commit."""

import select
import unittest
from functools import partial

from federation.servers import Node, once_available, until
from transactions.cluster import started

from .test_joins import BILLED

#: A transaction may have 8 MB, and no temporary file holds the rest back.
FLAGS = ("--query-memory-bytes=32MB", "--spill-bytes=1MB", "--segment-bytes=1MB")
ROWS = 16_000
#: These have a row before the COPY, or come early or late in it.
ITEMS = (0, 1, 2, 3, 4, ROWS - 1)


class Loads(unittest.TestCase):
    def setUp(self) -> None:
        self.nodes = [Node(f"--name=n{number}", *FLAGS) for number in range(3)]
        self.enterContext(started(self.nodes))
        for statement in (
            "CREATE STREAM orders (id INT, item INT)",
            "CREATE TABLE rates (item INT PRIMARY KEY, cents INT, note TEXT) WITH (partitions = 2)",
            BILLED,
            "INSERT INTO rates VALUES (0, 1, '')",
            "TABLE billed",
        ):
            self.nodes[0].sql(statement)
        self.rows: list[tuple[int, int | None]] = []

    def order_each(self, rates: dict[int, int]) -> None:
        """Orders each item, and requires that every node finds it at these rates."""
        orders = list(enumerate(ITEMS, len(self.rows)))
        self.nodes[1].sql(f"INSERT INTO orders VALUES {', '.join(map(str, orders))}")
        self.rows += [(number, rates.get(item)) for number, item in orders]
        for node in self.nodes:
            self.assertCountEqual(node.sql("TABLE billed"), self.rows)

    def test_an_event_during_the_copy_meets_none_of_its_rows_on_any_node(self) -> None:
        first, second, _ = self.nodes
        session = self.enterContext(first.connect())
        with session.cursor().copy("COPY rates FROM STDIN") as copy:
            for item in range(ROWS):
                copy.write_row([item, 2, "x" * 1000])
            while session.pgconn.flush():
                select.select([], [session.fileno()], [], 60)
            staged = f'SELECT count(*) FROM system.transactions WHERE "rows" >= {ROWS // 2}'
            until(lambda: second.sql(staged) == [(1,)])
            self.order_each({0: 1})

        # The read closes the time of the commit, so that the next orders are later.
        first.sql("TABLE billed")
        self.order_each(dict.fromkeys(ITEMS, 2))
        self.assertEqual(first.sql("SELECT count(*) FROM rates"), [(ROWS,)])

        # A copy that is built now finds rows in the log that were staged before the first orders.
        first.sql(BILLED.replace("billed", "later"))
        for node in self.nodes:
            self.assertCountEqual(once_available(partial(node.sql, "TABLE later")), self.rows)
        [audit] = second.sql("AUDIT VIEW billed")
        self.assertIn("equal", audit)
