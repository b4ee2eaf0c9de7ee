"""Creates a policy while another session changes its table, or one that it reads."""

from concurrent.futures import ThreadPoolExecutor
from typing import Any

import psycopg
from federation.servers import until
from transactions.sessions import WAIT_SECONDS, in_background, waiting

from row_security.case import PASSWORD, Case

CHANGES = [
    "DROP STREAM {}",
    "ALTER STREAM {} RENAME member TO other",
    "ALTER STREAM {0} RENAME TO {0}x",
]


def succeeds(session: psycopg.Connection[Any], statement: str) -> bool:
    try:
        session.execute(statement)
    except psycopg.Error:
        return False
    return True


class Races(Case):
    def test_either_the_policy_or_the_change_is_refused(self) -> None:
        sessions = [self.enterContext(self.node.connect()) for _ in range(2)]
        pool = self.enterContext(ThreadPoolExecutor(2))
        for number, change in enumerate(CHANGES * 8):
            members = f"members{number}"
            self.node.sql(f"CREATE STREAM t{number} (id INT); CREATE STREAM {members} (member INT)")
            policy = f"CREATE POLICY p ON t{number} USING (id IN (SELECT member FROM {members}))"
            outcomes = pool.map(succeeds, sessions, [policy, change.format(members)])
            self.assertEqual(sum(outcomes), 1, change)

    def test_an_update_skips_the_rows_that_a_new_policy_hides(self) -> None:
        self.node.sql(f"CREATE ROLE ann LOGIN PASSWORD '{PASSWORD}'")
        self.node.sql("CREATE TABLE t (id INT PRIMARY KEY, n BIGINT)")
        self.node.sql("INSERT INTO t VALUES (1, 0), (2, 0)")
        self.node.sql("GRANT SELECT, UPDATE ON t TO ann")
        ann = self.enterContext(self.node.connect(user="ann", password=PASSWORD))
        pool = self.enterContext(ThreadPoolExecutor(1))
        # The subquery takes time between the read of the rows and their check.
        update = "UPDATE t SET n = (SELECT max(g % 7) FROM generate_series(1, 3000000) s (g))"
        for _ in range(10):
            created = pool.submit(self.node.sql, "CREATE POLICY p ON t USING (id = 1)")
            while not created.done():
                self.assertIn(ann.execute(update).rowcount, (1, 2))
            created.result()
            self.assertEqual(ann.execute(update).rowcount, 1)
            self.node.sql("DROP POLICY p ON t")

    def test_a_waiting_query_locks_no_row_that_a_new_policy_only_shows(self) -> None:
        self.node.sql(f"CREATE ROLE bob LOGIN PASSWORD '{PASSWORD}'")
        self.node.sql("CREATE TABLE jobs (id INT PRIMARY KEY)")
        self.node.sql("INSERT INTO jobs VALUES (1), (2), (3)")
        self.node.sql("GRANT SELECT, UPDATE ON jobs TO bob")
        self.node.sql("CREATE POLICY own ON jobs USING (id <> 2)")
        bob = self.enterContext(self.node.connect(user="bob", password=PASSWORD))
        other = self.enterContext(self.node.connect())
        with other.transaction():
            other.execute("DELETE FROM jobs WHERE id = 1")
            first = "SELECT id FROM jobs ORDER BY id LIMIT 1 FOR UPDATE"
            locked = in_background(lambda: bob.execute(first).fetchall())
            until(lambda: waiting(self.node) == 1)
            self.node.sql("CREATE POLICY shown ON jobs FOR SELECT USING (true)")
        self.assertEqual(locked.result(WAIT_SECONDS), [(3,)])
