"""The names, settings and formats of topics, and the administration of topics and groups."""

import json
import socket
import struct
import time
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import kafka
import zstandard
from confluent_kafka import (
    TIMESTAMP_LOG_APPEND_TIME,
    Consumer,
    KafkaError,
    KafkaException,
    TopicPartition,
)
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
#: The position in a batch of the attributes that name its codec.
CODEC_AT = 22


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

    def test_a_topic_answers_to_the_name_of_its_stream(self):
        produce(self.servers, "Page-Views.v1", ["a"])
        produce(self.servers, "page_views_v1", ["b"])
        self.assertEqual(self.values("page_views_v1"), ["a", "b"])
        with self.assertRaisesRegex(KafkaException, "UNKNOWN_TOPIC"):
            result(self.admin.delete_topics(["page_views_v1"]))
        self.create("page_views_v1")
        self.assertEqual(self.values("page_views_v1"), [])
        self.assertEqual(self.values("Page-Views.v1"), ["a", "b"])

    def test_the_settings_of_kafka_are_accepted_and_described(self):
        pairs = """cleanup.policy=compact retention.ms=5000 retention.bytes=1000 preallocate=false
            min.insync.replicas=3 message.format.version=3.0-IV1 segment.jitter.ms=0
            index.interval.bytes=4096 file.delete.delay.ms=60000 local.retention.ms=-2
            max.compaction.lag.ms=9223372036854775807 leader.replication.throttled.replicas=
            remote.storage.enable=false message.downconversion.enable=true"""
        chosen = dict(pair.split("=") for pair in pairs.split())
        self.create("tuned", chosen)
        found = result(self.admin.describe_configs([ConfigResource("topic", "tuned")]))
        self.assertEqual({name: found[name].value for name in chosen}, chosen)
        query = "SELECT retention, replicas FROM system.streams WHERE name = 'tuned'"
        self.assertEqual(self.node.sql(query), [("forever", 5)])
        change = ConfigEntry(
            "cleanup.policy", "delete", incremental_operation=AlterConfigOpType.APPEND
        )
        resource = ConfigResource("topic", "tuned", incremental_configs=[change])
        result(self.admin.incremental_alter_configs([resource]))
        self.assertEqual(self.node.sql(query), [("5 seconds", 5)])
        self.assertEqual(
            produce(self.servers, "tuned", ["no key"])[0].code(), KafkaError.INVALID_RECORD
        )
        result(
            self.admin.alter_configs([ConfigResource("topic", "tuned", {"retention.ms": "7000"})])
        )
        self.assertEqual(produce(self.servers, "tuned", ["no key"]), [0])
        typed = "CREATE STREAM no (n INT) WITH (topic_settings = 'cleanup.policy=compact')"
        self.assertIn("needs a raw stream", self.node.error(typed))

    def test_a_setting_that_would_have_no_effect_is_refused(self):
        pairs = """preallocate=true index.interval.bytes=1 segment.index.bytes=4096
            segment.jitter.ms=5 file.delete.delay.ms=0 compression.lz4.level=17
            leader.replication.throttled.replicas=* follower.replication.throttled.replicas=0:1
            message.format.version=0.10.2 compression.gzip.level=10 compression.zstd.level=23
            remote.storage.enable=true"""
        for name, value in (pair.split("=") for pair in pairs.split()):
            with self.assertRaisesRegex(KafkaException, f"INVALID_CONFIG.*{name} cannot be"):
                self.create("untuned", {name: value})

    def fetch(self, topic, version=4, bytes_min=1, wait_ms=60_000, bytes_max=1 << 20):
        """Returns the batches at the start of a topic as they are sent, by Fetch 4 or 10."""
        limits = struct.pack(">iiiib", -1, wait_ms, bytes_min, bytes_max, 0)
        partition = struct.pack(">iqi", 0, 0, bytes_max)
        if version == 10:
            limits += struct.pack(">ii", 0, -1)
            partition = struct.pack(">iiqqii", 0, -1, 0, -1, bytes_max, 0)
        with socket.create_connection(self.servers.split(":"), 50) as connection:
            response = call(connection, 1, version, limits + ONE + text(topic) + ONE + partition)
        return response[len(topic) + (58 if version == 10 else 44) :]

    def test_a_topic_is_fetched_in_its_codec(self):
        values = [f"the value of record {n * n}" for n in range(5_000)]
        for number, codec in enumerate(["uncompressed", "gzip", "snappy", "lz4", "zstd"]):
            self.create(codec, {"compression.type": codec})
            produce(self.servers, codec, values)
            self.assertEqual(self.fetch(codec, 10)[CODEC_AT], number)
            found = consume(self.servers, codec, **{"check.crcs": True})
            self.assertEqual([record.value().decode() for record in found], values)
        self.assertEqual(self.fetch("zstd", 4)[CODEC_AT], 0)

        for codec, level in [("gzip", "1"), ("zstd", "-100")]:
            size = len(self.fetch(codec, 10))
            faster = {"compression.type": codec, f"compression.{codec}.level": level}
            result(self.admin.alter_configs([ConfigResource("topic", codec, faster)]))
            self.assertGreater(len(self.fetch(codec, 10)), size)

    def test_a_fetch_waits_for_its_least_bytes(self):
        produce(self.servers, "slow", ["first"])
        with ThreadPoolExecutor() as pool:
            waiting = pool.submit(self.fetch, "slow", bytes_min=1_000)
            self.assertIn(b"first", self.fetch("slow", bytes_min=1_000, wait_ms=300))
            produce(self.servers, "slow", ["second"])
            produce(self.servers, "slow", ["third" * 200])
            self.assertRegex(waiting.result(), b"(?s)first.*second.*third")
        # A response that is full has nothing to wait for.
        self.assertIn(b"first", self.fetch("slow", bytes_min=1_000, bytes_max=500))

    def test_a_topic_replaces_or_bounds_the_times_of_records(self):
        self.create("stamped", {"message.timestamp.type": "LogAppendTime"})
        producer = kafka.KafkaProducer(bootstrap_servers=self.servers)
        self.addCleanup(producer.close)
        before = int(time.time() * 1000)
        times = [producer.send("stamped", b"v", timestamp_ms=1).get(60).timestamp for _ in range(9)]
        self.assertLessEqual(before, times[0])
        found = [
            record.timestamp()
            for record in consume(self.servers, "stamped", **{"check.crcs": True})
        ]
        self.assertEqual(found, [(TIMESTAMP_LOG_APPEND_TIME, ms) for ms in times])
        self.create("recent", {"message.timestamp.before.max.ms": "600000"})
        [error] = produce(self.servers, "recent", [{"value": b"v", "timestamp": 1}])
        self.assertEqual(error.code(), KafkaError.INVALID_TIMESTAMP)
        self.assertEqual(produce(self.servers, "recent", ["now"]), [0])

    def test_a_raw_topic_stays_raw(self):
        produce(self.servers, "clicks", ["before"])
        self.node.sql("ALTER STREAM clicks ADD COLUMN note TEXT DEFAULT 'none'")
        produce(self.servers, "clicks", ["after"])
        self.assertEqual(self.values("clicks"), ["before", "after"])
        self.assertIn("topic_format", self.node.error("ALTER STREAM clicks RENAME key TO k"))

    def test_a_setting_is_applied_or_refused(self):
        for name in ["cleanup.policy", "retention.mss", "message.timestamp.type"]:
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
