"""Streams and tables gain partitions under load, and lose, double and reorder nothing."""

import itertools
from functools import partial

import alluvium_client
from changes.follower import Follower
from confluent_kafka import KafkaError, KafkaException
from confluent_kafka.admin import AdminClient, NewPartitions
from event_bus.case import QUIET, RAW, Broker, consume, produce
from federation.receiver import Receiver
from federation.servers import allow, once_available, until
from row_security import case as row_security
from transactions.cluster import killed
from transactions.sessions import in_background, repeating

from .case import IS_FULL, TOTAL, Case, transfer
from .test_slices import BRANCHES, is_balanced

KEYS = 40
ROUNDS = 300 if IS_FULL else 5
COUNTS = "SELECT key, count(*) AS events, max(n) AS last FROM s GROUP BY key"


class Writer:
    """Appends the numbers 0, 1, 2, … to each of its keys, by a producer or else by `INSERT`."""

    def __init__(self, name, node, producer=None):
        self.name, self.node, self.producer = name, node, producer
        self.rounds = 0

    def __call__(self):
        rows = [(f"{self.name}{key}", self.rounds) for key in range(KEYS)]
        if self.producer:
            self.producer.extend({"key": key, "n": n} for key, n in rows)
            self.producer.flush()
        else:
            insert = f"INSERT INTO s VALUES {str(rows)[1:-1]}"
            self.node.sql(f"BEGIN; {insert}; COMMIT" if self.name == "block" else insert)
        self.rounds += 1


def await_rounds(writers, has_failed):
    goals = [(writer, writer.rounds + ROUNDS) for writer in writers]
    until(lambda: has_failed.is_set() or all(writer.rounds >= goal for writer, goal in goals))


def rows_of(consumer):
    return (row for events in consumer for row in events.rows())


class Streams(Case):
    def assert_in_order(self, rows, writers):
        found = {}
        for row in itertools.islice(rows, KEYS * sum(writer.rounds for writer in writers)):
            found.setdefault(row["key"], []).append(row["n"])
        for writer, key in itertools.product(writers, range(KEYS)):
            self.assertEqual(found[f"{writer.name}{key}"], list(range(writer.rounds)), writer.name)

    def create(self, *flags, key="PARTITION BY (key)"):
        self.start(3, *flags)
        self.sql(f"CREATE STREAM s (key TEXT, n INT) {key} WITH (partitions = 4)")
        self.client = self.enterContext(alluvium_client.Client(self.nodes[1].client))
        return Writer("producer", self.nodes[1], self.client.producer("p", "s"))

    def test_writers_views_subscribers_and_sinks_go_on(self):
        receiver = self.enterContext(Receiver())
        writers = [self.create(allow(receiver)), Writer("insert", self.nodes[2])]
        self.sql(f"""CREATE MATERIALIZED VIEW folded AS {COUNTS};
            CREATE MATERIALIZED VIEW indexed AS {COUNTS}; CREATE INDEX ON indexed (last);
            CREATE MATERIALIZED VIEW flow WITH (dataflow = true) AS {COUNTS};
            CREATE SERVER hook FOREIGN DATA WRAPPER http OPTIONS (url '{receiver.url}');
            CREATE SINK hook FROM s INTO '{receiver.url}/s'""")
        live = self.enterContext(self.client.consume("s"))
        keyed = self.enterContext(self.client.consume("s", "key = 'insert3'"))
        self.client.consume("s", name="late", start="now").close()
        with self.client.subscribe("folded") as fold:
            old_frontier = next(fold).frontier
        follower = self.enterContext(Follower(self.nodes, "indexed"))

        def read():
            counts = (f"(SELECT sum(events) FROM {name})" for name in ["folded", "flow"])
            [row] = self.sql(f"SELECT nullif(count(*), 0), {', '.join(counts)} FROM s")
            self.assertEqual(len(set(row)), 1, row)

        # The second growth meets transactions, which subscribers read in another way.
        for partitions in [8, 16]:
            with repeating(read, *writers) as has_failed:
                await_rounds(writers, has_failed)
                self.sql(f"ALTER STREAM s SET (partitions = {partitions})")
                await_rounds(writers, has_failed)
            with self.client.consume("s") as history:
                self.assert_in_order(rows_of(history), writers)
            writers += [Writer("block", self.nodes[0])] * (partitions == 8)

        self.assertEqual(self.sql("SELECT count(DISTINCT _partition) FROM s"), [(16,)])
        self.assert_in_order(rows_of(live), writers)
        with self.client.consume("s", name="late", start="now") as late:
            self.assert_in_order(rows_of(late), writers)
        for n, row in zip(range(writers[1].rounds), rows_of(keyed), strict=False):
            self.assertEqual(row["n"], n)
        until(lambda: self.assert_in_order(receiver.items("hook"), writers))
        follower.reach()
        expected = [
            (f"{it.name}{key}", it.rounds, it.rounds - 1) for it in writers for key in range(KEYS)
        ]
        with self.client.subscribe("folded", after=old_frontier) as fold:
            self.assertCountEqual([tuple(row.values())[1:] for row in next(fold).rows()], expected)
        restored = self.restored()
        for node, query in itertools.product(
            [self.nodes[2], restored], [COUNTS, "TABLE folded", "TABLE flow"]
        ):
            self.assertCountEqual(once_available(partial(node.sql, query)), expected)
        Writer("restored", restored)()

    def test_a_producer_without_keys_outlasts_a_kill_during_the_growth(self):
        writer = self.create(key="")
        with repeating(writer) as has_failed:
            await_rounds([writer], has_failed)
            alter = partial(self.nodes[2].sql, "ALTER STREAM s SET (partitions = 7)")
            altered = in_background(partial(once_available, alter))
            until(lambda: self.sql("SELECT partitions FROM system.streams") == [(7,)])
            with killed(self.nodes[0]):
                altered.result(90)
                await_rounds([writer], has_failed)
        writer.producer = self.client.producer("p", "s")
        for _ in range(8):
            writer()
        counts = (
            "SELECT count(*), count(DISTINCT key || ' ' || n), count(DISTINCT _partition) FROM s"
        )
        self.assertEqual(self.nodes[1].sql(counts), [(KEYS * writer.rounds,) * 2 + (7,)])

    def test_watermarks_and_sessions_span_a_split(self):
        self.start(1)
        self.sql("""CREATE STREAM s (key INT, at TIMESTAMP) PARTITION BY (key)
              WITH (event_time = 'at');
            CREATE MATERIALIZED VIEW hours WITH (final_after = '1 hour') AS
              SELECT date_trunc('hour', at) AS hour, count(*) AS n FROM s GROUP BY 1;
            CREATE MATERIALIZED VIEW visits AS SELECT key,
              session(at, INTERVAL '10 minutes') AS began,
              count(*) AS n FROM s GROUP BY 1, 2""")
        insert = (
            "INSERT INTO s SELECT n, TIMESTAMP '2024-01-01 {}' FROM generate_series(1, 20) g (n)"
        )
        self.sql(insert.format("12:00"))
        client = self.enterContext(alluvium_client.Client(self.nodes[0].client))
        self.assertEqual(len(client.lookup("visits", {"key": 1}, limit=5).rows()), 1)
        self.sql("ALTER STREAM s SET (partitions = 4)")
        for at in ["03:00", "12:05"]:
            self.sql(insert.format(at))
        self.assertEqual(self.sql("SELECT n FROM hours"), [(40,)])
        self.assertEqual(self.sql("AUDIT VIEW hours")[0][5], "equal")
        self.assertEqual(
            self.sql("SELECT n, count(*) FROM visits GROUP BY 1 ORDER BY 1"), [(1, 20), (2, 20)]
        )
        for key in range(1, 6):
            self.assertEqual(
                [row["n"] for row in client.lookup("visits", {"key": key}, limit=5).rows()], [1, 2]
            )
        Follower(self.nodes, "visits").catch_up()

        for statement, cause in {
            "ALTER STREAM s SET (partitions = 2)": "can only grow",
            "ALTER STREAM s SET (partitions = 6)": "such as 8",
            "ALTER STREAM s SET (everywhere = true)": "option of a table",
            "CREATE STREAM m (n INT) PARTITION BY (n) WITH (partitioner = 'murmur2')": "TEXT",
        }.items():
            self.assertIn(cause, self.nodes[0].error(statement))


class Tables(Case):
    def grow(self, nodes, replicas):
        count = 100_000 if IS_FULL else 300
        self.start(nodes, "--segment-age=200ms")
        self.create_accounts(count, f"partitions = 4, replicas = {replicas}")
        self.sql(f"CREATE MATERIALIZED VIEW branches AS {BRANCHES}")
        self.sql("CREATE INDEX ON accounts (balance)")
        [(before,)] = self.sql("SELECT now()::TEXT")
        live, resumed = (Follower(self.nodes, "accounts", "id <= 300") for _ in range(2))
        live.invariant = is_balanced
        resumed.catch_up()
        self.enterContext(live)
        both = f"SELECT * FROM ({TOTAL}) t, (SELECT sum(balance) AS other FROM branches) b"
        writers = [partial(transfer, node, 40) for node in self.nodes]
        with repeating(lambda: self.assertEqual(self.sql(both), [(count, 0, 0)]), *writers):
            self.sql("ALTER TABLE accounts SET (partitions = 8)")
            self.await_settled()
            self.await_stored(replicas * count)
        self.sql("DELETE FROM accounts WHERE id BETWEEN 201 AND 300")
        live.reach()
        resumed.catch_up()
        self.assertEqual(self.sql(f"{TOTAL} AS OF '{before}'"), [(count, 0)])

        # Each row is where a new table has it, and none comes back from the compacted logs.
        self.sql("CREATE TABLE model (id INT PRIMARY KEY) WITH (partitions = 8)")
        self.sql("INSERT INTO model SELECT id FROM accounts")
        places = "SELECT id, _partition FROM {} ORDER BY 1"
        self.assertEqual(self.sql(places.format("accounts")), self.sql(places.format("model")))
        self.sql("ALTER TABLE accounts SET (history = '1 second')")
        trimmed = (
            "SELECT partition FROM system.partitions WHERE stream = 'accounts' AND start_offset > 0"
        )
        until(lambda: len({row for node in self.nodes for row in node.sql(trimmed)}) == 8)
        rows = "SELECT *, _partition, _offset FROM accounts ORDER BY 1"
        self.assertEqual(self.restored().sql(rows), self.sql(rows))
        self.assertCountEqual(self.sql("TABLE branches"), self.sql(BRANCHES))

    def test_a_whole_table_grows_under_transfers(self):
        self.grow(nodes=1, replicas=1)

    def test_a_divided_table_grows_under_transfers(self):
        self.grow(*((5, 3) if IS_FULL else (3, 1)))


class Policies(row_security.Case):
    def test_upserts_under_a_policy_go_on(self):
        self.node.sql(f"""CREATE TABLE s (key TEXT PRIMARY KEY, n INT);
            CREATE USER ann PASSWORD '{row_security.PASSWORD}';
            GRANT SELECT, INSERT, UPDATE ON s TO ann;
            CREATE POLICY own ON s FOR ALL USING (starts_with(key, current_user))""")
        writer = Writer("ann", self.node, self.client("ann").producer("p", "s"))

        def write():
            writer()
            self.assertEqual(
                self.node.sql("SELECT n, count(*) FROM s GROUP BY 1"), [(writer.rounds - 1, KEYS)]
            )

        with repeating(write) as has_failed:
            for partitions in [2, 4, 8]:
                self.node.sql(f"ALTER TABLE s SET (partitions = {partitions})")
                await_rounds([writer], has_failed)


class Kafka(Case):
    def test_create_partitions_and_the_partitioner_of_java(self):
        node = self.enterContext(Broker())
        admin = AdminClient({**QUIET, "bootstrap.servers": node.kafka})
        node.sql(f"""CREATE STREAM chosen ({RAW}) WITH (partitions = 2);
            CREATE STREAM routed ({RAW}) PARTITION BY (key)
              WITH (partitions = 3, partitioner = 'murmur2')""")

        def grow(topic, count, **options):
            try:
                return admin.create_partitions([NewPartitions(topic, count)], **options)[
                    topic
                ].result(60)
            except KafkaException as error:
                return error.args[0].code()

        self.assertEqual(grow("missing", 2), KafkaError.UNKNOWN_TOPIC_OR_PART)
        for topic, count in [("chosen", 2), ("chosen", 5000), ("routed", 4)]:
            self.assertEqual(grow(topic, count), KafkaError.INVALID_PARTITIONS)
        self.assertIsNone(grow("chosen", 9, validate_only=True))

        # Batches that are in flight at a split keep their order.
        numbers = [{"value": str(n), "partition": 1} for n in range(3_000)]
        sent = in_background(
            partial(produce, node.kafka, "chosen", numbers, **{"batch.num.messages": 2})
        )
        until(lambda: node.sql("SELECT count(*) > 0 FROM chosen") == [(True,)])
        for topic, count in [("chosen", 5), ("chosen", 6), ("routed", 6)]:
            self.assertIsNone(grow(topic, count))
        self.assertEqual(sent.result(90), list(range(3_000)))

        # The partitioner of librdkafka is the reference.
        records = [{"key": "é" * (n % 5) + str(n * n), "value": "v"} for n in range(60)]
        produce(node.kafka, "chosen", records, partitioner="murmur2")
        node.sql("INSERT INTO routed SELECT * FROM chosen WHERE key IS NOT NULL")
        self.assertNotIn(None, produce(node.kafka, "routed", records, partitioner="murmur2"))
        chosen, routed = (
            {
                (record.key(), record.partition())
                for record in consume(node.kafka, topic)
                if record.key()
            }
            for topic in ["chosen", "routed"]
        )
        self.assertEqual(routed, chosen)
        self.assertEqual({partition for _, partition in routed}, set(range(6)))
