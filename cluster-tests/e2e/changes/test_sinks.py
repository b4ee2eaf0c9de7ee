"""Sinks into files and webhooks resume from a view's change log."""

import tempfile
import threading
import unittest
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pyarrow.parquet
from federation.receiver import Receiver
from federation.servers import Node, allow, once_available, until, until_redundant
from shards.counters import await_shards
from transactions.cluster import killed, started

from .follower import Follower
from .test_kills import ACCOUNTS, KILLS, SCHEMA, WITHOUT_HISTORY, is_balanced, transfer

FILES = "INTO 'out' WITH (mode = 'changes', interval = '100ms')"
FRONTIER = b"alluvium.frontier.v1"


def changes_in(path):
    return [tuple(row.values()) for row in pyarrow.parquet.read_table(path).to_pylist()]


def applied(changes, rows=()):
    rows = Counter(rows)
    for change in changes:
        if change[0] == "truncate":
            rows.clear()
        else:
            rows[change[1:]] += 1 if change[0] == "upsert" else -1
            assert rows[change[1:]] >= 0, f"{change} of a row that is not there"
    return +rows


class Sinks(unittest.TestCase):
    def start(self, node_count):
        self.folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.receiver = self.enterContext(Receiver())
        flags = [allow(self.receiver), f"--import-dir={self.folder}"]
        self.nodes = [Node(f"--name=n{it}", *flags) for it in range(node_count)]
        self.enterContext(started(self.nodes))
        node = self.nodes[0]
        for statement in SCHEMA.split(";"):
            node.sql(statement)
        node.sql(f"CREATE SINK files FROM v {FILES}")
        node.sql(f"CREATE SINK hook FROM v INTO '{self.receiver.url}/' WITH (batch_rows = 7)")
        self.await_sinks()
        return node

    def files(self):
        return sorted(self.folder.glob("out/*.parquet"))

    def written(self):
        return [change for path in self.files() for change in changes_in(path)]

    def posted(self):
        return [(item["change"], *item["row"].values()) for item in self.receiver.items("hook")]

    def await_sinks(self, snapshots=1):
        rows = Counter(once_available(lambda: self.nodes[0].sql("TABLE v")))
        until(lambda: self.assertEqual(applied(self.written()), rows))
        until(lambda: self.assertEqual(applied(self.posted()), rows))
        self.assertEqual([change[0] for change in self.written()].count("truncate"), snapshots)

    def await_progress(self):
        files, requests = len(self.files()), len(self.receiver.requests)
        until(lambda: files + 2 < len(self.files()) and requests + 2 < len(self.receiver.requests))

    def test_nothing_is_lost_or_repeated_through_kills(self):
        self.start(3)
        follower = self.enterContext(Follower(self.nodes, "v"))
        follower.reach()
        stop = threading.Event()
        with ThreadPoolExecutor() as pool:
            writing = pool.submit(transfer, self.nodes, stop)
            try:
                for turn in range(KILLS - 1):
                    with killed(self.nodes[turn % 3]):
                        self.await_progress()
                    until_redundant(self.nodes)
                with killed(*self.nodes):
                    pass
                self.await_progress()
            finally:
                stop.set()
            writing.result()
        self.await_sinks()
        follower.reach()
        self.assertCountEqual(self.written()[1 + ACCOUNTS :], follower.changes)
        self.assertEqual(len(set(self.posted())), len(self.posted()))

        # Each file ends between two transfers, where the name of the next begins.
        rows, offset = Counter(), "0"
        for number, path in enumerate(self.files()):
            self.assertEqual(path.stem.split("-")[1:], [f"{number:012}", offset])
            rows = applied(changes_in(path), rows)
            self.assertTrue(is_balanced(rows), path)
            frontier = pyarrow.parquet.read_metadata(path).metadata[FRONTIER].decode()
            offset = frontier.removeprefix("v=0:").split("@")[0]

    def test_a_kill_between_the_requests_of_one_change_loses_none(self):
        node = self.start(1)
        self.receiver.response = (503, {})
        node.sql("UPDATE accounts SET version = 1")
        until(lambda: self.receiver.requests[-1].status == 503)
        refused = self.receiver.requests[-1]
        # These versions come and go while the sink is behind, each in a step of the log.
        for version in (2, 3, 4):
            node.sql(f"UPDATE accounts SET version = {version}")
            Follower([node], "v").catch_up()
        with killed(node):
            self.receiver.response = (200, {})
        self.await_sinks()
        versions = [change[3] for change in self.posted() if change[0] == "upsert"]
        self.assertEqual(versions, sorted([0, 1, 2, 3, 4] * ACCOUNTS))
        accepted = [(it.id, it.body) for it in self.receiver.requests if it.status == 200]
        self.assertIn((refused.id, refused.body), accepted)

    def test_a_webhook_resumes_a_view_without_history(self):
        self.receiver = self.enterContext(Receiver())
        node = self.enterContext(Node(allow(self.receiver)))
        for statement in WITHOUT_HISTORY.split(";"):
            node.sql(statement)
        node.sql(f"CREATE SINK hook FROM v INTO '{self.receiver.url}/'")
        until(lambda: len(self.posted()) == ACCOUNTS)
        self.receiver.response = (503, {})
        for version in (1, 2, 3):
            node.sql(f"UPDATE accounts SET version = {version} WHERE id = 1")
            Follower([node], "v").catch_up()
        with killed(node):
            self.receiver.response = (200, {})
        until(lambda: self.posted()[-1][3] == 3)
        self.assertEqual([change[3] for change in self.posted()[ACCOUNTS:]], [0, 1, 1, 2, 2, 3])

    def test_sinks_go_on_when_their_view_gets_other_shards(self):
        node = self.start(1)
        for shards in (4, 2):
            node.sql(f"ALTER MATERIALIZED VIEW v SET (shards = {shards})")
            node.sql("UPDATE accounts SET version = version + 1")
            await_shards(node, "v", shards)
            node.sql(f"DELETE FROM accounts WHERE id = {shards}")
            self.await_sinks()

    def test_a_file_of_another_runner_fences_the_sink(self):
        node = self.start(1)
        [first] = self.files()
        frontier = pyarrow.parquet.read_metadata(first).metadata[FRONTIER]
        offset = frontier.decode().removeprefix("v=0:").split("@")[0]
        other = first.with_stem(f"{first.stem.split('-')[0]}-{1:012}-{offset}")
        empty = pyarrow.parquet.read_table(first).slice(0, 0)
        pyarrow.parquet.write_table(empty.replace_schema_metadata({FRONTIER: frontier}), other)
        node.sql("UPDATE accounts SET version = 1")
        self.await_sinks()
        counts = [len(changes_in(path)) for path in self.files()]
        self.assertEqual(counts, [1 + ACCOUNTS, 0, 2 * ACCOUNTS])

    def test_sinks_begin_again_when_the_log_has_lost_their_frontier(self):
        node = self.start(1)
        self.assertIn("history", node.error(f"CREATE SINK other FROM accounts {FILES}"))
        node.sql("ALTER MATERIALIZED VIEW v RESET (history)")
        until(lambda: "no change log" in (node.status("sink", "files")[1] or ""))
        node.sql("DELETE FROM accounts WHERE id = 1")
        node.sql("ALTER MATERIALIZED VIEW v SET (history = '1 hour')")
        self.await_sinks(snapshots=2)
        self.assertEqual(self.posted()[ACCOUNTS:], [("remove", 1, 0, 0, "owner 1")])
