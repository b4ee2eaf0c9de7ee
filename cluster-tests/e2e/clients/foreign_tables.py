"""A real PostgreSQL that reads streams and views through postgres_fdw.

Each query must return the same rows from foreign tables as from local copies, and must send the
part in question to the node.

Usage: foreign_tables.py HOST:PORT. Exits with 0 when everything is as it should be.
"""

import sys

import psycopg
from reference_server import reference_server

HOST, PORT = sys.argv[1].rsplit(":", 1)
KEY = "0f8fad5b-d9cb-469f-a165-70867728950e"
TABLES = {
    "riders": "id INTEGER NOT NULL, name TEXT, key UUID, tags TEXT[]",
    "rides": "id BIGINT NOT NULL, rider INTEGER, fare NUMERIC(9, 2), km DOUBLE PRECISION, "
    "paid BOOLEAN, day DATE, started TIMESTAMPTZ",
}
VIEW = "SELECT rider, count(*) AS rides FROM rides GROUP BY rider"
# More rides than the 100 rows that postgres_fdw fetches at a time.
ROWS = [
    f"INSERT INTO riders VALUES (0, 'Ann', '{KEY}', ARRAY['a', 'b c']), "
    r"(1, 'O''Neil \', NULL, NULL), (2, NULL, NULL, NULL), (9, 'Zoe', NULL, NULL)",
    "INSERT INTO rides VALUES " + ", ".join(
        f"({n}, {n % 4}, {n}.25, {n / 8}, {n % 3 == 0}, '2026-03-{1 + n % 28:02}', "
        f"'2026-03-01 {n % 24:02}:30:00+00')"
        for n in range(250)
    ),
]
# Each query, and a part of the statement that the node must receive.
QUERIES = [
    ("SELECT * FROM rides", "FROM public.rides"),
    ("SELECT * FROM riders", "FROM public.riders"),
    ("SELECT * FROM per_rider WHERE rider = 2", "rider = 2"),
    ("SELECT id FROM rides WHERE fare > 240.25 AND paid", "fare > 240.25"),
    ("SELECT id FROM rides WHERE km < 1.5 OR -id = -99", "1.5::double precision"),
    ("SELECT id FROM rides WHERE id IN (3, 5, 700)", "ANY"),
    ("SELECT id FROM rides WHERE rider NOT IN (0, 1, 2)", "ALL"),
    ("SELECT id FROM rides WHERE day = '2026-03-04'", "day = '2026-03-04'"),
    ("SELECT id FROM rides WHERE started >= '2026-03-02 00:00+01'", "started >= "),
    ("SELECT id FROM riders WHERE name LIKE 'A%' OR name IS NULL", "~~"),
    (r"SELECT id FROM riders WHERE name = 'O''Neil \'", "E'O''Neil"),
    (f"SELECT id FROM riders WHERE key = '{KEY.upper()}'", KEY),
    ("SELECT 1 FROM riders", "SELECT NULL"),
    ("SELECT id FROM rides ORDER BY fare DESC LIMIT 3 OFFSET 2", "LIMIT 3::bigint"),
    ("SELECT id FROM rides WHERE rider = (SELECT 3)", "$1::integer"),
    (f"SELECT id FROM riders WHERE key = (SELECT '{KEY}'::uuid)", "$1::uuid"),
    ("SELECT n, (SELECT max(id) FROM rides WHERE rider = n) FROM generate_series(0, 4) n", "$1"),
    ("SELECT name, fare FROM riders r JOIN rides ON rider = r.id WHERE fare < 9", "INNER JOIN"),
    ("SELECT name, fare FROM riders r LEFT JOIN rides ON rider = r.id AND fare < 9", "LEFT JOIN"),
    ("SELECT r.id, x.id FROM riders r FULL JOIN rides x ON x.id = r.id", "FULL JOIN"),
    ("SELECT count(*), sum(fare), sum(id), min(started), max(day) FROM rides", "count(*)"),
    ("SELECT rider, sum(km) FROM rides GROUP BY rider HAVING count(*) > 62", "HAVING"),
    ("SELECT count(DISTINCT rider), count(*) FILTER (WHERE paid) FROM rides", "FILTER"),
    ("SELECT r.id, sum(fare) FROM riders r JOIN rides ON rider = r.id GROUP BY 1", "GROUP BY"),
]


def fill(connection, kind):
    for name, columns in TABLES.items():
        connection.execute(f"CREATE {kind} {name} ({columns})")
    for insert in ROWS:
        connection.execute(insert)
    connection.execute(f"CREATE MATERIALIZED VIEW per_rider AS {VIEW}")


def attach(postgres):
    postgres.execute(
        "CREATE EXTENSION postgres_fdw; "
        "CREATE SERVER node FOREIGN DATA WRAPPER postgres_fdw "
        f"OPTIONS (host '{HOST}', port '{PORT}', dbname 'alluvium'); "
        "CREATE USER MAPPING FOR postgres SERVER node OPTIONS (user 'alluvium'); "
        "CREATE SCHEMA remote; "
        "IMPORT FOREIGN SCHEMA public FROM SERVER node INTO remote"
    )


def rows(postgres, schema, sql):
    postgres.execute(f"SET search_path = {schema}")
    return sorted(postgres.execute(sql).fetchall(), key=str)


def check_imported_columns(postgres):
    sql = (
        "SELECT attname, format_type(atttypid, atttypmod), attnotnull FROM pg_attribute "
        "WHERE attrelid IN ('riders'::regclass, 'rides'::regclass) AND attnum > 0"
    )
    assert rows(postgres, "remote", sql) == rows(postgres, "public", sql)


def check_queries(postgres):
    # Without statistics, PostgreSQL would rather fetch both tables and join them itself.
    postgres.execute("SET enable_hashjoin = off; SET enable_mergejoin = off")
    postgres.execute("SET enable_nestloop = off")
    for sql, sent in QUERIES:
        found, expected = rows(postgres, "remote", sql), rows(postgres, "public", sql)
        assert expected and found == expected, f"{sql}\n{found}\n{expected}"
        plan = rows(postgres, "remote", f"EXPLAIN (VERBOSE) {sql}")
        assert any("Remote SQL" in line and sent in line for line, in plan), f"{sql}\n{plan}"


def check_mistake(postgres):
    """The error arrives, and the same transaction goes on after it."""
    postgres.execute(
        "CREATE FOREIGN TABLE remote.mistaken (prize INTEGER) SERVER node "
        "OPTIONS (schema_name 'public', table_name 'rides')"
    )
    with postgres.transaction():
        try:
            with postgres.transaction():
                rows(postgres, "remote", "SELECT * FROM mistaken")
            raise AssertionError("an unknown column was read")
        except psycopg.errors.UndefinedColumn as error:
            assert "prize" in str(error), error
        assert rows(postgres, "remote", "SELECT count(*) FROM rides") == [(250,)]


def check_statistics(postgres):
    postgres.execute("ANALYZE remote.rides")
    sql = "SELECT reltuples FROM pg_class WHERE oid = 'rides'::regclass"
    assert rows(postgres, "remote", sql) == [(250,)]


def check_insert(postgres):
    postgres.execute(f"INSERT INTO remote.riders VALUES (7, 'Eve', '{KEY}', '{{x}}')")
    found = rows(postgres, "remote", "SELECT name, tags FROM riders WHERE id = 7")
    assert found == [("Eve", ["x"])], found


def main():
    with psycopg.connect(host=HOST, port=PORT, user="alluvium", autocommit=True) as node:
        fill(node, "STREAM")
    with (
        reference_server() as server,
        psycopg.connect(server.connection_string, autocommit=True) as postgres,
    ):
        fill(postgres, "TABLE")
        attach(postgres)
        check_imported_columns(postgres)
        check_queries(postgres)
        check_mistake(postgres)
        check_statistics(postgres)
        check_insert(postgres)
    print("ok")


main()
