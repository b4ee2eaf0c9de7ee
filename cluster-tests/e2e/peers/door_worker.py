"""A client of other makers that asks a node, driven over stdin and stdout: a JSON line in, one out.

door_worker.py flight|pyarrow|postgres HOST:PORT

{"sql": …}    not with pyarrow: how long it takes until the whole answer is here, and its rows
{"read": …}   not with postgres: how long, with the rows of a long answer counted and forgotten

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
        self.cursor.execute(sql)
        return self.cursor.fetch_record_batch()


class PyArrow:
    """Arrow's own client of Flight, which knows no SQL: its command is written by hand."""

    def __init__(self):
        import pyarrow.flight

        self.name = f"pyarrow {pyarrow.__version__}"
        self.describe = pyarrow.flight.FlightDescriptor.for_command
        self.client = pyarrow.flight.connect(f"grpc://{ADDRESS}")

    def read(self, sql):
        name = b"type.googleapis.com/arrow.flight.protocol.sql.CommandStatementQuery"
        command = field(1, name) + field(2, field(1, sql.encode()))
        for endpoint in self.client.get_flight_info(self.describe(command)).endpoints:
            yield from self.client.do_get(endpoint.ticket).to_reader()


def field(number, data):
    """Of a message of Protocol Buffers, short enough that its length is one byte."""
    assert len(data) < 128
    return bytes([number << 3 | 2, len(data)]) + data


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
        rows = size = 0
        for batch in door.read(request["read"]):
            rows += batch.num_rows
            size += batch.nbytes
        return {"rows": rows, "bytes": size, "seconds": time.perf_counter() - begun}
    rows = door.ask(request["sql"])
    seconds = time.perf_counter() - begun
    return {"seconds": seconds, "rows": rows()}


def plain(value):
    return float(value) if isinstance(value, decimal.Decimal) else str(value)


def main():
    door = {"flight": Flight, "pyarrow": PyArrow, "postgres": Postgres}[DOOR]()
    print(json.dumps({"ready": door.name}), flush=True)
    for line in sys.stdin:
        try:
            said = answer(door, json.loads(line))
        except Exception as error:  # whatever a client raises is an answer for the table
            said = {"error": f"{type(error).__name__}: {error}"[:300]}
        print(json.dumps(said, default=plain), flush=True)
    os._exit(0)


main()
