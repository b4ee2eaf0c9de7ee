"""Nodes with a Kafka listener, a schema registry, and clients for both."""

import http.server
import io
import json
import subprocess
import threading
import time

import fastavro
from clients.reference_server import die_with_parent
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, Producer, TopicPartition
from federation import case
from federation.servers import Node, free_port, until, until_redundant

RAW = "key BYTEA, value BYTEA, headers STRUCT<key TEXT, value BYTEA>[], timestamp TIMESTAMPTZ"
QUIET = {"log_level": 0, "enable.metrics.push": False}


class Broker(Node):
    """A node that serves Kafka's protocol."""

    def __init__(self, *flags, **options):
        self.kafka = f"127.0.0.1:{free_port()}"
        super().__init__(f"--kafka-listen={self.kafka}", *flags, **options)


class Registry(http.server.ThreadingHTTPServer):
    """A schema registry that has the requests which a reader and a writer make."""

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            schema = self.server.schemas.get(self.path.split("?")[0])
            body = json.dumps(schema or {"error_code": 40403})
            self.send_response(200 if schema else 404)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body.encode())

        def do_POST(self):
            schema = json.loads(self.rfile.read(int(self.headers["Content-Length"])))["schema"]
            self.send_response(200)
            self.end_headers()
            self.wfile.write(b'{"id": %d}' % int.from_bytes(self.server.register("AVRO", schema)))

        def log_message(self, *_):
            pass

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Registry.Handler)
        self.schemas, self.url = {}, f"http://127.0.0.1:{self.server_port}"
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def register(self, kind, text, **referenced):
        """Registers a schema and those that it refers to. Returns the prefix of its values."""
        number = len(self.schemas) + 1
        references = [{"name": name, "subject": name, "version": 1} for name in referenced]
        schema = {"schemaType": kind, "schema": text, "references": references}
        self.schemas[f"/schemas/ids/{number}"] = schema
        for name, other in referenced.items():
            self.schemas[f"/subjects/{name}/versions/1"] = {"schema": other}
        return b"\0" + number.to_bytes(4)

    def encoder(self, **fields):
        """Registers a record's schema, and returns the function that encodes its values."""
        fields = [{"name": name, "type": kind} for name, kind in fields.items()]
        schema = {"type": "record", "name": "r", "fields": fields}
        prefix = self.register("AVRO", json.dumps(schema))

        def encode(**row):
            body = io.BytesIO()
            fastavro.schemaless_writer(body, schema, row)
            return prefix + body.getvalue()

        return encode


def produce(servers, topic, records, **settings):
    """Sends values, or dictionaries of arguments. Returns the offset or the error of each."""
    settings = {"bootstrap.servers": servers, "enable.idempotence": True, **settings}
    producer, results = Producer({**QUIET, "message.timeout.ms": 60_000, **settings}), []
    for record in records:
        producer.produce(
            topic,
            **(record if isinstance(record, dict) else {"value": record}),
            on_delivery=lambda error, sent: results.append(error or sent.offset()),
        )
    assert producer.flush(90) == 0
    return results


def consume(servers, topic, **settings):
    """Returns all records of a topic, ordered by partition and offset."""
    settings = {"bootstrap.servers": servers, "group.id": "test", **settings}
    consumer = Consumer(
        {**QUIET, "enable.partition.eof": True, "enable.auto.commit": False, **settings}
    )
    try:
        found = consumer.list_topics(topic, 30).topics[topic]
        assert found.error is None, found.error
        unread, records, deadline = set(found.partitions), [], time.monotonic() + 60
        consumer.assign([TopicPartition(topic, number, OFFSET_BEGINNING) for number in unread])
        while unread:
            assert time.monotonic() < deadline, f"partitions {unread} have no end"
            for record in consumer.consume(1000, 0.05):
                if record.error() is None:
                    records.append(record)
                else:
                    assert record.error().code() == KafkaError._PARTITION_EOF, record.error()
                    unread.discard(record.partition())
        return sorted(records, key=lambda record: (record.partition(), record.offset()))
    finally:
        consumer.close()


class Case(case.Case):
    def three_brokers(self, *flags):
        first = self.enterContext(Broker(*flags))
        nodes = [first, *(self.enterContext(Broker(*flags, seed=first)) for _ in range(2))]
        until_redundant(nodes)
        return nodes

    def settled(self, node):
        query = "SELECT count(*), (SELECT count(*) FROM system.moves) FROM system.nodes WHERE alive"
        self.becomes(node, query, [(3, 0)])

    def becomes(self, node, query, rows):
        """Waits for the effect of background work, such as a source or the audit log."""
        until(lambda: self.assertEqual(node.sql(query), rows))

    def spawn(self, words, **options):
        """Starts a process that ends with the test, or after two minutes."""
        options |= {"stdout": subprocess.PIPE, "preexec_fn": die_with_parent}
        process = self.enterContext(subprocess.Popen(words, **options))
        timer = threading.Timer(120, process.kill)
        timer.start()
        self.addCleanup(timer.cancel)
        self.addCleanup(process.kill)
        return process

    def background(self, step):
        """Repeats a step on a thread. Returns the function that stops it and raises its error."""
        stop, errors = threading.Event(), []

        def repeat():
            try:
                while not stop.is_set():
                    step()
            except BaseException as error:
                errors.append(error)

        def finish():
            stop.set()
            thread.join()
            if errors:
                raise errors.pop()

        thread = threading.Thread(target=repeat, daemon=True)
        thread.start()
        self.addCleanup(finish)
        return finish
