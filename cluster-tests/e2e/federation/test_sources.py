"""Sources keep tables equal to PostgreSQL's, and load each file once."""

import os
import random
import shutil
import time

from playwright.sync_api import expect, sync_playwright

from .case import Case
from .servers import S3, Node, Postgres, allow, until

ROUNDS = int(os.environ.get("FEDERATION_ROUNDS", "6"))
BY_TELLER = """SELECT t.tid, t.tbalance, count(*) AS accounts, sum(a.abalance) AS balance
    FROM pgbench_accounts a JOIN pgbench_tellers t ON a.aid % 10 + 1 = t.tid GROUP BY 1, 2"""


class Replication(Case):
    @classmethod
    def setUpClass(cls):
        cls.postgres = cls.enterClassContext(Postgres())
        cls.node = cls.enterClassContext(Node(allow(cls.postgres)))
        cls.node.sql(f"{cls.postgres.server('shop')}; CREATE SCHEMA shop")

    def source(self, name, columns, options=""):
        self.postgres.sql(f"CREATE TABLE {name} {columns}")
        self.node.sql(f"""CREATE FOREIGN TABLE shop.{name} SERVER shop;
            CREATE SOURCE {name} FROM shop.{name} INTO {name} {options}""")
        until(lambda: self.assertEqual(self.node.status("source", name), ("running", "")))

    def change(self, table, statements, columns="*"):
        self.postgres.sql(statements)
        self.converges(self.node, self.postgres, f"SELECT {columns} FROM {table} ORDER BY 1")

    def test_pgbench_with_kills_on_both_sides(self):
        postgres = self.enterContext(Postgres())
        postgres.pgbench("--initialize").communicate()
        postgres.sql("""DELETE FROM pgbench_accounts WHERE aid > 20000;
            ALTER TABLE pgbench_history ADD id bigserial PRIMARY KEY""")
        nodes, seeded = self.three_nodes(allow(postgres)), random.Random(1)
        nodes[0].sql(f"""{postgres.server("bank")}; CREATE SCHEMA bank;
            IMPORT FOREIGN SCHEMA public FROM SERVER bank INTO bank;
            CREATE TABLE pgbench_accounts (aid INT PRIMARY KEY, abalance INT, filler TEXT)
                WITH (partitions = 3)""")
        for table in ["accounts", "tellers", "history"]:
            nodes[0].sql(f"CREATE SOURCE {table} FROM bank.pgbench_{table} INTO pgbench_{table}")
        nodes[0].sql(f"CREATE MATERIALIZED VIEW by_teller AS {BY_TELLER}")
        for number in range(ROUNDS):
            with postgres.pgbench("--no-vacuum", "--client=2", "--time=4", "--rate=400"):
                time.sleep(seeded.uniform(0.2, 3))
                source = seeded.choice(["accounts", "tellers", "history"])
                victim = postgres if number % 3 == 2 else self.runner(nodes, "source", source)
                victim.kill()
                time.sleep(seeded.uniform(0, 2))
                victim.start()
        accounts = "SELECT aid, abalance, rtrim(filler) FROM pgbench_accounts ORDER BY 1"
        self.converges(nodes[1], postgres, accounts)
        self.converges(
            nodes[2], postgres, "SELECT id, delta, mtime FROM pgbench_history ORDER BY 1"
        )
        view = "SELECT * FROM by_teller ORDER BY 1"
        self.converges(nodes[0], postgres, view, f"{BY_TELLER} ORDER BY 1")
        self.assertLess(500, postgres.sql("SELECT count(*) FROM pgbench_history")[0][0])

        current = "SELECT state, id FROM system.views"
        before, [(_, generation)] = nodes[0].sql(view), nodes[0].sql(current)
        postgres.kill()
        self.fails_with(nodes[0], "source", "accounts", 'server "bank"')
        runner = self.runner(nodes, "source", "accounts")
        until(lambda: self.assertIn('name="accounts",state="failing"', runner.metrics()))
        nodes[0].sql("REBUILD VIEW by_teller")
        until(lambda: self.assertEqual(nodes[0].sql(current), [("serving", generation + 1)]))
        self.assertEqual(nodes[0].sql(view), before)

    def test_no_change_is_applied_twice_across_restarts(self):
        self.source("counter", "(id int PRIMARY KEY, n int)")
        events = "SELECT sum(events) FROM system.streams WHERE name = 'counter'"
        for n in range(3):
            self.change("counter", f"INSERT INTO counter VALUES ({n}, 0)")
            self.node.kill()
            self.node.start()
        self.change("counter", "UPDATE counter SET n = 1")
        self.assertEqual(self.node.sql(events), [(6,)])

    def test_every_kind_of_change(self):
        self.source("docs", "(id text PRIMARY KEY, n int, body text, at timestamptz, list text[])")
        large = "(SELECT string_agg(md5(n::text), '') FROM generate_series(1, 2000) n)"
        for statements in [
            f"INSERT INTO docs VALUES ('it''s', 1, {large}, now(), '{{a,NULL,\"b c\"}}'),"
            " ('', 2, '', NULL, NULL)",
            "UPDATE docs SET n = n + 1",
            "UPDATE docs SET id = id || '2'; UPDATE docs SET id = id || '3'",
            "ALTER TABLE docs REPLICA IDENTITY FULL; UPDATE docs SET n = NULL",
            "DELETE FROM docs WHERE body = ''; INSERT INTO docs VALUES ('23', 9)",
            "INSERT INTO docs SELECT n, n FROM generate_series(100, 40000) n",
            "TRUNCATE docs; INSERT INTO docs VALUES ('last')",
        ]:
            self.change("docs", statements)
        until(lambda: self.assertEqual(self.node.status("source", "docs"), ("running", "")))

    def test_a_schema_change_is_followed_or_named(self):
        self.source("moving", "(id int PRIMARY KEY, n int, day date)")
        self.change("moving", "INSERT INTO moving VALUES (1, 1, '2024-01-01')")
        self.change("moving", "ALTER TABLE moving ADD more text DEFAULT 'a'", "id, n")
        self.node.sql("ALTER TABLE moving ADD COLUMN more TEXT")
        self.change("moving", "ALTER TABLE moving ALTER n TYPE bigint USING n * 100")
        self.postgres.sql("UPDATE moving SET day = 'infinity'")
        self.converges(
            self.node, self.postgres, "SELECT day FROM moving", "SELECT date '9999-12-31'"
        )
        self.change("moving", "UPDATE moving SET day = NULL")
        self.postgres.sql("ALTER TABLE moving ALTER n TYPE text")
        self.fails_with(self.node, "source", "moving", 'column "n"')
        self.postgres.sql("ALTER TABLE moving DROP n; INSERT INTO moving VALUES (2)")
        self.node.sql("ALTER TABLE moving DROP COLUMN n")
        self.change("moving", "INSERT INTO moving VALUES (3)")

    def test_pause_resume_and_drop(self):
        self.source("paused", "(id int PRIMARY KEY)")
        slots = "SELECT active FROM pg_replication_slots WHERE slot_name LIKE '{}%'"
        [(name,)] = self.postgres.sql(
            "SELECT pubname FROM pg_publication_tables WHERE tablename = 'paused'"
        )
        self.node.sql("PAUSE SOURCE paused")
        until(lambda: self.postgres.sql(slots.format(name)) == [(False,)])
        self.postgres.sql("INSERT INTO paused VALUES (1)")
        self.assertEqual(self.node.status("source", "paused")[0], "paused")
        self.assertEqual(self.node.sql("SELECT * FROM paused"), [])
        self.node.sql("RESUME SOURCE paused")
        self.change("paused", "INSERT INTO paused VALUES (2)")
        self.assertIn('used by source "paused"', self.node.error("DROP TABLE paused"))
        self.node.sql("DROP SOURCE paused; DROP TABLE paused")
        self.assertEqual(self.postgres.sql(slots.format(name)), [])
        self.assertEqual(
            self.postgres.sql(f"SELECT 1 FROM pg_publication WHERE pubname = '{name}'"), []
        )

    def test_the_console_shows_and_pauses_a_source(self):
        self.source("shown", "(id int PRIMARY KEY, n int)")
        with sync_playwright() as playwright:
            browser = playwright.chromium.launch(executable_path=shutil.which("chromium"))
            page = browser.new_page()
            page.goto(f"http://{self.node.http}/console/#connectors")
            row = page.locator('[aria-label="Sources"] tbody tr', has_text="public.shown on shop")
            expect(row).to_contain_text("running", timeout=30_000)
            self.postgres.sql("ALTER TABLE shown DROP n")
            expect(row).to_contain_text('no column "n"', timeout=30_000)
            row.get_by_role("button", name="Pause").click()
            expect(row).to_contain_text("paused", timeout=30_000)
        self.assertEqual(self.node.status("source", "shown")[0], "paused")

    def test_polling_writes_only_what_differs(self):
        self.source(
            "polled", "(id int PRIMARY KEY, x float8)", "WITH (mode 'poll', interval '100ms')"
        )
        self.change("polled", "INSERT INTO polled SELECT n, n / 3.0 FROM generate_series(1, 100) n")
        self.change(
            "polled", "DELETE FROM polled WHERE id = 1; UPDATE polled SET x = 0 WHERE id = 2"
        )
        events = "SELECT sum(events) FROM system.streams WHERE name = 'polled'"
        self.assertEqual(self.node.sql(events), [(102,)])

    def test_a_table_without_a_key_is_not_published(self):
        self.postgres.sql("CREATE TABLE keyless AS SELECT 1 AS id")
        self.node.sql("CREATE FOREIGN TABLE shop.keyless SERVER shop")
        create = "CREATE SOURCE keyless FROM shop.keyless INTO keyless"
        self.assertIn("PRIMARY KEY", self.node.error(create))
        self.node.sql("CREATE TABLE keyless (id INT PRIMARY KEY)")
        self.assertIn("mode 'poll'", self.node.error(create))
        self.node.sql(f"{create} WITH (mode = 'poll', interval = '100ms')")
        self.change("keyless", "UPDATE keyless SET id = 2")


class Loading(Case):
    def test_each_file_is_loaded_once_through_kills(self):
        s3, seeded = self.enterContext(S3()), random.Random(2)
        nodes = self.three_nodes(allow(s3))
        nodes[0].sql(f"""{s3.server("s3")};
            CREATE STREAM events (n BIGINT, round INT) PARTITION BY (n) WITH (partitions = 3);
            CREATE SOURCE events FROM 's3://lake/in/' INTO events WITH (interval = '100ms')""")
        content = ("n\n" + "".join(f"{n}\n" for n in range(200_000))).encode()
        for number in range(ROUNDS):
            victim = self.runner(nodes, "source", "events")
            s3.put(f"in/round={number}/a.csv", content)
            begun = f"SELECT 1 FROM events WHERE round = {number} LIMIT 1"
            until(lambda begun=begun: nodes[0].sql(begun) == [(1,)])
            time.sleep(seeded.uniform(0, 0.05))
            victim.kill()
            victim.start()
        files = "SELECT state, rows FROM events_files"
        until(lambda: self.assertEqual(nodes[0].sql(files), [("loaded", 200_000)] * ROUNDS))
        counts = "SELECT round, count(*), count(DISTINCT n) FROM events GROUP BY 1 ORDER BY 1"
        self.assertEqual(nodes[0].sql(counts), [(it, 200_000, 200_000) for it in range(ROUNDS)])

    def test_a_bad_file_loads_nothing_and_holds_up_no_other(self):
        files, numbers = self.directory(), "SELECT n FROM numbers ORDER BY 1"
        node = self.enterContext(Node(f"--import-dir={files}"))

        def add(name, text):
            (files / ".draft").write_text(text)
            (files / ".draft").rename(files / name)

        add("1.csv", "n\n1\n")
        node.sql("CREATE SOURCE s FROM '*.csv' INTO numbers WITH (interval = '100ms')")
        add("2.csv", "n\n" + "2\n" * 20_000 + "two\n")
        add("3.csv", "n\n3\n")
        self.fails_with(node, "source", "s", "2.csv")
        until(lambda: self.assertEqual(node.sql(numbers), [(1,), (3,)]))
        add("1.csv", "n\n-1\n")
        add("2.csv", "n\n2\n")
        until(lambda: node.status("source", "s")[0] == "running")
        self.assertEqual(node.sql(numbers), [(1,), (2,), (3,)])

    def test_headers_and_directories_may_have_former_names(self) -> None:
        files = self.directory()
        (files / "k=1").mkdir()
        (files / "k=1/a.csv").write_text("a,b\n2,3\n")
        node = self.enterContext(Node(f"--import-dir={files}"))
        node.sql("CREATE STREAM renamed (k INT, a INT, b INT)")
        node.sql("ALTER STREAM renamed RENAME a TO aa")
        node.sql("ALTER STREAM renamed RENAME k TO kk")
        node.sql("CREATE SOURCE s FROM '**/*.csv' INTO renamed")
        until(lambda: self.assertEqual(node.sql("SELECT * FROM renamed"), [(1, 2, 3)]))

    def test_a_later_directory_is_converted_only_to_a_declared_type(self) -> None:
        files = self.directory()
        for directory in ["zip=2134", ".later"]:
            (files / directory).mkdir()
        (files / "zip=2134/a.csv").write_text("n\n1\n")
        (files / ".later/a.csv").write_text("n\n2\n")
        node = self.enterContext(Node(f"--import-dir={files}"))
        for name, columns in [("inferred", ""), ("declared", "(n INT, zip BIGINT)")]:
            node.sql(f"""CREATE SOURCE {name} {columns} FROM 'zip=*/*.csv' INTO {name}
                WITH (interval = '100ms')""")
        (files / ".later").rename(files / "zip=02134")
        until(lambda: self.assertEqual(node.sql("SELECT zip FROM declared"), [(2134,), (2134,)]))
        until(lambda: self.assertRegex(node.status("source", "inferred")[1], '"02134".*TEXT'), 15)
        self.assertEqual(node.sql("SELECT n, zip FROM inferred"), [(1, 2134)])

    def test_a_leading_zero_outside_the_sample_is_kept(self) -> None:
        files = self.directory()
        for k in range(100):
            code = "02134" if k == 50 else "12345"
            (files / f"{k:03}.csv").write_text(f"k,zip\n{k},{code}\n")
        node = self.enterContext(Node(f"--import-dir={files}"))
        self.assertEqual(node.sql("SELECT * FROM read_csv('*.csv') WHERE k = 50"), [(50, "02134")])
