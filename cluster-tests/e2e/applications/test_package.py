"""The Python package in `proto/python`."""

import datetime
import subprocess
import sys
import tempfile
import unittest
import uuid
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal
from pathlib import Path
from unittest import mock

import pandas
import pyarrow
from alluvium_client import Client, Error, Frontier, Tls, producer, protocol, statements
from federation.servers import Node, free_port, until
from google.protobuf.descriptor_pb2 import FileDescriptorSet

from . import ROOT
from .deployment import Deployment

VALUES = {
    "BOOLEAN": True,
    "BIGINT": -(2**63),
    "FLOAT8": 0.1,
    "NUMERIC(9, 3)": Decimal("-12.345"),
    "TEXT": "it's \\' $1 -- /* \"; DROP STREAM kinds; \\",
    "BYTEA": b"\x00\xff'",
    "DATE": datetime.date(2024, 2, 29),
    "TIME": datetime.time(1, 2, 3, 4),
    "TIMESTAMP": datetime.datetime(2024, 2, 29, 1, 2, 3, 4),
    "TIMESTAMPTZ": datetime.datetime.fromisoformat("2024-02-29T01:02:03.000004+05:30"),
    "INTERVAL": datetime.timedelta(days=-2, seconds=5, microseconds=7),
    "UUID": uuid.UUID(int=7),
    "TEXT[]": ["a,b", "'"],
}


class WithoutNodes(unittest.TestCase):
    def test_parameters_are_bound_only_outside_quotes_and_comments(self):
        kept = """'$1' "$1" E'\\'$1' $$ $1 $$ $a$ $$ $1 $a$ x$1 /* /* */ $1 */ -- $1\n"""
        self.assertEqual(statements.bind(f"{kept}1-$1", [-2]), f"{kept}1- (-2) ")
        for text, values in [("$2", [1]), ("$1", [1, 2]), ("$0", [])]:
            self.assertRaises(ValueError, statements.bind, text, values)
        self.assertRaises(TypeError, statements.bind, "$1", [object()])
        self.assertEqual(statements.split("a ';'; -- b;\n;c /* ; */"), ["a ';'", "c"])

    def test_a_frontier_has_a_text_form(self):
        self.assertEqual(Frontier.parse("a.b=1:7,0:5@3"), Frontier("a.b", {0: 5, 1: 7}, 3))
        self.assertEqual(str(Frontier("a", {1: 7, 0: 5})), "a=0:5,1:7")
        self.assertRaises(ValueError, Frontier.parse, "a=0")

    def test_an_unreachable_cluster_is_reported(self):
        with Client(f"127.0.0.1:{free_port()}", retry_seconds=0.2) as db:
            for sql in ["SELECT 1", "DROP STREAM s"]:
                with self.assertRaisesRegex(Error, "UNAVAILABLE"):
                    db.query(sql)

    def test_the_descriptors_agree_with_the_protos(self):
        with tempfile.NamedTemporaryFile() as file:
            words = [sys.executable, "-m", "grpc_tools.protoc", "-I.", "--include_imports"]
            words += [it.name for it in protocol.DESCRIPTORS.file]
            subprocess.run([*words, "-o", file.name], cwd=ROOT / "proto", check=True)
            current = FileDescriptorSet.FromString(file.read())

        def fields(descriptors):
            messages = [message for it in descriptors.file for message in it.message_type]
            return {(it.name, str(field)) for it in messages for field in it.field}

        self.assertEqual(fields(protocol.DESCRIPTORS) - fields(current), set())

    def test_pip_installs_it(self):
        with tempfile.TemporaryDirectory() as target:
            words = [sys.executable, "-m", "pip", "install", "--quiet", "--no-index", "--no-deps"]
            words += ["--no-build-isolation", "--target", target, ROOT / "proto/python"]
            subprocess.run([*words, "--disable-pip-version-check"], check=True)
            self.assertTrue(Path(target, "alluvium_client/py.typed").exists())
            script = "import alluvium_client as it; it.Client().close(); print(it.__file__)"
            printed = subprocess.check_output([sys.executable, "-c", script], cwd=target, env={})
            self.assertTrue(Path(printed.decode()).is_relative_to(target), printed)


class WithTls(unittest.TestCase):
    def test_passwords_and_certificates(self):
        node = Node(
            "--name=n1", "--certs-dir=n1", "--auth=required", "--admin-password-file=secret"
        )
        node.login = {"user": "admin", "password": "a long password"}
        (node.folder / "secret").write_text(node.login["password"])
        for words in ["ca", "node n1 --host 127.0.0.1 --out n1", "client admin"]:
            node.run("cert", *words.split(), online=False)
        self.enterContext(node)
        files = ["ca.crt", "client.admin.crt", "client.admin.key"]
        roots, *identity = [(node.folder / "certs" / it).read_bytes() for it in files]
        logins = [{"tls": Tls(roots), **node.login}, {"tls": Tls(roots, *identity)}]
        for number, login in enumerate(logins):
            with Client(node.client, **login) as db:
                db.query(f"CREATE STREAM s{number} AS SELECT 1 AS n")
                [batch] = db.batches(f"SELECT n FROM s{number}")
                self.assertEqual(batch.to_pylist(), [{"n": 1}])
        with Client(node.client, tls=Tls(roots), user="admin", password="wrong") as db:
            self.assertRaisesRegex(Error, "UNAUTHENTICATED", db.query, "SELECT 1")


class OnThreeNodes(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.cluster = cls.enterClassContext(Deployment([], "--memory-bytes=512MB"))
        cls.db = cls.cluster.db

    def numbers(self, stream):
        return self.db.query(f"SELECT n FROM {stream} ORDER BY n").table["n"].to_pylist()

    def test_a_transaction_commits_at_the_end_of_its_block(self):
        self.db.query("CREATE TABLE committed (n BIGINT PRIMARY KEY)")
        with self.db.transaction() as tx:
            tx.query("INSERT INTO committed VALUES ($1)", 1)
            with self.assertRaises(Error) as raised, tx.savepoint():
                tx.query("INSERT INTO committed VALUES (2)")
                tx.query("INSERT INTO committed VALUES (1)")
            self.assertEqual(raised.exception.sqlstate, "23505")
            self.assertEqual(tx.query("SELECT n FROM committed").rows(), [{"n": 1}])
            self.assertEqual(self.numbers("committed"), [])
        self.assertEqual(self.numbers("committed"), [1])
        self.assertEqual(len(tx.frontiers), 1)

    def test_a_transaction_rolls_back_after_any_error(self):
        self.db.query("CREATE STREAM undone (n BIGINT)")
        with self.assertRaises(KeyError), self.db.transaction() as tx:
            tx.query("INSERT INTO undone VALUES (1)")
            raise KeyError
        with self.assertRaisesRegex(Error, "rolled back.*nowhere"), self.db.transaction() as tx:
            tx.query("INSERT INTO undone VALUES (2)")
            self.assertRaisesRegex(Error, "NOT_FOUND", tx.query, "SELECT * FROM nowhere")
        self.assertEqual(self.numbers("undone"), [])

    def test_values_are_the_same_as_events_and_as_parameters(self):
        columns = ", ".join(f"c{number} {kind}" for number, kind in enumerate(VALUES))
        self.db.query(f"CREATE STREAM kinds ({columns})")
        with self.db.producer("kinds", "kinds") as events:
            events.append({f"c{number}": it for number, it in enumerate(VALUES.values())})
        for number, value in enumerate(VALUES.values()):
            with self.subTest(value):
                found = self.db.query(f"SELECT 1 FROM kinds WHERE c{number} = $1", value)
                self.assertEqual(len(found.table), 1)
        self.assertEqual(
            self.db.query("SELECT $1 AS t", VALUES["TEXT"]).rows()[0]["t"], VALUES["TEXT"]
        )

    def test_queries_and_lookups(self):
        self.db.script("""CREATE STREAM rides (city TEXT, km INT) WITH (partitions = 3);
            CREATE MATERIALIZED VIEW cities AS SELECT city, sum(km) AS km FROM rides GROUP BY 1""")
        rides = self.db.producer("rides", "rides")
        rides.append_table(pandas.DataFrame({"city": ["Oslo", "Rome", "Oslo"], "km": [1, 2, 4]}))
        written = rides.flush()
        self.assertEqual(
            self.db.query("INSERT INTO rides VALUES ($1, 8)", "Rome").tag, "INSERT 0 1"
        )
        found = self.db.lookup("cities", [{"city": "Rome"}, {"city": "Bonn"}])
        self.assertEqual(found.rows(), [{"city": "Rome", "km": 10}])
        found = self.db.lookup("cities", {"city": "Oslo"}, columns=["km"], at_least=written)
        self.assertEqual(found.rows(), [{"km": 5}])
        self.assertEqual(self.db.query("SELECT km FROM rides").to_pandas().km.sum(), 15)
        self.assertEqual(
            self.db.query("SELECT km FROM rides WHERE false").table.column_names, ["km"]
        )
        self.assertEqual(sum(map(len, self.db.batches("SELECT km FROM rides"))), 4)
        self.assertEqual(list(self.db.batches("SELECT km FROM rides WHERE false")), [])
        for call in [self.db.query, lambda sql: list(self.db.batches(sql))]:
            with self.assertRaisesRegex(Error, "NOT_FOUND.*missing"):
                call("SELECT * FROM missing")

    def test_a_producer_appends_once_across_kills_and_restarts(self):
        self.db.query("CREATE STREAM once (n INT) PARTITION BY (n) WITH (partitions = 3)")
        node = self.cluster.nodes[0]
        db = self.enterContext(self.cluster.client(node))
        self.enterContext(mock.patch.object(producer, "BATCH_ROWS", 10))
        first = db.producer("numbers", "once")
        with ThreadPoolExecutor() as threads:
            appended = threads.submit(first.extend, ({"n": n} for n in range(3005)))
            until(lambda: 100 < first.position)
            node.kill()
            appended.result()
        node.start()

        with db.producer("numbers", "once") as second:
            self.assertEqual(second.position, 3000)
            second.append_table(pyarrow.table({"n": range(3000, 3100)}))
        with self.assertRaisesRegex(Error, "FAILED_PRECONDITION"):
            first.flush()
        second.append({"n": "text"})
        self.assertRaisesRegex(Error, "INVALID_ARGUMENT", second.flush)
        self.assertRaisesRegex(Error, "open the producer again", second.append, {"n": 1})
        self.assertEqual(self.numbers("once"), list(range(3100)))

    def test_a_producer_repeats_a_batch_that_only_some_partitions_have(self):
        opened = mock.Mock(producer_id=1, epoch=2, next_sequence=5, position=50, next_position=53)
        for is_arrow in [False, True]:
            sent = []

            def start(node, method, fields, timeout, sent=sent):
                sent.append(fields.get("producer"))
                return opened if len(sent) == 1 else mock.MagicMock()

            with Client() as db, mock.patch.object(db._connection, "start", start):
                events = db.producer("name", "stream")
                add = events.extend
                if is_arrow:
                    add = lambda rows, it=events: it.append_table(pandas.DataFrame(rows))  # noqa: E731
                add([{"n": 50}])
                self.assertRaisesRegex(Error, "its other 2 rows", events.flush)
                add([{"n": n} for n in range(51, 60)])
                events.flush()
            self.assertEqual(
                [(it["sequence"], it["position"]) for it in sent[1:]], [(5, 53), (6, 60)]
            )

    def test_a_subscription_resumes_after_a_kill_and_restarts_after_a_replacement(self):
        view = "MATERIALIZED VIEW sums AS SELECT k, {} AS total FROM added GROUP BY k"
        self.db.script(f"""CREATE STREAM added (k TEXT, n INT)
                PARTITION BY (k) WITH (partitions = 3);
            CREATE {view.format("sum(n)")}; INSERT INTO added VALUES ('a', 1), ('b', 2)""")
        node = self.cluster.nodes[1]
        db = self.enterContext(self.cluster.client(node))
        events = self.db.producer("added", "added")

        def upserts(subscription):
            changes = next(subscription)
            rows = {it["k"]: it["total"] for it in changes.rows() if it["_change"] == "upsert"}
            return changes.is_snapshot, rows, changes.frontier

        with db.subscribe("sums", "k <> $1", "b") as subscription:
            self.assertEqual(upserts(subscription)[:2], (True, {"a": 1}))
            node.kill()
            with events:
                events.append({"k": "c", "n": 3})
            *changes, frontier = upserts(subscription)
            self.assertEqual(changes, [False, {"c": 3}])
        self.assertEqual(list(subscription), [])
        node.start()
        with events:
            events.append({"k": "a", "n": 4})
        with self.db.subscribe("sums", after=str(frontier)) as subscription:
            self.assertEqual(upserts(subscription)[:2], (False, {"a": 5}))
            self.db.query(f"CREATE OR REPLACE {view.format('count(*)')}")
            self.assertEqual(upserts(subscription)[:2], (True, {"a": 2, "b": 1, "c": 1}))
        self.assertRaisesRegex(Error, "NOT_FOUND", next, self.db.subscribe("missing"))

    def test_a_consumer_gets_each_event_once_and_resumes_at_its_commit(self):
        self.db.query("CREATE STREAM read (n INT) PARTITION BY (n) WITH (partitions = 3)")
        node, written = self.cluster.nodes[2], self.db.producer("read", "read")
        db = self.enterContext(self.cluster.client(node))

        def exchange(consumer, first):
            with written:
                written.extend({"n": n} for n in range(first, first + 100))
            numbers = []
            while len(numbers) < 50:
                events = next(consumer)
                numbers += events.table["n"].to_pylist()
            self.assertEqual(sorted(numbers), list(range(first, first + 100, 2)))
            return events

        with db.consume("read", "n % $1 = 0", 2, name="even") as consumer:
            consumer.commit(exchange(consumer, 0))
            exchange(consumer, 100)
            node.kill()
            events = exchange(consumer, 200)
            consumer.commit(events)
        node.start()
        with db.consume("read", "n % 2 = 0", name="even") as consumer:
            events = exchange(consumer, 300)
        with db.consume("read", "n % 2 = 0", start=events.frontier) as consumer:
            self.assertRaises(ValueError, consumer.commit, exchange(consumer, 400))
        with db.consume("read", "n % 2 = 0", start=datetime.datetime.now()) as consumer:
            exchange(consumer, 500)
        with db.consume("read", "n % 2 = 0", start="now") as consumer:
            self.assertEqual(next(consumer).rows(), [])
            exchange(consumer, 600)

    def test_a_limit_holds_where_an_index_replaces_the_order_of_a_view(self):
        self.db.script("""CREATE TABLE scores (id INT PRIMARY KEY, n INT);
            INSERT INTO scores SELECT n, n % 7 FROM generate_series(1, 40) t(n);
            CREATE MATERIALIZED VIEW listed AS SELECT id, n FROM scores ORDER BY id;
            CREATE INDEX by_n ON listed (n DESC, id)""")
        for where in ["", "WHERE n IN (5, 6)"]:
            found = self.db.query(f"SELECT id FROM listed {where} ORDER BY n DESC, id LIMIT 2")
            self.assertEqual(found.rows(), [{"id": 6}, {"id": 13}])
