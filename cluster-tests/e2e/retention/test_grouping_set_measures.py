"""A view with grouping sets gains a measure, and its other columns keep their history."""

from transactions.cluster import killed

from .measures import MeasureCase

MOST = ", max(cents) AS most"
TAXED = ", count(tax) AS taxed"
MINUTE = "tumble(at, INTERVAL '1 minute')"


def shops(added: str = "") -> str:
    return f"AS SELECT shop, count(*) AS n {added} FROM orders GROUP BY ROLLUP (shop)"


def regions(sets: str, added: str = "") -> str:
    return f"""AS SELECT region, o.shop, grouping(region, o.shop) AS level, count(*) AS n {added}
        FROM orders o JOIN shops s ON o.shop = s.shop GROUP BY {sets}"""


def minutes(added: str) -> str:
    return f"""WITH (final_after = '10 seconds') AS
        SELECT {MINUTE} AS w, shop, count(*) AS n {added}
        FROM orders GROUP BY {MINUTE}, ROLLUP (shop)"""


class GroupingSetMeasures(MeasureCase):
    def test_a_rollup_gains_two_measures_and_survives_a_restart_and_an_erasure(self) -> None:
        [node] = self.start(1, v=shops())
        self.order(node, 1, 100)
        self.assertEqual(self.replace(node, v=shops(MOST)).count("counts from"), 1)
        self.order(node, 2, 50)
        self.replace(node, v=shops(MOST + TAXED))
        with killed(node):
            pass
        rows = [(1, 2, 100, 1), (3, 1, None, 0)]
        self.assert_rows(node, "TABLE v", *rows, (2, 2, 50, 1), (None, 5, 100, 2))
        self.assertEqual(str(node.sql("EXPLAIN VIEW v")).count("was added later"), 2)
        node.sql("DELETE FROM orders WHERE shop = 2")
        self.assert_rows(node, "SELECT * FROM v WHERE shop IS NOT NULL", *rows)

    def test_a_null_key_is_not_taken_for_a_total(self) -> None:
        sets = {"cubed": "CUBE (region, o.shop)", "listed": "GROUPING SETS (region, o.shop)"}
        [node] = self.start(1, **{name: regions(own) for name, own in sets.items()})
        self.order(node, 1, 100)
        self.order(node, 3, 30)
        self.replace(node, **{name: regions(own, MOST) for name, own in sets.items()})
        node.sql("UPDATE shops SET region = 'north' WHERE shop = 2")
        query = "SELECT region, level, n, most FROM {} WHERE shop IS NULL"
        rows = [("north", 1, 3, 100), (None, 1, 2, 30)]
        self.assert_rows(node, query.format("listed"), *rows)
        self.assert_rows(node, query.format("cubed"), *rows, (None, 3, 5, 100))

    def test_final_windows_must_tell_their_sets_apart(self) -> None:
        level = ", grouping(shop) AS level"
        [node] = self.start(1, 1, v=minutes(level), ambiguous=minutes(""))
        error = node.error(f"CREATE OR REPLACE MATERIALIZED VIEW ambiguous {minutes(MOST)}")
        self.assertIn("grouping()", error)

        self.order(node, 3, 100)
        node.sql("INSERT INTO orders SELECT NULL, 7, NULL, at FROM orders")
        self.replace(node, v=minutes(level + MOST))
        final = [(1, 0, 1, None), (2, 0, 1, None), (None, 1, 2, None)]
        current = [(3, 0, 2, 100), (None, 0, 1, 7), (None, 1, 3, 100)]
        self.assert_rows(node, "SELECT shop, level, n, most FROM v", *final, *current)

    def test_the_history_follows_a_column_through_renames(self) -> None:
        def totals(rows: str, value: str, added: str = MOST) -> str:
            return f"AS SELECT shop, sum({value}) AS n {added} FROM {rows} GROUP BY ROLLUP (shop)"

        views = ["natural_names", "former_names", "renamed_back", "swapped"]
        items = "(SELECT shop, cents, unnest(ARRAY[{}]) AS item FROM orders) AS orders"
        queries = dict.fromkeys(views, totals("orders", "tax", ""))
        [node] = self.start(1, unnested=totals(items.format("tax"), "item", ""), **queries)
        self.order(node, 1, 100)
        node.sql("ALTER STREAM orders RENAME COLUMN tax TO duty")
        self.replace(node, natural_names=totals("orders", "duty"))
        self.replace(node, unnested=totals(items.format("duty"), "item"))
        subquery = "(SELECT cents, shop, duty AS tax FROM orders) AS orders"
        self.replace(node, former_names=totals(subquery, "tax"))
        node.sql("ALTER STREAM orders RENAME COLUMN duty TO tax")
        self.replace(node, renamed_back=totals("orders", "tax"))

        node.sql("ALTER STREAM orders RENAME TO sales")
        for old, new in [("tax", "duty"), ("cents", "tax"), ("duty", "cents")]:
            node.sql(f"ALTER STREAM sales RENAME COLUMN {old} TO {new}")
        error = node.error(f"CREATE OR REPLACE MATERIALIZED VIEW swapped {totals('sales', 'tax')}")
        self.assertIn("retention has deleted", error)
        self.replace(node, swapped=totals("sales", "cents", ", max(tax) AS most"))
        rows = [(1, 100, 100), (2, 80, None), (3, 70, None), (None, 250, 100)]
        for view in [*views, "unnested"]:
            self.assert_rows(node, f"TABLE {view}", *rows)
