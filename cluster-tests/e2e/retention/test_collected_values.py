"""Views that keep all values of their groups, crossed with retention, erasure and size."""

from transactions.cluster import killed

from .test_erasure_shapes import HORIZON, START, ShapeCase


class CollectedValues(ShapeCase):
    def test_she_leaves_arrays_texts_and_grouping_sets(self):
        names = "array_agg(customer ORDER BY cents) AS names FROM orders GROUP BY 1"
        self.start(
            texts="""AS SELECT item, string_agg(customer, '+' ORDER BY cents) AS names
                FROM orders GROUP BY 1""",
            windows=f"{HORIZON} AS SELECT {START} AS start, {names}",
            rolled="AS SELECT customer, count(*) FROM orders GROUP BY ROLLUP (customer)",
        )
        self.erase()
        self.check("TABLE rolled", ("bob", 1), ("cy", 1), ("dan", 2), ("eve", 1), (None, 7))
        with killed(self.node):
            pass
        self.check("TABLE texts", (1, "cy+bob"), (2, "eve+dan+dan"))
        self.check("SELECT names FROM windows", (["cy", "bob"],), (["eve", "dan", "dan"],))
        self.check_disk()

    def test_she_leaves_documents_and_percentiles(self):
        self.start(
            documents="""AS SELECT item,
                json_agg(json_build_object('who', customer) ORDER BY cents) AS buyers
                FROM orders WHERE item = 1 GROUP BY 1""",
            latest="""AS SELECT item, percentile_disc(1) WITHIN GROUP (ORDER BY customer)
                FROM orders GROUP BY 1""",
        )
        self.erase()
        self.check(
            "SELECT json_array_length(buyers), buyers -> 1 ->> 'who' FROM documents", (2, "bob")
        )
        self.check("TABLE latest", (1, "cy"), (2, "eve"))
        self.check_disk()

    def test_she_leaves_the_documents_of_final_windows(self):
        calls = {
            "names": "json_agg(customer ORDER BY cents)",
            "spaced": "jsonb_agg(customer ORDER BY cents)",
            "single": "json_agg(DISTINCT customer ORDER BY customer)",
            "objects": "json_agg(json_build_object('who', customer, 'n', item) ORDER BY cents)",
            "filled": "coalesce(json_agg(customer ORDER BY cents), '[]')",
            "large": "coalesce(json_agg(customer) FILTER (WHERE cents > 450), '[]')",
        }
        query = f"{HORIZON} AS SELECT {START} AS start, {{}} AS found FROM orders GROUP BY 1"
        self.start(**{name: query.format(call) for name, call in calls.items()})
        self.assertNotIn("another spelling", self.erase())
        self.add(("fay", 2, 999, 24))
        with killed(self.node):
            pass
        final, still_open = ["cy", "bob"], ["eve", "dan", "dan", "fay"]
        self.check("SELECT found FROM names", (final,), (still_open,))
        self.check("""SELECT found FROM spaced WHERE found = '["cy","bob"]'::jsonb""", (final,))
        self.check("SELECT found FROM single", (["bob", "cy"],), (["dan", "eve", "fay"],))
        self.check(
            "SELECT found FROM objects",
            ([{"who": name, "n": 1} for name in final],),
            ([{"who": name, "n": 2} for name in still_open],),
        )
        self.check("SELECT found::json FROM filled", (final,), (still_open,))
        self.check("SELECT found::json FROM large", (["bob"],), (["fay"],))
        self.check_disk()

    def test_a_group_beyond_the_limit_is_quarantined_until_it_shrinks(self):
        self.start(
            "CREATE TABLE pages (id INT PRIMARY KEY, book INT, body TEXT)",
            books="AS SELECT book, length(string_agg(body, '')) FROM pages GROUP BY 1",
        )
        sql = self.node.sql
        sql("INSERT INTO pages SELECT n, n / 10, repeat('x', 1000000) FROM range(11) g(n)")
        self.check("TABLE books", (1, 1000000))
        self.assertIn("more than 8 MiB", str(sql("TABLE system.quarantine")))
        sql("DELETE FROM pages WHERE id < 8")
        self.check("TABLE books", (0, 2000000), (1, 1000000))
        self.assertEqual(sql("AUDIT VIEW books")[0][5], "equal")
