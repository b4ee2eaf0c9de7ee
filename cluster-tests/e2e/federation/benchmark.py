"""The benchmarks of foreign data. Prints Markdown.

    ALLUVIUM_BIN=path python -m federation.benchmark DUCKDB

DUCKDB is DuckDB's command line with the extension httpfs, such as conda-forge's, which is unsigned.
"""

import re
import socket
import socketserver
import statistics
import subprocess
import sys
import threading
import time

import duckdb
import pyarrow.parquet

from .servers import S3, STORE_KEY, Node, Postgres, allow, until

REPETITIONS, FILES, FILE_ROWS = 5, 8, 2_500_000
ROWS = """SELECT n AS id, (hash(n) % 100000)::int AS customer, 'kind ' || hash(n + 1) % 20 AS kind,
    (hash(n + 2) % 10000 / 100)::numeric(9, 2) AS price, md5(n::text) AS note
    FROM range({}, {}) t(n)"""
# Each query has the columns that it needs, and the ids of the rows in which it needs them.
QUERIES = {
    "a sum": ("SELECT sum(price) FROM {}", ["price"], None),
    "20 groups": ("SELECT kind, sum(price) FROM {} GROUP BY 1 ORDER BY 1", ["kind", "price"], None),
    "top 10 of 100,000 groups": (
        "SELECT customer, sum(price) FROM {} GROUP BY 1 ORDER BY 2 DESC, 1 LIMIT 10",
        ["customer", "price"],
        None,
    ),
    "a text search": ("SELECT count(*) FROM {} WHERE note LIKE '%abcde%'", ["note"], None),
    "1 % of the rows": (
        "SELECT max(note) FROM {} WHERE id BETWEEN 7000000 AND 7200000",
        ["id", "note"],
        (7_000_000, 7_200_000),
    ),
}
TABLE = "read_parquet('s3://lake/sales/*.parquet')"


class Counter(socketserver.ThreadingTCPServer):
    """A proxy that counts the bytes of the responses."""

    daemon_threads = True

    def __init__(self, target):
        super().__init__(("127.0.0.1", 0), None)
        self.target, self.port, self.sizes = target, self.server_address[1], []
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def finish_request(self, request, _):
        def copy(source, sink, sizes):
            while data := source.recv(1 << 20):
                sizes.append(len(data))
                sink.sendall(data)

        with socket.create_connection(("127.0.0.1", self.target.port)) as store:
            threading.Thread(target=copy, args=(request, store, []), daemon=True).start()
            copy(store, request, self.sizes)


def row(*cells):
    texts = [f"{cell:.2f}" if isinstance(cell, float) else str(cell) for cell in cells]
    print("|", " | ".join(texts), "|", flush=True)


def seconds(work, *arguments):
    begun = time.perf_counter()
    work(*arguments)
    return time.perf_counter() - begun


def needed_bytes(footers, columns, ids):
    """Returns the size of the wanted columns in the row groups that have such ids."""
    total = 0
    for group in (it.row_group(n) for it in footers for n in range(it.num_row_groups)):
        bounds = group.column(0).statistics
        if ids is None or (ids[0] <= bounds.max and bounds.min <= ids[1]):
            chunks = map(group.column, range(group.num_columns))
            total += sum(it.total_compressed_size for it in chunks if it.path_in_schema in columns)
    return total


def run_duckdb(program, s3, query):
    """Returns the median time and the result. Like a node, DuckDB caches footers and no data."""
    script = f"""SET autoinstall_known_extensions = false; LOAD httpfs;
        SET enable_external_file_cache = false; SET parquet_metadata_cache = true;
        CREATE SECRET (TYPE s3, KEY_ID 'test', SECRET '{STORE_KEY}', REGION 'us-east-1',
            ENDPOINT '127.0.0.1:{s3.port}', URL_STYLE 'path', USE_SSL false);\n.timer on\n"""
    script += f"{query};\n" * (1 + REPETITIONS)
    words = [program, "-unsigned", "-list", "-noheader"]
    output = subprocess.run(words, input=script, text=True, capture_output=True, check=True).stdout
    times = [float(it) for it in re.findall(r"Run Time \(s\): real ([\d.]+)", output)]
    return statistics.median(times[1:]), output.split("Run Time")[1].splitlines()[1:]


def parquet(program):
    with S3() as s3, Counter(s3) as counter, Node(allow(s3, counter)) as node:
        footers = []
        for number in range(FILES):
            rows, path = ROWS.format(number * FILE_ROWS, (number + 1) * FILE_ROWS), s3.folder / "f"
            duckdb.sql(f"COPY ({rows}) TO '{path}' (FORMAT parquet)")
            s3.put(f"sales/{number}.parquet", path.read_bytes())
            footers.append(pyarrow.parquet.read_metadata(path))
        node.sql(s3.server("s3"))
        print("| query | Alluvium, s | DuckDB, s | ratio | bytes fetched / needed |")
        print("|---|---|---|---|---|")
        for name, (query, columns, ids) in QUERIES.items():
            query, counted = query.format(TABLE), f"http://127.0.0.1:{counter.port}"
            node.sql(f"ALTER SERVER s3 OPTIONS (SET endpoint '{counted}')")
            counter.sizes.clear()
            result = ["|".join(map(str, values)) for values in node.sql(query)]
            fetched = sum(counter.sizes) / needed_bytes(footers, columns, ids)
            node.sql(f"ALTER SERVER s3 OPTIONS (SET endpoint '{s3.endpoint}')")
            ours = statistics.median(seconds(node.sql, query) for _ in range(REPETITIONS))
            theirs, expected = run_duckdb(program, s3, query)
            assert result == expected, (result, expected)
            row(name, ours, theirs, ours / theirs, fetched)


def change_capture():
    """Runs pgbench without syncs, as fast as it can, while all four tables are replicated."""
    with Postgres() as postgres, Node(allow(postgres)) as node:
        postgres.pgbench("--initialize", "--scale=4").communicate()
        postgres.sql("ALTER TABLE pgbench_history ADD id bigserial PRIMARY KEY")
        node.sql(f"""{postgres.server("bank")}; CREATE SCHEMA bank;
            IMPORT FOREIGN SCHEMA public FROM SERVER bank INTO bank""")
        tables = [f"pgbench_{it}" for it in ["accounts", "branches", "tellers", "history"]]
        for table in tables:
            node.sql(f"CREATE SOURCE {table} FROM bank.{table} INTO {table}")
        until(lambda: node.sql("SELECT DISTINCT state FROM system.sources") == [("running",)])
        sums = ["abalance", "bbalance", "tbalance", "delta"]
        parts = [f"(SELECT sum({it}) FROM {table})" for it, table in zip(sums, tables, strict=True)]
        query, rates, delays = f"SELECT {', '.join(parts)}", [], []
        for _ in range(REPETITIONS):
            report = postgres.pgbench("--no-vacuum", "--client=4", "--time=20").communicate()[0]
            ended, expected = time.perf_counter(), postgres.sql(query)
            until(lambda expected=expected: node.sql(query) == expected, 600)
            delays.append(time.perf_counter() - ended)
            rates.append(float(re.findall(rb"tps = ([\d.]+)", report)[0]))
        print("\n| transactions per second | equal after the end of 20 s, s |\n|---|---|")
        row(round(statistics.median(rates)), statistics.median(delays))


parquet(sys.argv[1])
change_capture()
