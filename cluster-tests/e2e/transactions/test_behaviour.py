"""What cannot be compared with PostgreSQL step by step: views, DDL, limits and contention."""

import itertools
import urllib.request
from collections import Counter
from functools import partial

import alluvium_client
import psycopg
from federation.servers import until
from row_security import case as security

from .case import Case
from .sessions import WAIT_SECONDS, in_background, outcome, repeating, waiting

BULK_ROWS = 20_000
FILL = f"INSERT INTO t SELECT i, 0 FROM generate_series(3, {BULK_ROWS}) AS g (i)"


class Behaviour(Case):
    def test_materialized_views_show_only_committed_rows(self):
        self.a.execute("""CREATE MATERIALIZED VIEW fold AS SELECT count(*) AS n FROM s;
            CREATE MATERIALIZED VIEW flow AS SELECT sum(n) AS n FROM t""")
        self.begin_writes()
        self.assert_rows(self.a, "SELECT fold.n, flow.n FROM fold, flow", (0, 0))
        self.assert_writes(self.a, True)
        self.a.commit()
        self.assert_rows(self.b, "SELECT fold.n, flow.n FROM fold, flow", (1, 2))

    def test_aborted_rows_get_no_offsets(self):
        self.begin_writes()
        self.b.execute("INSERT INTO s VALUES (2, 0)")
        self.a.rollback()
        self.a.execute("""BEGIN; SAVEPOINT p; INSERT INTO s VALUES (3, 0); ROLLBACK TO p;
            INSERT INTO s VALUES (4, 0); COMMIT""")
        self.assert_rows(self.b, "SELECT id, _offset FROM s", (2, 0), (4, 1))

    def test_a_subscriber_of_a_stream_gets_whole_transactions(self):
        self.a.execute("""CREATE STREAM legs (id BIGINT, n BIGINT) PARTITION BY (id)
            WITH (partitions = 3)""")
        client = self.enterContext(alluvium_client.Client(self.nodes[1].client))
        consumer = self.enterContext(client.consume("legs"))
        committed = {number for number in range(40) if number % 10 != 5}

        def read():
            counts = Counter()
            for events in consumer:
                counts.update(row["n"] for row in events.rows())
                self.assertLessEqual(set(counts.values()), {30}, counts)
                if len(counts) >= len(committed):
                    break
            return set(counts)

        reader = in_background(read)
        for number in range(40):
            rows = f"SELECT i, {number} FROM generate_series(1, 30) AS g (i)"
            end = "COMMIT" if number in committed else "ROLLBACK"
            self.a.execute(f"BEGIN; INSERT INTO legs {rows}; {end}")
        self.assertEqual(reader.result(WAIT_SECONDS), committed)

    def test_no_frontier_divides_a_transaction_for_a_subscriber_that_is_behind(self):
        self.a.execute("""CREATE STREAM backlog (id BIGINT, n BIGINT, body TEXT) PARTITION BY (id)
            WITH (partitions = 3)""")
        sizes = [500, 500, 500, 12_000, 500, 500]
        for number, size in enumerate(sizes):
            self.a.execute(f"""BEGIN; INSERT INTO backlog SELECT i, {number}, repeat('x', 1000)
                FROM generate_series(1, {size}) AS g (i); COMMIT""")
        rows = self.b.cursor().stream("SUBSCRIBE TO backlog FROM START")
        self.addCleanup(rows.close)
        frontiers = [
            count
            for count, row in enumerate(itertools.islice(rows, sum(sizes)), 1)
            if row[-1] is not None
        ]
        self.assertLessEqual(set(frontiers), set(itertools.accumulate(sizes)))
        self.assertLess(frontiers[0], sum(sizes))
        self.assertEqual(frontiers[-1], sum(sizes))

    def test_ddl_is_kept_with_a_warning(self):
        severities = []
        self.a.add_notice_handler(lambda notice: severities.append(notice.severity))
        self.a.execute("BEGIN; CREATE TABLE kept (id INT PRIMARY KEY); INSERT INTO kept VALUES (1)")
        self.a.rollback()
        self.assertIn("WARNING", severities)
        self.assert_rows(self.b, "SELECT id FROM kept")

    def test_ddl_of_the_same_session_keeps_its_writes(self):
        self.begin_writes()
        self.a.execute("ALTER TABLE t ADD COLUMN note TEXT; ALTER STREAM s RENAME COLUMN n TO m")
        self.a.execute("UPDATE t SET note = 'x' WHERE id = 1; ALTER TABLE t RENAME TO renamed")
        self.a.commit()
        self.assert_rows(self.b, "SELECT id, n, note FROM renamed", (1, 1, "x"), (2, 1, None))
        self.assert_rows(self.b, "SELECT m FROM s", (1,))

    def test_a_drop_commits_all_earlier_writes(self):
        self.begin_writes()
        self.a.execute("DROP STREAM s; UNDROP STREAM s")
        self.assertIn("before the DROP", self.assert_fails(self.a, "ROLLBACK", "0A000"))
        self.assert_writes(self.b, True)

    def test_a_failed_rebuild_keeps_its_rows_and_says_so(self):
        script = """CREATE TABLE t2 (id BIGINT PRIMARY KEY, n BIGINT);
            INSERT INTO t2 SELECT * FROM t; DROP TABLE t PURGE;
            ALTER TABLE t2 RENAME TO t; SELECT * FROM nowhere"""
        message = self.assert_fails(self.a, script, "42P01")
        self.assertRegex(message, "rows were kept.*changes of the catalog")
        self.assert_rows(self.b, "SELECT id FROM t", (1,), (2,))

    def test_ddl_of_another_session_moves_no_value_to_another_column(self):
        self.begin_writes()
        self.b.execute("ALTER TABLE t RENAME COLUMN n TO m; ALTER TABLE t ADD COLUMN n BIGINT")
        self.b.execute("ALTER STREAM s RENAME TO moved")
        (result, *_), message = outcome(self.a, "COMMIT")
        self.assertIn(result, ("COMMIT", "40001"), message)
        query = "SELECT sum(m), count(n), (SELECT count(*) FROM moved) FROM t"
        self.assert_rows(self.b, query, (2, 0, 1) if result == "COMMIT" else (0, 0, 0))

    def test_ddl_of_another_session_moves_no_row_to_another_stream(self):
        self.begin_writes()
        self.b.execute("DROP STREAM s; CREATE STREAM s (id BIGINT, n BIGINT)")
        (result, *_), message = outcome(self.a, "COMMIT")
        self.assertIn(result, ("COMMIT", "40001", "42P01"), message)
        query = "SELECT sum(n), (SELECT count(*) FROM s) FROM t"
        self.assert_rows(self.b, query, (2 if result == "COMMIT" else 0, 0))

    def test_a_deadlock_has_one_victim(self):
        self.a.execute("BEGIN; UPDATE t SET n = n + 1 WHERE id = 1")
        self.b.execute("BEGIN; UPDATE t SET n = n + 1 WHERE id = 2")
        first = in_background(lambda: outcome(self.a, "UPDATE t SET n = n + 1 WHERE id = 2"))
        outcomes = [outcome(self.b, "UPDATE t SET n = n + 1 WHERE id = 1"), first.result()]
        self.assertCountEqual([result[0] for result, _ in outcomes], ["40P01", "UPDATE 1"])
        self.a.commit()
        self.b.commit()
        self.assert_rows(self.a, "SELECT n FROM t", (1,), (1,))

    def test_timeouts_end_a_wait(self):
        self.a.execute("BEGIN; UPDATE t SET n = 1 WHERE id = 2")
        for setting, sqlstate in [("lock_timeout", "55P03"), ("statement_timeout", "57014")]:
            self.b.execute(f"SET {setting} = '200ms'")
            self.assert_fails(self.b, "UPDATE t SET n = 5", sqlstate)
            self.b.execute(f"RESET {setting}")
        self.a.rollback()
        self.assert_rows(self.a, "SELECT n FROM t FOR UPDATE", (0,), (0,))

    def test_a_statement_that_timed_out_changed_nothing(self):
        self.a.execute(FILL)
        # The timeout grows through all phases of the statement.
        for step in itertools.count(4):
            self.b.execute(f"SET statement_timeout = {int(1.6**step)}")
            (result, *_), message = outcome(self.b, "UPDATE t SET n = n + 1")
            if result != "57014":
                break
            self.assert_writes(self.a, False)
            self.b = self.session(-1)
        self.assertGreater(step, 4)
        self.assertIn(result, (f"UPDATE {BULK_ROWS}", "40003"), message)
        values = self.a.execute("SELECT DISTINCT n FROM t").fetchall()
        self.assertIn(values, [[(0,)], [(1,)]] if result == "40003" else [[(1,)]])

    def test_stricter_levels_refuse_writes(self):
        for level in ("REPEATABLE READ", "SERIALIZABLE"):
            for write in ("UPDATE t SET n = 1", "INSERT INTO s VALUES (1, 1)"):
                self.a.execute(f"BEGIN ISOLATION LEVEL {level}")
                self.assert_writes(self.a, False)
                self.assertIn("READ COMMITTED", self.assert_fails(self.a, write, "0A000"))
                self.a.rollback()

    def test_an_operator_ends_a_transaction(self):
        operator = self.nodes[1]
        until(lambda: operator.sql("SELECT id FROM system.transactions") == [], WAIT_SECONDS)
        self.begin_writes()
        [(name, *counts)] = operator.sql('SELECT id, "rows", locks FROM system.transactions')
        self.assertEqual(counts, [3, 2])
        self.assertEqual(operator.sql(f"SHOW TRANSACTION '{name}'"), [("in progress",)])
        blocked = in_background(lambda: self.b.execute("UPDATE t SET n = n * 2"))
        until(lambda: waiting(operator) == 1, WAIT_SECONDS)
        operator.sql(f"KILL TRANSACTION '{name}'")
        blocked.result()
        self.assert_fails(self.a, "COMMIT")
        self.assert_writes(self.b, False)

    def test_workers_take_each_job_once(self):
        self.a.execute("INSERT INTO t SELECT i, 0 FROM generate_series(3, 40) AS g (i)")

        def work(session):
            claim = "SELECT id FROM t WHERE n = 0 ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED"
            while True:
                with session.transaction():
                    if not (job := session.execute(claim).fetchone()):
                        return
                    session.execute("INSERT INTO s VALUES (%s, 0)", job)
                    session.execute("UPDATE t SET n = 1 WHERE id = %s", job)

        for worker in [in_background(partial(work, self.session(node))) for node in range(3)]:
            worker.result()
        self.assert_rows(self.a, "SELECT count(*), count(DISTINCT id) FROM s", (40, 40))

    def update_all_beside(self, write):
        """Returns how often `write` has run."""
        self.a.execute(FILL)
        done = []
        steps = [lambda node=node: done.append(write(node)) for node in self.nodes]
        with repeating(*steps) as has_failed:
            until(lambda: len(done) > 10 or has_failed.is_set())
            self.assertEqual(self.a.execute("UPDATE t SET n = n + 1").rowcount, BULK_ROWS)
        self.assert_rows(self.b, "SELECT DISTINCT n FROM t WHERE id > 1", (1,))
        return len(done)

    def test_a_bulk_update_ends_beside_updates(self):
        count = self.update_all_beside(lambda node: node.sql("UPDATE t SET n = n + 1 WHERE id = 1"))
        self.assert_rows(self.b, "SELECT n FROM t WHERE id = 1", (count + 1,))

    def test_a_bulk_update_ends_beside_upserts(self):
        def upsert(node):
            url = f"http://{node.http}/v1/streams/t/events"
            request = urllib.request.Request(url, b'{"id": 1, "n": 50}')
            security.OPENER.open(request, timeout=WAIT_SECONDS).close()

        self.update_all_beside(upsert)
        self.assert_rows(self.b, "SELECT id FROM t WHERE n IN (50, 51)", (1,))


class SizeLimit(Case):
    #: A transaction may have a quarter of this.
    flags = ("--query-memory-bytes=64MB",)
    node_count = 1

    def insert(self, name, megabytes):
        return f"""INSERT INTO {name} SELECT i, repeat(md5(i::text), 32)
            FROM generate_series(1, {megabytes * 1000}) AS g (i)"""

    def test_a_large_transaction_is_refused(self):
        self.a.execute("CREATE STREAM refused (id BIGINT, body TEXT)")
        self.begin_writes()
        self.assert_fails(self.a, ";".join([self.insert("refused", 1)] * 20), "53400")
        self.a.commit()
        self.assert_writes(self.b, False)
        self.assert_rows(self.b, "SELECT count(*) FROM refused", (0,))

    def test_a_bulk_insert_works_and_its_rollback_fails(self):
        self.a.execute("CREATE STREAM bulk (id BIGINT, body TEXT)")
        self.a.execute(f"BEGIN; {self.insert('bulk', 30)}")
        self.assert_fails(self.a, "ROLLBACK")
        self.assert_rows(self.a, "SELECT count(*) FROM bulk", (30_000,))

    def test_a_bulk_copy_into_a_table_writes_nothing_before_its_end(self):
        self.a.execute("CREATE TABLE loaded (id BIGINT PRIMARY KEY, body TEXT)")

        def load(last_id):
            with self.a.cursor().copy("COPY loaded FROM STDIN") as copy:
                for key in [*range(1, 30_000), last_id]:
                    copy.write_row([key, "x" * 1000])

        self.assertRaises(psycopg.DataError, load, "bad")
        self.assert_rows(self.b, "SELECT count(*) FROM loaded", (0,))
        load(30_000)
        self.assert_rows(self.b, "SELECT count(*), max(id) FROM loaded", (30_000, 30_000))


class TimeLimit(Case):
    flags = ("--transaction-timeout=3s",)
    node_count = 1

    def test_an_idle_transaction_loses_its_locks(self):
        self.begin_writes()
        until(lambda: self.b.execute("SELECT id FROM t FOR UPDATE NOWAIT"), WAIT_SECONDS)
        self.assertIn("transaction_timeout", self.assert_fails(self.a, "COMMIT", "25P04"))
        self.assert_writes(self.b, False)


class Policies(security.Case):
    flags = SizeLimit.flags

    def test_a_bulk_copy_with_a_refused_row_writes_nothing(self):
        self.node.sql(f"""CREATE USER bob PASSWORD '{security.PASSWORD}';
            CREATE TABLE loaded (id BIGINT PRIMARY KEY, body TEXT);
            GRANT SELECT, INSERT ON loaded TO bob;
            CREATE POLICY low ON loaded USING (id < 30000)""")
        bob = self.enterContext(self.node.connect(user="bob"))

        def load(count):
            with bob.cursor().copy("COPY loaded FROM STDIN") as copy:
                for key in range(count):
                    copy.write_row([key, "x" * 1000])

        self.assertRaises(psycopg.errors.InsufficientPrivilege, load, 30_001)
        self.assertEqual(self.node.sql("SELECT count(*) FROM loaded"), [(0,)])
        load(30_000)
        self.assertEqual(self.node.sql("SELECT count(*) FROM loaded"), [(30_000,)])

    def test_policies_apply_to_own_writes_and_to_locks(self):
        self.node.sql(f"""CREATE USER ann PASSWORD '{security.PASSWORD}';
            CREATE TABLE t (id BIGINT PRIMARY KEY, tenant TEXT);
            GRANT SELECT, INSERT ON t TO ann;
            CREATE POLICY own ON t USING (tenant = current_user) WITH CHECK (id < 10)""")
        self.node.sql("INSERT INTO t VALUES (1, 'ann'), (2, 'bob')")
        ann = self.enterContext(self.node.connect(user="ann"))
        ann.execute("BEGIN; INSERT INTO t VALUES (3, 'ann'), (4, 'bob')")
        self.assertCountEqual(ann.execute("SELECT id FROM t FOR UPDATE"), [(1,), (3,)])
        self.assertEqual(self.node.sql("SELECT id FROM t FOR UPDATE SKIP LOCKED"), [(2,)])
        with self.assertRaises(psycopg.errors.InsufficientPrivilege):
            ann.execute("INSERT INTO t VALUES (10, 'ann')")
        ann.commit()
        self.assertEqual(self.node.sql("SELECT count(*) FROM t"), [(2,)])

        # A row that goes to another tenant during a wait is hidden afterwards.
        with self.node.connect() as admin, admin.transaction():
            admin.execute("UPDATE t SET tenant = 'bob' WHERE id = 1")
            deletion = in_background(lambda: ann.execute("DELETE FROM t").rowcount)
            until(lambda: waiting(self.node) == 1, WAIT_SECONDS)
        self.assertEqual(deletion.result(), 0)
