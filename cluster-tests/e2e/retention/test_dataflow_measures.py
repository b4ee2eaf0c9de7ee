"""A dataflow gains a measure, and its other columns keep their history."""

import subprocess
import time
from contextlib import closing
from functools import partial

from federation.servers import Node, once_available, until
from transactions.cluster import killed

from .case import FLAGS
from .measures import START, MeasureCase

JOINED = "orders o JOIN shops s USING (shop)"
TOTALS = "s.region, count(*) AS n, sum(o.cents)::BIGINT AS cents"
MOST = "max(o.cents) AS most"
TAX = "sum(o.tax)::BIGINT AS tax"


def regions(*added: str, source: str = JOINED, rest: str = "") -> str:
    return f"AS SELECT {', '.join([TOTALS, *added])} FROM {source} GROUP BY 1 {rest}"


def minutes(*added: str, rest: str = "") -> str:
    columns = ", ".join(["tumble(o.at, INTERVAL '1 minute') AS w, count(*) AS n", *added])
    return f"WITH (final_after = '10 seconds') AS SELECT {columns} FROM orders o GROUP BY 1 {rest}"


class DataflowMeasures(MeasureCase):
    def test_old_columns_follow_a_shop_and_new_ones_say_from_when_they_count(self) -> None:
        [node] = self.start(1, v=regions())
        node.sql("CREATE INDEX by_cents ON v (cents)")
        self.order(node, 1, 100)
        self.order(node, 3, 30)
        notices = self.replace(node, v=regions(MOST))
        self.assertRegex(notices, r"max\(\S*cents\) counts from 2")
        rows = [("north", 2, 1000, 100), ("south", 1, 800, None), (None, 2, 730, 30)]
        self.assert_rows(node, "TABLE v", *rows)
        self.assert_rows(node, "SELECT most FROM v WHERE cents = 730", (30,))
        [(notice,)] = node.sql("SELECT DISTINCT notice FROM system.views WHERE view = 'v'")
        self.assertIn("counts from 2", notice)

        # The expired order moves with its shop, and a subscriber hears of it.
        subscribe = "SUBSCRIBE TO v FROM SNAPSHOT"
        with node.connect() as session, closing(session.cursor().stream(subscribe)) as changes:
            upserts = (tuple(row[1:5]) for row in changes if row[0] == "upsert")
            self.assertCountEqual([next(upserts) for _ in rows], rows)
            node.sql("UPDATE shops SET region = 'south' WHERE shop = 1")
            self.assert_rows(node, "TABLE v", ("south", 3, 1800, 100), rows[2])
            self.assertEqual(next(upserts), ("south", 3, 1800, 100))

        # Further measures, with a crash before the switch.
        node.sql("INSERT INTO shops VALUES (4, 'west')")
        node.sql("UPDATE shops SET region = 'east' WHERE shop = 2")
        wider = regions(TAX, MOST, "count(o.tax) AS taxed")
        node.sql(f"CREATE OR REPLACE MATERIALIZED VIEW v {wider}")
        with killed(node):
            pass
        self.order(node, 4, 50)
        self.await_switch(node)
        self.assert_rows(
            node,
            "TABLE v",
            ("south", 2, 1000, 10, 100, 1),
            ("east", 1, 800, None, None, 0),
            ("west", 1, 50, 5, 50, 1),
            (None, 2, 730, 3, 30, 1),
        )
        [result] = [row[2] for row in node.sql("EXPLAIN VIEW v") if "counts from" in row[2]]
        self.assertEqual(result.count("was added later"), 3, result)

    def test_what_follows_the_aggregate_can_change(self) -> None:
        failing = "1000 / (count(*) - 1) AS share"
        [node] = self.start(1, v=regions(failing))
        self.order(node, 1, 100)
        self.assert_rows(node, "TABLE v", ("north", 2, 1000, 1000))

        mean = "sum(o.cents)::BIGINT / count(*) AS mean"
        best = "HAVING sum(o.cents) > 750 ORDER BY mean DESC LIMIT 1"
        self.assertNotIn("counts from", self.replace(node, v=regions(mean, rest=best)))
        self.assert_rows(node, "TABLE v", ("south", 1, 800, 800))
        self.assert_rows(node, "SELECT max(quarantined) FROM system.views WHERE view = 'v'", (0,))
        self.order(node, 3, 1100)
        self.assert_rows(node, "TABLE v", (None, 2, 1800, 900))

        # The groups that were hidden have kept their history too.
        self.replace(node, v=regions(MOST))
        rows = [("north", 2, 1000, 100), ("south", 1, 800, None), (None, 2, 1800, 1100)]
        self.assert_rows(node, "TABLE v", *rows)

    def test_a_replacement_that_would_lose_history_is_refused(self) -> None:
        northern = "HAVING s.region = 'north'"
        [node] = self.start(1, v=regions(), northern=regions(rest=northern), windows=minutes())
        for rest in (
            f"v AS SELECT s.region, count(*) AS n, {MOST} FROM {JOINED} GROUP BY 1",
            f"v {regions(MOST, source=f'{JOINED} WHERE o.cents > 0')}",
            f"v WITH (shards = 2) {regions(MOST)}",
            f"northern {regions(MOST)}",
            f"windows {minutes(MOST).replace('10 seconds', '1 hour')}",
        ):
            error = node.error(f"CREATE OR REPLACE MATERIALIZED VIEW {rest}")
            self.assertIn("accept_history_loss", error, rest)
        self.order(node, 1, 100)
        self.replace(node, northern=regions(MOST, rest=northern))
        self.assert_rows(node, "TABLE northern", ("north", 2, 1000, 100))

        # The new generation has a history too.
        self.assertIn("accept_history_loss", node.error("REBUILD VIEW northern"))

    def test_final_windows_stay_and_open_ones_go_on(self) -> None:
        final = "EMIT FINAL AFTER '10 seconds'"
        [node] = self.start(1, 1, live=minutes(), sent=minutes(rest=final))
        self.replace(node, live=minutes(MOST), sent=minutes(MOST, rest=final))
        self.assert_rows(node, "SELECT n, most FROM live", (2, None), (1, None))
        self.assert_rows(node, "SELECT n, most FROM sent", (2, None))

        # The first event that the new measure sees is too late for the view.
        self.order(node, 1, 9, second=20)
        self.order(node, 1, 100, second=110)
        self.replace(node, live=minutes(MOST, TAX), sent=minutes(MOST, TAX, rest=final))
        self.order(node, 1, 200, second=115)
        self.order(node, 1, 50, second=200)
        rows = [(2, None, None), (3, 200, 30)]
        self.assert_rows(node, "SELECT n, most, tax FROM live", *rows, (1, 50, 5))
        self.assert_rows(node, "SELECT n, most, tax FROM sent", *rows)

    def test_a_new_measure_does_not_take_deleted_events_for_a_silence(self) -> None:
        def idle(*added: str) -> str:
            return minutes(*added).replace("WITH (", "WITH (idle_after = '3 seconds', ")

        # The orders lag far behind the clock, but never pause.
        [node] = self.start(1, 1)
        node.sql("ALTER STREAM orders SET (retention = '1 second')")
        node.sql(f"CREATE MATERIALIZED VIEW v {idle()}")
        deadline = time.monotonic() + 3.5
        while time.monotonic() < deadline:
            self.order(node, 1, 1)
            time.sleep(0.1)

        def has_lost_the_early_orders() -> bool:
            self.order(node, 1, 2)
            return node.sql("SELECT min(cents) FROM orders") == [(2,)]

        until(has_lost_the_early_orders)
        node.sql("ALTER STREAM orders SET (retention = '30 days')")
        self.order(node, 1, 100, second=200)

        # If the machine has paused after all, the last order has expired in both columns.
        self.replace(node, v=idle(MOST))
        last = f"FROM v WHERE w = to_timestamp({START + 180})"
        self.assert_rows(node, f"SELECT n, most {last} AND most IS DISTINCT FROM 100")

    def test_a_temporal_join_gives_a_new_measure_the_rows_of_its_time(self) -> None:
        source = "orders o JOIN shops FOR SYSTEM_TIME AS OF o._appended_at s ON o.shop = s.shop"
        [node] = self.start(1, v=regions(source=source))
        self.order(node, 1, 100)
        node.sql("TABLE v")
        node.sql("UPDATE shops SET region = 'south' WHERE shop = 1")
        self.replace(node, v=regions(TAX, source=source))
        self.order(node, 1, 50)
        rows = [("north", 2, 1000, 10), ("south", 2, 850, 5), (None, 1, 700, None)]
        self.assert_rows(node, "TABLE v", *rows)

    def test_a_node_that_was_down_a_new_one_and_a_backup_get_the_same_state(self) -> None:
        nodes = self.start(3, v=regions())
        self.order(nodes[0], 1, 100)
        alive = "SELECT count(*) FROM system.nodes WHERE alive"
        with killed(nodes[2]):
            until(partial(self.assert_rows, nodes[0], alive, (2,)))
            self.replace(nodes[0], v=regions(MOST))
            self.order(nodes[0], 2, 50)

        folder = str(nodes[0].folder / "backups")
        once_available(partial(nodes[2].sql, "TABLE v"))
        nodes[0].run("backup", "create", folder)
        restored = Node(*FLAGS)
        command = [restored.binary, "backup", "restore", folder, "--data-dir=data"]
        subprocess.run(command, cwd=restored.folder, capture_output=True, check=True)
        self.enterContext(restored)

        nodes.append(self.enterContext(Node("--name=n3", *FLAGS, f"--seeds={nodes[0].peer}")))
        for node in (nodes[0], restored):
            node.sql("UPDATE shops SET region = 'south' WHERE shop = 1")
        digests = set()
        for node in (*nodes, restored):
            self.assert_rows(node, "TABLE v", ("south", 4, 1850, 100), (None, 1, 700, None))
            # An audit reads the node's own copy.
            digests.add(once_available(partial(node.sql, "AUDIT VIEW v"))[0][4])
        self.assertEqual(len(digests), 1)
