"""One source copies many tables through one slot, and its list of tables can change."""

import os
import signal
import unittest

import psycopg
from upgrades.release import HOLD, OLD_BINARY

from ..servers import Node, Postgres, allow, until
from .case import Case, table
from .sources import creation, slots, wait_after_fault, wait_for

TYPES = """CREATE TYPE size AS ENUM ('small', 'large');
    CREATE DOMAIN price AS numeric(9, 2) CHECK (VALUE >= 0);
    CREATE DOMAIN low_price AS price CHECK (VALUE < 1000);"""
#: An expression over the number `i` for each type.
VALUES = {
    "size": "(enum_range(NULL::size))[i % 2 + 1]",
    "low_price": "i / 4.0",
    "int[]": "ARRAY[i, NULL, -i]",
    "text[]": "ARRAY['a,b', '', 'NULL', NULL, i::text]",
    "text": r"E'é\t\\N\n' || i",
    "timestamptz": "to_timestamp(i * 1e7 + 0.25)",
    "date": "date '2024-02-01' + i",
    "uuid": "md5(i::text)::uuid",
    "bytea": "int4send(i)",
    "float8": "i / 7.0",
    "boolean": "nullif(i % 3, 0) = 1",
}


class Schema(Case):
    @classmethod
    def new_server(cls) -> Postgres:
        server = Postgres()
        needed = ["wal_level", "listen_addresses", "unix_socket_directories"]
        server.settings = {name: server.settings[name] for name in needed}
        return server

    def test_fifty_tables_on_default_settings(self) -> None:
        names = [f"t{number}" for number in range(50)]
        definitions = [TYPES]
        changes = []
        for number, name in enumerate(names):
            kind, value = list(VALUES.items())[number % len(VALUES)]
            key = "region, id" if number % 3 == 0 else "id"
            create = f"CREATE TABLE {name} (id int, region text, v {kind}, PRIMARY KEY ({key}))"
            if number % 5 == 0:
                create += f""" PARTITION BY RANGE (id);
                    CREATE TABLE {name}_low PARTITION OF {name} FOR VALUES FROM (0) TO (10);
                    CREATE TABLE {name}_rest PARTITION OF {name} DEFAULT"""
            insert = f"INSERT INTO {name} SELECT i, '{name}', {value} FROM generate_series"
            definitions.append(f"{create}; {insert}(1, 20) i;")
            changes.append(f"""{insert}(21, 30) i; DELETE FROM {name} WHERE id = 2;
                UPDATE {name} SET id = 99 WHERE id = 1;""")

        self.copy("".join(definitions))
        for name in names:
            self.assert_copied(name)
        self.change("".join(changes), names[0])
        for name in names[1:]:
            self.assert_copied(name)
        self.assertEqual(self.tables("state"), dict.fromkeys(names, "running"))
        self.assertEqual(self.tables("copies"), dict.fromkeys(names, 1))
        self.assertEqual(len(slots(self.postgres)), 1)
        self.assert_audit_is_equal()
        self.postgres.base_backup("backup")

    def test_tables_are_added_and_dropped_without_copying_the_others(self) -> None:
        self.copy(table("t") + table("early") + table("late"), "LIMIT TO (t, early)")
        self.assertEqual(self.tables("copies"), {"t": 1, "early": 1})
        self.remote(table("public.elsewhere", 1))
        self.node.sql(f"ALTER SOURCE {self.name} ADD TABLE late, public.elsewhere")
        self.change("UPDATE late SET n = -n", "late")
        self.assertEqual(self.local("elsewhere"), [(1, 1)])

        self.node.sql(f"ALTER SOURCE {self.name} DROP TABLE early")
        self.change("DELETE FROM early; UPDATE t SET n = 0")
        self.assertEqual(self.local("early", "count(*)"), [(10,)])
        self.assertEqual(self.tables("copies"), {"t": 1, "late": 1, "elsewhere": 1})
        published = "SELECT 1 FROM pg_publication_tables WHERE tablename = 'early'"
        until(lambda: self.assertEqual(self.remote(published), []))
        self.assertEqual(len(slots(self.postgres)), 1)

    def test_a_copied_table_runs_before_the_slow_ones_are_copied(self) -> None:
        slow = [f"slow{number}" for number in range(9)]
        self.remote("".join(table(name) for name in ["early", *slow]))
        with self.postgres.connect() as session, session.transaction():
            # The copy of each waits 10 s for this writer.
            for name in slow:
                session.execute(f"LOCK {self.name}.{name} IN ROW EXCLUSIVE MODE")
            self.node.sql(creation(self.name))
            until(lambda: self.tables("state")["early"] == "running")
        self.wait()
        self.assertEqual(set(self.tables("copies").values()), {1})

    def test_sources_of_one_table_are_merged(self) -> None:
        self.copy(table("t") + table("a") + table("b"), "EXCEPT (a, b)")
        self.node.sql("CREATE SCHEMA far")
        self.node.sql(f"IMPORT FOREIGN SCHEMA {self.name} FROM SERVER pg INTO far")
        for name in "ab":
            self.node.sql(f"CREATE SOURCE {name} FROM far.{name} INTO {name}")
            wait_for(self.node, name)
        query = "SELECT a.id, a.n + b.n AS n FROM a JOIN b ON a.id = b.id"
        self.node.sql(f"CREATE MATERIALIZED VIEW added AS {query}")
        self.assertEqual(len(slots(self.postgres)), 3)

        # One of the sources is behind the one that takes over.
        self.node.sql("PAUSE SOURCE b")
        self.change("DELETE FROM b WHERE id = 1; UPDATE t SET n = 0")
        self.node.sql(f"ALTER SOURCE {self.name} MERGE SOURCE a, b")
        self.change("UPDATE a SET n = 7; UPDATE b SET n = 100 WHERE id = 2")
        self.assertCountEqual(self.node.sql("SELECT * FROM added"), self.remote(query))
        self.assertEqual(self.node.sql("SELECT name FROM system.sources"), [(self.name,)])
        self.assertEqual(self.tables("copies")["t"], 1)
        until(lambda: self.assertEqual(len(slots(self.postgres)), 1))

    def test_a_local_table_with_rows_is_replaced_only_if_it_is_named(self) -> None:
        self.remote(table("t"))
        self.node.sql(f"""CREATE SCHEMA {self.name};
            CREATE TABLE {self.name}.t (id INT PRIMARY KEY, n INT);
            INSERT INTO {self.name}.t VALUES (99, 0)""")
        with self.assertRaisesRegex(Exception, "would replace the rows"):
            self.copy("SELECT 1")
        self.assertEqual(self.local("t"), [(99, 0)])
        self.copy("SELECT 1", "LIMIT TO (t)")
        self.assert_copied("t")

    def test_only_the_source_writes_to_its_tables(self) -> None:
        name = f"{self.name}.t"
        self.node.sql(f"""CREATE SCHEMA {self.name};
            CREATE TABLE {name} (id INT PRIMARY KEY, n INT)""")
        writes = [
            f"INSERT INTO {name} VALUES (99, 0)",
            f"UPDATE {name} SET n = 0 WHERE id = 1",
            f"DELETE FROM {name} WHERE id = 2",
            f"DELETE FROM {name}",
        ]
        # The node keeps the plans of these statements.
        for write in writes:
            self.node.sql(write)
        self.copy(table("t") + table("other"), "LIMIT TO (t, other)")
        refusal = f'only source "{self.name}" writes'
        for write in writes:
            self.assertIn(refusal, self.node.error(write))
        with (
            self.assertRaisesRegex(psycopg.Error, refusal),
            self.node.connect() as session,
            session.cursor().copy(f"COPY {name} FROM STDIN") as rows,
        ):
            rows.write_row((99, 0))
        (self.node.folder / "rows.csv").write_text("id,n\n99,0\n")
        with self.assertRaisesRegex(AssertionError, refusal):
            self.node.run("ingest", name, "rows.csv")
        self.assert_copied()

        self.node.sql(f"ALTER SOURCE {self.name} DROP TABLE t")
        self.node.run("ingest", name, "rows.csv")
        self.assertEqual(self.local("t", "count(*)"), [(11,)])


class Upgrade(unittest.TestCase):
    def test_a_released_source_keeps_its_slot_and_is_merged(self) -> None:
        postgres = self.enterContext(Postgres())
        flag = allow(postgres)
        node = self.enterContext(Node(flag, binary=OLD_BINARY) if OLD_BINARY else Node(flag, HOLD))

        def assert_copied() -> None:
            self.assertCountEqual(node.sql("SELECT * FROM t"), postgres.sql("SELECT * FROM t"))

        postgres.sql(table("t") + table("other"))
        node.sql(postgres.server("pg"))
        node.sql("CREATE FOREIGN TABLE far SERVER pg OPTIONS (table_name 't')")
        node.sql("CREATE SOURCE released FROM far INTO t")
        until(assert_copied)
        postgres.sql("UPDATE t SET n = 0 WHERE id = 1")
        until(assert_copied)
        before = slots(postgres)
        # This stands for a change that the earlier release has missed.
        node.sql("INSERT INTO t VALUES (99, 0)")

        node.kill(signal.SIGTERM)
        postgres.sql("DELETE FROM t WHERE id = 2")
        node.binary = os.path.abspath(os.environ["ALLUVIUM_BIN"])
        node.flags = [flag]
        node.start()
        wait_after_fault(node, "released")
        assert_copied()
        self.assertEqual(slots(postgres), before)

        node.sql(creation("public", "LIMIT TO (other)"))
        node.sql("ALTER SOURCE public MERGE SOURCE released")
        postgres.sql("UPDATE t SET n = -id")
        wait_after_fault(node, "public")
        assert_copied()
        self.assertEqual(len(slots(postgres)), 1)
