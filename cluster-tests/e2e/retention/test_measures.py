"""A fold gains a measure, and its other columns keep their history."""

import time
from functools import partial

from federation.servers import until
from transactions.cluster import killed

from .folds import ANN, FoldCase

WIDER = """AS SELECT customer, max(cents) AS most, count(*) AS n, sum(cents)::BIGINT AS cents
  FROM orders GROUP BY customer"""
ROWS = [(ANN, 100, 2, 1000), ("bob", 100, 2, 1000), ("cy", None, 1, 900)]


class Measures(FoldCase):
    def test_a_new_measure_says_from_when_it_counts(self) -> None:
        sums = "sum(cents)::BIGINT AS cents FROM orders GROUP BY customer"
        [node] = self.start(1, spent=f"SELECT customer, {sums}")
        self.assertRegex(self.replace(node, "lifetime", WIDER), r"max\(\S*cents\) counts from 2")
        self.assert_view(node, "lifetime", *ROWS)

        # The audit must not take this count for that of the whole history.
        self.replace(node, "spent", f"AS SELECT customer, count(*) AS n, {sums}")
        self.assert_view(node, "spent", (ANN, 1, 1000), ("bob", 1, 1000), ("cy", 0, 900))
        self.assert_audits([node], "lifetime", "spent")

        # The time survives an erasure and a restart.
        node.sql(f"DELETE FROM orders WHERE customer = '{ANN}'")
        self.order(node, "cy", 200)
        with killed(node):
            pass
        self.assert_view(node, "lifetime", ROWS[1], ("cy", 200, 2, 1100))
        [late] = [row[0] for row in node.sql("EXPLAIN VIEW lifetime") if "counts from" in row[2]]
        self.assertIn("max(", late)

        narrower = "AS SELECT customer, count(*) AS n FROM orders GROUP BY customer"
        error = node.error(f"CREATE OR REPLACE MATERIALIZED VIEW lifetime {narrower}")
        self.assertIn("accept_history_loss", error)

    def test_a_large_set_of_distinct_values_moves_with_its_aggregate(self) -> None:
        items = "count(DISTINCT item) AS items FROM orders GROUP BY customer"
        [node] = self.start(1, variety=f"SELECT customer, {items}")
        node.sql("INSERT INTO orders SELECT 'bob', 100 + value, 1, now() FROM range(10000)")
        self.assert_view(node, "variety", (ANN, 2), ("bob", 10002), ("cy", 1))
        # This writes a checkpoint, in which the set is stored apart from its group.
        node.sql("DELETE FROM orders WHERE customer = 'cy'")
        self.replace(node, "variety", f"AS SELECT customer, min(cents) AS least, {items}")
        self.assert_view(node, "variety", (ANN, 100, 2), ("bob", 1, 10002))

    def test_a_long_derivation_can_be_cancelled(self) -> None:
        [node] = self.start(1)
        node.sql("INSERT INTO orders SELECT 'bob', 1, 0, now() FROM range(2000000)")
        # This writes a checkpoint, so that the new measure is folded from all those events.
        node.sql("DELETE FROM orders WHERE customer = 'cy'")
        costly = "max(md5(repeat(md5(repeat(customer, 2000)), 200)))"
        wider = WIDER.replace("max(cents)", costly)
        node.sql(f"CREATE OR REPLACE MATERIALIZED VIEW lifetime {wider}")
        started = time.monotonic()
        node.sql("CANCEL VIEW lifetime")
        self.assertLess(time.monotonic() - started, 10)
        self.assert_view(node, "lifetime", (ANN, 2, 1000), ("bob", 2000002, 1000))

    def test_the_history_survives_an_owner_that_fails_after_the_switch(self) -> None:
        nodes = self.start(3)
        with_history = """SELECT n.name FROM system.partitions p
            JOIN system.nodes n ON n.node = p.owner WHERE p.start_offset > 0 LIMIT 1"""
        [(name,)] = nodes[0].sql(with_history)
        [owner] = [node for node in nodes if f"--name={name}" in node.flags]
        self.replace(owner, "lifetime", WIDER)
        with killed(owner):
            survivor = next(node for node in nodes if node is not owner)
            until(partial(self.assert_rows, survivor, "TABLE lifetime", *ROWS), 30)

    def test_a_node_that_was_down_gets_the_measure(self) -> None:
        nodes = self.start(3)
        alive = "SELECT count(*) FROM system.nodes WHERE alive"
        with killed(nodes[2]):
            until(partial(self.assert_rows, nodes[0], alive, (2,)))
            self.replace(nodes[0], "lifetime", WIDER)
        generations = "SELECT count(DISTINCT id), min(id) FROM system.views"
        for node in nodes[1:]:
            until(partial(self.assert_rows, node, generations, *nodes[0].sql(generations)))
        self.assert_audits(nodes, "lifetime")
        for node in nodes:
            self.assert_view(node, "lifetime", *ROWS)
