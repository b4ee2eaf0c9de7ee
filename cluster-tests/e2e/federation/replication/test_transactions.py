"""Readers see whole transactions, can wait for one, and are told if the copy is stale."""

import os
import signal
import time

import psycopg

from ..servers import until
from .case import Case, table
from .reader import Reader
from .sources import wait_after_fault, wait_for


class Transactions(Case):
    #: A transaction of a client may have a quarter of the memory for queries.
    flags = ("--memory-bytes=128MB", "--query-memory-bytes=32MB")

    def sums(self) -> str:
        return f"""SELECT a.total AS a, b.total AS b
            FROM (SELECT sum(n) AS total FROM {self.name}.a) a
            CROSS JOIN (SELECT sum(n) AS total FROM {self.name}.b) b"""

    def notices(self, relation: str) -> str:
        return self.node.noticed(f"SELECT * FROM {relation}")[1]

    def test_two_tables_change_together_and_in_order(self) -> None:
        self.copy(table("a") + table("b"))
        self.node.sql(f"CREATE MATERIALIZED VIEW sums AS {self.sums()}")
        with (
            Reader(self.node, self.sums()) as tables,
            Reader(self.node, "SELECT * FROM sums") as view,
        ):
            for number in range(1, 61):
                self.remote(f"""UPDATE a SET n = n + 5;
                    INSERT INTO b SELECT {number} * 100 + generate_series(1, 50), 1""")
                if number % 20 == 0:
                    self.wait()
                    tables.await_read()
                    view.await_read()
        for reader in [tables, view]:
            whole = [(total, total) for total in range(55, 3056, 50)]
            self.assertEqual(list(reader.seen), [row for row in whole if row in reader.seen])
            self.assertIn(whole[-1], reader.seen)

    def test_truncate_and_reload_are_one_change(self) -> None:
        self.copy(table("t", 5000))
        with Reader(self.node, f"SELECT count(*), min(id), max(id) FROM {self.name}.t") as reader:
            self.change("TRUNCATE t; INSERT INTO t SELECT generate_series(4001, 24000)")
        self.assertEqual(list(reader.seen), [(5000, 1, 5000), (20_000, 4001, 24_000)])

    def test_a_transaction_above_the_size_limit_with_a_kill(self) -> None:
        self.copy(f"{table('a', 1)} {table('b', 1)} ALTER TABLE b ADD body text")
        # Each has 24 MB, which is three times the limit.
        load = """UPDATE a SET n = n + 24000; INSERT INTO b
            SELECT {} + i, 1, repeat(md5(i::text), 32) FROM generate_series(1, 24000) i"""
        with Reader(self.node, self.sums(), pause=0.02, kills=True) as reader:
            self.remote(load.format(100_000))
            started = time.monotonic()
            self.wait()
            seconds = time.monotonic() - started
            reader.await_read()

            # The first transaction has shown when the second will be half applied.
            self.remote(load.format(200_000))
            time.sleep(seconds / 2)
            self.node.kill()
            self.node.start()
            wait_after_fault(self.node, self.name)
        self.assertEqual(list(reader.seen), [(1, 1), (24_001, 24_001), (48_001, 48_001)])
        self.assert_copied("b", "count(*), sum(id), sum(length(body))")

    def test_waiting_for_a_position(self) -> None:
        self.copy(table("t", 1))
        self.node.sql(f"CREATE MATERIALIZED VIEW latest AS SELECT max(n) AS n FROM {self.name}.t")
        for number in range(5):
            self.remote(f"UPDATE t SET n = {number}")
            [(lsn,)] = self.remote("SELECT pg_current_wal_lsn()")
            wait_for(self.node, self.name, lsn)
            self.assertEqual(self.node.sql("SELECT n FROM latest"), [(number,)])
            self.assertEqual(self.local("t"), [(1, number)])
        # The position also advances if no copied table changes.
        self.change("CREATE TABLE public.unrelated AS SELECT 1")
        with self.assertRaises(psycopg.Error):
            wait_for(self.node, self.name, "FF/0", seconds=0.5)
        self.assertIn("LSN", self.node.error(f"WAIT FOR SOURCE {self.name} LSN 'soon'"))

    def test_reads_of_a_paused_or_failing_source_have_a_notice(self) -> None:
        self.copy(table("t"))
        self.node.sql(f"CREATE MATERIALIZED VIEW total AS SELECT sum(n) AS n FROM {self.name}.t")
        self.node.sql("CREATE VIEW doubled AS SELECT 2 * n AS n FROM total")

        def warned() -> list[bool]:
            names = [f"{self.name}.t", "total", "doubled"]
            return [self.name in self.notices(name) for name in names]

        self.assertEqual(warned(), [False] * 3)
        self.node.sql(f"PAUSE SOURCE {self.name}")
        self.assertEqual(warned(), [True] * 3)
        self.node.sql(f"RESUME SOURCE {self.name}")
        until(lambda: self.assertEqual(warned(), [False] * 3))
        self.postgres.kill()
        try:
            until(lambda: self.assertEqual(warned(), [True] * 3))
        finally:
            self.postgres.start()
        until(lambda: self.assertEqual(warned(), [False] * 3))

    def test_a_server_that_sends_nothing_holds_up_a_wait_and_causes_a_notice(self) -> None:
        self.copy(table("t"))
        [(sender,)] = self.remote("SELECT active_pid FROM pg_replication_slots")
        os.kill(sender, signal.SIGSTOP)
        try:
            self.remote("UPDATE t SET n = 0")
            with self.assertRaises(psycopg.Error):
                wait_for(self.node, self.name, seconds=0.5)
            # The notice comes after a minute.
            if "E2E_FULL" in os.environ:
                until(lambda: "behind" in self.notices(f"{self.name}.t"), 120)
        finally:
            os.kill(sender, signal.SIGCONT)
        wait_after_fault(self.node, self.name)
        self.assert_copied()
        until(lambda: self.assertEqual(self.notices(f"{self.name}.t"), ""))

    def test_a_failing_table_has_a_notice_and_holds_up_no_other(self) -> None:
        self.copy(table("t") + table("other", 1))
        self.remote("ALTER TABLE t RENAME n TO hidden; UPDATE t SET hidden = 0")
        until(lambda: self.assertEqual(self.tables("state"), {"t": "failing", "other": "running"}))
        self.assertIn('"n"', self.tables("reason")["t"])
        until(lambda: self.assertIn(self.name, self.notices(f"{self.name}.t")))
        self.remote("UPDATE other SET n = 2")
        self.assertIn(f'"{self.name}.t"', self.node.noticed(f"WAIT FOR SOURCE {self.name}")[1])
        self.assert_copied("other")

        # The source keeps the position and the lag of its running tables.
        [(lsn,)] = self.remote("SELECT pg_current_wal_lsn()")
        status = "SELECT position FROM system.sources WHERE state = 'failing' AND lag_seconds = 0"
        passed = f"SELECT '{lsn}'::pg_lsn <= '{{}}'"
        until(lambda: any(self.remote(passed.format(at))[0][0] for [at] in self.node.sql(status)))
        self.assertEqual(self.notices(f"{self.name}.other"), "")
        rows, notices = self.node.noticed(f"AUDIT SOURCE {self.name}")
        self.assertEqual([(row[2], row[-1]) for row in rows], [(1, "equal"), (None, "failing")])
        self.assertIn('no column "n"', notices)
        self.assertIn('no column "n"', self.node.error(f"AUDIT SOURCE {self.name} TABLE t"))

        # A failure of the whole source still shows.
        self.postgres.kill()
        try:
            until(lambda: self.assertIn("is failing", self.notices(f"{self.name}.other")))
        finally:
            self.postgres.start()

        self.remote("ALTER TABLE t RENAME hidden TO n")
        wait_after_fault(self.node, self.name)
        self.assert_copied()
        until(lambda: self.assertEqual(self.notices(f"{self.name}.t"), ""))
