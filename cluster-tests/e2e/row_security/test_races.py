"""Creates a policy while another session changes the table that it reads."""

from concurrent.futures import ThreadPoolExecutor
from typing import Any

import psycopg

from row_security.case import Case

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
