"""The writes of a single client, which run on its statement's thread."""

import itertools
import json
import re
import threading
from pathlib import Path

import psycopg
from federation import case
from federation.servers import Node

COUNT = 1000


def wakeups(node):
    """Returns how often the arbiters and the log writer have waited for work."""
    total = 0
    for task in Path(f"/proc/{node.process.pid}/task").iterdir():
        try:
            status = (task / "status").read_text()
        except (FileNotFoundError, ProcessLookupError):
            continue
        if re.match(r"Name:\t(actix|log-writer)", status):
            total += int(re.search(r"\nvoluntary_ctxt_switches:\t(\d+)", status)[1])
    return total


class LoneWrites(case.Case):
    def test_no_other_thread_is_woken(self):
        # Only quick syncs are left to the statement, so the disk is in memory.
        node = self.limit_disk(Node(), "1G")
        node.sql("CREATE STREAM s (id INT)")
        node.sql("CREATE TABLE t (id INT PRIMARY KEY, n INT)")
        node.sql("INSERT INTO t VALUES (0, 0)")
        session = self.enterContext(node.connect())
        for text in ["INSERT INTO s VALUES (%s)", "UPDATE t SET n = n + %s WHERE id = 0"]:
            before = wakeups(node)
            self.assertLess(0, before)
            for value in range(COUNT):
                session.execute(text, [value], prepare=True)
            # Ticks and an occasional slow sync wake them too.
            self.assertLess(wakeups(node) - before, COUNT / 2, text)

        # A loan does not change the thread that a partition reports as its own.
        actors = json.loads(node.get("/debug/actors"))["actors"]
        threads = {it["thread"][:5] for it in actors if it["kind"] == "partition"}
        self.assertEqual(threads, {"actix"})

        node.kill()
        node.start()
        total = sum(range(COUNT))
        self.assertEqual(node.sql("SELECT count(*), sum(id) FROM s"), [(COUNT, total)])
        self.assertEqual(node.sql("SELECT n FROM t"), [(total,)])

    def test_a_write_that_a_stopping_node_has_committed_is_acknowledged(self):
        node = self.enterContext(Node())
        node.sql("CREATE STREAM s (id INT)")
        ids, acknowledged = itertools.count(), []
        for _ in range(5):
            with node.connect() as session, self.assertRaises(psycopg.OperationalError):
                threading.Timer(0.2, node.process.terminate).start()
                for value in itertools.islice(ids, 1_000_000):
                    session.execute("INSERT INTO s VALUES (%s)", [value], prepare=True)
                    acknowledged.append((value,))
            self.assertEqual(node.process.wait(60), 0)
            node.start()
            self.assert_rows(node.sql("SELECT id FROM s ORDER BY id"), acknowledged)
