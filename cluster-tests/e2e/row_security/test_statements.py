"""Runs the same statements under the same policies on a node and on PostgreSQL."""

import re

import psycopg
from federation.case import Case
from federation.servers import Node, Postgres

PASSWORD = "a long password"
ROWS = """(1, 'ann', '11'), (2, 'bob', 'hidden-2'), (3, 'bob', 'hidden-3'), (4, 'ann', '12'),
    (5, 'cy', 'hidden-5')"""

# Each of these fails on a hidden row, wherever the optimizer moves its cast.
LEAKS = [
    "SELECT id FROM t WHERE number::int = 11",
    "SELECT id FROM t WHERE (CASE WHEN id::text = '3' THEN number ELSE '0' END)::int = 11",
    "SELECT id FROM t WHERE id = 3 AND number::int = 11",
    "SELECT id FROM t WHERE 10 / (id - 2) = 5",
    "SELECT tenant, (number || id)::int FROM t ORDER BY 2",
    "SELECT id FROM t ORDER BY number::int DESC LIMIT 1",
    "SELECT sum(number::int)::int FROM t",
    "SELECT number::int, count(*) FROM t GROUP BY 1 HAVING number::int > 11",
    "SELECT a.id FROM t a JOIN t b ON a.number::int = b.id + 10",
    "SELECT n FROM (VALUES (11), (13)) v (n) WHERE n IN (SELECT number::int FROM t)",
    "SELECT n FROM (VALUES (11), (13)) v (n) WHERE EXISTS (SELECT 1 FROM t WHERE number::int = n)",
    "SELECT n FROM (SELECT number::int AS n FROM t UNION ALL SELECT 0) u WHERE n = 12",
    "SELECT count(*) FROM t WHERE id = 3",
    "UPDATE t SET number = '11' WHERE number::int = 11 RETURNING id",
    "DELETE FROM t WHERE number::int = 13 RETURNING id",
    "INSERT INTO t VALUES (3, 'ann', '0') ON CONFLICT (id) DO UPDATE SET number = t.number::int",
]
WRITES = [
    "INSERT INTO t VALUES (6, 'ann', '16')",
    "INSERT INTO t VALUES (7, 'ann', '17'), (8, 'bob', '18')",
    "INSERT INTO t VALUES (7, NULL, '17')",
    "INSERT INTO t VALUES (2, 'ann', '17')",
    "INSERT INTO t SELECT id + 10, 'bob', number FROM t",
    "INSERT INTO t VALUES (2, 'bob', '0') ON CONFLICT DO NOTHING",
    "INSERT INTO t VALUES (2, 'ann', '0') ON CONFLICT DO NOTHING",
    "INSERT INTO t VALUES (2, 'ann', '0') ON CONFLICT (id) DO UPDATE SET tenant = 'ann'",
    "INSERT INTO t VALUES (1, 'ann', '0') ON CONFLICT (id) DO UPDATE SET tenant = 'bob'",
    "INSERT INTO t VALUES (1, 'ann', '0') ON CONFLICT (id) DO UPDATE SET number = '21'",
    "UPDATE t SET tenant = 'bob' WHERE id = 4",
    "UPDATE t SET number = '22' WHERE id < 5",
    "UPDATE t AS own SET number = (SELECT count(*) FROM t)::text WHERE own.id = 4 RETURNING *",
    "DELETE FROM t WHERE id > 1",
    "SELECT * FROM t ORDER BY id",
]


class Statements(Case):
    @classmethod
    def setUpClass(cls):
        secret = cls.directory() / "password"
        secret.write_text(PASSWORD)
        flags = ["--auth=required", f"--admin-password-file={secret}"]
        cls.node = cls.enterClassContext(Node(*flags, user="admin", password=PASSWORD))
        cls.postgres = cls.enterClassContext(Postgres())
        for server in (cls.node, cls.postgres):
            server.sql(f"""CREATE ROLE tenants; CREATE ROLE bob; CREATE ROLE cy;
                CREATE USER ann PASSWORD '{PASSWORD}'; CREATE USER app PASSWORD '{PASSWORD}';
                GRANT tenants TO ann, bob, app; GRANT ann, bob TO app;
                CREATE TABLE members (member TEXT, tenant TEXT, PRIMARY KEY (member, tenant));
                INSERT INTO members VALUES ('ann', 'ann'), ('bob', 'bob'), ('bob', 'cy');
                GRANT SELECT ON members TO tenants""")
        cls.sessions = {
            user: [
                cls.enterClassContext(server.connect(**login))
                for server in (cls.node, cls.postgres)
            ]
            for user, login in {
                "owner": {},
                "ann": {"user": "ann", "password": PASSWORD, "dbname": "postgres"},
                "app": {"user": "app", "password": PASSWORD, "dbname": "postgres"},
            }.items()
        }

    def table(self, *policies, default="NULL"):
        """Creates the table `t` anew, with these policies."""
        for server in (self.node, self.postgres):
            server.sql(f"""DROP TABLE IF EXISTS t CASCADE;
                CREATE TABLE t (id INT PRIMARY KEY, tenant TEXT DEFAULT {default}, number TEXT);
                INSERT INTO t VALUES {ROWS};
                GRANT ALL ON t TO tenants""")
            for number, policy in enumerate(policies):
                server.sql(f"CREATE POLICY p{number} ON t {policy}")
        self.postgres.sql("ALTER TABLE t ENABLE ROW LEVEL SECURITY")

    def agree(self, user, *statements, parameters=None):
        """Compares the rows, the count or the SQLSTATE of each statement."""
        for statement in statements:
            outcomes = []
            for session in self.sessions[user]:
                try:
                    cursor = session.execute(statement, parameters, prepare=bool(parameters))
                    has_rows = re.match("SELECT|SHOW|.*RETURNING", statement)
                    outcomes.append(cursor.fetchall() if has_rows else cursor.statusmessage)
                except psycopg.Error as error:
                    self.assertNotIn("hidden", str(error), statement)
                    outcomes.append(error.sqlstate)
            self.assertEqual(*outcomes, f"{user}: {statement}")

    def test_the_policy_runs_first_and_guards_writes(self):
        for condition in [
            "tenant = 'ann'",
            "tenant = current_user",
            "tenant IN (SELECT tenant FROM members WHERE member = current_user)",
            "EXISTS (SELECT 1 FROM members m WHERE m.tenant = t.tenant AND member = session_user)",
        ]:
            with self.subTest(condition):
                self.table(f"TO tenants USING ({condition})")
                self.agree("ann", *LEAKS, *WRITES)
                self.agree("owner", "SELECT * FROM t ORDER BY id")

    def test_each_command_has_its_own_policies(self):
        own = "tenant = current_user"
        for policies in [
            ["FOR SELECT USING (tenant <> 'cy')"],
            [f"USING ({own}) WITH CHECK (tenant IS NOT NULL)"],
            [
                "FOR SELECT USING (id <> 3)",
                f"FOR UPDATE USING ({own})",
                "FOR DELETE USING (id > 3)",
            ],
            [f"FOR SELECT USING ({own})", "FOR INSERT TO ann WITH CHECK (id < 7)"],
            [f"TO PUBLIC USING ({own})", "AS RESTRICTIVE USING (id <> 4)", "TO bob USING (true)"],
        ]:
            with self.subTest(policies):
                self.table(*policies)
                self.agree("ann", *WRITES, "UPDATE t SET number = number::int + 1 WHERE id < 3")
                self.agree("owner", "SELECT * FROM t ORDER BY id")

    def test_one_policy_serves_the_tenants_of_a_session(self):
        tenant = "current_setting('app.tenant', true)"
        self.table(f"USING (tenant = {tenant})", default=tenant)
        self.agree("app", "SELECT id FROM t")
        for number, name in enumerate(["ann", "bob", "ann"], 10):
            self.agree("app", f"SET app.tenant = '{name}'")
            self.agree("app", "INSERT INTO t (id) VALUES (%s)", parameters=[number])
            self.agree("app", "SELECT * FROM t WHERE id > %s ORDER BY id", parameters=[1])
        self.agree("app", "BEGIN", "SELECT set_config('app.tenant', 'cy', true)")
        self.agree("app", "SELECT id FROM t", "COMMIT", "SELECT id FROM t ORDER BY id")

    def test_set_role_changes_the_current_user(self):
        self.table("USING (tenant = current_user)", default="current_user")
        self.agree("owner", "CREATE VIEW mine AS SELECT id FROM t WHERE tenant = current_user")
        self.agree("owner", "GRANT SELECT ON mine TO tenants")
        look = ["SELECT current_user, session_user, current_role, current_setting('role')"]
        look += ["SELECT id FROM t ORDER BY id", "SELECT id FROM mine ORDER BY id"]
        for change in [
            ["SET ROLE ann", "INSERT INTO t (id) VALUES (9)"],
            ["SET ROLE cy", "SELECT set_config('role', 'cy', false)"],
            ["SET ROLE bob", "RESET ALL"],
            ["BEGIN", "SET LOCAL ROLE ann", *look, "COMMIT"],
            ["BEGIN", "SET ROLE ann", "ROLLBACK"],
            ["RESET ROLE"],
            ["SELECT set_config('role', 'bob', false)"],
            ["SET ROLE NONE"],
            ["SET ROLE ann", "DISCARD ALL"],
        ]:
            self.agree("app", *change, *look)
        self.assertRaises(
            psycopg.OperationalError, self.node.sql, "", user="ann", options="-c role=bob"
        )
        with self.node.connect(user="app", options="-c role=bob") as session:
            self.assertEqual(session.execute("SELECT count(*) FROM t").fetchall(), [(2,)])
            self.node.sql("REVOKE bob FROM app")
            self.addCleanup(self.node.sql, "GRANT bob TO app")
            self.assertRaises(psycopg.errors.InsufficientPrivilege, session.execute, "TABLE t")

    def test_a_subquery_needs_its_privileges_and_keeps_its_table(self):
        for server in (self.node, self.postgres):
            server.sql(
                "CREATE TABLE bosses (name TEXT PRIMARY KEY); INSERT INTO bosses VALUES ('ann')"
            )
        self.table("USING (EXISTS (SELECT 1 FROM bosses WHERE name = current_user AND id < 3))")
        self.agree("ann", "SELECT id FROM t ORDER BY id")
        self.agree("owner", "GRANT SELECT ON bosses TO ann")
        self.agree("ann", "SELECT id FROM t ORDER BY id")
        for change in [
            "DROP TABLE bosses",
            "ALTER TABLE bosses RENAME TO chiefs",
            "ALTER TABLE bosses RENAME COLUMN name TO title",
            "ALTER TABLE bosses ADD COLUMN id INT",
        ]:
            self.assertIn('policy "p0"', self.node.error(change))
        self.node.sql("CREATE POLICY loop ON bosses USING (name IN (SELECT tenant FROM t))")
        self.assertIn("infinite recursion", self.node.error("TABLE t", user="ann"))
        self.node.sql("DROP POLICY loop ON bosses; DROP TABLE t, bosses PURGE")

    def test_alter_policy_names_its_remedy(self) -> None:
        self.assertIn("create the new policy", self.node.error("ALTER POLICY p ON t USING (true)"))

    def refuses(self, policy: str, *changes: str) -> None:
        for change in changes:
            with self.subTest(change):
                self.assertIn(f'policy "{policy}"', self.node.error(change))

    def test_a_replaced_view_keeps_the_columns_of_policies(self) -> None:
        self.node.sql("""CREATE STREAM notes (id INT, tenant TEXT);
            CREATE VIEW teams AS SELECT member, tenant FROM members;
            CREATE VIEW shown AS SELECT id, tenant FROM notes;
            CREATE POLICY team ON shown
                USING (tenant IN (SELECT tenant FROM teams WHERE id < 3))""")
        self.refuses(
            "team",
            "CREATE OR REPLACE VIEW teams AS SELECT member, tenant AS org FROM members",
            "CREATE OR REPLACE VIEW teams AS SELECT member, tenant, 1 AS id FROM members",
            "CREATE OR REPLACE VIEW teams AS SELECT tenant, member FROM members",
            "CREATE OR REPLACE VIEW shown AS SELECT id FROM notes",
        )
        self.node.sql("""CREATE OR REPLACE VIEW shown AS SELECT tenant, id, 1 AS one FROM notes;
            CREATE OR REPLACE VIEW teams AS SELECT member, tenant FROM members WHERE member > ''""")

    def test_a_subquery_keeps_the_columns_that_it_does_not_name(self) -> None:
        self.node.sql("""CREATE STREAM files (id INT);
            CREATE STREAM shares (file INT, tenant TEXT, note TEXT);
            CREATE POLICY shared ON files
                USING (id IN (SELECT file FROM shares NATURAL JOIN members))""")
        self.refuses(
            "shared", "ALTER STREAM shares RENAME tenant TO org", "ALTER STREAM shares DROP note"
        )

    def test_the_policies_of_a_dropped_stream_count_until_it_is_purged(self) -> None:
        self.node.sql("""CREATE STREAM orders (tenant TEXT); CREATE STREAM staff (tenant TEXT);
            CREATE POLICY kept ON orders USING (tenant IN (SELECT tenant FROM staff));
            DROP STREAM orders""")
        self.refuses("kept", "ALTER STREAM staff RENAME tenant TO org", "DROP STREAM staff CASCADE")
        self.node.sql("UNDROP STREAM orders")
        self.refuses("kept", "DROP STREAM orders, staff")
        self.node.sql("DROP STREAM orders; DROP STREAM orders PURGE; DROP STREAM staff")

    def test_a_stream_that_its_policy_reads_returns_under_its_name(self) -> None:
        self.node.sql("""CREATE STREAM posts (id INT, parent INT);
            CREATE POLICY reply ON posts FOR INSERT WITH CHECK (parent IN (SELECT id FROM posts));
            DROP STREAM posts""")
        self.refuses("reply", "UNDROP STREAM posts AS older")
        self.node.sql("UNDROP STREAM posts")

    def test_a_new_policy_warns_of_the_views_of_restricted_roles(self) -> None:
        self.node.sql("""CREATE STREAM bills (id INT); CREATE VIEW trusted AS SELECT id FROM bills;
            GRANT SELECT ON bills TO ann; GRANT CREATE ON CLUSTER TO ann""")
        self.node.sql("CREATE VIEW early AS SELECT id FROM bills", user="ann")
        notices: list[str] = []
        with self.node.connect() as session:
            session.add_notice_handler(lambda notice: notices.append(str(notice.message_primary)))
            session.execute("CREATE POLICY few ON bills USING (id < 3)")
        self.assertEqual(len(notices), 1)
        self.assertIn('view "early" of role "ann"', notices[0])
