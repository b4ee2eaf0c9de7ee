"""Views that read the changes of a view with shards."""

import re
import signal
from functools import partial

from changes.follower import Follower, files_with
from changes.test_layers import ANN, JOIN, Case
from federation.servers import Node, once_available, until, until_redundant
from transactions.cluster import killed
from transactions.sessions import repeating

from .counters import await_shards, copies, explained
from .test_moves import Transfers

SHARDS = "WITH (shards = 3)"
STORED = "WITH (dataflow = true)"
SHELVES = "SELECT shelf, count(*) AS n FROM joined GROUP BY shelf"


class OneNode(Case):
    def join(self):
        self.start(retention="1 second")
        self.create("joined", JOIN.format(""), SHARDS)
        self.order()
        self.expire()

    def test_ten_readers_have_the_history_of_the_join_and_none_of_its_state(self):
        self.join()
        for number in range(10):
            self.create(f"r{number}", f"SELECT count(*) + {number} AS n FROM joined", STORED)
        self.sql("INSERT INTO orders VALUES (4, 'cy', 1)")
        for number in range(10):
            self.assert_rows(f"r{number}", (4 + number,))
            self.assertIn("changes of joined", explained(self.node, f"r{number}")[0])
            self.assertLessEqual(self.entries(f"r{number}"), 2)

    def test_a_reader_has_indexes_and_subscribers_through_all_changes_below_it(self):
        self.join()
        self.create("shelves", SHELVES)
        self.sql("CREATE INDEX ON shelves (n DESC)")
        with Follower([self.node], "shelves") as follower:
            follower.reach()
            self.sql("ALTER MATERIALIZED VIEW joined SET (shards = 2)")
            await_shards(self.node, "joined", 2)
            self.sql("UPDATE items SET shelf = 'c' WHERE item = 2")
            follower.reach()
        for number in signal.SIGTERM, signal.SIGKILL:
            self.node.kill(number)
            with killed(self.node):
                pass
            once_available(partial(self.sql, "INSERT INTO orders VALUES (4, 'cy', 1)"))
            follower.catch_up()
        self.restore()
        self.sql("INSERT INTO orders VALUES (5, 'cy', 2)")
        self.assert_rows("shelves", ("a", 3), ("c", 3))

    def test_an_erasure_reaches_the_readers_and_the_changes_that_wait_for_them(self):
        self.start(retention="1 second")
        self.sql("CREATE STREAM refunds (id INT, cents INT) WITH (retention = '1 second')")
        self.create("joined", JOIN.format(""), SHARDS)
        self.create("people", "SELECT DISTINCT customer FROM joined", STORED)
        self.create("refunded", "SELECT customer, cents FROM refunds JOIN joined USING (id)")
        self.order()
        self.sql("INSERT INTO refunds VALUES (1, 10), (2, 20)")
        self.expire()
        until(lambda: self.sql("SELECT count(*) FROM refunds") == [(0,)])
        self.assert_rows("refunded", (ANN, 10), ("bob", 20))

        self.sql(f"DELETE FROM orders WHERE customer = '{ANN}'")
        self.assert_rows("people", ("bob",))
        self.assert_rows("refunded", ("bob", 20))
        until(lambda: self.assertEqual(files_with(self.node, ANN), []))

        # The reader of two streams keeps its own history.
        self.restore()
        self.sql("INSERT INTO orders VALUES (1, 'cy', 1)")
        self.assert_rows("refunded", ("cy", 10), ("bob", 20))


# Each reader must be balanced, and at the cut of the shards and of the table.
LAYERS = """SELECT t.balance, m.balance, t.versions, m.versions, (SELECT sum(versions) FROM v),
    (SELECT sum(version) FROM accounts WHERE id < 20) FROM top t, mixed m"""


def kept_changes(node):
    return set(re.findall(r"changes for other views: (\d+) bytes", str(explained(node, "v"))))


class Cluster(Transfers):
    def read_layers(self):
        [(top, mixed, *versions)] = self.sql(LAYERS)
        self.assertEqual((top, mixed, len(set(versions))), (0, 0, 1), versions)

    def test_a_holder_that_was_declared_dead_scans_the_shards_again(self):
        self.start(3, "shards = 3, replicas = 2", accounts=100)
        total = "SELECT sum(versions)::BIGINT FROM v"
        self.sql(f"CREATE MATERIALIZED VIEW total (versions) {STORED} AS {total}")
        for node in self.nodes:
            self.assertEqual(node.sql("TABLE total"), [(0,)])

        # This node learns from another that the changes are gone.
        def has_first_shard(node):
            return any(copy.node == "this node" for copy in copies(node, "v") if copy.shard == 0)

        until(lambda: len(copies(self.nodes[0], "v")) == 6)
        [absent] = [node for node in self.nodes if not has_first_shard(node)]
        other = next(node for node in self.nodes if node is not absent)
        self.sql = other.sql
        with absent.frozen():
            until(lambda: once_available(self.transfer) or self.versions != 0)
            until(lambda: kept_changes(other) == {"0"})
        until_redundant(self.nodes)
        self.assertEqual(absent.sql("TABLE total"), self.sql(total))

    def test_transfers_balance_above_shards_while_nodes_fail(self):
        self.start(4, "shards = 4, replicas = 2")
        self.sql("CREATE TABLE cities (city INT PRIMARY KEY, name TEXT)")
        self.sql("INSERT INTO cities SELECT n, 'c' || n FROM range(7) g (n)")
        sums = "sum(balance)::BIGINT AS balance, sum(versions)::BIGINT AS versions"
        for name, query in [
            ("halves", f"SELECT city % 2 AS half, {sums} FROM v GROUP BY 1"),
            ("top", f"SELECT {sums} FROM halves"),
            ("mixed", f"SELECT {sums} FROM v JOIN cities USING (city)"),
        ]:
            self.sql(f"CREATE MATERIALIZED VIEW {name} {STORED} AS {query}")
        self.read_layers()

        follower = Follower(self.nodes[:1], "halves")
        follower.invariant = lambda rows: sum(row[1] for row in rows) == 0
        with follower, repeating(self.read_layers):
            with self.under_load():
                until_redundant(self.nodes)
                with killed(self.nodes[1]):
                    self.await_transfers()
                new = self.enterContext(Node("--name=new", seed=self.nodes[0]))
                until_redundant([*self.nodes, new])
                until(lambda: len(copies(new, "v")) == 8)
                with self.nodes[2].frozen():
                    self.await_transfers()
            until_redundant([*self.nodes, new])
        follower.catch_up()
        for node in (*self.nodes, new):
            self.assertEqual(node.sql("TABLE top"), self.sql(f"SELECT {sums} FROM v"))
        self.assertEqual([row[5] for row in self.sql("AUDIT VIEW mixed")], ["equal"])
