"""Point plans obey row policies as the planner does, for each session that shares them."""

import itertools
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from uuid import UUID

from federation.servers import Node, until
from transactions.sessions import in_background, repeating, waiting

from .twins import PASSWORD, Twins

OBJECTS = [
    """CREATE TABLE t (id INT, kind TEXT DEFAULT 'x', tenant TEXT, n INT NOT NULL DEFAULT 0,
        due TIMESTAMPTZ DEFAULT '2999-01-01', PRIMARY KEY (kind, id)) WITH (partitions = 2)""",
    "CREATE TABLE members (name TEXT, tenant TEXT, PRIMARY KEY (name, tenant))",
    "INSERT INTO members VALUES ('a', 'a'), ('b', 'b')",
    "GRANT SELECT, INSERT, UPDATE, DELETE ON t, members TO ann",
]
RESET = [
    "DELETE FROM t",
    """INSERT INTO t (id, tenant, n, due) VALUES (1, 'a', 1, DEFAULT), (2, 'b', 2, DEFAULT),
        (3, NULL, 3, DEFAULT), (4, 'a', 4, '2020-01-01'), (5, 'a', 5, DEFAULT)""",
]
OWN = "tenant = current_setting('app.tenant')"
MEMBER = "tenant IN (SELECT tenant FROM members WHERE name = current_setting('app.tenant'))"
CORRELATED = """EXISTS (SELECT 1 FROM members m
    WHERE m.tenant = t.tenant AND m.name = current_setting('app.tenant', true) AND n < 9)"""
#: The clauses of the policies that exist together.
POLICIES = [
    [f"USING ({OWN})"],
    [f"USING ({OWN} AND now() < due) WITH CHECK (n < 9)", "FOR SELECT USING (tenant IS NULL)"],
    [f"USING ({OWN})", "AS RESTRICTIVE FOR DELETE USING (n <> 5)", "FOR UPDATE USING (n = 2)"],
    [f"USING ({MEMBER})"],
    [f"USING ({CORRELATED})"],
]
BY_KEY = "WHERE id = %s AND kind = 'x'"
SELECT = f"SELECT id, n FROM t {BY_KEY}"
ADD = f"UPDATE t SET n = n + %s {BY_KEY} RETURNING n"
DELETE = f"DELETE FROM t {BY_KEY} RETURNING n"
INSERT = "INSERT INTO t (id, tenant) VALUES (%s, %s)"
KEYS = [(1,), (1,), (2,), (3,), (4,), (99,)]
STATEMENTS = [
    (SELECT, KEYS),
    (ADD, [(0, 1), (0, 1), (1, 1), (1, 2), (9, 1), (1, 99)]),
    (f"UPDATE t SET tenant = %s {BY_KEY}", [("a", 5), ("a", 5), ("a", 2), ("b", 5)]),
    (INSERT, [(6, "a"), (7, "a"), (8, "b"), (2, "a"), (9, None)]),
    (f"{INSERT}, (%s, 'a')", [(10, "a", 11), (12, "a", 13), (14, "b", 15)]),
    (f"{INSERT} ON CONFLICT DO NOTHING RETURNING n", [(1, "a"), (2, "a"), (1, "b")]),
    (
        f"{INSERT} ON CONFLICT (kind, id) DO UPDATE SET n = t.n + 1 RETURNING n",
        [(1, "a"), (1, "a"), (1, "a"), (2, "a"), (2, "b")],
    ),
    (DELETE, [(99,), (99,), (2,), (5,), (1,)]),
]


class PointPolicies(Twins):
    def start_with(self, count, *clauses):
        self.start(count, *OBJECTS, *RESET)
        self.define(*(f"CREATE POLICY p{at} ON t {it}" for at, it in enumerate(clauses)))
        self.tenants = {tenant: self.sessions_of(tenant) for tenant in ("b", None, "a")}

    def sessions_of(self, tenant):
        self.sessions = self.connect("ann")
        if tenant:
            self.execute(f"SET app.tenant = '{tenant}'")
        return self.sessions

    def session_of(self, tenant):
        session = self.enterContext(self.node.connect(user="ann", options="-c search_path=fast"))
        session.execute(f"SET app.tenant = '{tenant}'")
        return session

    def compare_tenants(self, statements, undo=()):
        """Builds the plans as the tenant a, and then runs them as the others."""
        self.sessions = self.tenants["a"]
        self.define(*undo)
        self.check(statements, undo=undo)
        for tenant in ("b", None):
            self.sessions = self.tenants[tenant]
            self.define(*undo)
            for statement in statements:
                self.compare(*statement)
        whole = [self.node.sql(f"SELECT * FROM {it}.t ORDER BY id") for it in ("fast", "slow")]
        self.assertEqual(*whole)
        self.sessions = self.tenants["a"]

    def test_statements_by_key(self):
        self.start_with(1)
        for clauses in POLICIES:
            self.define(*(f"CREATE POLICY p{at} ON t {it}" for at, it in enumerate(clauses)))
            self.compare_tenants(STATEMENTS, RESET)

            # A block sees its own writes, unless they are hidden.
            self.define(*RESET)
            with self.transaction():
                for text, runs in [STATEMENTS[0], (ADD, [(1, 1), (1, 2)]), (DELETE, [(2,), (1,)])]:
                    self.compare(text, runs)
                    self.compare(SELECT, KEYS[1:3])

            self.execute("SET row_security = off")
            self.compare(SELECT, [(1,), (99,)])
            self.compare(DELETE, [(99,)])
            self.execute("RESET row_security")
            self.define(*(f"DROP POLICY p{at} ON t" for at in range(len(clauses))))

    def test_a_setting_is_cast_and_a_refused_row_draws_once(self):
        self.start_with(1)
        self.define(
            "CREATE TABLE docs (id SERIAL PRIMARY KEY, org UUID)",
            "GRANT SELECT, INSERT ON docs TO ann",
            "CREATE POLICY own ON docs USING (org = current_setting('app.tenant')::uuid)",
        )
        own, other = UUID(int=0xABC), UUID(int=1)
        statements = [
            ("INSERT INTO docs (org) VALUES (%s) RETURNING id", [(own,), (own,), (other,)]),
            ("SELECT * FROM docs WHERE id = %s", [(1,), (2,), (3,)]),
        ]
        self.sessions_of(own.hex.upper())
        self.check(statements)
        self.sessions_of("no UUID")
        self.compare(*statements[0])
        self.compare(statements[1][0], [(1,), (2,)])

    def check_views_and_ranges(self, condition):
        self.start_with(1, f"USING ({condition})")
        folds = {
            "fold": "sum(n) AS n FROM hits GROUP BY tenant, id",
            "often": "sum(n) AS n FROM hits GROUP BY tenant, id HAVING 1 < count(*)",
            "mean": "sum(n) / count(*) AS n FROM hits GROUP BY tenant, id",
            "runs": """session(at, INTERVAL '1 hour') AS start, sum(n) AS n FROM hits
                GROUP BY tenant, id, start""",
        }
        views = [*folds, "flow", "top"]
        self.define(
            """CREATE STREAM hits (tenant TEXT, id INT, n INT, at TIMESTAMP DEFAULT '2026-02-03')
                WITH (partitions = 2, event_time = 'at')""",
            """INSERT INTO hits (tenant, id, n)
                VALUES ('a', 1, 1), ('a', 1, 2), ('b', 1, 3), ('a', 2, 50)""",
            *(
                f"CREATE MATERIALIZED VIEW {name} AS SELECT tenant, id, count(*) AS hits, {rest}"
                for name, rest in folds.items()
            ),
            "CREATE MATERIALIZED VIEW flow AS SELECT id, n, tenant FROM t",
            "CREATE MATERIALIZED VIEW top AS SELECT id, n, tenant FROM t ORDER BY id LIMIT 3",
            f"GRANT SELECT ON {', '.join(views)} TO ann",
            *(f"CREATE POLICY own ON {it} USING ({condition} AND n < 9)" for it in views),
        )
        groups = [("a", 1), ("b", 1), ("a", 2), ("a", 3)]
        statements = [
            *((f"SELECT hits FROM {it} WHERE tenant = %s AND id = %s", groups) for it in folds),
            ("SELECT n, id, n AS again FROM fold WHERE tenant = %s AND id = %s", groups),
            ("SELECT id FROM fold WHERE tenant = %s", [("a",), ("a",), ("b",), ("c",)]),
            ("SELECT n FROM flow WHERE id = %s", KEYS),
            ("SELECT id FROM top ORDER BY n DESC LIMIT %s", [(1,), (1,), (5,)]),
            ("SELECT id FROM t WHERE kind = 'x' ORDER BY id LIMIT %s", [(1,), (2,), (3,), (9,)]),
        ]
        self.compare_tenants(statements)
        for change in ["INSERT INTO members VALUES ('a', 'b')", "DELETE FROM members"]:
            self.check(statements)
            self.define(change)
            for statement in statements:
                self.compare(*statement)

        # The visible rows lie beyond those that a point plan reads.
        self.define(
            "INSERT INTO members VALUES ('a', 'a')",
            "INSERT INTO t (id, tenant) SELECT -n, 'b' FROM generate_series(1, 200) g (n)",
        )
        self.compare(*statements[-1])

    def test_views_and_ranges(self):
        self.check_views_and_ranges(OWN)

    def test_views_and_ranges_with_a_subquery(self):
        self.check_views_and_ranges(MEMBER)

    def check_sources(self):
        """A change of what a subquery reads applies to the next statement."""
        reads = [(SELECT, KEYS)]
        for change in [
            "INSERT INTO members VALUES ('a', 'b')",
            "DELETE FROM members WHERE tenant = 'a'",
            "CREATE POLICY few ON members USING (tenant <> 'b')",
            "DROP POLICY few ON members",
        ]:
            self.check(reads)
            self.define(change)
            self.compare(SELECT, [(2,), (1,)])

        # So does a write of the same block.
        self.check(reads)
        with self.transaction():
            self.execute("INSERT INTO members VALUES ('a', 'a')")
            self.compare(SELECT, KEYS[:2])

    def check_one_cut(self, select):
        """No reader sees the value that a row has only while it is hidden."""
        admin = self.enterContext(self.nodes[0].connect(options="-c search_path=fast"))
        session = self.session_of("a")
        seen = Counter()

        def read():
            seen[session.execute(select, (1,), prepare=True).fetchone()] += 1

        with repeating(read) as has_failed:
            for _ in range(10):
                for member, value, row in [
                    ("DELETE FROM members WHERE tenant = 'a'", 7, None),
                    ("INSERT INTO members VALUES ('a', 'a')", 1, (1, 1)),
                ]:
                    admin.execute(f"BEGIN; {member}; UPDATE t SET n = {value} WHERE id = 1; COMMIT")
                    wanted = seen[row] + 4
                    until(lambda row=row, wanted=wanted: wanted < seen[row] or has_failed.is_set())
        self.assertEqual(set(seen), {None, (1, 1)})

    def test_subqueries_on_three_nodes(self):
        self.start_with(3, f"USING ({MEMBER})")
        self.check_sources()
        self.check_one_cut(SELECT)
        self.define(
            "CREATE MATERIALIZED VIEW flow AS SELECT id, n, tenant FROM t",
            "GRANT SELECT ON flow TO ann",
            f"CREATE POLICY own ON flow USING ({MEMBER})",
        )
        self.check_one_cut("SELECT id, n FROM flow WHERE id = %s")

    def test_no_verdict_is_kept_that_time_can_change(self):
        self.start_with(1, f"USING ({MEMBER} AND now() < due)")
        self.check([(SELECT, KEYS)], has_plan=False)

    def test_a_hidden_row_is_neither_locked_nor_waited_for(self):
        self.start_with(1, f"USING ({OWN})")
        self.check(STATEMENTS[1:2], undo=RESET)
        self.define(*RESET)
        own, other = self.session_of("b"), self.session_of("a")
        other.execute("SET lock_timeout = '30s'")
        with own.transaction(), other.transaction():
            for _ in range(2):
                self.assertEqual(other.execute(ADD, (1, 2)).rowcount, 0)
            own.execute("SELECT id FROM t WHERE id = 2 FOR UPDATE NOWAIT")
            self.assertEqual(other.execute(ADD, (1, 2)).rowcount, 0)

        # A row that goes to another tenant during a wait is hidden afterwards.
        with self.node.connect() as admin, admin.transaction():
            admin.execute("UPDATE fast.t SET tenant = 'b' WHERE id = 1")
            update = in_background(lambda: other.execute(ADD, (1, 1)).rowcount)
            until(lambda: waiting(self.node) == 1)
        self.assertEqual(update.result(), 0)

    def test_a_hot_key_of_two_tenants_and_a_restore(self):
        self.start_with(1, f"USING ({OWN})")
        sessions = [self.session_of(tenant) for tenant in "ab" * 8]
        barrier = threading.Barrier(len(sessions), timeout=120)

        def run(session):
            found = []
            for key in range(100, 110):
                barrier.wait()
                found.append(session.execute(ADD, (1, 1), prepare=True).fetchone())
                barrier.wait()
                found.append(session.execute(DELETE, (key,), prepare=True).fetchone())
            return found

        # The statements of the tenant b share their groups with those of a, and have no effect.
        self.define("""INSERT INTO t (id, tenant, n)
            SELECT n, 'a', n FROM generate_series(100, 109) g (n)""")
        with ThreadPoolExecutor(len(sessions)) as pool:
            found = list(pool.map(run, sessions))
        self.assertEqual(set(itertools.chain(*found[1::2])), {None})
        written = sorted(row[0] for row in itertools.chain(*found[::2]) if row)
        self.assertEqual(written, [*range(2, 82), *range(100, 110)])

        # A restored node has the policies and the rows.
        folder, secret = str(self.directory()), self.directory() / "password"
        secret.write_text(PASSWORD)
        self.node.run("backup", "create", folder, "--user=admin", f"--password-file={secret}")
        restored = Node(*self.node.flags, **self.node.login)
        restored.run("backup", "restore", folder, "--data-dir=data", online=False)
        self.node = self.enterContext(restored)
        self.assertEqual(self.session_of("a").execute(SELECT, (1,)).fetchall(), [(1, 81)])
        self.tenants = {tenant: self.sessions_of(tenant) for tenant in self.tenants}
        self.compare_tenants(STATEMENTS, RESET)

    def test_an_error_costs_no_session_its_plan(self):
        self.start_with(1, f"USING ({OWN})")
        self.define("CREATE SEQUENCE numbers")

        def has_kept_its_plan():
            self.compare(SELECT, KEYS[:2])
            self.compare(INSERT, [(6, "b")])
            self.node.sql("SELECT nextval('fast.numbers')")
            self.node.error("SELECT * FROM nowhere")
            return self.compare(SELECT, KEYS[:1]) == 1

        # Upkeep may change the catalog meanwhile.
        until(has_kept_its_plan)
