"""Dataflows with joins, subqueries or rankings after their aggregate, or shards, gain measures."""

from functools import partial

from federation.servers import until
from transactions.cluster import killed

from .measures import MeasureCase

MOST = ", max(cents) AS most"
TAXED = ", count(tax) AS taxed"

# In a query, `{0}` stands for the further aggregates and `{1}` for their names.
TOTALS = "(SELECT shop, count(*) AS n {0} FROM orders GROUP BY shop) t"
NAMED = f"AS SELECT region, n {{1}} FROM shops s JOIN {TOTALS} ON s.shop = t.shop"
WINDOWS = """(SELECT tumble(at, INTERVAL '1 minute') AS w, shop, sum(cents) AS total {0}
  FROM orders GROUP BY 1, 2) t"""
BEST = f"""AS SELECT w, shop, total {{1}} FROM (
  SELECT *, rank() OVER (PARTITION BY w ORDER BY total DESC) AS place FROM {WINDOWS}
) r WHERE place <= 1"""
FINAL = "final_after = '10 seconds'"


def gaining(views: dict[str, str], *added: str) -> dict[str, str]:
    names = "".join(f", {measure.split()[-1]}" for measure in added)
    return {name: rest.format("".join(added), names) for name, rest in views.items()}


class MeasureShapes(MeasureCase):
    def test_joins_and_subqueries_after_the_aggregate(self) -> None:
        views = {
            "named": NAMED,
            "padded": NAMED.replace("JOIN", "LEFT JOIN"),
            "looked_up": f"""AS SELECT (SELECT region FROM shops s WHERE s.shop = t.shop) AS region,
                n {{1}} FROM {TOTALS} WHERE shop IN (SELECT shop FROM shops)""",
            "above": """AS SELECT shop, count(*) AS n {0} FROM orders GROUP BY shop
                HAVING sum(cents) * 3 > (SELECT sum(o.cents) FROM orders o)""",
            "shared": f"""WITH (dataflow = true) AS WITH c AS (SELECT * FROM {TOTALS})
                SELECT * FROM c WHERE n = (SELECT max(n) FROM c)""",
            "some_shops": f"""AS SELECT s.shop, region, n {{1}} FROM {TOTALS}
                JOIN shops s ON s.shop = t.shop WHERE t.shop < 3""",
        }
        [node] = self.start(1, **gaining(views))
        node.sql("INSERT INTO shops VALUES (4, 'west')")
        node.sql("DELETE FROM shops WHERE shop = 3")
        self.order(node, 1, 100)
        notices = self.replace(node, **gaining(views, MOST))
        self.assertEqual(notices.count("cents) counts from 2"), len(views), notices)
        self.assert_rows(node, "TABLE named", ("north", 2, 100), ("south", 1, None))
        self.assert_rows(node, "TABLE above", (1, 2, 100))

        # The groups that were hidden have their history, also after a further measure.
        self.order(node, 2, 200)
        self.replace(node, **gaining(views, MOST, TAXED))
        node.sql("INSERT INTO shops VALUES (3, 'east')")
        self.order(node, 1, 5)
        rows = [("north", 3, 100, 1), ("south", 2, 200, 1), ("east", 1, None, 0)]
        self.assert_rows(node, "TABLE named", *rows)
        self.assert_rows(node, "TABLE looked_up", *rows)
        self.assert_rows(node, "TABLE padded", *rows, ("west", None, None, None))
        self.assert_rows(node, "TABLE above", (1, 3, 100, 1), (2, 2, 200, 1))
        self.assert_rows(node, "TABLE shared", (1, 3, 100, 1))
        self.assert_rows(node, "TABLE some_shops", (1, *rows[0]), (2, *rows[1]))
        [result] = [row[2] for row in node.sql("EXPLAIN VIEW above") if "counts from" in row[2]]
        self.assertRegex(result, r"max\(\S*cents\) was added later.*count\(\S*tax\) was added")

        node.sql("DELETE FROM orders WHERE shop = 1")
        self.assert_rows(node, "TABLE named", *rows[1:])

    def test_correlated_subqueries(self) -> None:
        own = "FROM orders o WHERE o.shop = s.shop"
        lower = "FROM orders o WHERE o.shop <= s.shop"
        lateral = "AS SELECT shop, l.* FROM shops s, LATERAL (SELECT count(*) AS n {} ROWS) l"
        views = {
            "after": f"AS SELECT shop, (SELECT count(*) {own}) AS n {{}} FROM shops s",
            "before": f"AS SELECT shop {{}}, (SELECT count(*) {own}) AS n FROM shops s",
            "ranged": f"AS SELECT shop {{}}, (SELECT count(*) {lower}) AS n FROM shops s",
            "beside": lateral.replace("ROWS", own),
            "ranged_beside": lateral.replace("ROWS", lower),
        }

        def with_measures(**calls: str) -> dict[str, str]:
            queries = {}
            for view, rest in views.items():
                rows = lower if "ranged" in view else own
                shape = ", {1} AS {0}" if "beside" in view else f", (SELECT {{1}} {rows}) AS {{0}}"
                queries[view] = rest.format("".join(shape.format(*it) for it in calls.items()))
            return queries

        [node] = self.start(1, **with_measures())
        self.order(node, 2, 100)
        for calls in ({"most": "max(cents)"}, {"taxed": "count(tax)", "most": "max(cents)"}):
            for view, rest in with_measures(**calls).items():
                with self.subTest(rest):
                    self.assertEqual(self.replace(node, **{view: rest}).count("counts from 2"), 1)
        self.order(node, 3, 5)
        node.sql("INSERT INTO shops VALUES (4, 'west')")
        for view in views:
            rows = [(2, 2, 100, 1), (3, 2, 5, 0), (4, 0, None, 0)]
            if "ranged" in view:
                rows = [(2, 3, 100, 1), (3, 5, 100, 1), (4, 5, 100, 1)]
            query = f"SELECT shop, n, most, taxed FROM {view}"
            self.assert_rows(node, query, (1, 1, None, 0), *rows)

        lossy = with_measures(**calls)["after"].replace("o.shop =", "o.tax =", 1)
        error = node.error(f"CREATE OR REPLACE MATERIALIZED VIEW after {lossy}")
        self.assertIn("accept_history_loss", error)

    def test_a_join_can_be_added_and_a_failed_row_counts_once(self) -> None:
        plain = f"WITH (dataflow = true) AS SELECT shop, n FROM {TOTALS}".format("")
        failing = {"failing": NAMED.replace("region, n", "region, 6 / (s.shop - n) AS part")}
        [node] = self.start(1, v=plain, **gaining(failing))
        self.order(node, 3, 30)
        overall = NAMED.format("", ", (SELECT max(cents) FROM orders) AS overall")
        notices = self.replace(node, v=overall, **gaining(failing, MOST))
        self.assertEqual(notices.count("counts from 2"), 2, notices)
        self.assert_rows(node, "TABLE v", ("north", 1, 30), ("south", 1, 30), (None, 2, 30))
        self.assert_rows(node, "TABLE failing", ("south", 6, None), (None, 6, 30))
        count = "SELECT max(quarantined) FROM system.views WHERE view = 'failing'"
        self.assert_rows(node, count, (1,))

    def test_totals_that_are_joined_to_a_stream_with_all_its_events(self) -> None:
        recent = TOTALS.replace("GROUP", "WHERE at > now() - INTERVAL '1 day' GROUP")
        views = {
            "v": f"AS SELECT note, n {{1}} FROM notes JOIN {TOTALS} USING (shop)",
            "recent": f"AS SELECT note, n {{1}} FROM notes JOIN {recent} USING (shop)",
        }
        [node] = self.start(1, **gaining(views))
        self.order(node, 1, 100)
        self.replace(node, **gaining(views, MOST))
        node.sql("INSERT INTO notes VALUES (2, 'closed')")
        for view in views:
            self.assert_rows(node, f"TABLE {view}", ("opened", 2, 100), ("closed", 1, None))

    def test_deleted_events_that_are_joined_to_their_totals_stay(self) -> None:
        joined = f"AS SELECT t.shop, o.cents, n {{1}} FROM {TOTALS} JOIN orders o USING (shop)"
        [node] = self.start(1, **gaining({"v": joined}))
        for lossy in (
            NAMED,
            joined.replace("o.cents", "o.tax"),
            joined.replace("JOIN", "LEFT JOIN"),
        ):
            rest = lossy.format(MOST, ", most")
            error = node.error(f"CREATE OR REPLACE MATERIALIZED VIEW v {rest}")
            self.assertIn("accept_history_loss", error, rest)
        self.order(node, 1, 100)
        self.replace(node, **gaining({"v": joined}, MOST))
        rows = [(1, 900, 2, 100), (1, 100, 2, 100), (2, 800, 1, None), (3, 700, 1, None)]
        self.assert_rows(node, "TABLE v", *rows)

    def test_rankings_and_joins_of_windows_that_are_freed(self) -> None:
        views = {
            "best": f"WITH ({FINAL}) {BEST}",
            "sent": f"WITH ({FINAL}, retention = '1 hour') {BEST} EMIT FINAL",
            "first": f"""WITH ({FINAL}) AS SELECT DISTINCT ON (w) w, shop, total {{1}}
                FROM {WINDOWS} ORDER BY w, total DESC""",
            "ever": f"WITH ({FINAL}) AS SELECT * FROM {WINDOWS} ORDER BY total DESC LIMIT 2",
            "named": f"WITH ({FINAL}) AS SELECT t.*, region FROM {WINDOWS} JOIN shops USING (shop)",
            "unfreed": f"WITH ({FINAL}) {NAMED}",
        }
        [node] = self.start(1, 1, **gaining(views))
        for lossy in (("<= 1", "<= 2"), ("total DESC", "most DESC")):
            rest = gaining(views, MOST)["best"].replace(*lossy)
            error = node.error(f"CREATE OR REPLACE MATERIALIZED VIEW best {rest}")
            self.assertIn("accept_history_loss", error, rest)

        # Shop 3 loses the lead of the open window, and regains it with its deleted order.
        self.order(node, 1, 750)
        self.replace(node, **gaining(views, MOST))
        self.assert_rows(node, "SELECT shop, total, most FROM best", (1, 900, None), (1, 750, 750))
        self.order(node, 3, 300)
        self.replace(node, **gaining(views, MOST, TAXED))
        self.order(node, 2, 5000, second=20)
        self.order(node, 2, 50, second=200)
        select = "SELECT shop, total, most, taxed FROM"
        final = [(1, 900, None, 0), (3, 1000, 300, 1)]
        self.assert_rows(node, f"{select} best", *final, (2, 50, 50, 1))
        self.assert_rows(node, f"{select} first", *final, (2, 50, 50, 1))
        self.assert_rows(node, f"{select} sent", *final)
        self.assertEqual(node.sql(f"{select} ever"), final[::-1])
        self.assert_rows(node, f"{select} named WHERE region = 'north'", final[0], (1, 750, 750, 1))
        rows = [("north", 2, 750, 1), ("south", 2, 50, 1), (None, 2, 300, 1)]
        self.assert_rows(node, "TABLE unfreed", *rows)

    def test_shards_on_three_nodes_through_kills(self) -> None:
        views = {
            "named": f"WITH (shards = 3) {NAMED}",
            "regions": """WITH (shards = 2) AS SELECT region, count(*) AS n {0}
                FROM orders JOIN shops USING (shop) GROUP BY 1""",
            "best": f"WITH (shards = 2, {FINAL}) {BEST} ORDER BY w",
            "sizes": """WITH (shards = 2) AS SELECT cents > 0 AS paid, o.shop, count(*) AS n {0}
                FROM orders o JOIN shops s ON o.shop = s.shop GROUP BY 1, 2""",
        }
        nodes = self.start(3, 1, **gaining(views))

        # One node fails while the first measure is added.
        self.order(nodes[0], 1, 100)
        for name, rest in gaining(views, MOST).items():
            nodes[0].sql(f"CREATE OR REPLACE MATERIALIZED VIEW {name} {rest}")
        alive = "SELECT count(*) FROM system.nodes WHERE alive"
        with killed(nodes[2]):
            until(partial(self.assert_rows, nodes[0], alive, (2,)))
            self.await_switch(nodes[0])
            self.order(nodes[0], 3, 30)
        until(partial(self.assert_rows, nodes[0], alive, (3,)))
        self.replace(nodes[0], **gaining(views, MOST, TAXED))
        nodes[0].sql("UPDATE shops SET region = 'south' WHERE shop = 1")

        def check(index: int) -> None:
            totals = [(2, 100, 1), (1, None, 0), (2, 30, 1)]
            named = [("south", *totals[0]), ("south", *totals[1]), (None, *totals[2])]
            self.assert_rows(nodes[index], "TABLE named", *named)
            self.assert_rows(nodes[index], "TABLE regions", ("south", 3, 100, 1), named[2])
            self.assert_rows(nodes[index], "SELECT n, most, taxed FROM sizes", *totals)
            best = [(1, 900, None, 0), (3, 730, 30, 1)]
            self.assert_rows(nodes[index], "SELECT shop, total, most, taxed FROM best", *best)

        # The second replica of each shard answers while the first is down.
        check(0)
        for index, node in enumerate(nodes):
            with killed(node):
                check(index - 1)

    def test_views_without_groups_gain_columns_and_window_functions(self) -> None:
        plain = "AS SELECT at, cents {0} FROM orders"
        lagged = "AS SELECT at, cents, lag(tax) OVER (ORDER BY at) AS earlier {0} FROM orders"
        views = {
            "plain": plain,
            "joined": f"{plain} JOIN shops USING (shop) ORDER BY cents DESC",
            "priced": f"""{plain} o JOIN shops FOR SYSTEM_TIME AS OF o._appended_at s
                ON o.shop = s.shop""",
            "lagged": lagged,
            "bounded": f"WITH ({FINAL}) {lagged}",
            "sharded": f"WITH (shards = 2, replicas = 1) {lagged}",
        }
        [node] = self.start(1, **gaining(views))
        added = [", cents + 1 AS more", ", sum(cents) OVER (ORDER BY at) AS total"]
        self.replace(node, **gaining(views, *added))
        self.order(node, 1, 100, 95)
        self.replace(node, **gaining(views, *added, ", lead(cents) OVER (ORDER BY at) AS later"))
        with killed(node):
            pass
        rows = [(901, 900, 800), (801, 1700, 100), (101, 1800, 700), (701, 2500, None)]
        for view in views:
            self.assert_rows(node, f"SELECT more, total, later FROM {view}", *rows)
        self.assert_rows(node, "SELECT earlier FROM bounded", (None,), (90,), (80,), (10,))

        unselected = plain.format("".join(added) + ", lead(cents) OVER (ORDER BY at) AS later, tax")
        refusal = node.error(f"CREATE OR REPLACE MATERIALIZED VIEW plain {unselected}")
        self.assertIn("can use only the selected ones", refusal)
        failing = unselected.replace(", tax", ", 1 / (cents - 900) AS ratio")
        refusal = node.error(f"CREATE OR REPLACE MATERIALIZED VIEW plain {failing}")
        self.assertIn("would lose the rows that fail", refusal)
