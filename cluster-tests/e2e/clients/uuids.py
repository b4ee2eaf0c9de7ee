"""UUIDs through the PostgreSQL protocol, HTTP, Flight SQL and files.

Usage: uuids.py PG HTTP CLIENT PROGRAM, with each address as HOST:PORT. Exits with 0 when everything
is as it should be.
"""

import asyncio
import json
import subprocess
import sys
import tempfile
import urllib.request
import uuid
from pathlib import Path

import adbc_driver_flightsql.dbapi as flight
import asyncpg
import psycopg
import pyarrow
import pyarrow.parquet

PG, HTTP, CLIENT, PROGRAM = sys.argv[1:5]
URI = f"postgresql://alluvium@{PG}/alluvium"
KEY = uuid.UUID("0f8fad5b-d9cb-469f-a165-70867728950e")
OTHER = uuid.UUID("a0000000-0000-4000-8000-00000000000b")
UPPER = KEY.hex.upper()
WAYS = ["arrow", "asyncpg", "binary", "copy binary", "copy text", "csv", "json", "parquet", "text"]


def post(path, body, content_type):
    headers = {"Content-Type": content_type}
    request = urllib.request.Request(f"http://{HTTP}{path}", json.dumps(body).encode(), headers)
    with urllib.request.urlopen(request) as response:
        return json.load(response)


def as_bytes(way):
    ids = pyarrow.array([[KEY.bytes, None]], pyarrow.list_(pyarrow.binary(16)))
    return pyarrow.table({"way": [way], "id": ids.flatten()[:1], "ids": ids})


def ingest():
    with tempfile.TemporaryDirectory() as directory:
        csv, parquet = Path(directory, "keys.csv"), Path(directory, "keys.parquet")
        csv.write_text(f'way,id,ids\ncsv,{UPPER},"{{{UPPER},NULL}}"\n')
        pyarrow.parquet.write_table(as_bytes("parquet"), parquet)
        env = {"ALLUVIUM_ADDR": CLIENT, "XDG_STATE_HOME": directory}
        subprocess.run([PROGRAM, "ingest", "keyed", csv, parquet], env=env, check=True)


def write(connection):
    connection.execute("INSERT INTO keyed VALUES ('text', %t, %t)", [UPPER, [KEY, None]])
    connection.execute("INSERT INTO keyed VALUES ('binary', %b, %b)", [KEY, [KEY, None]])
    with connection.cursor().copy("COPY keyed FROM STDIN") as copy:
        copy.write(f"copy text\t{UPPER}\t{{{UPPER},NULL}}\n")
    with connection.cursor().copy("COPY keyed FROM STDIN (FORMAT binary)") as copy:
        copy.set_types(["text", "uuid", "uuid[]"])
        copy.write_row(["copy binary", KEY, [KEY, None]])
    event = {"way": "json", "id": UPPER, "ids": [UPPER, None]}
    post("/v1/streams/keyed/events", event, "application/x-ndjson")
    with flight.connect(f"grpc://{CLIENT}", autocommit=True) as client, client.cursor() as cursor:
        cursor.adbc_ingest("keyed", as_bytes("arrow"), mode="append")


async def with_asyncpg():
    """asyncpg sends and reads only the types that the node describes."""
    connection = await asyncpg.connect(URI)
    await connection.execute("INSERT INTO keyed VALUES ('asyncpg', $1, $2)", KEY, [KEY, None])
    for condition, value in [
        ("id = $1", KEY),
        ("id = $1::uuid", KEY),
        ("id = ANY ($1)", [OTHER, KEY]),
        ("id = ANY ($1::uuid[])", [OTHER, KEY]),
    ]:
        row = await connection.fetchrow(f"SELECT id, ids FROM keyed WHERE {condition}", value)
        assert tuple(row) == (KEY, [KEY, None]), (condition, row)
    await connection.close()


def read(connection):
    for binary in (False, True):
        cursor = connection.cursor(binary=binary)
        cursor.execute("SELECT way, id, ids FROM keyed WHERE id = %s ORDER BY way", [KEY])
        assert cursor.fetchall() == [(way, KEY, [KEY, None]) for way in WAYS]
        for key, expected in [(KEY, [(KEY, len(WAYS))]), (OTHER, []), (UPPER, [(KEY, len(WAYS))])]:
            cursor.execute("SELECT id, events FROM per_key WHERE id = %s", [key], prepare=True)
            assert cursor.fetchall() == expected, key
        cursor.execute("SELECT gen_random_uuid(), id::text, %s FROM keyed LIMIT 1", [OTHER])
        random, text, other = cursor.fetchone()
        assert (random.version, text, other) == (4, str(KEY), OTHER)
    try:
        connection.execute("SELECT 1 FROM keyed WHERE id = %s", ["x"])
        raise AssertionError("a malformed UUID was compared")
    except psycopg.DataError as error:
        assert "invalid input syntax for type uuid" in str(error), error


def main():
    with psycopg.connect(URI, autocommit=True) as connection:
        connection.execute(
            "CREATE STREAM keyed (way TEXT, id UUID, ids UUID[]) PARTITION BY (id) "
            "WITH (partitions = 6)"
        )
        connection.execute(
            "CREATE MATERIALIZED VIEW per_key AS SELECT id, count(*) AS events FROM keyed "
            "GROUP BY id"
        )
        write(connection)
        ingest()
        asyncio.run(with_asyncpg())
        read(connection)
    print("ok")


main()
