"""A fold with a history gains the aggregates that would make a new view a dataflow."""

from functools import partial

from federation.servers import until
from transactions.cluster import killed

from .folds import ANN, FoldCase
from .test_measures import ROWS, WIDER

# Each of these makes a new view a dataflow.
AGE = "at - TIMESTAMPTZ '2020-01-01Z'"
DATAFLOW_CALLS = [
    "median(cents)",
    "percentile_cont(0.9) WITHIN GROUP (ORDER BY cents DESC)",
    "percentile_disc(0.25) WITHIN GROUP (ORDER BY cents)",
    "mode() WITHIN GROUP (ORDER BY item)",
    "array_agg(item)",
    "array_agg(DISTINCT item ORDER BY item DESC)",
    "array_agg(100 / cents ORDER BY item NULLS FIRST) FILTER (WHERE cents <> 0)",
    "string_agg(item::TEXT, ', ' ORDER BY at)",
    "json_agg(item ORDER BY cents)",
    "count(DISTINCT (item, cents % 2))",
    "count(DISTINCT item, cents % 2)",
    f"sum({AGE})",
    f"avg({AGE})",
    "sum(item * INTERVAL '1 month 1 second')",
    "sum(DISTINCT item * INTERVAL '1 day')",
    "avg(item * INTERVAL '1 hour')",
]


class CollectingFolds(FoldCase):
    def test_a_fold_gains_the_aggregates_of_dataflows(self) -> None:
        nodes = self.start(3)
        node = nodes[0]
        totals = "count(*) AS n, sum(cents)::BIGINT AS cents"
        calls = ", ".join(f"{call} AS c{index}" for index, call in enumerate(DATAFLOW_CALLS))
        query = f"AS SELECT customer, {totals}, {calls} FROM orders GROUP BY customer"
        # A new view is a dataflow, and has the same events as the new columns.
        node.sql(f"CREATE MATERIALIZED VIEW young {query}")
        self.assertIn("is NULL for a group with more", self.replace(node, "lifetime", query))
        node.sql("""INSERT INTO orders SELECT 'c' || value % 3, nullif(value % 5, 0),
            value * 7 % 11, now() - value * INTERVAL '1 hour' FROM range(40)""")
        self.replace(node, "lifetime", query)
        node.sql(f"DELETE FROM orders WHERE customer = '{ANN}'")
        with killed(node):
            pass
        self.assert_audits(nodes, "lifetime")

        old = "SELECT customer, n, cents, c0 FROM lifetime WHERE customer IN ('bob', 'cy')"
        self.assert_rows(node, old, ("bob", 2, 1000, 100), ("cy", 1, 900, None))
        for index, call in enumerate(DATAFLOW_CALLS):
            with self.subTest(call):
                rows = f"SELECT customer, c{index} FROM {{}} WHERE customer <> 'cy'"
                self.assert_rows(node, rows.format("lifetime"), *node.sql(rows.format("young")))

    def test_an_erased_key_leaves_the_values_that_a_fold_collects(self) -> None:
        [node] = self.start(1, total="SELECT count(*) AS n FROM orders")
        calls = """array_agg(customer) AS names, json_agg(customer) AS json,
            string_agg(item::TEXT, '+' ORDER BY customer) AS items,
            count(DISTINCT (customer, item)) AS pairs,
            count(DISTINCT item, nullif(cents, 200)) AS prices"""
        self.replace(node, "total", f"AS SELECT count(*) AS n, {calls} FROM orders")
        self.order(node, "bob", 200)
        names = [ANN, "bob", "bob"]
        self.assert_view(node, "total", (6, names, names, "1+1+2", 3, 1))
        node.sql(f"DELETE FROM orders WHERE customer = '{ANN}'")
        self.assert_view(node, "total", (6, names[1:], names[1:], "1+2", 2, 1))

    def test_a_key_that_only_a_sort_key_spells_alike_keeps_its_retained_events(self) -> None:
        [node] = self.start(1, total="SELECT count(*) AS n FROM orders")
        names = "array_agg(customer ORDER BY lower(customer)) AS names"
        self.replace(node, "total", f"AS SELECT count(*) AS n, {names} FROM orders")
        self.order(node, "Bob", 200)
        self.assert_view(node, "total", (6, [ANN, "Bob", "bob"]))
        node.sql("DELETE FROM orders WHERE customer = 'bob'")
        self.assert_view(node, "total", (6, [ANN, "Bob"]))

    def test_a_group_with_too_many_values_keeps_its_other_columns(self) -> None:
        [node] = self.start(1)
        self.replace(node, "lifetime", WIDER.replace("max(", "median("))
        node.sql("INSERT INTO orders SELECT 'dee', 1, 1, now() FROM range(2000000)")
        # Nulls do not count towards the limit.
        node.sql("INSERT INTO orders SELECT 'bob', 1, NULL, now() FROM range(1000000)")
        bob, dee = ("bob", 100, 1000002, 1000), ("dee", None, 2000000, 2000000)
        self.assert_view(node, "lifetime", ROWS[0], bob, ROWS[2], dee)
        self.assert_audits([node], "lifetime")

    def test_large_groups_keep_their_values_on_disk(self) -> None:
        [node] = self.start(1, total="SELECT count(*) AS n FROM orders")
        calls = "median(cents) AS middle, cardinality(array_agg(customer)) AS names"
        self.replace(node, "total", f"AS SELECT count(*) AS n, {calls} FROM orders")
        node.sql("INSERT INTO orders SELECT 'bob', 1, value % 7, now() FROM range(70000)")
        long_name = "z" * 200
        node.sql(f"INSERT INTO orders SELECT '{long_name}', 1, NULL, now() FROM range(50000)")
        self.assert_view(node, "total", (120005, 3, None))
        resident = "SELECT max(state_bytes) < 100000 FROM system.views WHERE view = 'total'"
        until(partial(self.assert_rows, node, resident, (True,)))

        # An erasure brings the group within the limit again.
        node.sql(f"DELETE FROM orders WHERE customer = '{long_name}'")
        self.order(node, "bob", 100)
        with killed(node):
            pass
        self.assert_view(node, "total", (120006, 3, 70003))

    def test_queries_and_audits_of_many_nested_values_fit_into_a_small_node(self) -> None:
        [node] = self.start(1, "--memory-bytes=256MB", total="SELECT count(*) AS n FROM orders")
        calls = """json_agg(item ORDER BY cents DESC, item) AS items,
            string_agg(item::TEXT, ',' ORDER BY cents, item) AS line,
            count(DISTINCT (customer, item)) AS pairs, count(DISTINCT item, cents) AS prices"""
        self.replace(node, "total", f"AS SELECT count(*) AS n, {calls} FROM orders")
        count = 60_000
        node.sql(f"INSERT INTO orders SELECT 'bob', value, value + 101, now() FROM range({count})")
        items = [1, 1, *range(count)]
        expected = (items[::-1], ",".join(map(str, items)), count + 1, count + 1)
        self.assertTrue(node.sql(f"SELECT {calls} FROM orders") == [expected])
        self.assertTrue(node.sql("TABLE total") == [(count + 5, *expected)])
        self.assert_audits([node], "total")

    def test_a_query_sorts_the_values_of_many_small_groups(self) -> None:
        [node] = self.start(1)
        count = 20_000
        rows = f"SELECT 'c' || value, value % {count}, -value, now() FROM range({2 * count})"
        node.sql(f"INSERT INTO orders {rows}")
        found = node.sql("""SELECT json_agg(customer ORDER BY cents),
            string_agg(customer, ',' ORDER BY ARRAY[cents]), count(DISTINCT customer, cents)
            FROM orders WHERE cents <= 0 GROUP BY item ORDER BY item""")
        names = [[f"c{item + count}", f"c{item}"] for item in range(count)]
        self.assertTrue(found == [(pair, ",".join(pair), 2) for pair in names])
