"""A running COPY or Flight call keeps to its stream, its columns and its time limit."""

import psycopg
import pyarrow
from adbc_driver_flightsql import dbapi
from federation.servers import until

from .case import Case

COLUMNS = "(a INT, b INT)"
SWAP = """ALTER STREAM s RENAME COLUMN a TO c; ALTER STREAM s RENAME COLUMN b TO a;
    ALTER STREAM s RENAME COLUMN c TO b"""


class LoadTargets(Case):
    def setUp(self):
        super().setUp()
        self.start(1)
        self.sql(f"CREATE STREAM s {COLUMNS}")

    def copy(self, midway, name="s", timeout=0):
        with self.nodes[0].connect() as session, session.cursor() as cursor:
            cursor.execute(f"SET statement_timeout = {timeout}")
            with cursor.copy(f"COPY {name} FROM STDIN") as sink:
                midway()
                sink.write_row((1, 2))

    def put(self, midway):
        row = pyarrow.record_batch({"a": [1], "b": [2]})

        def rows():
            yield row
            until(lambda: self.sql("SELECT count(*) FROM s") == [(1,)])
            midway()
            yield row

        address = f"grpc://{self.nodes[0].client}"
        with dbapi.connect(address, autocommit=True) as flight, flight.cursor() as cursor:
            reader = pyarrow.RecordBatchReader.from_batches(row.schema, rows())
            cursor.adbc_ingest("s", reader, mode="append")

    def test_a_new_stream_with_the_same_name_gets_no_rows(self):
        def replace():
            self.sql(f"DROP STREAM s PURGE; CREATE STREAM s {COLUMNS}")

        for load in (self.copy, self.put):
            with self.assertRaisesRegex((psycopg.Error, dbapi.Error), "belongs to another stream"):
                load(replace)
            self.assertEqual(self.sql("TABLE s"), [])

    def test_a_new_table_with_the_same_name_gets_no_rows(self):
        create = "CREATE TABLE t (a INT PRIMARY KEY, b INT)"
        self.sql(create)
        with self.assertRaisesRegex(psycopg.Error, "belongs to another stream or table"):
            self.copy(lambda: self.sql(f"DROP TABLE t; {create}"), "t")
        self.assertEqual(self.sql("TABLE t"), [])

    def test_swapped_columns_end_a_load(self):
        with self.assertRaisesRegex(psycopg.Error, 'column "a" .* another column'):
            self.copy(lambda: self.sql(SWAP))
        with self.assertRaisesRegex(dbapi.Error, r"another column.*\(1 earlier rows"):
            self.put(lambda: self.sql(SWAP))
        self.assertEqual(self.sql("SELECT b, a FROM s"), [(1, 2)])

    def test_a_load_follows_renames(self):
        renames = "ALTER STREAM s RENAME COLUMN a TO c; ALTER STREAM s RENAME TO renamed"
        self.copy(lambda: self.sql(renames))
        self.assertEqual(self.sql("SELECT c, b FROM renamed"), [(1, 2)])

    def test_a_silent_client_meets_its_statement_timeout(self):
        def wait_for_the_end():
            running = "SELECT count(*) FROM system.queries WHERE statement LIKE 'COPY%'"
            until(lambda: self.sql(running) == [(0,)])

        with self.assertRaisesRegex(psycopg.errors.QueryCanceled, "took longer"):
            self.copy(wait_for_the_end, timeout=200)
        self.assertEqual(self.sql("TABLE s"), [])
