"""Constraints and sequences hold on three nodes: for every writer, and through faults."""

import json
import os
import random
import threading
import unittest
import urllib.error
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import psycopg
from confluent_kafka import Producer
from event_bus.case import Broker
from federation.servers import Node, once_available, until
from row_security import case as authenticated
from transactions.case import Case
from transactions.cluster import killed
from transactions.sessions import waiting
from upgrades.release import HOLD

USERS = """CREATE TABLE u (id BIGSERIAL PRIMARY KEY, mail TEXT UNIQUE, n INT CHECK (n > 0))
    WITH (partitions = 3)"""
KILLS = 12 if os.environ.get("E2E_FULL") else 3


def post(node, table, *rows):
    """Appends over HTTP, and returns the message of a refusal."""
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    body = "\n".join(map(json.dumps, rows)).encode()
    try:
        opener.open(f"http://{node.http}/v1/streams/{table}/events", body).close()
    except urllib.error.HTTPError as error:
        return error.read().decode()
    return None


class Enforcement(Case):
    def setUp(self):
        self.pool = self.enterContext(ThreadPoolExecutor(8))
        self.a = self.session(0)
        self.b = self.session(-1)
        self.a.execute(f"DROP TABLE IF EXISTS u CASCADE PURGE; {USERS}")
        for node in self.nodes:
            # This waits until the node knows the new table.
            node.sql("COMMENT ON TABLE u IS 'users'")

    def blocked(self, text):
        """Starts a statement in session b, and returns its future once it waits for a lock."""
        future = self.pool.submit(self.b.execute, text)
        until(lambda: future.done() or waiting(self.nodes[1]) == 1)
        self.assertFalse(future.done())
        return future

    def test_a_writer_waits_for_the_fate_of_a_value(self):
        insert = "INSERT INTO u (mail) VALUES ('a')"
        for first, end, state in [
            (insert, "COMMIT", "23505"),
            ("DELETE FROM u", "ROLLBACK", "23505"),
            ("DELETE FROM u", "COMMIT", None),
        ]:
            self.a.execute(f"BEGIN; {first}")
            second = self.blocked(insert)
            self.a.execute(end)
            self.assertEqual(getattr(second.exception(), "sqlstate", None), state)

    def test_a_new_constraint_waits_for_open_writes(self):
        self.a.execute("BEGIN; INSERT INTO u (n) VALUES (1), (1)")
        alter = self.blocked("ALTER TABLE u ADD UNIQUE (n)")
        self.a.execute("COMMIT")
        self.assertEqual(alter.exception().sqlstate, "23505")

    def test_a_new_constraint_holds_on_every_node_at_once(self):
        self.a.execute("CREATE STREAM e (n INT)")
        self.b.execute("BEGIN; INSERT INTO e VALUES (0)")
        self.nodes[-1].sql("ALTER STREAM e ADD CHECK (n > 0)")
        for node in self.nodes:
            self.assertIsNotNone(post(node, "e", {"n": 0}))
        self.assert_fails(self.b, "COMMIT", "40001")
        self.b.execute("ALTER STREAM e SET (dead_letters = 'bad')")
        self.assertIsNone(post(self.nodes[-1], "e", {"n": 0}, {"n": 1}))
        self.assert_rows(self.b, "SELECT n, (SELECT count(*) FROM bad) FROM e", (1, 1))

    def test_loads_obey_the_constraints(self):
        node = self.nodes[0]
        self.assertIsNone(post(node, "u", {"mail": "a"}, {"mail": "b"}))
        self.assertRegex(post(node, "u", {"mail": "c"}, {"mail": "a"}), "23505.*u_mail_key")
        self.assertRegex(post(node, "u", {"id": 9, "n": 0}), "23514.*u_n_check")
        self.assertIn("22023", post(node, "u", {"id": "duplicate key value"}))
        self.assertIsNone(post(node, "u", {"id": 1, "_deleted": True}, {"id": 2, "mail": "a"}))
        for row, state in [("a\t1", "23505"), ("d\t0", "23514")]:
            copy = self.b.cursor().copy("COPY u (mail, n) FROM STDIN")
            with self.assertRaises(psycopg.Error) as caught, copy as rows:
                rows.write(row + "\n")
            self.assertEqual(caught.exception.sqlstate, state)
        (node.folder / "rows.ndjson").write_text('{"mail": "e"}\n{"mail": "f"}\n')
        for _ in range(2):
            node.run("ingest", "u", "rows.ndjson", "--producer=p", "--batch-rows=1")
        with self.assertRaisesRegex(AssertionError, "u_mail_key"):
            node.run("ingest", "u", "rows.ndjson", "--producer=q")
        self.assert_rows(self.b, "SELECT mail FROM u", ("a",), ("e",), ("f",))

    def test_a_retry_that_overtakes_its_batch_is_applied_once(self):
        def send(sequence):
            url = f"http://{self.nodes[0].http}/v1/streams/u/events"
            headers = {"alluvium-producer": "retries", "alluvium-sequence": str(sequence)}
            request = urllib.request.Request(url, b'{"id": 1}\n{"n": 1}', headers)
            with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request) as ack:
                return json.load(ack)["duplicate"]

        self.a.execute("SELECT setval('u_id_seq', 10)")
        self.assertFalse(send(0))
        with self.a.transaction():
            self.a.execute("SELECT id FROM u WHERE id = 1 FOR UPDATE")
            attempts = [self.pool.submit(send, 1) for _ in range(2)]
            until(lambda: waiting(self.nodes[0]) == 2)
        duplicates = sorted(attempt.result() for attempt in attempts)
        self.assert_rows(self.a, "SELECT count(n) FROM u", (2,))
        self.assertEqual(duplicates, [False, True])

    def test_a_rollback_says_what_it_has_kept(self):
        notices = []
        self.a.add_notice_handler(lambda notice: notices.append(notice.message_primary))
        self.a.execute("BEGIN; ALTER TABLE u ADD UNIQUE (n); INSERT INTO u (n) VALUES (1)")
        self.a.execute("ROLLBACK")
        self.assertIn("not rolled back", notices.pop())
        self.a.execute("BEGIN; INSERT INTO u (n) VALUES (2)")
        self.assert_fails(self.a, "ALTER TABLE u ADD CHECK (n > 2)", "23514")
        self.a.execute("ROLLBACK")
        self.a.execute("BEGIN; INSERT INTO u (n) VALUES (3); ALTER TABLE u ALTER n SET NOT NULL")
        self.assertIn("were committed", self.assert_fails(self.a, "ROLLBACK"))
        self.assert_rows(self.b, "SELECT n FROM u", (3,))

    def test_a_foreign_key_is_never_taken_for_enforced(self):
        create = "CREATE TABLE f (id INT PRIMARY KEY, a BIGINT REFERENCES u{})"
        self.assertIn("NOT ENFORCED", self.assert_fails(self.a, create.format(""), "0A000"))
        self.a.execute(create.format(" NOT ENFORCED"))
        self.a.execute("INSERT INTO f VALUES (1, 99); ALTER TABLE u RENAME id TO k")
        [(text,)] = self.a.execute("SHOW CREATE TABLE f")
        self.assertIn("f_a_fkey FOREIGN KEY (a) REFERENCES public.u(k) NOT ENFORCED", text)
        self.a.execute(f"DROP TABLE f; {text}")

    def test_an_undropped_table_keeps_its_sequence(self):
        self.a.execute("INSERT INTO u (n) VALUES (1), (1)")
        self.a.execute(f"DROP TABLE u; {USERS}; UNDROP TABLE u AS former")
        self.assert_rows(self.a, "INSERT INTO former DEFAULT VALUES RETURNING id", (3,))
        self.assert_rows(self.a, "INSERT INTO u DEFAULT VALUES RETURNING id", (1,))
        self.a.execute("DROP TABLE former PURGE")

    def test_a_lost_lock_admits_no_duplicate(self):
        # The rival passes if all locks are lost, and otherwise times out.
        self.a.execute("BEGIN; INSERT INTO u (mail) VALUES ('a')")
        with killed(*self.nodes[1:]):
            pass
        once_available(lambda: self.nodes[1].sql("INSERT INTO u (mail) VALUES ('b')"))
        with suppress(psycopg.errors.LockNotAvailable):
            self.nodes[1].sql("SET lock_timeout = 500; INSERT INTO u (mail) VALUES ('a')")
        with suppress(psycopg.errors.SerializationFailure):
            self.a.execute("COMMIT")
        self.assert_rows(self.a, "SELECT count(*) FROM u WHERE mail = 'a'", (1,))

    def test_no_value_is_taken_twice_under_kills(self):
        inserted, drawn, refused = [], [], []
        is_over = threading.Event()

        def write(node):
            while not is_over.wait(0.01):
                # All writers want the same few values at any moment.
                mail = len(inserted) + len(refused) // 8 + random.randrange(2)
                clause = random.choice(["", "", "ON CONFLICT (mail) DO NOTHING"])
                insert = f"INSERT INTO u (mail) VALUES ('{mail}') {clause} RETURNING id, mail"
                try:
                    with node.connect() as session:
                        drawn.extend(session.execute("SELECT nextval('u_id_seq')").fetchone())
                        inserted.extend(session.execute(insert).fetchall())
                except psycopg.errors.UniqueViolation as error:
                    refused.append(error.diag.constraint_name)
                except psycopg.OperationalError:
                    is_over.wait(0.1)

        def await_inserts():
            goal = len(inserted) + 15
            until(lambda: len(inserted) >= goal or any(writer.done() for writer in writers))

        writers = [self.pool.submit(write, node) for node in self.nodes * 2]
        try:
            for turn in range(KILLS):
                await_inserts()
                with killed(self.nodes[turn % 3]):
                    await_inserts()
        finally:
            is_over.set()
        for writer in writers:
            writer.result()
        self.assertEqual(set(refused), {"u_mail_key"})

        with killed(*self.nodes):
            pass
        self.check(self.nodes[0], inserted, drawn)
        self.nodes[0].run("backup", "create", "backups")
        restored = Node()
        source = str(self.nodes[0].folder / "backups")
        restored.run("backup", "restore", source, "--data-dir=data", online=False)
        with restored:
            self.check(restored, inserted, drawn)

    def check(self, node, inserted, drawn):
        rows = once_available(lambda: node.sql("SELECT id, mail FROM u"))
        self.assertLessEqual(set(inserted), set(rows))
        self.assertEqual(len({mail for _, mail in rows}), len(rows))
        values = drawn + [number for number, _ in rows]
        self.assertEqual(len(set(values)), len(values))
        self.assertGreater(node.sql("SELECT nextval('u_id_seq')")[0][0], max(values))
        self.assertIn("u_mail_key", node.error(f"INSERT INTO u (mail) VALUES ('{rows[0][1]}')"))
        self.assertIn("u_n_check", node.error("INSERT INTO u (n) VALUES (0)"))
        self.assertEqual(node.sql("SELECT obj_description('u'::regclass)"), [("users",)])


class OneNode(unittest.TestCase):
    def test_kafka_records_obey_the_constraints(self):
        node = self.enterContext(Broker())
        node.sql(USERS)
        errors = []
        producer = Producer({"bootstrap.servers": node.kafka, "enable.idempotence": True})
        for mail in "abac":
            value = json.dumps({"mail": mail})
            producer.produce("u", value, on_delivery=lambda error, _: errors.append(error))
            self.assertEqual(producer.flush(60), 0)
        self.assertEqual([error is None for error in errors], [True, True, False, True], errors)
        self.assertEqual(node.sql("SELECT mail FROM u ORDER BY 1"), [("a",), ("b",), ("c",)])

    def test_a_restored_stream_goes_on_with_its_numbers(self):
        node = self.enterContext(Node())
        node.sql("CREATE STREAM e (id SERIAL, n INT); INSERT INTO e (n) VALUES (0), (0)")
        node.sql("ALTER STREAM e ADD CHECK (n > 0) NOT VALID")
        node.run("backup", "create", "backups")
        node.sql("DROP STREAM e PURGE")
        node.run("backup", "restore", "backups", "--stream=e", "--as=Back")
        self.assertIsNone(post(node, "Back", {"n": 1}))
        self.assertEqual(node.sql('SELECT id FROM "Back" ORDER BY 1'), [(1,), (2,), (3,)])


class Privileges(authenticated.Case):
    def test_sequences_and_copies_keep_to_the_grants(self):
        node = self.node
        node.sql(f"""{USERS}; CREATE SEQUENCE s;
            CREATE USER ann PASSWORD '{authenticated.PASSWORD}';
            GRANT SELECT, INSERT ON u TO ann; GRANT CREATE ON CLUSTER TO ann;
            CREATE POLICY own ON u TO ann USING (mail = 'ann')""")
        node.sql("INSERT INTO u (mail) VALUES ('bob')")
        node.sql("INSERT INTO u VALUES (nextval('u_id_seq'), 'ann', 1)", user="ann")
        for text in [
            "SELECT nextval('s')",
            "SELECT * FROM s",
            "SELECT setval('u_id_seq', 1)",
            "DROP SEQUENCE s",
            "TRUNCATE u RESTART IDENTITY",
            "CREATE TABLE own (id BIGINT DEFAULT nextval('s'))",
        ]:
            self.assertIn("permission denied", node.error(text, user="ann"))
        node.sql("GRANT USAGE ON SEQUENCE s TO ann; ALTER TABLE u ALTER n TYPE SMALLINT")
        self.assertEqual(node.sql("SELECT mail, nextval('s') FROM u", user="ann"), [("ann", 1)])


class Upgrade(unittest.TestCase):
    def test_new_definitions_wait_for_the_cluster_version(self):
        node = self.enterContext(Node(HOLD))
        node.sql("CREATE TABLE t (a VARCHAR(9), CONSTRAINT named PRIMARY KEY (a))")
        node.sql("ALTER TABLE t ADD b CHAR(2); ALTER TABLE t RENAME TO r")
        for text in [
            USERS,
            "CREATE SEQUENCE s",
            'CREATE STREAM "S" (n INT)',
            "ALTER TABLE r ADD UNIQUE (b)",
            "COMMENT ON TABLE r IS 'x'",
        ]:
            self.assertIn("cluster version 11", node.error(text))
