"""The move from Kafka through a mirror, and the way back through the sink of a raw stream."""

import itertools
import os
import shutil
import socket
import struct
import tempfile
import time

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient
from federation.servers import until

from .case import QUIET, RAW, Broker, Case, consume, produce
from .test_transactions import begun, send

ALLOW = "--connect-allow=127.0.0.1"
RECORDS, BURST = (300_000, 100) if "E2E_FULL" in os.environ else (2_000, 5)


def server(brokers, name="bus"):
    return f"CREATE SERVER {name} FOREIGN DATA WRAPPER kafka OPTIONS (brokers '{brokers}')"


def mirror(topic, stream, name="bus"):
    return (
        f"CREATE SOURCE {stream} FROM SERVER {name} TOPIC '{topic}' INTO {stream} (mode 'mirror')"
    )


def contents(servers, topic):
    return [
        (it.partition(), it.offset(), it.key(), it.value(), it.headers(), it.timestamp())
        for it in consume(servers, topic)
    ]


def earliest_offset(node, topic):
    """Sends ListOffsets for partition 0 to one node. A client would ask the partition's leader."""
    request = struct.pack(">hhihiih", 2, 1, 1, 0, -1, 1, len(topic)) + topic.encode()
    request += struct.pack(">iiq", 1, 0, -2)
    with socket.create_connection(node.kafka.split(":"), 60) as connection:
        connection.sendall(len(request).to_bytes(4) + request)
        with connection.makefile("rb") as responses:
            response = responses.read(int.from_bytes(responses.read(4)))
    return int.from_bytes(response[-8:], signed=True)


class Mirror(Case):
    @classmethod
    def setUpClass(cls):
        cls.old = cls.enterClassContext(Broker())
        cls.new = cls.enterClassContext(Broker(ALLOW))
        cls.new.sql(server(cls.old.kafka))

    def member(self, node, group):
        settings = {"group.id": group, "auto.offset.reset": "earliest", "enable.auto.commit": False}
        return Consumer({**QUIET, "bootstrap.servers": node.kafka, **settings})

    def agrees(self, node, topic):
        until(lambda: contents(node.kafka, topic) == contents(self.old.kafka, topic))

    def load(self, servers, topic, numbers):
        """Sends numbers in the background. Returns the function that ends that."""
        producer = Producer({**QUIET, "bootstrap.servers": servers, "enable.idempotence": True})

        def send():
            for n in itertools.islice(numbers, BURST if len(producer) < 10_000 else 0):
                producer.produce(topic, str(n), key=str(n % 50), headers=[("h", b"1")])
            producer.poll(0)
            time.sleep(0.01)

        stop = self.background(send)
        return lambda: (stop(), self.assertEqual(producer.flush(60), 0))

    def test_a_view_does_not_hold_back_the_earliest_offset(self):
        self.old.sql(f"CREATE STREAM trimmed ({RAW}) WITH (partitions = 1)")
        produce(self.old.kafka, "trimmed", [str(n) for n in range(50)])
        admin = AdminClient({**QUIET, "bootstrap.servers": self.old.kafka})
        for deleted in admin.delete_records([TopicPartition("trimmed", 0, 30)]).values():
            deleted.result(60)

        # Only one of three nodes has the partition.
        nodes = self.three_brokers(ALLOW)
        first = nodes[0]
        first.sql(server(self.old.kafka))

        # The view is older than the mirror, and so holds the stream from offset 0.
        first.sql(f"CREATE STREAM trimmed ({RAW}) WITH (partitions = 1, replicas = 1)")
        first.sql("CREATE MATERIALIZED VIEW kept AS SELECT count(*) FROM trimmed")
        first.sql(mirror("trimmed", "trimmed"))
        until(lambda: first.sql("TABLE kept") == [(20,)])
        reader = self.member(first, "reader")
        self.addCleanup(reader.close)
        self.assertEqual(reader.get_watermark_offsets(TopicPartition("trimmed", 0), 30), (30, 50))
        self.assertEqual([earliest_offset(node, "trimmed") for node in nodes], [30, 30, 30])

    def test_remote_storage_needs_a_tier(self):
        options = "(topic_settings = 'remote.storage.enable=true')"
        create = f"CREATE STREAM tiered ({RAW}) WITH {options}"
        self.assertIn("--tier-url", self.new.error(create))

        folder = self.enterContext(tempfile.TemporaryDirectory())
        old = self.enterContext(Broker(f"--tier-url=file://{folder}"))
        old.sql(create)
        self.new.sql(server(old.kafka, "lake"))
        _, notices = self.new.noticed(mirror("tiered", "tiered", "lake"))
        self.assertIn("not copied: remote.storage.enable", notices)
        self.new.sql("DROP SOURCE tiered")
        self.assertIn("--tier-url", self.new.error(f"ALTER STREAM tiered SET {options}"))

        produce(old.kafka, "tiered", ["kept"])
        backups = self.enterContext(tempfile.TemporaryDirectory())
        old.run("backup", "create", backups)
        self.new.run("backup", "restore", backups, "--stream=tiered", "--as=untiered")
        self.assertEqual(self.new.sql("SELECT value FROM untiered"), [(b"kept",)])

    def test_a_group_switches_under_load_and_the_sink_leads_back(self):
        nodes, numbers, seen = self.three_brokers(ALLOW), itertools.count(), []
        self.old.sql(f"CREATE STREAM o ({RAW}) WITH (partitions = 4, topic = 'Shop.orders')")
        stop = self.load(self.old.kafka, "Shop.orders", numbers)
        nodes[0].sql(f"{server(self.old.kafka)}; {mirror('Shop.orders', 'orders')}")

        def read(consumer, count):
            def step():
                seen.extend(int(record.value()) for record in consumer.consume(5000, 0.1))
                return count <= len(seen)

            until(step, 120)

        def restart(kind, name):
            runner = self.runner(nodes, kind, name)
            runner.kill()
            runner.start()

        consumer = self.member(self.old, "billing")
        consumer.subscribe(["Shop.orders"])
        read(consumer, RECORDS // 4)
        restart("source", "orders")
        read(consumer, len(seen) + RECORDS // 4)
        consumer.commit(asynchronous=False)
        consumer.close()
        consumer = self.member(nodes[0], "billing")
        consumer.subscribe(["Shop.orders"])
        read(consumer, len(seen) + RECORDS // 2)
        stop()
        total = next(numbers)
        read(consumer, total)
        consumer.close()
        self.assertTrue(sorted(seen) == list(range(total)), (len(seen), len(set(seen)), total))
        self.agrees(nodes[0], "Shop.orders")

        sink = "CREATE SINK back FROM orders INTO SERVER bus TOPIC 'Shop.orders' (start 'latest')"
        self.assertIn("drop it first", nodes[0].error(sink))
        nodes[0].sql(f"DROP SOURCE orders; {sink}")
        stop = self.load(",".join(node.kafka for node in nodes), "Shop.orders", numbers)
        until(lambda: self.old.sql("SELECT count(*) FROM o") > [(total,)])
        restart("sink", "back")
        stop()
        self.agrees(nodes[0], "Shop.orders")

    def test_gaps_settings_partitions_and_idle_groups_are_copied(self):
        self.old.sql(f"CREATE STREAM gaps ({RAW}) WITH (partitions = 2, retention = '3 days')")
        produce(
            self.old.kafka, "gaps", [{"value": str(n), "partition": n % 2} for n in range(4000)]
        )
        self.old.sql("DELETE FROM gaps WHERE _offset % 3 = 0 OR _offset BETWEEN 500 AND 900")
        admin = AdminClient({**QUIET, "bootstrap.servers": self.old.kafka})
        starts = [TopicPartition("gaps", 0, 30), TopicPartition("gaps", 1, 2000)]
        for future in admin.delete_records(starts).values():
            future.result(60)
        idle = self.member(self.old, "idle")
        idle.commit(offsets=[TopicPartition("gaps", 0, 77)], asynchronous=False)
        idle.close()

        self.new.sql(mirror("gaps", "gaps"))
        self.agrees(self.new, "gaps")
        reader = self.member(self.new, "reader")
        first = TopicPartition("gaps", 0, 40)
        self.assertEqual(reader.get_watermark_offsets(first, 30), (30, 2000))
        reader.close()
        self.assertIn("3 days", self.new.sql("SHOW CREATE STREAM gaps")[0][0])
        self.assertIn("is a mirror", self.new.error("INSERT INTO gaps (value) VALUES ('x')"))
        self.assertIn("AUTHORIZATION", produce(self.new.kafka, "gaps", ["x"])[0].name())
        totals = "SELECT count(*) AS n, sum(_offset) AS s FROM gaps"
        self.new.sql(f"CREATE MATERIALIZED VIEW totals AS {totals}")
        self.old.sql("ALTER STREAM gaps SET (partitions = 3)")
        produce(self.old.kafka, "gaps", [{"value": "new", "partition": 2}])
        self.agrees(self.new, "gaps")

        # The gaps are read from the tail, from the replayed log, and from segments.
        offsets = [record[1] for record in contents(self.old.kafka, "gaps")]
        for step in (
            lambda: None,
            lambda: (self.new.kill(), self.new.start()),
            lambda: self.new.run("backup", "create", str(self.directory())),
        ):
            step()
            self.agrees(self.new, "gaps")
            for query in (totals, "TABLE totals"):
                self.assertEqual(self.new.sql(query), [(len(offsets), sum(offsets))])

        self.becomes(self.new, "SELECT next_offset FROM sys_mirrored_offsets", [(77,)])
        self.new.sql("DROP SOURCE gaps")
        self.assertEqual(produce(self.new.kafka, "gaps", [{"value": "x", "partition": 1}]), [2000])
        self.assertIn("has events", self.new.error(mirror("gaps", "gaps")))
        idle = self.member(self.new, "idle")
        self.addCleanup(idle.close)
        self.assertEqual(idle.get_watermark_offsets(first, 30), (30, 2000))
        self.assertEqual(idle.committed([first], 30)[0].offset, 77)
        idle.commit(offsets=[first], asynchronous=False)
        self.assertEqual(idle.committed([first], 30)[0].offset, 40)
        self.new.sql("DROP CONSUMER idle")
        self.assertLess(idle.committed([first], 30)[0].offset, 0)

    def test_a_plain_source_keeps_the_partitions(self):
        self.old.sql(f"CREATE STREAM plain ({RAW}) WITH (partitions = 3)")
        produce(self.old.kafka, "plain", [{"key": str(n), "value": "v"} for n in range(30)])
        self.new.sql("CREATE SOURCE plain FROM SERVER bus TOPIC 'plain' INTO plain")
        self.agrees(self.new, "plain")

    def test_the_sink_leaves_out_only_a_record_that_is_too_large(self):
        self.old.sql(f"CREATE STREAM slim ({RAW}) WITH (topic_settings = 'max.message.bytes=900')")
        fitting = [os.urandom(400) for _ in range(5)]
        produce(self.new.kafka, "slim", [b"a", os.urandom(2000), *fitting])
        self.new.sql("CREATE SINK slim FROM slim INTO SERVER bus TOPIC 'slim'")
        self.becomes(self.old, "SELECT value FROM slim ORDER BY _offset", [*zip([b"a", *fitting])])
        until(lambda: "0:1 is too large" in str(self.new.status("sink", "slim")))

    def test_a_gap_at_the_end_is_copied(self):
        produce(self.old.kafka, "tail", [{"value": "v", "headers": [("h", None)]}] * 3)
        self.old.sql("DELETE FROM tail WHERE _offset > 0")
        self.new.sql(mirror("tail", "tail"))
        self.becomes(
            self.new, "SELECT position FROM system.sources WHERE name = 'tail'", [("0:3",)]
        )
        self.assertEqual(
            self.new.sql("SELECT headers FROM tail"), [([{"key": "h", "value": None}],)]
        )
        self.new.sql("DROP SOURCE tail")
        self.assertEqual(produce(self.new.kafka, "tail", ["next"]), [3])

    def test_no_earlier_transaction_commits_into_a_mirror(self):
        produce(self.old.kafka, "taken", ["copied"])
        self.new.sql(f"CREATE STREAM taken ({RAW}) WITH (partitions = 1)")
        producer = begun(self.new, "taken")
        send(producer, "taken", b"own")
        with self.new.connect() as session:
            session.execute("BEGIN; INSERT INTO taken (value) VALUES ('own')")
            self.new.sql(mirror("taken", "taken"))
            self.assertRaisesRegex(Exception, "is a mirror", session.execute, "COMMIT")
        self.assertRaisesRegex(KafkaException, "AUTHORIZATION", producer.commit_transaction, 60)
        self.agrees(self.new, "taken")

    def test_a_restore_aborts_transactions_and_stops_mirrors(self):
        origin, folder = self.enterContext(Broker()), str(self.directory())
        produce(origin.kafka, "restored", ["first"])
        self.new.sql(f"{server(origin.kafka, 'other')}; {mirror('restored', 'restored', 'other')}")
        self.addCleanup(self.new.sql, "DROP SOURCE restored")
        self.becomes(self.new, "SELECT count(*) FROM restored", [(1,)])
        producer = begun(origin, "half")
        send(producer, "restored", b"before")
        origin.run("backup", "create", folder)
        send(producer, "restored", b"after")
        origin.kill()
        shutil.rmtree(origin.folder / "data")
        origin.run("backup", "restore", folder, "--data-dir=data", online=False)
        origin.start()
        self.assertRaisesRegex(KafkaException, "PRODUCER_ID", producer.commit_transaction, 60)
        self.assertEqual(origin.sql("SELECT value FROM restored"), [(b"first",)])
        self.becomes(origin, "SELECT kind FROM sys_kafka_transactions", [])
        until(lambda: "belong to other records" in str(self.new.status("source", "restored")))
