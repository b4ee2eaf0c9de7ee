"""One customer is erased from dataflows, and the others keep their history."""

import threading
import unittest
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any

from federation.servers import Node, once_available, until
from transactions.cluster import killed, started

from .case import FLAGS
from .folds import ANN
from .test_erasure import ERASE, state_files_with

# The state of a dataflow has texts in blocks of eight bytes.
HER_NAME = ANN[8:]

SCHEMA = f"""
CREATE STREAM orders (id INT, customer TEXT, item INT, cents BIGINT, at TIMESTAMPTZ NOT NULL)
  WITH (partitions = 2, event_time = 'at', retention = '1 second');
CREATE STREAM labels (item INT, label TEXT);
CREATE TABLE items (item INT PRIMARY KEY, shelf TEXT);
INSERT INTO labels VALUES (1, 'one'), (2, 'two');
INSERT INTO items VALUES (1, 'a'), (2, 'b');
CREATE STREAM names (customer TEXT, low BIGINT, high BIGINT);
INSERT INTO names VALUES ('bob', 0, 500), ('cy', 0, 500), ('{ANN}', 0, 1000)
"""

# Each is a view over `orders`, and a query over `kept` that must give the same rows.
VIEWS = {
    "large": "SELECT id, customer FROM {0} WHERE cents > 100",
    "shelved": "SELECT id, customer, shelf FROM {0} LEFT JOIN items USING (item)",
    "latest": "SELECT DISTINCT ON (customer) customer, id FROM {0} ORDER BY customer, id DESC",
    "once": "SELECT DISTINCT ON (id) id, customer FROM {0} ORDER BY id, cents DESC",
    "top": """SELECT customer, sum(cents)::BIGINT AS cents FROM {0} JOIN items USING (item)
        GROUP BY customer ORDER BY 2 DESC LIMIT 2""",
    "most": """SELECT customer, max(cents) AS most, count(DISTINCT label) AS labels
        FROM {0} JOIN labels USING (item) GROUP BY customer""",
    "recent": "SELECT id, customer FROM {0} WHERE at > now() - INTERVAL '1 hour'",
}
SHELVES = """SELECT shelf, sum(cents)::BIGINT AS cents FROM orders JOIN items USING (item)
  GROUP BY shelf"""
BANDS = """SELECT low, high, count(*) AS n FROM orders o
  JOIN names n ON o.customer = n.customer AND cents BETWEEN low AND high GROUP BY low, high"""


class DataflowErasure(unittest.TestCase):
    """The stream `kept` has every order that the views must show."""

    def start(self, node_count: int, **others: str) -> list[Node]:
        """Ann, Bob and Cy have orders that have expired. Later orders do not expire."""
        nodes = [Node(f"--name=n{number}", *FLAGS) for number in range(node_count)]
        self.enterContext(started(nodes))
        node = nodes[0]
        # Only one test joins the stream that has her name too.
        for statement in SCHEMA.split(";")[: None if "bands" in others else -2]:
            node.sql(statement)
        node.sql("CREATE STREAM kept (id INT, customer TEXT, item INT, cents INT, at TIMESTAMPTZ)")
        for name, query in VIEWS.items():
            node.sql(f"CREATE MATERIALIZED VIEW {name} AS {query.format('orders')}")
        for name, rest in others.items():
            node.sql(f"CREATE MATERIALIZED VIEW {name} {rest}")
        node.sql("CREATE INDEX by_customer ON large (customer)")
        self.order_count = 0
        self.order(node, ANN, 1, 900, is_kept=False)
        self.order(node, ANN, None, 800, is_kept=False)
        self.order(node, "bob", 1, 300)
        self.order(node, "cy", 2, 200)
        for each in nodes:
            until(partial(self.has_expired, each, has_fold="counts" in others))
        node.sql("ALTER STREAM orders SET (retention = '30 days')")
        return nodes

    def has_expired(self, node: Node, *, has_fold: bool) -> None:
        if has_fold:
            # Retention waits for the state of folds to be flushed, which the drop of a view does.
            node.sql("CREATE MATERIALIZED VIEW IF NOT EXISTS passing AS SELECT count(*) FROM kept")
            node.sql("DROP MATERIALIZED VIEW passing")
        self.assert_rows(node, "SELECT count(*) FROM orders", (0,))

    def order(
        self, node: Node, customer: str, item: int | None, cents: int, *, is_kept: bool = True
    ) -> None:
        self.order_count += 1
        row = f"({self.order_count}, '{customer}', {item or 'NULL'}, {cents}, now())"
        node.sql(f"INSERT INTO orders VALUES {row}")
        if is_kept:
            node.sql(f"INSERT INTO kept VALUES {row}")

    def assert_rows(self, node: Node, query: str, *rows: tuple[Any, ...]) -> None:
        """A read may fail while state is copied, but the first that succeeds must be right."""
        self.assertCountEqual(once_available(partial(node.sql, query)), rows, query)

    def assert_views(self, node: Node) -> None:
        for name, query in VIEWS.items():
            rows = once_available(partial(node.sql, query.format("kept")))
            self.assert_rows(node, f"TABLE {name}", *rows)

    def test_her_rows_leave_every_view_and_the_disk(self) -> None:
        [node] = self.start(1, shelves=f"AS {SHELVES}")
        self.order(node, ANN, 2, 700, is_kept=False)
        self.order(node, "bob", 2, 50)
        self.assert_rows(node, "TABLE top", (ANN, 1600), ("bob", 350))
        self.assertTrue(state_files_with(node, HER_NAME))

        _, notices = node.noticed(ERASE)
        self.assertIn('view "top" loses the rows', notices)
        self.assertIn('view "shelves" cannot find the events', notices)
        self.assert_views(node)
        self.assert_rows(node, f"SELECT id FROM large WHERE customer = '{ANN}'")
        self.assert_rows(node, "TABLE shelves", ("a", 1200), ("b", 950))
        until(lambda: not state_files_with(node, HER_NAME))

        # The joins no longer have her rows, and her next order is her first.
        node.sql("UPDATE items SET shelf = 'c' WHERE item = 1")
        node.sql("INSERT INTO labels VALUES (1, 'uno')")
        self.order(node, ANN, 1, 150)
        self.assert_views(node)

        # The stream has none of this customer's events, and the crash comes at once.
        with node.connect() as session:
            session.execute("DELETE FROM orders WHERE customer IN (%s, 'nobody')", ["cy"])
        with killed(node):
            pass
        node.sql("DELETE FROM kept WHERE customer = 'cy'")
        self.assert_views(node)

    def test_totals_and_duplicates_follow(self) -> None:
        [node] = self.start(1, bands=f"AS {BANDS}")
        node.sql(f"INSERT INTO orders VALUES (9, '{ANN}', 1, 600, now()), (9, 'bob', 1, 5, now())")
        self.assert_rows(node, "TABLE bands", (0, 500, 3), (0, 1000, 3))
        self.assert_rows(node, "SELECT customer FROM once WHERE id = 9", (ANN,))
        node.sql(ERASE)
        self.assert_rows(node, "TABLE bands", (0, 500, 3))
        self.assert_rows(node, "TABLE once", (3, "bob"), (4, "cy"), (9, "bob"))

    def test_a_view_that_cannot_follow_is_in_the_way(self) -> None:
        best = "AS SELECT customer || item AS c, cents FROM orders WHERE item > 0"
        [node] = self.start(1, best=best)
        without_events = node.error(ERASE)
        self.assertIn('"best" may have deleted values', without_events)
        self.assertIn("accept_history_loss", node.error("DELETE FROM orders"))
        self.order(node, ANN, 2, 700, is_kept=False)
        self.assertEqual(node.error(ERASE), without_events)
        self.assertIn("in a transaction", node.error(f"BEGIN; {ERASE}; COMMIT"))
        self.assert_rows(node, "SELECT c FROM best WHERE cents > 500", (f"{ANN}1",), (f"{ANN}2",))

        node.sql("REBUILD VIEW best WITH (accept_history_loss = true)")
        self.assertIn("= or IN", node.error("DELETE FROM orders WHERE customer LIKE '%7f3c%'"))
        node.sql(ERASE)
        self.assert_views(node)
        self.assert_rows(node, "TABLE best")

    def test_a_transaction_does_not_pretend_to_erase_expired_events(self) -> None:
        [node] = self.start(1)
        self.assertIn("outside a transaction", node.error(f"BEGIN; {ERASE}; COMMIT"))

        for name in VIEWS.keys() - {"large"}:
            node.sql(f"DROP MATERIALIZED VIEW {name}")
        node.sql("DELETE FROM orders WHERE id = 1 AND customer IN ('nobody', 'bob')")
        self.assert_rows(node, f"SELECT id FROM large WHERE customer = '{ANN}'", (1,), (2,))

        # An integer is compared with a wider constant, and still names a key.
        node.sql("DELETE FROM orders WHERE id = 1")
        self.assert_rows(node, f"SELECT id FROM large WHERE customer = '{ANN}'", (2,))

    def test_a_view_without_a_history_is_not_in_the_way(self) -> None:
        best = "AS SELECT customer, cents FROM kept ORDER BY cents DESC LIMIT 2"
        [node] = self.start(1, best=f"WITH (dataflow = true) {best}")
        node.sql(f"DELETE FROM kept WHERE customer = '{ANN}'")
        self.assert_rows(node, "TABLE best", ("bob", 300), ("cy", 200))

    def test_a_reader_keeps_its_history_when_a_fold_is_replaced(self) -> None:
        counts = "AS SELECT count(*) AS n FROM orders"
        above = "AS SELECT customer, n FROM orders CROSS JOIN counts"
        [node] = self.start(1, counts=counts, above=above)
        node.sql(ERASE)
        self.assert_rows(node, "TABLE above", ("bob", 4), ("cy", 4))

        # A statement that finds events gives the fold a new generation.
        for count in (5, 6):
            self.order(node, ANN, 2, 700, is_kept=False)
            node.sql(ERASE)
            self.assert_rows(node, "TABLE above", ("bob", count), ("cy", count))
        with killed(node):
            pass
        self.assert_rows(node, "TABLE above", ("bob", 6), ("cy", 6))

    def test_orders_that_arrive_meanwhile_count(self) -> None:
        [node] = self.start(1)
        is_done = threading.Event()

        def keep_ordering() -> None:
            with node.connect() as session:
                while not is_done.is_set():
                    session.execute(f"INSERT INTO orders VALUES (0, '{ANN}', 1, 101, now())")
                    once_available(partial(node.sql, "SELECT count(*) FROM large"))

        with ThreadPoolExecutor(1) as pool:
            ordering = pool.submit(keep_ordering)
            try:
                for _ in range(3):
                    node.sql(ERASE)
            finally:
                is_done.set()
            ordering.result()
        hers = f"WHERE customer = '{ANN}'"
        [count] = node.sql(f"SELECT count(*) FROM orders {hers}")
        self.assert_rows(node, f"SELECT count(*) FROM large {hers}", count)
        self.assert_rows(node, f"SELECT count(*) FROM shelved {hers}", count)

    def test_a_node_that_was_down_reaches_the_same_state(self) -> None:
        counts = "SELECT customer, count(*) AS n FROM orders GROUP BY customer"
        sharded = f"WITH (shards = 2, replicas = 3) AS {counts}"
        nodes = self.start(3, shelves=f"AS {SHELVES}", sharded=sharded)
        alive = "SELECT count(*) FROM system.nodes WHERE alive"
        with killed(nodes[2]):
            until(partial(self.assert_rows, nodes[0], alive, (2,)))
            self.order(nodes[0], ANN, 2, 700, is_kept=False)
            nodes[0].sql(ERASE)
            nodes[1].sql("DELETE FROM orders WHERE customer = 'cy'")
            nodes[1].sql("DELETE FROM kept WHERE customer = 'cy'")
            self.order(nodes[0], "bob", 2, 50)
        for node in nodes:
            self.assert_views(node)
            self.assert_rows(node, "TABLE shelves", ("a", 1200), ("b", 950))
            self.assert_rows(node, "TABLE sharded", ("bob", 2))
        # An audit reads the node's own copy.
        for view in ("shelves", "top", "most", "once", "shelved"):
            audits = [once_available(partial(node.sql, f"AUDIT VIEW {view}")) for node in nodes]
            self.assertEqual(len({audit[0][4] for audit in audits}), 1, audits)
        until(lambda: not any(state_files_with(node, HER_NAME) for node in nodes))
