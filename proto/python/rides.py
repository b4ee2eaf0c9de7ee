"""Alluvium from Python, by code that gRPC generates from the protos: appends once, and asks.

    pip install grpcio-tools pyarrow
    python proto/python/rides.py 127.0.0.1:7400

Run it twice: the second time it appends nothing, because the node knows how far its producer was.
"""

import json
import pathlib
import sys

import grpc
import pyarrow

# gRPC compiles protos that it finds where Python looks for modules.
sys.path.append(str(pathlib.Path(__file__).resolve().parents[1]))
ingest_messages, ingest_services = grpc.protos_and_services("alluvium/v1/ingest.proto")
query_messages, query_services = grpc.protos_and_services("alluvium/v1/query.proto")

BATCHES = [
    [{"city": "Oslo", "km": 12}, {"city": "Bergen", "km": 7}],
    [{"city": "Oslo", "km": 30}],
]


def query(channel, sql):
    """The rows of one statement as a table; None where it has none."""
    schema, batches = None, []
    for response in query_services.QueryStub(channel).Query(query_messages.QueryRequest(sql=sql)):
        if response.HasField("schema"):
            schema = pyarrow.ipc.open_stream(response.schema).schema
        elif response.HasField("batch"):
            batches.extend(pyarrow.ipc.open_stream(response.batch))
    return pyarrow.Table.from_batches(batches, schema) if schema else None


def append(channel, producer, stream, batches):
    """Appends those batches that the producer has not appended yet; how many events they held."""
    ingest = ingest_services.IngestStub(channel)
    opened = ingest.OpenProducer(ingest_messages.OpenProducerRequest(name=producer, stream=stream))
    events = 0
    for sequence in range(opened.next_sequence, len(batches)):
        stamp = ingest_messages.ProducerStamp(
            producer_id=opened.producer_id, epoch=opened.epoch, sequence=sequence
        )
        rows = "\n".join(map(json.dumps, batches[sequence])).encode()
        request = ingest_messages.AppendRequest(stream=stream, producer=stamp, json=rows)
        events += ingest.Append(request).event_count
    return events


def main(address):
    with grpc.insecure_channel(address) as channel:
        query(channel, "CREATE STREAM IF NOT EXISTS rides (city TEXT NOT NULL, km BIGINT)")
        print(append(channel, "example", "rides", BATCHES), "events appended")
        sql = "SELECT city, sum(km) AS km FROM rides GROUP BY city ORDER BY city"
        for row in query(channel, sql).to_pylist():
            print(row["city"], row["km"])


if __name__ == "__main__":
    main(sys.argv[1] if len(sys.argv) > 1 else "127.0.0.1:7400")
