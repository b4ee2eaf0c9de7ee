"""The rows of a table are only with the replicas of their partition, and every node serves them."""

import time
from contextlib import suppress
from functools import partial

import alluvium_client
import psycopg
from changes.follower import Follower, files_with
from federation.servers import once_available, until, until_redundant
from transactions.sessions import repeating
from upgrades.release import HOLD, OLD_BINARY, stop_for_upgrade

from .case import IS_FULL, TOTAL, Case, metric, transfer

BRANCHES = "SELECT branch, sum(balance)::BIGINT AS balance FROM accounts GROUP BY 1"


def is_balanced(rows):
    return sum(row[2] for row in rows.elements()) == 0


class Reads(Case):
    def test_statements_indexes_views_and_backups_over_slices(self):
        self.start(3)
        self.create_accounts(18_000, "partitions = 6, replicas = 1")
        self.assertLess(max(self.await_stored(18_000)), 7_000)
        self.sql(f"CREATE MATERIALIZED VIEW branches AS {BRANCHES}")
        self.sql("CREATE INDEX ON accounts (balance DESC)")
        self.sql("""CREATE TABLE names (branch INT PRIMARY KEY, name TEXT)
            WITH (replicas = 1, everywhere = true)""")
        self.sql("INSERT INTO names VALUES (1, 'one'), (2, 'two')")
        self.await_stored(18_000 + 3 * 2)
        [(before,)] = self.sql("SELECT now()::TEXT")

        self.sql("UPDATE accounts SET balance = id WHERE id <= 100")
        self.sql("DELETE FROM accounts WHERE id IN (99, 17000)")
        self.sql("INSERT INTO accounts VALUES (1, 1, 0) ON CONFLICT (id) DO UPDATE SET balance = 2")
        self.assertIn("duplicate", self.nodes[1].error("INSERT INTO accounts VALUES (5, 5, 5)"))
        joined = "SELECT name, sum(balance) FROM accounts JOIN names USING (branch) GROUP BY 1"
        ranked = "SELECT id, rank() OVER (ORDER BY balance DESC) AS place FROM accounts"
        expected = {
            TOTAL: [(17_998, 4_952)],
            "SELECT count(*) FROM accounts": [(17_998,)],
            "SELECT count(*) FROM accounts WHERE balance > 90": [(9,)],
            "SELECT id FROM accounts WHERE id IN (7, 99, 8, 9) ORDER BY 1": [(7,), (8,), (9,)],
            "SELECT id FROM accounts ORDER BY id LIMIT 2": [(1,), (2,)],
            "SELECT id FROM accounts ORDER BY balance DESC OFFSET 1 LIMIT 2": [(98,), (97,)],
            f"SELECT place FROM ({ranked}) r WHERE id = 97": [(3,)],
            f"{joined} ORDER BY 1": [("one", 461), ("two", 470)],
            "SELECT count(*) FROM accounts a JOIN accounts b ON a.id = b.balance": [(99,)],
            "SELECT sum(balance) FROM branches": [(4_952,)],
            f"{TOTAL} AS OF '{before}'": [(18_000, 0)],
        }
        for query, rows in expected.items():
            self.assertEqual(self.nodes[1].sql(query), rows, query)
        self.assertIn("SnapshotScanExec", str(self.sql(f"EXPLAIN ANALYZE {TOTAL}")))
        self.assertIn("CoordinatorExec", str(self.sql(f"EXPLAIN ANALYZE {joined}")))
        self.assertEqual(self.sql("AUDIT VIEW branches")[0][5], "equal")

        self.sql("ALTER TABLE accounts ADD COLUMN note TEXT DEFAULT 'none'")
        self.sql("UPDATE accounts SET note = 'some' WHERE id = 50")
        noted = "SELECT id, note FROM accounts WHERE balance IN (50, 51) ORDER BY 1"
        for node in [self.nodes[2], self.restored()]:
            self.assertEqual(node.sql(noted), [(50, "some"), (51, "none")])

    def test_writes_through_a_node_without_a_replica_outlast_a_frozen_owner(self):
        self.start(5)
        self.sql("CREATE STREAM s (n INT) PARTITION BY (n) WITH (partitions = 10)")
        self.create_accounts(100, "partitions = 10")
        writes = [
            "INSERT INTO s SELECT * FROM range(100)",
            "UPDATE accounts SET balance = balance + 1",
        ]
        for write, asked, frozen in zip(writes, self.nodes[1:3], self.nodes[3:], strict=True):
            until_redundant(self.nodes)
            asked.sql(write)
            with frozen.frozen():
                asked.sql(write)
        self.assertEqual(self.sql("SELECT count(*) FROM s"), [(200,)])
        self.assertEqual(self.sql(TOTAL), [(100, 200)])

    def test_a_repeated_lookup_needs_only_the_node_that_has_the_row(self):
        self.start(3)
        self.create_accounts(30, "partitions = 3, replicas = 1")
        keys = self.sql("SELECT min(id) FROM accounts GROUP BY _partition")
        query = "SELECT id FROM accounts WHERE id = %s"
        found = 0
        with self.nodes[0].connect() as session:
            session.execute("SET statement_timeout = '5s'")
            session.execute(query, [1])
            self.nodes[2].kill()
            for (key,) in keys:
                with suppress(psycopg.Error):
                    found += session.execute(query, [key]).fetchall() == [(key,)]
        self.assertEqual(found, 2)

    def test_subscribers_see_whole_transactions_and_deleted_rows_leave_the_disks(self):
        self.start(3, "--segment-age=200ms")
        self.create_accounts(20, "partitions = 3, replicas = 1")
        follower = Follower(self.nodes, "accounts")
        follower.invariant = is_balanced
        with follower, Follower(self.nodes[1:], "accounts", "id = 7") as keyed:
            with repeating(*(partial(transfer, node, 20) for node in self.nodes)):
                for node in self.nodes * 15:
                    self.assertEqual(node.sql(TOTAL), [(20, 0)])
            follower.reach()
            keyed.reach()
        transfer(self.nodes[1], 20)
        follower.catch_up()

        self.sql("""CREATE TABLE notes (id TEXT PRIMARY KEY, note TEXT)
            WITH (partitions = 3, replicas = 1, history = '1 second')""")
        self.sql("INSERT INTO notes VALUES ('a', 'aQ7zX9kW'), ('b', 'stays')")
        self.assertTrue(any(files_with(node, "aQ7zX9kW") for node in self.nodes))
        self.sql("DELETE FROM notes WHERE id = 'a'")
        until(lambda: not any(files_with(node, "aQ7zX9kW") for node in self.nodes))
        with alluvium_client.Client(self.nodes[2].client) as client:
            found = client.lookup("notes", {"id": "b"}).rows()
            self.assertEqual(found, [{"id": "b", "note": "stays"}])


class Moves(Case):
    def read(self, count):
        started = time.monotonic()
        self.assertEqual(once_available(partial(self.sql, TOTAL)), [(count, 0)])
        # Only a full run has the machine to itself.
        self.assertLess(time.monotonic() - started, 5 if IS_FULL else 60)

    def test_a_node_joins_and_another_is_killed(self):
        count = 400_000 if IS_FULL else 48_000
        self.start(4)
        self.create_accounts(count, "partitions = 4")
        self.await_stored(3 * count)
        follower = self.enterContext(Follower(self.nodes[:1], "accounts", "id <= 20"))
        follower.invariant = is_balanced
        write = partial(once_available, partial(transfer, self.nodes[0], 20))
        with repeating(write, partial(self.read, count)):
            new = self.join("--name=new")
            until(lambda: metric(new, "table_rows") > 0)
            until_redundant(self.nodes)
            self.await_stored(3 * count)
            self.nodes[1].kill()
            for _ in range(3):
                write()
                self.read(count)
        follower.reach()

        # The new node has copied its slices, and has computed none from the log.
        slices = round(metric(new, "table_rows") / (count / 4))
        self.assertEqual(new.output().count("imported the state of a dataflow"), slices)

    def test_a_released_table_is_divided_under_reads(self):
        self.start(3, *([] if OLD_BINARY else [HOLD]), binary=OLD_BINARY)
        self.create_accounts(300, "partitions = 3, replicas = 1")
        self.sql(f"CREATE MATERIALIZED VIEW branches AS {BRANCHES}")
        for node in self.nodes:
            stop_for_upgrade(node)
            node.start()
        once_available(partial(self.sql, TOTAL))
        with repeating(lambda: self.assertEqual(self.sql(TOTAL), [(300, 0)])):
            self.await_stored(300)
            self.sql("ALTER TABLE accounts SET (everywhere = true)")
            self.await_stored(900)

            # A subscriber and a view outlast the copy from which they have read.
            with Follower(self.nodes, "accounts") as follower:
                follower.reach()
                with repeating(partial(transfer, self.nodes[1], 300)):
                    self.sql("ALTER TABLE accounts SET (everywhere = false)")
                    self.await_stored(300)
                follower.reach()
        self.assertCountEqual(self.sql("TABLE branches"), self.sql(BRANCHES))

    def test_a_survivor_keeps_the_rows_of_its_own_partitions(self):
        self.start(3)
        self.create_accounts(300, "partitions = 3, replicas = 1")
        self.sql(f"CREATE MATERIALIZED VIEW branches AS {BRANCHES}")
        self.sql("UPDATE accounts SET balance = 1")
        kept = self.await_stored(300)[0]
        for node in self.nodes:
            node.kill()
        self.nodes[0].run("recover", "--data-dir=data", online=False)
        self.nodes[0].start()
        self.assertEqual(once_available(partial(self.sql, TOTAL)), [(kept, kept)])
        self.sql("INSERT INTO accounts SELECT n, 0, 0 FROM generate_series(301, 600) g (n)")
        self.assertEqual(self.sql(TOTAL), [(kept + 300, kept)])
        self.assertCountEqual(self.sql("TABLE branches"), self.sql(BRANCHES))
