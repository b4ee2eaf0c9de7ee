"""Views that read a stream beside the changes of other views, and keep the history of both."""

import signal

import psycopg
from federation.servers import Node, until, until_redundant
from transactions.cluster import killed

from .follower import Follower, files_with
from .test_layers import ANN, FLAGS, JOIN, Case

REFUNDED = """SELECT customer, shelf, sum(cents)::BIGINT AS cents{}
    FROM refunds JOIN joined USING (id) GROUP BY 1, 2"""


class Mirrors(Case):
    def mirror(self):
        """Creates a reader after the events of its input have expired, and lets its own expire."""
        self.start(retention="1 second")
        self.sql("""CREATE STREAM refunds (id INT, clerk TEXT, cents INT)
            WITH (partitions = 2, retention = '1 second')""")
        self.create("joined", JOIN.format(""))
        self.order()
        self.expire()
        self.create("refunded", REFUNDED.format(""))
        self.create("people", "SELECT clerk FROM refunds UNION ALL SELECT customer FROM joined")
        self.sql("INSERT INTO refunds VALUES (1, 'bob', 10), (2, 'eve', 20), (3, 'eve', 40)")
        until(lambda: self.sql("SELECT count(*) FROM refunds") == [(0,)])
        self.assert_rows("refunded", (ANN, "a", 10), ("bob", "b", 60))

    def test_a_reader_keeps_its_history_when_its_input_is_replaced(self):
        self.mirror()
        self.assertNotIn("events of orders", str(self.sql("EXPLAIN VIEW refunded")))
        follower = self.enterContext(Follower([self.node], "refunded"))
        follower.reach()

        self.sql("ALTER STREAM orders SET (retention = 'forever')")
        self.sql(f"INSERT INTO orders VALUES (1, '{ANN}', 1), (2, 'bob', 2)")
        follower.reach()
        self.assert_rows("refunded", (ANN, "a", 20), ("bob", "b", 80))
        self.create("joined", JOIN.format(", item"), "WITH (accept_history_loss = true)")
        self.assert_rows("refunded", (ANN, "a", 10), ("bob", "b", 20))
        follower.reach()

        # A fold in another order has the same rows, so the subscriber hears only of the new one.
        del follower.changes[:]
        fold = """SELECT id, customer, chr(96 + item) AS shelf, item FROM orders
            GROUP BY id, customer, item ORDER BY id DESC"""
        self.create("joined", fold)
        self.sql("INSERT INTO orders VALUES (3, 'cy', 3)")
        follower.reach()
        self.assertEqual(follower.changes, [("upsert", "cy", "c", 40)])

        with self.assertRaisesRegex(psycopg.Error, "this replacement.*would lose the events"):
            self.create("joined", "SELECT 1::INT id, 'a' customer, 'b' shelf, 1::INT item")
        self.create("joined", fold, "WITH (shards = 2)")
        self.sql("ALTER MATERIALIZED VIEW joined RENAME TO sales")
        self.sql("ALTER STREAM refunds RENAME cents TO amount")
        self.restore()
        self.sql("INSERT INTO refunds VALUES (3, 'eve', 1)")
        self.assert_rows("refunded", (ANN, "a", 10), ("bob", "b", 20), ("cy", "c", 41))

    def test_erasures_reach_a_reader_from_both_sides(self):
        self.mirror()
        self.create("above", "SELECT DISTINCT customer FROM refunded", "WITH (dataflow = true)")
        self.sql(f"DELETE FROM orders WHERE customer = '{ANN}'")
        until(lambda: self.assertEqual(files_with(self.node, ANN), []))
        self.assert_rows("refunded", ("bob", "b", 60))
        self.assert_rows("above", ("bob",))

        # The clerk goes, and the customer of the same name stays.
        self.sql("DELETE FROM refunds WHERE clerk = 'bob'")
        self.assert_rows("people", ("eve",), ("eve",), ("bob",), ("bob",))

        self.sql("ALTER STREAM orders SET (retention = 'forever')")
        self.sql("INSERT INTO orders VALUES (1, 'cy', 1), (2, 'dan', 1)")
        self.sql("DELETE FROM orders WHERE customer = 'dan'")
        self.assert_rows("refunded", ("cy", "a", 10), ("bob", "b", 60))

    def test_a_reader_gains_a_measure(self):
        self.mirror()
        self.create("refunded", REFUNDED.format(", max(clerk)"))
        self.sql("INSERT INTO refunds VALUES (2, 'dan', 1)")
        self.sql("UPDATE items SET shelf = 'z'")
        with killed(self.node):
            pass
        self.assert_rows("refunded", (ANN, "z", 10, None), ("bob", "z", 61, "dan"))
        self.assertEqual(self.sql("AUDIT VIEW refunded")[0][5], "not comparable")

    def test_a_new_node_imports_a_reader_and_its_input(self):
        self.mirror()
        old = self.node
        self.node = self.enterContext(Node("--name=new", *FLAGS, seed=old))
        self.sql = self.node.sql
        self.sql("UPDATE items SET shelf = 'z' WHERE item = 2")
        third = self.enterContext(Node("--name=third", *FLAGS, seed=old))
        until_redundant([old, self.node, third])
        until(lambda: self.node.output().count("imported the state of a dataflow") >= 3)
        old.kill(signal.SIGTERM)
        self.sql("INSERT INTO orders VALUES (3, 'cy', 1)")
        self.assert_rows("refunded", (ANN, "a", 10), ("bob", "z", 60), ("cy", "a", 40))

    def test_a_reader_follows_a_large_input_through_a_crash(self):
        self.start()
        self.sql("CREATE STREAM refunds (id INT, cents INT)")
        self.sql("INSERT INTO orders SELECT n, 'c' || n % 7, 1 FROM generate_series(1, 20000) n")
        self.sql("INSERT INTO refunds SELECT 10 * n, n FROM generate_series(1, 2000) n")
        self.create("joined", JOIN.format(""))
        self.create("refunded", REFUNDED.format(""))
        self.create("counted", "SELECT count(*) FROM joined, (SELECT max(id) FROM refunds) r")
        query = JOIN.format("") + " WHERE id % 3 <> 0 ORDER BY customer"
        self.create("joined", query)
        with killed(self.node):
            pass
        self.assert_rows("refunded", *self.sql(REFUNDED.format("")))
        self.assert_rows("counted", (13334,))
        [audit] = self.sql("AUDIT VIEW refunded")
        self.assertEqual((audit[5], audit[-1]), ("equal", None))

    def test_a_horizon_needs_no_copy_of_a_view_that_it_joins_afterwards(self):
        self.start()
        self.sql("""CREATE STREAM hits (at TIMESTAMPTZ NOT NULL, id INT)
            WITH (partitions = 1, event_time = 'at')""")
        self.create("joined", JOIN.format(""))
        self.order()
        hours = "SELECT tumble(at, INTERVAL '1 hour') AS hour, id, count(*) AS n FROM hits"
        hours += " GROUP BY 1, 2"
        query = "SELECT customer, n FROM {} h JOIN joined USING (id)"
        self.create("seen", query.format(f"({hours})"), "WITH (final_after = '1 minute')")
        self.create("hourly", hours, "WITH (final_after = '1 minute', retention = '2 hours')")
        self.create("lately", "SELECT shelf, n FROM hourly JOIN items ON item = id")
        for hour, order in [(1, 1), (1, 1), (9, 2), (1, 1)]:
            self.sql(f"INSERT INTO hits VALUES ('2026-01-01 0{hour}:30Z', {order})")
        self.assert_rows("seen", (ANN, 2), ("bob", 1))
        self.assert_rows("lately", ("b", 1))
        self.assertEqual(self.entries("seen", "rows of joined"), 3)
        self.assertEqual(self.entries("lately", "changes of hourly"), 0)
