"""Point plans give what the planner gives, and a counter shows which of the two has run."""

import itertools
import random
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from functools import partial
from uuid import UUID

from federation.servers import until
from psycopg.types.json import Json, Jsonb

from .twins import Twins

TOKEN = "00000000-0000-0000-0000-00000000000"
OBJECTS = [
    """CREATE TABLE t (note TEXT, id INT, kind TEXT, a INT NOT NULL CHECK (a <> 13),
        b INT DEFAULT 7, g INT GENERATED ALWAYS AS (a / 2) STORED, PRIMARY KEY (kind, id))
        WITH (partitions = 2)""",
    "CREATE INDEX ON t (a DESC, id)",
    "CREATE TABLE users (id SERIAL PRIMARY KEY, token UUID UNIQUE) WITH (partitions = 1)",
    "CREATE STREAM events (id INT, token UUID) WITH (partitions = 1)",
    "CREATE MATERIALIZED VIEW flow AS SELECT id, kind, 100 / a AS share FROM t",
    """CREATE MATERIALIZED VIEW fold AS
        SELECT id, token, count(*) AS n FROM events GROUP BY id, token""",
]
KEYS = [(1,), (2,), (99,), (None,), (2**40,)]
INSERT = "INSERT INTO t (id, kind, a) VALUES (%s, 'x', %s)"
UPSERT = f"{INSERT} ON CONFLICT (id, kind) DO UPDATE SET"
BY_KEY = "WHERE id = %s AND kind = 'x'"
SELECT = f"SELECT * FROM t {BY_KEY}"
#: Statements that have a point plan, each with the values of its runs.
TABLE = [
    (f"DELETE FROM t {BY_KEY} RETURNING *", [(1,), (2,), (3,), (4,), (5,)]),
    (INSERT, [(1, 1), (2, 2**31 - 1), (3, 0), (3, 1), (4, 13), (4, None)]),
    (f"{INSERT} ON CONFLICT DO NOTHING RETURNING id, b", [(1, 5), (4, 5), (4, 6)]),
    (
        f"{UPSERT} id = excluded.id, a = t.a + excluded.a, b = excluded.g, note = 'n' RETURNING *",
        [(1, 1), (5, 8), (5, 4), (5, 1), (2, 1)],
    ),
    (f"UPDATE t SET a = a - %s, b = a {BY_KEY}", [(1, 1), (2, 4), (1, 99), (-1, 2), (-1, 5)]),
    (SELECT, KEYS),
    (f"SELECT u.* FROM t u {BY_KEY} ORDER BY u.id LIMIT %s", [(1, 1), (2, 21), (1, 0)]),
]
RANGES = [
    ("SELECT id, a FROM t WHERE kind = %s ORDER BY id LIMIT 3", [("y",), ("x",), ("it's",)]),
    ("SELECT id, g FROM t ORDER BY a DESC, id LIMIT %s", [(1,), (2,), (10,)]),
    ("SELECT id FROM t WHERE a = %s", [(1,), (12,), (-1,)]),
]
VIEW = ("SELECT share, kind AS k FROM flow WHERE id = %s", KEYS)
GROUP = (
    "SELECT n, token FROM fold WHERE id = %s AND token = %s",
    [(id_, UUID(TOKEN + it)) for id_, it in [(1, "a"), (2, "b"), (1, "b"), (None, "a"), (2, "b")]],
)
OTHERS = [
    VIEW,
    ("INSERT INTO users (token) VALUES (%s) RETURNING id", [(TOKEN + it,) for it in "abbCdz"]),
    ("SELECT * FROM users WHERE token = %s", [(TOKEN + it,) for it in "acB0"]),
    ("INSERT INTO events VALUES (%s, %s)", [(1, TOKEN + "a"), (2, TOKEN + "b"), (2, TOKEN + "B")]),
    ("SELECT n FROM fold WHERE id = %s", KEYS),
]
#: Similar statements that have none.
PLANNED = [
    (f"{SELECT} AND a = 1", KEYS[:2]),
    (f"{SELECT} LIMIT 1 OFFSET 1", KEYS[:2]),
    (f"{SELECT} FOR UPDATE", KEYS[:2]),
    ("SELECT a AS id FROM t WHERE kind = 'x' ORDER BY id LIMIT %s", KEYS[:2]),
    ("SELECT id FROM t ORDER BY a DESC NULLS LAST, id LIMIT %s", KEYS[:2]),
    ("SELECT DISTINCT kind FROM flow WHERE id = %s", KEYS[:2]),
    (f"{UPSERT} a = 2 WHERE t.a = 1", [(1, 1), (5, 1)]),
    (f"{UPSERT} a = a + 1", [(6, 1), (6, 1)]),
    (f"{UPSERT} a = other.a", [(7, 1), (7, 1)]),
]

#: Columns whose values need no array, each with a type, an ordinary value and an extreme one.
PLAIN = {
    "flag": ("BOOLEAN", True, False),
    "small": ("SMALLINT", 7, -(2**15)),
    "middle": ("INT", -7, 2**31 - 1),
    "big": ("BIGINT", 7, -(2**63)),
    "single": ("REAL", "1.5", "-3e38"),
    "wide": ("DOUBLE PRECISION", -0.1, 1e-300),
    "price": ("NUMERIC(9, 2)", Decimal("0.50"), Decimal("-9999999.99")),
    "label": ("VARCHAR(200)", "", "\u00ff" * 100),
    "token": ("UUID", UUID(TOKEN + "a"), UUID(int=2**128 - 1)),
    "day": ("DATE", date(2026, 2, 3), date(1, 1, 1)),
    "at": ("TIMESTAMP", datetime(2026, 2, 3, 4), datetime(1901, 2, 3, 4, 5, 6, 7)),
    "zoned": ("TIMESTAMPTZ", datetime(2026, 2, 3, tzinfo=UTC), datetime(1969, 1, 1, tzinfo=UTC)),
}
#: Further plain columns, which are no keys of a fold's point plan.
FURTHER = {
    "raw": ("BYTEA", b"", bytes(range(256))),
    "opens": ("TIME", time(8, 30), time(23, 59, 59, 999_999)),
    "span": ("INTERVAL", timedelta(hours=24), timedelta(days=-3, microseconds=1)),
    "words": ("TEXT[]", [], ["", None, "NULL", 'a "b", {c}\\']),
    "counts": ("BIGINT[]", [1], [None, -(2**63)]),
    "weights": ("FLOAT8[]", [0.0, 0.5], [None]),
    "tokens": ("UUID[]", [UUID(int=1)], [UUID(int=2**128 - 1), None]),
}
#: For some of those, texts that a cast reads in other ways, or refuses.
SPELLINGS = {
    "raw": ["\\x0aFF", "plain", "\\x0a ff", "\\x0", "a\\\\b", "\\101"],
    "opens": ["08:30:00", "8:30", "24:00:00", "23:59:60", "01:02:03.0000005", "01:02:03+02"],
    "span": ["1 day", "1.5 mons", "5", "1-2", "P1Y2DT3.5S", "1 day ago", "1.5 us", "soon"],
    "words": ["{a}", "{ a b ,null}", "{a,,b}", "{{a}}", "[0:0]={a}", '["a"]', "a"],
    "counts": ["{1}", "{+1, 02}", '{" 1"}', "{1.5}", "{1e3}", "{}", "{,}", f"{{{2**63}}}"],
}
MEASURED = ["measures WHERE third", "sets WHERE id"]

#: Columns that hold structs or lists of lists, each with a type and two values.
NESTED = {
    "pair": (
        "STRUCT<label TEXT, day DATE, ratio FLOAT8, tags TEXT[]>",
        """named_struct('label', '"b"', 'day', DATE '2026-02-03', 'ratio', 'NaN'::float8,
            'tags', ARRAY['a', NULL])""",
        "named_struct('label', NULL, 'day', NULL, 'ratio', NULL, 'tags', NULL)",
    ),
    "pairs": (
        "STRUCT<n INT, part STRUCT<flag BOOLEAN>>[]",
        "ARRAY[NULL, named_struct('n', 1, 'part', named_struct('flag', true))]",
        "NULL",
    ),
    "grid": ("INT[][]", "ARRAY[ARRAY[1, NULL], ARRAY[2, 3]]", "'{}'"),
}

#: A fold of hopping windows, and one with sets of values.
WINDOWS = [
    """CREATE STREAM visits (at TIMESTAMP, id INT, page TEXT, ms FLOAT8)
        WITH (partitions = 3, replicas = 1, event_time = 'at')""",
    """CREATE MATERIALIZED VIEW hops WITH (retention = '3 hours') AS
        SELECT hop(at, INTERVAL '10 minutes', INTERVAL '1 hour') AS start, id, count(*) AS n,
            sum(ms) AS ms, count(DISTINCT page) AS pages FROM visits GROUP BY 1, 2""",
    """CREATE MATERIALIZED VIEW sets AS SELECT id, count(DISTINCT page) AS pages,
        sum(DISTINCT ms::int) AS ms FROM visits GROUP BY 1""",
]

#: The number of groups from which a ranking is stored.
LARGE_FOLD = 20_000
TOTALS = "SELECT id, sum(points) AS total, max(score) AS score FROM scores GROUP BY id"
RANKED = [
    "CREATE STREAM scores (id INT, board INT, points INT, score FLOAT8) WITH (partitions = 2)",
    f"CREATE MATERIALIZED VIEW totals AS {TOTALS}",
    "CREATE INDEX ON totals (total DESC, id)",
    "CREATE INDEX ON totals (score DESC NULLS LAST, id)",
    f"CREATE MATERIALIZED VIEW sums AS {TOTALS}",
    "CREATE VIEW best AS SELECT * FROM sums ORDER BY total DESC, id LIMIT 10",
    f"CREATE MATERIALIZED VIEW top AS {TOTALS} ORDER BY score DESC, id LIMIT 10",
    "CREATE VIEW names AS SELECT id FROM sums ORDER BY total, id LIMIT 4",
    "CREATE VIEW runners_up AS SELECT id FROM sums ORDER BY total, id LIMIT 4 OFFSET 1",
    f"""CREATE MATERIALIZED VIEW flowing WITH (dataflow = true) AS
        {TOTALS} ORDER BY total DESC, id LIMIT 9""",
    """CREATE MATERIALIZED VIEW boards AS SELECT * FROM (SELECT board, id,
        row_number() OVER (PARTITION BY board ORDER BY points DESC, id) AS place FROM scores) AS s
        WHERE place <= 30""",
    """CREATE VIEW shares AS
        SELECT id, total, total / id AS share FROM sums ORDER BY total DESC, id LIMIT 5""",
]
RANKINGS = [
    ("SELECT id, total FROM totals ORDER BY total DESC, id LIMIT 10", [()] * 2),
    ("SELECT * FROM totals WHERE id = %s", [(9,), (8,), (-1,), (None,)]),
    ("SELECT * FROM best", [()] * 2),
    ("SELECT * FROM totals ORDER BY score DESC NULLS LAST, id LIMIT %s", [(3,), (128,), (129,)]),
    ("SELECT id FROM best ORDER BY score, id DESC LIMIT %s", [(3,), (20,)]),
    ("SELECT score, id FROM top", [()] * 2),
    ("SELECT total FROM top ORDER BY id LIMIT %s", [(3,), (20,)]),
    ("SELECT * FROM names", [()] * 2),
    ("SELECT * FROM flowing ORDER BY total DESC NULLS LAST, id", [()] * 2),
    ("SELECT id FROM boards WHERE board = %s ORDER BY place DESC", [(1,), (2,), (99,)]),
    ("SELECT * FROM shares ORDER BY total DESC, id", [()] * 2),
]
PLANNED_RANKINGS = [
    ("SELECT * FROM runners_up", [()] * 3),
    ("SELECT * FROM top WHERE id = %s", [(1,), (9,), (LARGE_FOLD,)]),
    ("SELECT * FROM boards ORDER BY place, board", [()] * 3),
    ("SELECT id FROM totals ORDER BY score, id LIMIT 3", [()] * 3),
]


def plain_statements(columns):
    """Returns statements on the table `plain` and the stream `log`, which have these columns."""
    rows = [[column[place] for column in columns.values()] for place in (1, 2)]
    # The driver chooses types by the values, and the first run with any types is planned.
    rows = [(number, *row) for number, row in enumerate([*rows, [None] * len(columns)] * 2)]
    marks = ", ".join(["%s"] * len(rows[0]))
    keys = [(number,) for number in range(len(rows) + 1)]
    select = ("SELECT * FROM plain WHERE id = %s", keys)
    return [
        ("DELETE FROM plain WHERE id = %s RETURNING *", keys),
        (f"INSERT INTO plain VALUES ({marks}) RETURNING *", [*rows, rows[0], (None, *rows[0][1:])]),
        (f"INSERT INTO log VALUES ({marks})", [*rows, (None, *rows[0][1:])]),
        select,
        ("UPDATE plain SET small = small - 1, label = %s WHERE id = %s", [("a", 0), ("b", 1)]),
        (
            "UPDATE plain SET middle = middle + %s WHERE id = %s RETURNING *",
            [(1, 0), (1, 1), (1, 2)],
        ),
        ("UPDATE plain SET big = big - %s WHERE id = %s", [(1, 0), (1, 1), (None, 0)]),
        select,
    ]


class PointPlans(Twins):
    def check_statements(self):
        # These rows make a range that is too long for a point plan.
        self.define("""INSERT INTO t (id, kind, a)
            SELECT n, 'y', -1 FROM generate_series(101, 300) AS s (n)""")
        for is_prepared in (True, False):
            self.define("DELETE FROM users")
            self.check([*TABLE, *RANGES, *OTHERS], is_prepared, undo=["DELETE FROM users"])
            self.compare(
                "SELECT n FROM fold WHERE token = %s", [(TOKEN + it,) for it in "aB"], is_prepared
            )

        # A table shows the transaction's own writes, and a view warns that it lacks them.
        with self.transaction():
            self.check([(f"{UPSERT} a = t.a + 50", [(1, 1), (8, 1), (8, 1)]), (SELECT, KEYS), VIEW])
            self.check(RANGES, has_plan=False)

    def check_schema_changes(self):
        self.check([(SELECT, KEYS), VIEW])
        self.define(
            "CREATE OR REPLACE MATERIALIZED VIEW flow AS SELECT id, kind, b AS share FROM t",
            "ALTER TABLE t ADD COLUMN tier INT DEFAULT 3",
            "ALTER TABLE t ALTER COLUMN b SET DEFAULT 9",
        )
        for schema in ("fast", "slow"):
            query = f"SELECT share FROM {schema}.flow WHERE id = 101"
            until(lambda query=query: self.node.sql(query) == [(7,)])
        self.compare(SELECT, KEYS)
        self.check([VIEW, *RANGES, (TABLE[2][0], [(20, 1), (21, 1)])])
        self.sessions = self.connect("admin")
        self.check(TABLE)

    def check_access(self):
        self.sessions = self.connect("ann")
        statements = [(text, runs[:3]) for text, runs in [*TABLE[:6], RANGES[1], VIEW]]
        self.define(
            "GRANT SELECT, INSERT, UPDATE, DELETE ON t TO ann", "GRANT SELECT ON flow TO ann"
        )
        self.check(statements)
        self.define(
            *(f"CREATE POLICY odd ON {name} TO ann USING (id % 2 = 1)" for name in ("t", "flow"))
        )
        self.check(statements)
        self.define("DROP POLICY odd ON t", "DROP POLICY odd ON flow")
        self.check(statements)
        self.define(
            "REVOKE SELECT, INSERT, UPDATE, DELETE ON t FROM ann", "REVOKE SELECT ON flow FROM ann"
        )
        self.check(statements, has_plan=False)

    def check_changes_of_a_fold(self):
        self.define("GRANT SELECT ON fold TO ann")
        self.sessions = self.connect("ann")
        self.check([GROUP])
        for change in [
            f"INSERT INTO events VALUES (1, '{TOKEN}b')",
            "DELETE FROM events WHERE id = 2",
            "CREATE POLICY even ON fold TO ann USING (id % 2 = 0)",
            "DROP POLICY even ON fold",
            "ALTER STREAM events RENAME COLUMN id TO number",
            "REVOKE SELECT ON fold FROM ann",
        ]:
            self.compare(*GROUP)
            self.define(change)
            self.compare(*GROUP)
        self.check([GROUP], has_plan=False)

    def check_windows(self):
        self.sessions = self.connect("admin")
        self.define(*WINDOWS)
        load = """INSERT INTO visits SELECT TIMESTAMP '{}' + n * INTERVAL '1 second', n % 3,
            'page ' || n % 4999, n::float8 / 8 FROM generate_series(0, 17999) AS s (n)"""
        minutes = [-60, -50, 0, 5, 130, 240, 290, 300, 400]
        runs = [(datetime(2026, 2, 3) + timedelta(minutes=it), 1) for it in minutes]
        window = "SELECT * FROM hops WHERE start = %s AND id = %s"

        # The second load moves the earlier windows past the retention.
        for start in ("2026-02-03 00:00", "2026-02-03 02:00"):
            self.define(load.format(start))
            self.check([(window, runs), ("SELECT * FROM sets WHERE id = %s", KEYS)])

            # A read of the whole view scans the panes that a lookup reads by their keys.
            whole = {row[:2]: [row] for row in self.node.sql("TABLE fast.hops")}
            found = [self.sessions[0].connection.execute(window, it).fetchall() for it in runs]
            self.assertEqual(found, [whole.get(key, []) for key in runs])
            self.assertTrue(any(found))

        # A time is a parameter of the plan, with or without the name of its type.
        texts = [(str(start), id_) for start, id_ in runs]
        named = window.replace("start = ", "start = TIMESTAMP ")
        self.check([(window, texts), (named, texts)], is_prepared=False)

    def check_concurrent_upserts(self):
        def increment(node):
            with node.connect(options="-c search_path=fast") as session:
                for _ in range(10):
                    upsert = f"{UPSERT} a = t.a + excluded.a RETURNING a"
                    [(written,)] = session.execute(upsert, (50, 2), prepare=True)
                    [(read,)] = session.execute(f"SELECT a FROM t {BY_KEY}", (50,), prepare=True)
                    self.assertLessEqual(written, read)

        with ThreadPoolExecutor(6) as pool:
            list(pool.map(increment, (self.nodes * 6)[:6]))
        self.assertEqual(self.node.sql("SELECT sum(a) FROM fast.t WHERE id = 50"), [(120,)])

    def test_one_node(self):
        self.start(1, *OBJECTS)
        self.check_statements()
        self.check(PLANNED, has_plan=False)
        self.check_schema_changes()
        self.check_access()
        self.check_changes_of_a_fold()
        self.check_windows()
        self.check_concurrent_upserts()

    def test_three_nodes(self):
        self.start(3, *OBJECTS)
        self.check_statements()
        self.check_schema_changes()
        self.check_access()
        self.check_concurrent_upserts()

        # The rows of this table are in slices, most of them on other nodes.
        sliced = OBJECTS[0].replace("partitions = 2", "partitions = 3, replicas = 1")
        self.define("DROP MATERIALIZED VIEW flow", "DROP TABLE t", sliced)
        self.sessions = self.connect("admin")
        self.check(TABLE)
        self.compare(*RANGES[0])
        self.check_windows()

    def test_plain_values_of_each_type(self):
        statements = plain_statements(PLAIN | FURTHER)
        columns = ", ".join(f"{name} {column[0]}" for name, column in (PLAIN | FURTHER).items())
        self.start(
            1,
            OBJECTS[0],
            f"CREATE TABLE plain (id INT PRIMARY KEY, {columns})",
            f"CREATE STREAM log (id INT NOT NULL, {columns}) PARTITION BY (id)",
        )
        select, _ = statements[-1]
        for change in [
            "ALTER TABLE plain ADD COLUMN tier INT NOT NULL DEFAULT 3",
            "ALTER TABLE plain ALTER COLUMN middle TYPE BIGINT",
            "ALTER TABLE plain ADD COLUMN tags TEXT[] DEFAULT '{a}'",
            "ALTER TABLE plain ADD COLUMN pair STRUCT<n INT>",
            "ALTER TABLE plain DROP COLUMN pair",
            "ALTER TABLE plain DROP COLUMN tags",
        ]:
            self.check(statements)
            self.compare("SELECT _partition, * FROM log ORDER BY id, _offset", [()])

            # A statement keeps the types that were described to its client.
            self.define(change)
            self.compare(select, KEYS)
            self.sessions = self.connect("admin")

        # The binary format has an encoding of its own for each type.
        found = [
            [
                it.connection.execute(select, key, prepare=True, binary=True).fetchall()
                for key in KEYS
            ]
            for it in self.sessions
        ]
        self.assertEqual(*found)

    def test_times_as_literals(self):
        self.start(
            1,
            OBJECTS[0],
            "CREATE TABLE times (at TIMESTAMP PRIMARY KEY, zoned TIMESTAMPTZ, day DATE)",
        )
        self.execute("SET TIME ZONE 'Asia/Tokyo'")
        texts = [
            *("2026-02-03 04:05:06", "2026-02-04T04:05:06.5", "2026-02-05 04:05:06+02"),
            *("2026-02-06", "2026-02-07 04:05:06.0000005", "2026-02-30 00:00:00", "soon"),
        ]
        zoned = "2026-02-03 04:05:06-03:30"
        rows = [(it, other, "2026-02-03") for it in texts for other in (zoned, it)]
        keys = [(it,) for it in texts]
        for marks in (["%s"] * 3, ["timestamp %s", "TIMESTAMPTZ %s", "DATE %s"]):
            statements = [
                (f"DELETE FROM times WHERE at = {marks[0]} RETURNING *", keys),
                (f"INSERT INTO times VALUES ({', '.join(marks)}) RETURNING *", rows),
                (f"UPDATE times SET zoned = {marks[1]} WHERE at = '{texts[0]}'", [(zoned,), *keys]),
                (f"SELECT * FROM times WHERE at = {marks[0]}", keys),
            ]
            self.check(statements, is_prepared=False)
        self.compare("SELECT * FROM times WHERE at = DATE %s", keys, is_prepared=False)
        self.compare("SELECT * FROM times WHERE at = TIMESTAMPTZ %s", keys, is_prepared=False)

    def test_nested_values(self):
        columns = ", ".join(f"{name} {column[0]}" for name, column in NESTED.items())
        rows = [", ".join(column[place] for column in NESTED.values()) for place in (1, 2)]
        self.start(
            1,
            OBJECTS[0],
            f"CREATE TABLE nested (id INT PRIMARY KEY, n INT, {columns})",
            f"INSERT INTO nested VALUES (1, 0, {rows[0]})",
            f"INSERT INTO nested VALUES (2, 0, {rows[1]})",
            "CREATE MATERIALIZED VIEW shown AS SELECT * FROM nested",
        )
        select = "SELECT * FROM nested WHERE id = %s"
        statements = [
            ("DELETE FROM nested WHERE id = %s RETURNING *", [(3,), (4,)]),
            ("INSERT INTO nested (id, n) VALUES (%s, 0) RETURNING *", [(3,), (4,)]),
            ("UPDATE nested SET n = n + 1 WHERE id = %s RETURNING *", [(1,), (2,), (3,)]),
            (select, [*KEYS, (3,)]),
            ("SELECT * FROM nested ORDER BY id LIMIT %s", [(2,), (9,)]),
            ("SELECT * FROM shown WHERE id = %s", KEYS),
        ]
        for change in [
            "ALTER TABLE nested ADD COLUMN tier STRUCT<n INT> DEFAULT '{\"n\": 3}'",
            "ALTER TABLE nested RENAME COLUMN tier TO rank",
            "ALTER TABLE nested DROP COLUMN rank",
        ]:
            self.check(statements)
            with self.transaction():
                self.check(statements[:4])
            self.define(change)
            self.compare(select, KEYS)
            self.sessions = self.connect("admin")
        self.check(statements)
        self.compare("SELECT * FROM nested ORDER BY id", [()])

    def test_policies_and_defaults_read_the_session_of_each_run(self):
        """Sessions with different settings share a plan."""
        self.start(
            1,
            OBJECTS[0],
            """CREATE STREAM log (n INT, tenant TEXT, author TEXT DEFAULT current_user,
                origin TEXT DEFAULT current_setting('app.tenant', true)) WITH (partitions = 1)""",
            "GRANT INSERT ON log TO ann",
            """CREATE POLICY own ON log FOR INSERT TO ann
                WITH CHECK (tenant = current_setting('app.tenant', true) AND n < 10)""",
        )
        insert = "INSERT INTO log (n, tenant) VALUES (%s, %s)"
        tenants = {tenant: self.connect("ann") for tenant in ("a", "b", None)}
        for tenant in "ab":
            for session in tenants[tenant]:
                session.connection.execute(f"SET app.tenant = '{tenant}'")

        def insert_as(tenant, *runs):
            self.sessions = tenants[tenant]
            return self.compare(insert, runs)

        # Each case begins with a plan that the tenant a has built.
        for tenant, row in itertools.product(tenants, [(1, "a"), (1, "b"), (10, "b"), (1, None)]):
            until(lambda: insert_as("a", (1, "a")))
            insert_as(tenant, row)
        until(lambda: insert_as("a", (1, "a")) and insert_as("b", (1, "b")))
        rows = "SELECT DISTINCT n, tenant, author, origin FROM fast.log ORDER BY tenant"
        self.assertEqual(self.node.sql(rows), [(1, tenant, "ann", tenant) for tenant in "ab"])

    def test_a_write_of_no_row_does_not_claim_a_commit(self):
        self.start(1, OBJECTS[0], "INSERT INTO t (id, kind, a) VALUES (1, 'x', 1)")
        statements = [
            (f"UPDATE t SET a = a + 1 {BY_KEY} RETURNING *", [(99,)] * 3),
            (f"DELETE FROM t {BY_KEY} RETURNING *", [(99,)] * 3),
            (f"{INSERT} ON CONFLICT DO NOTHING RETURNING *", [(1, 1)] * 3),
        ]
        self.check(statements)

        # The result no longer has the columns that were described to the client.
        self.define("ALTER TABLE t ADD COLUMN tier INT")
        for statement in statements:
            self.compare(*statement)

    def test_documents(self):
        self.start(
            1,
            OBJECTS[0],
            "CREATE TABLE docs (id INT PRIMARY KEY, raw JSON, doc JSONB)",
            "CREATE STREAM log (id INT, raw JSON, doc JSONB) WITH (partitions = 1)",
            "CREATE MATERIALIZED VIEW counts AS SELECT doc, count(*) AS n FROM docs GROUP BY doc",
        )
        texts = ['{"b":1,  "a":2.0}', "[]", " null", "{", '"a"', None]
        for wrap in (str, partial(Json, dumps=str), partial(Jsonb, dumps=str)):
            values = [text and wrap(text) for text in texts]
            rows = [(number, value, value) for number, value in enumerate(values)]
            statements = [
                ("DELETE FROM docs WHERE id = %s", [row[:1] for row in rows]),
                ("INSERT INTO docs VALUES (%s, %s, %s) RETURNING *", rows),
                ("INSERT INTO log VALUES (%s, %s, %s)", rows),
                ("UPDATE docs SET doc = %s WHERE id = %s", [(it, 1) for it in values[::-1]]),
            ]
            self.check(statements)
            self.compare("SELECT n FROM counts WHERE doc = %s", [(it,) for it in values * 2])
            for name in ("docs", "log"):
                self.compare(f"SELECT id, raw::text, doc::text FROM {name} ORDER BY 1, 2, 3", [()])
        self.check([(statements[-1][0], [(text, 1) for text in texts])], is_prepared=False)

    def test_dead_letters_have_the_rows_as_they_were_sent(self):
        columns = "n INT NOT NULL CHECK (n <> 13), doc JSONB, tier INT DEFAULT 3"
        self.start(1, OBJECTS[0])
        runs = [(1, '{"b":1,  "a":2}'), (13, '{"b":1,  "a":2}'), (2, "[]"), (None, "[]"), (3, "1")]
        for name, further in [
            ("plain", ""),
            ("drawn", ", id SERIAL"),
            ("checked", ", id SERIAL CHECK (id <> 3)"),
        ]:
            for schema in ("fast", "slow"):
                self.node.sql(f"""CREATE STREAM {schema}.{name} ({columns}{further})
                    WITH (partitions = 1, dead_letters = '{schema}.{name}_bad')""")
            insert = (f"INSERT INTO {name} (n, doc) VALUES (%s, %s)", runs * 2)
            self.check([insert])
            with self.transaction():
                self.check([insert])
            self.compare(f"SELECT * FROM {name} ORDER BY _offset", [()])
            self.compare(f"SELECT row, reason FROM {name}_bad ORDER BY _offset", [()])
            [(count,)] = self.node.sql(f"SELECT count(DISTINCT row) FROM fast.{name}_bad")
            self.assertEqual(count, 3 if name == "checked" else 2)

    def test_spellings_and_long_lists(self):
        columns = ", ".join(f"{name} {FURTHER[name][0]}" for name in SPELLINGS)
        self.start(1, OBJECTS[0], f"CREATE TABLE plain (id INT PRIMARY KEY, {columns})")
        self.define("INSERT INTO plain (id) VALUES (1)")
        for (name, texts), is_prepared in itertools.product(SPELLINGS.items(), (True, False)):
            update = f"UPDATE plain SET {name} = %s WHERE id = 1 RETURNING {name}"
            self.check([(update, [(text,) for text in texts * 2])], is_prepared)

        # A list of more than 4,096 items is not plain.
        for count in (4_096, 4_097):
            self.compare("UPDATE plain SET counts = %s WHERE id = 1", [([7] * count,)] * 2)
            self.check(
                [
                    ("UPDATE plain SET raw = %s WHERE id = 1 RETURNING *", [(b"a",), (b"b",)]),
                    ("SELECT * FROM plain WHERE id = %s", KEYS),
                ]
            )

    def test_keys_of_each_type(self):
        self.start(1, OBJECTS[0])
        for name, (kind, *values) in [*PLAIN.items(), *list(FURTHER.items())[:2]]:
            # A primary key cannot have a float.
            if kind in ("REAL", "DOUBLE PRECISION"):
                continue
            self.define(f"CREATE TABLE by_{name} (id {kind} PRIMARY KEY, n INT NOT NULL)")
            runs = [(value,) for value in values]
            upsert = f"INSERT INTO by_{name} AS t VALUES (%s, 1) ON CONFLICT (id) DO UPDATE SET"
            for text in [f"{upsert} n = t.n + 1", f"SELECT * FROM by_{name} WHERE id = %s"]:
                self.check([(text, runs * 3)])
            self.compare(f"UPDATE by_{name} SET n = %s WHERE id = %s", [(None, values[0])] * 2)
            self.compare(f"SELECT * FROM by_{name} ORDER BY id", [()])
            self.check([(f"SELECT * FROM by_{name} ORDER BY id LIMIT %s", [(1,), (2,), (3,)])])

    def test_keys_that_share_a_column(self):
        """A search of recent events must compare all columns of a key, also in a block."""
        self.start(1, OBJECTS[0])
        choose = random.Random(41).choice
        for name, key in [("numbers", "id, kind"), ("texts", "kind, id")]:
            self.define(f"""CREATE TABLE {name} (id BIGINT, kind TEXT, n INT NOT NULL, note TEXT,
                PRIMARY KEY ({key})) WITH (partitions = 1)""")
            by_key = "WHERE id = %s AND kind = %s"
            statements = [
                f"""INSERT INTO {name} AS t VALUES (%s, %s, 1, 'new')
                    ON CONFLICT (id, kind) DO UPDATE SET n = t.n + 10, note = NULL RETURNING *""",
                f"UPDATE {name} SET n = n + 1 {by_key} RETURNING *",
                f"DELETE FROM {name} {by_key} RETURNING *",
                f"SELECT * FROM {name} {by_key}",
            ]
            keys = list(itertools.product([1, 2], ["a", "a text that is not inlined"]))
            counts = {False: 0, True: 0}
            for is_block in [False, True] * 15:
                with self.transaction() if is_block else ExitStack():
                    for _ in range(3):
                        runs = [choose(keys) for _ in range(3)]
                        counts[is_block] += self.compare(choose(statements), runs)
                self.compare(statements[-1], keys)
            self.assertGreater(min(counts.values()), 100)
            self.compare(f"SELECT * FROM {name} ORDER BY id, kind", [()])

    def test_defaults_that_vary(self):
        columns = """token UUID DEFAULT gen_random_uuid(), at TIMESTAMPTZ DEFAULT now(),
            local TIMESTAMP DEFAULT CURRENT_TIMESTAMP, n INT NOT NULL CHECK (n > 0)"""
        self.start(
            1,
            OBJECTS[0],
            f"CREATE TABLE orders (id SMALLSERIAL PRIMARY KEY, {columns})",
            f"CREATE STREAM visits (id BIGSERIAL, {columns})",
        )
        for name, returned in [("orders", "RETURNING id, n"), ("visits", "")]:
            # A row that breaks a rule uses up one value of the sequence.
            runs = [(1,), (2,), (0,), (3,), (None,), (4,)]
            statements = [
                (f"INSERT INTO {name} (n) VALUES (%s) {returned}", runs),
                (f"INSERT INTO {name} (id, at, n) VALUES (DEFAULT, DEFAULT, %s) {returned}", runs),
            ]
            self.check(statements)
            with self.transaction():
                self.check([(text, [(5,), (6,)]) for text, _ in statements])
            self.compare("SELECT lastval()", [()])
            self.compare(f"SELECT id, n FROM {name} ORDER BY id", [()])
            summary = f"""SELECT count(DISTINCT token) = count(*),
                bool_and(token::text ~ '^.{{14}}4.{{4}}[89ab]'),
                bool_and(now() - at BETWEEN INTERVAL '0' AND INTERVAL '1 hour'),
                bool_and(localtimestamp - local BETWEEN INTERVAL '0' AND INTERVAL '1 hour')
                FROM fast.{name}"""
            self.assertEqual(self.node.sql(summary), [(True,) * 4])

        self.define("SELECT setval('orders_id_seq', 32765)")
        self.compare("INSERT INTO orders (n) VALUES (%s) RETURNING id, n", [(1,)] * 4)

    def test_unique_values_that_stay_or_change(self):
        self.start(
            1,
            OBJECTS[0],
            "CREATE TABLE people (id INT PRIMARY KEY, mail TEXT UNIQUE, visits INT)",
            "CREATE TABLE seats (id INT PRIMARY KEY, place INT, taken INT)",
            "CREATE UNIQUE INDEX ON seats (place) WHERE taken = 1",
            "INSERT INTO people VALUES (1, 'a', 0), (2, 'b', 0), (3, 'c', 0)",
            "INSERT INTO seats VALUES (1, 7, 0), (2, 7, 0)",
        )
        self.check(
            [
                ("UPDATE people SET visits = visits + 1 WHERE id = %s RETURNING *", KEYS),
                ("DELETE FROM people WHERE id = %s", [(9,), (3,)]),
                ("UPDATE people SET mail = %s WHERE id = %s", [("d", 1), ("d", 2), ("c", 2)]),
                ("UPDATE seats SET taken = %s WHERE id = %s", [(1, 1), (1, 2), (0, 1), (1, 2)]),
            ]
        )
        self.compare("SELECT * FROM people, seats ORDER BY people.id, seats.id", [()])

    def test_a_long_block_with_savepoints(self):
        """The events of a block are values at first, and batches from the 65th on."""
        self.start(1, *OBJECTS)
        choose = random.Random(57).choice
        statements = [
            f"{UPSERT} a = t.a + 100 RETURNING *",
            f"UPDATE t SET b = b + %s {BY_KEY} RETURNING *",
        ]
        append = "INSERT INTO events (id) VALUES (%s)"

        def run(text):
            for session in self.sessions:
                session.connection.execute(text)

        def write(count):
            for _ in range(count):
                self.compare(choose(statements), [(choose(range(1, 9)),) * 2])
                self.compare(append, [(count,)])
            self.compare(f"DELETE FROM t {BY_KEY}", [(choose(range(1, 9)),)])

        def read():
            self.compare(SELECT, [(key,) for key in range(1, 9)])

        with self.transaction():
            for count in (3, 70, 10, 70):
                write(count)
                run("SAVEPOINT s")
                write(73 - count)
                read()
                run("ROLLBACK TO s")
                read()
            self.compare("SELECT * FROM t ORDER BY id", [()])
            self.assertGreater(self.compare(statements[0], [(1, 1)] * 2), 0)
        read()
        self.compare("SELECT id FROM events ORDER BY _offset", [()])

    def test_events_that_expire(self):
        """Retention removes what point plans have appended, and their views keep its effect."""
        self.start(
            1,
            OBJECTS[0],
            """CREATE STREAM log (id INT, at TIMESTAMPTZ NOT NULL, raw BYTEA, words TEXT[])
                WITH (partitions = 1, event_time = 'at', retention = '1 hour')""",
            "CREATE MATERIALIZED VIEW counts AS SELECT id, count(*) AS n FROM log GROUP BY id",
            flags=["--segment-age=200ms"],
        )
        insert = "INSERT INTO log VALUES (%s, %s, %s, %s)"
        lookup = ("SELECT n FROM counts WHERE id = %s", KEYS)
        old = [(1, datetime(2020, 1, 1, tzinfo=UTC), b"\x00", ["a", None])] * 3
        self.check([(insert, old), lookup])
        with self.transaction():
            self.check([(insert, old)])
        counted = self.node.sql("TABLE fast.counts")

        def has_expired():
            # Retention waits for the state of folds to be flushed, which the drop of a view does.
            self.define(
                "CREATE MATERIALIZED VIEW passing AS SELECT count(*) FROM log",
                "DROP MATERIALIZED VIEW passing",
            )
            return not any(self.node.sql(f"TABLE {it}.log") for it in ("fast", "slow"))

        until(has_expired)
        self.assertEqual(self.node.sql("TABLE fast.counts"), counted)

        recent = (insert, [(2, datetime.now(UTC), b"", [])] * 3)
        self.check([lookup, recent, lookup])
        with self.transaction():
            self.check([recent])
        self.compare("SELECT _offset, * FROM log ORDER BY _offset", [()])
        self.assertEqual(self.node.sql("SELECT DISTINCT id FROM fast.log"), [(2,)])

    def test_groups_of_each_type(self):
        columns = ", ".join(f"{name} {column[0]}" for name, column in PLAIN.items())
        self.start(1, OBJECTS[0], f"CREATE STREAM log (id INT, {columns}) WITH (partitions = 2)")
        self.compare(*plain_statements(PLAIN)[2])
        ordered = [name for name in PLAIN if name not in ("flag", "token")]
        measures = [
            *(f"{end}({name}) AS {end}_{name}" for name in ordered for end in ("min", "max")),
            *(f"{it}({name}) AS {it}_{name}" for name in ("big", "price") for it in ("sum", "avg")),
            "sum(wide) AS total, stddev(small) AS spread, count(*) AS n",
        ]
        self.define(
            f"""CREATE MATERIALIZED VIEW measures AS
                SELECT id % 3 AS third, {", ".join(measures)} FROM log GROUP BY 1""",
            "CREATE MATERIALIZED VIEW sets AS SELECT id, count(DISTINCT small) FROM log GROUP BY 1",
        )
        self.check([(f"SELECT * FROM {it} = %s", [(0,), *KEYS]) for it in MEASURED])

        for name, (kind, *values) in PLAIN.items():
            self.define(f"""CREATE MATERIALIZED VIEW by_{name} AS
                SELECT count(*) AS n, id, {name} FROM log GROUP BY {name}, id""")
            lookup = (
                f"SELECT {name}, n, id, n AS again FROM by_{name} WHERE id = %s AND {name} = %s"
            )
            runs = [(number, value) for number in (3, 4) for value in values] * 2
            self.check([(lookup, runs)], has_plan=kind not in ("REAL", "DOUBLE PRECISION"))

    def test_rankings(self):
        self.start(1, OBJECTS[0], *RANKED)
        self.define(f"""INSERT INTO scores SELECT n, n % 7, n % 1000, n::float8 / 8
            FROM generate_series(1, {LARGE_FOLD}) AS s (n)""")
        for ranking in RANKINGS:
            # The first reads of a large fold ask for its stored rows.
            until(lambda ranking=ranking: self.compare(*ranking) > 0)
        for event in ["9, 1, 5000, 'NaN'", "8, NULL, NULL, NULL", "9, 1, -9000, -1"]:
            self.define(f"INSERT INTO scores VALUES ({event})")
            for is_prepared in (True, False):
                self.check(RANKINGS, is_prepared)
        self.check(PLANNED_RANKINGS, has_plan=False)

        # A view shows a transaction's writes only after the commit, and says so.
        with self.transaction():
            self.compare("INSERT INTO scores VALUES (7, 1, 9000, 1)", [()])
            self.check(RANKINGS)

        # Only a companion leaves out a row that fails.
        self.define("INSERT INTO scores VALUES (0, 0, 99999, 0)")
        quarantines = "SELECT count(*) FROM system.quarantine WHERE view LIKE '%.shares'"
        until(lambda: self.node.sql(quarantines) == [(2,)])
        failing = ("SELECT * FROM shares ORDER BY total DESC, id", [()] * 3)
        self.check([failing], has_plan=False)

        self.define("GRANT SELECT ON totals, best TO ann")
        self.sessions = self.connect("ann")
        self.check(RANKINGS[:3])
        self.define("CREATE POLICY odd ON totals TO ann USING (id % 2 = 1)")
        for ranking in RANKINGS[:2]:
            self.compare(*ranking)

    def test_a_plan_follows_its_session(self):
        self.start(1, OBJECTS[0], OBJECTS[2])
        self.check([*TABLE[:2], (SELECT, KEYS)])

        def runs_after_eviction():
            self.compare(SELECT, KEYS[:2])
            with self.node.connect() as other:
                for number in itertools.islice(numbers, 260):
                    other.execute(f"SELECT 1 AS c{number}")
            return self.compare(SELECT, [(1,)])

        # The session keeps a plan that the shared cache evicts, unless upkeep changes the catalog.
        numbers = itertools.count()
        self.assertTrue(any(runs_after_eviction() for _ in range(5)))

        # A key that a sequence draws is taken, and the statement must not draw another.
        self.define("INSERT INTO users (id) VALUES (3)")
        inserts = (OTHERS[1][0], [(TOKEN + it,) for it in "1234"])
        self.check([inserts], undo=["DELETE FROM users"])

        for change, undo in [
            ("SET ROLE ann", "RESET ROLE"),
            ("SET search_path = public", "RESET search_path"),
            ("SET default_transaction_read_only = on", "RESET default_transaction_read_only"),
        ]:
            for statement in (change, undo):
                for session in self.sessions:
                    session.connection.execute(statement)
                self.compare(SELECT, KEYS[:2])
                self.compare(*TABLE[4])
        for session in self.sessions:
            session.connection.execute(OBJECTS[0].replace("CREATE", "CREATE TEMPORARY"))
        self.check([(SELECT, KEYS)])
