"""Idle dataflows over partitions that have no replica on their node."""

import time
import unittest
from collections.abc import Iterator
from contextlib import closing
from functools import partial

from federation.servers import Node, once_available, until
from transactions.cluster import killed, started

#: Logs each HTTP/2 frame that a node sends. Every request to a peer begins with headers.
LOG = "--log=warn,h2::codec::framed_write=debug"
PARTITIONS = 6
VIEWS = 20
LATEST = "SELECT DISTINCT ON (item) item, id FROM orders ORDER BY item, id DESC"


class IdleViews(unittest.TestCase):
    def start(self, partitions: int, *flags: str, replicas: int = 1) -> None:
        count = max(3, replicas + 1)
        self.nodes = [Node(f"--name=n{number}", *flags) for number in range(count)]
        self.enterContext(started(self.nodes))
        self.nodes[0].sql(
            f"""CREATE STREAM orders (item INT NOT NULL, id INT NOT NULL)
            WITH (partitions = {partitions}, replicas = {replicas})"""
        )
        self.nodes[0].sql(f"CREATE MATERIALIZED VIEW v AS {LATEST}")
        self.nodes[0].sql("INSERT INTO orders VALUES (1, 1)")

    def await_rows(self, views: int, rows: int) -> None:
        """Waits for all copies without reading them, because a read would advance them."""
        query = f"SELECT count(*) FROM system.views WHERE groups = {rows}"
        until(lambda: all(node.sql(query) == [(views,)] for node in self.nodes))

    def owner(self) -> Node:
        [(name,)] = self.nodes[0].sql(
            """SELECT n.name FROM system.partitions p JOIN system.nodes n ON n.node = p.owner
            WHERE p.stream = 'orders'"""
        )
        return next(node for node in self.nodes if f"--name={name}" in node.flags)

    def subscribe(self, node: Node) -> Iterator[tuple]:
        """Returns the events after the first one."""
        session = self.enterContext(node.connect())
        rows = session.cursor().stream("SUBSCRIBE TO orders FROM START")
        events = (tuple(row[:2]) for row in self.enterContext(closing(rows)))
        self.assertEqual(next(events), (1, 1))
        return events

    def headers_sent(self) -> int:
        return sum(node.output().count("frame=Headers") for node in self.nodes)

    def idle_headers(self) -> int:
        """Counts over two intervals at which busy partitions are polled."""
        before = self.headers_sent()
        time.sleep(4)
        return self.headers_sent() - before

    def test_more_views_send_no_more_requests(self) -> None:
        self.start(PARTITIONS, LOG)
        self.await_rows(views=1, rows=1)
        with_one = self.idle_headers()
        self.assertGreater(with_one, 0)

        for number in range(1, VIEWS):
            self.nodes[0].sql(f"CREATE MATERIALIZED VIEW v{number} AS {LATEST}")
        self.await_rows(views=VIEWS, rows=1)
        until(lambda: self.assertLess(self.idle_headers(), 2 * with_one), seconds=12)

        self.nodes[0].sql("INSERT INTO orders VALUES (2, 2)")
        self.await_rows(views=VIEWS, rows=2)

    def test_idle_partitions_are_not_polled(self) -> None:
        partitions = 24
        self.start(partitions, LOG)
        self.await_rows(views=1, rows=1)
        # Two nodes would ask twice for each partition, and a call has three frames of headers.
        polled = 2 * 2 * partitions * 3
        until(lambda: self.assertLess(self.idle_headers(), polled // 2), seconds=20)

        events = self.subscribe(self.nodes[1])
        until(lambda: self.assertLess(self.idle_headers(), polled // 2), seconds=20)

        self.nodes[0].sql("INSERT INTO orders VALUES (2, 2)")
        self.await_rows(views=1, rows=2)
        self.assertEqual(next(events), (2, 2))

    def test_subscribers_follow_the_successor_of_a_frozen_owner(self) -> None:
        self.start(partitions=1, replicas=3)
        owner = self.owner()
        others = [node for node in self.nodes if node is not owner]
        subscribers = [self.subscribe(node) for node in others]
        with owner.frozen():
            once_available(partial(others[0].sql, "INSERT INTO orders VALUES (2, 2)"))
            for events in subscribers:
                self.assertEqual(next(events), (2, 2))

    def test_copies_and_subscribers_follow_a_restarted_owner(self) -> None:
        self.start(partitions=1)
        self.await_rows(views=1, rows=1)
        owner = self.owner()
        reader, idle = (node for node in self.nodes if node is not owner)

        subscribe = "SUBSCRIBE TO v FROM SNAPSHOT"
        with reader.connect() as session, closing(session.cursor().stream(subscribe)) as changes:
            upserts = (tuple(row[1:3]) for row in changes if row[0] == "upsert")
            self.assertEqual(next(upserts), (1, 1))
            with killed(owner):
                until(lambda: "alluvium_views_parked 1" in idle.metrics())
            once_available(partial(owner.sql, "INSERT INTO orders VALUES (2, 2)"))
            self.await_rows(views=1, rows=2)
            self.assertEqual(next(upserts), (2, 2))
