"""Views of sessions gain measures, although sessions have lost their first events."""

import random
import re
import threading
from concurrent.futures import ThreadPoolExecutor

from federation.servers import Node, until

from .folds import FoldCase
from .measures import START, MeasureCase

MOST = ", max(cents) AS most"
TAXED = ", count(tax) AS taxed"
FINAL = "dataflow = true, final_after = '100 seconds'"

# Shop 1 has a session from 300 to 400, and one at 0 that is final. Shop 2 has one at 390.
EXPIRED = [(1, 900, 0), (1, 900, 300), (1, 900, 350), (2, 900, 390), (1, 900, 400)]


def sessions(options: str, rest: str = "") -> str:
    return f"""WITH ({options}) AS SELECT shop, session(at, INTERVAL '1 minute') AS s,
        count(*)::INT AS n {{}} FROM orders GROUP BY 1, 2 {rest}"""


def gaining(views: dict[str, str], added: str = "") -> dict[str, str]:
    return {name: rest.format(added) for name, rest in views.items()}


def select(view: str, columns: str = "n, most, taxed") -> str:
    return f"SELECT shop, extract(epoch FROM s)::BIGINT - {START}, {columns} FROM {view}"


class SessionMeasures(MeasureCase):
    def follow(self, node: Node, views: dict[str, str]) -> None:
        """Adds two measures between orders. The view `live` has all sessions."""
        # Only deleted orders connect these two.
        self.order(node, 1, 30, 310)
        self.order(node, 1, 20, 420)
        self.assertIn("counts from 2", self.replace(node, **gaining(views, MOST)))
        rows = [(1, 0, 1, None), (1, 300, 5, 30), (2, 390, 1, None)]
        self.assert_rows(node, select("live", "n, most"), *rows)

        # One session begins earlier, and both become final. Two later ones merge.
        self.order(node, 2, 40, 340)
        self.order(node, 1, 60, 700)
        self.order(node, 1, 50, 790)
        self.replace(node, **gaining(views, f"{MOST}, 1 AS one"))
        self.replace(node, **gaining(views, MOST + TAXED))
        self.order(node, 1, 5, 745)

    def test_an_erasure_reaches_the_old_and_the_new_measures(self) -> None:
        views = {
            "new": sessions(FINAL),
            "old": sessions(FINAL).format(MOST + " {}"),
            "joined": """AS SELECT region, max(cents) {} FROM orders JOIN shops USING (shop)
                GROUP BY 1""",
        }
        padded = """AS SELECT cents::VARCHAR(9) FROM orders WHERE cents < 100
            UNION ALL SELECT NULL FROM (SELECT DISTINCT ON (shop) shop FROM notes) first"""
        [node] = self.start(1, 1, EXPIRED, padded=padded, **gaining(views))
        self.replace(node, **(gaining(views, TAXED) | {"new": views["new"].format(MOST)}))
        self.order(node, 3, 50, 500)
        self.order(node, 3, 77, 520)
        node.sql("DELETE FROM orders WHERE cents = 77")

        # The first view has never read the cents for its count, so that cannot find the order.
        self.assert_rows(node, select("new", "n, most") + " WHERE shop = 3", (3, 500, 2, 50))
        self.assert_rows(node, select("old") + " WHERE shop = 3", (3, 500, 1, 50, 1))
        self.assert_rows(node, "SELECT * FROM joined WHERE region IS NULL", (None, 50, 1))
        self.assert_rows(node, "TABLE padded", ("50",), (None,))

        # The next order makes those sessions final.
        self.order(node, 3, 60, 2000)
        node.sql("DELETE FROM orders WHERE cents IN (50, 900)")
        for view in ("new", "old"):
            self.assert_rows(node, f"SELECT max(most), min(most) FROM {view}", (60, 60))

    def test_retained_events_count_in_the_sessions_that_they_belong_to(self) -> None:
        views = {
            "unbounded": sessions("dataflow = true"),
            "live": sessions(FINAL),
            "sent": sessions(FINAL, "EMIT FINAL"),
            "kept": sessions(f"{FINAL}, retention = '10 minutes'", "ORDER BY s"),
            "long": sessions(f"{FINAL}, retention = '1 hour'", "HAVING count(*) > 1 EMIT FINAL"),
            "divided": sessions(f"{FINAL}, shards = 2").replace("BY 1, 2", "BY 2, 1"),
            "divided_unbounded": sessions("shards = 2"),
        }
        [node] = self.start(1, 1, EXPIRED, **gaining(views))
        self.follow(node, views)
        rows = [(1, 0, 1, None, 0), (1, 300, 5, 30, 2), (2, 340, 2, 40, 1), (1, 700, 3, 60, 2)]
        for view in ("unbounded", "live", "divided", "divided_unbounded"):
            self.assert_rows(node, select(view), *rows)
        self.assert_rows(node, select("sent"), *rows[:3])
        self.assert_rows(node, select("kept"), *rows[1:])
        self.assert_rows(node, select("long"), *rows[1:3])

        # Retention counts from the last event of each session.
        self.order(node, 3, 70, 1060)
        self.assert_rows(node, select("kept"), rows[1], rows[3], (3, 1060, 1, 70, 1))
        self.assert_rows(node, select("sent"), *rows)
        self.assert_rows(node, select("long"), *rows[1:])

        # The eight operators with state have only the open session, and its entries in schedules.
        operators = str(node.sql("EXPLAIN VIEW live")[:-1])
        entries = [int(count) for count in re.findall(r"state: (\d+) entries", operators)]
        self.assertEqual(entries, [2, 2, 3, 3, 4, 3, 2, 4])

        node.sql("DELETE FROM orders WHERE shop = 2")
        self.assert_rows(node, select("sent"), rows[0], rows[1], rows[3])

    def test_sessions_with_a_condition_a_join_or_a_ranking(self) -> None:
        inner = sessions(FINAL).replace("AS SELECT", "AS SELECT t.* FROM (SELECT") + ") t"
        views = {
            "long": sessions(FINAL, "HAVING count(*) > 1"),
            "sent": sessions(FINAL, "HAVING count(*) > 1 EMIT FINAL"),
            "joined": f"{inner} JOIN shops USING (shop) WHERE region = 'north'",
            "longest": f"{inner} ORDER BY n DESC LIMIT 2",
            "ranked": f"{inner} QUALIFY rank() OVER (PARTITION BY shop ORDER BY n DESC) = 1",
        }
        [node] = self.start(1, 1, EXPIRED, **gaining(views))

        # Shop 3 has two final sessions, the second of one order. That of shop 1 stays open.
        for cents, second in [(10, 310), (20, 330), (90, 395)]:
            self.order(node, 3, cents, second)
        self.order(node, 1, 80, 310)
        for second in range(450, 700, 50):
            self.order(node, 1, 30, second)
        self.assertIn("ends of its final", self.replace(node, **gaining(views, MOST)))
        self.replace(node, **gaining(views, MOST + TAXED))
        self.order(node, 1, 5, 660)
        self.order(node, 2, 70, 2000)
        rows = [(1, 300, 10, 80, 6), (3, 310, 2, 20, 2)]
        for view in ("long", "sent", "longest"):
            self.assert_rows(node, select(view), *rows)
        self.assert_rows(node, select("ranked"), *rows, (2, 390, 1, None, 0), (2, 2000, 1, 70, 1))
        node.sql("UPDATE shops SET region = 'north' WHERE shop = 3")
        self.assert_rows(node, select("joined"), *rows, (1, 0, 1, None, 0), (3, 395, 1, 90, 1))
        node.sql("DELETE FROM orders WHERE shop = 3")
        self.assert_rows(node, select("long"), rows[0])
        self.assert_rows(node, select("joined"), rows[0], (1, 0, 1, None, 0))

    def test_shards_whose_only_key_is_the_session(self) -> None:
        options = {
            "unbounded": "shards = 3",
            "live": f"shards = 3, {FINAL}",
            "kept": f"shards = 3, {FINAL}, retention = '1 day'",
        }
        views = {
            name: sessions(own).replace("shop,", "0 AS shop,").replace("BY 1, 2", "BY 2")
            for name, own in options.items()
        }
        [node] = self.start(1, 1, EXPIRED, **gaining(views))
        self.order(node, 1, 30, 420)
        self.replace(node, **gaining(views, MOST))
        for second in range(500, 1100, 100):
            self.order(node, 1, second, second)
        self.replace(node, **gaining(views, MOST + TAXED))
        self.order(node, 1, 5, 950)
        rows = [(0, second, 1, second, 1) for second in range(500, 900, 100)]
        rows += [(0, 0, 1, None, 0), (0, 900, 3, 1000, 2)]
        for view in views:
            self.assert_rows(node, select(view), *rows, (0, 300, 5, 30, 1))

    def test_copies_that_inherit_at_different_offsets_end_equal(self) -> None:
        views = {
            "live": sessions(FINAL),
            "sent": sessions(f"{FINAL}, retention = '1 day'", "EMIT FINAL"),
        }
        # These have had the measure all along, without the deleted orders.
        whole = {f"{name}_whole": rest for name, rest in views.items()}
        whole = gaining(whole, ", sum(cents) FILTER (WHERE cents < 900) AS total")
        views["long"] = sessions(FINAL, "HAVING count(*) > 1")
        nodes = self.start(3, 1, EXPIRED, **gaining(views), **whole)
        stop = threading.Event()

        def write() -> None:
            choices = random.Random(1)
            for second in range(400, 6000, 15):
                shop, delay = choices.randint(1, 3), choices.randrange(90)
                self.order(nodes[1], shop, choices.randint(1, 99), second - delay)
                if stop.wait(0.02):
                    return

        with ThreadPoolExecutor() as pool:
            writing = pool.submit(write)
            try:
                until(lambda: 5 < len(nodes[0].sql("TABLE sent")))
                self.replace(nodes[0], **gaining(views, ", sum(cents) AS total"))
            finally:
                stop.set()
            writing.result()
        for view in ("live", "sent"):
            self.assert_rows(nodes[0], f"TABLE {view}", *nodes[0].sql(f"TABLE {view}_whole"))
        self.assert_equal_copies(nodes, *views)

    def test_orders_without_a_time_are_one_session(self) -> None:
        [node] = self.start(1, 1, [])
        node.sql("DROP STREAM orders")
        node.sql("""CREATE STREAM orders (shop INT, cents BIGINT, tax BIGINT, at TIMESTAMPTZ)
            WITH (partitions = 1, event_time = 'at', retention = '1 second')""")
        views = {"live": sessions(FINAL), "kept": sessions(f"{FINAL}, retention = '1 day'")}
        self.replace(node, **gaining(views))
        self.order(node, 1, 900, 0)
        until(lambda: node.sql("SELECT count(*) FROM orders") == [(0,)])
        node.sql("ALTER STREAM orders SET (retention = '30 days')")
        node.sql("INSERT INTO orders (shop, cents) VALUES (1, 20)")
        self.replace(node, **gaining(views, MOST))
        node.sql("INSERT INTO orders (shop, cents) VALUES (1, 10)")
        for view in views:
            self.assert_rows(node, select(view, "n, most"), (1, 0, 1, None), (1, None, 2, 20))


class FoldedSessionMeasures(FoldCase):
    def test_a_session_that_outlasts_the_retention_of_its_view(self) -> None:
        [node] = self.start(1)
        node.sql("""CREATE STREAM visits (who TEXT, cents INT, at TIMESTAMPTZ NOT NULL)
            WITH (partitions = 1, event_time = 'at', retention = '30 days')""")
        rest = """WITH (retention = '2 days') AS SELECT who, session(at, INTERVAL '10 days') AS s,
            count(*) AS n {} FROM visits GROUP BY 1, 2"""
        node.sql(f"CREATE MATERIALIZED VIEW v {rest.format('')}")

        def visit(who: str, cents: int, days_ago: int) -> None:
            at = f"now() - INTERVAL '{days_ago} days'"
            node.sql(f"INSERT INTO visits VALUES ('{who}', {cents}, {at})")

        def has_expired() -> bool:
            self.flush_folds(node)
            return node.sql("SELECT count(*) FROM visits") == [(0,)]

        visit("ann", 1000, 35)
        until(has_expired)

        # Bob's first session is dropped, and Ann's last visit is too late.
        visit("bob", 500, 28)
        for cents, days_ago in [(1, 27), (2, 18), (4, 9), (8, 1), (100, 20)]:
            visit("ann", cents, days_ago)
        visit("bob", 7, 1)
        self.assert_rows(node, "SELECT who, n FROM v", ("ann", 5), ("bob", 1))

        # The first measure writes a checkpoint, so the second is folded into stored sessions.
        for added in (MOST, f"{MOST}, sum(cents) AS total"):
            self.assertIn("counts from 2", self.replace(node, "v", rest.format(added)))
        visit("ann", 16, 0)
        rows = [("ann", 6, 16, 31), ("bob", 1, 7, 7)]
        self.assert_rows(node, "SELECT who, n, most, total FROM v", *rows)
        self.assert_audits([node], "v")
