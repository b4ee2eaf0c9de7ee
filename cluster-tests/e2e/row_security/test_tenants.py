"""One policy serves 10,000 tenants. All have a membership and a row; a sample takes part.

Each role is a change of the catalog, so the others get theirs only if `E2E_FULL` is set.
"""

import os

import psycopg

from .case import PASSWORD, Case

COUNT = 10_000
SAMPLE = range(0, COUNT, 303)
#: These tenants also log in themselves.
USERS = [0, COUNT // 2, COUNT - 1]
NUMBERS = f"generate_series(0, {COUNT - 1}) AS g (n)"


class Tenants(Case):
    @classmethod
    def setUpClass(cls) -> None:
        super().setUpClass()
        with cls.node.connect() as session:
            session.execute(f"CREATE ROLE tenants; CREATE USER app PASSWORD '{PASSWORD}'")
            numbers = range(COUNT) if "E2E_FULL" in os.environ else {*SAMPLE, *USERS}
            names = [f"t{number}" for number in numbers]
            for name in names:
                session.execute(f"CREATE ROLE {name}")
            for first in range(0, len(names), 500):
                some = ", ".join(names[first : first + 500])
                session.execute(f"GRANT tenants TO {some}; GRANT {some} TO app")
            for number in USERS:
                session.execute(f"ALTER ROLE t{number} LOGIN PASSWORD '{PASSWORD}'")
            session.execute(f"""CREATE USER service PASSWORD '{PASSWORD}'; GRANT tenants TO service;
                CREATE TABLE members (login TEXT PRIMARY KEY, tenant TEXT);
                INSERT INTO members SELECT 't' || n, 't' || n FROM {NUMBERS};
                GRANT SELECT ON members TO tenants""")

    def check_sessions(self, table: str, condition: str, user: str, setting: str) -> None:
        """Lets one user act for the tenants, whom it chooses with a setting."""
        self.node.sql(f"""CREATE TABLE {table} (id BIGINT PRIMARY KEY, tenant TEXT, n BIGINT);
            INSERT INTO {table} SELECT n, 't' || n, 0 FROM {NUMBERS};
            GRANT ALL ON {table} TO tenants;
            CREATE POLICY own ON {table} TO tenants USING ({condition})""")
        subscriptions = {
            number: self.changes(table, user=user, options=f"-c {setting}=t{number}")
            for number in SAMPLE
        }
        for number, changes in subscriptions.items():
            self.assertEqual(next(changes), ("upsert", number, f"t{number}", 0))

        # The statements are prepared once, so a plan that kept its tenant would show.
        session = self.enterContext(self.node.connect(user=user, prepare_threshold=0))
        insert = f"INSERT INTO {table} VALUES (%s, %s, 0)"
        for number in SAMPLE:
            session.execute(f"SET {setting} = 't{number}'")
            self.assertEqual(session.execute(f"SELECT id FROM {table}").fetchall(), [(number,)])
            self.assertEqual(session.execute(f"UPDATE {table} SET n = n + 1").rowcount, 1)
            with self.assertRaises(psycopg.errors.InsufficientPrivilege):
                session.execute(insert, [COUNT + number, "t1"])
            session.execute(insert, [COUNT + number, f"t{number}"])
        totals = self.node.sql(f"SELECT count(*), sum(n) FROM {table}")
        self.assertEqual(totals, [(COUNT + len(SAMPLE), len(SAMPLE))])

        for number, changes in subscriptions.items():
            tenant = f"t{number}"
            expected = [("remove", number, tenant, 0), ("upsert", number, tenant, 1)]
            expected.append(("upsert", COUNT + number, tenant, 0))
            self.assertCountEqual([next(changes) for _ in expected], expected)

    def check_lookups(self, table: str) -> None:
        keys = [{"id": number} for number in range(COUNT)]
        for number in USERS:
            found = self.client(f"t{number}").lookup(table, keys).rows()
            self.assertEqual([row["id"] for row in found], [number])

    def test_a_tenant_is_a_role(self) -> None:
        self.check_sessions("by_role", "tenant = current_user", "app", "role")
        self.check_lookups("by_role")

    def test_a_tenant_is_a_row(self) -> None:
        condition = "tenant IN (SELECT tenant FROM members WHERE login = current_user)"
        self.check_sessions("by_row", condition, "app", "role")
        self.check_lookups("by_row")

    def test_a_tenant_is_a_setting(self) -> None:
        condition = "tenant = current_setting('app.tenant')"
        self.check_sessions("by_setting", condition, "service", "app.tenant")
