"""Kafka's transactions with librdkafka, and the sink that uses them."""

import json
import os

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition
from federation.servers import until

from .case import QUIET, RAW, Broker, Case, consume, produce


def begun(node, name, **settings):
    settings |= {"bootstrap.servers": node.kafka, "reconnect.backoff.max.ms": 500}
    producer = Producer({**QUIET, "transactional.id": name, **settings})
    producer.init_transactions(60)
    producer.begin_transaction()
    return producer


def send(producer, topic, *values, **options):
    producer.list_topics(topic, 60)
    for value in values:
        producer.produce(topic, value, **options)
    assert producer.flush(60) == 0


class Transactions(Case):
    @classmethod
    def setUpClass(cls):
        cls.node = cls.enterClassContext(Broker("--connect-allow=127.0.0.1"))

    def values(self, topic):
        return [record.value() for record in consume(self.node.kafka, topic)]

    def test_an_open_transaction_outlasts_a_restart_and_holds_up_no_reader(self):
        count = 300 if "E2E_FULL" in os.environ else 6
        large = [os.urandom(800_000) for _ in range(count)]
        producer = begun(self.node, "restart", **{"transaction.timeout.ms": 600_000})
        for start in range(0, count, 30):
            send(producer, "durable", *large[start : start + 30])
        produce(self.node.kafka, "durable", [b"plain"])
        self.node.kill()
        self.node.start()
        self.assertEqual(self.values("durable"), [b"plain"])
        producer.commit_transaction(120)
        self.assertTrue(self.values("durable") == [b"plain", *large])
        left = self.node.sql("SELECT kind FROM sys_kafka_transactions WHERE name = 'restart'")
        self.assertEqual(left, [("producer",)])

    def test_a_timeout_aborts_and_frees_the_offsets(self):
        produce(self.node.kafka, "slow", [b"first"])
        consumer = Consumer({**QUIET, "bootstrap.servers": self.node.kafka, "group.id": "slow"})
        self.addCleanup(consumer.close)
        consumer.commit(offsets=[TopicPartition("slow", 0, 0)], asynchronous=False)
        producer = begun(self.node, "slow", **{"transaction.timeout.ms": 4000})
        send(producer, "slow", b"late")
        offsets = [TopicPartition("slow", 0, 1)]
        producer.send_offsets_to_transaction(offsets, consumer.consumer_group_metadata(), 60)
        self.assertEqual(consumer.committed(offsets, 60)[0].offset, 0)
        self.assertRaisesRegex(KafkaException, "FENCED", producer.commit_transaction, 60)
        self.assertEqual(self.values("slow"), [b"first"])

    def test_tables_and_streams_that_change_meanwhile(self):
        self.node.sql("""CREATE TABLE latest (k INT PRIMARY KEY, n INT) WITH (partitions = 2);
            CREATE STREAM keyed (k INT, n INT, twice INT GENERATED ALWAYS AS (2 * n) STORED)
                PARTITION BY (k) WITH (partitions = 2);
            CREATE STREAM gone (k INT, n INT)""")
        producer = begun(self.node, "typed")
        rows = [json.dumps({"k": n % 3, "n": n}) for n in range(6)]
        for topic in ("latest", "keyed", "gone"):
            send(producer, topic, *rows, partition=0)
        send(producer, "latest", None, key="0", partition=0)
        self.assertEqual(self.node.sql("TABLE latest"), [])
        self.node.sql("""ALTER STREAM keyed ADD COLUMN note TEXT DEFAULT 'new';
            ALTER TABLE latest RENAME COLUMN n TO m; DROP STREAM gone;
            ALTER STREAM keyed SET (partitions = 4)""")
        producer.commit_transaction(60)
        self.assertEqual(self.node.sql("TABLE latest ORDER BY k"), [(1, 4), (2, 5)])
        expected = [(n % 3, n, 2 * n, "new") for n in range(6)]
        self.assertEqual(self.node.sql("TABLE keyed ORDER BY n"), expected)

    def test_a_topic_that_stamps_records_reports_their_time(self):
        self.node.sql(f"""CREATE STREAM stamped ({RAW})
            WITH (topic_settings = 'message.timestamp.type=LogAppendTime')""")
        producer, reports = begun(self.node, "stamped"), []
        send(producer, "stamped", b"v", timestamp=5, on_delivery=lambda _, it: reports.append(it))
        producer.commit_transaction(60)
        [stored] = consume(self.node.kafka, "stamped")
        self.assertEqual(reports[0].timestamp(), stored.timestamp())

    def test_a_producer_recovers_from_a_bad_record(self):
        self.node.sql("CREATE STREAM strict (n INT)")
        producer = begun(self.node, "strict")
        send(producer, "strict", '{"n": 1}')
        # librdkafka skips the sequence number of the bad record. It asks for a new epoch only when
        # the next transaction has failed for that.
        for value, error in [('{"n": "x"}', "INVALID_RECORD"), ('{"n": 2}', "OUT_OF_ORDER")]:
            send(producer, "strict", value)
            self.assertRaisesRegex(KafkaException, error, producer.commit_transaction, 60)
            producer.abort_transaction(60)
            producer.begin_transaction()
        send(producer, "strict", '{"n": 2}')
        producer.commit_transaction(60)
        self.assertEqual(self.node.sql("SELECT n, _offset FROM strict"), [(2, 0)])

    def sink(self, broker, name, options=""):
        broker.sql(f"CREATE STREAM {name}_topic ({RAW}) WITH (partitions = 3)")
        self.node.sql(f"""CREATE TABLE {name} (k INT PRIMARY KEY, n INT);
            INSERT INTO {name} SELECT k, 0 FROM generate_series(1, 9) AS g (k);
            COMMIT;
            CREATE SERVER {name} FOREIGN DATA WRAPPER kafka OPTIONS (brokers '{broker.kafka}');
            CREATE SINK {name} FROM {name} INTO SERVER {name} TOPIC '{name}_topic' {options}""")

    def test_a_sink_fences_its_former_runner_and_commits_whole_steps(self):
        broker = self.enterContext(Broker())
        self.sink(broker, "steps")
        query = "SELECT count(*) FROM steps_topic GROUP BY _appended_at"
        self.becomes(broker, query, [(9,)])
        [(name,)] = broker.sql("SELECT DISTINCT name FROM sys_kafka_transactions")
        former = begun(broker, name)
        send(former, "steps_topic", "outdated", key='{"k":1}')
        self.node.sql("UPDATE steps SET n = 1")
        self.becomes(broker, query, [(9,), (9,)])
        self.assertRaisesRegex(KafkaException, "FENCED", former.commit_transaction, 60)

    def test_a_sink_commits_the_rows_beside_those_that_are_too_large(self):
        self.node.sql(f"""CREATE STREAM narrow ({RAW})
                WITH (partitions = 2, topic_settings = 'max.message.bytes=5000');
            CREATE TABLE wide (k INT PRIMARY KEY, body TEXT);
            INSERT INTO wide SELECT k, repeat('x', CASE WHEN k < 3 THEN 9000 ELSE 1 END)
                FROM generate_series(1, 20) AS g (k);
            COMMIT;
            CREATE SERVER own FOREIGN DATA WRAPPER kafka
                OPTIONS (brokers '{self.node.kafka}', properties 'compression.type=none');
            CREATE SINK wide FROM wide INTO SERVER own TOPIC 'narrow' (delivery 'exactly_once')""")
        self.addCleanup(self.node.sql, "DROP SINK wide")
        self.fails_with(self.node, "sink", "wide", "2 in all")
        keys = sorted(json.loads(value)["k"] for value in self.values("narrow"))
        self.assertEqual(keys, list(range(3, 21)))

    def test_a_sink_works_with_a_broker_that_refuses_transactions(self):
        broker = self.enterContext(Broker("--hold-cluster-version=10"))
        self.assertRaisesRegex(KafkaException, "TRANSACTIONAL_ID_AUTH", begun, broker, "refused")
        self.sink(broker, "lenient")
        self.sink(broker, "plain", "(delivery 'at_least_once')")
        self.sink(broker, "exact", "(delivery 'exactly_once')")
        for name in ("lenient", "plain"):
            self.becomes(broker, f"SELECT count(*) FROM {name}_topic", [(9,)])
            until(lambda name=name: self.node.status("sink", name)[0] == "running")
        self.assertIn("writing at least once", self.node.status("sink", "lenient")[1])
        self.assertEqual(self.node.status("sink", "plain")[1], "")
        self.fails_with(self.node, "sink", "exact", "cannot use the transactional id")
        self.assertEqual(broker.sql("TABLE exact_topic"), [])
