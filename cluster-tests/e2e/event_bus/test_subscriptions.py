"""SUBSCRIBE TO a stream over the PostgreSQL protocol, server-sent events and the shell."""

import itertools
import json
import os
import random
import select
import subprocess
import threading
import time
import urllib.request
from urllib.parse import urlencode

import psycopg
from federation.servers import Node, until

from .case import Case

OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def series(stream, first, last):
    return f"INSERT INTO {stream} SELECT * FROM generate_series({first}, {last})"


class Subscriptions(Case):
    def rows(self, node, statement, notices=None, **login):
        """Returns the rows of a subscription over the PostgreSQL protocol."""
        session = node.connect(**login)
        self.addCleanup(session.close)
        if notices is not None:
            session.add_notice_handler(lambda notice: notices.append(notice.message_primary))
        rows = session.cursor().stream(statement)
        self.addCleanup(rows.close)
        return rows

    def first(self, node, statement, count=1, **options):
        return [row[0] for row in itertools.islice(self.rows(node, statement, **options), count)]

    def events(self, node, stream, headers=None, **query):
        """Yields the name, the id and the data of server-sent events."""
        url = f"http://{node.http}/v1/streams/{stream}/events?{urlencode(query)}"
        request, fields = urllib.request.Request(url, headers=headers or {}), {}
        for line in self.enterContext(OPENER.open(request, timeout=60)):
            name, _, value = line.decode().strip().partition(": ")
            fields[name] = value
            if not name and "data" in fields:
                yield fields["event"], fields.get("id"), json.loads(fields.pop("data"))

    def shell(self, node, statement):
        words = [os.environ["ALLUVIUM_BIN"], "sql", "--format=ndjson", "-c", statement]
        return self.spawn(words, env={"ALLUVIUM_ADDR": node.client}, stderr=subprocess.PIPE)

    def test_a_name_follows_the_search_path(self):
        node = self.enterContext(Node())
        node.sql("CREATE SCHEMA shop")
        for number, name in enumerate(["public.s", "shop.s", "shop.own", "public.other"]):
            node.sql(f"CREATE STREAM {name} (n BIGINT); {series(name, number, number)}")
        node.sql("CREATE MATERIALIZED VIEW shop.v AS SELECT sum(n) + 10 AS n FROM shop.s")
        path = "-c search_path=shop"
        for name, number in [("s", 1), ("public.s", 0), ("own", 2), ("other", 3)]:
            found = self.first(node, f"SUBSCRIBE TO {name} FROM START", options=path)
            self.assertEqual(found, [number], name)
        self.assertIn(11, next(self.rows(node, "SUBSCRIBE TO v FROM SNAPSHOT", options=path)))

    def test_every_starting_point_leads_into_live_events(self):
        node = self.enterContext(Node())
        node.sql(f"CREATE STREAM s (n BIGINT); {series('s', 0, 4)}")
        [(between,)] = node.sql("SELECT now()::text")
        node.sql(series("s", 5, 9))
        rows = self.rows(node, "SUBSCRIBE TO s WHERE n % 4 = 1 FROM START")
        history = list(itertools.islice(rows, 3))
        self.assertEqual([row[:3] for row in history], [(1, 0, 1), (5, 0, 5), (9, 0, 9)])
        live = self.events(node, "s")
        self.assertEqual([next(live)[0], next(live)[2]["rows"]], ["columns", []])
        node.sql(series("s", 10, 13))
        self.assertEqual(next(rows)[0], 13)
        self.assertEqual(next(live)[2]["rows"][0]["n"], 10)
        frontier = history[-1][-1]
        for start, n in [(f"TIME '{between}'", 5), (f"FRONTIER '{frontier}'", 10), ("s=0:2", 2)]:
            self.assertEqual(self.first(node, f"SUBSCRIBE TO s FROM {start}"), [n])
            shell = self.shell(node, f"SUBSCRIBE TO s FROM {start}")
            self.assertEqual(json.loads(shell.stdout.readline())["n"], n)
        resumed = self.events(node, "s", {"Last-Event-ID": frontier}, **{"from": "start"})
        self.assertEqual(list(itertools.islice(resumed, 3))[-1][2]["rows"][0]["n"], 10)
        node.sql("DELETE FROM s WHERE n = 1")
        self.assertEqual(self.first(node, "SUBSCRIBE TO s FROM START", 2), [0, 2])

        node.sql("CREATE MATERIALIZED VIEW v AS SELECT count(*) FROM s")
        for clauses, reason in [
            ("s FROM s=0:99", "ends at 14"),
            ("s FROM s=7:0", "no partition 7"),
            ("s FROM TIME 'soon'", "soon"),
            ("s WHERE m = 1", '"m"'),
            ("v AS CONSUMER c", "not a stream"),
            ("s WHERE 1 / (n - 5) = 9 FROM START", "condition fails"),
        ]:
            self.assertIn(reason, node.error(f"SUBSCRIBE TO {clauses}"))
        node.sql("DROP MATERIALIZED VIEW v; DROP STREAM s; CREATE STREAM s (n BIGINT)")
        self.assertRaisesRegex(psycopg.Error, "was dropped", next, rows)
        self.assertIn("an earlier", node.error(f"SUBSCRIBE TO s FROM '{frontier}'"))

    def test_a_consumer_keeps_its_position_and_is_told_what_it_missed(self):
        node = self.enterContext(Node("--segment-age=1s"))
        node.sql(f"CREATE STREAM s (n BIGINT); {series('s', 0, 4)}")
        self.assertEqual(len(list(itertools.islice(self.events(node, "s", consumer="c"), 2))), 2)
        node.sql(series("s", 5, 9))
        node.kill()
        node.start()
        position = "SELECT next_offset, lag_events, missed_events FROM system.consumers"
        self.assertEqual(node.sql(position), [(5, 5, 0)])
        self.assertEqual(self.first(node, "SUBSCRIBE TO s FROM START AS CONSUMER c"), [5])
        with node.connect() as session:
            session.execute("ADVANCE CONSUMER c TO %s", ["s=0:7"])
        self.assertIn("frontier", node.error("ADVANCE CONSUMER c TO NULL"))
        self.assertIn("ends at 10", node.error("ADVANCE CONSUMER c TO 's=0:11'"))

        node.sql("ALTER STREAM s SET (retention = '1 second')")
        self.becomes(node, position, [(7, 0, 3)])
        node.sql(f"ALTER STREAM s SET (retention = 'forever'); {series('s', 10, 10)}")
        notices = []
        self.assertEqual(self.first(node, "SUBSCRIBE TO s AS CONSUMER c", notices=notices), [10])
        self.assertIn("3 unread events of partition 0: offsets 7 to 9", notices[0])
        missed = list(itertools.islice(self.events(node, "s", consumer="c"), 2))[1]
        self.assertEqual(missed, ("missed", None, {"partition": 0, "first": 7, "end": 10}))
        self.assertIn(
            b"3 unread", self.shell(node, "SUBSCRIBE TO s AS CONSUMER c").stderr.readline()
        )
        self.becomes(node, position, [(11, 0, 0)])
        node.sql("DROP CONSUMER c")
        self.assertIn("no consumer", node.error("DROP CONSUMER c"))

    def test_grants_and_policies_apply_and_consumers_belong_to_their_role(self):
        files, admin = self.directory(), {"user": "admin", "password": "a long password"}
        (files / "admin").write_text(admin["password"])
        flags = ["--auth=required", f"--admin-password-file={files}/admin"]
        node, ann = self.enterContext(Node(*flags, **admin)), {"user": "ann"}
        node.sql(f"""CREATE STREAM s (n BIGINT); {series("s", 0, 9)};
            CREATE USER ann PASSWORD 'a long password'; ADVANCE CONSUMER c TO 's=0:9'""")
        for statement in ["SUBSCRIBE TO s", "ADVANCE CONSUMER c TO 's=0:1'"]:
            self.assertIn("permission denied", node.error(statement, **ann))
        node.sql("GRANT SELECT ON s TO ann; CREATE POLICY p ON s TO ann USING (n % 4 = 3)")
        rows = self.rows(node, "SUBSCRIBE TO s FROM START AS CONSUMER c", **ann)
        self.assertEqual([next(rows)[0], next(rows)[0]], [3, 7])
        listed = "SELECT owner, next_offset FROM system.consumers ORDER BY 1"
        self.assertEqual(node.sql(listed, **ann), [("ann", 0)])
        self.assertEqual(node.sql(listed), [("admin", 9), ("ann", 0)])
        self.assertIn("permission denied", node.error("TABLE sys_consumer_offsets", **ann))
        node.sql("REVOKE SELECT ON s FROM ann")
        self.assertRaisesRegex(psycopg.Error, "permission denied", next, rows)

    def test_a_subscriber_that_is_killed_100_times_sees_exactly_the_log(self):
        nodes, choice = self.three_nodes("--segment-bytes=65536"), random.Random(1)
        # Each node lacks some of the partitions.
        nodes[0].sql("""CREATE STREAM s (n BIGINT) PARTITION BY (n)
            WITH (partitions = 3, replicas = 2); ADVANCE CONSUMER c TO 's=0:0,1:0,2:0'""")
        firsts = itertools.count(0, 20)

        def append():
            first = next(firsts)
            nodes[0].sql(series("s", first, first + 19))
            time.sleep(0.02)

        def lines(statement):
            """Returns the events that a shell prints whole before it is killed."""
            shell = self.shell(choice.choice(nodes), statement)
            select.select([shell.stdout], [], [], 2)
            threading.Timer(choice.uniform(0, 0.05) if is_appending else 1, shell.kill).start()
            rows = map(json.loads, shell.communicate()[0].split(b"\n")[:-1])
            return [(row["_partition"], row["_offset"], row["n"]) for row in rows]

        exact, named, reached = [], set(), {0: 0}

        def resume():
            frontier = ",".join(f"{partition}:{offset}" for partition, offset in reached.items())
            for event in lines(f"SUBSCRIBE TO s FROM s={frontier}"):
                exact.append(event)
                reached[event[0]] = event[1] + 1
            named.update(lines("SUBSCRIBE TO s AS CONSUMER c"))

        stop, is_appending = self.background(append), True
        for _ in range(100):
            resume()
        stop()
        is_appending = False
        log = nodes[0].sql("SELECT _partition, _offset, n FROM s ORDER BY 1, 2")
        until(lambda: resume() or len(log) <= min(len(exact), len(named)))
        self.assertTrue(sorted(exact, key=lambda event: event[0]) == log, (len(exact), len(log)))
        self.assertTrue(named == set(log))
