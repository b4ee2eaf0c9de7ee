"""Debezium's unchanged values, and in a full run Kafka Connect with Debezium and PostgreSQL."""

import base64
import json
import os
import subprocess
import unittest
import urllib.request

from federation.servers import PASSWORD, Postgres, Process, until

from . import java
from .case import Broker, Case, Registry, produce

MARK = "__debezium_unavailable_value"
UUID = "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11"
MANY = "FROM generate_series(1, 1500) AS n"

# A type of PostgreSQL, a value, and the type here if it differs.
TYPES = [
    ("boolean", "true"),
    ("smallint", "-32768"),
    ("integer", "2147483647"),
    ("bigint", "-9223372036854775807"),
    ("real", "1.1"),
    ("double precision", "'-Infinity'"),
    ("numeric(12, 2)", "-1234567890.12"),
    ("numeric", "0.000123", "numeric(30, 6)"),
    ("varchar(9)", "'naïve'", "text"),
    ("date", "'1969-07-20'"),
    ("time(0)", "'18:00:00'", "time"),
    ("time", "'00:00:01.000001'"),
    ("timestamp(0)", "'9999-12-31 23:59:59'", "timestamp"),
    ("timestamp", "'1971-02-03 04:05:06.789012'"),
    ("timestamptz", "'2024-02-29 12:00:00.5+05'"),
    ("interval", "'2 days 03:04:05.5'"),
    ("uuid", f"'{UUID}'"),
    ("mood", "'glad'", "text"),
    ("xml", "'<a/>'", "text"),
    ("json", """'{"a": [1, null]}'"""),
    ("double precision[]", "'{0.1,1e300}'"),
    ("boolean[]", "'{t,NULL,f}'"),
    ("numeric(9, 2)[]", "'{1.50,-2.25}'"),
    ("timestamp[]", "'{1971-01-01}'"),
    # These values are so large that an update of another column leaves them out.
    ("text", f"SELECT string_agg(md5(n::text), '') {MANY}"),
    ("bytea", f"SELECT decode(string_agg(md5(n::text), ''), 'hex') {MANY}"),
    ("jsonb", f"SELECT jsonb_agg(md5(n::text)) {MANY}", "json"),
    ("text[]", f"SELECT array_agg(md5(n::text)) {MANY}"),
    ("integer[]", f"SELECT array_agg(hashint4(n)) {MANY}"),
    ("bigint[]", f"SELECT array_agg(hashint4extended(n, 1)) {MANY}"),
    ("uuid[]", f"SELECT array_agg(md5(n::text)::uuid) {MANY}"),
    ("date[]", f"SELECT array_agg(date '2000-01-01' + hashint4(n) % 90000) {MANY}"),
]


class Connect(Process):
    """A distributed worker, which keeps its own state in compacted topics."""

    def __init__(self, brokers):
        super().__init__()
        settings = {
            "bootstrap.servers": brokers,
            "group.id": "connect",
            "listeners": f"http://127.0.0.1:{self.port}",
            "plugin.discovery": "service_load",
            "key.converter": "org.apache.kafka.connect.json.JsonConverter",
            "value.converter": "org.apache.kafka.connect.json.JsonConverter",
            **{
                f"{kind}.storage.topic": f"connect-{kind}"
                for kind in ("config", "offset", "status")
            },
        }
        (self.folder / "worker").write_text("".join(f"{k}={v}\n" for k, v in settings.items()))
        # The bundle has this class of Jetty 9 beside Jetty 12. The worker only mentions it.
        source = "package org.eclipse.jetty.security; public abstract class SecurityHandler"
        source += " extends org.eclipse.jetty.server.Handler.Wrapper {}"
        (self.folder / "SecurityHandler.java").write_text(source)
        words = ["javac", "-proc:none", "-cp", f"{java.JARS}/*", "-d", ".", "SecurityHandler.java"]
        subprocess.run(words, cwd=self.folder, check=True, timeout=120)

    def command(self):
        main = "org.apache.kafka.connect.cli.ConnectDistributed"
        return ["java", *java.OPTIONS, "-cp", f".:{java.JARS}/*", main, "worker"]

    def put(self, name, settings):
        url = f"http://127.0.0.1:{self.port}/connectors/{name}/config"
        headers = {"Content-Type": "application/json"}
        request = urllib.request.Request(url, json.dumps(settings).encode(), headers, method="PUT")
        until(lambda: urllib.request.urlopen(request, timeout=60).close(), 120)


class Debezium(Case):
    def setUp(self):
        self.registry = self.enterContext(Registry())
        self.node = self.enterContext(Broker("--connect-allow=127.0.0.1"))
        self.node.sql(f"""CREATE SERVER bus FOREIGN DATA WRAPPER kafka
            OPTIONS (brokers '{self.node.kafka}', schema_registry '{self.registry.url}')""")

    def source(self, topic, table):
        self.node.sql(
            f"CREATE SOURCE {table} FROM SERVER bus TOPIC '{topic}' INTO {table} "
            "(format 'debezium')"
        )

    def test_an_unchanged_value_stays(self):
        codes, encoded = list(MARK.encode()), base64.b64encode(MARK.encode()).decode()
        cases = [
            ("TEXT", 'a "b"\n', MARK),
            ("BYTEA", "AAH/", encoded),
            ("JSON", '{"a": 1.10}', MARK),
            ("TEXT[]", ["a", None], [MARK]),
            ("BYTEA[]", ["AAH/"], [encoded]),
            ("JSON[]", ['{"a": 1}'], [MARK]),
            ("UUID[]", [UUID], ["b68a35a7-17ad-35b3-af2a-ae46edb4545a"]),
            ("BIGINT[]", [2**62 + 1], codes),
            ("DOUBLE PRECISION[]", [0.1, "Infinity"], codes),
            ("NUMERIC(30, 2)[]", ["12345678901234567890.12"], [MARK]),
            ("DATE[]", [19000], codes),
            ("TIMESTAMP[]", [1_700_000_000_000_001], codes),
            ("INTERVAL[]", [90_000_001], codes),
        ]
        columns = ", ".join(f"c{n} {case[0]}" for n, case in enumerate(cases))
        self.node.sql(f"""CREATE TABLE items (id TEXT, n INT, day DATE, {columns},
            PRIMARY KEY (id, day)) WITH (dead_letters = 'rejects')""")

        def event(key, version):
            values = {f"c{n}": case[2 if version else 1] for n, case in enumerate(cases)}
            return json.dumps({"op": "u", "after": {"id": key, "day": 9, "n": version, **values}})

        produce(
            self.node.kafka, "cdc", [event("a", 0), event("b", 0), event("b", 1), event("c'", 0)]
        )
        self.source("cdc", "items")
        self.becomes(self.node, "SELECT n FROM items ORDER BY id", [(0,), (1,), (0,)])
        produce(self.node.kafka, "cdc", [event("missing", 1), event("c'", 1), event("c'", 2)])
        self.becomes(self.node, "SELECT n FROM items ORDER BY id", [(0,), (1,), (2,)])
        first, *others = (row[2:] for row in self.node.sql("TABLE items ORDER BY id"))
        self.assertEqual(others, [first, first])
        self.becomes(self.node, "SELECT position FROM rejects", [(4,)])

    def test_a_null_that_may_stand_for_a_large_array_is_refused(self):
        self.node.sql("CREATE TABLE t (id INT PRIMARY KEY, v REAL[]) WITH (dead_letters = 'bad')")
        large = [0.5] * 500
        changes = [(1, large, None), (2, [1], None), (3, large, None)]
        changes += [(1, None, None), (2, None, None), (3, None, {"id": 3, "v": large})]
        events = [{"op": "u", "before": old, "after": {"id": n, "v": v}} for n, v, old in changes]
        produce(self.node.kafka, "cdc", map(json.dumps, events))
        self.source("cdc", "t")
        self.becomes(self.node, "TABLE t ORDER BY id", [(1, large), (2, None), (3, None)])
        self.becomes(self.node, "SELECT position FROM bad", [(3,)])

    @unittest.skipUnless("E2E_FULL" in os.environ, "Kafka Connect takes a minute")
    def test_each_type_equals_that_of_postgres(self):
        postgres = self.enterContext(Postgres(DateStyle="ISO"))
        theirs = ", ".join(f"c{n} {case[0]}" for n, case in enumerate(TYPES))
        ours = ", ".join(f"c{n} {case[::2][-1]}" for n, case in enumerate(TYPES))
        values = ", ".join(f"({case[1]})::{case[0]}" for case in TYPES)
        postgres.sql(f"""CREATE TYPE mood AS ENUM ('glad');
            CREATE TABLE items (id INT PRIMARY KEY, n INT, {theirs});
            INSERT INTO items SELECT id, 0, {values} FROM generate_series(1, 3) AS id""")
        worker = self.enterContext(Connect(self.node.kafka))
        avro = {
            "value.converter": "io.confluent.connect.avro.AvroConverter",
            "value.converter.schema.registry.url": self.registry.url,
        }
        for name, converter in [("as_json", {}), ("as_avro", avro)]:
            login = {"hostname": "127.0.0.1", "port": postgres.port, "password": PASSWORD}
            login |= {"user": "postgres", "dbname": "postgres"}
            settings = {f"database.{key}": value for key, value in login.items()} | converter
            settings |= dict.fromkeys(["topic.prefix", "slot.name", "publication.name"], name)
            settings["connector.class"] = "io.debezium.connector.postgresql.PostgresConnector"
            worker.put(name, {**settings, "plugin.name": "pgoutput"})
            self.node.sql(f"CREATE TABLE {name} (id INT PRIMARY KEY, n INT, {ours})")
            until(lambda name=name: self.source(f"{name}.public.items", name), 120)
            self.equals(postgres, name)
        postgres.sql(f"""INSERT INTO items VALUES (4, 0, {values}), (5, 0, {values});
            INSERT INTO items (id) VALUES (6);
            UPDATE items SET n = 1 WHERE id IN (1, 4);
            DELETE FROM items WHERE id = 2""")
        for name in ("as_json", "as_avro"):
            self.equals(postgres, name)

        # Debezium sends null for this unchanged value.
        column = f"c{[case[0] for case in TYPES].index('double precision[]')}"
        postgres.sql(f"""UPDATE items SET {column} = (SELECT array_agg(sin(g))
            FROM generate_series(1, 1500) AS g); UPDATE items SET n = 2""")
        for name in ("as_json", "as_avro"):
            self.fails_with(self.node, "source", name, f'lacks "{column}"')

    def equals(self, postgres, table):
        keys = postgres.sql("SELECT id, n FROM items ORDER BY id")
        query = f"SELECT id, n FROM {table} ORDER BY id"
        until(
            lambda: self.assertEqual(self.node.sql(query), keys, self.node.status("source", table))
        )
        for n, case in enumerate(TYPES):
            with self.subTest(table=table, type=case[0]):
                found = self.node.sql(f"SELECT c{n} FROM {table} ORDER BY id")
                expected = postgres.sql(f"SELECT c{n} FROM items ORDER BY id")
                self.assertTrue(found == expected, [f"{row!s:.80}" for row in found + expected])
