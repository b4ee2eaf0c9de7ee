"""Watermarks free the state of views, and silent partitions do not hold their windows open."""

import itertools
import unittest
from functools import partial
from pathlib import Path
from typing import Any

from federation.servers import Node, until
from transactions.cluster import started

NEXMARK = Path(__file__).parents[1] / "nexmark" / "queries.sql"

# The columns that q5, q7 and q8 read, and their values for the event `n`.
STREAMS = {
    "bid": (
        "auction BIGINT, bidder BIGINT, price BIGINT, extra TEXT",
        "n % 7, n % 11, n * 37 % 100, 'x'",
    ),
    "person": ("id BIGINT, name TEXT", "n % 50, 'p'"),
    "auction": ("seller BIGINT", "n % 20"),
}
START = 1_600_000_000

BEATS = """
CREATE STREAM beats (site INT NOT NULL, at TIMESTAMPTZ NOT NULL)
  PARTITION BY (site) WITH (event_time = 'at', partitions = 4)
"""
PER_MINUTE = """
SELECT site, tumble(at, INTERVAL '1 minute') AS minute, count(*) AS n FROM beats GROUP BY 1, 2
"""
OLD_BEATS = f"INSERT INTO beats SELECT n, to_timestamp({START}) FROM generate_series(0, 11) g (n)"


def nexmark(name: str) -> str:
    text = NEXMARK.read_text().split(f"-- {name}:")[1].split("\n", 1)[1]
    return text.split("-- DuckDB")[0].split(";")[0]


def status(node: Node, view: str, column: str) -> Any:
    node.sql(f"SELECT count(*) FROM {view}")
    [(value,)] = node.sql(f"SELECT {column} FROM system.views WHERE view = '{view}'")
    return value


class Watermarks(unittest.TestCase):
    def load(self, node: Node, first_minute: int, end_minute: int) -> None:
        """Appends ten events for each second to every stream."""
        for minute, (name, (_, values)) in itertools.product(
            range(first_minute, end_minute), STREAMS.items()
        ):
            node.sql(
                f"INSERT INTO {name} SELECT {values}, to_timestamp({START} + n / 10) "
                f"FROM generate_series({600 * minute}, {600 * minute + 599}) g (n) ORDER BY n"
            )

    def test_nexmark_runs_in_bounded_state(self) -> None:
        node = self.enterContext(Node())
        for name, (columns, _) in STREAMS.items():
            node.sql(
                f"CREATE STREAM {name} ({columns}, date_time TIMESTAMPTZ) "
                "WITH (event_time = 'date_time', partitions = 1)"
            )
        times = {"q5": "start", "q7": "date_time", "q8": "start"}
        for view in times:
            options = "final_after = '5 seconds', retention = '1 minute'"
            create = f"CREATE MATERIALIZED VIEW {view} WITH ({options}) AS {nexmark(view)}"
            self.assertNotIn("nothing bounds", node.noticed(create)[1])

        self.load(node, 0, 3)
        early = {view: status(node, view, "state_bytes") for view in times}
        self.load(node, 3, 9)
        for view, time in times.items():
            self.assertLess(status(node, view, "state_bytes"), 1.3 * early[view], view)
            recent = f"WHERE {time} >= to_timestamp({START + 8 * 60})"
            expected = node.sql(f"SELECT * FROM ({nexmark(view)}) q {recent}")
            self.assertTrue(expected, view)
            self.assertCountEqual(node.sql(f"SELECT * FROM {view} {recent}"), expected, view)
            old = f"WHERE {time} < to_timestamp({START + 7 * 60})"
            self.assertEqual(node.sql(f"SELECT * FROM {view} {old}"), [], view)
            self.assertEqual(node.sql(f"AUDIT VIEW {view}")[0][5], "equal", view)

    def test_all_copies_close_the_windows_of_silent_partitions(self) -> None:
        nodes = [Node(f"--name=n{number}") for number in range(3)]
        self.enterContext(started(nodes))
        nodes[0].sql(BEATS)
        nodes[0].sql(OLD_BEATS)
        for view, more in [("waiting", ""), ("closing", ", idle_after = '1 second'")]:
            options = f"final_after = '10 seconds'{more}"
            create = f"CREATE MATERIALIZED VIEW {view} WITH ({options}) AS {PER_MINUTE} EMIT FINAL"
            nodes[0].sql(create)

        def assert_closed(node: Node) -> None:
            found = node.sql("SELECT site, n FROM closing")
            self.assertCountEqual(found, [(site, 1) for site in range(12)])

        for node in nodes:
            until(partial(assert_closed, node))
        self.assertEqual(nodes[0].sql("TABLE waiting"), [])

        # Events for the closed windows expire on every node, also on one that restarts.
        nodes[1].sql(OLD_BEATS)
        nodes[2].kill()
        nodes[2].start()
        for node in nodes:
            self.assertEqual(until(partial(status, node, "closing", "expired")), 12)
            assert_closed(node)
            self.assertEqual(until(partial(node.sql, "AUDIT VIEW closing"))[0][5], "equal")

    def test_a_fold_sends_the_windows_of_silent_partitions(self) -> None:
        node = self.enterContext(Node())
        node.sql(BEATS)
        node.sql(
            f"CREATE MATERIALIZED VIEW sent WITH (idle_after = '1 second') AS {PER_MINUTE} "
            "EMIT FINAL AFTER '10 seconds'"
        )
        node.sql(OLD_BEATS)
        node.sql("INSERT INTO beats VALUES (0, now() + INTERVAL '1 hour')")
        session = self.enterContext(node.connect())
        rows = session.cursor().stream("SUBSCRIBE TO sent FROM SNAPSHOT")
        self.addCleanup(rows.close)
        sites = (row[1] for row in rows if row[0] == "upsert")
        self.assertCountEqual(itertools.islice(sites, 12), range(12))

    def test_a_fold_leaves_out_a_silent_partition_and_loses_no_event(self) -> None:
        node = self.enterContext(Node())
        node.sql(BEATS)
        node.sql(f"CREATE MATERIALIZED VIEW sent AS {PER_MINUTE} EMIT FINAL AFTER '1 second'")
        node.sql(OLD_BEATS)
        node.sql(f"INSERT INTO beats VALUES (0, to_timestamp({START + 3600}))")
        session = self.enterContext(node.connect())
        rows = session.cursor().stream("SUBSCRIBE TO sent FROM SNAPSHOT")
        self.addCleanup(rows.close)
        counts = ((row[1], row[3]) for row in rows if row[0] == "upsert")
        self.assertCountEqual(itertools.islice(counts, 12), [(site, 1) for site in range(12)])

        # The partition that was left out gets an event for a window that was sent.
        [(site, partition)] = node.sql(
            "SELECT site, _partition FROM beats WHERE _partition NOT IN "
            "(SELECT _partition FROM beats WHERE site = 0) ORDER BY 2, 1 LIMIT 1"
        )
        held_by = node.sql("SELECT DISTINCT held_by FROM system.views WHERE view = 'sent'")
        self.assertEqual(held_by, [(f"partition {partition} of beats",)])
        node.sql(f"INSERT INTO beats VALUES ({site}, to_timestamp({START}))")
        self.assertEqual(next(counts), (site, 2))

    def test_a_dataflow_names_the_partition_that_it_waits_for(self) -> None:
        node = self.enterContext(Node())
        node.sql(BEATS)
        for view, more, warns in [("v", "", True), ("w", ", idle_after = 'forever'", False)]:
            options = f"final_after = '1 second'{more}"
            create = f"CREATE MATERIALIZED VIEW {view} WITH ({options}) AS {PER_MINUTE} EMIT FINAL"
            self.assertEqual("set idle_after" in node.noticed(create)[1], warns)

        # All partitions but the last move on.
        beats = "INSERT INTO beats SELECT n, to_timestamp({}) FROM generate_series(0, 99) g (n)"
        node.sql(beats.format(START))
        node.sql(
            f"INSERT INTO beats SELECT site, to_timestamp({START + 3600}) FROM beats "
            "WHERE _partition < 3"
        )
        for view in "vw":
            self.assertEqual(status(node, view, "held_by"), "partition 3 of beats")
            self.assertEqual(node.sql(f"TABLE {view}"), [])
        node.sql(beats.format(START + 3600))
        for view in "vw":
            self.assertEqual(node.sql(f"SELECT count(*) FROM {view}"), [(100,)])
