"""Webhook sinks sign their requests, lose nothing, and repeat a request only under its id."""

import base64
import hashlib
import hmac
import shutil
import time
from contextlib import suppress

import pyarrow.parquet

from .case import Case
from .receiver import Receiver
from .servers import Node, allow, until

KEYS = [b"a key that the test has made up", b"the key that is to take its place"]
SECRETS = ["whsec_" + base64.b64encode(key).decode() for key in KEYS]
LEDGERS = "SELECT name FROM system.streams WHERE name LIKE 'alluvium_sink_%'"


def signature(key, request):
    signed = f"{request.id}.{request.headers['webhook-timestamp']}.".encode() + request.body
    return "v1," + base64.b64encode(hmac.digest(key, signed, hashlib.sha256)).decode()


def is_on_disk(node, text):
    """Returns true if a file has the text. Parquet files are compressed, so they are decoded."""
    for path in node.folder.glob("data/**/*"):
        with suppress(FileNotFoundError, IsADirectoryError):
            content = path.read_bytes()
            if content.startswith(b"PAR1") and content.endswith(b"PAR1"):
                rows = pyarrow.parquet.ParquetFile(pyarrow.BufferReader(content)).read()
                content = str(rows.to_pydict()).encode()
            if text.encode() in content:
                return True
    return False


class Webhooks(Case):
    def setUp(self):
        self.receiver = self.enterContext(Receiver())
        self.node = self.enterContext(Node(allow(self.receiver), "--segment-age=1s"))
        self.node.sql(f"""CREATE SECRET pager AS '{SECRETS[0]}';
            CREATE SERVER pager FOREIGN DATA WRAPPER http
                OPTIONS (url '{self.receiver.url}/hooks', signing_secret SECRET pager);
            CREATE STREAM events (n BIGINT, note TEXT) WITH (partitions = 1)""")

    def sink(self, name, relation, options=""):
        url = f"{self.receiver.url}/hooks/{name}?token=hidden"
        return f"CREATE SINK {name} FROM {relation} INTO '{url}' {options}"

    def add(self, first, last):
        self.node.sql(f"INSERT INTO events (n) SELECT * FROM generate_series({first}, {last})")

    def pause(self):
        """Pauses the sink `alerts`. The restart ends its task, which outlasts `PAUSE` a little."""
        self.node.sql("PAUSE SINK alerts")
        self.node.kill()
        self.node.start()

    def await_numbers(self, expected):
        def numbers():
            return [event.get("n") for event in self.receiver.items("alerts")]

        until(lambda: self.assertEqual(numbers(), list(expected)))

    def await_changes(self, sink, expected):
        def changes():
            return [(item["change"], *item["row"].values()) for item in self.receiver.items(sink)]

        until(lambda: self.assertEqual(changes(), expected))

    def test_events_arrive_signed_in_bounded_batches(self):
        self.add(0, 4)
        self.node.sql(self.sink("alerts", "events", "WITH (batch_rows = 3)"))
        self.await_numbers(range(5))
        self.assertEqual(max(len(it["data"]) for it in self.receiver.messages("alerts")), 3)
        first, message = self.receiver.requests[0], self.receiver.messages("alerts")[0]
        self.assertEqual((message["type"], message["from"]), ("events", "events"))
        self.assertEqual(first.path, "/hooks/alerts?token=hidden")
        self.assertEqual(first.headers["content-type"], "application/json")
        self.assertEqual(first.headers["idempotency-key"], first.id)
        self.assertEqual(first.headers["webhook-signature"], signature(KEYS[0], first))
        self.assertAlmostEqual(int(first.headers["webhook-timestamp"]), time.time(), delta=300)

        self.pause()
        self.node.sql(f"ALTER SECRET pager AS '{' '.join(SECRETS)}'")
        self.node.sql("""INSERT INTO events VALUES
            (5, repeat('x', 200000)), (6, repeat('x', 200000))""")
        self.node.sql("RESUME SINK alerts")
        self.await_numbers(range(7))
        last = self.receiver.requests[-1]
        self.assertLess(len(last.body), 300_000)
        both = " ".join(signature(key, last) for key in KEYS)
        self.assertEqual(last.headers["webhook-signature"], both)

        self.assertEqual(len(self.node.sql(LEDGERS)), 1)
        self.node.sql("DROP SINK alerts")
        self.assertEqual(self.node.sql(LEDGERS), [])

    def test_a_refused_request_is_shown_and_keeps_its_id_through_a_kill(self):
        requests = self.receiver.requests
        self.receiver.response = (429, {"Retry-After": "2"})
        self.add(0, 1)
        self.node.sql(self.sink("alerts", "events"))
        self.fails_with(self.node, "sink", "alerts", "429 Too Many Requests; raise")
        self.receiver.response = (307, {"Location": f"{self.receiver.url}/elsewhere"})
        self.fails_with(self.node, "sink", "alerts", "redirects are not followed")
        self.assertLessEqual(2, requests[1].received_at - requests[0].received_at)
        self.assertEqual({request.path for request in requests}, {"/hooks/alerts?token=hidden"})
        shown = str(self.node.sql("TABLE system.sinks") + self.node.sql("TABLE system.servers"))
        for hidden in ["token=hidden", SECRETS[0]]:
            self.assertNotIn(hidden, shown + self.node.output())

        # The later events must not join the open request.
        self.add(2, 3)
        self.node.kill()
        self.receiver.response = (200, {})
        self.node.start()
        self.await_numbers(range(4))
        accepted = next(request for request in requests if request.status == 200)
        self.assertEqual((accepted.id, accepted.body), (requests[0].id, requests[0].body))
        until(lambda: self.node.status("sink", "alerts")[0] == "running")

    def test_a_restart_sends_only_what_has_changed_meanwhile(self):
        node = self.node
        node.sql("CREATE TABLE hosts (name TEXT PRIMARY KEY, heat INT)")
        node.sql("INSERT INTO hosts VALUES ('a', 90), ('b', 90), ('c', 10)")
        node.sql("INSERT INTO events VALUES (1, 'a'), (1, 'a'), (1, 'b')")
        node.sql("""CREATE MATERIALIZED VIEW busy AS
            SELECT note, count(*) AS n FROM events GROUP BY 1 HAVING count(*) > 1""")
        node.sql("CREATE MATERIALIZED VIEW hot AS SELECT heat FROM hosts WHERE heat > 80")
        told = {
            "hosts": [("upsert", "a", 90), ("upsert", "b", 90), ("upsert", "c", 10)],
            "busy": [("upsert", "a", 2)],
            "hot": [("upsert", 90), ("upsert", 90)],
        }
        for name, changes in told.items():
            node.sql(self.sink(name, name))
            self.await_changes(name, changes)
            node.sql(f"PAUSE SINK {name}")
        node.kill()
        node.start()
        node.sql("DELETE FROM hosts WHERE name = 'b'; UPDATE hosts SET heat = 95 WHERE name = 'c'")
        node.sql("INSERT INTO events VALUES (1, 'b')")
        told["hosts"] += [("remove", "b", 90), ("upsert", "c", 95)]
        told["busy"] += [("upsert", "b", 2)]
        told["hot"] += [("remove", 90), ("upsert", 95)]
        for name, changes in told.items():
            node.sql(f"RESUME SINK {name}")
            self.await_changes(name, changes)

        # An alert that fires again has the same body as before, and must not pass for a repeat.
        for heat, change in [(10, "remove"), (95, "upsert"), (10, "remove")]:
            node.sql(f"UPDATE hosts SET heat = {heat} WHERE name = 'c'")
            told["hot"].append((change, 95))
            self.await_changes("hot", told["hot"])

    def test_events_that_retention_deletes_are_reported(self):
        self.add(0, 1)
        self.node.sql(self.sink("alerts", "events"))
        self.await_numbers(range(2))
        self.pause()
        self.add(2, 4)
        self.node.sql("ALTER STREAM events SET (retention = '1 second')")
        start = "SELECT start_offset FROM system.partitions WHERE stream = 'events'"
        until(lambda: self.node.sql(start) == [(5,)])
        self.node.sql("RESUME SINK alerts")
        until(lambda: self.receiver.messages("alerts")[-1]["type"] == "missed")
        missed = {"partition": 0, "first_offset": 2, "count": 3}
        self.assertEqual(self.receiver.items("alerts")[2:], [missed])
        until(lambda: self.assertIn("3 unread events", self.node.status("sink", "alerts")[1]))

    def test_a_restore_whose_ledger_is_ahead_of_the_stream_skips_no_new_event(self):
        self.add(0, 2)
        self.node.sql(self.sink("alerts", "events"))
        self.await_numbers(range(3))
        self.node.sql("PAUSE SINK alerts")
        [(ledger,)] = self.node.sql(LEDGERS)
        ahead = f"""UPDATE {ledger} SET state = replace(state, '"next":3', '"next":6')
            WHERE name = 'partition 0' RETURNING state"""
        self.assertIn('"next":6', self.node.sql(ahead)[0][0])
        self.node.run("backup", "create", "backups")
        self.node.kill()
        shutil.rmtree(self.node.folder / "data")
        self.node.run("backup", "restore", "backups", "--data-dir=data", online=False)
        self.node.start()
        self.add(3, 9)
        self.node.sql("RESUME SINK alerts")
        self.await_numbers(range(10))

    def test_an_erased_value_leaves_the_files_of_the_ledgers(self):
        node, secret = self.node, "Ann-Quixley-7Zw"
        node.sql(f"INSERT INTO events VALUES (1, '{secret}'), (2, 'bob')")
        node.sql("CREATE MATERIALIZED VIEW big AS SELECT n, note FROM events WHERE n > 0")
        node.sql(self.sink("alerts", "events"))
        node.sql(self.sink("big", "big"))
        told = [("upsert", 1, secret), ("upsert", 2, "bob")]
        self.await_numbers([1, 2])
        self.await_changes("big", told)
        until(lambda: is_on_disk(node, secret))
        node.sql("DELETE FROM events WHERE n = 1")
        told.append(("remove", 1, secret))
        self.await_changes("big", told)

        # The documented bound follows from the history. A shorter one spares the test that wait.
        for (ledger,) in node.sql(LEDGERS):
            [shown] = node.sql(f"SHOW CREATE TABLE {ledger}")
            self.assertIn("history = '30 seconds'", shown[-1])
            node.sql(f"ALTER TABLE {ledger} SET (history = '1 second')")
        until(lambda: not is_on_disk(node, secret))

        # The compacted ledgers still know what the endpoint has been told.
        node.kill()
        node.start()
        node.sql("INSERT INTO events VALUES (3, 'cy')")
        self.await_numbers([1, 2, 3])
        self.await_changes("big", [*told, ("upsert", 3, "cy")])

    def test_a_new_generation_of_the_view_is_no_error(self):
        node = self.node
        self.add(1, 4)
        node.sql("CREATE MATERIALIZED VIEW big AS SELECT n FROM events WHERE n > 0")
        node.sql("CREATE MATERIALIZED VIEW counts AS SELECT n, count(*) FROM events GROUP BY n")
        told = {
            "big": [("upsert", n) for n in range(1, 5)],
            "counts": [("upsert", n, 1) for n in range(1, 5)],
        }
        for name, changes in told.items():
            node.sql(self.sink(name, name))
            self.await_changes(name, changes)
        for n in range(1, 4):
            node.sql(f"DELETE FROM events WHERE n = {n}")
            told["big"].append(("remove", n))
            told["counts"].append(("remove", n, 1))
            for name, changes in told.items():
                self.await_changes(name, changes)

        # An error is never cleared, so none has been recorded if none shows in the end.
        until(lambda: node.sql("SELECT DISTINCT state FROM system.sinks") == [("running",)])
        self.assertEqual([node.status("sink", name)[1] for name in told], ["", ""])

    def test_only_the_owner_sees_the_path(self):
        admin = {"user": "admin", "password": "a long password"}
        password = self.directory() / "admin"
        password.write_text(admin["password"])
        flags = ["--auth=required", f"--admin-password-file={password}", allow(self.receiver)]
        node, ann = self.enterContext(Node(*flags, **admin)), {**admin, "user": "ann"}
        origin = self.receiver.url
        node.sql(f"""CREATE SERVER chat FOREIGN DATA WRAPPER http OPTIONS (url '{origin}');
            CREATE STREAM events (n BIGINT);
            CREATE SINK alerts FROM events INTO '{origin}/hidden?hidden';
            CREATE USER ann PASSWORD 'a long password'; GRANT OPERATE ON CLUSTER TO ann""")
        self.assertEqual(node.sql("SELECT remote FROM system.sinks"), [(f"{origin}/hidden",)])
        self.assertEqual(node.sql("SELECT remote FROM system.sinks", **ann), [(origin,)])
        node.sql(f"ALTER SERVER chat OPTIONS (SET url '{origin}/other')")
        self.fails_with(node, "sink", "alerts", "is not below the url")
        self.assertNotIn("hidden", str(node.sql("TABLE system.sinks", **ann)))

    def test_bad_sinks_are_refused(self):
        node, other = self.node, self.enterContext(Receiver())
        error = node.error(f"CREATE SINK a FROM events INTO '{other.url}/hidden?hidden'")
        self.assertIn("add it to --connect-allow", error)
        self.assertNotIn("/hidden", error)
        self.assertIn("1 to 10000", node.error(self.sink("a", "events", "WITH (batch_rows = 0)")))
        self.assertIn("no key", node.error(self.sink("a", "events", "WITH (key = 'n')")))
        error = node.error(self.sink("a", "events", "WITH (interval = '1s')"))
        self.assertIn("takes batch_rows and key", error)
        error = node.error("ALTER SERVER pager OPTIONS (SET signing_secret 'plain')")
        self.assertIn("CREATE SECRET", error)
        node.sql("ALTER SECRET pager AS 'whsec_c2hvcnQ='")
        self.assertIn("at least 24 bytes", node.error(self.sink("a", "events")))
        _, notices = node.noticed(f"CREATE SINK a FROM events INTO '{self.receiver.url}/open'")
        self.assertIn("not signed", notices)

        held = self.enterContext(Node(allow(self.receiver), "--hold-cluster-version=10"))
        held.sql("CREATE STREAM events (n BIGINT)")
        self.assertIn("requires cluster version 11", held.error(self.sink("a", "events")))
