"""A copy follows the types and the names of its columns, or names a remedy that works."""

from decimal import Decimal

from ..servers import until
from .case import Case, table
from .sources import creation, wait_after_fault


def typed(name: str, kind: str, value: str) -> str:
    return f"""CREATE TABLE {name} (id int PRIMARY KEY, x {kind});
        INSERT INTO {name} VALUES (1, '{value}');"""


class Columns(Case):
    def failure(self, name: str) -> str:
        """Waits until a table is failing, and returns the reason."""
        until(lambda: self.assertEqual(self.tables("state")[name], "failing"))
        return str(self.tables("reason")[name])

    def migrate(self, changes: list[tuple[str, str, str]]) -> list[str]:
        """Copies a table for each first type, and gives it the second type and a value of that."""
        names = [f"t{number}" for number in range(len(changes))]
        definitions = [table("other")]
        migrations = []
        for name, (old, new, value) in zip(names, changes, strict=True):
            definitions.append(f"""CREATE TABLE {name} (id int PRIMARY KEY, x {old});
                INSERT INTO {name} VALUES (1), (2);""")
            migrations.append(f"""ALTER TABLE {name} ALTER x TYPE {new};
                UPDATE {name} SET x = '{value}' WHERE id = 1;""")
        self.copy("".join(definitions))
        self.remote("".join(migrations))
        return names

    def test_columns_widen_by_themselves(self) -> None:
        names = self.migrate(
            [
                ("numeric(8, 2)", "numeric(10, 4)", "1.2345"),
                ("numeric(8, 2)", "numeric(5, 4)", "1.2345"),
                ("numeric(8, 2)", "numeric", "0.004"),
                ("int", "bigint", "5000000000"),
                ("int", "numeric(6, 3)", "0.125"),
                ("real", "float8", "0.123456789012"),
                ("uuid", "text", "none"),
            ]
        )
        self.wait()
        for name in names:
            self.assert_copied(name)
        self.assertEqual(self.tables("copies")["other"], 1)

    def test_a_column_that_cannot_widen_has_a_remedy_that_works(self) -> None:
        names = self.migrate(
            [
                ("date", "timestamp", "2024-01-02 03:04:05"),
                ("timestamp", "timestamptz", "2024-01-02 03:04:05+00"),
                ("int", "text", "one"),
                ("numeric", "numeric(40, 18)", "0.000000000012345678"),
                ("numeric(8, 2)[]", "numeric(10, 4)[]", "{1.2345}"),
            ]
        )
        for remedy in [self.failure(name).partition("run: ")[2] for name in names]:
            self.node.sql(remedy)
        wait_after_fault(self.node, self.name)
        for name in names:
            self.assert_copied(name)

    def test_a_key_that_cannot_widen_has_a_remedy_that_works(self) -> None:
        self.copy(table("t"))
        self.remote("ALTER TABLE t ALTER id TYPE text; INSERT INTO t VALUES ('one', 1)")
        self.node.sql(self.failure("t").partition("run: ")[2])
        wait_after_fault(self.node, self.name)
        self.assert_copied()

    def test_a_view_that_prevents_widening_is_named(self) -> None:
        self.copy(typed("t", "int", "1") + typed("counts", "int", "1"))
        both = (
            f"SELECT ascii(chr(x)) x FROM {self.name}.t UNION ALL SELECT x FROM {self.name}.counts"
        )
        self.node.sql(f"CREATE VIEW amounts AS {both}")
        self.remote("ALTER TABLE t ALTER x TYPE numeric(14, 4); UPDATE t SET x = 1.2345")
        self.change("ALTER TABLE counts ALTER x TYPE bigint; UPDATE counts SET x = 2", "counts")
        self.assertIn('view "amounts"', self.failure("t"))
        self.node.sql("DROP VIEW amounts")
        wait_after_fault(self.node, self.name)
        self.assert_copied()

    def test_a_declared_scale_is_kept(self) -> None:
        long = "0." + "123" * 10
        self.remote(
            typed("t", "numeric(40, 18)", "0.000000000012345678")
            + typed("list", "numeric(40, 18)[]", "{0.000000000012345678}")
            + typed("tiny", "numeric(3, 14)", "0.00000000000123")
            + typed("coarse", "numeric(30, -5)", "1e33")
            + typed("long", "numeric(65, 30)", long)
        )
        notices = self.node.noticed(creation(self.name))[1]
        self.assertIn("numeric(40,18), and is copied as NUMERIC(38, 18)", notices)
        self.assertIn("numeric(65,30), and is copied as TEXT", notices)
        self.wait()
        for name in ["t", "list", "tiny", "coarse"]:
            self.assert_copied(name)
        self.assertEqual(self.local("long"), [(1, long)])
        self.remote("INSERT INTO t VALUES (2, 1e21)")
        self.wait()
        self.assertEqual(self.local(f"{self.name}_dead_letters", '"column"'), [("x",)])

    def test_a_source_of_one_table_keeps_its_types_and_rounds_nothing(self) -> None:
        self.remote(typed("t", "numeric(40, 18)", "1.5") + "INSERT INTO t VALUES (2, 1e-11)")
        self.node.sql(f"""CREATE SCHEMA {self.name};
            CREATE FOREIGN TABLE far (id INT, x NUMERIC(38, 10)) SERVER pg
                OPTIONS (schema_name '{self.name}', table_name 't');
            CREATE SOURCE {self.name} FROM far INTO {self.name}.t""")
        self.wait()
        self.assertEqual(self.local("t"), [(1, Decimal("1.5"))])
        self.assertIn("lacks 1 rows", self.node.noticed(f"AUDIT SOURCE {self.name}")[1])

    def test_a_name_that_was_another_columns_for_a_while(self) -> None:
        self.copy("""CREATE TABLE t (id int PRIMARY KEY, a int, b int);
            INSERT INTO t VALUES (1, 10, 20)""")
        swap = "ALTER TABLE t RENAME a TO c; ALTER TABLE t RENAME b TO a;"
        swap += "ALTER TABLE t RENAME c TO b;"
        self.change(f"{swap} UPDATE t SET a = a + 1; {swap}")
        self.change("""ALTER TABLE t RENAME a TO old; ALTER TABLE t ADD a int;
            UPDATE t SET a = old * 100; ALTER TABLE t DROP a; ALTER TABLE t RENAME old TO a""")

    def test_a_name_and_a_place_that_were_those_of_a_dropped_column(self) -> None:
        self.copy(
            "CREATE TABLE t (id int PRIMARY KEY, x int, a int); INSERT INTO t VALUES (1, 2, 3)",
            options="exclude_columns = 't.x'",
        )
        self.node.sql(f"PAUSE SOURCE {self.name}")
        until(lambda: self.remote("SELECT active FROM pg_replication_slots") == [(False,)])
        self.remote("""ALTER TABLE t RENAME a TO old; ALTER TABLE t RENAME x TO a;
            UPDATE t SET a = 0; ALTER TABLE t DROP a; ALTER TABLE t RENAME old TO a""")
        self.node.sql(f"RESUME SOURCE {self.name}")
        self.wait()
        self.assert_copied()

    def test_harmless_statements_cause_no_comparison(self) -> None:
        self.copy(table("t"))
        for statement in [
            "VACUUM (FREEZE, ANALYZE) t",
            "GRANT SELECT, UPDATE (n) ON t TO PUBLIC",
            "ALTER TABLE t ALTER n SET DEFAULT 1, ADD more int",
            "ALTER TABLE t RENAME more TO less",
            "ALTER TABLE t DROP less",
        ]:
            self.remote(statement)
            self.change("UPDATE t SET n = n + 1", columns="id, n")
        self.assertEqual(self.tables("copies"), {"t": 1})
