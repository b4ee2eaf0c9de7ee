"""Earlier rows and logged changes obey the present privileges and policies."""

import json

from clients.reference_server import free_port
from confluent_kafka import Consumer
from event_bus.case import QUIET
from federation.servers import until
from row_security.case import PASSWORD, WAIT_SECONDS, Case

from .follower import Follower

BROKER = f"127.0.0.1:{free_port()}"
ANN = {"user": "ann", "password": PASSWORD}


class Access(Case):
    flags = (f"--kafka-listen={BROKER}",)

    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        cls.node.sql(f"CREATE USER ann PASSWORD '{PASSWORD}'")

    def consumer(self):
        login = {"sasl.mechanism": "PLAIN", "sasl.username": "ann", "sasl.password": PASSWORD}
        settings = {"bootstrap.servers": BROKER, "security.protocol": "SASL_PLAINTEXT"}
        group = {"group.id": "g", "auto.offset.reset": "earliest"}
        consumer = Consumer(QUIET | login | settings | group)
        consumer.subscribe(["v"])
        return consumer

    def consume(self, consumer, count):
        return [json.loads(record.value()) for record in consumer.consume(count, WAIT_SECONDS)]

    def test_subscribers_and_kafka_consumers_get_their_own_rows(self):
        sql = self.node.sql
        sql("CREATE TABLE notes (id INT PRIMARY KEY, owner TEXT)")
        sql("CREATE MATERIALIZED VIEW v WITH (history = '1 hour') AS SELECT owner FROM notes")
        sql("GRANT SELECT ON v TO ann; CREATE POLICY own ON v USING (owner = current_user)")
        sql("INSERT INTO notes VALUES (1, 'ann'), (2, 'ann'), (3, 'bob')")
        follower = Follower([self.node], "v", **ANN)
        follower.catch_up()
        sql("DELETE FROM notes WHERE id > 1")
        follower.catch_up()
        self.assertEqual(follower.changes, [("remove", "ann")])
        [log] = [name for name, *_ in sql("SHOW STREAMS") if name.startswith("alluvium_changes")]
        self.assertIn("permission denied", self.node.error(f"TABLE {log}", **ANN))

        consumer = self.consumer()
        self.assertIn("v", consumer.list_topics().topics)
        changes = [tuple(record.values()) for record in self.consume(consumer, 2)]
        self.assertEqual(changes, [("upsert", 2, "ann"), ("remove", 1, "ann")])
        consumer.close()

        # The group goes on after its committed offset.
        sql("INSERT INTO notes VALUES (4, 'ann')")
        consumer = self.consumer()
        self.addCleanup(consumer.close)
        added = {"_change": "upsert", "_copies": 1, "owner": "ann"}
        self.assertEqual(self.consume(consumer, 1), [added])
        sql("CREATE OR REPLACE MATERIALIZED VIEW v AS SELECT owner, id FROM notes WHERE id = 4")
        self.assertEqual(self.consume(consumer, 2), [{"_change": "truncate"}, added | {"id": 4}])

    def test_an_earlier_time_brings_back_no_membership(self):
        sql = self.node.sql
        sql("CREATE TABLE members (login TEXT PRIMARY KEY, team TEXT)")
        sql("CREATE STREAM posts (team TEXT, n INT)")
        sql("GRANT SELECT ON posts, members TO ann")
        sql("""CREATE POLICY teams ON posts
            USING (team IN (SELECT team FROM members WHERE login = current_user))""")
        sql("INSERT INTO members VALUES ('ann', 'a'); INSERT INTO posts VALUES ('a', 1), ('b', 2)")
        [(time,)] = sql("SELECT max(_appended_at) FROM posts")
        until(lambda: sql(f"SELECT now() > '{time}'") == [(True,)])
        sql("UPDATE members SET team = 'b'; INSERT INTO posts VALUES ('b', 3)")
        both = f"SELECT n, members.team FROM posts, members AS OF '{time}'"
        self.assertEqual(sql(both, **ANN), [(2, "a")])
        sql("REVOKE SELECT ON posts FROM ann")
        self.assertIn("permission denied", self.node.error(both, **ANN))
