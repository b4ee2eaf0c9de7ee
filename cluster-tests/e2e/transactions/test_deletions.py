"""Transactions that delete events of streams, in which the catalog takes part."""

import itertools
import os
import time
from contextlib import suppress
from functools import partial

import alluvium_client
import psycopg
from federation.servers import Node, once_available, until, until_redundant

from .case import Case
from .cluster import killed
from .sessions import WAIT_SECONDS, in_background, repeating

KILLS = 30 if "E2E_FULL" in os.environ else 8

#: Gives (20, true) if both streams hold exactly the events of the table's round.
ROUNDS = """SELECT count(*), bool_and(n = (SELECT max(n) FROM t))
    FROM (SELECT n FROM s UNION ALL SELECT n FROM u) AS events"""


class Reloads(Case):
    """Replaces the events of two streams in each round, and notes the round in a table."""

    def setUp(self):
        super().setUp()
        self.a.execute("""DROP STREAM IF EXISTS u CASCADE PURGE;
            CREATE STREAM u (id BIGINT, n BIGINT) PARTITION BY (id) WITH (partitions = 2)""")
        self.rounds = itertools.count(1)
        self.reload(self.a)

    def begin_round(self, session):
        number = next(self.rounds)
        rows = f"SELECT i, {number} FROM generate_series(1, 10) AS g (i)"
        session.execute(f"""BEGIN; DELETE FROM s; INSERT INTO s {rows};
            DELETE FROM u; INSERT INTO u {rows}; UPDATE t SET n = {number}""")

    def reload(self, session):
        self.begin_round(session)
        start = time.monotonic()
        session.execute("COMMIT")
        self.commit_seconds = time.monotonic() - start

    def kill_in_commit(self, node, part):
        """Kills a node after this part of the time that a commit takes."""
        session = self.session(node)
        self.reload(session)
        self.begin_round(session)
        commit = in_background(session.commit)
        time.sleep(part * self.commit_seconds)
        self.nodes[node].kill()
        with suppress(psycopg.OperationalError):
            commit.result(WAIT_SECONDS)

    def assert_whole(self, node):
        self.assertEqual(once_available(lambda: self.nodes[node].sql(ROUNDS)), [(20, True)])


class Readers(Reloads):
    def test_no_reader_sees_a_part(self):
        self.a.execute("""CREATE MATERIALIZED VIEW fold AS
                SELECT id, count(*) AS count FROM u GROUP BY id;
            CREATE MATERIALIZED VIEW flow AS
                SELECT s.id, count(*) AS count
                FROM s JOIN u ON s.id % 1 = u.id % 1 GROUP BY s.id""")
        client = self.enterContext(alluvium_client.Client(self.nodes[1].client))
        for node in self.nodes:
            node.sql("TABLE fold; TABLE flow")

        def look_up(view, count):
            row = {"id": 1, "count": count}
            self.assertEqual(list(client.lookup(view, {"id": 1}, limit=9).rows()), [row])

        def read_stale():
            rows = client.query("SELECT count(*) AS n FROM u", max_staleness=60).rows()
            self.assertEqual(list(rows), [{"n": 10}])

        with repeating(
            partial(self.assert_rows, self.session(1), "SELECT count(*) FROM s", (10,)),
            partial(self.assert_rows, self.session(2), ROUNDS, (20, True)),
            partial(self.assert_rows, self.session(1), "SELECT sum(count) FROM fold", (10,)),
            partial(self.assert_rows, self.session(2), "SELECT sum(count) FROM flow", (100,)),
            partial(look_up, "fold", 1),
            partial(look_up, "flow", 10),
            read_stale,
        ) as has_failed:
            for _ in range(15):
                if not has_failed.is_set():
                    self.reload(self.a)

    def test_no_reader_of_shards_on_other_nodes_sees_a_part(self):
        self.a.execute("""CREATE MATERIALIZED VIEW divided WITH (shards = 3, replicas = 1) AS
            SELECT s.id, count(*) AS count FROM s JOIN u USING (id) GROUP BY s.id""")
        client = self.enterContext(alluvium_client.Client(self.nodes[1].client))
        self.b.execute("TABLE divided")

        def look_up():
            found = client.lookup("divided", {"id": 1}, limit=9)
            self.assertEqual(list(found.rows()), [{"id": 1, "count": 1}])

        read = partial(self.assert_rows, self.b, "SELECT sum(count) FROM divided", (10,))
        with repeating(partial(once_available, read), look_up) as has_failed:
            for _ in range(5):
                if not has_failed.is_set():
                    self.reload(self.a)

    def test_a_node_that_was_paused_sees_no_part(self):
        with repeating(partial(self.assert_rows, self.b, ROUNDS, (20, True))):
            with self.nodes[2].frozen():
                once_available(lambda: self.reload(self.session(0)))
        self.assert_whole(2)

    def test_stale_reads_need_no_majority_afterwards(self):
        self.a.execute("CREATE MATERIALIZED VIEW fold AS SELECT id, max(n) AS n FROM u GROUP BY id")
        self.reload(self.a)
        client = self.enterContext(alluvium_client.Client(self.nodes[0].client, retry_seconds=1))

        def read(**freshness):
            events = client.query("SELECT count(*) AS count, min(n) AS n FROM u", **freshness)
            self.assertEqual(list(events.rows()), [{"count": 10, "n": 2}])
            group = client.lookup("fold", {"id": 1}, **freshness)
            self.assertEqual(list(group.rows()), [{"id": 1, "n": 2}])

        self.assert_rows(self.a, "SELECT count(*), min(n) FROM fold", (10, 2))
        read()
        self.addCleanup(until_redundant, self.nodes)
        with self.nodes[1].frozen(), self.nodes[2].frozen():
            read(max_staleness=600)

    def test_others_end_the_commit_of_a_killed_node(self):
        for part in (0.3, 0.7):
            self.kill_in_commit(0, part)
            with killed(self.nodes[0]):
                self.assert_whole(1)
            until_redundant(self.nodes)
            self.assert_whole(0)


class OneNode(Reloads):
    #: Retention removes only sealed events.
    flags = ("--segment-age=100ms",)
    node_count = 1

    def test_a_kill_leaves_all_or_nothing(self):
        for kill in range(KILLS):
            self.kill_in_commit(0, (kill + 0.5) / KILLS)
            with killed(self.nodes[0]):
                pass
            self.assert_whole(0)

    def test_a_recovery_leaves_all_or_nothing(self):
        for kill in range(KILLS):
            self.kill_in_commit(0, (kill + 0.5) / KILLS)
            with killed(self.nodes[0]):
                self.nodes[0].run("recover", "--data-dir=data", online=False)
            self.assert_whole(0)

    def test_a_backup_ends_beside_one_reload_after_another(self):
        node = self.nodes[0]
        self.a.execute("""CREATE STREAM busy (id BIGINT, n BIGINT) WITH (partitions = 1);
            INSERT INTO busy VALUES (0, 0)""")
        self.addCleanup(self.b.execute, "DROP STREAM busy PURGE")

        def replace_event():
            self.b.execute("DELETE FROM busy; INSERT INTO busy VALUES (0, 0)")

        with repeating(partial(self.reload, self.a), replace_event):
            node.run("backup", "create", "reloads")
        restored = Node()
        source = str(node.folder / "reloads")
        restored.run("backup", "restore", source, "--data-dir=data", online=False)
        with restored:
            self.assertEqual(restored.sql(ROUNDS), [(20, True)])
            self.assertEqual(restored.sql("SELECT count(*) FROM busy"), [(1,)])

    def test_a_commit_that_retention_forbids_changes_nothing(self):
        self.a.execute("""CREATE STREAM ev (k INT, at TIMESTAMPTZ)
                WITH (event_time = 'at', retention = '3 seconds', partitions = 1);
            CREATE MATERIALIZED VIEW counts AS SELECT k, count(*) FROM ev GROUP BY k""")
        self.a.execute("INSERT INTO ev VALUES (1, now()), (2, now())")
        self.a.execute("BEGIN; DELETE FROM ev WHERE k = 2; INSERT INTO t VALUES (3, 0)")

        def has_expired():
            # Retention waits for the fold's state to be flushed, which the drop of a view does.
            self.b.execute("CREATE MATERIALIZED VIEW passing AS SELECT count(*) FROM s")
            self.b.execute("TABLE passing; DROP MATERIALIZED VIEW passing")
            return self.b.execute("SELECT count(*) FROM ev").fetchall() == [(0,)]

        until(has_expired, 120)
        self.assertIn("accept_history_loss", self.assert_fails(self.a, "COMMIT"))
        self.assert_rows(self.b, "SELECT count(*) FROM t", (2,))
        self.assert_rows(self.b, "TABLE counts", (1, 1), (2, 1))

    def test_deletions_without_rows_commit_together(self):
        self.a.execute("BEGIN; DELETE FROM s WHERE id < 4; DELETE FROM u WHERE id < 6; COMMIT")
        self.assert_rows(self.b, "SELECT count(*), (SELECT count(*) FROM u) FROM s", (7, 5))

        self.a.execute("BEGIN; DELETE FROM s; DELETE FROM u")
        self.b.execute("DROP STREAM u PURGE")
        self.assert_fails(self.a, "COMMIT")
        self.assert_rows(self.b, "SELECT count(*) FROM s", (7,))

    def test_a_restored_stream_has_large_rows_and_no_deleted_ones(self):
        node = self.nodes[0]
        self.a.execute("CREATE STREAM large (id INT, body TEXT) WITH (partitions = 1)")
        for key, size in enumerate((1, 5_000_000, 30_000_000, 2)):
            self.a.execute(f"INSERT INTO large VALUES ({key}, repeat('x', {size}))")
        node.run("backup", "create", "backups")
        self.a.execute("BEGIN; DELETE FROM large WHERE id = 0; UPDATE t SET n = 0; COMMIT")
        node.run("backup", "create", "backups")
        report = node.run("backup", "restore", "backups", "--stream=large", "--as=restored")
        self.assertIn("restored: 3 events", report)
        sizes = "SELECT length(body) FROM restored"
        self.assert_rows(self.b, sizes, (5_000_000,), (30_000_000,), (2,))
