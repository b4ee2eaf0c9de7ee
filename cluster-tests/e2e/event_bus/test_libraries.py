"""The listener with Kafka's Java client, Quix Streams and aiokafka."""

import asyncio
import json
import subprocess
from pathlib import Path

from aiokafka import AIOKafkaConsumer, AIOKafkaProducer, TopicPartition
from aiokafka.admin import AIOKafkaAdminClient, NewTopic
from aiokafka.errors import ProducerFenced
from federation.servers import CACHE

from . import java
from .case import Broker, Case, consume, produce


class Libraries(Case):
    @classmethod
    def setUpClass(cls):
        cls.servers = cls.enterClassContext(Broker()).kafka

    def succeeds(self, words):
        process = self.spawn(words, stderr=subprocess.STDOUT, text=True)
        output = process.communicate()[0]
        self.assertEqual(process.returncode, 0, output)

    def test_java_produces_and_administers(self):
        self.succeeds(java.checks("produce,administration", self.servers))

    def test_java_groups(self):
        self.succeeds(java.checks("groups", self.servers))

    def test_java_transactions(self):
        self.succeeds(java.checks("transactions,fencing", self.servers))

    def test_java_logs_in_with_scram(self):
        password, file = "a long password", self.directory() / "admin"
        file.write_text(password)
        flags = ["--auth=required", f"--admin-password-file={file}"]
        node = self.enterContext(Broker(*flags, user="admin", password=password))
        module = "org.apache.kafka.common.security.scram.ScramLoginModule"
        login = ["security.protocol=SASL_PLAINTEXT", "sasl.mechanism=SCRAM-SHA-512"]
        login.append(f'sasl.jaas.config={module} required username=admin password="{password}";')
        self.succeeds(java.checks("login", node.kafka, *login))

    def quix_counts(self, guarantee, folders):
        """Runs the application once with each folder for its state."""
        words = [CACHE / "quix-venv/bin/python", Path(__file__).with_name("quix_counts.py")]
        records = [{"key": word, "value": json.dumps({"word": word})} for word in "abc" * 10]
        for folder in folders:
            produce(self.servers, f"words.{guarantee}", records)
            self.succeeds([*words, self.servers, guarantee, folder, str(len(records))])
        found = [json.loads(it.value()) for it in consume(self.servers, f"counts.{guarantee}")]
        counts = range(1, 10 * len(folders) + 1)
        self.assertEqual(found, [{"word": word, "count": n} for n in counts for word in "abc"])

    def test_quix_streams_restores_its_state_from_the_changelog(self):
        self.quix_counts("at-least-once", [self.directory(), self.directory()])

    def test_quix_streams_counts_exactly_once(self):
        # The last run has an outdated store, and reads the changelog from an offset of Produce.
        first = self.directory()
        self.quix_counts("exactly-once", [first, self.directory(), first])

    def test_aiokafka(self):
        asyncio.run(asyncio.wait_for(self.copy_with_aiokafka(), 120))
        self.assertEqual([it.value() for it in consume(self.servers, "aio-out")], [b"A"])

    async def copy_with_aiokafka(self):
        servers = {"bootstrap_servers": self.servers}
        admin = AIOKafkaAdminClient(**servers)
        await admin.start()
        await admin.create_topics([NewTopic(name, 2, 1) for name in ("aio-in", "aio-out")])
        await admin.close()
        async with AIOKafkaProducer(**servers) as producer:
            await producer.send_and_wait("aio-in", b"a", partition=1)

        place = TopicPartition("aio-in", 1)
        group = {"group_id": "aio", "auto_offset_reset": "earliest", "enable_auto_commit": False}
        consumer = AIOKafkaConsumer("aio-in", **servers, **group, isolation_level="read_committed")
        async with consumer, AIOKafkaProducer(**servers, transactional_id="aio") as producer:
            record = await consumer.getone()
            self.assertEqual(consumer.partitions_for_topic("aio-in"), {0, 1})
            for end, offset in (producer.abort_transaction, None), (producer.commit_transaction, 1):
                await producer.begin_transaction()
                await producer.send_and_wait("aio-out", record.value.upper())
                await producer.send_offsets_to_transaction({place: 1}, "aio")
                await end()
                self.assertEqual(await consumer.committed(place), offset)

            await producer.begin_transaction()
            await producer.send_and_wait("aio-out", b"fenced")
            async with AIOKafkaProducer(**servers, transactional_id="aio"):
                with self.assertRaises(ProducerFenced):
                    await producer.commit_transaction()
