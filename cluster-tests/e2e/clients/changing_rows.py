"""A table is written through each protocol, while a subscription follows it.

Usage: changing_rows.py POSTGRES HTTP GRPC BINARY. Exits with 0 when everything is as it should be.
"""

import contextlib
import json
import subprocess
import sys
import tempfile
import urllib.request

import psycopg

POSTGRES, HTTP, GRPC, BINARY = sys.argv[1:]


def connect():
    return psycopg.connect(f"postgresql://alluvium@{POSTGRES}/alluvium", autocommit=True)


def post(*rows):
    body = "\n".join(map(json.dumps, rows)).encode()
    with urllib.request.urlopen(f"http://{HTTP}/v1/streams/scores/events", body) as response:
        return response.read()


def ingest(text):
    with tempfile.NamedTemporaryFile("w", suffix=".csv") as file:
        file.write(text)
        file.flush()
        subprocess.run([BINARY, "ingest", "--addr", GRPC, "scores", file.name], check=True)


def copy(columns, row):
    with writer.cursor().copy(f"COPY scores {columns} FROM STDIN") as rows:
        rows.write_row(row)


def expect(**scores):
    """Checks the table, and waits until the subscriber has the two best."""
    assert dict(writer.execute("SELECT * FROM scores").fetchall()) == scores
    best = dict(sorted(scores.items(), key=lambda item: -item[1])[:2])
    while mirror != best:
        change, player, score, _ = next(changes)
        if change == "upsert":
            mirror[player] = score
        else:
            mirror.pop(player, None)


writer, subscriber, mirror = connect(), connect(), {}
writer.execute("CREATE TABLE scores (player TEXT PRIMARY KEY, score BIGINT) WITH (partitions = 3)")
writer.execute("INSERT INTO scores VALUES (%s, %s), (%s, %s)", ["ann", 1, "bob", 2])
writer.execute("CREATE MATERIALIZED VIEW best AS SELECT * FROM scores ORDER BY score DESC LIMIT 2")
changes = subscriber.cursor().stream("SUBSCRIBE TO best FROM SNAPSHOT")
expect(ann=1, bob=2)

update = "UPDATE scores SET score = score + %s WHERE player = %s RETURNING score"
assert writer.execute(update, [4, "ann"], prepare=True).fetchall() == [(5,)]
upsert = "INSERT INTO scores VALUES (%s, %s) ON CONFLICT (player) DO UPDATE SET score = %s"
writer.cursor().executemany(upsert, [("cy", 3, 0), ("cy", 3, 4)])
expect(ann=5, bob=2, cy=4)
try:
    writer.execute("INSERT INTO scores VALUES ('cy', 0)")
    raise AssertionError("a second row with the same key was accepted")
except psycopg.errors.UniqueViolation:
    assert writer.execute("DELETE FROM scores WHERE player = %s", ["cy"]).rowcount == 1
expect(ann=5, bob=2)

post( {"player": "bob", "score": 7}, {"player": "ann", "_deleted": True})
expect(bob=7)
ingest("player,score\nann,1\nann,8\n")
expect(ann=8, bob=7)
ingest("player,score,_deleted\nbob,,true\ndan,2,\n")
expect(ann=8, dan=2)
copy("", ["dan", 9])
copy("(player, _deleted)", ["ann", True])
expect(dan=9)

subscriber.cancel()

with connect() as reader, reader.transaction(), reader.cursor("changes") as cursor:
    cursor.execute("SUBSCRIBE TO scores FROM SNAPSHOT")
    assert cursor.fetchone()[:3] == ("upsert", "dan", 9)

with connect() as reader, contextlib.suppress(psycopg.errors.QueryCanceled):
    with reader.cursor().copy("COPY (SUBSCRIBE TO scores FROM SNAPSHOT) TO STDOUT") as rows:
        assert rows.read_row()[:3] == ("upsert", "dan", "9")
        writer.execute("DELETE FROM scores")
        assert rows.read_row()[:3] == ("remove", "dan", "9")
        reader.cancel()
        list(rows)
