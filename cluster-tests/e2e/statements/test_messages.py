"""Errors and notices speak SQL, and their advice works."""

import re
import unittest
from pathlib import Path

from differential.verdict import UNCLEAR_WORDS
from federation.servers import Node

SETUP = """
CREATE TABLE t (id int PRIMARY KEY, n numeric(5, 2), at timestamp, span interval, j jsonb);
CREATE STREAM e (id int, note text, at timestamptz NOT NULL) WITH (event_time = 'at');
INSERT INTO t (id, n, j) VALUES (1, 1, '{"n": 1}'), (2, 2, NULL);
CREATE FUNCTION sq(x float8) RETURNS float8 RETURN x * x;
CREATE FUNCTION ids() RETURNS SETOF int LANGUAGE sql AS 'SELECT id FROM t'
"""

# A statement, the advice in its error, and statements that follow it.
ADVICE = [
    (
        "CREATE FUNCTION sq(x float8) RETURNS float8 RETURN x * x",
        "use CREATE OR REPLACE",
        "CREATE OR REPLACE FUNCTION sq(x float8) RETURNS float8 RETURN x * x",
    ),
    (
        "SUBSCRIBE TO e WHERE id IN (SELECT 1)",
        "put the subquery into a materialized view",
        "CREATE MATERIALIZED VIEW known AS SELECT id FROM e WHERE id IN (SELECT id FROM t)",
    ),
    (
        "CREATE TABLE versioned (id int PRIMARY KEY) WITH (history_ = '1 hour')",
        'did you mean "history"',
        "CREATE TABLE versioned (id int PRIMARY KEY) WITH (history = '1 hour')",
    ),
    (
        "SELECT sq(random())",
        "compute it in a subquery in FROM",
        "SELECT sq(r) FROM (SELECT random() AS r) s",
    ),
    ("SELECT ids()", "call it in FROM", "SELECT * FROM ids()"),
    ("SELECT ids(1)", "see system.functions", "SELECT definition FROM system.functions"),
    (
        "CREATE FUNCTION one() RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN 1; END'",
        "one query in LANGUAGE sql",
        "CREATE FUNCTION one() RETURNS int LANGUAGE sql AS 'SELECT 1'",
    ),
    (
        "CREATE OR REPLACE FUNCTION one() RETURNS text RETURN 'a'",
        "drop it first",
        "DROP FUNCTION one; CREATE FUNCTION one() RETURNS text RETURN 'a'",
    ),
    (
        "CREATE OR REPLACE FUNCTION one() RETURNS text RETURN one(); SELECT one()",
        "use WITH RECURSIVE",
        "CREATE FUNCTION ten() RETURNS int RETURN (WITH RECURSIVE r (i) AS (SELECT 1 UNION ALL "
        "SELECT i + 1 FROM r WHERE i < 10) SELECT max(i) FROM r); SELECT ten()",
    ),
    (
        "MERGE INTO t USING (SELECT 1) ON true WHEN MATCHED THEN DO NOTHING",
        "write USING (…) AS s",
        "MERGE INTO t USING (SELECT 1) AS s ON true WHEN MATCHED THEN DO NOTHING",
    ),
    (
        "INSERT INTO t (id) VALUES (1) ON CONFLICT (id) DO UPDATE SET id = 5",
        "use UPDATE",
        "UPDATE t SET id = 5 WHERE id = 1",
    ),
    (
        "DELETE FROM t ORDER BY id LIMIT 1",
        "choose rows with a subquery in WHERE",
        "DELETE FROM t WHERE id IN (SELECT id FROM t ORDER BY id LIMIT 1)",
    ),
    (
        "SELECT sum(n) OVER (ORDER BY id ROWS 1 PRECEDING EXCLUDE TIES) FROM t",
        "TIES with one of GROUPS",
        "SELECT sum(n) OVER (ORDER BY id GROUPS 1 PRECEDING EXCLUDE TIES) FROM t",
    ),
    (
        "SELECT DISTINCT n FROM t ORDER BY n FETCH FIRST 1 ROW WITH TIES",
        "put that into a subquery in FROM",
        "SELECT * FROM (SELECT DISTINCT n FROM t) s ORDER BY n FETCH FIRST 1 ROW WITH TIES",
    ),
    (
        "SELECT n FROM t ORDER BY n FETCH FIRST 50 PERCENT ROWS ONLY",
        "filter on cume_dist()",
        "SELECT n FROM (SELECT n, cume_dist() OVER (ORDER BY n) AS c FROM t) s WHERE c <= 0.5",
    ),
    (
        "SELECT * FROM t TABLESAMPLE SYSTEM (10)",
        "WHERE random() < 0.1",
        "SELECT * FROM t WHERE random() < 0.1",
    ),
    ("SELECT max(j->'n') FROM t", "(j->>'n')::numeric", "SELECT max((j->>'n')::numeric) FROM t"),
    (
        "SELECT count(*) FROM t GROUP BY ROLLUP (span)",
        "group by extract(epoch FROM …)",
        "SELECT count(*) FROM t GROUP BY ROLLUP (extract(epoch FROM span))",
    ),
    (
        "SELECT count(*) FROM t FOR UPDATE",
        "lock the rows in a subquery",
        "SELECT count(*) FROM (SELECT id FROM t FOR UPDATE) s",
    ),
    (
        "CREATE MATERIALIZED VIEW m AS SELECT id, g FROM t, generate_series(1, 200000) g",
        "use CREATE VIEW (without MATERIALIZED)",
        "CREATE VIEW m AS SELECT id, g FROM t, generate_series(1, 200000) g",
    ),
]

# A column, and a literal as messages spell it.
LITERALS = [
    ("span", "INTERVAL '1 day 02:00:00'"),
    ("at", "TIMESTAMP '2025-01-01 00:00:00'"),
    ("at::time", "TIME '10:00:00'"),
    ("n", "1.25"),
]


class Messages(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.node = cls.enterClassContext(Node())
        cls.node.sql(SETUP)

    def test_advice_works(self):
        for refused, advice, followed in ADVICE:
            with self.subTest(refused):
                self.assertIn(advice, self.node.error(refused))
                self.node.sql(followed)

    def test_advised_edits_work(self):
        lines = Path(__file__).with_name("advice.txt").read_text().partition("\n\n")[2]
        edit = re.compile(r"\{(.*?)\|(.*?)\}")
        for line in lines.splitlines():
            advice, _, statement = line.partition(": ")
            with self.subTest(line):
                message = self.node.error(edit.sub(r"\1", statement))
                self.node.sql(edit.sub(r"\2", statement))
                self.assertIn(advice, message)
                self.assertNotRegex(message, UNCLEAR_WORDS)

    def test_notices_spell_out_expressions(self):
        queries = [
            "SELECT sum(a.id + 1) OVER (PARTITION BY a.id + 1) AS s FROM e a",
            "SELECT note, sum(a.id + 1), median(a.id + 1), count(a.id + 1) FROM e a GROUP BY 1",
            "SELECT a.id FROM t a JOIN t b ON a.id + 1 <> b.id",
        ]
        for number, query in enumerate(queries):
            _, notice = self.node.noticed(f"CREATE MATERIALIZED VIEW n{number} AS {query}")
            self.assertIn("a.id + 1", notice)
            self.assertNotRegex(notice, "__|arithmetic")

    def test_literals_are_spelled_in_sql(self):
        for number, (column, literal) in enumerate(LITERALS):
            view = f"CREATE MATERIALIZED VIEW v{number} AS SELECT"
            test = f"a.{column} > {literal}"
            errors = [
                self.node.error(statement).splitlines()[0]
                for statement in [
                    f"{view} {test}, {test} FROM t a",
                    f"SELECT DISTINCT id FROM t a ORDER BY {test}",
                    f"SELECT missing FROM (SELECT {test} FROM t a) s",
                    f"SELECT id FROM t a WHERE bool_or({test})",
                    f"SELECT {literal} AND true",
                ]
            ]
            _, notice = self.node.noticed(f"{view} a.id FROM t a JOIN t b ON {test} OR b.id = 1")
            self.assertIn(literal, notice)
            for message in [*errors, notice]:
                with self.subTest(message):
                    self.assertNotRegex(message, UNCLEAR_WORDS)

    def test_cancelling_a_first_build_says_that_the_view_is_dropped(self):
        with Node() as node:
            node.sql("CREATE STREAM zeros (n INT)")
            node.sql("INSERT INTO zeros VALUES (0)")
            node.sql("""CREATE MATERIALIZED VIEW stuck WITH (on_error = 'park') AS
                SELECT sum(1 / n) FROM zeros""")
            self.assertIn('"stuck" is dropped', node.noticed("CANCEL VIEW stuck")[1])
            self.assertEqual(node.sql("SHOW VIEWS"), [])

    def test_the_reason_for_a_quarantined_row_names_types_in_sql(self):
        with Node() as node:
            node.sql("CREATE STREAM large (id INT, n BIGINT)")
            node.sql("""CREATE MATERIALIZED VIEW sums AS
                SELECT sum(n) OVER (ORDER BY id ROWS 2 PRECEDING EXCLUDE CURRENT ROW) FROM large""")
            node.sql(f"INSERT INTO large VALUES (1, {2**62}), (2, {2**62}), (3, 1)")
            self.assertCountEqual(node.sql("TABLE sums"), [(None,), (2**62,)])
            [(reason,)] = node.sql("SELECT reason FROM system.quarantine")
        self.assertEqual(reason, "bigint out of range in sum: cast its argument to NUMERIC")
