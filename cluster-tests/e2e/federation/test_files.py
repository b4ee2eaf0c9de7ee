"""Queries over files, and `COPY` to them."""

import datetime
import decimal
import functools
import gzip
import http.server
import re
import ssl
import threading
import time
import uuid
from pathlib import Path

import duckdb
import pyarrow
import pyarrow.parquet

from .case import Case
from .servers import S3, Azurite, Node, Postgres, allow, until

TYPED = """SELECT n, n::int AS small, n / 4.0::float8 AS ratio, (n / 100.0)::numeric(9, 2) AS price,
    CASE WHEN n % 3 <> 0 THEN 'a,"b" ' || n END AS name, n % 2 = 0 AS even,
    DATE '2024-01-01' + n::int AS day, TIMESTAMPTZ '2024-01-01 00:00:00.5+00' AS at
    FROM generate_series(1, 300) AS t(n)"""

FOOTER_WITHOUT_COUNT = (
    Path(__file__).parents[3] / "node/crates/formats/src/files/binary/footer_without_count.parquet"
)


class Web(http.server.SimpleHTTPRequestHandler):
    """Serves a directory without ranges, and redirects `/to/PORT/path`.

    With `signed` in the query string it refuses HEAD, and with `unsized` it tells no length.
    """

    def send_header(self, keyword, value):
        if "unsized" not in self.path or keyword not in ["Content-Length", "Last-Modified"]:
            super().send_header(keyword, value)

    def send_head(self):
        if "signed" in self.path and self.command == "HEAD":
            return self.send_error(403)
        if found := re.fullmatch(r"/to/(\d+)(/.*)", self.path):
            self.send_response(302)
            self.send_header("Location", f"http://127.0.0.1:{found[1]}{found[2]}")
            self.end_headers()
            return None
        return super().send_head()

    def log_message(self, *_):
        self.server.requests += 1


class Files(Case):
    @classmethod
    def web_server(cls, tls=None):
        handler = functools.partial(Web, directory=cls.files)
        server = cls.enterClassContext(http.server.ThreadingHTTPServer(("127.0.0.1", 0), handler))
        if tls:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        server.port, server.requests = server.server_port, 0
        threading.Thread(target=server.serve_forever, daemon=True).start()
        cls.addClassCleanup(server.shutdown)
        return server

    @classmethod
    def setUpClass(cls):
        cls.files = cls.directory()
        cls.s3, cls.azure = cls.enterClassContext(S3()), cls.enterClassContext(Azurite())
        cls.postgres = cls.enterClassContext(Postgres(log_statement="all"))
        cls.web = cls.web_server()
        cls.flags = [f"--import-dir={cls.files}", allow(cls.s3, cls.azure, cls.postgres, cls.web)]
        cls.node = cls.enterClassContext(Node(*cls.flags))
        cls.node.sql(f"{cls.s3.server('s3')}; {cls.azure.server('azure')}")

    def write(self, path, rows, **options):
        (self.files / path).parent.mkdir(parents=True, exist_ok=True)
        pyarrow.parquet.write_table(pyarrow.table(rows), self.files / path, **options)

    def write_text(self, path, text):
        (self.files / path).parent.mkdir(parents=True, exist_ok=True)
        (self.files / ".draft").write_text(text)
        (self.files / ".draft").rename(self.files / path)

    def test_a_rollback_warns_that_it_keeps_a_file(self):
        notices = []
        with self.node.connect() as session:
            session.add_notice_handler(lambda notice: notices.append(notice.message_primary))
            session.execute("BEGIN; COPY (SELECT 1) TO 'kept.csv'; ROLLBACK")
        self.assertEqual(notices, ["files that COPY has written are not rolled back"])
        self.assertTrue((self.files / "kept.csv").exists())

    def plan(self, query):
        return "\n".join(plan for _, plan in self.node.sql(f"EXPLAIN {query}"))

    def test_one_query_over_four_systems_equals_duckdb(self):
        duck, nodes = duckdb.connect(), self.three_nodes(*self.flags)
        rows = "SELECT n AS id, n % 50 AS customer, n % 7 AS product, n % 5 + 1 AS quantity"
        orders = f"{rows} FROM generate_series(1, 5000) AS t(n)"
        customers = """CREATE TABLE customers AS SELECT n AS id, 'c' || n % 4 AS country,
            n * 10 AS credit FROM generate_series(0, 49) AS t(n)"""
        self.postgres.sql(customers)
        duck.execute(f"{customers}; CREATE TABLE orders AS {orders}")
        products = duck.sql("SELECT n AS id, (n + 0.25)::numeric(6, 2) AS price FROM range(7) t(n)")
        self.write("products.parquet", products.to_arrow_table())
        self.s3.put("shop/products.parquet", (self.files / "products.parquet").read_bytes())
        (self.files / "countries.csv").write_text("Code;Name\nc0;Åland\nc1;Peru\nc2;Chad\n")
        nodes[0].sql(f"""{self.s3.server("s3")}; {self.postgres.server("shop")};
            CREATE FOREIGN TABLE customers SERVER shop;
            CREATE STREAM orders (id BIGINT, customer BIGINT, product BIGINT, quantity BIGINT)
                PARTITION BY (id) WITH (partitions = 3, replicas = 1);
            INSERT INTO orders {orders}""")
        query = """SELECT n.name, count(*), sum(o.quantity * p.price) FROM orders o
            JOIN customers c ON c.id = o.customer JOIN read_parquet('{}') p ON p.id = o.product
            LEFT JOIN read_csv('{}') n ON n.code = c.country
            WHERE c.credit > 123 GROUP BY 1 ORDER BY 1"""
        local = query.format(self.files / "products.parquet", self.files / "countries.csv")
        expected = duck.sql(local).fetchall()
        self.assertEqual(len(expected), 4)
        for node in nodes:
            found = node.sql(query.format("s3://lake/shop/*.parquet", "countries.csv"))
            self.assertEqual(found, expected)
        self.assertIn('"customers" WHERE ("credit" > 123)', self.postgres.output())

    def test_every_format_returns_from_every_store_what_was_written(self):
        expected = self.node.sql(f"{TYPED} ORDER BY n")
        casts = "n, small, ratio, price::numeric(9, 2), name, even, day, at"
        for place in ["", f"{self.files}/", "s3://lake/", "az://lake/"]:
            for kind in ["parquet", "csv", "json"]:
                with self.subTest(place=place, kind=kind), self.node.connect() as session:
                    url = f"{place}new dir/é.{kind}"
                    copied = session.execute(f"COPY ({TYPED}) TO '{url}'")
                    self.assertEqual(copied.statusmessage, "COPY 300")
                    query = f"SELECT {casts} FROM read_{kind}('{url}') WHERE n > %s ORDER BY n"
                    self.assertEqual(session.execute(query, [0]).fetchall(), expected)
        written = pyarrow.parquet.read_table("lake/new dir/é.parquet", filesystem=self.s3.files)
        self.assertEqual([tuple(row.values()) for row in written.to_pylist()], expected)

    def test_intervals_return_from_parquet(self):
        spans = "('3 mons'), ('1 day 02:30:00'), ('-00:00:00.000001'), ('0 seconds'), (NULL)"
        rows = f"SELECT span::interval AS span FROM (VALUES {spans}) AS t (span)"
        self.node.sql(f"COPY ({rows}) TO 'spans.parquet'")
        found = self.node.sql("SELECT span::interval FROM read_parquet('spans.parquet')")
        self.assertEqual(found, self.node.sql(rows))

    def test_a_large_file_is_uploaded_in_parts(self):
        rows = "SELECT repeat(md5(n::text), 20) AS t FROM generate_series(1, 30000) AS t(n)"
        for url in ["s3://lake/large.csv", "az://lake/large.csv"]:
            self.node.sql(f"COPY ({rows}) TO '{url}'")
            found = self.node.sql(
                f"SELECT count(DISTINCT t), min(length(t)) FROM read_csv('{url}')"
            )
            self.assertEqual(found, [(30000, 640)])

    def test_hive_partitions_are_columns_and_rule_files_out(self):
        for day, shop in [(1, "a%2Fb"), (2, "c"), (3, "__HIVE_DEFAULT_PARTITION__")]:
            self.write(f"hive/day=2024-03-0{day}/shop={shop}/0.parquet", {"Order ID": [day, 10]})
        (self.files / "hive/_SUCCESS").write_text("done")
        query = "SELECT * FROM read_parquet('hive') WHERE order_id < 10 ORDER BY 1"
        days = [datetime.date(2024, 3, day) for day in (1, 2, 3)]
        expected = [(1, days[0], "a/b"), (2, days[1], "c"), (3, days[2], None)]
        self.assertEqual(self.node.sql(query), expected)
        self.node.sql("""CREATE SERVER here FOREIGN DATA WRAPPER file OPTIONS (url 'hive');
            CREATE FOREIGN TABLE hive SERVER here OPTIONS (path '**/*.parquet', filename 'true')""")
        (self.files / "hive/day=2024-03-01/shop=a%2Fb/0.parquet").write_text("damaged")
        query = "SELECT filename, sum(order_id) FROM hive WHERE day = '2024-03-02' GROUP BY 1"
        self.assertEqual(self.node.sql(query), [("hive/day=2024-03-02/shop=c/0.parquet", 12)])
        self.assertIn("1 of 3 files read, 2 pruned", self.plan(query))
        self.assertIn("day=2024-03-01", self.node.error("SELECT * FROM hive"))

    def test_files_of_different_ages_are_read_by_name(self):
        key = uuid.UUID(int=7)
        self.write("ages/1.parquet", {"n": pyarrow.array([1], pyarrow.int16())})
        self.write("ages/2.parquet", {"id": pyarrow.array([key.bytes], pyarrow.uuid()), "n": [2]})
        found = self.node.sql("SELECT n, id FROM read_parquet('ages/*') ORDER BY n")
        self.assertEqual(found, [(1, None), (2, key)])
        self.assertEqual(self.node.sql("SELECT count(*) FROM read_parquet('ages/*')"), [(2,)])

    def test_statistics_skip_row_groups_but_never_nan(self):
        rows = {"n": range(100_000), "x": [float("nan")] + [1.0] * 99_999}
        self.write("groups.parquet", rows, row_group_size=10_000)
        query = "SELECT n FROM read_parquet('groups.parquet') WHERE "
        self.assertEqual(self.node.sql(query + "x > 5"), [(0,)])
        plan = self.plan(f"ANALYZE {query} n = 55555")
        self.assertIn("row_groups_pruned_statistics=10 total → 1 matched", plan)

    def test_text_is_read_as_ingest_reads_it(self):
        text = "Amount;Day\r\n1,5;03/04/2024\r\n2,25;25/04/2024\r\n".encode("utf-16")
        (self.files / "saved.csv.gz").write_bytes(gzip.compress(text))
        found = self.node.sql("SELECT sum(amount)::numeric(5, 2), min(day) FROM read_csv('saved*')")
        self.assertEqual(found, [(decimal.Decimal("3.75"), datetime.date(2024, 4, 3))])
        (self.files / "bare.txt").write_text("a|1\nb|2\n")
        bare = "read_csv('bare.txt', header => false, delimiter = '|')"
        self.node.sql(f"CREATE STREAM bare AS SELECT * FROM {bare}")
        self.node.sql(f"INSERT INTO bare SELECT * FROM {bare}")
        self.assertEqual(self.node.sql("SELECT count(*) FROM bare"), [(4,)])

    def test_a_footer_that_says_no_rows_hides_none(self):
        (self.files / "old.parquet").write_bytes(FOOTER_WITHOUT_COUNT.read_bytes())
        for options in ["", ", time_zone => 'UTC'"]:
            found = self.node.sql(f"SELECT * FROM read_parquet('old.parquet'{options}) ORDER BY 1")
            self.assertEqual(found, [(1, "tea"), (2, "jam"), (3, "oats")])

    def test_a_directory_keeps_its_leading_zero(self):
        self.write_text("zips/zip=02134/floor=0/a.csv", "n\n1\n")
        self.write_text("zips/zip=2134/floor=-1/a.csv", "n\n2\n")
        found = self.node.sql("SELECT * FROM read_csv('zips') ORDER BY n")
        self.assertEqual(found, [(1, "02134", 0), (2, "2134", -1)])

    def test_files_share_their_decimal_mark(self):
        self.write_text("german/part=1/a.csv", "item;euros\nsofa;2.100\n")
        self.write_text("german/part=2/a.csv", "item;euros\ndesk;1.234,50\n")
        self.node.sql("""CREATE SERVER german FOREIGN DATA WRAPPER file OPTIONS (url 'german');
            CREATE FOREIGN TABLE german SERVER german;
            CREATE SOURCE german FROM 'german' INTO german_copy""")
        paths = map(str, sorted(self.files.glob("german/*/a.csv")))
        self.node.run("ingest", "--create", "german_load", *paths)
        until(lambda: self.node.sql("SELECT count(*) FROM german_copy") == [(2,)])
        for table in [
            "read_csv('german')",
            "read_csv('german') AS t (item TEXT, euros NUMERIC(9, 2))",
            "german",
            "german WHERE part = 1",
            "german_copy",
            "german_load",
        ]:
            self.assertEqual(self.node.noticed(f"SELECT max(euros) FROM {table}"), ([(2100,)], ""))

    def test_no_file_is_misread_because_the_sample_lacks_it(self):
        def write(folder, usual, second, third):
            """Writes so many files that the second and the third are in no sample."""
            for number, euros in enumerate([usual, second, third, *[usual] * 797]):
                self.write_text(f"{folder}/{number:03}.csv", f"item;euros\nsofa;{euros}\n")

        query = "SELECT max(euros) FROM read_csv({}) AS t (item TEXT, euros NUMERIC(9, 2))"
        write("many", "1,5", "2.100", "7")
        self.assertEqual(self.node.noticed(query.format("'many'")), ([(2100,)], ""))
        for *values, cause in [
            ("1.5", "2.100", "1,5", "contradicts"),
            ("1.5", "1,5", "2.100", "contradicts"),
            ("7", "2.100", "1,5", "do not settle it"),
        ]:
            write("many", *values)
            self.assertRegex(self.node.error(query.format("'many'")), f"{cause}.*decimal_mark")
        self.assertEqual(self.node.sql(query.format("'many', decimal_mark => 'comma'")), [(2100,)])

        self.node.sql("""CREATE STREAM many_copy (item TEXT, euros NUMERIC(9, 2));
            CREATE SOURCE many FROM 'many' INTO many_copy""")
        until(lambda: self.node.sql("SELECT count(*) > 2 FROM many_copy") == [(True,)])
        self.node.sql("DROP SOURCE many")
        self.assertEqual(self.node.sql("SELECT max(euros) FROM many_copy"), [(2100,)])

    def test_statements_pass_on_the_notices_of_the_readers(self):
        self.write_text("guess/a.csv", "Prices;\nitem;euros\nsofa;2.100\n")
        self.node.sql("CREATE SERVER guess FOREIGN DATA WRAPPER file OPTIONS (url 'guess')")
        for statement in [
            "SELECT * FROM read_csv('guess')",
            "SELECT * FROM read_csv('guess') t (item TEXT, euros REAL)",
            "CREATE FOREIGN TABLE guess SERVER guess",
            "SELECT * FROM guess",
            "CREATE STREAM guessed AS SELECT * FROM guess",
            "INSERT INTO guessed SELECT * FROM guess",
            "CREATE SOURCE guess FROM 'guess' INTO guess_copy",
        ]:
            notices = self.node.noticed(statement)[1]
            self.assertEqual(notices.count("guess/a.csv: took line 2 as the header"), 1, statement)
            self.assertEqual(notices.count("2.100 was read as a number with"), 1, statement)

    def test_a_query_or_a_source_declares_its_columns(self):
        self.write_text("typed/a.csv", "Zip,n,more\n2134,1.5,x\n")
        columns, expected = "n NUMERIC(9, 2), zip TEXT", [(decimal.Decimal("1.50"), "2134")]
        self.node.sql(f"CREATE SOURCE typed ({columns}) FROM 'typed' INTO typed")
        until(lambda: self.assertEqual(self.node.sql("SELECT * FROM typed"), expected))
        for call in [f"'typed') AS t ({columns})", f"'typed', columns => '{columns}')"]:
            self.assertEqual(self.node.sql(f"SELECT * FROM read_csv({call}"), expected)
        bare = "read_csv('typed', header => false, skip_rows => 1) t (\"A b\" INT, c REAL)"
        self.assertEqual(self.node.sql(f'SELECT t."A b", c FROM {bare}'), [(2134, 1.5)])
        for statement, error in [
            ("SELECT * FROM read_csv('typed') t (more INT)", 'column "more"'),
            ("SELECT * FROM read_csv('typed') t (zip, n INT)", "zip needs a type"),
            ("SELECT * FROM read_csv('typed', columns => 'n INT) x')", "end of the columns"),
            ("SELECT * FROM read_csv('none') t (n INT)", "no file matches"),
            ("CREATE SOURCE other (zip INT) FROM 'typed' INTO typed", 'no column "zip" of type'),
        ]:
            self.assertIn(error, self.node.error(statement))

    def test_a_dropped_source_is_created_again(self):
        create = "CREATE SOURCE again FROM 'again' INTO again WITH (interval = '100ms')"
        self.write_text("again/0.csv", "n\n0\n")
        self.node.sql(create)
        steps = ["SELECT 1", "DROP STREAM again", "DROP STREAM again; CREATE STREAM again (n INT)"]
        for count, step in enumerate([*steps, "DROP TABLE again_files, again"], 1):
            loaded = "SELECT count(*) FROM again_files WHERE state = 'loaded'"
            until(lambda count=count, loaded=loaded: self.node.sql(loaded) == [(count,)])
            self.node.sql(f"DROP SOURCE again; {step}")
            self.write_text(f"again/{count}.csv", f"n\n{count}\n")
            self.assertEqual("not loaded again" in self.node.noticed(create)[1], count == 1)
            expected = [(n,) for n in range(count + 1)]
            until(lambda rows=expected: self.node.sql("SELECT n FROM again ORDER BY 1") == rows)
        self.node.sql("CREATE TABLE taken_files (path TEXT PRIMARY KEY)")
        error = self.node.error("CREATE SOURCE taken FROM 'again' INTO again")
        self.assertIn("not a table of loaded files", error)

    def test_a_source_writes_nothing_after_it_is_paused_or_dropped(self):
        for number in range(2000):
            self.write_text(f"halted/{number}.csv", f"n\n{number}\n")
        create = "CREATE SOURCE halted FROM 'halted' INTO halted WITH (interval = '100ms')"
        written = "SELECT (SELECT count(*) FROM halted), count(*), sum(rows) FROM halted_files"
        steps = [(create, "PAUSE SOURCE halted"), ("RESUME SOURCE halted", "DROP SOURCE halted")]
        stopped = [(0, 0, 0)]
        for start, stop in steps:
            self.node.sql(start)
            until(lambda before=stopped[0][0]: self.node.sql(written)[0][0] > before)
            self.node.sql(stop)
            stopped = self.node.sql(written)
            time.sleep(1)
            self.assertEqual(self.node.sql(written), stopped, stop)

    def test_a_web_server_needs_neither_head_nor_a_length(self):
        self.write("plain.parquet", {"n": [1, 2]})
        self.write_text("plain.csv", "n\n1\n2\n")
        for kind in ["parquet", "csv"]:
            for query in ["signed", "unsized", "signed&unsized"]:
                url = f"http://127.0.0.1:{self.web.port}/plain.{kind}?{query}"
                self.assertEqual(self.node.sql(f"SELECT sum(n) FROM read_{kind}('{url}')"), [(3,)])
        url = f"http://127.0.0.1:{self.web.port}/none.csv?signed"
        self.assertIn("does not exist", self.node.error(f"SELECT * FROM read_csv('{url}')"))

    def test_a_web_server_is_followed_only_to_allowed_addresses(self):
        self.write("web.parquet", {"n": [1, 2]})
        other, base = self.web_server(), f"http://127.0.0.1:{self.web.port}"
        query = "SELECT sum(n) FROM read_parquet('{}/web.parquet')"
        self.assertEqual(self.node.sql(query.format(f"{base}/to/{self.web.port}")), [(3,)])
        for url in [f"{base}/to/{other.port}", f"http://localhost:{other.port}"]:
            self.assertIn("--connect-allow", self.node.error(query.format(url)))
        self.assertEqual(other.requests, 0)

    def test_https_needs_a_trusted_certificate_for_the_host(self):
        self.write("tls.parquet", {"n": [1, 2]})
        keys, tls = self.certificates("web"), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(keys / "web.pem", keys / "web.key")
        web = self.web_server(tls)
        flag = f"{allow(web)},localhost:{web.port}"
        trusting, distrusting = Node(flag), Node(flag)
        trusting.options["env"]["SSL_CERT_FILE"] = str(keys / "web.pem")
        query = f"SELECT sum(n) FROM read_parquet('https://localhost:{web.port}/tls.parquet')"
        with trusting, distrusting:
            self.assertEqual(trusting.sql(query), [(3,)])
            self.assertIn("certificate", trusting.error(query.replace("localhost", "127.0.0.1")))
            self.assertIn("certificate", distrusting.error(query))

    def test_no_path_leaves_the_import_directory(self):
        outside = self.directory()
        (outside / "a.csv").write_text("n\n1\n")
        (self.files / "link").symlink_to(outside)
        for path in [outside / "a.csv", f"../{outside.name}/a.csv", "link/a.csv", "link/*"]:
            for statement in [
                "SELECT * FROM read_csv('{}')",
                "COPY (SELECT 2) TO '{}' (FORMAT csv)",
            ]:
                error = self.node.error(statement.format(path))
                self.assertRegex(error, r"outside --import-dir|must not contain \.\.|a glob")
        self.assertEqual([path.read_text() for path in outside.iterdir()], ["n\n1\n"])

    def test_a_node_reaches_nothing_by_default(self):
        node, before = self.enterContext(Node()), self.web.requests
        self.assertIn("--import-dir", node.error("SELECT * FROM read_csv('a.csv')"))
        url = f"http://127.0.0.1:{self.web.port}/a.csv"
        self.assertIn("--connect-allow", node.error(f"SELECT * FROM read_csv('{url}')"))
        self.assertEqual(self.web.requests, before)

    def test_errors_name_the_cause(self):
        (self.files / "bad.csv").write_text('a,b\n1,"open\n')
        for statement, expected in [
            ("SELECT * FROM read_csv('none/*.csv')", "no file matches none/*.csv"),
            ("SELECT * FROM read_csv('s3://lake/none.csv')", "no file matches"),
            ("SELECT * FROM read_csv('s3://other/a.csv')", "CREATE SERVER"),
            ("SELECT * FROM read_csv('bad.csv')", "line 2"),
            ("SELECT * FROM read_csv('bad.csv', delimitr => ';')", '"delimiter"'),
            ("SELECT * FROM read_csv(now()::text)", "constants"),
            ("COPY (SELECT 1) TO 'a.xls'", "FORMAT"),
            ("COPY (SELECT 1 / 0) TO 'failed.csv'", "zero"),
            ("CREATE MATERIALIZED VIEW v AS SELECT * FROM read_csv('bad.csv')", "CREATE SOURCE"),
        ]:
            with self.subTest(statement):
                self.assertIn(expected, self.node.error(statement))
        self.assertFalse((self.files / "failed.csv").exists())
