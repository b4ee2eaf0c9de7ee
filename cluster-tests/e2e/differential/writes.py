"""Draws scripts that write to a table with constraints, and then read it.

A write that sets the key or the unique column changes one row. For several rows, PostgreSQL's
outcome would depend on the order in which it visits them.
"""

from dataclasses import replace

from .expressions import Scope
from .tree import Node, node, optional

# Each run of a script replaces this with a name of its own.
TABLE = "written_table"
DEFINITION = f"""CREATE TABLE {TABLE} (
    id int PRIMARY KEY, code int UNIQUE, n int NOT NULL DEFAULT 1 CHECK (n > -2), note text)"""
FIRST_ROWS = f"INSERT INTO {TABLE} SELECT id * 2, id, coalesce(k, 0), s FROM u"

WRITES = [
    "INSERT INTO @ SELECT a.id, $small, $small, $text FROM t a WHERE a.id = $index",
    "INSERT INTO @ VALUES ($index, NULL, DEFAULT, $key), (20 + $index, $index + 3, $digits, NULL)",
    "INSERT INTO @ (id, note) SELECT a.id, $text FROM t a WHERE $bool ON CONFLICT DO NOTHING",
    "INSERT INTO @ AS w (id, n) SELECT a.id, coalesce($small, 0) FROM u a "
    "ON CONFLICT (id) DO UPDATE SET n = w.n + excluded.n RETURNING id, n",
    "UPDATE @ w SET n = w.n + $small FROM t a WHERE a.id = w.id AND $bool RETURNING w.n, a.k",
    "UPDATE @ w SET (n, note) = (coalesce($small, 0), $text) FROM u a WHERE a.id = w.id",
    "UPDATE @ SET id = id + $digits WHERE id = 2 * $index",
    "UPDATE @ SET code = $index + $digits WHERE id = 2 * $index",
    "DELETE FROM @ w USING t a WHERE a.id = w.id AND $bool RETURNING w.id, a.s",
    "MERGE INTO @ w USING t a ON a.id = w.id WHEN MATCHED AND $bool THEN DELETE "
    "WHEN MATCHED THEN UPDATE SET note = $text "
    "WHEN NOT MATCHED AND $bool THEN INSERT (id, note) VALUES (a.id, $text)",
    "MERGE INTO @ w USING u a ON a.k = w.id WHEN MATCHED THEN UPDATE SET n = w.n + $digits",
    "MERGE INTO @ w USING u a ON a.id = w.id WHEN MATCHED AND w.n $compare $small THEN DO NOTHING "
    "WHEN MATCHED THEN UPDATE SET n = DEFAULT "
    "WHEN NOT MATCHED THEN INSERT VALUES (a.id, $small + 5)",
    "WITH gone AS (DELETE FROM @ WHERE n $compare $index AND id < 50 RETURNING *) "
    "INSERT INTO @ (id, n, note) SELECT id + 50, n + $digits, note FROM gone",
    "WITH more AS (UPDATE @ SET n = n + $digits WHERE id $compare $index RETURNING *) "
    "SELECT id, more.n, w.n AS was FROM more JOIN @ w USING (id)",
    "TRUNCATE @",
]
READS = [
    "SELECT * FROM @",
    "SELECT n, array_agg(code ORDER BY id) AS codes, string_agg(note, ',' ORDER BY id) AS notes "
    "FROM @ GROUP BY ROLLUP (n)",
    "SELECT w.*, count(a) AS partners FROM @ w LEFT JOIN t a ON a.k = w.n GROUP BY w.id",
    "SELECT *, clamped(n, 2) AS low, namesakes(n) AS many FROM @",
]


def script(scope: Scope) -> Node:
    """Returns some writes, and then a query."""
    scope = replace(scope, depth=min(scope.depth, 2))
    forms = [scope.pick(WRITES).replace("@", TABLE) for _ in range(scope.random.randint(2, 6))]
    writes = [optional(scope.fill("write", form), "; ") for form in forms]
    return node("script", *writes, node("read", scope.pick(READS).replace("@", TABLE)))
