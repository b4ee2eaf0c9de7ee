"""A view whose events are gone borrows the rows of its table, and can always get them back."""

from functools import partial

from federation.servers import Node, once_available, until
from transactions.cluster import killed, started

from .follower import files_with
from .test_layers import ANN, FLAGS, Case

SHELVES = "SELECT shelf, count(*) AS n{} FROM orders JOIN items USING (item) GROUP BY shelf"
NAMES = "SELECT customer FROM orders UNION ALL SELECT shelf FROM items"


class Borrowing(Case):
    def await_borrowing(self, *views):
        for view in views:
            until(lambda view=view: self.assertEqual(self.entries(view, "rows of items"), 0))

    def await_compaction(self):
        """Changes no row, and waits until the table's log has lost all events before."""
        partitions = "FROM system.partitions WHERE stream = 'items'"
        self.sql("UPDATE items SET shelf = shelf")
        [(end,)] = self.sql(f"SELECT sum(end_offset) {partitions}")
        until(lambda: self.sql(f"SELECT sum(start_offset) >= {end} {partitions}") == [(True,)])

    def test_an_erasure_and_a_measure_get_the_rows_of_a_compacted_table(self):
        self.start("1 second")
        self.create("shelves", SHELVES.format(""))
        self.create("names", NAMES)
        self.order()
        self.sql("INSERT INTO orders VALUES (4, 'b', 9)")
        self.expire()
        self.await_compaction()
        self.await_borrowing("shelves", "names")

        # The shelf that is named like a customer has to come back.
        self.sql(f"DELETE FROM orders WHERE customer IN ('{ANN}', 'b')")
        self.assert_rows("names", ("a",), ("b",), ("bob",), ("bob",))
        self.create("shelves", SHELVES.format(", max(id)"))
        self.await_borrowing("shelves", "names")
        self.sql("ALTER TABLE items RENAME shelf TO place")
        self.sql("UPDATE items SET place = 'c' WHERE item = 2")
        self.sql("INSERT INTO orders VALUES (5, 'cy', 2)")
        self.assert_rows("shelves", ("a", 1, None), ("c", 3, 5))
        self.assert_rows("names", ("a",), ("c",), ("bob",), ("bob",), ("cy",))
        until(lambda: self.assertEqual(files_with(self.node, ANN), []))

    def test_a_restored_view_and_a_new_holder_go_on_borrowing(self):
        self.start("1 second")
        self.create("shelves", SHELVES.format(""))
        self.order()
        self.expire()

        def join():
            self.node = self.enterContext(Node("--name=new", *FLAGS, seed=self.node))
            self.sql = self.node.sql
            until(lambda: "imported the state of a dataflow" in self.node.output())

        def crash():
            with killed(self.node):
                pass

        for shelf, move in zip("cde", (crash, self.restore, join), strict=True):
            self.await_compaction()
            self.await_borrowing("shelves")
            move()
            self.sql(f"UPDATE items SET shelf = '{shelf}' WHERE item = 2")
            self.assert_rows("shelves", ("a", 1), (shelf, 2))
        self.await_borrowing("shelves")

    def test_a_view_retracts_the_rows_that_a_recovery_has_taken_from_its_table(self):
        nodes = [Node(f"--name=n{number}", *FLAGS) for number in range(3)]
        self.node = self.enterContext(started(nodes))[0]
        self.sql = self.node.sql
        self.sql("CREATE STREAM orders (id INT, item INT) WITH (retention = '1 second')")
        self.sql("""CREATE TABLE items (item INT PRIMARY KEY, note TEXT, shelf TEXT)
            WITH (partitions = 3, replicas = 1, everywhere = true)""")
        self.create("shelves", SHELVES.format(""))
        each = "FROM generate_series(1, 30) g (n)"
        shelve = f"""INSERT INTO items SELECT n, repeat('x', 50000), '{{}}' {each}
            ON CONFLICT (item) DO UPDATE SET shelf = excluded.shelf"""
        self.sql(shelve.format("a"))
        self.sql("TABLE shelves")
        self.await_borrowing("shelves")
        self.sql(f"INSERT INTO orders SELECT n, n {each}")
        self.expire()

        for node in nodes:
            node.kill()
        for _ in range(2):
            self.node.run("recover", "--data-dir=data", online=False)
        self.node.start()
        self.assertLess(once_available(partial(self.sql, "SELECT count(*) FROM items")), [(30,)])
        self.assert_rows("shelves", ("a", 30))
        self.create("shelves", SHELVES.format(", max(id)"))
        for shelf in "bc":
            self.sql(shelve.format(shelf))
            self.assert_rows("shelves", (shelf, 30, None))
