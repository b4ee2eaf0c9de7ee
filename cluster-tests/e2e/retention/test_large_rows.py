"""The memory budget holds for large rows, and they do not slow down other tables."""

import signal
import unittest
from functools import partial
from pathlib import Path

from federation.servers import Node, once_available

from .test_large_windows import memory_kb

WORDS = """CREATE MATERIALIZED VIEW words AS
    SELECT id, body, unnest(string_to_array(body, ' ')) AS word FROM mail"""
BUDGET_MB = 256


def bytes_read(node: Node) -> int:
    return int(Path(f"/proc/{node.process.pid}/io").read_text().split()[1])


class LargeRows(unittest.TestCase):
    def test_a_document_is_repeated_for_each_of_its_words(self) -> None:
        # The document has 400 kB, so the result has 80 MB.
        words = [f"{number:04}" * 500 for number in range(200)]
        with Node(f"--memory-bytes={BUDGET_MB}MB", "--query-timeout=10m") as node:
            node.sql("CREATE STREAM mail (id BIGINT, body TEXT)")
            node.sql(WORDS)
            node.sql(f"INSERT INTO mail VALUES (1, '{' '.join(words)}')")
            found = node.sql("SELECT word FROM words")
            peak_kb = memory_kb(node, "VmHWM")
        self.assertEqual(sorted(found), [(word,) for word in words])
        self.assertLess(peak_kb / 1000, 1.5 * BUDGET_MB)

    def test_a_new_view_reads_a_table_of_large_texts(self) -> None:
        node = self.enterContext(Node("--memory-bytes=512MiB", "--query-timeout=10m"))
        node.sql("CREATE TABLE mail (id INT PRIMARY KEY, body TEXT)")
        for number in range(70):
            node.sql(f"INSERT INTO mail VALUES ({number}, repeat(md5('{number}'), 94000))")
        node.sql("CREATE MATERIALIZED VIEW v AS SELECT id, length(body) AS n FROM mail")
        self.assertEqual(node.sql("SELECT count(*) FROM v WHERE n = 3008000"), [(70,)])
        self.assertLess(memory_kb(node, "VmHWM") - memory_kb(node, "RssFile"), 512 * 1024)

    def test_lookups_in_a_neighbouring_table_do_not_each_read_a_large_row(self) -> None:
        node = self.enterContext(Node(f"--memory-bytes={BUDGET_MB}MB"))
        for table in ("items", "docs"):
            node.sql(f"CREATE TABLE {table} (id INT PRIMARY KEY, body TEXT) WITH (partitions = 1)")
        body = "string_agg(md5(i::TEXT), '') FROM generate_series(1, 94000) g (i)"
        node.sql(f"INSERT INTO docs SELECT 1, {body}")
        [(row_bytes,)] = node.sql("SELECT length(body) FROM docs")
        # The restart moves the row from the memtable into a file.
        node.kill(signal.SIGTERM)
        node.start()

        before = bytes_read(node)
        node.sql("INSERT INTO items SELECT i, '' FROM generate_series(1, 1000) g (i)")
        self.assertLess(bytes_read(node) - before, 20 * row_bytes)

    def test_a_join_of_more_rows_than_a_bigint_counts_heals_once_they_are_deleted(self) -> None:
        node = self.enterContext(Node("--segment-age=1s"))
        node.sql("CREATE TABLE t (id INT PRIMARY KEY, k INT) WITH (partitions = 1)")
        joins = " ".join(f"JOIN t t{number} USING (k)" for number in range(7))
        views = {"total": "count(*)", "keys": "k", "constant": "1 AS k"}
        for name, value in views.items():
            node.sql(f"CREATE MATERIALIZED VIEW {name} AS SELECT {value} FROM t {joins}")

        # The copies of each key fit into 63 bits, but not those of both.
        node.sql("INSERT INTO t SELECT i, i % 2 FROM generate_series(1, 460) g (i)")
        for name in views:
            self.assertIn("2^63 rows or more", node.error(f"SELECT * FROM {name} LIMIT 1"))

        # No step can take both the insertion and the deletion.
        node.sql("INSERT INTO t SELECT -i, NULL FROM generate_series(1, 40000) g (i)")
        node.sql("DELETE FROM t WHERE id > 3")
        node.sql("ALTER TABLE t SET (history = '1 second')")
        for query in ("TABLE total", "SELECT count(*) FROM keys", "SELECT count(*) FROM constant"):
            self.assertEqual(once_available(partial(node.sql, query)), [(2**8 + 1,)])
