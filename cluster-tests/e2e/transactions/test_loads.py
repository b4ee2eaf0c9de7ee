"""A COPY into a table that exceeds the size limit of a transaction."""

import select
import urllib.request
from contextlib import contextmanager, suppress

import psycopg
from federation.servers import Node, once_available, until, until_redundant
from row_security.case import OPENER

from .case import Case
from .cluster import killed
from .sessions import WAIT_SECONDS, in_background, waiting

ROWS = 16_000
TOTALS = "SELECT count(*), sum(n) FROM wide"


def write_rows(copy, keys):
    for key in keys:
        copy.write_row([key, 1, "x" * 1000])


class Loads(Case):
    #: A transaction may have 8 MB. No temporary file holds the rest back, so the test decides how
    #: much is staged, and most of that is sealed.
    flags = ("--query-memory-bytes=32MB", "--spill-bytes=1MB", "--segment-bytes=1MB")

    def setUp(self):
        super().setUp()
        self.a.execute("""DROP TABLE IF EXISTS wide PURGE;
            CREATE TABLE wide (id BIGINT PRIMARY KEY, n BIGINT, body TEXT) WITH (partitions = 3)""")
        self.a.execute("INSERT INTO wide VALUES (1, 0, '')")

    @contextmanager
    def staged_copy(self):
        """Yields the open COPY of session a, once the partitions have half of its rows."""
        with self.a.cursor().copy("COPY wide FROM STDIN") as copy:
            write_rows(copy, range(1, ROWS + 1))
            while self.a.pgconn.flush():
                select.select([], [self.a.fileno()], [], WAIT_SECONDS)
            staged = f'SELECT count(*) FROM system.transactions WHERE "rows" >= {ROWS // 2}'
            until(lambda: self.nodes[1].sql(staged) == [(1,)], WAIT_SECONDS)
            yield copy

    def assert_totals(self, node, *totals):
        self.assertEqual(once_available(lambda: node.sql(TOTALS)), [totals])

    def test_an_error_counts_the_rows_of_earlier_batches(self):
        self.a.execute("CREATE TABLE narrow (id INT PRIMARY KEY)")
        refusal = self.assertRaisesRegex(psycopg.errors.NotNullViolation, "row 25000, column")
        with refusal, self.a.cursor().copy("COPY narrow FROM STDIN") as copy:
            copy.write("".join(f"{key}\n" for key in range(25_000)) + "\\N\n")

    def test_readers_see_none_of_it_and_writers_wait_until_it_commits(self):
        url = f"http://{self.nodes[1].http}/v1/streams/wide/events"
        request = urllib.request.Request(url, b'{"id": 0, "n": 100}')
        with self.staged_copy():
            for node in self.nodes:
                self.assertEqual(node.sql(TOTALS), [(1, 0)])
            upsert = in_background(lambda: OPENER.open(request, timeout=WAIT_SECONDS).close())
            increment = "UPDATE wide SET n = n + 10 WHERE id = 1"
            update = in_background(lambda: self.b.execute(increment))
            until(lambda: waiting(self.nodes[1]) == 1, WAIT_SECONDS)
        upsert.result(WAIT_SECONDS)
        update.result(WAIT_SECONDS)
        for node in self.nodes:
            self.assertEqual(node.sql(TOTALS), [(ROWS + 1, ROWS + 110)])

    def test_a_failure_leaves_no_row_and_uses_no_offset(self):
        with self.assertRaises(psycopg.DataError), self.staged_copy() as copy:
            copy.write_row(["bad", 1, ""])
        self.b.execute("UPDATE wide SET n = 5")
        self.assert_rows(self.b, "SELECT id, n, _offset FROM wide", (1, 5, 1))

    def test_the_loss_of_its_node_leaves_no_row_and_no_lock(self):
        with suppress(psycopg.OperationalError), self.staged_copy():
            self.nodes[0].kill()
        with killed(self.nodes[0]):
            self.assert_totals(self.nodes[1], 1, 0)
            once_available(lambda: self.b.execute("UPDATE wide SET n = 5"))
            self.assert_totals(self.nodes[1], 1, 5)
        until_redundant(self.nodes)
        self.assert_totals(self.nodes[0], 1, 5)

    def test_it_outlasts_the_restart_of_another_node(self):
        with self.staged_copy() as copy:
            with killed(self.nodes[2]):
                pass
            write_rows(copy, range(ROWS + 1, ROWS + 101))
        until_redundant(self.nodes)
        for node in self.nodes:
            self.assert_totals(node, ROWS + 100, ROWS + 100)

    def test_a_backup_has_none_of_it_and_its_transaction_goes_on(self):
        self.begin_writes()
        with self.staged_copy():
            self.nodes[1].run("backup", "create", "backups")
        self.assert_rows(self.b, TOTALS, (ROWS, ROWS))
        self.assert_writes(self.b, False)
        self.a.execute("UPDATE wide SET n = 0 WHERE id = 1; COMMIT")
        self.assert_writes(self.b, True)
        self.assert_rows(self.b, TOTALS, (ROWS, ROWS - 1))

        restored = Node()
        source = str(self.nodes[1].folder / "backups")
        restored.run("backup", "restore", source, "--data-dir=data", online=False)
        with restored:
            restored.sql("UPDATE wide SET n = 5")
            self.assert_totals(restored, 1, 5)
