"""One customer is erased from folds, and the others keep their history."""

import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from pathlib import Path

from federation.servers import Node, once_available, until
from transactions.cluster import killed

from .folds import ANN, FoldCase

ERASE = f"DELETE FROM orders WHERE customer = '{ANN}'"
TOTAL = "SELECT count(*) AS n, sum(cents)::BIGINT AS cents FROM orders"
OTHERS = [("bob", 2, 1000), ("cy", 1, 900)]


def state_files_with(node: Node, text: str) -> list[Path]:
    found = []
    for path in node.folder.glob("data/**/state/*"):
        with suppress(OSError):
            if text.encode() in path.read_bytes():
                found.append(path)
    return found


class Erasure(FoldCase):
    def test_her_groups_go_and_totals_stay(self) -> None:
        [node] = self.start(
            1,
            total=TOTAL,
            items="SELECT item, customer, count(*) AS n FROM orders GROUP BY item, customer",
            failing="SELECT customer, sum(9 / (item - 9))::BIGINT AS q FROM orders GROUP BY 1",
        )
        self.assertTrue(state_files_with(node, ANN))

        _, notices = node.noticed(ERASE)
        self.assertIn('view "lifetime" loses the groups', notices)
        self.assertIn('view "total" does not group by each column', notices)
        self.assert_view(node, "lifetime", *OTHERS)
        self.assert_view(node, "items", (9, "bob", 1), (1, "bob", 1), (9, "cy", 1))
        self.assert_view(node, "total", (5, 2900))
        self.assertNotIn(ANN, str(node.sql("SELECT * FROM system.quarantine")))
        self.assert_audits([node], "lifetime", "items", "total", "failing")
        until(lambda: not state_files_with(node, ANN))

        # The stream has none of this customer's events.
        with node.connect() as session:
            session.execute("DELETE FROM orders WHERE customer = %s", ["cy"])
        self.order(node, ANN, 200)
        with killed(node):
            pass
        self.assert_view(node, "lifetime", (ANN, 1, 200), ("bob", 2, 1000))
        self.assert_view(node, "total", (6, 3100))

    def test_a_view_that_would_keep_her_name_is_in_the_way(self) -> None:
        columns = "count(*) AS n, count(DISTINCT customer || item) AS buyers"
        [node] = self.start(1, reach=f"SELECT {columns} FROM orders")
        self.assertIn('"reach" may have deleted values in the state of', node.error(ERASE))
        partly = f"{ERASE} AND cents < 200"
        self.assertIn('"lifetime" may have deleted values in its keys', node.error(partly))
        self.assertIn("accept_history_loss", node.error("DELETE FROM orders"))
        self.assert_view(node, "lifetime", (ANN, 2, 1000), *OTHERS)

        without = "WITH (accept_history_loss = true) AS SELECT count(*) AS n FROM orders"
        self.replace(node, "reach", without)
        node.sql(ERASE)
        self.replace(node, "reach", f"AS SELECT {columns} FROM orders")
        self.assert_view(node, "reach", (5, 1))
        self.assert_audits([node], "reach")

    def test_groups_with_other_keys_stay_until_a_condition_names_them(self) -> None:
        [node] = self.start(
            1,
            daily="SELECT date_trunc('day', at) AS day, count(*) AS n FROM orders GROUP BY 1",
            items="SELECT item, count(*) AS n FROM orders GROUP BY item",
        )
        self.order(node, ANN, 700)
        _, notices = node.noticed(ERASE)
        self.assertRegex(notices, r'view "items" does not .* keys \(item\) .* names only item')
        self.assertRegex(notices, r'view "daily" does not .* keys \(at\) .* only such a rebuild')
        self.assert_view(node, "lifetime", *OTHERS)
        self.assert_view(node, "items", (9, 3), (1, 2), (7, 1))

        # The stream has no event with this key any more.
        node.sql("DELETE FROM orders WHERE item = 7")
        self.assert_view(node, "lifetime", *OTHERS)
        self.assert_view(node, "items", (9, 3), (1, 2))
        self.assert_rows(node, "SELECT sum(n)::INT FROM daily", (6,))
        self.assert_audits([node], "lifetime", "items", "daily")

    def test_a_view_without_history_loses_its_quarantine_too(self) -> None:
        query = """WITH (retention = '60 days') AS SELECT tumble(at, INTERVAL '1 day') AS began,
            customer, sum(9 / (item - 9))::BIGINT AS q FROM orders GROUP BY 1, 2"""
        [node] = self.start(1, failing=query)
        quarantine = "SELECT * FROM system.quarantine"
        self.assertIn("cy", str(node.sql(quarantine)))
        node.sql("DELETE FROM orders WHERE customer = 'cy'")
        self.assertNotIn("cy", str(node.sql(quarantine)))

    def test_a_cancelled_rebuild_does_not_bring_her_back(self) -> None:
        nodes = self.start(3)
        alive = "SELECT count(*) FROM system.nodes WHERE alive"
        # A new generation first asks the absent node for its state, which takes some seconds.
        with killed(nodes[2]):
            until(partial(self.assert_rows, nodes[0], alive, (2,)))
            once_available(partial(nodes[0].sql, "TABLE lifetime"))
            nodes[0].sql("REBUILD VIEW lifetime WITH (accept_history_loss = true)")
            nodes[0].sql("DELETE FROM orders WHERE customer = 'cy'")
            nodes[0].sql("CANCEL VIEW lifetime")
            self.assert_view(nodes[0], "lifetime", (ANN, 1, 100), ("bob", 1, 100))

    def test_a_transaction_does_not_pretend_to_erase(self) -> None:
        [node] = self.start(1)
        for customer in (ANN, "cy"):
            delete = f"BEGIN; DELETE FROM orders WHERE customer = '{customer}'; COMMIT"
            self.assertIn("outside a transaction", node.error(delete))
        node.sql("BEGIN; DELETE FROM orders WHERE customer = 'nobody'; COMMIT")
        self.assert_view(node, "lifetime", (ANN, 2, 1000), *OTHERS)

    def test_many_customers_are_erased_at_once(self) -> None:
        [node] = self.start(1, total=TOTAL)
        customers = [f"guest{number}" for number in range(6)]
        for customer in customers:
            self.order(node, customer, 100)
        deletes = [f"DELETE FROM orders WHERE customer = '{it}'" for it in (*customers, "cy")]
        with ThreadPoolExecutor(4) as pool:
            list(pool.map(node.sql, deletes))
        self.assert_rows(node, "SELECT customer FROM orders", (ANN,), ("bob",))
        self.assert_view(node, "lifetime", (ANN, 2, 1000), ("bob", 2, 1000))

    def test_an_older_cluster_version_names_both_remedies(self) -> None:
        [node] = self.start(1, "--hold-cluster-version=10")
        for delete in (ERASE, "DELETE FROM orders WHERE customer = 'cy'"):
            self.assertRegex(node.error(delete), "hold_cluster_version.*accept_history_loss")
        self.assert_view(node, "lifetime", (ANN, 2, 1000), *OTHERS)

    def test_a_backup_meanwhile_has_the_history_or_fails(self) -> None:
        query = "SELECT sum(9 / item)::BIGINT AS q FROM orders"
        [node] = self.start(1, parks=f"WITH (on_error = 'park') AS {query}")
        # The heir of a parked view waits for other nodes before it derives its state.
        self.order(node, ANN, 0)
        until(lambda: node.sql("SELECT 1 FROM system.views WHERE state LIKE 'parked%'") != [])
        generation = "SELECT max(id) FROM system.views WHERE view = 'parks'"
        before = node.sql(generation)
        folder = str(node.folder / "backup")
        with ThreadPoolExecutor(1) as pool:
            erasing = pool.submit(node.sql, ERASE)
            until(lambda: node.sql(generation) != before)
            try:
                node.run("backup", "create", folder)
            except AssertionError as refusal:
                self.assertIn("try again", str(refusal))
                erasing.result()
                node.run("backup", "create", folder)
            erasing.result()
        command = [node.binary, "backup", "restore", folder, "--data-dir=restored"]
        done = subprocess.run(command, cwd=node.folder, capture_output=True, text=True, check=True)
        self.assertNotIn("lacks state", done.stderr)

    def test_a_notice_names_an_aggregate_in_sql(self) -> None:
        query = "SELECT item, max(coalesce(customer, 'anon')) AS m FROM orders GROUP BY item"
        [node] = self.start(1, greatest=query)
        self.assertIn("values in max(coalesce(orders.customer,'anon'))", node.noticed(ERASE)[1])

    def test_a_parked_heir_does_not_hold_up_the_next_delete(self) -> None:
        # A parked view writes no checkpoint, so whether it goes on counting Ann is left open.
        query = f"SELECT sum(9 / item)::BIGINT AS q FROM orders WHERE customer <> '{ANN}'"
        [node] = self.start(1, parks=f"WITH (on_error = 'park') AS {query}")
        self.order(node, "dan", 0)
        until(lambda: node.sql("SELECT 1 FROM system.views WHERE state LIKE 'parked%'") != [])
        node.sql(ERASE)
        node.sql("DELETE FROM orders WHERE customer = 'dan'")
        self.assert_view(node, "parks", (11,))

    def test_orders_that_arrive_meanwhile_count(self) -> None:
        [node] = self.start(1)
        is_done = threading.Event()

        def keep_ordering() -> None:
            with node.connect() as session:
                while not is_done.is_set():
                    session.execute(f"INSERT INTO orders VALUES ('{ANN}', 0, 1, now())")

        with ThreadPoolExecutor(1) as pool:
            ordering = pool.submit(keep_ordering)
            try:
                for _ in range(3):
                    node.sql(ERASE)
            finally:
                is_done.set()
            ordering.result()
        self.order(node, ANN, 1)
        [(count,)] = node.sql(f"SELECT count(*) FROM orders WHERE customer = '{ANN}'")
        self.assert_view(node, "lifetime", (ANN, count, count), *OTHERS)

    def test_a_node_that_was_down_reaches_the_same_state(self) -> None:
        nodes = self.start(3, total=TOTAL)
        alive = "SELECT count(*) FROM system.nodes WHERE alive"
        with killed(nodes[2]):
            until(partial(self.assert_rows, nodes[0], alive, (2,)))
            self.order(nodes[0], ANN, 300)
            for node in nodes[:2]:
                self.assert_view(node, "total", (6, 3200))
            nodes[0].sql(ERASE)
            nodes[1].sql("DELETE FROM orders WHERE customer = 'cy'")
        once_available(partial(self.order, nodes[0], "bob", 100))
        self.assert_audits(nodes, "lifetime", "total")
        for node in nodes:
            self.assert_view(node, "lifetime", ("bob", 3, 1100))
            self.assert_view(node, "total", (7, 3300))
        until(lambda: not any(state_files_with(node, ANN) for node in nodes))
