"""The Kafka listener with librdkafka, kcat, kafka-python and kafkajs."""

import json
import os
import socket
import struct
import subprocess
import time
from datetime import UTC, datetime
from decimal import Decimal
from pathlib import Path

import kafka
from confluent_kafka import Consumer, KafkaError, KafkaException, TopicPartition
from confluent_kafka.admin import AdminClient, ConfigResource, NewTopic
from federation.servers import CACHE, until
from pyarrow.flight import FlightClient

from .case import QUIET, RAW, Broker, Case, Registry, consume, produce

COMPRESSIONS = ["gzip", "snappy", "lz4", "zstd"]


class Clients(Case):
    @classmethod
    def setUpClass(cls):
        cls.registry = cls.enterClassContext(Registry())
        flags = [f"--kafka-schema-registry={cls.registry.url}", "--connect-allow=127.0.0.1"]
        cls.node = cls.enterClassContext(Broker(*flags, "--segment-bytes=1048576"))
        cls.servers = cls.node.kafka
        cls.admin = AdminClient({**QUIET, "bootstrap.servers": cls.servers})

    def create(self, topic, partitions=1, **options):
        self.admin.create_topics([NewTopic(topic, partitions, **options)])[topic].result()

    def test_a_raw_topic_returns_the_bytes_that_it_was_given(self):
        self.create("Raw.events-1", 2, config={"retention.ms": "86400000"})
        headers = [("a", b"1"), ("a", None), ("é", b"\0")]
        sent = [
            {"key": b"\xff", "value": b"\0\1", "headers": headers, "timestamp": 5000},
            {"key": None, "value": b"", "headers": None, "timestamp": 9000},
            {"key": b"", "value": None, "headers": None, "timestamp": 7000},
        ]
        offsets = produce(self.servers, "Raw.events-1", [{**it, "partition": 1} for it in sent])
        self.assertEqual(offsets, [0, 1, 2])
        found = consume(self.servers, "Raw.events-1")
        found = [(it.key(), it.value(), it.headers(), it.timestamp()[1]) for it in found]
        self.assertEqual(found, [tuple(record.values()) for record in sent])
        query = "SELECT _partition, _offset FROM raw_events_1 WHERE value IS NULL"
        self.assertEqual(self.node.sql(query), [(1, 2)])

        consumer = Consumer({**QUIET, "bootstrap.servers": self.servers, "group.id": "times"})
        for moment, offset in [(5000, 0), (6000, 1), (9001, -1)]:
            [found] = consumer.offsets_for_times([TopicPartition("Raw.events-1", 1, moment)], 30)
            self.assertEqual(found.offset, offset)
        consumer.close()
        [settings] = self.admin.describe_configs([ConfigResource("topic", "Raw.events-1")]).values()
        self.assertEqual(settings.result()["retention.ms"].value, "86400000")
        self.assertRaisesRegex(KafkaException, "TOPIC_ALREADY_EXISTS", self.create, "Raw.events-1")
        self.admin.delete_topics(["Raw.events-1"])["Raw.events-1"].result()
        self.assertNotIn("Raw.events-1", self.admin.list_topics(timeout=30).topics)

    def test_every_client_reads_what_every_client_writes(self):
        self.create("mixed", 3)
        expected = [f"js {compression} {n}" for compression in (0, 1) for n in range(50)]
        self.assertEqual(self.kafkajs("mixed", "produce").wait(60), 0)
        kcat = ["kcat", "-b", self.servers, "-t", "mixed"]
        for name in ["none", *COMPRESSIONS]:
            values = {who: [f"{who} {name} {n:0200}" for n in range(500)] for who in "ckp"}
            produce(self.servers, "mixed", values["c"], **{"compression.type": name})
            words = [*kcat, "-P", "-X", f"compression.codec={name}", "-Xenable.idempotence=true"]
            subprocess.run(words, input="\n".join(values["k"]).encode(), check=True, timeout=60)
            producer = kafka.KafkaProducer(
                bootstrap_servers=self.servers,
                compression_type=None if name == "none" else name,
                enable_idempotence=True,
            )
            for sent in [producer.send("mixed", value.encode()) for value in values["p"]]:
                sent.get(60)
            producer.close()
            expected += [value for own in values.values() for value in own]

        def check(values):
            self.assertTrue(sorted(values) == sorted(expected), (len(values), len(expected)))

        small = {"max.partition.fetch.bytes": 5000, "check.crcs": True}
        check([record.value().decode() for record in consume(self.servers, "mixed", **small)])
        check(subprocess.check_output([*kcat, "-Ceq"], text=True, timeout=60).splitlines())
        consumer = kafka.KafkaConsumer(
            "mixed",
            bootstrap_servers=self.servers,
            auto_offset_reset="earliest",
            consumer_timeout_ms=60_000,
        )
        check([next(consumer).value.decode() for _ in expected])
        consumer.close()
        printed = map(json.loads, self.kafkajs("mixed", "member").stdout)
        values = (value for value in printed if isinstance(value, str))
        check([next(values) for _ in expected])

    def kafkajs(self, topic, role):
        script = Path(__file__).with_name("kafkajs.cjs")
        modules = {**os.environ, "NODE_PATH": str(CACHE / "clients-node/node_modules")}
        return self.spawn(["node", script, self.servers, topic, role], env=modules)

    def test_a_group_of_two_libraries_rebalances(self):
        self.create("shared", 6)
        settings = {"group.id": "team", "session.timeout.ms": 3000, "heartbeat.interval.ms": 200}
        settings["partition.assignment.strategy"] = "range"
        ours = Consumer({**QUIET, "bootstrap.servers": self.servers, **settings})
        self.addCleanup(ours.close)
        counts = [0]
        ours.subscribe(["shared"], on_assign=lambda _, own: counts.append(len(own)))
        self.background(lambda: ours.poll(0.05))

        def owns(count):
            until(lambda: self.assertEqual(counts[-1], count))

        owns(6)
        python = kafka.KafkaConsumer(
            "shared", bootstrap_servers=self.servers, group_id="team", heartbeat_interval_ms=200
        )
        stop_python = self.background(lambda: python.poll(50))
        owns(3)
        words = [f"-X{name}={value}" for name, value in settings.items() if name != "group.id"]
        kcat = self.spawn(["kcat", "-q", "-b", self.servers, *words, "-G", "team", "shared"])
        owns(2)

        def assigned():
            group = self.admin.describe_consumer_groups(["team"])["team"].result()
            own = (member.assignment.topic_partitions for member in group.members)
            return sorted(it.partition for partitions in own for it in partitions)

        until(lambda: self.assertEqual(assigned(), list(range(6))))
        deleted = self.admin.delete_consumer_groups(["team"])["team"]
        self.assertRaisesRegex(KafkaException, "NON_EMPTY_GROUP", deleted.result)
        kcat.kill()
        owns(3)
        stop_python()
        python.close()
        owns(6)
        groups = self.admin.list_consumer_groups().result().valid
        self.assertIn("team", [group.group_id for group in groups])

    def test_a_group_of_kafkajs_rebalances(self):
        self.create("halves", 4)
        first = self.kafkajs("halves", "member")
        self.assertEqual(len(json.loads(first.stdout.readline())), 4)
        second = self.kafkajs("halves", "member")
        halves = [json.loads(member.stdout.readline()) for member in (first, second)]
        self.assertEqual((len(halves[0]), sorted(halves[0] + halves[1])), (2, [0, 1, 2, 3]))
        second.terminate()
        self.assertEqual(len(json.loads(first.stdout.readline())), 4)
        first.terminate()

    def test_a_group_is_a_named_consumer(self):
        produce(self.servers, "automatic", [b"a", b"b", b"c"])
        settings = {"group.id": "mail", "auto.offset.reset": "earliest"}
        consumer = Consumer({**QUIET, "bootstrap.servers": self.servers, **settings})
        consumer.commit(offsets=[TopicPartition("automatic", 0, 1, "note")], asynchronous=False)
        [stored] = consumer.committed([TopicPartition("automatic", 0)], 30)
        self.assertEqual((stored.offset, stored.metadata), (1, "note"))
        query = "SELECT stream, next_offset, lag_events FROM system.consumers WHERE name = 'mail'"
        self.assertEqual(self.node.sql(query), [("automatic", 1, 2)])
        self.node.sql("ADVANCE CONSUMER mail TO 'automatic=0:2'")
        consumer.subscribe(["automatic"])
        self.assertEqual(consumer.poll(60).value(), b"c")
        consumer.close()
        self.admin.delete_consumer_groups(["mail"])["mail"].result()
        self.assertEqual(self.node.sql(query), [])

    def test_typed_streams_take_json_and_avro(self):
        self.node.sql("""CREATE STREAM orders (id BIGINT NOT NULL, price NUMERIC(9, 2),
            at TIMESTAMPTZ, kind TEXT) WITH (dead_letters = 'rejects')""")
        avro = self.registry.encoder(
            id="long",
            price={"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2},
            at=["null", {"type": "long", "logicalType": "timestamp-micros"}],
            kind={"type": "enum", "name": "kind", "symbols": ["new", "used"]},
        )
        moment = datetime(1970, 1, 2, tzinfo=UTC)
        good = avro(id=2, price=Decimal("-0.07"), at=moment, kind="used")
        self.assertEqual(produce(self.servers, "orders", [b'{\n"id": 1}', good]), [0, 1])
        bad = [b'{"id": "x"}', b'{"id": 3}{"id": 4}', b"[]", None, good[:-1], b"\0\0\0\0\x63"]
        for value in bad:
            [error] = produce(self.servers, "orders", [value])
            self.assertEqual(error.code(), KafkaError.INVALID_RECORD, value)
        rows = [(1, None, None, None), (2, Decimal("-0.07"), moment, "used")]
        self.assertEqual(self.node.sql("SELECT * FROM orders ORDER BY id"), rows)
        last = json.loads(consume(self.servers, "orders")[-1].value())
        self.assertEqual(
            last, {"id": 2, "price": -0.07, "at": "1970-01-02T00:00:00Z", "kind": "used"}
        )

    def test_the_partition_of_a_client_is_not_trusted_for_a_key(self):
        self.node.sql("""CREATE STREAM keyed (k BIGINT) PARTITION BY (k) WITH (partitions = 4);
            CREATE TABLE latest (k BIGINT PRIMARY KEY, n BIGINT) WITH (partitions = 2)""")
        records = [{"value": json.dumps({"k": n % 10}), "partition": n % 4} for n in range(400)]
        produce(self.servers, "keyed", records)
        query = "SELECT count(*), count(DISTINCT _partition) FROM keyed GROUP BY k"
        self.assertEqual(self.node.sql(query), [(40, 1)] * 10)
        changes = [{"value": json.dumps({"k": n % 2, "n": n}), "partition": 0} for n in range(4)]
        produce(self.servers, "latest", [*changes, {"key": '{"k": 0}', "partition": 0}])
        self.assertEqual(self.node.sql("SELECT * FROM latest"), [(1, 3)])

    def test_avro_that_claims_a_huge_array_is_a_bad_record(self):
        self.node.sql("CREATE STREAM lists (items BIGINT[])")
        empty = self.registry.encoder(items={"type": "array", "items": "long"})(items=[])
        for count in [b"\xfe" + b"\xff" * 8 + b"\1", b"\xfe\xff\xff\xff\x0f"]:
            [error] = produce(self.servers, "lists", [empty[:5] + count + b"\2\0"])
            self.assertEqual(error.code(), KafkaError.INVALID_RECORD)

    def test_claimed_lengths_close_only_their_connection(self):
        metadata = struct.pack(">hhih", 3, 1, 7, -1) + struct.pack(">i", 2**31 - 1)
        for sent in [struct.pack(">i", len(metadata)) + metadata, b"GET / HTTP/1.1\r\n\r\n"]:
            with socket.create_connection(self.servers.split(":"), 30) as connection:
                connection.sendall(sent)
                self.assertEqual(connection.recv(1), b"")
        self.assertEqual(produce(self.servers, "still", [b"here"]), [0])


class Security(Case):
    def test_users_grants_policies_quotas_and_audit_apply(self):
        files, password = self.directory(), "a long password"
        for words in [["ca"], ["node", "n1", "--host=localhost", "--out=n1"], ["client", "ann"]]:
            command = [os.environ["ALLUVIUM_BIN"], "cert", *words]
            subprocess.run(command, cwd=files, check=True, capture_output=True)
        (files / "admin").write_text(password)
        flags = ["--name=n1", f"--certs-dir={files}/n1", f"--admin-password-file={files}/admin"]
        flags += ["--auth=required", "--advertise=localhost", "--connect-allow=localhost"]
        node = self.enterContext(Broker(*flags, user="admin", password=password))
        node.sql(f"""CREATE STREAM orders (n BIGINT, region TEXT); CREATE STREAM logs ({RAW});
            INSERT INTO orders SELECT n, CASE WHEN n IN (3, 900) THEN 'eu' END
                FROM generate_series(0, 999) AS g (n);
            CREATE USER ann PASSWORD '{password}' WITH (max_append_bytes_per_second = '100 KB');
            GRANT SELECT ON orders TO ann; GRANT INSERT ON logs TO ann;
            CREATE POLICY eu ON orders TO ann USING (region = 'eu')""")
        servers = node.kafka.replace("127.0.0.1", "localhost")
        tls = {"ssl.ca.location": f"{files}/certs/ca.crt", "broker.address.family": "v4"}
        ann = {**tls, "security.protocol": "sasl_ssl", "sasl.username": "ann"}
        plain = {**ann, "sasl.mechanism": "PLAIN", "sasl.password": password}
        scram = {**plain, "sasl.mechanism": "SCRAM-SHA-256"}
        certificate = {**tls, "security.protocol": "ssl"}
        certificate["ssl.certificate.location"] = f"{files}/certs/client.ann.crt"
        certificate["ssl.key.location"] = f"{files}/certs/client.ann.key"
        authority = (files / "certs/ca.crt").read_text()
        address = f"grpc+tls://{node.client}"
        with FlightClient(address, tls_root_certs=authority, override_hostname="localhost") as it:
            token = it.authenticate_basic_token("ann", password)[1].split()[1].decode()
        bearer = {**tls, "security.protocol": "sasl_ssl", "sasl.mechanism": "OAUTHBEARER"}
        bearer["oauth_cb"] = lambda _: (token, time.time() + 3600)
        for login in [plain, scram, certificate, bearer]:
            self.assertEqual([it.offset() for it in consume(servers, "orders", **login)], [3, 900])
        words = ["kcat", "-Ceq", "-b", servers, "-t", "orders", "-f", "%o "]
        words += [f"-X{name}={value}" for name, value in scram.items()]
        self.assertEqual(subprocess.check_output(words, timeout=60), b"3 900 ")

        wrong = [{**login, "sasl.password": "guess"} for login in (plain, scram)]
        wrong.append({**bearer, "oauth_cb": lambda _: (token[:-8], time.time() + 3600)})
        for login in [*wrong, {**tls, "security.protocol": "ssl"}, {}]:
            admin = AdminClient({**QUIET, "bootstrap.servers": servers, **login})
            self.assertRaises(KafkaException, admin.list_topics, timeout=1)
        [error] = produce(servers, "orders", [b"{}"], **plain)
        self.assertEqual(error.code(), KafkaError.TOPIC_AUTHORIZATION_FAILED)
        self.assertRaisesRegex(AssertionError, "AUTHORIZATION", consume, servers, "logs", **plain)
        admin = AdminClient({**QUIET, "bootstrap.servers": servers, **plain})
        self.assertEqual(set(admin.list_topics(timeout=30).topics), {"orders", "logs"})
        created = admin.create_topics([NewTopic("mine", 1)])["mine"]
        self.assertRaisesRegex(KafkaException, "TOPIC_AUTHORIZATION_FAILED", created.result)
        started = time.monotonic()
        offsets = produce(servers, "logs", [b"x" * 50_000] * 8, **plain, **{"batch.size": 1})
        self.assertEqual(offsets, list(range(8)))
        self.assertGreater(time.monotonic() - started, 2)
        denied = "SELECT DISTINCT action FROM audit WHERE who = 'ann' AND NOT allowed ORDER BY 1"
        self.becomes(node, denied, [("CREATE STREAM",), ("INSERT",), ("LOGIN",), ("SELECT",)])

        node.sql(f"""CREATE SECRET ann AS '{password}';
            CREATE SERVER own FOREIGN DATA WRAPPER kafka OPTIONS (brokers '{servers}', user 'ann',
                password SECRET ann, sasl_mechanism 'SCRAM-SHA-256', ssl_ca_pem '{authority}');
            CREATE SOURCE seen FROM SERVER own TOPIC 'orders' INTO seen""")
        self.becomes(node, "SELECT count(*) FROM seen", [(2,)])
        node.sql("ALTER SECRET ann AS 'guess'")
        self.fails_with(node, "source", "seen", "the user or the password is wrong")
