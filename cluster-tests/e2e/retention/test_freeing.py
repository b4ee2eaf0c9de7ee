"""A horizon keeps the state of operators by key level, and changes no result."""

import unittest

from federation.servers import Node

from .test_watermarks import START, status

# Each stream gets ten events for each second. `n` is the number of an event, and `at` is up to two
# seconds out of order. An id occurs three times within a second, and then never again.
COLUMNS = "n BIGINT, id BIGINT, k BIGINT, at TIMESTAMPTZ NOT NULL"
VALUES = f"n, n / 3, n % 7, to_timestamp({START} + n / 10 - n / 3 % 3)"


class Freeing(unittest.TestCase):
    def assert_level(self, queries: dict[str, str], options: str = "") -> Node:
        """Each view must equal its query in the end, with no more state than early on."""
        node = self.enterContext(Node())
        for stream in ("a", "b"):
            node.sql(f"CREATE STREAM {stream} ({COLUMNS}) WITH (event_time = 'at', partitions = 1)")
        for view, query in queries.items():
            create = f"CREATE MATERIALIZED VIEW {view} WITH (final_after = '20 seconds'{options})"
            self.assertNotIn("nothing bounds", node.noticed(f"{create} AS {query}")[1], view)

        self.load(node, 0, 2)
        early = {view: status(node, view, "state_bytes") for view in queries}
        self.load(node, 2, 6)
        for view, query in queries.items():
            self.assertLess(status(node, view, "state_bytes"), 1.3 * early[view], view)
            self.assertEqual(status(node, view, "expired"), 0, view)
            # A retention has dropped the rows of the earlier events.
            recent = "WHERE n >= 3400" if options else ""
            expected = node.sql(f"SELECT * FROM ({query}) q {recent}")
            self.assertTrue(expected, view)
            self.assertCountEqual(node.sql(f"SELECT * FROM {view} {recent}"), expected, view)
            self.assertEqual(node.sql(f"AUDIT VIEW {view}")[0][5], "equal", view)
        return node

    def load(self, node: Node, first_minute: int, end_minute: int) -> None:
        for minute in range(first_minute, end_minute):
            numbers = f"generate_series({600 * minute}, {600 * minute + 599}) g (n)"
            for stream, condition in [("a", "true"), ("b", "n % 5 = 0")]:
                rows = f"SELECT {VALUES} FROM {numbers} WHERE {condition} ORDER BY n"
                node.sql(f"INSERT INTO {stream} {rows}")

    def test_an_as_of_join_has_level_state(self) -> None:
        join = "a ASOF JOIN b MATCH_CONDITION (a.at >= b.at) ON a.k = b.k"
        totals = f"SELECT a.k, count(*) AS events, sum(b.n) AS total FROM {join} GROUP BY a.k"
        node = self.assert_level({"totals": totals})
        create = f"CREATE MATERIALIZED VIEW again WITH (final_after = '1 second') AS {totals}"
        # The only notice is that either stream can stop the watermark.
        self.assertRegex(node.noticed(create)[1], "^one silent or empty partition .* idle_after$")

    def test_ever_new_ids_are_deduplicated_in_level_state(self) -> None:
        previous = "SELECT *, lag(at) OVER (PARTITION BY id ORDER BY at, n) AS previous FROM a"
        is_new = "previous IS NULL OR previous < at - INTERVAL '10 seconds'"
        windows = "SELECT *, tumble(at, INTERVAL '10 seconds') AS w FROM a"
        queries = {
            "by_gap": f"SELECT n, id FROM ({previous}) x WHERE {is_new}",
            "by_window": f"SELECT DISTINCT ON (id, w) n FROM ({windows}) x ORDER BY id, w, at, n",
            "by_time": "SELECT DISTINCT 3 * id AS n, at FROM a",
        }
        node = self.assert_level(queries, ", retention = '1 minute'")
        found = node.sql("SELECT id FROM by_gap WHERE id >= 1100")
        self.assertCountEqual(found, [(id_,) for id_ in range(1100, 1200)])

    def test_the_last_rows_of_each_key_have_level_state(self) -> None:
        places = "SELECT *, row_number() OVER (PARTITION BY k ORDER BY at DESC, n) AS place FROM a"
        query = f"SELECT n FROM ({places}) x WHERE place <= 2"
        node = self.assert_level({"last_two": query})
        node.sql(f"CREATE MATERIALIZED VIEW without_horizon AS {query}")
        self.assertCountEqual(node.sql("TABLE without_horizon"), node.sql(query))
        sizes = [status(node, view, "state_bytes") for view in ("without_horizon", "last_two")]
        self.assertLess(sizes[0], 1.3 * sizes[1])

    def test_window_functions_by_key_have_level_state(self) -> None:
        recent = "RANGE BETWEEN INTERVAL '5 seconds' PRECEDING AND CURRENT ROW"
        calls = {
            "lagging": "lag(n) OVER (PARTITION BY k ORDER BY at, n)",
            "moving": "max(n) OVER (PARTITION BY k ORDER BY at, n ROWS 3 PRECEDING)",
            "ranging": f"count(n) OVER (PARTITION BY id ORDER BY at {recent})",
            "summing": "sum(n) OVER (PARTITION BY k ORDER BY at, n)",
        }
        queries = {view: f"SELECT n, {call} AS x FROM a" for view, call in calls.items()}
        self.assert_level(queries, ", retention = '1 minute'")
