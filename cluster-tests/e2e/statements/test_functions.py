"""SQL functions in queries, views and policies."""

from uuid import UUID

from federation.servers import Node, Postgres
from row_security.case import PASSWORD, Case

SETUP = """
CREATE TABLE people (id int PRIMARY KEY, name text, boss int);
INSERT INTO people VALUES (1, 'ann', NULL), (2, 'bob', 1), (3, 'cy', 2), (4, 'di', 2);
CREATE FUNCTION twice(n int) RETURNS int LANGUAGE sql IMMUTABLE AS $$ SELECT n + n; -- both
$$;
CREATE FUNCTION twice(text, text) RETURNS text STRICT RETURN concat($1, $2, $1);
CREATE FUNCTION gross(net numeric, rate numeric DEFAULT 0.2) RETURNS numeric
    RETURN round(net * (1 + rate), 2);
CREATE FUNCTION name_of(who int) RETURNS text AS 'SELECT name FROM people WHERE id = who'
    LANGUAGE sql;
CREATE FUNCTION staff(boss int) RETURNS bigint
    RETURN (SELECT count(*) FROM people WHERE boss = staff.boss);
CREATE FUNCTION team(chief int) RETURNS SETOF people LANGUAGE sql
    AS 'SELECT * FROM people p WHERE p.boss = chief';
CREATE FUNCTION youngest(chief int) RETURNS TABLE (who text, n int) LANGUAGE sql
    AS 'SELECT name, twice(id) FROM team(chief) ORDER BY id DESC LIMIT 1';
CREATE FUNCTION evens(n int) RETURNS SETOF int LANGUAGE sql
    AS 'SELECT twice(g::int) FROM generate_series(1, n) g'
"""
QUERIES = [
    "SELECT twice(id + 1) * 2 AS a, twice(twice(boss)), twice(name, boss::text) AS b FROM people",
    "SELECT gross(id) AS a, public.gross(rate => 0.5, net => id) AS b FROM people",
    "SELECT twice(boss), twice(count(*)::int) AS n FROM people GROUP BY twice(boss)",
    "SELECT id, name_of(boss), staff(people.id) FROM people",
    "SELECT p.id, t.name FROM people p, team(p.id) t",
    "SELECT id, who, n FROM people LEFT JOIN LATERAL youngest(id) ON true",
    "SELECT name FROM evens(2) e JOIN team(2) ON id = e",
    "SELECT id, name_of(2) FROM people",
    "WITH people AS (SELECT 3 AS id) SELECT name_of(id) FROM people",
]


class Functions(Case):
    def test_results_are_those_of_postgres(self):
        postgres = self.enterContext(Postgres())
        for server in (self.node, postgres):
            server.sql(SETUP)
        for number, query in enumerate(QUERIES):
            with self.subTest(query):
                self.node.sql(f"CREATE MATERIALIZED VIEW v{number} AS {query}")
        for server in (self.node, postgres):
            server.sql("UPDATE people SET name = twice(name, '-') WHERE id = twice(1)")
        for number, query in enumerate(QUERIES):
            for ours in (query, f"SELECT * FROM v{number}"):
                with self.subTest(ours):
                    self.assertCountEqual(self.node.sql(ours), postgres.sql(query))
        with self.node.connect() as session:
            rows = session.execute("SELECT twice(%s), name_of(%s)", ("4", "1")).fetchall()
            self.assertEqual(rows, [(8, "ann")])

    def test_a_view_keeps_its_body_and_a_query_gets_the_new_one(self):
        node = self.node
        node.sql("""CREATE STREAM sales (k int, n int); INSERT INTO sales VALUES (1, 1);
            CREATE SCHEMA shop; CREATE FUNCTION shop.fee(n bigint) RETURNS int RETURN n * 2;
            SET search_path = public, shop;
            CREATE MATERIALIZED VIEW fees AS SELECT k, sum(fee(n)) AS n FROM sales GROUP BY k""")
        query = "SELECT shop.fee(n) FROM fees WHERE k = 1"
        self.assertEqual(node.sql(query), [(4,)])
        node.sql("CREATE OR REPLACE FUNCTION shop.fee(n bigint) RETURNS int RETURN n * 10")
        self.assertEqual(node.sql(query), [(20,)])
        self.assertIn("CASCADE", node.error("DROP SCHEMA shop"))
        node.sql("DROP SCHEMA shop CASCADE; INSERT INTO sales VALUES (1, 5)")
        self.assertIn("does not exist", node.error(query))
        self.assertEqual(node.sql("SELECT n FROM fees"), [(12,)])

    def test_a_call_has_the_privileges_and_policies_of_its_caller(self):
        node, eve = self.node, {"user": "eve"}
        node.sql(f"""CREATE USER eve PASSWORD '{PASSWORD}';
            CREATE TABLE mail (id int PRIMARY KEY, owner text);
            INSERT INTO mail VALUES (1, 'eve'), (2, 'joe');
            CREATE FUNCTION is_me(who text) RETURNS boolean RETURN who = current_user;
            CREATE FUNCTION unread() RETURNS int LANGUAGE sql AS 'SELECT count(*) FROM mail';
            CREATE POLICY own ON mail TO eve USING (is_me(owner)); DROP FUNCTION is_me""")
        self.assertIn("GRANT EXECUTE ON FUNCTION unread", node.error("SELECT unread()", **eve))
        self.assertEqual(node.sql("SELECT name FROM system.functions", **eve), [])
        node.sql("GRANT EXECUTE ON FUNCTION unread TO eve")
        for denied in [
            "SELECT unread()",
            "DROP FUNCTION unread",
            "CREATE OR REPLACE FUNCTION unread() RETURNS int RETURN 1",
            "CREATE FUNCTION mine() RETURNS int RETURN 1",
        ]:
            self.assertIn("permission denied", node.error(denied, **eve))
        node.sql("GRANT SELECT ON mail TO eve")
        self.assertEqual(node.sql("SELECT unread()", **eve), [(1,)])

        merge = "MERGE INTO mail USING (SELECT 1) s ON true WHEN MATCHED THEN DELETE"
        self.assertIn("permission denied", node.error(merge, **eve))
        node.sql("GRANT DELETE ON mail TO eve")
        node.sql(merge, **eve)
        self.assertEqual(node.sql("SELECT id FROM mail"), [(2,)])

        node.sql("REVOKE EXECUTE ON FUNCTION unread() FROM eve")
        self.assertIn("permission denied", node.error("SELECT unread()", **eve))
        node.sql("ALTER FUNCTION unread() OWNER TO eve")
        node.sql("DROP FUNCTION unread()", **eve)

    def test_a_backup_has_the_functions(self):
        node = self.enterContext(Node())
        node.sql("CREATE SCHEMA s; CREATE FUNCTION s.next(int) RETURNS int RETURN $1 + 1")
        node.sql("CREATE TABLE t (doc jsonb); INSERT INTO t VALUES ('[1,2]')")
        node.run("backup", "create", "saved")
        restored = Node()
        saved = str(node.folder / "saved")
        restored.run("backup", "restore", saved, "--data-dir=data", online=False)
        with restored:
            self.assertEqual(restored.sql("SELECT s.next(1), doc::text FROM t"), [(2, "[1, 2]")])

    def test_the_aggregates_of_a_fold_keep_the_types_of_their_values(self):
        node = self.enterContext(Node())
        node.sql("CREATE STREAM s (n int, b jsonb, j json, u uuid)")
        node.sql(
            """CREATE MATERIALIZED VIEW fold AS SELECT n, last_value(b ORDER BY n) AS b,
            first_value(j ORDER BY n) AS j, last_value(u ORDER BY n) AS u,
            last_value(b::text ORDER BY n DESC) AS t FROM s GROUP BY n"""
        )
        node.sql("CREATE VIEW plain AS SELECT * FROM fold")
        node.sql("CREATE MATERIALIZED VIEW layered WITH (dataflow = true) AS SELECT * FROM fold")
        node.sql(f"INSERT INTO s VALUES (1, '[1]', '[2]', '{UUID(int=3)}')")
        for source in ("fold", "fold WHERE n = 1", "plain", "layered"):
            with self.subTest(source):
                rows = node.sql(f"SELECT b, j, u, t FROM {source}")
                self.assertEqual(rows, [([1], [2], UUID(int=3), "[1]")])
        types = node.sql("SELECT pg_typeof(b) AS b, pg_typeof(j) AS j FROM fold")
        self.assertEqual(types, [("jsonb", "json")])
