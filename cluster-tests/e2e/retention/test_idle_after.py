"""A dataflow gets a first or shorter `idle_after`, and keeps its history."""

import time
from functools import partial

from federation.servers import Node, until
from transactions.cluster import killed

from .measures import MeasureCase

SOON = ", idle_after = '1 second'"
ROWS = [(1, 900), (2, 800), (3, 700)]


def minutes(options: str = "", added: str = "", rest: str = "EMIT FINAL") -> str:
    return f"""WITH (final_after = '1 second'{options}) AS
        SELECT tumble(at, INTERVAL '1 minute') AS w, shop, sum(cents)::BIGINT AS cents {added}
        FROM orders GROUP BY 1, 2 {rest}"""


class IdleAfter(MeasureCase):
    def test_all_copies_close_the_windows_that_an_empty_partition_held_open(self) -> None:
        options = {"v": "", "sharded": ", shards = 2", "recent": ", retention = '1 day'"}
        nodes = self.start(3, 4, **{name: minutes(own) for name, own in options.items()})

        def assert_views(rows: list[tuple[int, int]]) -> None:
            for node in nodes:
                for name in options:
                    self.assert_rows(node, f"SELECT shop, cents FROM {name}", *rows)

        assert_views([])
        self.replace(nodes[0], **{name: minutes(own + SOON) for name, own in options.items()})
        until(partial(assert_views, ROWS))

        # Without the option, a closed window could open again.
        removal = f"CREATE OR REPLACE MATERIALIZED VIEW v {minutes()}"
        self.assertIn("add or shorten idle_after", nodes[0].error(removal))
        self.order(nodes[0], 3, 5)
        with killed(nodes[2]):
            pass
        assert_views(ROWS)
        until(partial(self.assert_equal_copies, nodes, "v", "recent"))
        nodes[0].sql("DELETE FROM orders WHERE shop = 2")
        assert_views([ROWS[0], ROWS[2]])

    def test_measures_can_be_added_before_and_after(self) -> None:
        late, most = ", idle_after = '1 day'", ", max(cents) AS most"
        [node] = self.start(1, 1, v=minutes(rest=""))
        node.sql("CREATE INDEX by_cents ON v (cents)")
        both = f"CREATE OR REPLACE MATERIALIZED VIEW v {minutes(late, most, rest='')}"
        self.assertIn("very same query", node.error(both))

        self.replace(node, v=minutes(late, rest=""))
        self.replace(node, v=minutes(late, most, rest=""))
        self.order(node, 3, 50)
        self.assertNotIn("counts from", self.replace(node, v=minutes(SOON, most, rest="")))
        self.order_after_a_silence(node)
        rows = [(1, 900, None), (2, 800, None), (3, 750, 50)]
        self.assert_rows(node, "SELECT shop, cents, most FROM v", *rows)
        self.assert_rows(node, "SELECT shop FROM v WHERE cents = 800", (2,))
        self.assertIn("was added later", str(node.sql("EXPLAIN VIEW v")))

    def test_an_open_window_goes_on(self) -> None:
        [node] = self.start(1, 1, v=minutes(", idle_after = '2 hours'"))
        self.replace(node, v=minutes(", idle_after = '1 hour'"))
        self.order(node, 3, 60)
        self.assert_rows(node, "SELECT shop, cents FROM v", *ROWS[:2])
        self.order(node, 1, 1, second=200)
        self.assert_rows(node, "SELECT shop, cents FROM v", *ROWS[:2], (3, 760))

    def order_after_a_silence(self, node: Node) -> None:
        time.sleep(1.5)
        self.order(node, 3, 60)
