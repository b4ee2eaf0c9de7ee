"""A large load is encoded once, and keeps each row once and in order through any failure."""

import itertools
import secrets
import signal
import subprocess
import time
from contextlib import contextmanager
from pathlib import Path

import duckdb
import psycopg
from federation.servers import once_available, until
from transactions.cluster import killed
from upgrades.release import HOLD

from .case import Case, metric

ROWS = 1_500_000
STREAM = "CREATE STREAM s (n BIGINT, key TEXT, ratio FLOAT8, note TEXT) PARTITION BY (key)"
TOTALS = "SELECT count(*), sum(n)::BIGINT, count(ratio), min(note), max(note) FROM {}"
DISORDERED = """SELECT count(*) FROM (SELECT n, lag(n) OVER (PARTITION BY key ORDER BY {}) AS before
    FROM s WHERE key LIKE '%7') steps WHERE n <> before + 100"""


class Loads(Case):
    @classmethod
    def setUpClass(cls):
        cls.file = str(cls.directory() / "rows.parquet")
        duckdb.sql(f"""SELECT n, 'key ' || n % 100 AS key, if(n % 3 = 0, NULL, n / 7) AS ratio,
            md5(n::TEXT)[:12] AS note FROM range({ROWS}) g (n)""").write_parquet(cls.file)
        cls.totals = duckdb.sql(TOTALS.format(f"'{cls.file}'")).fetchall()

    def create(self, count, options="", *flags):
        self.start(count, "--segment-age=1s", *flags)
        self.sql(f"{STREAM} WITH (partitions = 3{options})")

    def check(self, node, order="_offset"):
        self.assertEqual(once_available(lambda: node.sql(TOTALS.format("s"))), self.totals)
        self.assertEqual(node.sql(DISORDERED.format(order)), [(0,)])

    def await_sealed(self, node):
        until(lambda: not node.sql("SELECT 1 FROM system.partitions WHERE sealed_end < end_offset"))

    @contextmanager
    def paused_load(self, *words):
        """Yields a load that is stopped, and whose first batch is stored."""
        node = self.nodes[0]
        command = [node.binary, "ingest", "--quiet", *words, "s", self.file]
        environment = {"ALLUVIUM_ADDR": node.client}
        with subprocess.Popen(command, env=environment, stdout=subprocess.DEVNULL) as load:
            try:
                load.send_signal(signal.SIGSTOP)
                while self.sql("SELECT count(*) >= 10000 FROM s") == [(False,)]:
                    self.assertIsNone(load.poll())
                    load.send_signal(signal.SIGCONT)
                    time.sleep(0.003)
                    load.send_signal(signal.SIGSTOP)
                yield load
            finally:
                load.kill()

    def test_replicas_copy_the_row_groups_and_views_follow(self):
        self.create(3)
        self.sql("""CREATE INDEX ON s (n);
            CREATE MATERIALIZED VIEW folded AS SELECT key, count(*) AS events FROM s GROUP BY key;
            CREATE MATERIALIZED VIEW latest AS SELECT n FROM s ORDER BY n DESC LIMIT 1""")
        self.nodes[0].run("ingest", "--quiet", "s", self.file)
        for node in self.nodes:
            self.await_sealed(node)
            self.assertGreater(metric(node, "events_sealed_by_copy"), ROWS / 2)
            self.check(node)
            self.assertEqual(node.sql("SELECT DISTINCT events FROM folded"), [(ROWS // 100,)])
            self.assertEqual(node.sql("TABLE latest"), [(ROWS - 1,)])
            self.assertEqual(node.sql("SELECT key FROM s WHERE n = 765432"), [("key 32",)])
        self.check(self.restored())

    def test_unsealed_row_groups_are_replayed_altered_and_erased(self):
        self.start(1, "--segment-bytes=1GB")
        self.sql(f"{STREAM} WITH (partitions = 3)")
        [node] = self.nodes
        node.run("ingest", "--quiet", "s", self.file)
        with killed(node):
            pass
        self.check(node)
        self.sql("ALTER STREAM s ADD COLUMN extra INT DEFAULT 5; DELETE FROM s WHERE n = 70000")
        left = "SELECT count(*), sum(extra)::BIGINT FROM s WHERE n BETWEEN 60001 AND 80000"
        for each in (node, self.restored()):
            self.assertEqual(each.sql(left), [(19_999, 99_995)])

    def test_a_recovery_keeps_the_events_before_a_damaged_entry(self):
        self.start(1)
        [node] = self.nodes
        until(lambda: (Path(node.folder) / "data/raft/entries").exists())
        self.sql("""CREATE STREAM log (n INT, note TEXT) WITH (partitions = 1);
            CREATE TABLE latest (n INT PRIMARY KEY, note TEXT) WITH (partitions = 1);
            CREATE MATERIALIZED VIEW total AS SELECT sum(n) AS n FROM log""")
        large = secrets.token_hex(1 << 20)
        with node.connect() as session:
            for name, row in itertools.product(["log", "latest"], [(1, ""), (2, large), (4, "")]):
                session.execute(f"INSERT INTO {name} VALUES (%s, %s)", row)
        sums = """SELECT (SELECT sum(n) FROM log)::INT, (SELECT sum(n) FROM latest)::INT,
            n::INT FROM total"""
        self.assertEqual(self.sql(sums), [(7, 7, 7)])

        node.kill()
        changed, removed = (Path(node.folder) / "data/raft/entries").iterdir()
        changed.write_bytes(changed.read_bytes()[:-1])
        removed.unlink()
        node.start()
        with self.assertRaisesRegex(psycopg.Error, "is damaged: .* run `alluvium recover`"):
            node.sql("SELECT sum(n) FROM log")

        node.kill()
        for words, outcome in [(["--dry-run"], "a recovery makes"), ([], "are discarded")]:
            report = node.run("recover", "--data-dir=data", *words, online=False)
            self.assertEqual(report.count(outcome), 2, report)
        node.start()
        self.assertEqual(once_available(lambda: node.sql(sums)), [(1, 1, 1)])
        self.sql("INSERT INTO log VALUES (8, ''); INSERT INTO latest VALUES (8, '')")
        self.assertEqual(self.sql(sums), [(9, 9, 9)])

    def test_a_load_outlasts_an_owner_and_a_new_column(self):
        self.create(3)
        with self.paused_load() as load:
            self.sql("ALTER STREAM s ADD COLUMN extra INT")
            load.send_signal(signal.SIGCONT)
            time.sleep(0.1)
            with killed(self.nodes[1]):
                self.assertEqual(load.wait(120), 0)
        for node in self.nodes:
            self.check(node)

    def test_a_load_outlasts_a_growth(self):
        self.create(3)
        with self.paused_load() as load:
            load.send_signal(signal.SIGCONT)
            self.sql("ALTER STREAM s SET (partitions = 6)")
            self.assertEqual(load.wait(120), 0)
        self.check(self.nodes[2], "_partition, _offset")

    def test_a_load_resumes_although_its_partitions_are_far_apart(self):
        self.create(3, ", replicas = 1")
        first = self.nodes[0]
        with self.paused_load("--producer=p") as load, self.nodes[1].frozen():
            load.send_signal(signal.SIGCONT)
            until(lambda: metric(first, "events_sealed_by_copy") > ROWS / 4)
            load.kill()
            # The node would otherwise go on forwarding the batches that it has received.
            first.kill()
            self.nodes[1].kill()
        with killed(*self.nodes):
            pass
        once_available(lambda: self.sql("SELECT count(*) FROM s"))
        with self.assertRaisesRegex(AssertionError, "Nothing was appended; .* same --batch-rows"):
            first.run("ingest", "--producer=p", "--batch-rows=7000", "s", self.file)
        first.run("ingest", "--producer=p", "s", self.file)
        self.check(first)

    def test_a_small_node_takes_other_appends_during_a_load(self):
        self.create(1, "", "--memory-bytes=256MB")
        self.sql("CREATE STREAM other (n INT)")
        with self.paused_load() as load:
            load.send_signal(signal.SIGCONT)
            while load.poll() is None:
                self.sql("INSERT INTO other VALUES (1)")
            self.assertEqual(load.returncode, 0)
        self.check(self.nodes[0])

    def test_a_cluster_that_holds_its_version_logs_arrow(self):
        self.create(1, "", HOLD)
        [node] = self.nodes
        node.run("ingest", "--quiet", "s", self.file)
        self.await_sealed(node)
        self.assertEqual(metric(node, "events_sealed_by_copy"), 0)
        self.check(node)
