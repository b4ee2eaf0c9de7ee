"""Foreign tables over PostgreSQL, and the privileges and secrets of servers."""

import os

from .case import Case
from .servers import PASSWORD, Node, Postgres, allow, until

THINGS = r"""
CREATE COLLATION loose (provider = icu, locale = 'und-u-ks-level1', deterministic = false);
CREATE TYPE mood AS ENUM ('sad', 'glad');
CREATE TABLE things (id int PRIMARY KEY, big bigint, price numeric(9, 2), free numeric, x float8,
    r real, name text COLLATE "und-x-icu", tag text COLLATE loose, code char(4), ok bool, day date,
    at timestamptz, local timestamp, key uuid, raw bytea, span interval, doc jsonb, list int[],
    mood mood, "Odd ""name" text);
INSERT INTO things VALUES
    (1, 9223372036854775807, 1.50, 1 / 3.0, 'NaN', 0.1, 'a', 'É', 'ab', true, '0001-01-01',
     '2024-03-31 01:30:00.000001+02', '9999-12-31 23:59', gen_random_uuid(), '\x00ff',
     '-1 year 2 days 03:04:05.6', '{"a": [1]}', '{1,NULL}', 'sad', 'it''s'),
    (2, 1, -2.25, 2, '-0', 2.5, 'B', 'e', 'abcd', false, '2024-02-29',
     '2024-01-01', '2024-01-01', '00000000-0000-0000-0000-00000000000a', '', '1 day', 'null', '{}',
     'glad', 'back\slash'),
    (3, -5, 1.50, 0.33333333333, 'Infinity', -1, 'é%', 'E', '', true, '2024-03-01',
     NULL, NULL, NULL, NULL, '24 hours', NULL, NULL, NULL, 'NA');
INSERT INTO things (id) VALUES (4);
CREATE TABLE many AS SELECT n AS id, n % 10 AS kind FROM generate_series(1, 50000) n;
ANALYZE"""

PUSHED = [
    "id = 2",
    "big < 0 OR id BETWEEN 1 AND 2",
    "price = 1.5",
    "price > id",
    "free = 0.3333333333",
    "x > 1e300::float8",
    "x = 0",
    "r = 0.1::real",
    "name < 'a'",
    "name LIKE '_%'",
    "tag = 'e'",
    "code = 'ab'",
    "code = 'ab  '::text",
    "NOT ok",
    "ok IS NOT TRUE",
    "day >= '2024-03-01'",
    "at = '2024-03-30 23:30:00.000001+00'",
    "local > '2024-01-01'",
    "key = '00000000-0000-0000-0000-00000000000A'",
    "id NOT IN (1, 3, 5, 7, 9)",
    "mood > 'h'",
    "name IS DISTINCT FROM 'a'",
    """"Odd ""name" IN ('it''s', 'back\\slash', """
    "'''; DROP TABLE things; --', '\\''; --')",
]
NOT_PUSHED = ["span = '1 day'", "id / 2 = 1", "upper(name) = 'É%'", "doc ->> 'a' IS NOT NULL"]
AGGREGATES = [
    "SELECT count(*), count(name), sum(big), sum(price), min(day), max(at) FROM {}",
    "SELECT price, count(*), sum(id) FROM {} t WHERE t.id < 4 GROUP BY price",
    "SELECT tag, max(free) FROM {} GROUP BY tag HAVING count(*) > 0",
    "SELECT count(DISTINCT tag) FROM {}",
    "SELECT DISTINCT ok, key FROM {}",
    "SELECT count(*), sum(id) FROM {} WHERE id < 0",
]

LOGINS = """
CREATE EXTENSION citext;
CREATE DOMAIN amount AS numeric(9, 2);
CREATE DOMAIN fee AS amount CHECK (VALUE > 0);
CREATE TYPE level AS ENUM ('low', 'mid', 'high');
CREATE DOMAIN grade AS level;
CREATE TABLE logins (id int PRIMARY KEY, address inet, fee fee, paid money, level level,
    grade grade, email citext, span int4range);
INSERT INTO logins VALUES (1, '192.0.2.1', 9, 9, 'low', 'mid', 'Bob@x', '[9,10)'),
    (2, '192.0.2.10/24', 100, 1200.5, 'high', 'low', 'ann@x', '[10,11)'),
    (3, '::1', 20, -3, 'mid', 'high', 'ANN@x', NULL),
    (4, '9.0.0.1', 1, 80, 'mid', 'mid', 'c', NULL);
INSERT INTO logins (id) VALUES (5)"""

# These have PostgreSQL's rows, without a notice.
AS_IN_POSTGRES = [
    "SELECT id, paid, level, email, span IS NULL FROM {} ORDER BY id",
    "SELECT max(fee), sum(fee) FROM {}",
    "SELECT id FROM {} WHERE address = '192.0.2.1'",
    "SELECT id FROM {} WHERE address IN ('192.0.2.1/32', '0:0::1') ORDER BY id",
    "SELECT id FROM {} ORDER BY address",
    "SELECT id FROM {} ORDER BY paid DESC",
    "SELECT id FROM {} WHERE paid BETWEEN '9' AND '$100' ORDER BY id",
    "SELECT id FROM {} WHERE level > 'low' AND 'high' > level ORDER BY id",
    "SELECT id, level >= 'mid' FROM {} ORDER BY level, id",
    "SELECT id FROM (SELECT id, level AS l FROM {} LIMIT 9) t WHERE l > 'low' ORDER BY id",
    "SELECT level, count(*) FROM {} GROUP BY 1 ORDER BY 1",
    "SELECT DISTINCT level FROM {} ORDER BY level",
    "SELECT count(*) FROM {} WHERE level <> 'mid' OR level > 'mid'",
    "SELECT id FROM {} ORDER BY grade, id",
    "SELECT id FROM {} ORDER BY level::text, id",
    "SELECT id FROM {} WHERE email = 'Ann@X' ORDER BY id",
    "SELECT id FROM {} ORDER BY email, id",
    "SELECT a.id, b.id FROM {0} a JOIN {0} b ON a.email = b.email AND a.level < b.level",
]
# These go by the text of a column, and say so.
BY_TEXT = [
    ("level", "SELECT max(level) FROM {}"),
    ("level", "SELECT rank() OVER (ORDER BY level) FROM {}"),
    ("level", "SELECT id FROM {} WHERE level > 'none'"),
    ("paid", "SELECT array_agg(id ORDER BY paid) FROM {}"),
    ("email", "SELECT email, count(*) FROM {} GROUP BY 1"),
    ("email", "SELECT DISTINCT email FROM {}"),
    ("email", "SELECT count(DISTINCT email) FROM {}"),
    ("email", "SELECT id FROM {} WHERE email LIKE 'a%'"),
    ("email", "SELECT a.id FROM {0} a JOIN {0} b USING (email) JOIN copied c ON c.name = a.email"),
    ("email", "SELECT id FROM {} WHERE email ~ '^a'"),
    ("email", "SELECT id FROM {} WHERE email = ANY (ARRAY['ann@x'])"),
    ("span", "SELECT id FROM {} ORDER BY span"),
    ("span", "SELECT id FROM {} WHERE span = '[9,9]'"),
]


class Tables(Case):
    @classmethod
    def setUpClass(cls):
        cls.postgres = cls.enterClassContext(Postgres(log_statement="all"))
        cls.postgres.sql(THINGS)
        cls.postgres.sql(LOGINS)
        cls.node = cls.enterClassContext(Node(allow(cls.postgres)))
        cls.node.sql(f"""{cls.postgres.server("shop")}; CREATE SCHEMA shop;
            IMPORT FOREIGN SCHEMA public FROM SERVER shop INTO shop;
            CREATE STREAM copied AS SELECT * FROM shop.things""")

    def remote_sql(self, query):
        plan = self.node.sql(f"EXPLAIN {query}")[-1][1]
        return plan.split("sql=")[1].splitlines()[0]

    def check_against_copy(self, query):
        found, expected = (self.node.sql(query.format(it)) for it in ["shop.things", "copied"])
        self.assertCountEqual(map(repr, found), map(repr, expected))

    def test_values_arrive_unchanged(self):
        names = '''id, big, price, x::text, r, name, tag, ok, day, at, local, key, raw,
            extract(epoch FROM span)::float8, doc, list, mood, "Odd ""name"'''
        self.assert_rows(
            self.node.sql(f"SELECT {names} FROM shop.things ORDER BY id"),
            self.postgres.sql(f"SELECT {names} FROM things ORDER BY id"),
        )

    def test_a_pushed_condition_selects_the_rows_that_it_would_here(self):
        for condition in PUSHED + NOT_PUSHED:
            with self.subTest(condition):
                query = f"SELECT id FROM {{}} WHERE {condition}"
                self.check_against_copy(query)
                sent = self.remote_sql(query.format("shop.things"))
                self.assertEqual("WHERE" in sent, condition in PUSHED, sent)

    def test_a_pushed_aggregate_has_the_result_that_it_would_here(self):
        for query in AGGREGATES:
            with self.subTest(query):
                self.check_against_copy(query)
                self.assertRegex(self.remote_sql(query.format("shop.things")), r"count\(|GROUP BY")
        self.check_against_copy("SELECT min(name), avg(price), sum(x), count(*) FROM {}")
        self.check_against_copy("SELECT ok, count(*) FROM {} GROUP BY ROLLUP (ok)")
        self.check_against_copy("SELECT count(*) FROM (SELECT id FROM {} LIMIT 2) t")
        self.check_against_copy("SELECT count(*) FROM (SELECT max(id) FROM {}) t")

    def test_types_that_are_read_as_text_keep_their_order_and_equality(self):
        for query in AS_IN_POSTGRES:
            with self.subTest(query):
                expected = self.postgres.sql(query.format("logins"))
                self.assertEqual(self.node.noticed(query.format("shop.logins")), (expected, ""))
        found = self.node.sql("SELECT address FROM shop.logins WHERE id < 3 ORDER BY id")
        self.assertEqual(found, [("192.0.2.1",), ("192.0.2.10/24",)])
        query = "SELECT id FROM shop.logins WHERE grade > 'mid'"
        self.assertEqual(self.node.sql(query), [(3,)])
        self.assertIn(""""grade"::level > 'mid'""", self.remote_sql(query))

    def test_a_char_column_equals_a_padded_literal(self) -> None:
        for condition in [
            "code = 'ab  '",
            "'ab ' <> code",
            "code >= 'ab  '",
            "code BETWEEN 'ab ' AND 'abc'",
            "code IN ('ab  ', ' ')",
            "code IS DISTINCT FROM 'ab '",
            "CASE code WHEN 'ab ' THEN true END",
            "nullif(code, 'ab ') IS NULL",
            "code::text = 'ab  '",
        ]:
            for query in [
                f"SELECT id FROM {{}} WHERE {condition} ORDER BY code, id",
                f"SELECT count(*) FILTER (WHERE {condition}) FROM {{}}",
            ]:
                with self.subTest(query):
                    expected = self.postgres.sql(query.format("things"))
                    self.assertEqual(self.node.noticed(query.format("shop.things")), (expected, ""))
        self.assertIn("= 'ab'", self.remote_sql("SELECT id FROM shop.things WHERE code = 'ab  '"))

    def test_an_array_with_bounds_is_refused_with_a_remedy(self) -> None:
        self.postgres.sql("CREATE TABLE bounded AS SELECT '[0:1]={7,8}'::int[] AS a")
        self.node.sql("""CREATE FOREIGN TABLE bounded SERVER shop;
            CREATE FOREIGN TABLE spelled (a TEXT) SERVER shop OPTIONS (table_name 'bounded')""")
        self.assertRegex(self.node.error("SELECT a FROM bounded"), '"a" of .*explicit bounds.*TEXT')
        self.assertEqual(self.node.sql("SELECT a FROM spelled"), [("[0:1]={7,8}",)])

    def test_a_comparison_by_text_is_noticed(self):
        for column, query in BY_TEXT:
            with self.subTest(query):
                notices = self.node.noticed(query.format("shop.logins"))[1]
                self.assertIn(f'column "{column}" of "public"."logins" is', notices)

    def test_columns_limits_and_join_keys_are_pushed(self):
        sent = self.remote_sql("SELECT kind FROM shop.many LIMIT 3")
        self.assertEqual(sent, 'SELECT "kind" FROM "public"."many" LIMIT 3')
        self.node.sql("CREATE STREAM wanted (id BIGINT); INSERT INTO wanted VALUES (17), (40123)")
        found = self.node.sql("SELECT m.kind FROM wanted JOIN shop.many m USING (id) ORDER BY 1")
        self.assertEqual(found, [(3,), (7,)])
        self.assertRegex(self.postgres.output(), r'"id" IN \((17, 40123|40123, 17)\)')
        outer = "SELECT count(m.id), count(w.id) FROM wanted w RIGHT JOIN shop.many m USING (id)"
        self.assertEqual(self.node.sql(outer), [(50000, 2)])
        absent = "SELECT count(*) FROM shop.many WHERE id NOT IN (SELECT id FROM wanted)"
        self.assertEqual(self.node.sql(absent), [(49998,)])

    def test_a_changed_column_is_named_and_never_misread(self):
        self.postgres.sql("CREATE TABLE moving AS SELECT 1 AS id, now() AS at, 'a' AS gone")
        self.node.sql("CREATE FOREIGN TABLE moving SERVER shop")
        self.postgres.sql(
            "ALTER TABLE moving ALTER at TYPE bigint USING 5, DROP gone, ADD more int"
        )
        self.assertEqual(self.node.sql("SELECT id FROM moving"), [(1,)])
        self.assertRegex(self.node.error("SELECT at FROM moving"), '"at" of .* is bigint')
        self.assertIn('no column "gone"', self.node.error("SELECT gone FROM moving"))

    def test_objects_are_listed_and_keep_what_they_use(self):
        listed = "SELECT relkind FROM pg_class WHERE relname = 'many'"
        self.assertEqual(self.node.sql(listed), [("f",)])
        self.assertEqual([row[0] for row in self.node.sql("DESCRIBE shop.many")], ["id", "kind"])
        for statement, expected in [
            ("DROP SECRET shop", 'used by server "shop"'),
            ("DROP SERVER shop", "is used by"),
            ("DROP TABLE shop.many", "DROP FOREIGN TABLE"),
            ("CREATE STREAM shop.many (n INT)", "exists already"),
            ("INSERT INTO shop.many VALUES (1, 1)", "CREATE SINK"),
            ("CREATE VIEW v AS SELECT * FROM shop.many", "CREATE SOURCE"),
            ("ALTER SERVER shop OPTIONS (SET password 'x')", "CREATE SECRET"),
            ("ALTER SERVER shop OPTIONS (hots 'x')", '"host"'),
        ]:
            self.assertIn(expected, self.node.error(statement))
        self.node.sql("""CREATE SCHEMA part; IMPORT FOREIGN SCHEMA public LIMIT TO (many)
            FROM SERVER shop INTO part; DROP SCHEMA part CASCADE""")
        self.assertIn("does not exist", self.node.error("SELECT * FROM part.many"))

    def test_a_cancelled_query_ends_on_the_server(self):
        self.postgres.sql("CREATE VIEW slow AS SELECT 1 AS n FROM pg_sleep(600)")
        self.node.sql("CREATE FOREIGN TABLE slow SERVER shop")
        self.node.error("SET statement_timeout = 500; SELECT * FROM slow")
        sleeping = "SELECT pid FROM pg_stat_activity WHERE wait_event = 'PgSleep'"
        until(lambda: self.postgres.sql(sleeping) == [])

    def test_a_dead_server_fails_only_its_own_queries(self):
        self.postgres.kill()
        try:
            self.assertIn('server "shop"', self.node.error("SELECT * FROM shop.many"))
            self.assertEqual(self.node.sql("SELECT count(*) FROM copied"), [(4,)])
        finally:
            self.postgres.start()
        self.assertEqual(self.node.sql("SELECT count(*) FROM shop.many"), [(50000,)])

    def test_privileges_and_secrets(self):
        files, admin = self.directory(), {"user": "admin", "password": "a long password"}
        (files / "admin").write_text(admin["password"])
        (files / "key").write_text("k" * 32)
        (files / "open").mkdir()
        (files / "open/a.csv").write_text("n\n1\n")
        flags = ["--auth=required", f"--admin-password-file={files}/admin", "--log=debug"]
        flags += [f"--import-dir={files}", allow(self.postgres), f"--secret-key-file={files}/key"]
        node, ann = self.enterContext(Node(*flags, **admin)), {**admin, "user": "ann"}
        node.sql(f"""{self.postgres.server("shop")}; CREATE FOREIGN TABLE many SERVER shop;
            CREATE SERVER open FOREIGN DATA WRAPPER file OPTIONS (url 'open');
            CREATE USER ann PASSWORD 'a long password'; GRANT CREATE ON CLUSTER TO ann""")
        own = "CREATE SERVER own FOREIGN DATA WRAPPER postgres OPTIONS (host 'h', user 'u'{})"
        for statement, grant in [
            ("SELECT * FROM many LIMIT 1", "SELECT ON many"),
            ("CREATE FOREIGN TABLE things SERVER shop", "USAGE ON FOREIGN SERVER shop"),
            ("SELECT * FROM read_csv('open/a.csv')", "USAGE ON FOREIGN SERVER open"),
            ("COPY many TO 'open/b.csv'", "INSERT ON FOREIGN SERVER open"),
            (own.format(""), "USAGE ON FOREIGN DATA WRAPPER postgres"),
        ]:
            self.assertIn("permission denied", node.error(statement, **ann))
            node.sql(f"GRANT {grant} TO ann")
            node.sql(statement, **ann)
        for statement in [
            "SELECT * FROM read_csv('key')",
            "ALTER SERVER own OPTIONS (password SECRET shop)",
            "ALTER SERVER shop OPTIONS (SET host 'h')",
            "DROP FOREIGN TABLE many",
        ]:
            self.assertIn("permission denied", node.error(statement, **ann))
        node.sql("CREATE POLICY few ON many TO ann USING (id < 3)")
        self.assertEqual(node.sql("SELECT count(*) FROM many", **ann), [(2,)])

        part = PASSWORD[-12:]
        shown = [node.error(f"CREATE SECRET typo '{part}'"), node.sql("EXPLAIN SELECT * FROM many")]
        shown += [node.sql(f"SELECT * FROM {it}") for it in ["system.servers", "system.secrets"]]
        node.kill()
        shown += [path.read_bytes() for path in node.folder.rglob("*") if path.is_file()]
        self.assertFalse([it for it in shown if "s-a-" in str(it) or "-\\\\-password" in str(it)])
        (files / "key").write_text("x" * 32)
        node.start()
        self.assertIn("another key", node.error("SELECT * FROM many"))

    def test_sslmode_verifies_what_it_promises(self):
        files = self.certificates("own", "other")
        tls = {"ssl": "on", "ssl_cert_file": f"{files}/own.pem", "ssl_key_file": f"{files}/own.key"}
        postgres = Postgres(**tls)
        os.chown(files / "own.key", postgres.folder.stat().st_uid, -1)
        self.enterContext(postgres).sql(
            "CREATE TABLE t AS SELECT 1 AS n; ALTER TABLE t ADD PRIMARY KEY (n)"
        )
        node = self.enterContext(Node(allow(postgres), f"--import-dir={files}"))
        node.sql(f"{postgres.server('s')}; CREATE FOREIGN TABLE t (n INT) SERVER s")
        for options, is_accepted in [
            ("sslmode 'require'", True),
            ("sslmode 'verify-ca', sslrootcert 'other.pem'", False),
            ("sslrootcert 'own.pem'", True),
            ("sslmode 'verify-full'", False),
            ("host 'localhost'", True),
        ]:
            node.sql(f"ALTER SERVER s OPTIONS ({options})")
            if is_accepted:
                self.assertEqual(node.sql("SELECT * FROM t"), [(1,)], options)
            else:
                self.assertIn("certificate", node.error("SELECT * FROM t"))
        node.sql("CREATE SOURCE s FROM t INTO kept")
        until(lambda: self.assertEqual(node.status("source", "s"), ("running", "")))
        postgres.sql("INSERT INTO t VALUES (2)")
        until(lambda: self.assertEqual(node.sql("SELECT * FROM kept ORDER BY n"), [(1,), (2,)]))
        senders = "SELECT DISTINCT ssl FROM pg_stat_replication JOIN pg_stat_ssl USING (pid)"
        self.assertEqual(postgres.sql(senders), [(True,)])

        node.sql("ALTER SERVER s OPTIONS (sslrootcert 'other.pem')")
        until(lambda: self.assertIn("certificate", node.status("source", "s")[1]))
        until(lambda: self.assertEqual(postgres.sql(senders), []))
        postgres.sql("INSERT INTO t VALUES (3)")
        node.sql("ALTER SERVER s OPTIONS (sslmode 'prefer')")
        until(lambda: self.assertEqual(node.sql("SELECT count(*) FROM kept"), [(3,)]))
        self.assertEqual(postgres.sql(senders), [(True,)])
