"""Writes, lookups and subscriptions without SQL, under policies and with the privilege APPEND."""

import base64
import itertools
import json
import os
import subprocess
import time
import urllib.error
import urllib.request
from concurrent.futures import ThreadPoolExecutor

import adbc_driver_flightsql.dbapi as flight_sql
import alluvium_client
import psycopg
import pyarrow
from confluent_kafka import KafkaError
from event_bus.case import Broker, Case, produce

PASSWORD = "a long password"
OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}))
OWN = "coalesce(current_setting('app.tenant'), current_user)"


def row(key, tenant, **more):
    return {"id": key, "tenant": tenant, **more}


class Protocols(Case):
    @classmethod
    def setUpClass(cls):
        secret = cls.directory() / "password"
        secret.write_text(PASSWORD)
        flags = ["--auth=required", f"--admin-password-file={secret}"]
        cls.node = cls.enterClassContext(Broker(*flags, user="admin", password=PASSWORD))
        for user in ["ann", "feed"]:
            cls.node.sql(f"CREATE USER {user} PASSWORD '{PASSWORD}'")
        cls.numbers = itertools.count()

    def create(self, key="PRIMARY KEY", node=None):
        """Returns the name of a new table or stream, in which ann has row 1 and bob row 2."""
        name = f"t{next(self.numbers)}"
        (node or self.node).sql(f"""
            CREATE TABLE {name} (id BIGINT {key}, tenant TEXT, n BIGINT) WITH (partitions = 2);
            INSERT INTO {name} VALUES (1, 'ann', 0), (2, 'bob', 0);
            GRANT SELECT, INSERT ON {name} TO ann;
            CREATE POLICY own ON {name} TO ann USING (tenant = {OWN})""")
        return name

    def stored(self, name):
        return self.node.sql(f"SELECT id, tenant FROM {name} ORDER BY id")

    def open(self, user, route, body=None, **headers):
        login = base64.b64encode(f"{user}:{PASSWORD}".encode()).decode()
        headers = {name.replace("_", "-"): value for name, value in headers.items()}
        headers |= {"authorization": f"Basic {login}"}
        request = urllib.request.Request(f"http://{self.node.http}{route}", body, headers)
        return OPENER.open(request, timeout=60)

    def post(self, user, route, values, kind="application/x-ndjson", **headers):
        """Returns true if the request was accepted, and false if it was forbidden."""
        body = "\n".join(map(json.dumps, values)).encode()
        try:
            self.open(user, route, body, content_type=kind, **headers).close()
        except urllib.error.HTTPError as error:
            self.assertEqual(error.code, 403, error.read())
            return False
        return True

    def client(self, user):
        return alluvium_client.Client(self.node.client, user=user, password=PASSWORD)

    # Each way in returns true if the rows were accepted, and false if they were forbidden.

    def by_http(self, user, name, rows, **headers):
        return self.post(user, f"/v1/streams/{name}/events", rows, **headers)

    def by_upload(self, user, name, rows):
        return self.post(user, f"/v1/streams/{name}/load?format=json", rows)

    def by_copy(self, user, name, rows, **login):
        statement = f"COPY {name} ({', '.join(rows[0])}) FROM STDIN"
        try:
            with self.node.connect(user=user, **login) as it, it.cursor().copy(statement) as copy:
                for values in rows:
                    copy.write_row(list(values.values()))
        except psycopg.errors.InsufficientPrivilege:
            return False
        return True

    def by_grpc(self, user, name, rows):
        producer = f"p{next(self.numbers)}"
        try:
            with self.client(user) as client, client.producer(producer, name) as sink:
                sink.append_table(pyarrow.Table.from_pylist(rows))
        except alluvium_client.Error as error:
            self.assertEqual(error.code, "PERMISSION_DENIED", error.message)
            return False
        return True

    def by_flight(self, user, name, rows, **options):
        options |= {"username": user, "password": PASSWORD}
        address = f"grpc://{self.node.client}"
        try:
            with flight_sql.connect(address, options, autocommit=True) as it, it.cursor() as cursor:
                cursor.adbc_ingest(name, pyarrow.Table.from_pylist(rows), mode="append")
        except flight_sql.Error as error:
            self.assertEqual(error.status_code.name, "UNAUTHORIZED", error)
            return False
        return True

    def by_kafka(self, user, name, rows):
        login = {"security.protocol": "sasl_plaintext", "sasl.mechanism": "PLAIN"}
        login |= {"sasl.username": user, "sasl.password": PASSWORD, "enable.idempotence": False}
        [result] = produce(self.node.kafka, name, map(json.dumps, rows), **login)
        if isinstance(result, KafkaError):
            self.assertEqual(result.name(), "TOPIC_AUTHORIZATION_FAILED")
        return not isinstance(result, KafkaError)

    def ways(self):
        return [
            self.by_http,
            self.by_upload,
            self.by_copy,
            self.by_grpc,
            self.by_flight,
            self.by_kafka,
        ]

    def test_every_way_in_checks_new_rows_and_protects_hidden_ones(self):
        stream, table = self.create(key=""), self.create()
        self.node.sql(f"GRANT APPEND ON {table} TO feed")
        self.assertFalse(self.by_http("feed", table, [row(3, "cy")]))
        self.node.sql(f"CREATE POLICY loads ON {table} FOR INSERT TO feed WITH CHECK (true)")
        for key, send in enumerate(self.ways(), 10):
            with self.subTest(send.__name__):
                for user, name, values, is_allowed in [
                    ("ann", stream, row(key, "ann"), True),
                    ("ann", stream, row(key, "bob"), False),
                    ("ann", table, row(3, "bob"), False),
                    ("ann", table, row(1, "bob"), False),
                    ("ann", table, row(2, "ann"), False),
                    ("ann", table, {"id": 2, "_deleted": True}, False),
                    ("ann", table, row(3, "ann"), True),
                    ("ann", table, row(3, "ann", n=1), True),
                    ("ann", table, {"id": 3, "_deleted": True}, True),
                    ("feed", table, row(key, "cy"), True),
                    ("feed", table, row(key, "bob"), False),
                    ("feed", table, {"id": 1, "_deleted": True}, False),
                ]:
                    self.assertEqual(send(user, name, [values]), is_allowed, (user, name, values))
        first, keys = [(1, "ann"), (2, "bob")], range(10, 10 + len(self.ways()))
        self.assertEqual(self.stored(stream), first + [(key, "ann") for key in keys])
        self.assertEqual(self.stored(table), first + [(key, "cy") for key in keys])
        denials = f"SELECT count(*) > 0 FROM audit WHERE object = '{stream}' AND NOT allowed"
        self.becomes(self.node, denials, [(True,)])

    def test_a_denied_batch_adds_no_column(self) -> None:
        stream = self.create(key="")
        self.node.sql(f"ALTER STREAM {stream} SET (unknown_fields = 'add')")
        route = f"/v1/streams/{stream}/events"
        self.assertFalse(self.post("ann", route, [{**row(3, "bob"), "denied": 1}]))
        self.assertTrue(self.post("ann", route, [{**row(3, "ann"), "allowed": 1}]))
        columns = [column[0] for column in self.node.sql(f"DESCRIBE {stream}")]
        self.assertIn("allowed", columns)
        self.assertNotIn("denied", columns)

    def test_a_dry_run_is_denied_like_its_load(self) -> None:
        stream = self.create(key="")
        table = self.create()
        for route in ["events", "load"]:
            for name, values, is_allowed in [
                (stream, row(3, "ann"), True),
                (stream, row(3, "bob"), False),
                (table, row(3, "ann"), True),
                (table, row(3, "bob"), False),
                (table, row(2, "ann"), False),
                (table, row("a bad row", "ann"), True),
            ]:
                address = f"/v1/streams/{name}/{route}?format=json&dry_run=true"
                self.assertEqual(self.post("ann", address, [values]), is_allowed, (address, values))
                self.assertEqual(self.stored(name), [(1, "ann"), (2, "bob")])

        # The CLI reads the rows by itself, and says what it leaves out.
        files = self.directory()
        (files / "password").write_text(PASSWORD)
        (files / "rows.ndjson").write_text(json.dumps(row(3, "bob")))
        login = {"ALLUVIUM_USER": "ann", "ALLUVIUM_PASSWORD_FILE": files / "password"}
        login["ALLUVIUM_ADDR"] = self.node.client
        words = [os.environ["ALLUVIUM_BIN"], "ingest", "--dry-run", table, files / "rows.ndjson"]
        done = subprocess.run(words, env=login, capture_output=True, text=True, timeout=60)
        self.assertIn("row policies are not checked", done.stderr)

    def test_prepared_inserts_and_telemetry_are_checked(self):
        stream = self.create(key="")
        with self.node.connect(user="ann") as session:
            insert = f"INSERT INTO {stream} VALUES (%s, %s, 0)"
            for key in (2**40, 2**41):
                session.execute(insert, [key, "ann"], prepare=True)
            with self.assertRaises(psycopg.errors.InsufficientPrivilege):
                session.execute(insert, [2**42, "bob"], prepare=True)

        def export(user, text):
            records = [{"timeUnixNano": str(time.time_ns()), "body": {"stringValue": text}}]
            logs = {"resourceLogs": [{"scopeLogs": [{"logRecords": records}]}]}
            return self.post(user, "/v1/logs", [logs], "application/json")

        self.assertTrue(export("admin", "first"))
        self.node.sql("""GRANT APPEND ON otel_logs TO ann, feed;
            CREATE POLICY own ON otel_logs FOR INSERT TO ann WITH CHECK (body = current_user)""")
        sent = [export("ann", "ann"), export("ann", "bob"), export("feed", "feed")]
        self.assertEqual(sent, [True, False, False])

    def test_a_header_or_a_session_names_the_tenant(self):
        table, header = self.create(), "app.tenant=bob"
        flight = {"adbc.flight.sql.rpc.call_header.alluvium-setting": header}
        self.assertTrue(self.by_http("ann", table, [row(3, "bob")], alluvium_setting=header))
        self.assertTrue(self.by_flight("ann", table, [row(4, "bob")], **flight))
        self.assertTrue(self.by_copy("ann", table, [row(5, "bob")], options=f"-c {header}"))
        self.assertFalse(self.by_http("ann", table, [row(1, "bob")], alluvium_setting=header))
        query = f"SELECT count(*) AS n FROM {table}".encode()
        with self.open(
            "ann", "/v1/sql", query, alluvium_setting=header, content_type="text/plain"
        ) as answer:
            self.assertEqual(json.load(answer)["rows"], [{"n": 4}])
        with self.assertRaises(urllib.error.HTTPError) as refused:
            self.open("ann", "/v1/sql", query, alluvium_setting="role=admin")
        self.assertEqual(refused.exception.code, 400)

    def test_append_only_adds_rows_and_survives_a_resend(self):
        self.node.sql("""CREATE TABLE log (id BIGINT PRIMARY KEY, tenant TEXT)
                WITH (partitions = 2);
            GRANT SELECT, INSERT ON log TO feed; REVOKE UPDATE, DELETE ON log FROM feed""")
        self.node.sql(
            "INSERT INTO log VALUES (1, 'a'), (2, 'a') ON CONFLICT DO NOTHING", user="feed"
        )
        for statement in [
            "UPDATE log SET tenant = 'b'",
            "DELETE FROM log",
            "INSERT INTO log VALUES (1, 'b') ON CONFLICT (id) DO UPDATE SET tenant = 'b'",
        ]:
            self.assertIn("is not granted", self.node.error(statement, user="feed"))
        self.assertFalse(self.by_http("feed", "log", [row(3, "a"), row(3, "b")]))
        rows = [row(key, "a") for key in range(3, 9)]
        for sequence, is_allowed in [("0", True), ("0", True), ("1", False)]:
            stamp = {"alluvium_producer": "again", "alluvium_sequence": sequence}
            self.assertEqual(self.by_http("feed", "log", rows, **stamp), is_allowed)
        self.assertEqual(self.stored("log"), [(key, "a") for key in range(1, 9)])

    def test_a_checked_upsert_is_not_lost_to_another_writer(self):
        table = self.create()
        self.assertTrue(self.by_http("ann", table, [row(1, "ann", n=n) for n in (7, 8, 9)]))
        self.assertEqual(self.node.sql(f"SELECT n FROM {table} WHERE id = 1"), [(9,)])
        with self.node.connect() as other, self.node.connect() as reader:
            stop = self.background(lambda: other.execute(f"UPDATE {table} SET n = n WHERE id = 1"))
            for n in range(40):
                self.assertTrue(self.by_http("ann", table, [row(1, "ann", n=n)]))
                found = reader.execute(f"SELECT n FROM {table} WHERE id = 1").fetchall()
                self.assertEqual(found, [(n,)])
            stop()
        # Of two who race for a new key, one gets it, and the other cannot replace it.
        with ThreadPoolExecutor(2) as pool:
            for key in range(10, 25):

                def claim(tenant, key=key):
                    setting = f"app.tenant={tenant}"
                    return self.by_http("ann", table, [row(key, tenant)], alluvium_setting=setting)

                won = list(itertools.compress("xy", pool.map(claim, "xy")))
                self.assertEqual([it for id, it in self.stored(table) if id == key], won)

    def changes(self, statement):
        session = self.enterContext(self.node.connect(user="ann"))
        rows = session.cursor().stream(statement)
        self.addCleanup(rows.close)
        return (change[:-1] for change in rows)

    def test_lookups_and_subscriptions_show_only_allowed_rows(self):
        table, stream = self.create(), self.create(key="")
        sums = f"SELECT id, tenant, sum(n)::bigint AS n FROM {stream} GROUP BY id, tenant"
        members = "SELECT tenant FROM members WHERE member = current_user"
        self.node.sql(f"""CREATE MATERIALIZED VIEW fold AS {sums} HAVING sum(n) < 100;
            CREATE MATERIALIZED VIEW flow WITH (shards = 2) AS {sums};
            CREATE TABLE members (member TEXT PRIMARY KEY, tenant TEXT);
            INSERT INTO members VALUES ('ann', 'ann'); GRANT SELECT ON fold, flow, members TO ann;
            CREATE POLICY own ON fold USING (tenant = current_user);
            CREATE POLICY own ON flow USING (tenant IN ({members}))""")
        client = self.enterContext(self.client("ann"))
        for name in (table, "fold", "flow"):
            keys = [{"id": 1}, {"id": 2}] if name == table else [row(1, "ann"), row(2, "bob")]
            self.assertEqual(client.lookup(name, keys, limit=9).rows(), [row(1, "ann", n=0)])
        # The limit counts visible rows.
        self.node.sql(f"""INSERT INTO {table} VALUES (9, 'ann', 0);
            INSERT INTO {stream} VALUES (1, 'abe', 0); COMMIT; CREATE INDEX ON {table} (n, id)""")
        self.assertEqual(
            [it["id"] for it in client.lookup(table, {"n": 0}, limit=2).rows()], [1, 9]
        )
        self.assertEqual(client.lookup("fold", {"id": 1}, limit=1).rows(), [row(1, "ann", n=0)])

        # The condition would fail for another tenant. A removal must not name bob's group.
        condition = "WHERE (CASE WHEN tenant = 'ann' THEN '1' ELSE tenant END)::int = 1"
        fold, flow = (
            self.changes(f"SUBSCRIBE TO {it} {condition} FROM SNAPSHOT") for it in ("fold", "flow")
        )
        self.assertEqual([next(fold), next(flow)], [("upsert", 1, "ann", 0)] * 2)
        for values in ["2, 'bob', 5", "2, 'bob', 200", "1, 'ann', 200"]:
            self.node.sql(f"INSERT INTO {stream} VALUES ({values})")
        self.assertEqual(next(fold), ("remove", 1, "ann", None))
        self.assertEqual(
            [next(flow), next(flow)], [("remove", 1, "ann", 0), ("upsert", 1, "ann", 200)]
        )
        self.node.sql("CREATE POLICY more ON fold USING (tenant = 'bob')")
        self.assertRaises(psycopg.errors.InsufficientPrivilege, next, fold)

    def test_a_group_that_moves_out_of_sight_is_removed(self):
        stream = self.create(key="")
        self.node.sql(f"""INSERT INTO {stream} VALUES (2, 'bob', 50);
            COMMIT;
            CREATE MATERIALIZED VIEW small AS
                SELECT id, sum(n)::bigint AS n FROM {stream} GROUP BY id;
            GRANT SELECT ON small TO ann; CREATE POLICY p ON small USING (coalesce(n, 0) < 10)""")
        changes = self.changes("SUBSCRIBE TO small FROM SNAPSHOT")
        self.assertEqual(next(changes), ("upsert", 1, 0))
        for key in (2, 1):
            self.node.sql(f"INSERT INTO {stream} VALUES ({key}, 'ann', 50)")
        self.assertEqual(next(changes), ("remove", 1, None))
        # A subscription to a stream reads the session's settings too.
        session = self.enterContext(self.node.connect(user="ann", options="-c app.tenant=bob"))
        events = session.cursor().stream(f"SUBSCRIBE TO {stream} FROM START")
        self.addCleanup(events.close)
        self.assertEqual({next(events)[:3], next(events)[:3]}, {(2, "bob", 0), (2, "bob", 50)})

    def test_policies_from_before_the_upgrade_stop_no_loader(self):
        node = self.enterContext(Broker("--hold-cluster-version=10", user="anybody"))
        node.sql("CREATE ROLE ann; CREATE ROLE feed")
        table = self.create(node=node)
        node.sql(f"GRANT INSERT ON {table} TO feed")
        for statement in [
            f"GRANT APPEND ON {table} TO feed",
            f"CREATE POLICY p ON {table} USING (true)",
        ]:
            self.assertIn("requires cluster version 11", node.error(statement))
        node.kill()
        node.flags.remove("--hold-cluster-version=10")
        node.start()
        self.becomes(node, "SELECT cluster_version > 10 FROM system.nodes", [(True,)])

        def replace(role):
            with node.connect(options=f"-c role={role}") as session:
                with session.cursor().copy(f"COPY {table} FROM STDIN") as copy:
                    copy.write_row([2, "ann", 1])

        self.assertRaises(psycopg.errors.InsufficientPrivilege, replace, "ann")
        replace("feed")
        self.assertEqual(node.sql(f"SELECT sum(n) FROM {table}"), [(1,)])
