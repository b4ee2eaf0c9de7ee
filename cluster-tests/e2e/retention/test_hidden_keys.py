"""One customer is erased from views that have her key in pieces, in a text, or in a model."""

from functools import partial
from typing import Any

from federation.servers import Node, until

from .folds import ANN, FoldCase
from .test_dataflow_erasure import HER_NAME
from .test_erasure import ERASE, OTHERS, state_files_with
from .test_erasure_shapes import DATAFLOW, EVENTS, EXPIRED, KEPT, TIMED, ShapeCase
from .test_long_lived_erasure import PRICES


class HiddenKeys(FoldCase):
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
