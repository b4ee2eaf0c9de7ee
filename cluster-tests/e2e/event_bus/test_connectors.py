"""Kafka sources and sinks, against librdkafka's mock cluster and against a node's own listener."""

import base64
import itertools
import json
import shutil
import subprocess
import time
import unittest
from datetime import date, datetime
from decimal import Decimal

from confluent_kafka import Producer
from federation.servers import Node, once_available, until

from .case import QUIET, RAW, Broker, Case, Registry, consume, produce

ALLOW = "--connect-allow=127.0.0.1"


class Connectors:
    """The tests for either kind of broker."""

    killed_sink = "(delivery 'exactly_once')"

    @classmethod
    def setUpClass(cls):
        cls.servers, cls.registry = cls.brokers(), cls.enterClassContext(Registry())
        cls.server = f"""CREATE SERVER bus FOREIGN DATA WRAPPER kafka
            OPTIONS (brokers '{cls.servers}', schema_registry '{cls.registry.url}')"""
        cls.node = cls.enterClassContext(Node(ALLOW))
        cls.node.sql(cls.server)

    def source(self, topic, records, rest=""):
        """Copies a topic, whose first records these are, into the stream of the same name."""
        records = [it if isinstance(it, dict) else {"value": it} for it in records]
        produce(self.servers, topic, [{**record, "partition": 0} for record in records])
        self.node.sql(f"CREATE SOURCE {topic} FROM SERVER bus TOPIC '{topic}' INTO {topic} {rest}")

    def compacted(self, topic):
        last = {record.key(): record.value() for record in consume(self.servers, topic)}
        return sorted(tuple(json.loads(value).values()) for value in last.values() if value)

    def test_raw_records_from_the_end(self):
        self.source("bytes", [b"old"], "(start 'latest')")
        produce(self.servers, "bytes", [{"key": b"k", "value": b"\0", "headers": [("h", b"1")]}])
        self.becomes(
            self.node, "SELECT key, value, headers[1]['key'] FROM bytes", [(b"k", b"\0", "h")]
        )
        self.node.sql("DROP SOURCE bytes")
        producers = "SELECT count(*) FROM system.producers WHERE stream = 'bytes'"
        self.assertEqual(self.node.sql(f"{producers} AND producer LIKE 'source%'"), [(0,)])

    def test_a_bad_record_stops_the_source_or_becomes_a_dead_letter(self):
        self.node.sql("CREATE STREAM typed (n BIGINT, note TEXT)")
        old, new = self.registry.encoder(n="int"), self.registry.encoder(n="long", note="string")
        values = [
            b'{"n": 0}',
            b'{"n": 1',
            old(n=2),
            b'{"n": "x"}',
            new(n=4, note="é"),
            old(n=5)[:5],
        ]
        self.source("typed", [*values, b"\xff", b'{"n": 7} {"n": 8}', old(n=8)])
        self.fails_with(self.node, "source", "typed", "dead-letter table")
        self.node.sql("ALTER STREAM typed SET (dead_letters = 'rejects')")
        self.becomes(self.node, "TABLE typed", [(0, None), (2, None), (4, "é"), (8, None)])
        rejects = self.node.sql("SELECT position FROM rejects ORDER BY 1")
        self.assertEqual(rejects, [(1,), (3,), (5,), (6,), (7,)])

    def test_debezium_changes_a_table(self):
        self.node.sql("""CREATE TABLE items (id INT PRIMARY KEY, price NUMERIC(9, 2), day DATE,
            at TIMESTAMP, photo BYTEA)""")
        decimal = {"name": "org.apache.kafka.connect.data.Decimal", "parameters": {"scale": "2"}}
        fields = [{"field": "price", **decimal}]
        fields += [{"field": "at", "name": "io.debezium.time.MicroTimestamp"}]
        price = base64.b64encode((-150).to_bytes(2, signed=True)).decode()
        after = {"id": 1, "price": price, "day": 19000, "at": 1_000_000, "photo": "AAE="}
        schema = {"fields": [{"field": "after", "fields": fields}]}
        events = [
            {"op": "r", "after": {"id": 1}},
            {"op": "c", "after": {"id": 2}},
            {"schema": schema, "payload": {"op": "u", "before": None, "after": after}},
            {"op": "d", "before": {"id": 2, "price": ""}, "after": None},
        ]
        row = {"type": "record", "name": "row", "fields": [{"name": "id", "type": "int"}]}
        avro = self.registry.encoder(before=["null", row], after=["null", "row"], op="string")
        records = [*map(json.dumps, events), {"key": '{"id": 2}'}]
        records += [avro(before=None, after={"id": 3}, op="c")]
        self.source("items", records, "(format 'debezium')")
        first = (1, Decimal("-1.50"), date(2022, 1, 8), datetime(1970, 1, 1, 0, 0, 1), b"\0\1")
        self.becomes(self.node, "TABLE items ORDER BY id", [first, (3, None, None, None, None)])

    def test_a_sink_catches_up_with_what_changed_while_it_was_paused(self):
        produce(self.servers, "ranking", [{"key": b"another's", "value": b'{"k": -1}'}])
        self.node.sql("""CREATE TABLE scores (k INT PRIMARY KEY, n INT);
            INSERT INTO scores VALUES (1, 10), (2, 20), (3, 30);
            COMMIT;
            CREATE MATERIALIZED VIEW best AS SELECT k, n FROM scores WHERE n > 5;
            CREATE SINK ranking FROM best INTO SERVER bus TOPIC 'ranking' (key 'k')""")

        def has(*rows):
            until(lambda: self.assertEqual(self.compacted("ranking"), [(-1,), *rows]))

        has((1, 10), (2, 20), (3, 30))
        self.node.sql("UPDATE scores SET n = 11 WHERE k = 1")
        has((1, 11), (2, 20), (3, 30))
        self.node.sql("PAUSE SINK ranking")
        # The state is `paused` at once, but the task ends only at the node's next check.
        time.sleep(0.5)
        self.node.sql("UPDATE scores SET n = 0 WHERE k = 2; COMMIT; RESUME SINK ranking")
        has((1, 11), (3, 30))
        self.assertEqual(len(consume(self.servers, "ranking")), 6, "unchanged rows are not resent")

    def test_each_record_arrives_once_while_nodes_are_killed(self):
        nodes, counter = self.three_nodes(ALLOW), itertools.count(1)
        self.topic("numbers"), self.topic("sums")
        nodes[0].sql(f"""{self.server};
            CREATE STREAM numbers (n BIGINT) PARTITION BY (n) WITH (partitions = 4);
            CREATE MATERIALIZED VIEW sums AS
                SELECT n % 5 AS k, count(*) AS c FROM numbers GROUP BY 1;
            CREATE SOURCE numbers FROM SERVER bus TOPIC 'numbers' INTO numbers;
            CREATE SINK sums FROM sums INTO SERVER bus TOPIC 'sums' {self.killed_sink}""")
        # The mock cluster returns one batch for each fetch, so small batches outrun a source.
        settings = {"enable.idempotence": True, "linger.ms": 200}
        producer = Producer({**QUIET, "bootstrap.servers": self.servers, **settings})

        def send():
            for n in itertools.islice(counter, 5):
                producer.produce("numbers", json.dumps({"n": n}), key=str(n))
            time.sleep(0.005)

        stop, count = self.background(send), "SELECT count(*) FROM numbers"
        for kind, name in [("source", "numbers"), ("sink", "sums")] * 2:
            runner = self.runner(nodes, kind, name)
            before = once_available(lambda node=runner: node.sql(count))
            until(lambda node=runner, before=before: before < node.sql(count))
            runner.kill()
            runner.start()
        stop()
        self.assertEqual(producer.flush(60), 0)
        last = next(counter) - 1
        query = "SELECT count(*), count(DISTINCT n), max(n) FROM numbers"
        self.becomes(nodes[0], query, [(last, last, last)])
        sums = nodes[0].sql("TABLE sums ORDER BY k")
        until(lambda: self.assertEqual(self.compacted("sums"), sums))
        if "exactly_once" in self.killed_sink:
            rows = [json.loads(record.value()) for record in consume(self.servers, "sums")]
            for key in range(5):
                counts = [row["c"] for row in rows if row["k"] == key]
                self.assertEqual(counts, sorted(set(counts)))


class Mock(Connectors, Case):
    # The mock cluster neither fences a killed producer nor aborts its transaction.
    killed_sink = "(delivery 'at_least_once')"

    @classmethod
    def brokers(cls):
        cls.mock = Producer({**QUIET, "test.mock.num.brokers": 3})
        brokers = cls.mock.list_topics(timeout=30).brokers.values()
        return ",".join(f"{broker.host}:{broker.port}" for broker in brokers)

    def topic(self, name):
        self.mock.list_topics(name, 30)

    @unittest.skipUnless(shutil.which("kcat"), "only kcat sends such a header")
    def test_an_odd_header_or_time_does_not_stop_a_source(self):
        words = ["kcat", "-P", "-b", self.servers, "-t", "odd", "-p0", "-H", b"r\xe9gion=north"]
        subprocess.run(words, input=b"v", check=True, timeout=60)
        self.source("odd", [{"value": b"v", "timestamp": 17 * 10**17}])
        query = "SELECT headers[1]['key'], timestamp IS NULL FROM odd ORDER BY _offset"
        self.becomes(self.node, query, [("r\ufffdgion", False), (None, True)])

    def test_a_row_beyond_the_size_of_a_batch_is_a_dead_letter(self):
        self.node.sql("CREATE STREAM huge (t TEXT) WITH (dead_letters = 'too_large')")
        record = {"value": json.dumps({"t": "x" * 9_000_000}), "partition": 0}
        settings = {"message.max.bytes": 10_000_000, "compression.type": "lz4"}
        produce(self.servers, "huge", [record], **settings)
        self.source("huge", ['{"t": "next"}'])
        self.becomes(self.node, "TABLE huge", [("next",)])
        self.becomes(self.node, "SELECT position FROM too_large", [(0,)])

    def test_every_broker_must_be_allowed(self):
        first = self.servers.split(",")[0]
        self.topic("guarded")
        node = self.enterContext(Node(f"--connect-allow={first}"))
        node.sql(f"CREATE SERVER bus FOREIGN DATA WRAPPER kafka OPTIONS (brokers '{first}')")
        statement = "CREATE SOURCE s FROM SERVER bus TOPIC 'guarded' INTO s"
        self.assertIn("add it to --connect-allow", node.error(statement))


class Listener(Connectors, Case):
    @classmethod
    def brokers(cls):
        cls.broker = cls.enterClassContext(Broker())
        return cls.broker.kafka

    def topic(self, name, partitions=3):
        self.broker.sql(f"CREATE STREAM {name} ({RAW}) WITH (partitions = {partitions})")

    def test_new_partitions_are_noticed(self):
        self.topic("growing", 1)
        self.node.sql("CREATE SOURCE growing FROM SERVER bus TOPIC 'growing' INTO growing")
        until(lambda: self.node.status("source", "growing")[0] == "running")
        # A stream cannot gain partitions, but one that is still empty can be replaced.
        self.broker.sql("DROP STREAM growing")
        self.topic("growing", 3)
        produce(self.servers, "growing", [{"value": b"new", "partition": 2}])
        self.becomes(self.node, "SELECT value FROM growing", [(b"new",)])

    def test_a_topic_that_was_created_again_is_noticed(self):
        self.source("feed", [b"old"])
        self.becomes(self.node, "SELECT count(*) FROM feed", [(1,)])
        self.node.sql("PAUSE SOURCE feed")
        self.broker.sql("DROP STREAM feed")
        produce(self.servers, "feed", [b"new"] * 3)
        self.node.sql("RESUME SOURCE feed")
        self.fails_with(self.node, "source", "feed", "belong to other records")
        self.assertEqual(self.node.sql("SELECT count(*) FROM feed"), [(1,)])

    def test_a_record_that_refuses_its_batch_is_found(self):
        self.node.sql("""CREATE STREAM grown (n INT, t TEXT GENERATED ALWAYS AS (repeat('x', n))
            STORED) WITH (dead_letters = 'overgrown')""")
        self.source("grown", [json.dumps({"n": n}) for n in (1, 34_000_000, 2)])
        self.becomes(self.node, "SELECT t FROM grown ORDER BY n", [("x",), ("xx",)])
        self.becomes(self.node, "SELECT position FROM overgrown", [(1,)])

    def test_a_sink_leaves_out_only_the_rows_that_the_topic_refuses(self):
        self.topic("docs", 1)
        self.broker.sql("ALTER STREAM docs SET (topic_settings = 'max.message.bytes=1500000')")
        # The large row would fit if the property did not turn compression off.
        self.node.sql(f"""CREATE SERVER plain FOREIGN DATA WRAPPER kafka
                OPTIONS (brokers '{self.servers}', properties 'compression.type=none');
            CREATE TABLE docs (id INT PRIMARY KEY, body TEXT);
            INSERT INTO docs VALUES (1, repeat('x', 1200000)), (2, repeat('x', 1600000)), (3, '');
            COMMIT;
            CREATE SINK docs FROM docs INTO SERVER plain TOPIC 'docs'""")
        self.fails_with(self.node, "sink", "docs", '{"id":2}')
        self.assertEqual([row[0] for row in self.compacted("docs")], [1, 3])
        self.node.sql("UPDATE docs SET body = '' WHERE id = 2")
        until(lambda: self.node.status("sink", "docs")[0] == "running")
        self.assertEqual([row[0] for row in self.compacted("docs")], [1, 2, 3])

    def test_mistakes_are_refused_at_creation(self):
        self.topic("known")
        self.node.sql("CREATE STREAM plain (n BIGINT)")
        source = "CREATE SOURCE s FROM SERVER bus TOPIC"
        for statement, reason in [
            (f"{source} 'missing' INTO s", "does not exist"),
            (f"{source} 'a b' INTO s", "name of a topic"),
            (f"{source} 'known' INTO s (format 'json')", "columns of the values"),
            (f"{source} 'known' INTO plain (format 'debezium')", "PRIMARY KEY"),
            (f"{source} 'known' INTO s (start '3:0')", "no partition 3"),
            ("CREATE SINK s FROM plain INTO SERVER bus TOPIC 'known'", "materialized view"),
            ("CREATE FOREIGN TABLE t SERVER bus", "CREATE SOURCE"),
            ("ALTER SERVER bus OPTIONS (password 'plain')", "CREATE SECRET"),
            ("ALTER SERVER bus OPTIONS (brokers 'host')", "HOST:PORT"),
            ("ALTER SERVER bus OPTIONS (properties 'acks=0')", "cannot set acks"),
            ("ALTER SERVER bus OPTIONS (properties 'linger.ms=x')", "linger.ms is invalid"),
        ]:
            self.assertIn(reason, self.node.error(statement))
