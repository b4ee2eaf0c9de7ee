"""Advisory locks, temporary tables and prepared statements, on three nodes."""

import unittest
from concurrent.futures import ThreadPoolExecutor

import psycopg
from federation.servers import Node, once_available, until, until_redundant
from psycopg import errors
from transactions.cluster import killed, started

TEMPORARY = "SELECT count(*) FROM pg_namespace WHERE nspname LIKE 'pg_temp%'"


def value(session, expression, *parameters):
    return session.execute(f"SELECT {expression}", parameters or None).fetchone()[0]


class Cluster(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.nodes = cls.enterClassContext(started([Node() for _ in range(3)]))

    def setUp(self):
        self.ann, self.bob = (self.enterContext(node.connect()) for node in self.nodes[:2])


class Sessions(Cluster):
    def test_locks_count_share_and_end_with_their_connection(self):
        for _ in range(2):
            value(self.ann, "pg_advisory_lock(%s)", 1)
        self.assertTrue(value(self.bob, "pg_try_advisory_lock(0, 1)"))
        self.assertFalse(value(self.bob, "pg_advisory_unlock(1)"))
        for _ in range(2):
            self.assertFalse(value(self.bob, "pg_try_advisory_lock_shared(1)"))
            self.assertTrue(value(self.ann, "pg_advisory_unlock(1)"))
        for session in self.ann, self.bob:
            self.assertTrue(value(session, "pg_try_advisory_lock_shared(1)"))
        self.assertFalse(value(self.bob, "pg_try_advisory_lock(1)"))
        self.ann.close()
        value(self.bob, "pg_advisory_lock(1)")

    def test_locks_of_a_transaction_end_with_it_or_its_savepoint(self):
        self.ann.execute("BEGIN; SELECT pg_advisory_xact_lock(hashtext('a')); SAVEPOINT s")
        self.ann.execute("SELECT pg_advisory_xact_lock(3), pg_advisory_lock(4); ROLLBACK TO s")
        keys = ["hashtext('a')", 3, 4]
        for step, free in ("SELECT 1", [0, 1, 0]), ("COMMIT", [1, 1, 0]), ("DISCARD ALL", [1] * 3):
            self.ann.execute(step)
            found = [value(self.bob, f"pg_try_advisory_xact_lock({key})") for key in keys]
            self.assertEqual(found, free, step)

    def test_a_wait_that_fails_leaves_no_lock(self):
        value(self.ann, "pg_advisory_lock(5)")
        failures = {"lock": errors.LockNotAvailable, "statement": errors.QueryCanceled}
        for kind, error in failures.items():
            with self.assertRaises(error):
                self.bob.execute(f"SET LOCAL {kind}_timeout = 200; SELECT pg_advisory_lock(5)")
            value(self.ann, "pg_advisory_unlock_all()")
            self.assertTrue(value(self.ann, "pg_try_advisory_lock(5)"))
        with self.assertRaises(errors.FeatureNotSupported):
            value(self.bob, "CASE WHEN random() > 1 THEN pg_try_advisory_lock(6) END")

    def test_a_deadlock_has_one_victim(self):
        def take(session, key):
            try:
                return value(session, f"pg_advisory_lock({key})")
            except errors.DeadlockDetected:
                value(session, "pg_advisory_unlock_all()")
                return "victim"

        take(self.ann, 7)
        take(self.bob, 8)
        with ThreadPoolExecutor() as pool:
            self.assertCountEqual(pool.map(take, [self.ann, self.bob], [8, 7]), ["", "victim"])

    def test_temporary_tables_are_private_and_end(self):
        def read(session):
            return value(session, "who FROM t WHERE id = %s", 1)

        other = self.enterContext(self.nodes[0].connect())
        for session, kind, who in (other, "", "all"), (self.ann, "TEMP", "ann"):
            session.execute(f"CREATE {kind} TABLE t (id SERIAL PRIMARY KEY, who TEXT)")
            session.execute("INSERT INTO t (who) VALUES (%s)", [who])
        self.bob.execute("CREATE TEMPORARY TABLE t AS SELECT 1 AS id, 'bob' AS who")
        for _ in range(3):
            self.assertEqual([read(other), read(self.ann), read(self.bob)], ["all", "ann", "bob"])
        listed = "count(*) FROM information_schema.tables WHERE table_name = 't'"
        self.assertEqual([value(other, listed), value(self.ann, listed)], [1, 2])
        schema = value(self.ann, "min(schemaname) FROM pg_tables WHERE tablename = 't'")
        self.assertRaises(errors.FeatureNotSupported, other.execute, f"TABLE {schema}.t")

        self.ann.execute("DISCARD TEMP")
        with self.ann.transaction():
            self.ann.execute("CREATE TEMP TABLE t (id INT, who TEXT) ON COMMIT DROP")
            self.ann.execute("INSERT INTO pg_temp.t VALUES (1, 'brief')")
            self.assertEqual(read(self.ann), "brief")
        self.assertEqual(read(self.ann), "all")
        self.ann.close()
        self.bob.close()
        until(lambda: self.nodes[0].sql(TEMPORARY) == [(0,)])

    def test_prepared_statements_take_constants(self):
        self.ann.execute("PREPARE p (integer, varchar(3)) AS SELECT $1 + 1, $2")
        self.assertEqual(self.ann.execute("EXECUTE p (-3, 'a''b')").fetchall(), [(-2, "a'b")])
        self.assertRaises(errors.SyntaxError, self.ann.execute, "EXECUTE p (1)")

    def test_updates_without_a_key_lose_and_double_nothing(self):
        def count_up(session):
            for _ in range(5):
                session.execute("UPDATE plain SET n = n + %s WHERE who = %s", [1, "a"])

        self.ann.execute("CREATE TABLE plain (who TEXT, n INT)")
        self.ann.execute("INSERT INTO plain VALUES ('a', 0), ('a', 0), ('b', 0)")
        with ThreadPoolExecutor() as pool:
            list(pool.map(count_up, [self.ann, self.bob]))
        self.ann.execute("BEGIN; UPDATE plain SET n = NULL; ROLLBACK")
        self.assertCountEqual(self.nodes[2].sql("TABLE plain"), [("a", 10), ("a", 10), ("b", 0)])
        self.ann.execute("CREATE MATERIALIZED VIEW total AS SELECT sum(n) AS n FROM plain")
        self.assertIn("PRIMARY KEY", self.nodes[0].error("UPDATE plain SET n = 1"))


class Faults(Cluster):
    def test_a_lost_node_frees_only_its_own_locks_and_tables(self):
        self.ann.execute("SELECT pg_advisory_lock(1); CREATE TEMP TABLE t (n INT)")
        value(self.bob, "pg_advisory_lock(2)")
        third = self.nodes[2]
        with self.nodes[0].frozen():
            once_available(lambda: third.sql("SELECT pg_advisory_lock(1)"))
            self.assertEqual(third.sql("SELECT pg_try_advisory_lock(2)"), [(False,)])
            until(lambda: third.sql(TEMPORARY) == [(0,)])
        self.assertRaises(psycopg.OperationalError, value, self.ann, "1")

        until_redundant(self.nodes)
        with killed(self.nodes[1]):
            self.bob.close()
        once_available(lambda: third.sql("SELECT pg_advisory_lock(2)"))
