"""Single transactions that meet a fault at a chosen point."""

import os
import re
import time
from concurrent.futures import wait

from federation.servers import once_available, until, until_redundant

from .case import Case
from .cluster import killed
from .sessions import in_background, outcome

#: The times of the kills, as parts of the time that the commit takes.
KILL_POINTS = [part / 10 for part in range(1, 11)] if "E2E_FULL" in os.environ else [0.5]


class Faults(Case):
    def tearDown(self):
        until_redundant(self.nodes)

    def test_the_locks_of_a_killed_node_are_freed(self):
        self.a.execute("INSERT INTO t SELECT i, 0 FROM generate_series(3, 30) AS g (i)")
        self.begin_writes()
        with killed(self.nodes[0]):
            once_available(lambda: self.b.execute("UPDATE t SET n = n * 2"))
            self.assert_writes(self.b, False)

    def test_a_lost_lock_loses_no_increment(self):
        self.a.execute("INSERT INTO t SELECT i, 0 FROM generate_series(3, 30) AS g (i)")
        self.a.execute("BEGIN; UPDATE t SET n = n + 1")
        with killed(*self.nodes[1:]):
            pass
        until_redundant(self.nodes)
        other = self.session(1)
        with other.transaction():
            free = other.execute("SELECT id FROM t FOR UPDATE SKIP LOCKED").fetchall()
            other.cursor().executemany("UPDATE t SET n = n + 100 WHERE id = %s", free)
        (result, *_), message = outcome(self.a, "COMMIT")
        self.assertEqual(result, "40001" if free else "COMMIT", message)
        self.assert_rows(other, "SELECT sum(n) FROM t", (100 * len(free) if free else 30,))

    def test_an_unknown_outcome_can_be_looked_up(self):
        self.a.execute("SET statement_timeout = '2s'")
        self.begin_writes()
        with self.nodes[1].frozen(), self.nodes[2].frozen():
            message = self.assert_fails(self.a, "COMMIT", "40003")
        lookup = re.search("SHOW TRANSACTION '[^']+'", message)[0]
        until(lambda: self.assertIn(self.nodes[1].sql(lookup)[0][0], ("committed", "aborted")))
        [(status,)] = once_available(lambda: self.nodes[0].sql(lookup))
        self.assert_rows(self.b, lookup, (status,))
        once_available(lambda: self.assert_writes(self.b, status == "committed"))


class LargeStatement(Case):
    node_count = 3 if "E2E_FULL" in os.environ else 1

    def test_a_kill_leaves_all_rows_or_none(self):
        # 45 MB in one partition exceed both a batch and a message between nodes.
        self.a.execute("""CREATE TABLE wide (id BIGINT PRIMARY KEY, n BIGINT, body TEXT)
            WITH (partitions = 1)""")
        self.a.execute("""BEGIN; INSERT INTO wide
            SELECT i, 0, repeat(md5(i::text), 64) FROM generate_series(1, 22000) AS g (i)""")
        start = time.monotonic()
        self.a.commit()
        seconds = time.monotonic() - start

        query = "SELECT n, count(*) FROM wide GROUP BY n"
        before = 0
        for number, part in enumerate(KILL_POINTS, 1):
            self.a.execute(f"BEGIN; UPDATE wide SET n = {number}")
            commit = in_background(self.a.commit)
            wait([commit], seconds * part)
            with killed(*self.nodes):
                allowed = [before, number] if commit.exception() else [number]
            self.a = self.session(0)
            # The lock waits for the outcome, and shows that the rows can be written again.
            once_available(lambda: self.a.execute("SELECT n FROM wide WHERE id = 1 FOR UPDATE"))
            found = self.a.execute(query).fetchall()
            self.assertIn(found, [[(value, 22000)] for value in allowed])
            before = found[0][0]
