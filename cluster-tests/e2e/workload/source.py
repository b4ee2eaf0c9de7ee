"""Operates the source that copies the database `upstream`, and compares the copy with it."""

from functools import partial
from typing import Any

from federation.replication.sources import slots, wait_after_fault
from federation.servers import Postgres, once_available

from .comparison import Difference, require_equal
from .deployment import Deployment
from .upstream import COLUMNS, SCHEMA, TABLES

JOINED = """SELECT k.mood, count(*) AS pairs, sum(k.amount + p.amount) AS total
    FROM keyed k JOIN parted p ON k.id = p.id GROUP BY 1"""


class Source:
    def __init__(self, deployment: Deployment, server: Postgres) -> None:
        self.deployment = deployment
        self.server = server
        self.exists = False

    def upstream(self, sql: str) -> list[Any]:
        return self.server.sql(sql, dbname="upstream")

    def create(self) -> None:
        self.server.sql("CREATE DATABASE upstream")
        self.upstream(SCHEMA)
        for table in TABLES:
            self.upstream(f"INSERT INTO {table} SELECT generate_series(0, 99, 3), 0, 'calm'")
        node = self.deployment.node(0)
        node.sql(self.server.server("upstream", database="upstream"))
        node.sql("CREATE SOURCE upstream FROM SERVER upstream SCHEMA public INTO SCHEMA public")
        node.sql(f"CREATE MATERIALIZED VIEW joined_copies AS {JOINED}")
        self.exists = True

    def resume(self) -> None:
        """Resumes after a restore or recovery, and drops the slot of the lost cluster."""
        if not self.exists:
            return
        former = slots(self.server)
        node = self.deployment.node(0)
        once_available(lambda: node.sql("RESUME SOURCE upstream"))
        self.check()
        for name in former:
            self.upstream(f"""SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots
                WHERE slot_name = '{name}' AND NOT active""")

    def check(self) -> None:
        first = self.deployment.node(0)
        wait_after_fault(first, "upstream")
        for table in TABLES:
            query = f"SELECT {COLUMNS} FROM {table}"
            self._compare(query, self.upstream(query))
        self._compare("SELECT * FROM joined_copies", self.upstream(JOINED))
        audits = once_available(lambda: first.sql("AUDIT SOURCE upstream"))
        if [row[-1] for row in audits] != ["equal"] * len(TABLES):
            raise Difference(f"AUDIT SOURCE upstream: {audits}")

    def _compare(self, query: str, expected: list[Any]) -> None:
        for node in self.deployment.running:
            found = once_available(partial(node.sql, query))
            require_equal(f"{query}, on {node.client}", found, expected)
