"""Compaction, `retention.bytes` and DeleteRecords, with views, replicas, backups and tiering."""

import os
import random
from pathlib import Path

from confluent_kafka import KafkaException, TopicPartition
from confluent_kafka.admin import AdminClient
from federation.servers import once_available, until, until_redundant

from .case import QUIET, RAW, Broker, Case, consume, produce

RECORDS = 10_000_000 if "E2E_FULL" in os.environ else 50_000
COMPACT = "cleanup.policy=compact max.compaction.lag.ms=1000"
ROWS = "SELECT _offset, key, value FROM t"
VIEWS = """CREATE MATERIALIZED VIEW fold{0} AS SELECT count(*) AS n, sum(_offset) AS s FROM t;
    CREATE MATERIALIZED VIEW flow{0} AS SELECT sum(n) AS n, sum(s) AS s
        FROM (SELECT DISTINCT ON (_offset) 1 AS n, _offset AS s FROM t ORDER BY _offset, key) q"""


def create(node, settings):
    node.sql(f"CREATE STREAM t ({RAW}) WITH (partitions = 1, topic_settings = '{settings}')")


class Cleanup(Case):
    def setUp(self):
        self.sent, self.random = [], random.Random(1)

    def send(self, node, count=400):
        """Sends values and tombstones of 150 keys."""
        choose = self.random.choice
        pairs = [(b"%d" % choose(range(150)), choose([None, b"a", b"b"])) for _ in range(count)]
        offsets = produce(node.kafka, "t", [{"key": key, "value": value} for key, value in pairs])
        self.sent += [(offset, *pair) for offset, pair in zip(offsets, pairs, strict=True)]

    def latest(self):
        return sorted({row[1]: row for row in self.sent}.values())

    def comes_to_hold(self, node, rows):
        until(lambda: node.sql(f"{ROWS} ORDER BY 1") == rows, 150)
        found = [(it.offset(), it.key(), it.value()) for it in consume(node.kafka, "t")]
        self.assertEqual(found, rows)
        offsets = [row[0] for row in rows]
        totals = (len(rows), min(offsets, default=None), max(offsets, default=None))
        self.assertEqual(node.sql("SELECT count(*), min(_offset), max(_offset) FROM t"), [totals])

    def assert_views(self, node, number, rows):
        for view in (f"fold{number}", f"flow{number}"):
            found = once_available(lambda view=view: node.sql(f"TABLE {view}"))
            self.assertEqual(found, [(len(rows), sum(row[0] for row in rows))], view)

    def test_ten_keys_end_in_one_small_segment(self):
        node = self.enterContext(Broker())
        create(node, COMPACT)
        for first in range(0, RECORDS, 50_000):
            node.sql(f"""INSERT INTO t (key, value) SELECT (n % 10)::text::bytea, n::text::bytea
                FROM generate_series({first}, {first + 49_999}) AS g (n)""")
        last = [{"key": b"%d" % n, "value": b"last"} for n in range(10)]
        produce(node.kafka, "t", last)
        self.comes_to_hold(node, [(RECORDS + n, b"%d" % n, b"last") for n in range(10)])
        files = node.folder / "data/segments"
        until(lambda: sum(file.stat().st_size for file in files.rglob("*.parquet")) < 10_000)
        node.sql(VIEWS.format(1))
        self.assert_views(node, 1, node.sql(ROWS))

    def test_tombstones_deletions_restarts_and_backups(self):
        node = self.enterContext(Broker())
        create(node, COMPACT)
        for _ in range(2):
            self.send(node)
            self.comes_to_hold(node, self.latest())
        node.sql(f"ALTER STREAM t SET (topic_settings = '{COMPACT} delete.retention.ms=1')")
        rows = [row for row in self.latest() if row[2]]
        self.comes_to_hold(node, rows)
        node.sql("DELETE FROM t WHERE _offset % 3 = 0")
        rows = [row for row in rows if row[0] % 3]
        self.comes_to_hold(node, rows)
        node.kill()
        node.start()
        self.comes_to_hold(node, rows)

        folder = self.directory()
        node.run("backup", "create", str(folder))
        restored = Broker()
        restored.run("backup", "restore", str(folder), "--data-dir=data", online=False)
        self.comes_to_hold(self.enterContext(restored), rows)
        node.run("backup", "restore", str(folder), "--stream=t", "--as=again")
        self.assertCountEqual(node.sql("SELECT key, value FROM again"), [row[1:] for row in rows])

        produce(restored.kafka, "t", [{"key": row[1]} for row in rows])
        self.comes_to_hold(restored, [])
        self.assertEqual(produce(restored.kafka, "t", [{"key": "k"}]), [800 + len(rows)])

    def test_views_keep_what_they_have_read_on_old_and_new_nodes(self):
        first = self.enterContext(Broker())
        create(first, COMPACT)
        first.sql(VIEWS.format(1))
        self.send(first)
        self.comes_to_hold(first, self.latest())
        first.sql(VIEWS.format(2))
        others = [self.enterContext(Broker(seed=first)) for _ in range(2)]
        until_redundant([first, *others])
        self.settled(first)
        for node in others:
            self.assert_views(node, 1, self.sent)
        first.kill()
        for node in others:
            self.comes_to_hold(node, self.latest())
            self.assert_views(node, 1, self.sent)
            self.assert_views(node, 2, self.latest())
        for view, verdict in [("1", "not comparable"), ("2", "equal")]:
            for kind in ("fold", "flow"):
                self.assertIn(verdict, others[0].sql(f"AUDIT VIEW {kind}{view}")[0])

    def test_a_replica_that_was_away_is_compacted_alike(self):
        nodes = self.three_brokers()
        create(nodes[0], f"{COMPACT} delete.retention.ms=1")
        self.send(nodes[0])
        nodes[2].kill()
        self.send(nodes[0])
        rows = [row for row in self.latest() if row[2]]
        self.comes_to_hold(nodes[0], rows)
        nodes[2].start()
        nodes[0].sql(VIEWS.format(1))
        for node in nodes:
            self.assert_views(node, 1, rows)
            self.comes_to_hold(node, rows)

    def test_a_tiered_topic_can_become_compacted(self):
        node = self.enterContext(Broker(f"--tier-url={Path(self.directory()).as_uri()}"))
        create(node, "segment.ms=1000 local.retention.ms=1")
        self.send(node)
        tiered = "SELECT sum(events) FROM system.segments WHERE tiered_file IS NOT NULL"
        self.becomes(node, tiered, [(400,)])
        node.sql(f"ALTER STREAM t SET (topic_settings = '{COMPACT} local.retention.ms=1')")
        self.send(node)
        self.comes_to_hold(node, self.latest())
        self.assertEqual(node.sql(tiered), [(None,)])

    def test_size_and_delete_records_move_the_start(self):
        node = self.enterContext(Broker())
        node.sql(
            f"CREATE STREAM capped ({RAW}) "
            "WITH (partitions = 1, topic_settings = 'retention.bytes=250000')"
        )
        sealed = "SELECT tail_bytes FROM system.streams WHERE name = 'capped'"
        for _ in range(8):
            produce(node.kafka, "capped", [self.random.randbytes(100_000)])
            self.becomes(node, sealed, [(0,)])

        create(node, "")
        self.send(node)
        admin = AdminClient({**QUIET, "bootstrap.servers": node.kafka})

        def delete(offset):
            [future] = admin.delete_records([TopicPartition("t", 0, offset)]).values()
            return future.result(60).low_watermark

        self.assertEqual([delete(150), delete(100)], [150, 150])
        folder = str(self.directory())
        node.run("backup", "create", folder)
        node.run("backup", "restore", folder, "--stream=t", "--as=again")
        self.assertEqual(node.sql("SELECT count(*) FROM again"), [(250,)])
        self.assertRaisesRegex(KafkaException, "OUT_OF_RANGE", delete, 401)
        self.assertEqual(consume(node.kafka, "t")[0].offset(), 150)
        self.comes_to_hold(node, self.sent[150:])
        self.becomes(node, "SELECT min(_offset), count(*) FROM capped", [(5, 3)])
        node.sql(f"ALTER STREAM t SET (topic_settings = '{COMPACT}')")
        self.assertRaisesRegex(KafkaException, "POLICY_VIOLATION", delete, 200)
        self.comes_to_hold(node, [row for row in self.latest() if row[0] >= 150])
