"""Long inserts, statements with several writes, and the types of their values."""

import unittest
from concurrent.futures import ThreadPoolExecutor

import psycopg
from federation.servers import Node, until
from psycopg.types.json import Jsonb
from transactions.sessions import waiting

from .insert_benchmark import COLUMNS, row

# The type of a column, and spellings of its values.
CELLS = {
    "int DEFAULT 4": ["-1", "'7'", "DEFAULT", "NULL", "3::int"],
    "int DEFAULT 5": ["DEFAULT"],
    "numeric(6, 2)": ["1.005", "-2", "'3.1'"],
    "float8": ["0.0", "0.1", "'NaN'"],
    "real": ["1e3", "0.1"],
    "boolean": ["TRUE", "'f'"],
    "text": ["''", "'a''b'", r"'c\d'", r"E'e\\f'", "'é), ('", "DEFAULT"],
    "bytea": [r"'\xcafe'::bytea", "NULL"],
    "date": ["'2025-01-02'::date", "'2025-1-3'"],
    "time": ["'10:30'"],
    "timestamp": ["'2025-01-02T03:04:05.678'", "'2025-01-02'"],
    "timestamptz": ["'2025-07-01 12:00'", "'2025-07-01 12:00:00.000 +00:00'"],
    "interval": ["'1 day 02:00'"],
    "uuid": ["'A0EEBC999C0B4EF8BB6D6BB9BD380A11'::uuid"],
    "jsonb": ["""'{"b":1,"a":2}'""", "'[]'::jsonb"],
    "text[]": ["""'{a,"b c",NULL}'""", "'{}'"],
    "int[]": ["'{1,2}'"],
}
# With these spaces, a statement exceeds the length that the planner accepts.
PADDING = " " * 2**20


class Writes(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.node = cls.enterClassContext(Node())

    def setUp(self):
        self.session = self.enterContext(self.node.connect())
        self.raw = psycopg.RawCursor(self.session)

    def test_merge_returns_its_rows_with_their_sources(self):
        self.raw.execute(
            "CREATE TABLE stock (id serial PRIMARY KEY, sku text, n int) WITH (partitions = 3)"
        )
        self.raw.execute("INSERT INTO stock (sku, n) VALUES ('a', 1), ('b', 2), ('c', 3)")
        self.raw.execute(
            """MERGE INTO stock t
            USING (VALUES ('z', 7), ('a', 5), ('y', 8), ('b', 0), ('x', 9)) s (sku, n)
            ON s.sku = t.sku WHEN MATCHED AND s.n = 0 THEN DELETE
            WHEN MATCHED THEN UPDATE SET n = t.n + s.n
            WHEN NOT MATCHED THEN INSERT (sku, n) VALUES (s.sku, -s.n)
            WHEN NOT MATCHED BY SOURCE THEN UPDATE SET n = 0
            RETURNING t.*, merge_action(), s.n + $1""",
            [10],
        )
        self.assertEqual(self.raw.statusmessage, "MERGE 6")
        expected = [
            (1, "a", 6, "UPDATE", 15),
            (2, "b", 2, "DELETE", 10),
            (3, "c", 0, "UPDATE", None),
            (4, "z", -7, "INSERT", 17),
            (5, "y", -8, "INSERT", 18),
            (6, "x", -9, "INSERT", 19),
        ]
        self.assertEqual(sorted(self.raw), expected)
        merge = "MERGE INTO stock USING (SELECT 1 AS k) s ON k = id WHEN MATCHED THEN"
        self.assertEqual(self.node.sql(f"{merge} DO NOTHING RETURNING *"), [])
        self.assertIn("zero", self.node.error(f"{merge} DELETE RETURNING 1 / (n - 6)"))
        self.assertEqual(self.node.sql(f"{merge} DELETE RETURNING *"), [(1, 1, "a", 6)])

    def test_updates_and_deletions_of_a_plain_stream_take_turns(self):
        self.raw.execute("CREATE TABLE queued (n int)")
        writes = ["UPDATE queued SET n = n + 1", "DELETE FROM queued"]
        for first, second in [writes, reversed(writes)]:
            self.raw.execute("INSERT INTO queued VALUES (1)")
            with ThreadPoolExecutor(1) as pool, self.session.transaction():
                self.raw.execute(first)
                other = pool.submit(self.node.sql, second)
                until(lambda other=other: other.done() or waiting(self.node))
            other.result()
            self.assertEqual(self.node.sql("TABLE queued"), [])

    def test_a_long_insert_stores_what_the_planner_would(self):
        columns = ", ".join(f"c{n} {kind}" for n, kind in enumerate(CELLS))
        rows = [[str(n), *(cells[n % len(cells)] for cells in CELLS.values())] for n in range(6)]
        values = ", ".join(f"({', '.join(row)})" for row in rows)
        self.session.execute("SET TIME ZONE 'Asia/Kolkata'")
        results = []
        for name, gap in [("planned", "/**/"), ("scanned", PADDING)]:
            self.session.execute(f"CREATE TABLE {name} (id int PRIMARY KEY, {columns})")
            insert = f"INSERT INTO {name} VALUES {gap} {values} RETURNING *"
            results.append(repr(self.session.execute(insert).fetchall()))
        self.assertEqual(*results)

    def test_a_long_insert_keeps_its_order_and_is_atomic(self):
        self.node.sql(f"CREATE TABLE orders (id bigint PRIMARY KEY, {COLUMNS})")
        ids = range(9_000, 0, -1)
        stored = self.node.sql(f"INSERT INTO orders VALUES {','.join(map(row, ids))} RETURNING id")
        self.assertEqual(stored, [(n,) for n in ids])
        more = f"INSERT INTO orders VALUES {','.join(map(row, range(9_050, 8_999, -1)))}"
        self.assertIn("ON CONFLICT", self.node.error(more))
        self.assertEqual(self.session.execute(f"{more} ON CONFLICT DO NOTHING").rowcount, 50)

    def test_a_long_insert_takes_parameters_and_calls(self):
        self.node.sql("CREATE TABLE visits (id int, day date, at timestamptz, token uuid)")
        rows = (f"(${2 * n + 1}, ${2 * n + 2}, now(), gen_random_uuid())" for n in range(500))
        values = [value for n in range(500) for value in (n, "2025-01-02")]
        self.raw.execute(f"INSERT INTO visits VALUES {PADDING} {','.join(rows)}", values)
        counts = "SELECT max(id), count(day), count(DISTINCT at), count(DISTINCT token) FROM visits"
        self.assertEqual(self.node.sql(counts), [(499, 500, 1, 500)])

    def test_concurrent_merges_lose_no_row_whose_clause_changes(self):
        self.node.sql("CREATE TABLE turns (id int PRIMARY KEY, n int)")
        merge = """MERGE INTO turns USING (VALUES (1)) v (k) ON id = k
            WHEN MATCHED AND n % 2 = 0 THEN UPDATE SET n = n + 1
            WHEN MATCHED THEN UPDATE SET n = n + 101 WHEN NOT MATCHED THEN INSERT VALUES (k, 0)"""
        self.assertEqual(self.session.execute(merge).statusmessage, "MERGE 1")
        with ThreadPoolExecutor(3) as pool:
            list(pool.map(self.node.sql, [merge] * 12))
        self.assertEqual(self.node.sql("SELECT n FROM turns"), [(6 * 102,)])

    def test_steps_take_parameters_and_belong_to_their_transaction(self):
        self.node.sql("CREATE TABLE carts (id int PRIMARY KEY, n int)")
        merge = """MERGE INTO carts USING (VALUES ($1::int)) v (k) ON id = k
            WHEN MATCHED THEN UPDATE SET n = n + $2 WHEN NOT MATCHED THEN INSERT VALUES (k, $3)"""
        both = """WITH up AS (UPDATE carts SET n = $1 WHERE id = $2 RETURNING n)
            SELECT up.n + $3, carts.n FROM up, carts"""
        with self.session.transaction(force_rollback=True):
            self.raw.executemany(merge, [("1", "2", "3")] * 2)
            self.assertEqual(self.raw.execute(both, ("10", "1", "1")).fetchall(), [(11, 5)])
        self.assertEqual(self.node.sql("SELECT * FROM carts"), [])

    def test_jsonb_is_sent_as_jsonb(self):
        self.node.sql("""CREATE TABLE pages (a json, b jsonb, c jsonb[]);
            CREATE MATERIALIZED VIEW kinds AS SELECT a, b, count(*) FROM pages GROUP BY a, b""")
        self.session.execute("INSERT INTO pages VALUES ('1', %b, %b)", (Jsonb([1]), [Jsonb({})]))
        for query, types, values in [
            ("SELECT * FROM pages", [114, 3802, 3807], (1, [1], [{}])),
            ("SELECT a, b FROM kinds", [114, 3802], (1, [1])),
            ("SELECT json_agg(a), jsonb_agg(a) FROM pages", [114, 3802], ([1], [1])),
        ]:
            for binary in (False, True):
                cursor = self.session.execute(query, binary=binary)
                self.assertEqual([column.type_code for column in cursor.description], types)
                self.assertEqual(cursor.fetchall(), [values])

    def test_an_older_cluster_version_keeps_json_and_refuses_functions(self):
        with Node("--hold-cluster-version=10") as node:
            node.sql("CREATE TABLE t (a jsonb); ALTER TABLE t ADD COLUMN b jsonb")
            self.assertEqual([column[1] for column in node.sql("DESCRIBE t")][:2], ["JSON"] * 2)
            self.assertIn("version 11", node.error("CREATE FUNCTION f() RETURNS int RETURN 1"))
