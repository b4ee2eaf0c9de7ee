"""A client of other makers that asks a node, driven over stdin and stdout: a JSON line in, one out.

door_worker.py flight|postgres HOST:PORT

{"sql": …}    how long it takes until the whole answer is here, and its rows
{"read": …}   only with flight: how long, with the rows of a long answer counted and forgotten

Turning an answer into JSON is outside the clock.
"""
import decimal
import json
import os
import sys
import time

DOOR, ADDRESS = sys.argv[1:3]


class Flight:
    """The published ADBC driver."""

    def __init__(self):
        import adbc_driver_flightsql
        import adbc_driver_flightsql.dbapi as dbapi

        self.name = f"ADBC {adbc_driver_flightsql.__version__}"
        self.cursor = dbapi.connect(f"grpc://{ADDRESS}", autocommit=True).cursor()

    def ask(self, sql):
        self.cursor.execute(sql)
        table = self.cursor.fetch_arrow_table()
        return lambda: list(zip(*(column.to_pylist() for column in table.columns)))

    def read(self, sql):
        rows = size = 0
        self.cursor.execute(sql)
        for batch in self.cursor.fetch_record_batch():
            rows += batch.num_rows
            size += batch.nbytes
        return {"rows": rows, "bytes": size}


class Postgres:
    """psycopg, with answers as text."""

    def __init__(self):
        import psycopg

        self.name = f"psycopg {psycopg.__version__}"
        host, port = ADDRESS.rsplit(":", 1)
        connection = psycopg.connect(host=host, port=port, user="peer", dbname="postgres", autocommit=True)
        self.cursor = connection.cursor()

    def ask(self, sql):
        self.cursor.execute(sql)
        return self.cursor.fetchall


def answer(door, request):
    begun = time.perf_counter()
    if "read" in request:
        said = door.read(request["read"])
        return said | {"seconds": time.perf_counter() - begun}
    rows = door.ask(request["sql"])
    seconds = time.perf_counter() - begun
    return {"seconds": seconds, "rows": rows()}


def plain(value):
    return float(value) if isinstance(value, decimal.Decimal) else str(value)


def main():
    door = Flight() if DOOR == "flight" else Postgres()
    print(json.dumps({"ready": door.name}), flush=True)
    for line in sys.stdin:
        try:
            said = answer(door, json.loads(line))
        except Exception as error:  # whatever a client raises is an answer for the table
            said = {"error": f"{type(error).__name__}: {error}"[:300]}
        print(json.dumps(said, default=plain), flush=True)
    os._exit(0)


main()
