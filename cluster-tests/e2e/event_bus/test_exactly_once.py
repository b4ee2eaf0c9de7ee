"""A consume-transform-produce loop of Java's client, while it and three nodes are killed."""

import itertools
import random
import subprocess
import time

from clients.reference_server import die_with_parent
from confluent_kafka import Producer
from federation.servers import once_available, until

from . import java
from .case import QUIET, RAW, Case, consume

KILLS = 20
# The input stays this far ahead, so the client is always within a transaction. It exceeds the
# records whose commits the killed clients may not have reported.
BACKLOG = 300
COUNTS = 'SELECT (SELECT count(*) FROM "left"), (SELECT count(*) FROM "right")'


class ExactlyOnce(Case):
    def start_client(self):
        # A static member takes the place of the killed one without waiting for its session to end.
        words = java.checks("copy", self.servers, "transactional.id=copy", "group.instance.id=copy")
        with self.commits.open("a") as output:
            self.client = subprocess.Popen(words, stdout=output, preexec_fn=die_with_parent)

    def kill_client(self):
        self.client.kill()
        self.client.wait()

    def commit_sizes(self):
        return [int(line) for line in self.commits.read_text().split()]

    def progress(self):
        """Waits for two commits. The client handles no error, so a failover must cause none."""
        goal = len(self.commit_sizes()) + 2
        until(lambda: goal <= len(self.commit_sizes()) or self.client.poll() is not None, 120)
        self.assertIsNone(self.client.poll())

    def test_every_record_counts_once(self):
        nodes = self.three_brokers()
        self.servers = ",".join(node.kafka for node in nodes)
        self.commits = self.directory() / "commits"
        self.commits.touch()
        for topic in ("input", "left", "right"):
            nodes[0].sql(f'CREATE STREAM "{topic}" ({RAW}) WITH (partitions = 3)')
        settings = {"enable.idempotence": True, "reconnect.backoff.max.ms": 500}
        producer = Producer({**QUIET, "bootstrap.servers": self.servers, **settings})
        sent = []

        def send():
            for n in range(len(sent), sum(self.commit_sizes()) + BACKLOG):
                producer.produce("input", str(n), partition=n % 3)
                sent.append(n)
            time.sleep(0.02)

        stop = self.background(send)
        self.start_client()
        self.addCleanup(self.kill_client)
        self.progress()
        self.settled(nodes[0])

        pauses, victims = random.Random(1), itertools.cycle(nodes)
        for kill in range(KILLS):
            # The pause spreads the kills over the steps of a transaction.
            time.sleep(pauses.random() / 10)
            if kill % 2:
                self.kill_client()
                self.start_client()
                self.progress()
                continue
            node = next(victims)
            node.kill()
            self.progress()
            node.start()
            self.settled(node)
            [(left, right)] = once_available(lambda node=node: node.sql(COUNTS))
            self.assertEqual(left, right, "a query sees only whole transactions")

        stop()
        self.assertEqual(producer.flush(120), 0)
        total = len(sent)
        self.becomes(nodes[0], "SELECT sum(next_offset) FROM system.consumers", [(total,)])
        for topic in ("left", "right"):
            found = sorted(int(record.value()) for record in consume(self.servers, topic))
            self.assertTrue(found == sent, (len(found), len(set(found)), total))
