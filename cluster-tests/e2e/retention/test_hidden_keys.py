"""One customer is erased from views that have her key in pieces, in a text, or in a model."""

from functools import partial
from typing import Any

from federation.servers import Node, once_available, until

from .folds import ANN, FoldCase
from .test_dataflow_erasure import HER_NAME
from .test_erasure import ERASE, OTHERS, state_files_with
from .test_erasure_shapes import DATAFLOW, EVENTS, EXPIRED, KEPT, TIMED, ShapeCase
from .test_long_lived_erasure import PRICES


class HiddenKeyCase(FoldCase):
    """Each query is maintained by a fold, and by a dataflow with the suffix `_flow`."""

    def start_both(self, **queries: str) -> Node:
        flows = {f"{name}_flow": f"{DATAFLOW} {query}" for name, query in queries.items()}
        [self.node] = self.start(1, **queries, **flows)
        return self.node

    def has_expired(self, node: Node) -> bool:
        """Dataflows release their events soon only if the retention is short."""
        node.sql("ALTER STREAM orders SET (retention = '1 second')")
        until(partial(super().has_expired, node))
        node.sql("ALTER STREAM orders SET (retention = '30 days')")
        return True

    def assert_both(self, view: str, *rows: tuple[Any, ...]) -> None:
        for name in (view, f"{view}_flow"):
            self.assert_view(self.node, name, *rows)


class HiddenKeys(HiddenKeyCase):
    def test_a_key_between_separators(self) -> None:
        node = self.start_both(
            pairs="SELECT customer || ':' || item AS c, count(*) FROM orders GROUP BY 1",
            reach="""SELECT count(DISTINCT concat(item, '/', upper(customer), '/', cents)) AS n
                FROM orders""",
        )
        for customer in ("cyd", "cy:x"):
            self.order(node, customer, 200)
        node.sql(f"DELETE FROM orders WHERE customer IN ('{ANN}', 'cy', 'bo', '9')")
        self.assert_both("pairs", ("bob:9", 1), ("bob:1", 1), ("cyd:2", 1), ("cy:x:2", 1))
        self.assert_both("reach", (4,))
        until(lambda: not state_files_with(node, HER_NAME))
        self.assertIn("512 bytes", node.error(f"DELETE FROM orders WHERE customer = '{'x' * 513}'"))

    def test_a_number_that_is_chosen_among_columns(self) -> None:
        counts = "SELECT {} AS n, count(*) FROM orders GROUP BY 1"
        node = self.start_both(
            first=counts.format("coalesce(item, cents)"),
            lowest=counts.format("least(item, cents)"),
            chosen=counts.format("CASE WHEN customer <> 'dan' THEN item ELSE cents END"),
        )
        self.order(node, "dan", 9)
        node.sql("DELETE FROM orders WHERE item = 9")
        self.assert_both("first", (0, 1), (1, 2))
        self.assert_both("lowest", (0, 1), (1, 2))
        self.assert_both("chosen", (9, 1), (1, 2))

    def test_a_key_of_two_columns_in_one_text(self) -> None:
        node = self.start_both(
            pairs="SELECT item || ':' || customer, count(*) FROM orders GROUP BY 1"
        )
        node.sql(f"{ERASE} AND item = 9")
        self.assert_both("pairs", (f"1:{ANN}", 1), ("1:bob", 1), ("9:bob", 1), ("9:cy", 1))

    def test_a_part_of_the_key_stays_unless_a_filter_fixes_the_rest(self) -> None:
        counts = "SELECT customer, count(*) FROM orders WHERE {} GROUP BY 1"
        node = self.start_both(
            nines=counts.format("item = 9"),
            ones=counts.format("item = 1"),
            mixed=counts.format("item > 0"),
            items="SELECT item, count(customer) FROM orders GROUP BY 1",
        )
        _, notices = node.noticed(f"{ERASE} AND item = 9")
        for suffix in ("", "_flow"):
            self.assertIn(f'"mixed{suffix}" keeps its values of customer', notices)
            self.assertIn(f'"items{suffix}" keeps its values of item', notices)
        self.assert_both("nines", ("bob", 1), ("cy", 1))
        self.assert_both("ones", (ANN, 1), ("bob", 1))
        self.assert_both("mixed", (ANN, 2), ("bob", 2), ("cy", 1))
        self.assert_both("items", (9, 3), (1, 2))
        node.sql(ERASE)
        self.assert_both("mixed", ("bob", 2), ("cy", 1))

    def test_a_classifier_loses_her_class(self) -> None:
        who = "SELECT naive_bayes(customer, cents) AS m FROM"
        what = "SELECT naive_bayes(item, cents) AS m FROM"
        line = "SELECT linear_regression(cents, item) AS m FROM orders"
        node = self.start_both(who=f"{who} orders", what=f"{what} orders", line=line)
        fitted = node.sql("TABLE line")
        node.sql(ERASE)
        others = "(VALUES ('bob', 900), ('bob', 100), ('cy', 900)) o(customer, cents)"
        self.assert_both("who", *node.sql(f"{who} {others}"))
        until(lambda: not state_files_with(node, HER_NAME))
        node.sql("DELETE FROM orders WHERE item = 9")
        self.assert_both("what", *node.sql(f"{what} (VALUES (1, 100), (1, 100)) o(item, cents)"))
        self.assert_both("line", *fitted)

    def test_a_view_that_cannot_tell_is_skipped_on_request(self) -> None:
        node = self.start_both(
            glued="SELECT customer || item AS c, count(*) FROM orders GROUP BY 1"
        )
        self.assertIn("SET alluvium.erasure_skips = 'glued'", node.error(ERASE))
        self.assertIn('"glued_flow"', node.error(ERASE, options="-c alluvium.erasure_skips=glued"))
        rows = node.sql("TABLE glued")

        # A view that can follow does so even if it is listed.
        notices: list[str] = []
        with node.connect() as session:
            session.add_notice_handler(lambda notice: notices.append(notice.message_primary))
            session.execute("SET alluvium.erasure_skips = 'glued, glued_flow, lifetime'")
            session.execute(ERASE)
        self.assert_rows(node, "SELECT customer FROM orders", ("bob",))
        self.assert_view(node, "lifetime", *OTHERS)
        self.assert_both("glued", *rows)

        # The history of the others moves into a table.
        node.sql("CREATE TABLE saved (c TEXT PRIMARY KEY, n BIGINT)")
        node.sql(f"INSERT INTO saved SELECT * FROM glued WHERE c NOT LIKE '{ANN}%'")
        for view in ("glued", "glued_flow"):
            self.assertIn(f'view "{view}" is not erased', "".join(notices))
            node.sql(f"REBUILD VIEW {view} WITH (accept_history_loss = true)")
        until(partial(self.assert_both, "glued", ("bob1", 1)))
        until(lambda: not state_files_with(node, HER_NAME))
        self.assert_view(node, "saved", ("bob9", 1), ("bob1", 1), ("cy9", 1))


class ComposedValues(HiddenKeyCase):
    def test_texts_arrays_structs_and_json(self) -> None:
        values = [
            "concat_ws(':', item, customer, cents)",
            "format('%2$s%% for %1$L', customer, item)",
            "array_to_string(ARRAY[customer, item::TEXT], ', ')",
            "coalesce(customer, '') || '/' || item",
            "customer || md5(item::TEXT)",
            "md5(customer) || item",
            "json_build_object('who', customer, 'also', 'cy', 'item', item)::TEXT",
            "jsonb_build_array(item, jsonb_build_object('to', ARRAY[customer || '/']))::TEXT",
            "to_json(ROW(item, customer))::TEXT",
            "upper(customer || ' at ' || item)",
            "initcap(trim(customer || ' ' || coalesce(nullif(item, 9)::TEXT, '')))",
            "ARRAY[customer, item::TEXT]::TEXT",
            "left(customer, 40)",
        ]
        queries = {
            f"v{number}": f"SELECT {value} AS c, count(*) FROM orders GROUP BY 1"
            for number, value in enumerate(values)
        }
        queries["reach"] = f"SELECT count(DISTINCT {values[6]}) FROM orders"
        # A fold cannot group by these.
        queries["arrays"] = "SELECT ARRAY['cy', customer] FROM orders"
        queries["structs"] = "SELECT named_struct('item', item, 'who', customer) FROM orders"
        node = self.start_both(**queries)
        quoted = "d''é\"\\"
        self.order(node, quoted, 200)
        erased = f"'{ANN}', 'cy', '{quoted}', 'bo', 'ob', 'who'"
        _, notices = node.noticed(f"DELETE FROM orders WHERE customer IN ({erased})")
        self.assertNotIn("cannot find the events", notices)
        others = "(VALUES ('bob', 9, 900), ('bob', 1, 100)) o(customer, item, cents)"
        for view, query in queries.items():
            with self.subTest(query):
                self.assert_both(view, *node.sql(query.replace("orders", others)))
        until(lambda: not state_files_with(node, HER_NAME))

    def test_numbers_and_keys_of_two_columns(self) -> None:
        counts = "SELECT {} AS c, count(*) FROM orders GROUP BY 1"
        node = self.start_both(
            texts=counts.format("customer || ':' || cents || ':' || item"),
            objects=counts.format("json_build_array(item, cents, customer)::TEXT"),
        )
        node.sql(f"{ERASE} AND item = 9")
        node.sql("DELETE FROM orders WHERE item = 1")
        self.assert_both("texts", ("bob:900:9", 1), ("cy:900:9", 1))
        self.assert_both("objects", ('[9, 900, "bob"]', 1), ('[9, 900, "cy"]', 1))

    def test_a_warning_comes_in_time_and_its_remedy_works(self) -> None:
        hashed = "SELECT md5(customer || item) AS c, count(*) FROM orders GROUP BY 1"
        remedy = hashed.replace("count", "customer, count") + ", 2"
        node = self.start_both(fixed=remedy)
        node.sql(ERASE)
        for view in ("fixed", "fixed_flow"):
            self.assert_rows(node, f"SELECT customer FROM {view}", ("bob",), ("bob",), ("cy",))

        def notices(rest: str) -> str:
            node.sql("DROP MATERIALIZED VIEW IF EXISTS v")
            return node.noticed(f"CREATE MATERIALIZED VIEW v {rest}")[1]

        node.sql("CREATE STREAM visits (id UUID, page INT)")
        for kind in ("AS", DATAFLOW):
            self.assertIn("from one customer or item, so", notices(f"{kind} {hashed}"))
            self.assertIn("from one item, so", notices(f"{kind} {remedy}"))
        glued = "AS SELECT md5(id::TEXT || page), count(*) FROM visits GROUP BY 1"
        self.assertNotIn("cannot tell", notices(glued))
        _, warning = node.noticed("ALTER STREAM visits SET (retention = '1 day')")
        self.assertIn('"v" cannot tell which of its values stem from one id or page', warning)
        for kind in ("AS", DATAFLOW):
            self.assertNotIn("cannot tell", notices(glued.replace("md5", "").replace("AS", kind)))
        united = "AS SELECT item {} FROM orders UNION ALL SELECT page {} FROM visits"
        self.assertIn("from one item, so", notices(united.format("", "")))
        self.assertNotIn("cannot tell", notices(united.format(", 'a' AS kind", ", 'b'")))


class OuterJoinsInUnions(ShapeCase):
    def test_the_other_input_keeps_its_rows(self) -> None:
        orders = "AS SELECT customer, item FROM orders WHERE cents > 450 UNION ALL"
        priced = "LEFT JOIN prices USING (item)"
        people = f"VALUES (1, '{ANN}', 1), (2, '{ANN}', 7), (3, '{ANN}', NULL), (4, 'zoe', NULL)"
        joined = f"AS SELECT customer, price FROM orders {priced} WHERE cents > 450 UNION ALL"
        self.start(
            *PRICES,
            "CREATE TABLE staff (id INT PRIMARY KEY, name TEXT, item INT)",
            "CREATE STREAM guests (id INT, name TEXT, item INT)",
            *(f"INSERT INTO {name} {people}" for name in ("staff", "guests")),
            of_table=f"{orders} SELECT name, price FROM staff {priced}",
            of_stream=f"{orders} SELECT name, price FROM guests {priced}",
            with_table=f"{joined} SELECT name, item FROM staff",
            with_stream=f"{joined} SELECT name, item FROM guests",
        )
        self.node.sql(f"INSERT INTO orders VALUES ('{ANN}', NULL, 900, now())")
        self.erase()
        unmatched = [(ANN, None), ("zoe", None)]
        for view in ("of_table", "of_stream"):
            self.check(f"TABLE {view}", ("bob", 1), (ANN, 10), (ANN, None), *unmatched)
        for view in ("with_table", "with_stream"):
            self.check(f"TABLE {view}", ("bob", 10), (ANN, 1), (ANN, 7), *unmatched)


class TaggedUnions(ShapeCase):
    def test_a_constant_tells_the_inputs_apart(self) -> None:
        orders = "AS SELECT 'order' AS kind, item FROM orders WHERE cents > 450 UNION ALL SELECT"
        self.start(
            *PRICES,
            "CREATE STREAM deliveries (supplier INT)",
            "INSERT INTO deliveries VALUES (1)",
            numbers=f"{orders} 'other', supplier FROM deliveries",
            joined=f"{orders} 'other', item FROM deliveries LEFT JOIN prices ON item = supplier",
        )
        self.node.sql("ALTER STREAM deliveries SET (retention = '1 second')")
        until(lambda: self.node.sql("SELECT count(*) FROM deliveries") == [(0,)])
        self.node.sql("DELETE FROM orders WHERE item = 1")
        for view in ("numbers", "joined"):
            self.check(f"TABLE {view}", ("order", 2), ("other", 1))


class JoinedKeys(ShapeCase):
    def test_the_key_as_the_other_input_of_a_join_has_it(self) -> None:
        horizon = "WITH (final_after = '1 minute')"
        join = "JOIN visits v ON o.customer = v.customer AND o.at = v.at"
        who = "coalesce(o.customer, v.customer) AS who"
        full = f"AS SELECT {who}, o.cents FROM orders o FULL {join}"
        self.start(
            f"CREATE STREAM visits {EVENTS} WITH ({TIMED})",
            paired=f"{horizon} AS SELECT v.customer AS who, o.cents FROM orders o {join}",
            either=full,
            bounded=f"{horizon} {full}",
        )
        self.add(*EXPIRED, *KEPT, stream="visits")
        self.node.sql("ALTER STREAM visits RENAME COLUMN customer TO visitor")
        rows = self.node.sql("TABLE paired")
        others = [row for row in rows if row[0] != ANN]
        self.assertLess(len(others), len(rows))
        self.erase()
        for view in ("paired", "either", "bounded"):
            self.check(f"SELECT * FROM {view} WHERE cents IS NOT NULL", *others)
        visits = [(ANN,) for event in (*EXPIRED, *KEPT) if event[0] == ANN]
        self.check("SELECT who FROM either WHERE cents IS NULL", *visits)


class Choices(HiddenKeyCase):
    def test_she_leaves_keys_that_are_chosen_beside_a_constant(self):
        pair = "customer || ':' || item"
        large = "CASE WHEN cents > 450 THEN {} ELSE {} END"
        who = "json_build_object('who', {})::TEXT"
        keys = {
            "plain": large.format("customer", "'small'"),
            "pairs": large.format(pair, "'small'"),
            "objects": large.format(who.format("customer"), who.format("'small'")),
            "filled": f"coalesce({pair}, 'nobody')",
        }
        query = "SELECT {} AS k, count(*) AS n FROM orders GROUP BY 1"
        node = self.start_both(**{name: query.format(key) for name, key in keys.items()})
        _, notices = node.noticed(ERASE)
        self.assertNotIn("REBUILD", notices)
        for kind in ("", "_flow"):
            for name in ("plain", "pairs", "objects"):
                self.assertIn(f'"{name}{kind}" goes on counting such an event only if', notices)
            self.assert_view(node, f"plain{kind}", ("bob", 1), ("cy", 1), ("small", 2))
            self.assert_view(node, f"pairs{kind}", ("bob:9", 1), ("cy:9", 1), ("small", 2))
            self.assert_view(node, f"filled{kind}", ("bob:9", 1), ("cy:9", 1), ("bob:1", 1))
            objects = f"SELECT k::JSON ->> 'who', n FROM objects{kind}"
            found = once_available(partial(node.sql, objects))
            self.assertCountEqual(found, [("bob", 1), ("cy", 1), ("small", 2)])
