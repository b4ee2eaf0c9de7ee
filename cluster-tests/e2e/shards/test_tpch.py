"""TPC-H's q3, q5 and q9 in ten shards on five nodes, beside DuckDB."""

import os
import unittest

import duckdb
from clients import maintained
from federation.servers import Node, until
from transactions.cluster import started

from .counters import copies, exchanges, largest_share

SCALE, PARTITIONS = (0.1, 10) if "E2E_FULL" in os.environ else (0.01, 2)
SMALL_TABLES = ("nation", "region", "supplier")

# Chance decides the shares of fewer rows.
DIVIDED_ROWS_MIN = 1000


class Tpch(unittest.TestCase):
    def test_the_views_equal_duckdb_and_are_divided_evenly(self):
        nodes = self.enterContext(started([Node(f"--name=n{number}") for number in range(5)]))
        reference = self.enterContext(duckdb.connect())
        tables, data, queries = maintained.tpch(SCALE)
        for table in tables:
            is_small = any(f"TABLE {name} " in table for name in SMALL_TABLES)
            options = "everywhere = true" if is_small else f"partitions = {PARTITIONS}"
            nodes[0].sql(f"{table.split(' WITH (')[0]} WITH ({options})")
        views = {f"q{number}": queries[number - 1] for number in (3, 5, 9)}
        for view, query in views.items():
            options = "shards = 10, replicas = 3"
            nodes[0].sql(f"CREATE MATERIALIZED VIEW {view} WITH ({options}) AS\n{query}")

        for turn in range(maintained.ROUNDS):
            maintained.append(nodes[0].client, reference, data, turn)
            for change in maintained.TPCH_CHANGES:
                nodes[-1].sql(change.replace("#", str(turn)))
                reference.execute(change.replace("#", str(turn)))
            for view, query in views.items():
                expected = reference.execute(query).fetchall()
                self.assertCountEqual(nodes[turn + 1].sql(f"TABLE {view}"), expected, view)
                self.assertTrue(expected or turn + 1 < maintained.ROUNDS)

        for view in views:
            until(lambda view=view: len(copies(nodes[0], view)) == 30)
            self.assertLessEqual(largest_share(copies(nodes[0], view)), 0.7, view)
            divided = [
                exchange
                for exchange in exchanges(nodes[0], view)
                if ", by " in exchange.text and exchange.rows >= DIVIDED_ROWS_MIN
            ]
            self.assertGreater(len(divided), 3)
            for exchange in divided:
                self.assertLessEqual(exchange.busiest_percent, 15, exchange.text)
