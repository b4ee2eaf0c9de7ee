"""A long COPY or Flight call becomes a large load, and keeps each row once and in order."""

import io
import threading
import time
from contextlib import ExitStack

import duckdb
import psycopg
import pyarrow
import pyarrow.csv
import pyarrow.flight
from adbc_driver_flightsql import dbapi
from federation.servers import once_available, until
from transactions.cluster import killed

from .case import Case, metric

ROWS, BATCH_ROWS = 600_000, 5_000
# The rows have about 220 bytes, so the call is a large load well before this one.
LATE = 350_000
STREAM = """CREATE STREAM s (n BIGINT CHECK (n >= 0), key TEXT, note TEXT) PARTITION BY (key)
    WITH (partitions = 3{})"""
TOTALS = "SELECT count(*), count(DISTINCT n), max(n) FROM s"
DISORDERED = """SELECT count(*) FROM (SELECT n, lag(n) OVER (PARTITION BY key
    ORDER BY _partition, _offset) AS before FROM s WHERE key LIKE '%7') steps WHERE n < before"""
EVENTS = duckdb.sql(f"""SELECT n, 'key ' || n % 100 AS key, repeat(md5(n::TEXT), 6) AS note
    FROM range({ROWS}) g (n)""").to_arrow_table()
BAD = pyarrow.record_batch([[-1], ["key 0"], [""]], schema=EVENTS.schema)


def batches(midway=lambda: None):
    """Yields the events. After the first LATE it calls `midway`, which may return a batch."""
    for first in range(0, ROWS, BATCH_ROWS):
        if first == LATE and (extra := midway()) is not None:
            yield extra
        yield from EVENTS.slice(first, BATCH_ROWS).combine_chunks().to_batches()


def slowly(rows):
    """Leaves a gap after each batch that is longer than a partition's shortest wait."""
    for batch in rows:
        yield batch
        time.sleep(0.08)


def copy(node, rows, session=None):
    with session or node.connect() as open_session, open_session.cursor() as cursor:
        with cursor.copy("COPY s (n, key, note) FROM STDIN (FORMAT csv)") as sink:
            for batch in rows:
                text = io.BytesIO()
                pyarrow.csv.write_csv(batch, text, pyarrow.csv.WriteOptions(include_header=False))
                sink.write(text.getvalue())
        return cursor.rowcount


def put(node, rows):
    with dbapi.connect(f"grpc://{node.client}", autocommit=True) as flight, flight.cursor() as it:
        reader = pyarrow.RecordBatchReader.from_batches(EVENTS.schema, rows)
        return it.adbc_ingest("s", reader, mode="append")


def field(tag, value):
    """Encodes a short field of a protobuf message."""
    return tag + bytes([len(value)]) + value


def put_as_producer(node, rows):
    """Sends a CommandStatementIngest whose options name a producer."""
    command = field(b"\x12", b"s")
    for name, value in [(b"producer", b"p"), (b"sequence", b"0")]:
        command += field(b"\xc2\x3e", field(b"\x0a", name) + field(b"\x12", value))
    kind = field(b"\x0a", b"type.googleapis.com/arrow.flight.protocol.sql.CommandStatementIngest")
    descriptor = pyarrow.flight.FlightDescriptor.for_command(kind + field(b"\x12", command))
    with pyarrow.flight.connect(f"grpc://{node.client}") as client:
        writer, _ = client.do_put(descriptor, EVENTS.schema)
        with writer:
            for batch in rows:
                writer.write_batch(batch)


class BulkAppends(Case):
    def create(self, count, options="", *flags):
        self.start(count, "--segment-age=1s", *flags)
        self.sql(STREAM.format(options))
        return self.nodes[0]

    def check(self, count=ROWS):
        self.assertEqual(once_available(lambda: self.sql(TOTALS)), [(count, count, count - 1)])
        self.assertEqual(self.sql(DISORDERED), [(0,)])

    def test_both_are_encoded_once_at_a_slow_pace_and_share_a_producer(self):
        # With one partition, two batches within a second are enough to be encoded.
        self.start(3, "--segment-age=1s")
        self.sql(STREAM.format("").replace("partitions = 3", "partitions = 1"))
        node = self.nodes[0]
        for load in (copy, put):
            before = [metric(each, "events_sealed_by_copy") for each in self.nodes]
            self.assertEqual(load(node, slowly(batches())), ROWS)
            for each, count in zip(self.nodes, before, strict=True):
                until(lambda it=each, n=count: metric(it, "events_sealed_by_copy") > n + ROWS / 4)
        self.assertEqual(self.sql(TOTALS), [(2 * ROWS, ROWS, ROWS - 1)])
        lent = "SELECT count(DISTINCT producer) FROM system.producers WHERE producer LIKE 'ingest%'"
        self.assertEqual(self.sql(lent), [(1,)])

    def test_a_copy_outlasts_an_owner_and_a_new_column(self):
        node = self.create(3)
        with ExitStack() as down:

            def disturb():
                until(lambda: self.sql("SELECT count(*) > 200000 FROM s")[0][0])
                self.sql("ALTER STREAM s ADD COLUMN extra INT")
                down.enter_context(killed(self.nodes[1]))

            self.assertEqual(copy(node, batches(disturb)), ROWS)
        self.check()

    def test_a_flight_call_outlasts_a_growth(self):
        node = self.create(3)

        def grow():
            self.sql("ALTER STREAM s SET (partitions = 6)")

        self.assertEqual(put(node, batches(grow)), ROWS)
        self.check()

    def test_batches_are_repeated_once_their_owner_is_back(self):
        node = self.create(3, ", replicas = 1")

        def restart():
            until(lambda: self.sql("SELECT count(*) > 200000 FROM s")[0][0])
            self.nodes[1].kill()
            self.nodes[1].launch()

        self.assertEqual(copy(node, batches(restart)), ROWS)
        self.check()

    def test_a_lost_partition_ends_the_load_with_an_unknown_outcome(self):
        node = self.create(3, ", replicas = 1", "--query-timeout=3s")

        def lose():
            until(lambda: self.sql("SELECT count(*) > 200000 FROM s")[0][0])
            self.nodes[1].kill()

        with self.assertRaisesRegex(psycopg.Error, "later rows may have been appended") as raised:
            copy(node, batches(lose))
        self.assertEqual(raised.exception.sqlstate, "40003")

    def test_a_cancellation_ends_a_load_whose_partitions_are_down(self):
        node = self.create(3)
        session = node.connect()
        cancel = threading.Timer(3, session.cancel)
        self.addCleanup(cancel.cancel)

        def stall():
            until(lambda: self.sql("SELECT count(*) > 200000 FROM s")[0][0])
            for other in self.nodes[1:]:
                other.kill()
            cancel.start()

        with self.assertRaisesRegex(psycopg.Error, "appended too: the statement was cancelled"):
            copy(node, batches(stall), session)

    def test_a_bad_row_leaves_exactly_the_rows_that_the_error_counts(self):
        node = self.create(1)
        with self.assertRaisesRegex(psycopg.Error, "earlier rows were already") as raised:
            copy(node, batches(lambda: BAD))
        [(count,)] = self.sql("SELECT count(*) FROM s")
        self.assertIn(f"({count} earlier rows", str(raised.exception))
        self.assertGreater(count, LATE - 20_000)
        self.check(count)

        self.sql(f"DROP STREAM s PURGE; {STREAM.format('')}")
        with self.assertRaisesRegex(dbapi.Error, rf"row {LATE}\b.*\({LATE} earlier rows"):
            put(node, batches(lambda: BAD))
        self.check(LATE)

    def test_the_rows_of_a_client_that_pauses_can_be_read(self):
        node = self.create(1, "", "--memory-bytes=256MB")

        def pause():
            until(lambda: self.sql("SELECT count(*) FROM s")[0][0] > LATE - 20_000)

        self.assertEqual(copy(node, batches(pause)), ROWS)
        self.check()

    def test_a_named_producer_repeats_a_call_that_has_failed(self):
        node = self.create(1)
        with self.assertRaisesRegex(pyarrow.ArrowException, "(?i)check"):
            put_as_producer(node, batches(lambda: BAD))
        put_as_producer(node, batches())
        self.check()

    def test_a_dead_letter_table_takes_over_during_a_load(self):
        node = self.create(1)

        def divert():
            self.sql("ALTER STREAM s SET (dead_letters = 'rejects')")
            return BAD

        self.assertEqual(copy(node, batches(divert)), ROWS)
        self.assertEqual(self.sql("SELECT source FROM rejects"), [("COPY",)])
        self.check()
