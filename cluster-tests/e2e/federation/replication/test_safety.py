"""A source does not break the application, fill the server's disk or hide a slot."""

import re
import shutil
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from ..servers import Node, allow, once_available, until
from .case import PARTITIONED, Case, table
from .sources import creation, slots, wait_after_fault

DROP_SLOTS = "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots"


class Safety(Case):
    def tearDown(self) -> None:
        super().tearDown()
        until(lambda: self.remote(DROP_SLOTS))

    def catalogs(self) -> list[Any]:
        return [
            slots(self.postgres),
            self.remote("SELECT pubname FROM pg_publication ORDER BY 1"),
            self.remote("SELECT oid FROM pg_publication_rel ORDER BY 1"),
            self.remote("SELECT relname FROM pg_class WHERE relreplident = 'f' ORDER BY 1"),
            self.node.sql("SELECT nspname FROM pg_namespace ORDER BY 1"),
            self.node.sql("SELECT name FROM system.streams ORDER BY 1"),
            self.node.sql("SELECT name FROM system.sources ORDER BY 1"),
        ]

    def publications(self) -> list[Any]:
        return self.remote("SELECT pubname FROM pg_publication ORDER BY 1")

    def assert_refused(self, statement: str, *phrases: str) -> None:
        before = self.catalogs()
        message = self.node.error(statement)
        for phrase in phrases:
            self.assertIn(phrase, message)
        self.assertEqual(self.catalogs(), before)

    def test_tables_without_an_identity_are_refused(self) -> None:
        self.remote(f"""{table("t")} CREATE TABLE keyless AS SELECT 1 AS n;
            {table("muted")} ALTER TABLE muted REPLICA IDENTITY NOTHING;
            CREATE TABLE postponed (n int PRIMARY KEY DEFERRABLE);
            CREATE TABLE parted (n int) PARTITION BY LIST (n);
            CREATE TABLE parted_rest PARTITION OF parted DEFAULT; INSERT INTO parted VALUES (1);
            ALTER TABLE parted REPLICA IDENTITY FULL""")
        names = ["keyless", "muted", "postponed", "parted_rest"]
        self.assert_refused(creation(self.name), *names, "REPLICA IDENTITY")
        self.assert_refused(creation(self.name, "LIMIT TO (t, mistyped)"), "mistyped")
        self.node.sql(creation(self.name, "LIMIT TO (t)"))
        self.wait()
        self.assert_refused(f"ALTER SOURCE {self.name} ADD TABLE keyless", "REPLICA IDENTITY")
        for name in names:
            self.remote(f"UPDATE {name} SET n = 2")

    def test_a_child_without_a_key_can_still_be_updated(self) -> None:
        child = "CREATE TABLE child () INHERITS (t); INSERT INTO child VALUES (99, 1)"
        self.copy(table("t") + child, "LIMIT TO (t)")
        self.assertEqual(len(self.remote("UPDATE t SET n = 0 RETURNING id")), 11)

    def test_a_table_that_loses_its_key_is_freed_while_the_source_is_paused(self) -> None:
        self.copy(table("t") + table("other"))
        self.node.sql(f"PAUSE SOURCE {self.name}")
        until(lambda: self.remote("SELECT active FROM pg_replication_slots") == [(False,)])
        self.remote("ALTER TABLE t DROP CONSTRAINT t_pkey")
        until(lambda: self.remote("UPDATE t SET n = 0"))
        self.remote("ALTER TABLE t ADD PRIMARY KEY (id)")
        self.node.sql(f"RESUME SOURCE {self.name}")
        wait_after_fault(self.node, self.name)
        self.assert_copied()
        self.assertEqual(self.tables("copies"), {"t": 2, "other": 1})

    def test_a_copy_gives_way_to_a_migration(self) -> None:
        # The copy locks the partitions in turn, and so keeps the first while it waits for the last.
        self.copy(f"{PARTITIONED} {table('other')}")
        reading = "SELECT 1 FROM pg_locks WHERE NOT granted AND relation = 'p2'::regclass"
        self.node.sql(f"PAUSE SOURCE {self.name}")
        self.remote("TRUNCATE p1")
        with self.postgres.connect() as session, session.transaction():
            session.execute(f"LOCK {self.name}.p2")
            self.node.sql(f"RESUME SOURCE {self.name}")
            until(lambda: self.remote(reading) != [])
            self.remote("SET lock_timeout = '6s'; TRUNCATE p0")
        wait_after_fault(self.node, self.name)
        self.assert_copied()

    def test_the_timeouts_of_the_server_do_not_end_the_source(self) -> None:
        self.copy(table("t"))
        self.node.sql(f"PAUSE SOURCE {self.name}")
        sessions = """SELECT now() - backend_start > '3 s' FROM pg_stat_activity
            JOIN pg_locks USING (pid) WHERE locktype = 'advisory'"""
        until(lambda: self.remote(sessions) == [])
        self.remote("ALTER DATABASE postgres SET idle_session_timeout = '800ms'")
        try:
            self.node.sql(f"RESUME SOURCE {self.name}")
            until(lambda: self.remote(sessions) == [(True,)])
        finally:
            self.remote("ALTER DATABASE postgres RESET idle_session_timeout")

    def test_missing_privileges_are_refused(self) -> None:
        self.remote(f"""{table("ledger")} CREATE ROLE clerk LOGIN PASSWORD 'clerk';
            GRANT USAGE ON SCHEMA {self.name} TO clerk; GRANT CREATE ON DATABASE postgres TO clerk;
            ALTER TABLE ledger OWNER TO clerk""")
        self.node.sql(self.postgres.server("weak"))
        self.node.sql("ALTER SECRET weak AS 'clerk'; ALTER SERVER weak OPTIONS (SET user 'clerk')")
        create = creation(self.name, server="weak")
        self.assert_refused(create, "REPLICATION")
        self.remote("ALTER ROLE clerk REPLICATION; ALTER TABLE ledger OWNER TO postgres")
        self.remote("GRANT SELECT ON ledger TO clerk")
        self.assert_refused(create, "ledger", "own")

        # A role that owns nothing needs a publication and the right to read.
        self.remote("CREATE PUBLICATION given FOR TABLE ledger; REVOKE ALL ON ledger FROM clerk")
        create = creation(self.name, options="publication = 'given'", server="weak")
        self.assert_refused(create, "ledger", "SELECT")
        self.remote("GRANT SELECT ON ledger TO clerk")
        self.node.sql(create)
        self.wait()
        self.change("UPDATE ledger SET n = 0", "ledger")
        self.node.sql(f"DROP SOURCE {self.name}")
        self.assertIn(("given",), self.remote("SELECT pubname FROM pg_publication"))

    def test_a_server_without_a_free_slot_is_refused(self) -> None:
        self.remote(table("t"))
        self.take_slots(leaving=0)
        self.assert_refused(creation(self.name), "max_replication_slots")

    def take_slots(self, leaving: int) -> None:
        self.remote(f"""SELECT pg_create_physical_replication_slot('taken' || i)
            FROM generate_series(1, current_setting('max_replication_slots')::int - {leaving}) i""")

    def test_the_last_slot_is_left_for_backups(self) -> None:
        self.remote(table("t"))
        self.take_slots(leaving=1)
        self.assert_refused(creation(self.name), "pg_basebackup")

    def test_a_source_counts_before_it_has_its_slot(self) -> None:
        self.copy(table("t") + table("other"), "LIMIT TO (t)")
        self.node.sql(f"PAUSE SOURCE {self.name}")
        until(lambda: self.remote(DROP_SLOTS))
        self.take_slots(leaving=2)
        second = f"FROM SERVER pg SCHEMA {self.name} LIMIT TO (other) INTO SCHEMA {self.name}"
        self.assert_refused(f"CREATE SOURCE another {second}", "pg_basebackup")

    def test_a_server_that_would_wait_for_the_source_is_refused(self) -> None:
        self.remote(table("t"))
        try:
            self.set_standbys("*")
            self.assert_refused(creation(self.name), "synchronous_standby_names")
        finally:
            self.set_standbys("")

    def set_standbys(self, names: str) -> None:
        self.remote(f"ALTER SYSTEM SET synchronous_standby_names = '{names}'")
        self.remote("SELECT pg_reload_conf()")
        until(lambda: self.remote("SHOW synchronous_standby_names") == [(names,)])

    def test_retained_wal_is_measured_and_limited(self) -> None:
        self.copy(table("t"), options="max_retained_wal = '1GB'")
        self.node.sql(f"PAUSE SOURCE {self.name}")
        until(lambda: self.remote("SELECT active FROM pg_replication_slots") == [(False,)])
        # Each switch skips to the next segment of 16 MiB.
        for key in range(1, 5):
            self.remote(f"DELETE FROM t WHERE id = {key}; SELECT pg_switch_wal()")
        metric = re.compile(rf"^alluvium_source_retained_wal_bytes\S*{self.name}\S* (\S+)", re.M)
        until(lambda: any(float(size) > 48e6 for size in metric.findall(self.node.metrics())))
        self.assertEqual(len(slots(self.postgres)), 1)

        self.node.sql(f"ALTER SOURCE {self.name} SET (max_retained_wal = '32MB')")
        until(lambda: self.assertEqual(slots(self.postgres), []))
        self.node.sql(f"RESUME SOURCE {self.name}")
        wait_after_fault(self.node, self.name)
        self.assert_copied()

    def test_a_slot_is_limited_while_its_creation_waits(self) -> None:
        self.remote(table("t"))
        with self.postgres.connect() as session, session.transaction():
            session.execute("SELECT pg_current_xact_id()")
            self.node.sql(creation(self.name, options="max_retained_wal = '32MB'"))
            [first] = until(lambda: slots(self.postgres) or False)
            for key in range(1, 5):
                self.remote(f"DELETE FROM t WHERE id = {key}; SELECT pg_switch_wal()")
            until(lambda: first not in slots(self.postgres))
        wait_after_fault(self.node, self.name)
        self.assert_copied()

    def test_a_copy_that_outlasts_the_limit_fails_alone(self) -> None:
        self.copy(f"{PARTITIONED} {table('other')}", options="max_retained_wal = '128MB'")
        before = slots(self.postgres)
        reading = "SELECT 1 FROM pg_locks WHERE NOT granted AND relation = 'p2'::regclass"
        self.node.sql(f"PAUSE SOURCE {self.name}")
        self.remote("TRUNCATE p1")
        with self.postgres.connect() as session, session.transaction():
            session.execute(f"LOCK {self.name}.p2")
            self.node.sql(f"RESUME SOURCE {self.name}")
            until(lambda: self.remote(reading) != [])
            for key in range(1, 7):
                self.remote(f"DELETE FROM other WHERE id = {key}; SELECT pg_switch_wal()")
            until(lambda: "max_retained_wal" in (self.tables("reason")["t"] or ""))
        self.assertEqual(self.tables("state"), {"t": "failing", "other": "running"})
        self.node.sql(f"ALTER SOURCE {self.name} SET (max_retained_wal = '1GB')")
        wait_after_fault(self.node, self.name)
        self.assert_copied()
        self.assertEqual(slots(self.postgres), before)

    def test_a_copy_of_the_node_leaves_the_slot_to_the_running_original(self) -> None:
        self.copy(table("t"))
        before = slots(self.postgres)
        copy = Node(allow(self.postgres))
        self.node.kill()
        shutil.copytree(self.node.folder / "data", copy.folder / "data")
        self.node.start()
        wait_after_fault(self.node, self.name)
        [(lsn,)] = self.remote("SELECT pg_current_wal_lsn()")
        self.change("DELETE FROM t WHERE id = 1")
        passed = f"SELECT confirmed_flush_lsn > '{lsn}' FROM pg_replication_slots"
        until(lambda: self.remote(passed) == [(True,)])
        with copy:
            until(lambda: self.assertIn("another copy", str(copy.status("source", self.name))))
            self.assertIn("this node is a copy", copy.noticed(f"DROP SOURCE {self.name}")[1])
        self.change("DELETE FROM t WHERE id = 2")
        self.assertEqual(slots(self.postgres), before)

    def test_a_drop_leaves_nothing_on_the_server(self) -> None:
        before = self.catalogs()[:3]
        self.copy(table("t"))
        self.node.sql(f"DROP SOURCE {self.name}")
        self.assertEqual(self.catalogs()[:3], before)

    def test_a_crash_during_a_drop_does_not_hide_the_slot(self) -> None:
        self.copy(table("t"))
        running = "SELECT 1 FROM system.sources WHERE state <> 'paused'"
        with self.postgres.frozen(), ThreadPoolExecutor() as pool:
            pool.submit(self.node.sql, f"DROP SOURCE {self.name}")
            until(lambda: self.node.sql(running) == [])
            # The statement now waits 10 s for a connection to the server.
            time.sleep(2)
            self.node.kill()
        self.node.start()
        once_available(lambda: self.node.sql(f"DROP SOURCE {self.name}"))
        self.assertEqual(slots(self.postgres), [])

    def test_a_slot_at_the_former_address_of_a_server_is_named(self) -> None:
        self.copy(table("t"))
        self.node.sql(f"PAUSE SOURCE {self.name}")
        alter = "ALTER SERVER pg OPTIONS (SET dbname '{}')"
        try:
            self.assertEqual(self.node.noticed(alter.format("postgres"))[1], "")
            self.assertIn("replication slot", self.node.noticed(alter.format("other"))[1])
        finally:
            self.node.sql(alter.format("postgres"))

    def test_a_slot_that_cannot_be_dropped_is_named(self) -> None:
        self.copy(table("t"))
        [slot] = slots(self.postgres)
        self.postgres.kill()
        try:
            _, notices = self.node.noticed(f"DROP SOURCE {self.name}")
        finally:
            self.postgres.start()
        self.assert_named(slot, notices)
        self.remote(notices.partition("run there: ")[2])
        self.assertEqual(slots(self.postgres), [])
        self.assertFalse([name for [name] in self.publications() if slot.startswith(name)])

    def test_the_slot_and_the_publication_from_before_a_restore_are_named(self) -> None:
        before = self.publications()
        self.copy(table("t"))
        [slot] = slots(self.postgres)
        backups = str(self.node.folder / "backups")
        self.node.run("backup", "create", backups)
        self.change("DELETE FROM t WHERE id = 1")
        restored = Node(allow(self.postgres))
        command = [restored.binary, "backup", "restore", backups, "--data-dir=data"]
        report = subprocess.check_output(
            command, stderr=subprocess.STDOUT, text=True, **restored.options
        )
        self.assert_named(slot, report)
        self.node.kill()
        try:
            with restored:
                restored.sql(f"RESUME SOURCE {self.name}")
                wait_after_fault(restored, self.name)
                query = f"SELECT * FROM {self.name}.t"
                self.assertCountEqual(restored.sql(query), self.remote(query))
                self.remote(f"SELECT pg_drop_replication_slot('{slot}')")
                notice = restored.noticed(f"DROP SOURCE {self.name}")[1]
            [removal] = re.findall("run there: (.*)", notice)
            self.assertIn(removal, report)
            self.assertNotEqual(self.publications(), before)
            self.remote(removal)
            self.assertEqual(self.publications(), before)
        finally:
            self.node.start()

    def assert_named(self, slot: str, report: str) -> None:
        """A report may give the start of the name, which all slots of a source share."""
        names = tuple(re.findall(r"alluvium_\w+", report))
        self.assertTrue(slot.startswith(names), f"{slot} is not in {report!r}")
