"""One customer is erased from folds that do not group by her plain key."""

from functools import partial

from federation.servers import Node, until
from transactions.cluster import killed

from .case import FLAGS
from .folds import ANN, FoldCase
from .test_erasure import ERASE, state_files_with

ITEMS = """SELECT item, count(*) AS n, count(DISTINCT customer) AS buyers, min(customer) AS least,
  arg_min(customer, at) AS earliest, first_value(cents ORDER BY customer) AS cents
  FROM orders GROUP BY item"""
FREQUENT = "SELECT top_k(customer, 5) AS top FROM orders"
COUNTERS = "SELECT c['value'], c['count'] FROM (SELECT unnest(top) AS c FROM frequent) f"


class ErasedValues(FoldCase):
    def test_she_leaves_the_aggregates_on_every_node(self) -> None:
        nodes = self.start(3, items=ITEMS, frequent=FREQUENT)
        ones = "SELECT * FROM items WHERE item = 1"
        self.assert_rows(nodes[0], ones, (1, 2, 2, ANN, ANN, 100))
        alive = "SELECT count(*) FROM system.nodes WHERE alive"
        with killed(nodes[2]):
            until(partial(self.assert_rows, nodes[0], alive, (2,)))
            self.assert_view(nodes[0], "lifetime", (ANN, 2, 1000), ("bob", 2, 1000), ("cy", 1, 900))
            self.assertIn('"items" loses the erased values', nodes[0].noticed(ERASE)[1])
        self.assert_audits(nodes, "items", "frequent")
        for node in nodes:
            self.assert_rows(node, ones, (1, 2, 1, "bob", "bob", 100))
            self.assert_rows(node, "SELECT n, buyers FROM items WHERE item = 9", (3, 2))
            self.assert_rows(node, COUNTERS, ("bob", 2), ("cy", 1))
        until(lambda: not any(state_files_with(node, ANN) for node in nodes))

    def test_large_sets_windows_and_conditions(self) -> None:
        [node] = self.start(
            1,
            reach="""SELECT count(DISTINCT customer) AS buyers,
                count(DISTINCT CASE WHEN cents > 500 THEN customer END) AS large FROM orders""",
            weekly="""SELECT tumble(at, INTERVAL '7 days') AS week,
                count(DISTINCT customer) FILTER (WHERE item = 9) AS n FROM orders GROUP BY 1""",
        )
        guests = f"CASE WHEN n % 100 = 0 THEN '{ANN}' ELSE 'g' || n END, 0, 1, now()"
        node.sql(f"INSERT INTO orders SELECT {guests} FROM generate_series(1, 10000) g(n)")
        self.assert_view(node, "reach", (9903, 3))
        node.sql(ERASE)
        self.assert_view(node, "reach", (9902, 2))
        self.assert_rows(node, "SELECT n FROM weekly WHERE n > 0", (2,))
        until(lambda: not state_files_with(node, ANN))
        self.order(node, ANN, 100)
        self.assert_view(node, "reach", (9903, 2))

    def test_a_spelling_goes_and_a_shared_key_stays(self) -> None:
        [node] = self.start(
            1,
            lowered="SELECT lower(trim(customer)) AS c, count(*) AS n FROM orders GROUP BY 1",
            hashed="SELECT md5(customer) AS c, count(*) AS n FROM orders GROUP BY 1",
            replaced="SELECT replace(customer, 'o', '') AS c, count(*) AS n FROM orders GROUP BY 1",
            initials="SELECT left(customer, 1) AS c, count(*) AS n FROM orders GROUP BY 1",
        )
        self.order(node, "CY", 100)
        self.assert_view(node, "initials", ("a", 2), ("b", 2), ("c", 1), ("C", 1))
        _, notices = node.noticed(f"DELETE FROM orders WHERE customer IN ('{ANN}', 'cy')")
        self.assertIn('"lowered" has the erased keys in another spelling', notices)
        self.assertRegex(notices, r'"initials" does not .* keys \(customer\) stay')
        self.assert_view(node, "lowered", ("bob", 2), ("cy", 1))
        self.assert_view(node, "replaced", ("bb", 2), ("CY", 1))
        self.assert_rows(node, "SELECT c = md5('bob'), n FROM hashed", (True, 2), (False, 1))
        self.assert_view(node, "initials", ("a", 2), ("b", 2), ("c", 1), ("C", 1))
        until(lambda: not state_files_with(node, ANN))

    def test_values_of_other_columns_stay_until_a_condition_names_them(self) -> None:
        [node] = self.start(1, least="SELECT count(*) AS n, min(customer) AS c FROM orders")
        _, notices = node.noticed("DELETE FROM orders WHERE item = 9")
        self.assertRegex(notices, r"aggregates \(customer\) stay; .* names only customer")
        self.assert_view(node, "least", (5, ANN))
        node.sql(ERASE)
        self.assert_view(node, "least", (5, "bob"))

    def test_sessions_stay(self) -> None:
        query = """SELECT item, session(at, INTERVAL '1 hour') AS start, count(*) AS n,
            count(DISTINCT customer) AS buyers, min(customer) AS least FROM orders GROUP BY 1, 2"""
        [node] = self.start(1, visits=query)
        node.sql(ERASE)
        self.assert_rows(node, "SELECT item, n, buyers FROM visits", (9, 3, 2), (1, 2, 1))
        self.assert_rows(node, "SELECT least FROM visits WHERE item = 1", ("bob",))

    def test_a_condition_on_a_key_and_a_value(self) -> None:
        [node] = self.start(1, items="SELECT item, count(DISTINCT customer) FROM orders GROUP BY 1")
        node.sql("DROP MATERIALIZED VIEW lifetime")
        node.sql(f"{ERASE} AND item = 9")
        self.assert_view(node, "items", (9, 2), (1, 2))

    def test_a_view_with_a_part_of_the_key_goes_on_counting(self) -> None:
        totals = "SELECT item, count(*) AS n FROM orders GROUP BY item"
        [node] = self.start(1, items=totals)
        _, notices = node.noticed(f"{ERASE} AND item = 1")
        self.assertIn('"items" does not read customer, so it keeps its values of item', notices)
        self.assert_view(node, "items", (1, 2), (9, 3))


class Documents(FoldCase):
    ERASE = f"DELETE FROM orders WHERE doc->>'name' = '{ANN}'"

    def start_with(self, rest: str) -> Node:
        """Starts a node with the view `shown`, whose only event has expired."""
        node = self.enterContext(Node(*FLAGS))
        node.sql("CREATE STREAM idle (n INT)")
        node.sql(
            "CREATE STREAM orders (n INT, doc JSONB, at TIMESTAMPTZ NOT NULL)"
            " WITH (partitions = 1, event_time = 'at', retention = '1 second')"
        )
        node.sql(f"CREATE MATERIALIZED VIEW shown {rest}")
        node.sql(f"INSERT INTO orders VALUES (1, jsonb_build_object('name', '{ANN}'), now())")
        until(partial(self.has_expired, node))
        return node

    def test_messages_call_a_grouped_document_a_key(self) -> None:
        node = self.start_with("AS SELECT doc, count(*) FROM orders GROUP BY doc")
        self.assertIn("may have deleted values in its keys,", node.error(self.ERASE))
        _, notices = node.noticed("DELETE FROM orders WHERE n = 1")
        self.assertIn("Its keys (doc) stay", notices)
        self.assertNotIn("its aggregates", notices)

    def test_notices_agree_on_what_stays_of_a_lag(self) -> None:
        query = "SELECT at, lag(doc) OVER (ORDER BY at) AS before FROM orders"
        node = self.start_with(f"WITH (final_after = '1 second') AS {query}")
        _, notices = node.noticed(self.ERASE)
        self.assertNotIn("the rows of all events", notices)
        self.assertIn("only where it stores them with the erased key", notices)
        self.assertIn("(any fields of doc that it stores without the key, at) stays", notices)
