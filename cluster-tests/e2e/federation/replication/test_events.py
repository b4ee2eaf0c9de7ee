"""The copy follows events that PostgreSQL's stream of changes does not describe."""

import shutil
import subprocess
import time

from ..servers import Process, until
from .case import LARGE, PARTITIONED, Case, table
from .reader import Reader
from .sources import wait_after_fault


class Migrations(Case):
    def follows(self, definitions: str, *events: str) -> None:
        """Checks `t` after each event. Another table must go on without a new copy."""
        self.copy(table("other") + definitions)
        for event in events:
            with self.subTest(event):
                self.change(event)
        self.change("UPDATE t SET n = n + 1; UPDATE other SET n = 0")
        self.assert_copied("other")
        self.assertEqual(self.tables("copies")["other"], 1)

    def publication(self) -> str:
        [(name,)] = self.remote("""SELECT DISTINCT pubname FROM pg_publication_tables
            WHERE schemaname = current_schema""")
        return str(name)

    def test_partitions(self) -> None:
        self.follows(
            PARTITIONED,
            "ALTER TABLE t DETACH PARTITION p0; UPDATE p0 SET n = -1",
            "DROP TABLE p1",
            "TRUNCATE p2",
            "ALTER TABLE t ATTACH PARTITION p0 FOR VALUES FROM (0) TO (10)",
            """ALTER TABLE t DETACH PARTITION p0; DELETE FROM p0 WHERE id = 2;
                ALTER TABLE t ATTACH PARTITION p0 FOR VALUES FROM (0) TO (10)""",
        )

    def test_rewritten_tables_and_columns(self) -> None:
        self.follows(
            table("t"),
            "ALTER TABLE t ALTER n TYPE int USING n * 100",
            "ALTER TABLE t DROP n, ADD n int DEFAULT 5",
            f"{table('next', 3)} DROP TABLE t; ALTER TABLE next RENAME TO t",
        )

    def test_a_rewrite_during_a_copy(self) -> None:
        self.copy(table("t", 20_000))
        snapshots = """SELECT 1 FROM pg_stat_activity WHERE application_name = 'alluvium'
            AND backend_xmin IS NOT NULL AND state = 'idle in transaction'"""
        count = f"SELECT count(*) FROM {self.name}.t"
        rewrite = f"ALTER TABLE {self.name}.t ALTER n TYPE int USING n + 1"
        with Reader(self.node, count) as reader, self.postgres.connect() as session:
            self.node.sql(f"PAUSE SOURCE {self.name}")
            session.execute(rewrite)
            self.node.sql(f"RESUME SOURCE {self.name}")
            # A rewritten table looks empty to an older snapshot. This aims at that short moment.
            deadline = time.monotonic() + 5
            while time.monotonic() < deadline and not session.execute(snapshots).fetchall():
                time.sleep(0.001)
            session.execute(rewrite)
            self.wait()
        self.assertEqual(set(reader.seen), {(20_000,)})
        self.assert_copied()

    def test_enum_labels(self) -> None:
        self.follows(
            f"""CREATE TYPE stage AS ENUM ('new'); CREATE DOMAIN phase AS stage;
                CREATE TYPE size AS ENUM ('small'); {table("t")}
                ALTER TABLE t ADD phase phase DEFAULT 'new', ADD size size DEFAULT 'small'""",
            "ALTER TYPE size RENAME VALUE 'small' TO 'tiny'",
            "ALTER TYPE stage RENAME VALUE 'new' TO 'open'",
        )

    def test_inheritance(self) -> None:
        self.copy(f"""{table("t", 1)} CREATE TABLE child (PRIMARY KEY (id)) INHERITS (t);
            INSERT INTO child VALUES (2, 2)""")
        self.change("INSERT INTO child VALUES (3, 3); UPDATE t SET n = -n", "child")
        self.assertEqual(self.local("t"), self.remote("SELECT * FROM ONLY t"))
        self.assert_audit_is_equal()

    def test_a_table_leaves_its_publication_and_returns(self) -> None:
        self.copy(table("t") + table("other"))
        alter = f"ALTER PUBLICATION {self.publication()}"
        self.change(f"{alter} DROP TABLE t; DELETE FROM t WHERE id = 1; {alter} ADD TABLE t")
        self.change(f"{alter} DROP TABLE t; DELETE FROM t WHERE id = 2")
        self.change("UPDATE t SET n = 0")
        self.assertEqual(self.tables("copies")["other"], 1)

    def test_a_table_evades_a_publication_that_does_not_list_it(self) -> None:
        unlogged = "ALTER TABLE {0} SET UNLOGGED; UPDATE {0} SET n = -n; ALTER TABLE {0} SET LOGGED"
        self.copy(
            f"""{table("t")} {table("wide")} ALTER TABLE wide ADD body text;
            CREATE PUBLICATION whole FOR TABLES IN SCHEMA {self.name}""",
            options="publication = 'whole'",
        )
        self.change("TRUNCATE wide; INSERT INTO wide VALUES (1, 1)", "wide")
        self.assertEqual(self.tables("copies")["wide"], 1)
        for name in ["t", "wide"]:
            self.change(unlogged.format(name), name)
        self.change(f"""ALTER TABLE t SET SCHEMA public; DELETE FROM public.t WHERE id = 1;
            ALTER TABLE public.t SET SCHEMA {self.name}""")

    def test_a_partition_evades_the_publication_of_its_parent(self) -> None:
        definitions = f"{PARTITIONED} CREATE PUBLICATION parent FOR TABLE t"
        self.copy(definitions, "LIMIT TO (p0)", "publication = 'parent'")
        for event in [
            """ALTER TABLE t DETACH PARTITION p0; DELETE FROM p0 WHERE id = 2;
                ALTER TABLE t ATTACH PARTITION p0 FOR VALUES FROM (0) TO (10)""",
            """ALTER PUBLICATION parent DROP TABLE t; DELETE FROM p0 WHERE id = 4;
                ALTER PUBLICATION parent ADD TABLE t""",
        ]:
            self.change(event, "p0")

    def test_a_dropped_publication(self) -> None:
        self.copy(table("t"))
        self.remote(f"DROP PUBLICATION {self.publication()}; DELETE FROM t WHERE id = 1")
        wait_after_fault(self.node, self.name)
        self.change("UPDATE t SET n = 0")

    def test_large_unchanged_values(self) -> None:
        self.follows(
            f"{PARTITIONED} UPDATE t SET body = id || {LARGE}",
            "UPDATE t SET n = 0; UPDATE t SET id = 1 WHERE id = 0",
            "UPDATE t SET id = 3 WHERE id = 2; UPDATE t SET id = 5 WHERE id = 3",
            "UPDATE t SET id = 21 WHERE id = 4",
            # The partitions keep their identity, so the old row still has only the key.
            "ALTER TABLE t REPLICA IDENTITY FULL",
            "UPDATE t SET id = 7 WHERE id = 6",
        )

    def test_a_source_of_one_table_follows_too(self) -> None:
        self.remote(PARTITIONED)
        self.node.sql(f"""CREATE SCHEMA {self.name};
            CREATE FOREIGN TABLE far SERVER pg OPTIONS (schema_name '{self.name}', table_name 't');
            CREATE SOURCE {self.name} FROM far INTO {self.name}.t""")
        self.wait()
        self.change("DROP TABLE p1")
        self.change("ALTER TABLE t ALTER n TYPE int USING n * 100")


def take_snapshot(server: Process) -> None:
    server.kill()
    subprocess.run(["cp", "-a", "data", "snapshot"], cwd=server.folder, check=True)
    server.start()


def restore_snapshot(server: Process) -> None:
    server.kill()
    shutil.rmtree(server.folder / "data")
    (server.folder / "snapshot").rename(server.folder / "data")
    server.start()


class Restores(Case):
    def setUp(self) -> None:
        super().setUp()
        self.copy(table("t"))

    def move_on(self) -> None:
        """Copies changes that the snapshot lacks."""
        wait_after_fault(self.node, self.name)
        self.change("DELETE FROM t WHERE id = 1; INSERT INTO t SELECT generate_series(100, 2000)")

    def assert_recovers(self) -> None:
        wait_after_fault(self.node, self.name)
        self.assert_copied()
        self.change("UPDATE t SET n = 0 WHERE id = 3")

    def test_postgres_goes_back(self) -> None:
        take_snapshot(self.postgres)
        self.move_on()
        restore_snapshot(self.postgres)
        self.assert_recovers()

    def test_postgres_goes_back_and_passes_its_former_position(self) -> None:
        take_snapshot(self.postgres)
        self.move_on()
        with self.node.frozen():
            restore_snapshot(self.postgres)
            self.remote("DELETE FROM t WHERE id = 2")
            self.remote("INSERT INTO t SELECT generate_series(5000, 10000); SELECT pg_switch_wal()")
        self.assert_recovers()

    def test_postgres_goes_back_to_an_earlier_slot(self) -> None:
        self.remote("CREATE PUBLICATION given FOR TABLE t")
        self.node.sql(f"ALTER SOURCE {self.name} SET (publication = 'given')")
        until(lambda: self.assertEqual(self.tables("copies"), {"t": 2}))
        take_snapshot(self.postgres)

        # Only a comparison brings this change, so the new slot has sent no transaction.
        self.node.sql(f"PAUSE SOURCE {self.name}")
        drop = "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots"
        until(lambda: self.remote(drop))
        self.remote("DELETE FROM t WHERE id = 1")
        self.node.sql(f"RESUME SOURCE {self.name}")
        wait_after_fault(self.node, self.name)
        with self.node.frozen():
            restore_snapshot(self.postgres)
            self.remote("CREATE TABLE filler (); SELECT pg_switch_wal()")
        self.assert_recovers()

    def test_the_node_goes_back(self) -> None:
        take_snapshot(self.node)
        self.move_on()
        # The slot must have let go of the changes, or it would send them again.
        [(lsn,)] = self.remote("SELECT pg_current_wal_lsn()")
        self.change("DELETE FROM t WHERE id = 2")
        passed = f"SELECT bool_or(confirmed_flush_lsn >= '{lsn}') FROM pg_replication_slots"
        until(lambda: self.remote(passed) == [(True,)])
        restore_snapshot(self.node)
        self.assert_recovers()

    def test_a_standby_that_is_behind_is_promoted(self) -> None:
        self.postgres.base_backup("snapshot")
        subprocess.run(["touch", "snapshot/standby.signal"], check=True, **self.postgres.options)
        self.move_on()
        restore_snapshot(self.postgres)
        self.assertEqual(self.remote("SELECT pg_promote()"), [(True,)])
        self.remote("DELETE FROM t WHERE id = 2")
        self.assert_recovers()
