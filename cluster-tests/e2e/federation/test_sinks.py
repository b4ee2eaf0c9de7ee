"""Sinks keep PostgreSQL's tables and Parquet files complete, and write nothing twice."""

import random
import shutil
import time

import pyarrow.parquet

from .case import Case
from .servers import S3, Azurite, Node, Postgres, allow, once_available, until
from .test_sources import ROUNDS


class Sinks(Case):
    def test_views_reach_postgres_through_kills(self):
        postgres, seeded = self.enterContext(Postgres()), random.Random(3)
        postgres.sql("""CREATE TABLE totals (team int PRIMARY KEY, points bigint, note text);
            CREATE TABLE best (place bigint PRIMARY KEY, id int, points int);
            INSERT INTO totals VALUES (-1, 0, 'stale'), (0, 0, 'kept')""")
        nodes = self.three_nodes(allow(postgres))
        nodes[0].sql(f"""{postgres.server("app")}; CREATE SCHEMA app;
            IMPORT FOREIGN SCHEMA public FROM SERVER app INTO app;
            CREATE STREAM goals (team INT, points INT) WITH (partitions = 2);
            CREATE TABLE players (id INT PRIMARY KEY, points INT);
            INSERT INTO goals VALUES (0, 1);
            COMMIT;
            CREATE MATERIALIZED VIEW totals AS
                SELECT team, sum(points) AS points FROM goals GROUP BY 1;
            CREATE MATERIALIZED VIEW best AS SELECT * FROM (SELECT id, points,
                row_number() OVER (ORDER BY points DESC, id) AS place FROM players) t
                WHERE place <= 20;
            CREATE SINK totals FROM totals INTO app.totals;
            CREATE SINK best FROM best INTO app.best""")

        def write():
            key, points = seeded.randrange(40), seeded.randrange(1000)
            nodes[0].sql(f"""INSERT INTO goals VALUES ({key}, {points});
                DELETE FROM players WHERE id IN ({key}, {points % 40});
                INSERT INTO players VALUES ({key}, {points})""")

        for number in range(ROUNDS):
            for _ in range(15):
                once_available(write)
            sink = "best" if number % 4 else "totals"
            victim = postgres if number % 2 else self.runner(nodes, "sink", sink)
            victim.kill()
            victim.start()
        for _ in range(10):
            once_available(write)
            self.delivers(nodes[1], postgres, "SELECT team, points FROM totals ORDER BY 1")
            self.delivers(nodes[2], postgres, "SELECT place, id, points FROM best ORDER BY 1")
        self.assertEqual(postgres.sql("SELECT note FROM totals WHERE team = 0"), [("kept",)])

    def test_values_and_keys_in_postgres(self):
        postgres = self.enterContext(Postgres())
        node = self.enterContext(Node(allow(postgres)))
        columns = """(id TEXT PRIMARY KEY, x FLOAT8, price NUMERIC(9, 2), at TIMESTAMPTZ, raw BYTEA,
            span INTERVAL, doc JSON, list TEXT[], key UUID)"""
        postgres.sql(f"CREATE TABLE t {columns}; CREATE TABLE prices (price numeric PRIMARY KEY)")
        node.sql(rf"""{postgres.server("app")}; CREATE SCHEMA app; CREATE TABLE t {columns};
            IMPORT FOREIGN SCHEMA public FROM SERVER app INTO app; CREATE SINK t FROM t INTO app.t;
            INSERT INTO t VALUES ('''); --', 0.1, 1.5, now(), '\x00ff', '-1 day 2.5 seconds',
                '{{"a": "\""}}', ARRAY['a"\', NULL, 'NULL', ''], gen_random_uuid());
            CREATE MATERIALIZED VIEW prices AS SELECT price FROM t;
            CREATE SINK prices FROM prices INTO app.prices""")
        self.delivers(node, postgres, "SELECT * FROM t")
        self.delivers(node, postgres, "SELECT * FROM prices")
        node.sql("INSERT INTO t (id, x, price) VALUES ('', '-Infinity', 1.5)")
        self.delivers(node, postgres, "SELECT * FROM t ORDER BY id")
        self.fails_with(node, "sink", "prices", 'server "app"')
        node.sql("DELETE FROM t WHERE id <> ''")
        until(lambda: node.status("sink", "prices")[0] == "running")
        postgres.sql("ALTER TABLE t DROP x")
        node.sql("UPDATE t SET x = 1")
        self.fails_with(node, "sink", "t", '"x"')

    def test_a_postgres_table_that_is_emptied_is_filled_again(self):
        postgres = self.enterContext(Postgres())
        node = self.enterContext(Node(allow(postgres)))
        steps = {
            "recreated": "DROP TABLE {0}; CREATE TABLE {0} (id int PRIMARY KEY, n int)",
            "truncated": "TRUNCATE {0}",
            "emptied": "DELETE FROM {0}",
            "thinned": "DELETE FROM {0} WHERE id = 2",
        }
        node.sql(f"""{postgres.server("app")}; CREATE TABLE t (id INT PRIMARY KEY, n INT);
            INSERT INTO t VALUES (1, 10), (2, 20)""")
        for name in steps:
            postgres.sql(f"CREATE TABLE {name} (id int PRIMARY KEY, n int)")
            node.sql(f"CREATE FOREIGN TABLE {name} SERVER app")
            node.sql(f"CREATE SINK {name} FROM t INTO {name}")
        rows = "SELECT * FROM {} ORDER BY 1"
        for change in ["SELECT 1", "INSERT INTO t VALUES (3, 30)"]:
            for name, step in steps.items():
                self.delivers(node, postgres, rows.format("t"), rows.format(name))
                postgres.sql(step.format(name))
            node.sql(change)
        for name in steps:
            self.delivers(node, postgres, rows.format("t"), rows.format(name))

    def test_keys_that_are_equal_only_in_postgres_stop_the_sink(self):
        postgres = self.enterContext(Postgres())
        node = self.enterContext(Node(allow(postgres)))
        postgres.sql("""CREATE EXTENSION citext; CREATE TABLE t (name citext PRIMARY KEY, n bigint);
            CREATE TABLE v (name citext PRIMARY KEY, n bigint)""")
        node.sql(f"""{postgres.server("app")}; CREATE SCHEMA app;
            IMPORT FOREIGN SCHEMA public FROM SERVER app INTO app;
            CREATE TABLE t (name TEXT PRIMARY KEY, n BIGINT); CREATE STREAM s (name TEXT, n INT);
            CREATE MATERIALIZED VIEW v AS SELECT name, sum(n) AS n FROM s GROUP BY 1;
            CREATE SINK t FROM t INTO app.t; CREATE SINK v FROM v INTO app.v""")
        for local, sink in [("t", "t"), ("s", "v")]:
            node.sql(f"INSERT INTO {local} VALUES ('Ann', 1)")
            self.delivers(node, postgres, f"SELECT * FROM {sink}")
            node.sql(f"INSERT INTO {local} VALUES ('ann', 2)")
            self.fails_with(node, "sink", sink, "which are equal in the primary key")
            self.assertEqual(postgres.sql(f"SELECT * FROM {sink}"), [("Ann", 1)])
        node.sql("DELETE FROM t WHERE name = 'Ann'")
        self.delivers(node, postgres, "SELECT * FROM t")

    def test_a_stream_reaches_files_once_through_kills(self):
        s3, azure, files = self.enterContext(S3()), self.enterContext(Azurite()), self.directory()
        nodes, seeded = (
            self.three_nodes(allow(s3, azure), f"--import-dir={files}"),
            random.Random(4),
        )
        places = ["s3://lake/out", "az://lake/out", "out"]
        nodes[0].sql(f"""{s3.server("s3")}; {azure.server("azure")};
            CREATE STREAM events (n BIGINT) PARTITION BY (n) WITH (partitions = 3);
            CREATE MATERIALIZED VIEW total AS SELECT count(*) AS n FROM events;
            CREATE SINK total FROM total INTO 'views' WITH (interval = '100ms')""")
        for number, url in enumerate(places):
            nodes[0].sql(
                f"CREATE SINK s{number} FROM events INTO '{url}' WITH (interval = '100ms')"
            )
        for number in range(ROUNDS):
            victim = self.runner(nodes, "sink", f"s{number % len(places)}")
            once_available(lambda: nodes[0].sql("SELECT count(*) FROM events"))
            nodes[0].sql(
                f"INSERT INTO events SELECT * FROM generate_series({number}0000, {number}9999)"
            )
            time.sleep(seeded.uniform(0, 0.3))
            victim.kill()
            victim.start()
        count = ROUNDS * 10_000
        for url in places:
            counts = f"SELECT count(*), count(DISTINCT n) FROM read_parquet('{url}')"
            until(lambda counts=counts: self.assertEqual(nodes[1].sql(counts), [(count, count)]))
        read = pyarrow.parquet.read_table
        self.assertEqual(
            sorted(read("lake/out", filesystem=s3.files)["n"].to_pylist()), [*range(count)]
        )
        until(lambda: self.assertEqual(read(files / "views").to_pylist(), [{"n": count}]))


class Restores(Case):
    """A restored cluster gives the offsets of the events that it has lost to new ones."""

    def setUp(self):
        self.files, self.expected, self.written = self.directory(), [], {}
        self.node = self.enterContext(Node(f"--import-dir={self.files}"))
        self.node.sql("""CREATE STREAM events (n BIGINT) PARTITION BY (n) WITH (partitions = 2);
            CREATE SINK archive FROM events INTO 'out' WITH (interval = '100ms')""")

    def add(self, first, count):
        self.node.sql(f"INSERT INTO events SELECT * FROM generate_series({first}, {first + count})")
        self.expected += range(first, first + count + 1)

    def check(self):
        """Waits until the files have each event once, and checks that none of them has changed."""

        def compare():
            found = pyarrow.parquet.read_table(self.files / "out").to_pydict()
            self.assertEqual(sorted(found.get("n", [])), sorted(self.expected))

        until(compare)
        until(lambda: self.node.status("sink", "archive") == ("running", ""))
        written = {path: path.read_bytes() for path in self.files.glob("out/*.parquet")}
        self.assertLessEqual(self.written.items(), written.items())
        self.written = written

    def restore(self):
        self.node.kill()
        shutil.rmtree(self.node.folder / "data")
        self.node.run("backup", "restore", "backups", "--data-dir=data", online=False)
        self.node.start()

    def test_a_restore_from_between_two_files_or_from_within_one(self):
        self.add(0, 20)
        self.check()
        self.node.sql("PAUSE SINK archive")
        self.add(100, 20)
        self.node.run("backup", "create", "backups")
        self.add(200, 20)
        self.node.sql("RESUME SINK archive")
        self.check()
        # The same values are new events, and so are those that precede the resumption.
        for first in [200, 300]:
            self.restore()
            self.add(first, 50)
            self.node.sql("RESUME SINK archive")
            self.check()
        self.node.run("backup", "create", "backups")
        self.add(400, 20)
        self.check()
        self.restore()
        self.node.sql("RESUME SINK archive")
        self.add(500, 50)
        self.check()
        self.node.kill()
        self.node.start()
        self.add(600, 20)
        self.check()

    def test_a_deleted_event_does_not_make_a_lost_file_count(self):
        self.add(0, 20)
        self.check()
        self.node.run("backup", "create", "backups")
        self.add(100, 20)
        self.check()
        self.restore()
        self.add(200, 50)
        self.node.sql("RESUME SINK archive")
        self.check()
        # The deleted events have the offsets at which the files of the lost history start.
        self.node.sql("DELETE FROM events WHERE n BETWEEN 200 AND 207")
        self.node.run("backup", "create", "backups")
        self.restore()
        self.add(300, 20)
        self.node.sql("RESUME SINK archive")
        self.check()

    def test_a_recovery_from_a_copy_of_the_disk(self):
        self.add(0, 20)
        self.check()
        with self.node.frozen():
            shutil.copytree(self.node.folder / "data", self.node.folder / "copy")
        self.add(100, 20)
        self.check()
        self.node.kill()
        shutil.rmtree(self.node.folder / "data")
        (self.node.folder / "copy").rename(self.node.folder / "data")
        self.node.run("recover", "--data-dir=data", online=False)
        self.node.start()
        self.add(200, 50)
        self.node.sql("RESUME SINK archive")
        self.check()

    def test_files_list_their_appends_and_those_of_earlier_releases_need_not(self):
        self.node.sql("PAUSE SINK archive")
        self.add(0, 20)
        self.node.run("backup", "create", "backups")
        self.add(100, 20)
        self.node.sql("RESUME SINK archive")
        self.check()
        listed = []
        for path, content in self.written.items():
            metadata = pyarrow.parquet.read_metadata(path).metadata
            start, end = map(int, metadata[b"alluvium.appends.v1"].split(b"-"))
            appends = pyarrow.parquet.read_table(pyarrow.BufferReader(content[start:end]))
            listed += [(row["appended_at"], row["last_offset"]) for row in appends.to_pylist()]
            rows = pyarrow.parquet.read_table(path)
            rows = rows.replace_schema_metadata({"alluvium.end": metadata[b"alluvium.end"]})
            pyarrow.parquet.write_table(rows, path)
        appends = """SELECT (extract(epoch FROM _appended_at) * 1000000)::bigint, max(_offset)
            FROM events GROUP BY _partition, _appended_at"""
        self.assertCountEqual(listed, self.node.sql(appends))
        self.written = {}
        # Such files are told from later events by their time, which may be a little off.
        time.sleep(0.3)
        self.restore()
        self.node.sql("RESUME SINK archive")
        self.add(200, 50)
        self.check()
