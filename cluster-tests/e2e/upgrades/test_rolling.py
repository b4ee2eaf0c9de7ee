"""Three nodes are upgraded in turn, each once `/readyz` of the last has succeeded."""

import signal
import socket
import time
import unittest
from functools import partial

import psycopg
from clients.reference_server import free_port
from federation.servers import Node, Postgres, allow, until, until_redundant
from transactions.cluster import started

from . import stuck
from .application import Application
from .release import HOLD, OLD_BINARY, released_node, stop_for_upgrade, until_upgraded

BACKLOG_ROWS = 20_000
BACKLOG_SCHEMA = """
CREATE TABLE items (id BIGINT PRIMARY KEY, name TEXT) WITH (partitions = 1);
CREATE MATERIALIZED VIEW names AS SELECT name, count(*) AS n FROM items GROUP BY name;
SELECT count(*) FROM names
"""


class Rolling(unittest.TestCase):
    def test_no_request_of_an_application_fails(self):
        shop = self.enterContext(Postgres())
        brokers = [f"127.0.0.1:{free_port()}" for _ in range(3)]
        nodes = [released_node(allow(shop), f"--kafka-listen={broker}") for broker in brokers]
        self.enterContext(started(nodes))
        application = Application([f"127.0.0.1:{node.port}" for node in nodes], brokers, shop)
        application.create()

        with application.running():
            for node in nodes:
                application.await_progress()
                until_redundant(nodes)
                stop_for_upgrade(node)
                node.start()
                until(partial(node.get, "/readyz"))
            until_upgraded(nodes)
            application.await_progress()

    def test_a_node_is_ready_only_once_its_tables_and_views_have_healed_and_caught_up(self):
        nodes = [released_node(*stuck.FLAGS) for _ in range(3)]
        self.enterContext(started(nodes))
        nodes[0].sql(BACKLOG_SCHEMA)
        stuck.create(nodes[0])
        for node in nodes:
            if OLD_BINARY:
                stuck.assert_stuck(node)
            else:
                # `/readyz` does not wait for the first backfill of a view.
                states = "SELECT DISTINCT state FROM system.views"
                until(lambda node=node, states=states: node.sql(states) == [("serving",)])

        for number, node in enumerate(nodes):
            until_redundant(nodes)
            stop_for_upgrade(node)
            end = (number + 1) * BACKLOG_ROWS
            ids = f"generate_series({end - BACKLOG_ROWS + 1}, {end}) g (i)"
            nodes[number - 1].sql(f"INSERT INTO items SELECT i, md5(i::TEXT) FROM {ids}")
            node.start()
            until(partial(node.get, "/readyz"))

            # Unlike a read of a view, this table does not wait for the node's own copies.
            copies = "SELECT view, state, next_offset, lag_events FROM system.views"
            found = node.sql(copies)
            self.assertIn(("names", "serving", end, 0), found)
            self.assertEqual({(state, lag) for _, state, _, lag in found}, {("serving", 0)}, found)
            for query, rows in stuck.RESULTS.items():
                self.assertEqual(node.sql(query), rows, query)
        until_upgraded(nodes)

    def test_a_stopping_node_finishes_the_running_statements(self):
        node = self.enterContext(Node())
        node.sql("CREATE STREAM numbers (n INT)")
        address = f"postgresql://127.0.0.1:{node.port}"
        busy, idle = (self.enterContext(psycopg.connect(address, autocommit=True)) for _ in "12")
        self.enterContext(socket.create_connection(("127.0.0.1", node.port)))

        with busy.cursor().copy("COPY numbers FROM STDIN") as copy:
            node.process.send_signal(signal.SIGTERM)
            with self.assertRaises(psycopg.OperationalError):
                for _ in range(3000):
                    idle.execute("SELECT 1")
                    time.sleep(0.01)
            # A node that did not wait would have stopped its partitions by then.
            time.sleep(0.5)
            copy.write_row([1])
        self.assertEqual(node.process.wait(), 0)
        self.assertNotIn("aborting requests", (node.folder / "output").read_text())
        node.start()
        self.assertEqual(node.sql("SELECT n FROM numbers"), [(1,)])

    def test_a_new_view_has_a_warning_until_the_version_has_risen(self):
        node = self.enterContext(Node(HOLD))
        create = "CREATE OR REPLACE VIEW v AS SELECT 1 AS n ORDER BY n FETCH FIRST 1 ROW WITH TIES"
        self.assertIn('the older release cannot serve view "v"', node.noticed(create)[1])
        stop_for_upgrade(node)
        node.start()
        until_upgraded([node])
        self.assertEqual(node.noticed(create)[1], "")
