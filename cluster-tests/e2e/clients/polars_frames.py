"""polars, through connectorx and through the ADBC driver for PostgreSQL. Both read binary COPY.

Usage: polars_frames.py HOST:PORT. Exits with 0 if all checks pass.
"""

import datetime
import sys

import adbc_driver_postgresql.dbapi
import polars
import psycopg

URL = f"postgresql://test@{sys.argv[1]}/alluvium"
AT = datetime.datetime(2024, 7, 1, 12, tzinfo=datetime.UTC)
ROWS = [(1, "Oslo", 2.5, True, AT.date(), AT), (2, None, None, None, None, None)]
QUERY = "SELECT * FROM trips ORDER BY id"


def mistake(engine):
    try:
        polars.read_database_uri("SELECT * FROM trip", URL, engine=engine)
    except Exception as error:
        return str(error)
    return "no error"


with psycopg.connect(URL, autocommit=True) as db:
    db.execute(
        "CREATE STREAM trips "
        "(id BIGINT, city TEXT, km DOUBLE PRECISION, paid BOOLEAN, day DATE, at TIMESTAMPTZ)"
    )
    db.cursor().executemany("INSERT INTO trips VALUES (%s, %s, %s, %s, %s, %s)", ROWS)

for engine in ("connectorx", "adbc"):
    frame = polars.read_database_uri(QUERY, URL, engine=engine)
    assert frame.rows() == ROWS, (engine, frame)
    assert polars.read_database_uri(f"{QUERY} LIMIT 0", URL, engine=engine).is_empty(), engine
    assert "does not exist" in mistake(engine), (engine, mistake(engine))

# connectorx reads the parts over a pool of connections.
parts = polars.read_database_uri("SELECT * FROM trips", URL, partition_on="id", partition_num=2)
assert parts.sort("id").rows() == ROWS, parts

with adbc_driver_postgresql.dbapi.connect(URL) as db:
    options = {"parameters": [1, "Oslo"]}
    sql = "SELECT * FROM trips WHERE id = $1 AND city = $2"
    assert polars.read_database(sql, db, execute_options=options).rows() == ROWS[:1]

assert parts.write_database("trips", URL, engine="adbc", if_table_exists="append") == 2
assert polars.read_database_uri("SELECT count(*) FROM trips", URL).item() == 4
print("ok")
