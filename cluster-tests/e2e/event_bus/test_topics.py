"""The names, settings and formats of topics, and the administration of topics and groups."""

import json
import socket
import struct
from unittest import mock

import kafka
import zstandard
from confluent_kafka import Consumer, KafkaError, KafkaException, TopicPartition
from confluent_kafka import ConsumerGroupState as State
from confluent_kafka.admin import (
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
    NewTopic,
)
from federation.servers import until

from .case import QUIET, Broker, Case, Registry, consume, produce

ONE = struct.pack(">i", 1)


def text(value):
    return struct.pack(">h", len(value)) + value.encode()


def call(connection, key, version, body):
    """Sends a request that the clients of these tests lack, and returns the response's body."""
    frame = struct.pack(">hhih", key, version, 1, -1) + body
    connection.sendall(struct.pack(">i", len(frame)) + frame)
    with connection.makefile("rb") as response:
        return response.read(int.from_bytes(response.read(4)))[4:]


def result(futures):
    [future] = futures.values()
    return future.result(60)


class Topics(Case):
    @classmethod
    def setUpClass(cls):
        cls.registry = cls.enterClassContext(Registry())
        flags = [f"--kafka-schema-registry={cls.registry.url}", "--connect-allow=127.0.0.1"]
        cls.node = cls.enterClassContext(Broker(*flags))
        cls.servers = cls.node.kafka
        cls.admin = AdminClient({**QUIET, "bootstrap.servers": cls.servers})

    def create(self, topic, config=None):
        result(self.admin.create_topics([NewTopic(topic, 1, config=config or {})]))

    def values(self, topic):
        return [record.value().decode() for record in consume(self.servers, topic)]

    def call(self, *request):
        with socket.create_connection(self.servers.split(":"), 60) as connection:
            return call(connection, *request)

    def test_each_name_is_a_topic_of_its_own(self):
        names = ["crm.leads", "CRM-Leads", "crm_leads", "x" * 249, "x" * 248]
        for name in names:
            self.assertEqual(produce(self.servers, name, [name]), [0])
        self.node.sql("CREATE SCHEMA crm; CREATE STREAM crm.leads (n INT)")
        self.node.sql("ALTER STREAM crm_leads RENAME TO renamed")
        result(self.admin.delete_topics([names.pop(1)]))
        self.assertEqual([self.values(name) for name in names], [[name] for name in names])
        listed = set(self.admin.list_topics(timeout=30).topics)
        self.assertEqual(listed & {*names, "CRM-Leads", "renamed"}, set(names))
        self.assertIn("topic = 'crm.leads'", self.node.sql("SHOW CREATE STREAM renamed")[0][0])
        taken = self.node.error("CREATE STREAM other (n INT) WITH (topic = 'crm.leads')")
        self.assertIn('topic "crm.leads" exists', taken)

    def test_a_topic_that_was_created_again_stays_with_its_new_stream(self):
        self.create("a.gain")
        result(self.admin.delete_topics(["a.gain"]))
        self.node.sql("CREATE STREAM successor (value BYTEA) WITH (topic = 'a.gain')")
        self.node.sql("UNDROP STREAM a_gain")
        query = "SELECT name FROM system.streams WHERE topic = 'a.gain'"
        self.assertEqual(self.node.sql(query), [("successor",)])

    def test_a_topic_of_cluster_version_10_stays_reachable(self):
        node = self.enterContext(Broker("--hold-cluster-version=10"))
        self.assertEqual(produce(node.kafka, "Old.v1", [b"a"]), [0])
        node.kill()
        node.flags.remove("--hold-cluster-version=10")
        node.start()
        self.assertEqual(produce(node.kafka, "Old.v1", [b"b"]), [1])
        until(lambda: node.sql("ALTER STREAM old_v1 SET (topic = 'Old.v1')"))
        self.assertEqual(produce(node.kafka, "Old.v1", [b"c"]), [2])
        self.assertEqual(produce(node.kafka, "old-v1", [b"d"]), [0])

    def test_a_raw_topic_stays_raw(self):
        produce(self.servers, "clicks", ["before"])
        self.node.sql("ALTER STREAM clicks ADD COLUMN note TEXT DEFAULT 'none'")
        produce(self.servers, "clicks", ["after"])
        self.assertEqual(self.values("clicks"), ["before", "after"])
        self.assertIn("topic_format", self.node.error("ALTER STREAM clicks RENAME key TO k"))

    def test_a_setting_is_applied_or_refused(self):
        for name in ["retention.bytes", "retention.mss", "message.timestamp.type"]:
            self.assertRaisesRegex(KafkaException, "INVALID_CONFIG", self.create, "no", {name: "1"})
        self.create("small", {"max.message.bytes": "500"})
        change = ConfigEntry("retention.ms", "3600000", incremental_operation=AlterConfigOpType.SET)
        resource = ConfigResource("topic", "small", incremental_configs=[change])
        result(self.admin.incremental_alter_configs([resource]))
        settings = result(self.admin.describe_configs([ConfigResource("topic", "small")]))
        self.assertEqual(settings["retention.ms"].value, "3600000")
        [error] = produce(self.servers, "small", [b"x" * 500])
        self.assertEqual(error.code(), KafkaError.MSG_SIZE_TOO_LARGE)

    def test_a_producer_that_the_partition_does_not_know_goes_on(self):
        self.create("daily")
        producer = kafka.KafkaProducer(bootstrap_servers=self.servers, enable_idempotence=True)
        self.addCleanup(producer.close)
        producer.send("daily", b"first").get(60)
        result(self.admin.delete_topics(["daily"]))
        self.create("daily")
        self.assertEqual([producer.send("daily", b"n").get(60).offset for _ in "ab"], [0, 1])

    def test_zstd_with_the_window_of_its_highest_level(self):
        def encode(data):
            parameters = zstandard.ZstdCompressionParameters(window_log=27)
            stream = zstandard.ZstdCompressor(compression_params=parameters).compressobj()
            return stream.compress(data) + stream.flush()

        producer = kafka.KafkaProducer(bootstrap_servers=self.servers, compression_type="zstd")
        self.addCleanup(producer.close)
        with mock.patch("kafka.record.default_records.zstd_encode", encode):
            producer.send("packed", b"x" * 2000).get(60)
        self.assertEqual(self.values("packed"), ["x" * 2000])

    def test_a_time_in_nanoseconds_is_refused(self):
        [error] = produce(self.servers, "ticks", [{"value": b"v", "timestamp": 17 * 10**17}])
        self.assertEqual(error.code(), KafkaError.INVALID_TIMESTAMP)

    def test_schemas_with_references_fill_a_typed_stream(self):
        self.node.sql("""CREATE STREAM points (_kafka_key INT, at STRUCT<x DOUBLE PRECISION>,
            n INT DEFAULT 5) WITH (unknown_fields = 'add')""")
        point = {"type": "record", "name": "P", "fields": [{"name": "x", "type": "double"}]}
        fields = [{"name": "at", "type": "P"}, {"name": "more", "type": "int"}]
        row = {"type": "record", "name": "R", "fields": fields}
        avro = self.registry.register("AVRO", json.dumps(row), P=json.dumps(point))
        protobuf = self.registry.register(
            "PROTOBUF",
            "syntax = 'proto3'; import 'p'; message R { P at = 1; int32 more = 2; }",
            p="syntax = 'proto3'; message P { double x = 1; }",
        )
        nan = struct.pack("<d", float("nan"))
        values = [avro + nan + b"\2", protobuf + b"\0\x0a\x09\x09" + nan + b"\x10\1"]
        records = [{"key": "7", "value": value} for value in values]
        self.assertEqual(produce(self.servers, "points", records), [0, 1])
        expected = {"_kafka_key": 7, "at": {"x": "NaN"}, "n": 5, "more": 1}
        self.assertEqual(list(map(json.loads, self.values("points"))), [expected] * 2)

    def test_a_static_member_is_fenced_and_its_group_is_administered(self):
        self.create("job.s")
        settings = {**QUIET, "bootstrap.servers": self.servers, "group.id": "crew"}

        def described():
            return result(self.admin.describe_consumer_groups(["crew"]))

        def listed(state):
            return [
                it.group_id for it in self.admin.list_consumer_groups(states={state}).result().valid
            ]

        def delete_offset():
            return self.call(47, 0, text("crew") + ONE + text("job.s") + ONE + bytes(4))[-1]

        members = []
        for _ in range(2):
            consumer = Consumer({**settings, "group.instance.id": "one"})
            consumer.subscribe(["job.s"])
            until(lambda own=consumer: bool(own.poll(0.1) or own.assignment()))
            consumer.commit(offsets=[TopicPartition("job.s", 0, 0)], asynchronous=False)
            members += described().members
            # A static member does not leave when it closes.
            consumer.close()
        self.assertEqual([member.group_instance_id for member in members], ["one", "one"])
        heartbeat = text("crew") + ONE + text(members[0].member_id) + text("one")
        self.assertEqual(self.call(12, 3, heartbeat)[-1], KafkaError.FENCED_INSTANCE_ID)
        self.assertEqual((listed(State.STABLE), listed(State.EMPTY)), (["crew"], []))
        self.assertEqual(delete_offset(), KafkaError.GROUP_SUBSCRIBED_TO_TOPIC)
        self.assertEqual(self.call(13, 3, text("crew") + ONE + text("") + text("one"))[-1], 0)
        self.assertEqual(described().state, State.EMPTY)
        self.assertEqual(delete_offset(), 0)
        self.assertEqual(described().state, State.DEAD)

    def test_the_cluster_and_its_sizes_are_described(self):
        host, port = self.servers.split(":")
        self.assertIn(host.encode() + int(port).to_bytes(4), self.call(60, 0, bytes(3)))
        produce(self.servers, "si.zed", [b"x"])
        place = ONE + text("si.zed") + ONE + bytes(4)
        size = int.from_bytes(self.call(35, 1, place).split(place)[1][:8])
        query = "SELECT tail_bytes + segment_bytes FROM system.streams WHERE topic = 'si.zed'"
        self.assertEqual(self.node.sql(query), [(size,)])

    def test_the_number_of_connections_is_a_setting(self):
        address = self.enterContext(Broker("--kafka-connections=1")).kafka.split(":")
        first = self.enterContext(socket.create_connection(address, 60))
        self.assertTrue(call(first, 3, 1, bytes(4)))
        self.assertEqual(self.enterContext(socket.create_connection(address, 60)).recv(1), b"")
