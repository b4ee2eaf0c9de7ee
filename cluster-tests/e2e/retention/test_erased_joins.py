"""One customer is erased from outer joins, and the rows that she had matched stay."""

import re
from functools import partial

from changes.follower import files_with
from federation.servers import Node, once_available, until
from transactions.cluster import killed
from upgrades.release import released_node, stop_for_upgrade, until_upgraded

from .case import FLAGS
from .folds import ANN, FoldCase

COLUMNS = "(tenant INT, cust TEXT, item INT, cents INT, at TIMESTAMPTZ NOT NULL)"
HORIZON = "WITH (final_after = '1 second')"
ON = "ON o.tenant = r.tenant AND o.item = r.item"
NEAR = f"{ON} AND r.at BETWEEN o.at AND o.at + INTERVAL '1 minute'"
ERASE = f"DELETE FROM {{}} WHERE tenant = 1 AND cust = '{ANN}'"

# Each event has a tenant, a customer, an item and its cents. Ann of tenant 1 is erased.
ORDERS = [
    *[(1, ANN, item, 1) for item in (10, 40, 50, None)],
    (1, "cy", 30, 2),
    (1, "cy", None, 4),
    (1, None, 60, 8),
    (2, ANN, 10, 16),
    (None, ANN, 10, 32),
]
REFUNDS = [
    *[(1, ANN, item, 1) for item in (30, 50, 60, 70, None)],
    (1, "bob", 10, 2),
    (1, "bob", 20, 4),
    (1, "bob", 40, 8),
    (2, ANN, 80, 16),
]

TENANT = "coalesce(o.tenant, r.tenant) AS t"
MERGED = f"{TENANT}, coalesce(o.cust, r.cust) AS c"
THIRD = "FULL JOIN saved_orders v ON v.tenant = o.tenant AND v.item = o.item"
UNBOUNDED = {
    "apart": f"SELECT {TENANT}, o.cust, r.cust AS rcust FROM $o FULL JOIN $r {ON}",
    "merged": f"SELECT {MERGED}, r.item FROM $o FULL JOIN $r {ON}",
    "merged_totals": f"SELECT {MERGED}, sum(r.cents) FROM $o FULL JOIN $r {ON} GROUP BY 1, 2",
    "merged_left": f"SELECT {MERGED} FROM $o LEFT JOIN $r {ON}",
    "mixed": f"SELECT coalesce(r.item, o.tenant), o.cust, r.cust AS d FROM $o FULL JOIN $r {ON}",
    "whole_key": "SELECT tenant, cust FROM $o FULL JOIN $r USING (tenant, cust, item)",
    "three": f"SELECT coalesce(o.tenant, r.tenant, v.tenant), o.cust, r.cust AS rcust"
    f" FROM $o FULL JOIN $r {ON} {THIRD}",
    "null_safe": f"SELECT {MERGED} FROM $o FULL JOIN $r"
    " ON o.tenant IS NOT DISTINCT FROM r.tenant AND o.item = r.item",
    "by_tenant": "SELECT o.tenant, sum(o.cents), count(DISTINCT o.cust), count(DISTINCT r.cust)"
    f" AS refunded FROM $o LEFT JOIN $r {ON} GROUP BY 1",
    "in_range": f"SELECT {MERGED} FROM $o FULL JOIN $r"
    " ON o.tenant = r.tenant AND r.item BETWEEN o.item AND o.item + 5",
    "sharded": f"SELECT {MERGED}, count(*) FROM $o FULL JOIN $r {ON} GROUP BY 1, 2",
}


def over(query: str, prefix: str = "") -> str:
    return query.replace("$o", f"{prefix}orders o").replace("$r", f"{prefix}refunds r")


class ErasedJoins(FoldCase):
    """The streams `saved_…` keep the events that expire in the others."""

    def create_streams(self, node: Node) -> Node:
        self.node = self.enterContext(node)
        node.sql("CREATE STREAM idle (n INT)")
        for stream in ("orders", "refunds", "saved_orders", "saved_refunds"):
            node.sql(f"CREATE STREAM {stream} {COLUMNS} WITH (partitions = 1, event_time = 'at')")
        return node

    def append(self, stream: str, events: list[tuple], at: str = "2020-01-01 12:00Z") -> None:
        rows = ", ".join(str((*event, at)).replace("None", "NULL") for event in events)
        for name in (stream, f"saved_{stream}"):
            self.node.sql(f"INSERT INTO {name} VALUES {rows}")

    def expire(self) -> str:
        """Returns the warnings of the views."""
        warnings = ""
        for stream in ("orders", "refunds"):
            warnings += self.node.noticed(f"ALTER STREAM {stream} SET (retention = '1 second')")[1]
        until(partial(self.has_expired, self.node))
        until(partial(self.assert_rows, self.node, "SELECT count(*) FROM refunds", (0,)))
        return warnings

    def erase(self, stream: str) -> str:
        self.node.sql(ERASE.format(f"saved_{stream}"))
        return self.node.noticed(ERASE.format(stream))[1]

    def assert_exact(self, views: dict[str, str], read: str = "SELECT * FROM #") -> None:
        for name, query in views.items():
            with self.subTest(name):
                expected = self.node.sql(read.replace("#", f"({over(query, 'saved_')}) q"))
                rows = once_available(partial(self.node.sql, read.replace("#", name)))
                self.assertCountEqual(rows, expected)

    def test_without_a_horizon_each_view_is_its_query_without_her_events(self) -> None:
        node = self.create_streams(Node(*FLAGS))
        for name, query in UNBOUNDED.items():
            options = "WITH (shards = 2)" if name == "sharded" else ""
            node.sql(f"CREATE MATERIALIZED VIEW {name} {options} AS {over(query)}")
        self.append("orders", ORDERS)
        self.append("refunds", REFUNDS)
        self.assertNotIn("will refuse", self.expire())
        for stream in ("orders", "refunds"):
            self.assertNotRegex(self.erase(stream), "mixes those rows|goes on counting such")
            self.assert_exact(UNBOUNDED)
            with killed(node):
                pass
        self.append("orders", [(1, ANN, None, 1), (1, "dan", 20, 1)])
        self.assert_exact(UNBOUNDED)

    def close_horizon(self) -> None:
        for stream in ("orders", "refunds"):
            self.append(stream, [(9, "clock", 0, 0)], "2020-01-03 12:00Z")

    def test_a_horizon_keeps_the_coalesce_of_tenants_searchable(self) -> None:
        node = self.create_streams(Node(*FLAGS))
        views = {
            f"{kind}_{number}": f"SELECT {tenant}, o.cust FROM $o {kind} JOIN $r {NEAR}"
            for kind in ("inner", "left", "right")
            for number, tenant in enumerate((TENANT, "coalesce(r.tenant, o.tenant) AS t"))
        }
        for name, query in views.items():
            node.sql(f"CREATE MATERIALIZED VIEW {name} {HORIZON} AS {over(query)}")
        self.append("orders", ORDERS)
        self.append("refunds", REFUNDS)
        self.close_horizon()
        self.assertNotIn("will refuse", self.expire())
        self.erase("orders")
        self.assert_exact(views)

    def test_final_rows_that_merge_both_customers_refuse_the_statement(self) -> None:
        node = self.create_streams(Node(*FLAGS))
        query = f"SELECT {MERGED}, r.cents FROM $o FULL JOIN $r {NEAR}"
        node.sql(f"CREATE MATERIALIZED VIEW merged {HORIZON} AS {over(query)}")
        self.append("orders", ORDERS)
        self.append("refunds", REFUNDS)
        self.close_horizon()
        self.assertRegex(self.expire(), '"merged" .*will refuse a DELETE on "orders"')
        for delete in (ERASE.format("orders"), f"DELETE FROM orders WHERE cust = '{ANN}'"):
            self.assertRegex(node.error(delete), '"merged" .*erasure_skips')
        self.assert_exact({"merged": query})

    def test_groups_by_both_customers_go_on_counting_the_other(self) -> None:
        node = self.create_streams(Node(*FLAGS))
        totals = (
            "SELECT r.tenant, o.cust, r.cust AS rcust, {} count(*) AS n, sum(r.cents) AS cents,"
            f" max(o.cents) AS paid FROM $o RIGHT JOIN $r {NEAR} GROUP BY 1, 2, 3{{}}"
        )
        lifetime = {name: totals.format("", "") for name in ("lifetime", "sharded")}
        windows = {
            name: totals.format(f"tumble(r.at, INTERVAL '{length}') AS w,", ", 4")
            for name, length in {"final": "1 hour", "open": "1000 days"}.items()
        }
        for name, query in (lifetime | windows).items():
            options = HORIZON.replace(")", ", shards = 3)") if name == "sharded" else HORIZON
            node.sql(f"CREATE MATERIALIZED VIEW {name} {options} AS {over(query)}")
        self.append("orders", [event for event in ORDERS if event[0] == 1])
        self.append("refunds", [event for event in REFUNDS if event[1] != ANN])
        self.close_horizon()
        self.expire()
        self.erase("orders")
        with killed(node):
            pass
        self.assert_exact(lifetime)
        summed = "SELECT cust, rcust, sum(n), sum(cents), max(paid) FROM # GROUP BY 1, 2"
        self.assert_exact(windows, summed)
        until(lambda: not files_with(node, ANN))

    def test_a_full_join_keeps_her_matches_if_it_shows_no_column_of_theirs(self) -> None:
        node = self.create_streams(Node(*FLAGS))
        joined = f"FROM $o FULL JOIN $r {NEAR}"
        window = "tumble(coalesce(r.at, o.at), INTERVAL '1 hour')"
        hers = "coalesce(o.tenant, r.tenant) AS t, o.cust"
        views = {
            "lifetime": f"SELECT {hers}, sum(r.cents) AS cents {joined} GROUP BY 1, 2",
            "both": f"SELECT {hers}, r.cust AS d, sum(r.cents) AS cents {joined} GROUP BY 1, 2, 3",
            "windows": f"SELECT {hers}, {window}, sum(r.cents) AS cents {joined} GROUP BY 1, 2, 3",
            "chosen": f"SELECT {hers}, coalesce(r.cents, o.cents - o.cents) AS cents {joined}",
        }
        for name, query in views.items():
            node.sql(f"CREATE MATERIALIZED VIEW {name} {HORIZON} AS {over(query)}")
        self.append("orders", [event for event in ORDERS if event[0] == 1])
        self.append("refunds", [(1, None, 10, 1), (1, "bob", 40, 2), (1, "bob", 30, 4)])
        self.close_horizon()
        self.expire()
        self.erase("orders")
        self.assert_exact(views, "SELECT cust, sum(cents) FROM # GROUP BY 1")
        until(lambda: not files_with(node, ANN))

    def test_a_final_row_of_a_full_join_goes_only_if_it_has_had_no_match(self) -> None:
        node = self.create_streams(Node(*FLAGS))
        shown = f"{TENANT}, o.cust, r.cust AS rcust, coalesce(r.cents, o.cents) AS cents"
        joined = f"FROM $o FULL JOIN $r {NEAR}"
        totals = f"SELECT {TENANT}, o.cust, r.item, count(*), sum(r.cents) {joined}"
        exact = {
            "timed": f"SELECT {shown}, r.at {joined}",
            "keyed": f"SELECT {shown}, r.item, coalesce(r.cents, 0) AS refund {joined}",
            "totals": f"{totals} GROUP BY 1, 2, 3",
        }
        unsure = {"unsure": f"SELECT {shown} {joined}"}
        for name, query in (exact | unsure).items():
            node.sql(f"CREATE MATERIALIZED VIEW {name} {HORIZON} AS {over(query)}")
        self.append("orders", [(1, ANN, 10, 1), (1, ANN, 20, 2), (1, "cy", 30, 4)])
        self.append("refunds", [(1, None, 10, 100), (1, "bob", 30, 200)])
        self.close_horizon()
        self.expire()
        notices = self.erase("orders")
        self.assertEqual(re.findall(r'"(\w+)" cannot tell which final rows', notices), ["unsure"])
        self.assert_exact(exact)
        rows = [(None, None, 2), (None, None, 100), ("cy", "bob", 200)]
        read = "SELECT cust, rcust, cents FROM unsure WHERE t = 1 ORDER BY 3"
        self.assert_rows(node, read, *rows)
        until(lambda: not files_with(node, ANN))

    def test_a_value_that_an_erasure_can_remove_proves_no_match(self) -> None:
        node = self.create_streams(Node(*FLAGS))
        window = "tumble(at, INTERVAL '1 hour')"
        inputs = {
            "lagged": "SELECT item, at, cents, coalesce(lag(cust) OVER (ORDER BY at, item), 'none')"
            " AS who FROM refunds",
            "least": f"SELECT item % 10 AS item, {window} AS at, max(cents) AS cents,"
            " coalesce(min(cust), 'none') AS who FROM refunds GROUP BY 1, 2",
        }
        for name, rows in inputs.items():
            node.sql(
                f"CREATE MATERIALIZED VIEW {name} {HORIZON} AS SELECT o.cust, r.who, r.cents"
                f" FROM orders o FULL JOIN ({rows}) r"
                " ON o.item % 10 = r.item % 10 AND r.at BETWEEN o.at AND o.at + INTERVAL '1 minute'"
            )
        self.append("orders", [(1, ANN, 21, 1)])
        self.append("refunds", [(1, ANN, 11, 1), (1, "bob", 21, 100)])
        self.close_horizon()
        self.expire()
        for stream in ("refunds", "orders"):
            node.sql(f"DELETE FROM {stream} WHERE cust = '{ANN}'")
        for name in inputs:
            self.assert_rows(node, f"SELECT * FROM {name} WHERE cents = 100", (None, None, 100))

    def test_a_later_outer_join_keeps_the_event_that_her_unmatched_row_has_met(self) -> None:
        node = self.create_streams(Node(*FLAGS))
        node.sql(f"CREATE STREAM visits {COLUMNS} WITH (partitions = 1, event_time = 'at')")
        pairs = (
            f"(SELECT {TENANT}, o.cust, o.item, r.item AS refunded, coalesce(o.at, r.at) AS at"
            f" FROM $o FULL JOIN $r {NEAR}) p"
        )
        views = {
            kind: f"SELECT v.cents, p.t, p.cust, p.refunded FROM visits v {kind} JOIN {pairs}"
            " ON p.item = v.item AND p.at BETWEEN v.at AND v.at + INTERVAL '1 minute'"
            for kind in ("left", "full")
        }
        views["scope"] = views["left"].replace("p.t,", "v.tenant,") + " AND p.t = v.tenant"
        for kind, query in views.items():
            node.sql(f"CREATE MATERIALIZED VIEW {kind}s {HORIZON} AS {over(query)}")
        self.append("orders", [(1, ANN, 10, 1)])
        node.sql("INSERT INTO visits VALUES (1, 'bob', 10, 7, '2020-01-01 12:00Z')")
        node.sql("INSERT INTO visits VALUES (9, 'clock', 0, 0, '2020-01-03 12:00Z')")
        self.close_horizon()
        self.expire()
        self.erase("orders")
        for kind in views:
            self.assert_rows(node, f"SELECT cents, cust FROM {kind}s WHERE 0 < cents", (7, None))

    def test_a_full_join_on_the_key_finds_her_under_other_names(self) -> None:
        node = self.create_streams(Node(*FLAGS))
        on = "ON o.tenant = r.tenant AND o.{0} = r.{0} AND r.at BETWEEN o.at AND o.at"
        views = {
            "texts": f"SELECT {MERGED} FROM $o FULL JOIN $r {on.format('cust')}",
            "numbers": f"SELECT {TENANT}, coalesce(o.item, r.item) AS item"
            f" FROM $o FULL JOIN $r {on.format('item')}",
            "united": "SELECT o.item FROM $o UNION ALL SELECT r.item FROM $r",
        }
        for name, query in views.items():
            options = "" if name == "united" else HORIZON
            node.sql(f"CREATE MATERIALIZED VIEW {name} {options} AS {over(query)}")
        self.append("orders", [(1, ANN, 10, 1), (1, "cy", 30, 2), (2, ANN, 10, 4)])
        self.append("refunds", [(1, ANN, 10, 1), (1, "bob", 20, 2)])
        self.close_horizon()
        self.assertNotIn('"united"', self.expire())

        # Nothing says that the numbers of a union mean the same, once their names differ.
        _, warnings = node.noticed("ALTER STREAM refunds RENAME COLUMN item TO article")
        self.assertRegex(warnings, '"united" cannot tell .* item, so it will refuse')
        node.sql("DROP MATERIALIZED VIEW united")

        node.sql("ALTER STREAM refunds RENAME COLUMN cust TO client")
        node.sql("ALTER STREAM refunds RENAME COLUMN tenant TO company")
        node.sql(ERASE.format("orders"))
        node.sql("DELETE FROM orders WHERE tenant = 1 AND item = 10")
        self.assert_rows(node, "SELECT * FROM texts WHERE t < 9", (1, "bob"), (1, "cy"), (2, ANN))
        self.assert_rows(node, "SELECT * FROM numbers WHERE t < 9", (1, 20), (1, 30), (2, 10))

    def test_a_merged_group_keeps_each_kind_of_aggregate(self) -> None:
        node = self.create_streams(Node(*FLAGS))
        calls = [
            "avg(r.cents), round(stddev(r.cents)::numeric, 6)",
            "count(DISTINCT r.item % 20), sum(DISTINCT r.cents)",
            "count(*) FILTER (WHERE 2 < r.cents), bit_or(r.cents)",
            "min(r.item), arg_max(r.item, r.cents)",
            "array_agg(r.item ORDER BY r.item), median(r.cents)",
            "approx_distinct(r.item), round(corr(r.item, r.cents)::numeric, 6)",
            "linear_regression(r.cents, r.item), naive_bayes(r.cust, r.cents)",
        ]
        views = {
            f"calls_{number}": f"SELECT r.tenant, o.cust, r.cust AS rcust, {pair}"
            f" FROM $o RIGHT JOIN $r {NEAR} GROUP BY 1, 2, 3"
            for number, pair in enumerate(calls)
        }
        for name, query in views.items():
            node.sql(f"CREATE MATERIALIZED VIEW {name} {HORIZON} AS {over(query)}")
        self.append("orders", [event for event in ORDERS if event[0] == 1])
        self.append("refunds", [event for event in REFUNDS if event[1] != ANN])
        self.close_horizon()
        self.expire()
        self.erase("orders")
        self.assert_exact(views)

        # The merged state takes later events.
        self.append("refunds", [(1, "bob", 90, 32)], "2020-01-03 12:01Z")
        self.assert_exact(views)

    def test_an_outer_join_of_the_last_release_keeps_its_state_and_loses_her(self) -> None:
        node = self.create_streams(released_node(*FLAGS))
        node.sql("CREATE TABLE staff (id INT PRIMARY KEY, tenant INT, name TEXT, item INT)")
        node.sql(f"INSERT INTO staff VALUES (1, 1, '{ANN}', NULL), (2, 1, '{ANN}', 20)")
        views = {
            "pairs": f"SELECT {TENANT}, o.cust, r.cents FROM $o LEFT JOIN $r {ON}",
            "people": "SELECT o.tenant, o.cust FROM $o UNION ALL SELECT s.tenant, s.name"
            " FROM staff s LEFT JOIN staff t ON s.item = t.item",
        }
        for name, query in views.items():
            node.sql(f"CREATE MATERIALIZED VIEW {name} AS {over(query)}")
        self.append("orders", ORDERS)
        self.append("refunds", REFUNDS)
        self.assert_exact(views)

        stop_for_upgrade(node)
        node.start()
        until_upgraded([node])
        self.expire()
        self.erase("orders")
        self.assert_exact(views)
        node.sql("DELETE FROM staff WHERE item IS NULL")
        self.assert_exact(views)
