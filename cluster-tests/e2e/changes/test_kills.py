"""Subscribers and a PostgreSQL sink live through kills, with no gap, repeat or second snapshot."""

import itertools
import os
import random
import threading
import unittest
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import psycopg
from federation.servers import Node, Postgres, allow, until, until_redundant
from transactions.cluster import killed, started

from .follower import Follower

KILLS = 20 if os.environ.get("E2E_FULL") else 4
TRANSFERS_MAX = 100_000
ACCOUNTS = 20

SCHEMA = f"""
CREATE TABLE accounts (id INT PRIMARY KEY, balance BIGINT, version BIGINT) WITH (partitions = 3);
CREATE TABLE owners (id INT PRIMARY KEY, name TEXT);
INSERT INTO accounts SELECT n, 0, 0 FROM generate_series(1, {ACCOUNTS}) g (n);
INSERT INTO owners SELECT n, 'owner ' || n FROM generate_series(1, {ACCOUNTS}) g (n);
CREATE MATERIALIZED VIEW v WITH (history = '1 hour') AS
  SELECT id, balance, version, name FROM accounts JOIN owners USING (id)
"""

WITHOUT_HISTORY = SCHEMA.replace("WITH (history = '1 hour')", "")

# The triggers record every row that the sink writes, and each table in which it stages a snapshot.
TARGET = """
CREATE TABLE copy (id INT PRIMARY KEY, balance BIGINT, version BIGINT, name TEXT);
CREATE TABLE writes (id INT, version BIGINT);
CREATE SEQUENCE snapshots;
CREATE FUNCTION record() RETURNS trigger LANGUAGE plpgsql AS
  'BEGIN INSERT INTO public.writes VALUES (new.id, new.version); RETURN NULL; END';
CREATE TRIGGER record AFTER INSERT OR UPDATE ON copy FOR EACH ROW EXECUTE FUNCTION record();
CREATE FUNCTION staged() RETURNS event_trigger LANGUAGE plpgsql AS
  $$BEGIN PERFORM nextval('public.snapshots'); END$$;
CREATE EVENT TRIGGER staged ON ddl_command_end WHEN TAG IN ('CREATE TABLE AS')
  EXECUTE FUNCTION staged()
"""
SNAPSHOTS = "SELECT last_value FROM snapshots WHERE is_called"


def transfer(nodes, stop):
    choices = random.Random(1)
    for node in itertools.islice(itertools.cycle(nodes), TRANSFERS_MAX):
        if stop.wait(0.01):
            return
        payer, payee = choices.sample(range(1, ACCOUNTS + 1), 2)
        with suppress(psycopg.Error):
            node.sql(f"""UPDATE accounts SET version = version + 1,
                balance = balance + CASE id WHEN {payer} THEN -7 ELSE 7 END
                WHERE id IN ({payer}, {payee})""")


def is_balanced(rows):
    return rows.total() == ACCOUNTS and sum(row[1] for row in rows) == 0


class Kills(unittest.TestCase):
    def start(self, node_count, schema=SCHEMA):
        self.postgres = self.enterContext(Postgres())
        self.postgres.sql(TARGET)
        self.nodes = [Node(f"--name=n{it}", allow(self.postgres)) for it in range(node_count)]
        self.enterContext(started(self.nodes))
        for statement in [*schema.split(";"), self.postgres.server("app")]:
            self.nodes[0].sql(statement)
        self.nodes[0].sql("IMPORT FOREIGN SCHEMA public FROM SERVER app INTO public")
        self.nodes[0].sql("CREATE SINK copy FROM v INTO copy")
        self.await_sink()

    def await_sink(self):
        rows = self.nodes[0].sql("TABLE v")
        until(lambda: self.assertCountEqual(self.postgres.sql("TABLE copy"), rows))

    def await_progress(self, follower):
        count = len(follower.changes)
        until(lambda: count + 20 < len(follower.changes) or bool(follower.failure))
        self.assertEqual(self.postgres.sql("SELECT sum(balance) FROM copy"), [(0,)])

    def test_nothing_is_lost_or_repeated(self):
        self.start(3)
        view = Follower(self.nodes, "v")
        table = Follower(self.nodes[::-1], "accounts")
        view.invariant = table.invariant = is_balanced
        followers = [view, table, Follower(self.nodes, "v", "id IN (3, 4)")]
        for follower in followers:
            self.enterContext(follower).reach()

        stop = threading.Event()
        with ThreadPoolExecutor() as pool:
            writing = pool.submit(transfer, self.nodes, stop)
            try:
                for turn in range(KILLS - 1):
                    with killed(self.nodes[turn % 3]):
                        self.await_progress(view)
                    until_redundant(self.nodes)
                with killed(*self.nodes):
                    pass
                self.await_progress(view)
            finally:
                stop.set()
            writing.result()

        for follower in followers:
            follower.reach()
            self.assertEqual(len(set(follower.changes)), len(follower.changes))
        self.await_sink()
        repeated = "SELECT id, version FROM writes GROUP BY 1, 2 HAVING count(*) > 1"
        self.assertEqual(self.postgres.sql(repeated), [])
        self.assertEqual(self.postgres.sql(SNAPSHOTS), [(1,)])

    def resume_after(self, change):
        [node] = self.nodes
        with killed(node):
            pass
        node.sql(change)
        self.await_sink()
        # A sink that had miscounted its rows would compare them after this kill.
        with killed(node):
            pass
        node.sql(change)
        self.await_sink()
        self.assertEqual(self.postgres.sql(SNAPSHOTS), [(1,)])

    def test_the_sink_of_a_view_without_history_resumes(self):
        self.start(1, WITHOUT_HISTORY)
        self.resume_after("UPDATE accounts SET version = version + 1")

    def test_the_sink_of_a_table_resumes(self):
        schema = """CREATE TABLE v (id INT PRIMARY KEY, balance BIGINT, version BIGINT, name TEXT);
            INSERT INTO v VALUES (1, 0, 0, 'a')"""
        self.start(1, schema)
        self.resume_after("UPDATE v SET version = version + 1")

    def test_the_sink_of_a_fold_resumes(self):
        schema = """CREATE STREAM entries (id INT, amount BIGINT);
            INSERT INTO entries VALUES (1, 1), (2, 1), (3, 1);
            CREATE MATERIALIZED VIEW v AS SELECT id, min(amount) AS balance, count(*) AS version,
              'a' AS name FROM entries GROUP BY id HAVING min(amount) > 0"""
        self.start(1, schema)
        self.resume_after("INSERT INTO entries VALUES (1, 1), (2, 0), (4, 1), (5, 0)")

    def test_a_sink_is_fenced_and_repairs_its_target(self):
        self.start(1)
        [node] = self.nodes
        self.postgres.sql("UPDATE _alluvium_sinks SET attempt = attempt + 1")
        node.sql("UPDATE accounts SET version = 1")
        until(lambda: "taken the sink over" in node.status("sink", "copy")[1])
        self.await_sink()
        self.assertEqual(self.postgres.sql("SELECT count(*) FROM writes"), [(2 * ACCOUNTS,)])
        self.assertEqual(self.postgres.sql(SNAPSHOTS), [(1,)])

        with killed(node):
            self.postgres.sql("DELETE FROM copy WHERE id = 1")
        self.await_sink()
        self.assertEqual(self.postgres.sql(SNAPSHOTS), [(2,)])

    def test_a_sink_gets_past_a_refused_row_once_it_is_corrected(self):
        self.start(1)
        [node] = self.nodes
        self.postgres.sql("ALTER TABLE copy ADD CHECK (version >= 0)")
        node.sql("UPDATE accounts SET version = -1 WHERE id = 1")
        until(lambda: "check constraint" in node.status("sink", "copy")[1])
        # The correction is too far on in the log to share a transaction with the row.
        for _ in range(3):
            node.sql("UPDATE accounts SET balance = balance + 1")
            Follower([node], "v").catch_up()
        node.sql("UPDATE accounts SET version = 1")
        self.await_sink()
