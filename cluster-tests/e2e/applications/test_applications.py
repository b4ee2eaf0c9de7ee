"""Each application runs on three nodes, loses its leader midway, and must equal brute force."""

import itertools
import re
import threading
import unittest
from concurrent.futures import Future, ThreadPoolExecutor
from unittest import mock

from federation.servers import once_available, until

from . import brute_force
from .deployment import Deployment, play, rounds

ROUNDS = 13
#: The applications whose sources follow PostgreSQL or the object store with a delay.
WITH_SOURCES = {"retail", "cost"}


class Applications(unittest.TestCase):
    maxDiff = 4000

    def deploy(self, name, *flags):
        self.name, self.played = name, list(itertools.islice(rounds(name), ROUNDS))
        self.cluster = self.enterContext(Deployment([name], "--memory-bytes=512MB", *flags))
        self.application = self.cluster.install(name)
        self.threads = ThreadPoolExecutor()
        self.addCleanup(self.threads.shutdown, wait=False)

    def play_with_a_kill(self):
        """Kills the leader while the middle third is being written. It returns for the last."""
        first, middle, last = self.played[:4], self.played[4:9], self.played[9:]
        for actions in first:
            play(self.application, actions)
        leader, writing = self.cluster.leader(), threading.Event()

        def write():
            for actions in middle:
                play(self.application, actions)
                writing.set()

        written = self.threads.submit(write)
        until(lambda: written.done() or writing.wait(1))
        leader.kill()
        written.result()
        self.application.page()
        leader.start()
        for actions in last:
            play(self.application, actions)
        # Reads go to the node that was killed.
        self.application.db = self.enterContext(self.cluster.client(leader))

    def check(self, *choices):
        """Compares the pages for these choices, and checks the views that they read."""
        expected = getattr(brute_force, self.name)(self.played)
        db = self.application.db
        with mock.patch.object(db, "query", wraps=db.query) as query:
            for choice in choices:
                wanted = expected(*choice)
                if self.name in WITH_SOURCES:
                    until(lambda c=choice, w=wanted: self.assertEqual(self.application.page(*c), w))
                else:
                    self.assertEqual(self.application.page(*choice), wanted)
        empty = {title for title in wanted if not any(expected(*it)[title] for it in choices)}
        self.assertEqual(empty, set())

        statements = " ".join(call.args[0] for call in query.call_args_list)
        read = set(re.findall(rf"\b{self.name}\.\w+", statements))
        self.assertTrue(read)
        self.assertLessEqual(read, set(self.cluster.views(self.name)))
        for view in self.cluster.views(self.name):
            # The view has stored rows, or is a fold whose reads only name its columns.
            operators = db.query(f"EXPLAIN VIEW {view}").rows()
            if not any(row["operator"].startswith("result by") for row in operators):
                for row in (row for row in operators if row["how"] != "incremental"):
                    self.assertRegex(row["operator"], "^Projection", operators)
            self.assertEqual(self.cluster.audit(view), {"equal"}, view)

    def test_retail(self):
        self.deploy("retail")
        self.play_with_a_kill()
        self.check(*[[str(product)] for product in range(40)])

    def test_fitness(self):
        self.deploy("fitness")
        self.play_with_a_kill()
        # Deleting the record promotes the second.
        first, second = self.application.page()["All time"][:2]
        efforts = brute_force.rows_of(self.played, "upload")
        [record] = [it["effort_id"] for it in efforts if it["elapsed_s"] == first["best_s"]]
        self.played.append({"delete_efforts": [{"effort_id": record}]})
        play(self.application, self.played[-1])
        self.assertEqual(self.application.page()["All time"][0], second | {"place": 1})
        choices = [
            [first["athlete_id"], 1, 2024, 0, 399],
            [7, 0, 2023, 390, 12],
            [150, 2, 2022, 19, 380],
            [42, 5, 2024, 205, 214],
        ]
        self.check(*[list(map(str, choice)) for choice in choices])

    def test_logs(self):
        self.deploy("logs", "--segment-age=1s")
        db = self.cluster.db
        for stream in ["logs.access", "logs.syslog", "otel_logs"]:
            db.query(f"ALTER STREAM {stream} SET (local_retention = '1 second')")
        self.play_with_a_kill()

        tiered = """SELECT sum(events) AS events FROM system.segments
            WHERE stream = 'logs.access' AND tiered_file IS NOT NULL"""
        lines = len(brute_force.rows_of(self.played, "ship_access"))
        until(lambda: self.assertEqual(db.query(tiered).rows(), [{"events": lines - ROUNDS}]))
        self.check(["web"], ["sshd"], ["checkout"])
        unparsed = db.query("SELECT count(*) AS lines FROM logs.unparsed").rows()
        self.assertEqual(unparsed, [{"lines": ROUNDS}])

        def standing():
            """Returns the alerts that the webhook has raised and not cleared."""
            told = db.query("SELECT * FROM logs.notifications ORDER BY received_at").rows()
            last = {(row["service"], row["minute"]): row["change"] for row in told}
            return {key for key, change in last.items() if change == "upsert"}

        expected = brute_force.logs(self.played)("web")["Alerts"]
        self.assertEqual({it["service"] for it in expected}, {"web", "checkout"})
        expected = {(it["service"], it["minute"]) for it in expected}
        until(lambda: self.assertEqual(standing(), expected))

    def test_bus(self):
        self.deploy("bus")
        patterns = {"builds": "org.example.*.build.#", "it's": "org.example.prod_eu.*.done"}
        received, consumers, ending = {name: [] for name in patterns}, {}, threading.Event()

        def listen(name):
            """Goes down again and again, and comes back as a new consumer of the same name."""
            while not ending.is_set():
                with self.application.listen(name, patterns[name]) as consumer:
                    consumers[name] = consumer
                    events = next((it for it in consumer if len(it.table)), None)
                    if events is not None:
                        received[name] += [row["message_id"] for row in events.rows()]
                        consumer.commit(events)

        def stop():
            ending.set()
            for consumer in list(consumers.values()):
                consumer.close()
            return all(it.done() for it in listening)

        listening = [self.threads.submit(listen, "builds")]
        self.addCleanup(until, stop)
        self.play_with_a_kill()
        # This consumer was down all the time.
        listening.append(self.threads.submit(listen, "it's"))
        self.check(["api"], ["search"], ["billing"])
        for ended in filter(Future.done, listening):
            ended.result()
        for name, pattern in patterns.items():
            expected = brute_force.matching(self.played, pattern)
            self.assertTrue(expected)
            until(lambda name=name, ids=expected: self.assertEqual(sorted(received[name]), ids))
        until(stop)
        self.assertEqual([it.exception() for it in listening], [None, None])

    def test_cost(self):
        self.deploy("cost")
        self.play_with_a_kill()
        choices = [[team, "gpu-hour", "-20"] for team in ["search", "learning", "untagged"]]
        self.check(*choices, ["it's; --", "vm-hour", "35"])
        # A price that is corrected in PostgreSQL re-rates the past, and changes the ranking.
        before = self.application.page()["Cost by team"]
        prices = brute_force.rows_of(self.played, "set_prices")
        wrong = [it | {"unit_price": it["unit_price"] / 100} for it in prices if "gpu" in it["sku"]]
        self.played.append({"set_prices": wrong})
        play(self.application, self.played[-1])
        self.check(choices[0])
        self.assertNotEqual(self.application.page()["Cost by team"][0]["team"], before[0]["team"])

        # A team sees only its own rows.
        self.cluster.db.script("CREATE ROLE search; GRANT teams TO search")
        with self.cluster.nodes[0].connect() as session:
            until(lambda: session.execute("SET ROLE search"))
            for view in ["rated", "by_team", "against_bill", "trend"]:
                teams = f"SELECT DISTINCT team FROM cost.{view}"
                rows = once_available(lambda sql=teams: session.execute(sql).fetchall())
                self.assertEqual(rows, [("search",)])
