"""The customer of one tenant is erased from the history of views, and her namesakes stay."""

import json
import tempfile
from functools import partial
from pathlib import Path

from changes.follower import files_with
from federation.servers import Node, once_available, until
from row_security.case import PASSWORD
from transactions.cluster import killed

from .case import FLAGS
from .folds import ANN, FoldCase

Views = dict[str, tuple[str, str]]

# The expressions for the tenant and for the customer.
COLUMNS = ("tenant", "cust")
MIXED = ("tenant", "(doc->>'c')")
FIELDS = ("(doc->'org'->>'id')", "(doc->>'c')")

DATAFLOW = "WITH (dataflow = true) AS "
FINAL = "WITH (final_after = '1 second') AS "
TOTALS = "SELECT {t} AS t, {c} AS c, count(*) AS n FROM $ GROUP BY "
BUYERS = "SELECT {t} AS t, count(DISTINCT {c}) AS n FROM $ GROUP BY 1"
ROLLED = "SELECT {t} AS t, {c} AS c, count(DISTINCT {c}) AS n, min({c}) AS m"
HASHED = "AS SELECT {t} AS t, md5({c}) AS c, price FROM $"
LOWERED = DATAFLOW + "SELECT {t} AS t, lower({c}) AS c, count(*) AS n FROM $ GROUP BY 1, 2"
DAY = "tumble(at, INTERVAL '1 day')"


def daily(call: str) -> str:
    return f"{FINAL}SELECT {{t}} AS t, {DAY} AS w, {call} AS v FROM $ GROUP BY 1, 2 EMIT FINAL"


def lagged(spelling: str, partition: str = "{t}") -> str:
    call = f"{spelling}(lag({{c}}) OVER (PARTITION BY {partition} ORDER BY at))"
    return f"{FINAL}SELECT {{t}} AS t, {{c}} AS c, at, {call} AS v FROM $"


# Each view, and a query that gives the same over it as over its query without her events.
ALL = "SELECT * FROM $"
WHOLE_KEYS = "SELECT * FROM $ WHERE t IS NOT NULL AND c IS NOT NULL"
LISTS = "SELECT t, to_json(v)::TEXT FROM $ WHERE t <> 'clock'"
VIEWS: Views = {
    "totals": (f"AS {TOTALS} 1, 2", ALL),
    "totals_rows": (f"{DATAFLOW}{TOTALS} 1, 2", ALL),
    "buyers": (f"AS {BUYERS}", ALL),
    "buyers_rows": (DATAFLOW + BUYERS, ALL),
    "joined": ("AS SELECT tenant AS t, cust, doc, price FROM $ JOIN items USING (item)", ALL),
    "lowered": (LOWERED, ALL),
    "hashed": (HASHED + " JOIN items USING (item)", ALL),
    "hashed_outer": (HASHED + " LEFT JOIN items USING (item)", ALL),
    "lowered_buyers": (DATAFLOW + BUYERS.replace("{c}", "lower({c})"), ALL),
    "lowered_arrays": (daily("array_agg(lower({c}) ORDER BY at)"), LISTS),
    "rolled": ("AS " + TOTALS + "ROLLUP ({t}, {c})", WHOLE_KEYS),
    "sets": ("AS " + TOTALS + "GROUPING SETS (({t}, {c}), ({t}), (item))", WHOLE_KEYS),
    "rolled_days": (
        f"{FINAL}SELECT {{t}} AS t, {{c}} AS c, {DAY} AS w, count(*) AS n FROM $"
        f" GROUP BY {DAY}, ROLLUP ({{t}}, {{c}})",
        WHOLE_KEYS,
    ),
    "arrays": (daily("array_agg({c} ORDER BY at)"), LISTS),
    "documents": (daily("to_json(array_agg({c} ORDER BY at))"), LISTS),
    "frequent": (daily("top_k({c}, 5)"), LISTS),
    "framed": (
        FINAL + "SELECT {t} AS t, {c} AS c, at, array_agg({c}) OVER (PARTITION BY {t} ORDER BY at"
        " ROWS 9 PRECEDING) AS v FROM $",
        LISTS,
    ),
}
# These keep her name in their totals over all tenants.
COUNTS = "SELECT t, c, n FROM $ WHERE t IS NOT NULL"
ROLLUPS: Views = {
    "rolled_buyers": (f"AS {ROLLED} FROM $ GROUP BY ROLLUP ({{t}}, {{c}})", COUNTS),
    "rolled_daily_buyers": (
        f"{FINAL}{ROLLED}, {DAY} AS w FROM $ GROUP BY {DAY}, ROLLUP ({{t}}, {{c}})",
        WHOLE_KEYS,
    ),
}
CUBE = {"cubed": ("AS " + TOTALS + "CUBE ({t}, {c})", WHOLE_KEYS)}


class ErasedTenants(FoldCase):
    def start_with(self, node: Node, key: tuple[str, str], views: Views) -> str:
        """`saved` keeps all events, and those of `orders` expire. Returns the views' warnings."""
        self.node = self.enterContext(node)
        tenant, customer = key
        self.condition = f"{tenant} = 't1' AND {customer} IN ('{ANN}', 'nobody')"
        self.views = {
            name: (rest.format(t=tenant, c=customer), read) for name, (rest, read) in views.items()
        }
        columns = "(tenant TEXT, cust TEXT, doc JSON, item INT, at TIMESTAMPTZ NOT NULL)"
        options = "partitions = 1, event_time = 'at'"
        node.sql(f"CREATE STREAM orders {columns} WITH ({options}, retention = '1 second')")
        node.sql(f"CREATE STREAM saved {columns} WITH ({options})")
        node.sql("CREATE STREAM idle (n INT)")
        node.sql("CREATE TABLE items (item INT PRIMARY KEY, price INT)")
        node.sql("INSERT INTO items VALUES (1, 10)")
        warnings = ""
        for name, (rest, _) in self.views.items():
            create = f"CREATE MATERIALIZED VIEW {name} {rest.replace('$', 'orders')}"
            warnings += node.noticed(create)[1]

        # The last event makes the rows of the others final.
        events = [("t1", ANN), ("t2", ANN), *[("t1", "bob"), ("t2", "cy")] * 2, ("clock", "x")]
        rows = []
        for minute, (owner, name) in enumerate(events):
            doc = json.dumps({"org": {"id": owner}, "c": name})
            at = f"2020-01-0{3 if owner == 'clock' else 1} 12:0{minute}:00Z"
            rows.append(f"('{owner}', '{name}', '{doc}', 1, '{at}')")
        for stream in ("orders", "saved"):
            node.sql(f"INSERT INTO {stream} VALUES {', '.join(rows)}")
        until(partial(self.has_expired, node))
        return warnings

    def erase(self) -> str:
        self.node.sql(f"DELETE FROM saved WHERE {self.condition}")
        return self.node.noticed(f"DELETE FROM orders WHERE {self.condition}")[1]

    def assert_views(self, tenant: str = "") -> None:
        login = {"user": tenant} if tenant else {}
        for name, (rest, read) in self.views.items():
            with self.subTest(name, tenant=tenant):
                query = rest.split("AS ", 1)[1].removesuffix("EMIT FINAL").replace("$", "saved")
                expected = self.node.sql(read.replace("$", f"({query}) q"))
                rows = once_available(partial(self.node.sql, read.replace("$", name), **login))
                self.assertCountEqual(rows, [row for row in expected if tenant in ("", row[0])])

    def check(self, key: tuple[str, str]) -> None:
        self.start_with(Node(*FLAGS), key, VIEWS | ROLLUPS | CUBE)
        self.assert_views()
        notices = self.erase()
        self.assert_views()
        keeps = "keeps its values of (cust|doc->>'c')"
        for name in ROLLUPS | CUBE:
            self.assertRegex(notices, f'"{name}" {keeps}')
        self.assertNotRegex(notices, f'"(rolled|rolled_days|sets)" {keeps}')
        for name in ROLLUPS:
            hers = f"SELECT DISTINCT t FROM {name} WHERE m = '{ANN}' AND t IS NOT NULL"
            self.assert_rows(self.node, hers, ("t2",))
        self.assert_rows(self.node, "SELECT n FROM rolled WHERE t = 't1' AND c IS NULL", (3,))
        with killed(self.node):
            pass
        self.assert_views()

    def test_two_columns_name_her(self) -> None:
        self.check(COLUMNS)

    def test_two_fields_name_her(self) -> None:
        self.check(FIELDS)

    def test_her_name_alone_leaves_the_groups_and_aggregates_of_a_rollup(self) -> None:
        self.start_with(Node(*FLAGS), COLUMNS, ROLLUPS)
        self.condition = f"cust = '{ANN}'"
        self.erase()
        self.assert_views()
        self.assert_rows(self.node, "SELECT n FROM rolled_buyers WHERE t IS NULL", (3,))
        until(lambda: not files_with(self.node, ANN))

    def test_a_name_that_is_spelled_alike_keeps_its_retained_events(self) -> None:
        rolled = "AS SELECT lower({c}) AS c, count(*) AS n, count(DISTINCT lower({c})) AS d FROM $"
        rolled += " GROUP BY ROLLUP (item, lower({c}))"
        node = Node(*FLAGS)
        self.start_with(node, COLUMNS, {"lowered": (LOWERED, ALL), "rolled": (rolled, ALL)})
        node.sql("ALTER STREAM orders SET (retention = '1 day')")
        for stream in ("orders", "saved"):
            node.sql(f"INSERT INTO {stream} VALUES ('t1', upper('{ANN}'), NULL, 1, now())")
        self.assert_views()
        self.assertIn("in another spelling", self.erase())
        alike = f"WHERE c = lower('{ANN}')"
        self.assert_rows(node, f"SELECT t, n FROM lowered {alike} ORDER BY t", ("t1", 1), ("t2", 1))

        node.sql(f"DELETE FROM orders WHERE cust = '{ANN}'")
        self.assert_rows(node, f"SELECT n, d FROM rolled {alike}", (1, 1))
        self.assert_rows(node, "SELECT n, d FROM rolled WHERE c IS NULL", (8, 4), (8, 4))

    def test_final_rows_lose_her_hash_and_refuse_a_spelling_that_names_share(self) -> None:
        views = {"hashed": (lagged("md5"), ALL), "shouted": (lagged("upper"), ALL)}
        node = Node(*FLAGS)
        warnings = self.start_with(node, COLUMNS, views)
        self.assertRegex(warnings, r'"shouted" will refuse .* \(tenant, cust\)')
        self.assertNotIn('"hashed" will refuse', warnings)
        self.assertIn('"shouted"', node.error(f"DELETE FROM orders WHERE {self.condition}"))
        self.assert_views()
        node.sql("DROP MATERIALIZED VIEW shouted")
        del self.views["shouted"]
        self.erase()
        self.assert_views()

    def test_a_partition_that_tenants_share_keeps_her_namesake(self) -> None:
        node = Node(*FLAGS)
        view = lagged("", "CASE WHEN item = 2 THEN {t} END")
        self.start_with(node, COLUMNS, {"by_nulls": (view, ALL)})
        self.assertIn('"by_nulls" keeps its values of cust', self.erase())
        self.assert_rows(node, f"SELECT t FROM by_nulls WHERE c = '{ANN}'", ("t2",))
        # Bob of her tenant comes right after the namesake.
        self.assert_rows(node, f"SELECT c FROM by_nulls WHERE t = 't1' AND v = '{ANN}'", ("bob",))

    def test_tenants_read_their_rows_and_her_name_leaves_the_files(self) -> None:
        secret = Path(self.enterContext(tempfile.TemporaryDirectory())) / "password"
        secret.write_text(PASSWORD)
        flags = (*FLAGS, "--auth=required", f"--admin-password-file={secret}")
        node = Node(*flags, user="admin", password=PASSWORD)
        self.start_with(node, MIXED, VIEWS)
        tenants = ("t1", "t2")
        for tenant in tenants:
            node.sql(f"CREATE USER {tenant} PASSWORD '{PASSWORD}'")
        for name in VIEWS:
            node.sql(f"GRANT SELECT ON {name} TO t1, t2")
            node.sql(f"CREATE POLICY own ON {name} USING (t = current_user)")
        for tenant in tenants:
            self.assert_views(tenant)
        self.assertTrue(files_with(node, ANN))
        self.erase()
        with killed(node):
            pass
        for tenant in tenants:
            self.assert_views(tenant)
        self.condition = self.condition.replace("'t1'", "'t2'")
        self.erase()
        self.assert_views()
        until(lambda: not files_with(node, ANN))

    def test_messages_say_what_stays_and_why_a_view_refuses(self) -> None:
        views = {
            "buyers": f"AS {BUYERS}",
            "listed": daily("json_agg({c} ORDER BY at)"),
            "merged": DATAFLOW + "SELECT coalesce({t}, 't1') AS t, {c} AS c FROM $",
            "obscured": DATAFLOW + "SELECT {t} AS t, regexp_replace({c}, 'a+', 'b') AS c FROM $",
        }
        node = Node(*FLAGS)
        warnings = self.start_with(node, MIXED, {it: (views[it], ALL) for it in views})
        for name in ("listed", "merged"):
            self.assertRegex(warnings, rf"\"{name}\" will refuse .* \(tenant, doc->>'c'\)")
        for name in ("listed", "merged", "obscured"):
            with self.subTest(name):
                error = node.error(f"DELETE FROM orders WHERE {self.condition}")
                self.assertRegex(error, f'"{name}" .*of one event')
            node.sql(f"DROP MATERIALIZED VIEW {name}")
        self.assertRegex(self.erase(), r"Its keys \(tenant\) stay; .* names only tenant")
        _, notices = node.noticed("DELETE FROM orders WHERE doc->>'c' = 'cy'")
        self.assertIn("loses the erased values", notices)
        self.assertNotIn("in its aggregates (doc)", notices)
        self.assertNotIn('"buyers" cannot tell', warnings)
        self.assertIn("stem from one doc->>'c'", warnings)
