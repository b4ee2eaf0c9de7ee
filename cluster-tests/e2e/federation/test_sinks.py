"""Sinks keep PostgreSQL's tables and Parquet files complete, and write nothing twice."""

import random
import time

import pyarrow.parquet

from .case import Case
from .servers import S3, Azurite, Node, Postgres, allow, until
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
                until(write)
            victim = postgres if number % 2 else self.leader(nodes)
            victim.kill()
            victim.start()
        for _ in range(10):
            until(write)
            self.converges(nodes[1], postgres, "SELECT team, points FROM totals ORDER BY 1")
            self.converges(nodes[2], postgres, "SELECT place, id, points FROM best ORDER BY 1")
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
        self.converges(node, postgres, "SELECT * FROM t")
        self.converges(node, postgres, "SELECT * FROM prices")
        node.sql("INSERT INTO t (id, x, price) VALUES ('', '-Infinity', 1.5)")
        self.converges(node, postgres, "SELECT * FROM t ORDER BY id")
        self.fails_with(node, "sink", "prices", 'server "app"')
        node.sql("DELETE FROM t WHERE id <> ''")
        until(lambda: node.status("sink", "prices")[0] == "running")
        postgres.sql("ALTER TABLE t DROP x")
        node.sql("UPDATE t SET x = 1")
        self.fails_with(node, "sink", "t", '"x"')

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
            victim = self.leader(nodes)
            until(lambda: nodes[0].sql("SELECT count(*) FROM events"))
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
