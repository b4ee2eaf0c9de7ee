"""Arrow Flight SQL on a cluster: the rows of a stream in a part for each node that owns some.

Usage: endpoints.py HOST:PORT of one node. Exits with 0 when everything is as it should be.
"""

import sys

import adbc_driver_flightsql.dbapi as dbapi
import pyarrow.flight

URI = f"grpc://{sys.argv[1]}"
ROWS = 1_000
QUERY = b"SELECT * FROM apart WHERE id > 0 OR id = 0"


def field(number, data):
    """Of a message of Protocol Buffers, short enough that its length is one byte."""
    assert len(data) < 128
    return bytes([number << 3 | 2, len(data)]) + data


def flight_info(client, sql):
    name = b"type.googleapis.com/arrow.flight.protocol.sql.CommandStatementQuery"
    command = field(1, name) + field(2, field(1, sql))
    return client.get_flight_info(pyarrow.flight.FlightDescriptor.for_command(command))


def main():
    client = pyarrow.flight.connect(URI)
    with dbapi.connect(URI, autocommit=True) as conn, conn.cursor() as cur:
        cur.execute(
            "CREATE STREAM apart (id BIGINT NOT NULL, name TEXT) PARTITION BY (id) "
            "WITH (partitions = 8)"
        )
        cur.fetchall()
        cur.execute(f"INSERT INTO apart SELECT value, 'x' FROM generate_series(0, {ROWS - 1})")
        cur.fetchall()
        # The nodes share a new stream among them a moment after it was made.
        while len(flight_info(client, QUERY).endpoints) < 2:
            pass
        info = flight_info(client, QUERY)
        for place in (0, 1):
            found = []
            for endpoint in info.endpoints:
                owner = pyarrow.flight.connect(endpoint.locations[1])
                table = (client, owner)[place].do_get(endpoint.ticket).read_all()
                assert table.column_names == ["id", "name"], table.schema
                found += table.column("id").to_pylist()
            assert sorted(found) == list(range(ROWS)), (place, len(found))
        cur.execute(QUERY.decode())
        assert sorted(cur.fetch_arrow_table().column("id").to_pylist()) == list(range(ROWS))
    assert len(flight_info(client, b"SELECT count(*) FROM apart").endpoints) == 1
    print("ok")


main()
