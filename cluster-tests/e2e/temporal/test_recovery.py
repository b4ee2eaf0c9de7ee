"""A temporal join goes on after `alluvium recover` has given lost offsets to new events."""

import unittest
from functools import partial

from federation.servers import Node, once_available, until
from transactions.cluster import started

from .test_joins import BILLED, FLAGS

ITEMS = range(12)


def set_rates(node: Node, cents: int) -> None:
    rows = ", ".join(f"({item}, {cents})" for item in ITEMS)
    node.sql(f"INSERT INTO rates VALUES {rows} ON CONFLICT (item) DO UPDATE SET cents = {cents}")
    # The read closes the time of these changes, so that every later order meets them.
    node.sql("TABLE billed")


def order_each(node: Node, first_id: int) -> None:
    rows = ", ".join(f"({first_id + item}, {item})" for item in ITEMS)
    node.sql(f"INSERT INTO orders VALUES {rows}")


class Recovery(unittest.TestCase):
    def test_events_meet_the_rows_that_took_lost_offsets(self) -> None:
        nodes = [Node(f"--name=n{number}", *FLAGS) for number in range(3)]
        survivor = self.enterContext(started(nodes))[0]
        survivor.sql("CREATE STREAM orders (id INT, item INT) WITH (retention = '1 second')")
        survivor.sql(
            "CREATE TABLE rates (item INT PRIMARY KEY, cents INT)"
            " WITH (partitions = 3, replicas = 1)"
        )
        survivor.sql(BILLED)
        remote = """SELECT count(*) FROM system.partitions
            WHERE stream = 'rates' AND state = 'on other nodes'"""
        self.assertNotEqual(survivor.sql(remote), [(0,)])
        for cents in (1, 2, 3):
            set_rates(survivor, cents)
        order_each(survivor, 0)

        # Once the orders are gone, the state is on disk, and cannot be built again.
        until(lambda: survivor.sql("SELECT count(*) FROM orders") == [(0,)])
        for node in nodes:
            node.kill()
        survivor.run("recover", "--data-dir=data", online=False)
        survivor.start()
        rows = [(item, 3) for item in ITEMS]
        self.assertCountEqual(once_available(partial(survivor.sql, "TABLE billed")), rows)

        for cents in (100, 200):
            set_rates(survivor, cents)
            order_each(survivor, cents)
            rows += [(cents + item, cents) for item in ITEMS]
            self.assertCountEqual(survivor.sql("TABLE billed"), rows)
