"""The customer of one tenant is erased from the history of views, and her namesakes stay."""

import json
import re
import tempfile
from functools import partial
from itertools import product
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
DOCUMENTS = ("(meta->>'t')", "(doc->>'c')")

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


def preceded(stream: str, values: str = "a.t, a.c, b.c AS d", kind: str = "LEFT") -> str:
    """Joins the events of a stream to those of their tenant two minutes earlier."""
    events = "(SELECT {t} AS t, {c} AS c, at FROM"
    return (
        f"{FINAL}SELECT {values} FROM {events} {stream}) a {kind} JOIN {events} $) b ON a.t = b.t"
        " AND b.at BETWEEN a.at - INTERVAL '2 minutes' AND a.at - INTERVAL '1 minute'"
    )


def paired(values: str, rest: str = "") -> str:
    """Joins each event to those of all tenants in the next hour."""
    return (
        f"{FINAL}WITH o AS (SELECT {{t}} AS t, {{c}} AS c, item, at FROM $) SELECT {values}"
        " FROM o a JOIN o b ON a.item = b.item AND b.at BETWEEN a.at AND a.at + INTERVAL '1 hour'"
        + rest
    )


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
    "documents": (daily("json_agg({c} ORDER BY at)"), LISTS),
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

# Views that have each part of the key in a form of its own.
FILLED = {"t": "coalesce({t}, 'none')", "c": "coalesce({c}, 'guest')"}
COMPOSED = {"t": "{t} || ':' || item", "c": "{c} || ':' || item"}
CHOSEN_BUYERS = (
    "SELECT {t} AS t, CASE WHEN item = 1 THEN {c} ELSE 'other' END AS c, count(DISTINCT {c}) AS n"
    " FROM $ GROUP BY 1, 2"
)
AGGREGATES = {
    "filled": TOTALS.format(**FILLED) + "1, 2",
    "filled_buyers": BUYERS.format(**FILLED),
    "chosen": TOTALS.format(t="{t}", c="CASE WHEN item = 1 THEN {c} ELSE 'other' END") + "1, 2",
    "spelled": TOTALS.format(t="upper({t})", c="lower({c})") + "1, 2",
    "composed": TOTALS.format(t="{t}", c="{c} || ':' || item") + "1, 2",
    "composed_buyers": BUYERS.format(t="{t}", c="{c} || ':' || item"),
    "two_composed": TOTALS.format(**COMPOSED) + "1, 2",
    "two_composed_buyers": BUYERS.format(**COMPOSED),
    "composed_tenant_buyers": BUYERS.format(t=COMPOSED["t"], c="{c}"),
    "either": "SELECT {t} AS t, CASE WHEN item = 2 THEN {c} END AS c,"
    " CASE WHEN item = 1 THEN {c} END AS d, count(*) AS n FROM $ GROUP BY 1, 2, 3",
    "shown_buyers": CHOSEN_BUYERS,
    "hidden_buyers": CHOSEN_BUYERS.replace("item = 1", "item = 2"),
}
PAIRS = "a.t, a.c, b.t AS u, b.c AS d"
MERGED = "coalesce(a.t, b.t) AS t, a.c, b.c AS d"
NAMED = "SELECT * FROM $ WHERE c IS NOT NULL OR d IS NOT NULL"
FORMS: Views = {
    **{name: (f"AS {query}", ALL) for name, query in AGGREGATES.items()},
    **{f"{name}_rows": (DATAFLOW + query, ALL) for name, query in AGGREGATES.items()},
    "objects": ("AS SELECT {t} AS t, json_build_object('c', {c}, 'i', item) AS v FROM $", LISTS),
    "both_composed": ("AS SELECT ARRAY[{t}, item::TEXT] AS t, {c} || ':' || item AS c FROM $", ALL),
    "stored": ("AS SELECT tenant AS t, cust, doc, meta FROM $ JOIN items USING (item)", ALL),
    "spelled_rolled": (VIEWS["rolled"][0].format(t="upper({t})", c="lower({c})"), WHOLE_KEYS),
    "spelled_arrays": (VIEWS["arrays"][0].format(t="lower({t})", c="{c}"), LISTS),
    "filled_arrays": (VIEWS["arrays"][0].format(**FILLED), LISTS),
    "converted_arrays": (daily("to_json(array_agg({c} ORDER BY at))"), LISTS),
    "listed_objects": (daily("json_agg(json_build_object('c', {c}) ORDER BY at)"), LISTS),
    "neighbours": (
        FINAL
        + "WITH o AS (SELECT {t} AS t, {c} AS c, at FROM $) SELECT a.t, a.c, b.c AS d FROM o a"
        " JOIN o b ON a.t = b.t AND b.at BETWEEN a.at AND a.at + INTERVAL '1 hour'",
        ALL,
    ),
    "predecessors": (preceded("$"), ALL),
    "full_predecessors": (preceded("$", "a.t, a.c, b.c AS d, b.at", "FULL"), ALL),
    "full_using": (preceded("$", f"{MERGED}, a.at, b.at AS earlier", "FULL"), ALL),
    # Without a witness, her unmatched rows stay with nulls.
    "unsure_predecessors": (preceded("$", kind="FULL"), NAMED),
    "unsure_using": (preceded("$", MERGED, "FULL"), NAMED),
    "pairs": (paired(PAIRS), ALL),
    "triples": (
        paired(f"{PAIRS}, x.t AS v, x.c AS e", " JOIN o x ON x.item = a.item AND x.at = b.at"),
        ALL,
    ),
    "counted_pairs": (paired(f"{PAIRS}, count(*) AS n", " GROUP BY 1, 2, 3, 4"), ALL),
    "spelled_pairs": (paired("upper(a.t) AS t, lower(a.c) AS c, b.t AS u, b.c AS d"), ALL),
    "stored_pairs": (
        FINAL + "SELECT a.tenant AS t, a.cust, a.doc, a.meta, b.tenant AS u, b.cust AS d,"
        " b.doc AS e, b.meta AS f FROM $ a JOIN $ b ON a.item = b.item"
        " AND b.at BETWEEN a.at AND a.at + INTERVAL '1 hour'",
        ALL,
    ),
    "twice_spelled_lag": (lagged("upper").replace("{t} AS t", "upper({t}) AS t"), ALL),
    "hashed_lag": (lagged("md5"), ALL),
    "spelled_lag": (lagged("upper"), ALL),
    "spelled_outer": (HASHED.replace("md5", "upper") + " LEFT JOIN items USING (item)", ALL),
}


class ErasedTenants(FoldCase):
    def start_with(self, node: Node, key: tuple[str, str], views: Views) -> str:
        """`saved` keeps all events, and those of `orders` expire. Returns the views' warnings."""
        self.node = self.enterContext(node)
        tenant, customer = key
        self.condition = f"{tenant} = 't1' AND {customer} IN ('{ANN}', 'nobody')"
        self.views = {
            name: (rest.format(t=tenant, c=customer), read) for name, (rest, read) in views.items()
        }
        columns = "(tenant TEXT, cust TEXT, doc JSON, item INT, at TIMESTAMPTZ NOT NULL, meta JSON)"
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
            doc = json.dumps({"org": {"id": owner}, "c": name, "t": "t1"})
            at = f"2020-01-0{3 if owner == 'clock' else 1} 12:0{minute}:00Z"
            # The fields with the same names in the other document are no parts of the key.
            meta = json.dumps({"t": owner, "c": "bob"})
            rows.append(f"('{owner}', '{name}', '{doc}', 1, '{at}', '{meta}')")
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
                self.assertCountEqual(rows, [it for it in expected if tenant in str(it[0]).lower()])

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

    def test_each_field_can_have_its_own_document_and_form(self) -> None:
        self.start_with(Node(*FLAGS), DOCUMENTS, FORMS)
        self.assertTrue(files_with(self.node, ANN))
        for _ in ("t1", "t2"):
            self.erase()
            self.assert_views()
            self.condition = self.condition.replace("'t1'", "'t2'")
        self.assert_no_file_has_her()

    def assert_no_file_has_her(self) -> None:
        until(lambda: not any(files_with(self.node, it) for it in {ANN, ANN.lower(), ANN.upper()}))

    def test_events_that_get_her_tenant_as_a_constant_stay_while_they_are_retained(self) -> None:
        query = TOTALS.format(t="coalesce({t}, 't1')", c="{c}") + "1, 2"
        views = {"fold": (f"AS {query}", ALL), "dataflow": (DATAFLOW + query, ALL)}
        node = Node(*FLAGS)
        self.start_with(node, COLUMNS, views)
        node.sql("ALTER STREAM orders SET (retention = '1 day')")
        for stream in ("orders", "saved"):
            node.sql(f"INSERT INTO {stream} VALUES (NULL, '{ANN}', NULL, 1, now())")
        self.assert_views()
        self.assertEqual(self.erase().count("in another spelling"), len(views))
        self.assert_views()

    def test_a_constant_in_final_rows_refuses_only_the_key_that_equals_it(self) -> None:
        node = Node(*FLAGS)
        self.start_with(node, COLUMNS, {"filled": (daily("coalesce(min({c}), 'guest')"), ALL)})
        error = node.error("DELETE FROM orders WHERE tenant = 't1' AND cust = 'guest'")
        self.assertRegex(error, '"filled" .*as a constant')
        self.erase()
        self.assert_rows(node, "SELECT t, v FROM filled ORDER BY t", ("t1", None), ("t2", ANN))

    def test_the_other_input_of_an_outer_join_supplies_her_tenant(self) -> None:
        node = Node(*FLAGS)
        views = {
            "lefts": preceded("saved", "a.t, b.c"),
            "fulls": preceded("saved", "a.t, b.c", "FULL"),
            "merged": preceded("saved", "coalesce(a.t, b.t) AS t, a.at, b.c", "FULL"),
        }
        self.start_with(node, COLUMNS, {it: (views[it], ALL) for it in views})
        _, notices = node.noticed(f"DELETE FROM orders WHERE {self.condition}")
        for name, counts in {"lefts": (3, 1), "fulls": (3, 1), "merged": (4, 2)}.items():
            self.assert_rows(node, f"SELECT t FROM {name} WHERE c = '{ANN}'", ("t2",))
            self.assert_rows(node, f"SELECT count(*), count(c) FROM {name} WHERE t = 't1'", counts)
        # An unmatched row of `fulls` has no tenant.
        self.assertEqual(re.findall(r'"(\w+)" keeps its values of cust', notices), ["fulls"])

    def test_the_tenant_of_one_event_and_the_customer_of_another_are_no_key(self) -> None:
        day = DAY.replace("(at", "(a.at")
        views = {
            "crossed": paired("a.t, b.c"),
            "listed": paired(
                f"a.t, b.t AS u, {day} AS w, array_agg(DISTINCT b.c) AS v", " GROUP BY 1, 2, 3"
            ),
        }
        node = Node(*FLAGS)
        self.start_with(node, COLUMNS, {it: (views[it], ALL) for it in views})
        self.assertRegex(self.erase(), r'"crossed" cannot find the events .*, cust, .* stays')
        self.assert_rows(node, f"SELECT count(*) FROM crossed WHERE c = '{ANN}'", (3,))
        hers = f"SELECT t, u FROM listed WHERE '{ANN}' = ANY(v) ORDER BY t"
        self.assert_rows(node, hers, ("t1", "t2"), ("t2", "t2"))

    def test_a_fold_does_not_swap_the_parts_of_a_key_between_its_columns(self) -> None:
        view = "AS SELECT CASE WHEN item = 2 THEN {c} END AS c, {t} AS t,"
        view += " CASE WHEN item = 1 THEN {c} END AS d, count(*) AS n FROM $ GROUP BY 1, 2, 3"
        self.start_with(Node(*FLAGS), COLUMNS, {"v": (view, ALL)})
        self.condition = f"tenant = '{ANN}' AND cust = 't1'"
        self.erase()
        self.assert_views()

    def test_a_fold_replays_a_namesake_once_into_groups_that_go_and_that_stay(self) -> None:
        view = CHOSEN_BUYERS.format(t="{t}", c="lower({c})").replace("AS n", "AS n, count(*) AS e")
        node = Node(*FLAGS)
        self.start_with(node, COLUMNS, {"v": (f"AS {view}", ALL)})
        node.sql("ALTER STREAM orders SET (retention = '1 day')")
        for stream, item in product(("orders", "saved"), (1, 2)):
            node.sql(f"INSERT INTO {stream} VALUES ('t1', upper('{ANN}'), NULL, {item}, now())")
        self.assert_views()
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
        self.check_policies(MIXED, VIEWS)

    def test_each_column_can_have_its_own_form(self) -> None:
        self.check_policies(COLUMNS, FORMS)

    def check_policies(self, key: tuple[str, str], views: Views) -> None:
        secret = Path(self.enterContext(tempfile.TemporaryDirectory())) / "password"
        secret.write_text(PASSWORD)
        flags = (*FLAGS, "--auth=required", f"--admin-password-file={secret}")
        node = Node(*flags, user="admin", password=PASSWORD)
        self.start_with(node, key, views)
        tenants = ("t1", "t2")
        for tenant in tenants:
            node.sql(f"CREATE USER {tenant} PASSWORD '{PASSWORD}'")
        self.assertIn("has no effect", node.noticed("GRANT DELETE ON orders TO t1")[1])
        for name in views:
            node.sql(f"GRANT SELECT ON {name} TO t1, t2")
            node.sql(f"CREATE POLICY own ON {name} USING (t::TEXT ~* current_user)")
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
        self.assert_no_file_has_her()

    def test_messages_say_what_stays_and_why_a_view_refuses(self) -> None:
        views = {
            "buyers": f"AS {BUYERS}",
            "obscured": DATAFLOW + "SELECT {t} AS t, regexp_replace({c}, 'a+', 'b') AS c FROM $",
            "paired": FINAL
            + "SELECT a.tenant AS t, b.tenant AS u, coalesce(a.doc->>'c', b.doc->>'c') AS c"
            " FROM $ a JOIN $ b ON a.item = b.item AND a.at = b.at",
        }
        node = Node(*FLAGS)
        warnings = self.start_with(node, MIXED, {it: (views[it], ALL) for it in views})
        self.assertRegex(warnings, r"\"paired\" will refuse .* \(tenant, doc->>'c'\)")
        for name in ("obscured", "paired"):
            with self.subTest(name):
                error = node.error(f"DELETE FROM orders WHERE {self.condition}")
                self.assertRegex(error, f'"{name}" .*together in a recognizable form')
            node.sql(f"DROP MATERIALIZED VIEW {name}")
        self.assertRegex(self.erase(), r"Its keys \(tenant\) stay; .* names only tenant")
        _, notices = node.noticed("DELETE FROM orders WHERE doc->>'c' = 'cy'")
        self.assertIn("loses the erased values", notices)
        self.assertNotIn("in its aggregates (doc)", notices)
        self.assertNotIn('"buyers" cannot tell', warnings)
        self.assertIn("stem from one doc->>'c'", warnings)
