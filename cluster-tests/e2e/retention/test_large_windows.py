"""Window functions over a key whose rows exceed a step, in a node with little memory."""

import re
import unittest
from pathlib import Path

from federation.servers import Node, until

BUDGET_MB = 256
ROWS = 100_000
CALLS = {
    "running": "sum(cents) OVER (ORDER BY id)",
    "shares": "cents / sum(cents::float8) OVER ()",
    "moving": "min(cents) OVER (ORDER BY id RANGE 80000 PRECEDING)",
}


def memory_kb(node: Node, field: str) -> int:
    [found] = re.findall(rf"{field}:\s+(\d+)", Path(f"/proc/{node.process.pid}/status").read_text())
    return int(found)


class LargeWindows(unittest.TestCase):
    def assert_views(self, node: Node) -> None:
        for view, call in CALLS.items():
            expected = node.sql(f"SELECT id, {call} FROM orders ORDER BY id")
            self.assertTrue(node.sql(f"SELECT * FROM {view} ORDER BY id") == expected, view)
        self.assert_budget(node)

    def assert_budget(self, node: Node) -> None:
        self.assertLess(memory_kb(node, "VmHWM") / 1000, 1.5 * BUDGET_MB)

    def test_an_early_row_changes_all_others_through_a_kill(self) -> None:
        with Node(f"--memory-bytes={BUDGET_MB}MB", "--query-timeout=10m") as node:
            node.sql("CREATE STREAM orders (id BIGINT, cents BIGINT)")
            for view, call in CALLS.items():
                node.sql(f"CREATE MATERIALIZED VIEW {view} AS SELECT id, {call} AS y FROM orders")
            node.sql(f"INSERT INTO orders SELECT n, n FROM generate_series(1, {ROWS}) g (n)")
            self.assert_views(node)
            node.sql("INSERT INTO orders VALUES (0, -7)")
            node.kill()
            node.start()
            self.assert_views(node)

    def test_one_large_value_is_chosen_for_every_row(self) -> None:
        with Node(f"--memory-bytes={BUDGET_MB}MB", "--query-timeout=10m") as node:
            node.sql("CREATE STREAM mail (id BIGINT, body TEXT)")
            best = "length(max(body) OVER (ORDER BY id))"
            node.sql(f"CREATE MATERIALIZED VIEW v AS SELECT id, {best} AS n FROM mail")
            node.sql("INSERT INTO mail SELECT n, 'a' FROM generate_series(1, 2000) g (n)")
            self.assertEqual(node.sql("SELECT min(n) FROM v"), [(1,)])
            node.sql("INSERT INTO mail VALUES (0, repeat('b', 100000))")
            self.assertEqual(node.sql("SELECT min(n), count(*) FROM v"), [(100000, 2001)])
            self.assert_budget(node)

    def test_several_windows_over_rows_of_three_megabytes(self) -> None:
        expected = {
            "count(DISTINCT body) OVER ()": [5] * 5,
            "ascii(lag(body) OVER (ORDER BY id))": [None, 65, 66, 68, 69],
            "ascii(min(body) OVER (ORDER BY id ROWS 3 PRECEDING))": [65, 65, 65, 65, 66],
        }
        node = self.enterContext(Node("--memory-bytes=512MiB", "--query-timeout=10m"))
        node.sql("CREATE TABLE mail (id INT PRIMARY KEY, body TEXT)")
        for view, call in enumerate(expected):
            node.sql(f"CREATE MATERIALIZED VIEW v{view} AS SELECT id, {call} AS n FROM mail")
        for letter in range(65, 71):
            node.sql(f"INSERT INTO mail VALUES ({letter}, repeat(chr({letter}), 3000000))")
        node.sql("DELETE FROM mail WHERE id = 67")
        for view, values in enumerate(expected.values()):
            self.assertEqual([n for (n,) in node.sql(f"SELECT n FROM v{view} ORDER BY id")], values)

        # The budget does not cover the executable.
        self.assertLess(memory_kb(node, "VmHWM") - memory_kb(node, "RssFile"), 512 * 1024)

    def test_the_distinct_values_of_a_frame_exceed_a_step(self) -> None:
        with Node(f"--memory-bytes={BUDGET_MB}MB", "--query-timeout=10m") as node:
            node.sql("CREATE STREAM visits (id BIGINT)")
            seen = "count(DISTINCT repeat('x', 3000) || id % 25000) OVER (ORDER BY id)"
            node.sql(f"CREATE MATERIALIZED VIEW v AS SELECT id, {seen} AS n FROM visits")
            node.sql("INSERT INTO visits SELECT * FROM generate_series(1, 30000)")
            right = node.sql("SELECT count(*) FROM v WHERE n = least(id, 25000)")
            self.assertEqual(right, [(30_000,)])
            self.assert_budget(node)

    def test_computed_values_are_far_larger_than_their_rows(self) -> None:
        long = "repeat('x', 12000) || id % 10"
        letters = "string_to_array(repeat('x', 2000) || id % 10, NULL)"
        queries = [
            f"SELECT id, length(max({long}) OVER (ORDER BY id / 20000)) AS n FROM visits",
            f"SELECT id, count({long}) OVER (ORDER BY id ROWS 12000 PRECEDING) AS n FROM visits",
            f"SELECT sum(length(body)) / 10 AS n FROM (SELECT DISTINCT {long} AS body FROM visits)",
            f"SELECT id, length({long}) AS n FROM visits WHERE cardinality({letters}) > 0",
            f"SELECT id, cardinality({letters}) + 10000 AS n FROM visits",
        ]
        flags = f"--memory-bytes={BUDGET_MB}MB", "--query-timeout=10m"
        for query in queries:
            with self.subTest(query), Node(*flags) as node:
                node.sql("CREATE STREAM visits (id BIGINT)")
                node.sql("INSERT INTO visits SELECT * FROM generate_series(1, 30000)")
                node.sql(f"CREATE MATERIALIZED VIEW v WITH (dataflow = true) AS {query}")
                self.assertEqual(node.sql("SELECT max(n) FROM v"), [(12_001,)])
                self.assert_budget(node)

    def test_a_history_gains_a_window_and_loses_a_customer(self) -> None:
        flags = f"--memory-bytes={BUDGET_MB}MB", "--query-timeout=2m", "--segment-age=200ms"
        node = self.enterContext(Node(*flags))
        node.sql("CREATE STREAM orders (id BIGINT, customer TEXT) WITH (retention = '1 second')")
        totals = """CREATE OR REPLACE MATERIALIZED VIEW totals WITH (dataflow = true) AS
            SELECT id, customer, count(*) AS n {} FROM orders GROUP BY id, customer"""
        node.sql(totals.format(""))
        node.sql("""CREATE MATERIALIZED VIEW firsts AS SELECT * FROM (
            SELECT *, row_number() OVER (ORDER BY id) AS place FROM orders
            ) o WHERE place <= 20000""")
        load = "INSERT INTO orders SELECT n, 'c' || n % 100 FROM generate_series({}, {}) g (n)"
        node.sql(load.format(1, 20_000))
        until(lambda: node.sql("SELECT count(*) FROM orders") == [(0,)])
        node.sql("ALTER STREAM orders SET (retention = '1 day')")
        node.sql(load.format(20_001, 21_000))

        node.sql(totals.format(", count(*) OVER () AS everyone"))
        until(lambda: not any(row[7] for row in node.sql("SHOW VIEWS")))
        self.assertEqual(node.sql("SELECT DISTINCT everyone FROM totals"), [(21_000,)])

        node.sql("DELETE FROM orders WHERE customer = 'c1'")
        self.assertEqual(node.sql("SELECT DISTINCT everyone FROM totals"), [(20_790,)])
        kept = [number for number in range(1, 21_001) if number % 100 != 1][:20_000]
        found = node.sql("SELECT place, id FROM firsts ORDER BY place")
        self.assertTrue(found == list(enumerate(kept, 1)))

    def test_shards_lose_a_customer_whose_erasure_exceeds_a_step(self) -> None:
        flags = f"--memory-bytes={BUDGET_MB}MB", "--query-timeout=2m", "--segment-age=200ms"
        node = self.enterContext(Node(*flags))
        columns = "(id BIGINT, shop INT, customer TEXT)"
        node.sql(f"CREATE STREAM orders {columns} WITH (retention = '1 second')")
        node.sql(f"CREATE STREAM kept {columns}")
        select = "SELECT id, customer, {} OVER (PARTITION BY shop ORDER BY id) AS y FROM orders"
        queries = {
            "running": select.format("sum(id)"),
            "lagged": select.format("lag(id, 40)"),
            "joined": """SELECT a.id, a.customer, b.customer AS first
                FROM orders a JOIN orders b ON a.shop = b.shop AND b.id < 3""",
        }
        for view, query in queries.items():
            node.sql(f"CREATE MATERIALIZED VIEW {view} WITH (shards = 2, replicas = 1) AS {query}")
        rows = "SELECT n, 1, 'c' || n % 500 FROM generate_series(1, 18000) g (n)"
        node.sql(f"INSERT INTO orders {rows}")
        node.sql(f"INSERT INTO kept {rows} WHERE n % 500 <> 1")
        until(lambda: node.sql("SELECT count(*) FROM orders") == [(0,)])
        node.sql("DELETE FROM orders WHERE customer = 'c1'")
        for view, query in queries.items():
            expected = sorted(node.sql(query.replace("orders", "kept")))
            self.assertTrue(sorted(node.sql(f"TABLE {view}")) == expected, view)
