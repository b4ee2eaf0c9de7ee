"""No ordinary value or kind of table stops a source, in the first copy or in a later change."""

from .case import LARGE, Case, table

#: A type, a value of it, and what the manual says that the copy has.
MAPPINGS = [
    ("numeric", "0.66666666666666666667", "0.6666666667"),
    ("numeric", "NaN", None),
    ("numeric", "-Infinity", None),
    ("numeric(9, 2)", "NaN", None),
    ("float8", "Infinity", "Infinity"),
    ("date", "infinity", "9999-12-31"),
    ("date", "-infinity", "0001-01-01"),
    ("timestamp", "infinity", "9999-12-31 23:59:59.999999"),
    ("timestamptz", "-infinity", "0001-01-01 00:00:00+00"),
    ("time", "24:00", "23:59:59.999999"),
    ("int[]", "[0:2]={1,NULL,3}", "{1,NULL,3}"),
]


class Values(Case):
    def test_values_without_an_equivalent_are_mapped(self) -> None:
        columns = ", ".join(f"c{n} {kind}" for n, (kind, _, _) in enumerate(MAPPINGS))
        values = ", ".join(f"'{value}'" for _, value, _ in MAPPINGS)
        mapped = ", ".join(f"'{text}'::{kind}" if text else "NULL" for kind, _, text in MAPPINGS)
        self.copy(f"""CREATE TABLE t (id int PRIMARY KEY, {columns});
            INSERT INTO t VALUES (1, {values})""")
        self.remote(f"INSERT INTO t VALUES (2, {values})")
        self.wait()
        self.assertEqual(self.local("t"), self.remote(f"SELECT generate_series(1, 2), {mapped}"))
        self.assert_audit_is_equal()

    def test_rows_that_cannot_be_stored_become_dead_letters(self) -> None:
        self.copy("""CREATE TABLE t (id numeric PRIMARY KEY, x numeric, grid int[], day date,
                body text);
            INSERT INTO t VALUES (1, 1), (2, 1e30), (3, 3), ('NaN', 4)""")
        self.remote("""UPDATE t SET grid = '{{1},{2}}' WHERE id = 3;
            INSERT INTO t (id, day) VALUES (4, '15000-01-01'), (5, NULL);
            INSERT INTO t (id, body) VALUES (6, repeat('x', 32000000))""")
        self.wait()
        self.assertEqual(self.local("t", "id"), [(1,), (5,)])
        faults = self.local(f"{self.name}_dead_letters", 'DISTINCT "column"')
        self.assertCountEqual(faults, [("id",), ("x",), ("grid",), ("day",), (None,)])
        self.change("""DELETE FROM t WHERE id = 'NaN';
            UPDATE t SET x = 0, grid = NULL, day = NULL, body = NULL""")
        self.assertEqual(self.tables("copies"), {"t": 1})

    def test_columns_as_text_or_left_out(self) -> None:
        self.copy(
            """CREATE TABLE t (id int PRIMARY KEY, x numeric, day date, grid int[], photo bytea);
            INSERT INTO t VALUES (1, 1e40, 'infinity', '[0:1]={1,2}', 'a'),
                (2, 'NaN', '15000-01-01', '{{1},{2}}', 'b'), (3, 1 / 3.0, NULL, '{}', NULL)""",
            options="text_columns = 't.x, t.day, t.grid', exclude_columns = 't.photo'",
        )
        self.remote("INSERT INTO t SELECT id + 10, x, day, grid, photo FROM t")
        self.wait()
        expected = self.remote("SELECT id, x::text, day::text, grid::text FROM t ORDER BY 1")
        self.assertEqual(self.local("t"), expected)
        self.assert_audit_is_equal()

    def test_a_table_without_a_key_keeps_its_duplicates(self) -> None:
        self.copy(f"""CREATE TABLE t (n int, body text); ALTER TABLE t REPLICA IDENTITY FULL;
            INSERT INTO t VALUES (1, 'a'), (1, 'a'), (NULL, NULL), (NULL, ''), (2, {LARGE})""")
        one = "ctid = (SELECT min(ctid) FROM t WHERE n = 1)"
        for statements in [
            "INSERT INTO t SELECT * FROM t",
            f"DELETE FROM t WHERE {one}",
            f"UPDATE t SET n = 3 WHERE {one}; INSERT INTO t VALUES (1, 'a')",
            "DELETE FROM t WHERE body IS NULL",
            "UPDATE t SET n = 4",
        ]:
            self.change(statements, columns="n, body")
        self.assertEqual(self.tables("copies"), {"t": 1})
        self.assert_audit_is_equal()

    def test_changes_among_more_equal_rows_than_are_read_at_once(self) -> None:
        self.copy("""CREATE TABLE t (n int); ALTER TABLE t REPLICA IDENTITY FULL;
            INSERT INTO t SELECT 1 FROM generate_series(1, 11000); INSERT INTO t VALUES (2), (3)""")
        some = "ctid IN (SELECT ctid FROM t WHERE n = 1 LIMIT 3)"
        self.change(f"DELETE FROM t WHERE {some} OR n = 2", columns="n")
        self.change(f"UPDATE t SET n = 3 WHERE {some}; DELETE FROM t WHERE n = 3", columns="n")
        self.assertEqual(self.tables("copies"), {"t": 1})

    def test_an_identity_index(self) -> None:
        self.copy(f"""{table("keyed")} ALTER TABLE keyed ALTER n SET NOT NULL, ADD UNIQUE (n);
            CREATE TABLE t (id int, n int NOT NULL UNIQUE); INSERT INTO t TABLE keyed;
            ALTER TABLE keyed REPLICA IDENTITY USING INDEX keyed_n_key;
            ALTER TABLE t REPLICA IDENTITY USING INDEX t_n_key""")
        for name in ["t", "keyed"]:
            self.change(f"UPDATE {name} SET id = -id; DELETE FROM {name} WHERE n = 1", name)
            self.change(f"UPDATE {name} SET n = -n", name)
        self.assert_audit_is_equal()

    def test_generated_columns(self) -> None:
        self.copy("""CREATE TABLE t (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
                twice int GENERATED ALWAYS AS (n * 2) STORED, n int);
            INSERT INTO t (n) VALUES (1), (2), (NULL)""")
        self.assert_copied()
        self.change("INSERT INTO t (n) VALUES (4); UPDATE t SET n = 9 WHERE id = 1")
        self.assert_audit_is_equal()
