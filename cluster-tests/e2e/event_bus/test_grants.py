"""Groups that are shared by grant, SCRAM-SHA-512, and the privileges of transactions."""

from confluent_kafka import Consumer, KafkaException, TopicPartition
from confluent_kafka import ConsumerGroupTopicPartitions as Offsets
from confluent_kafka.admin import AdminClient

from .case import QUIET, RAW, Broker, Case
from .test_transactions import begun, send

PASSWORD = "a long password"


class Grants(Case):
    def start(self, *flags):
        file = self.directory() / "admin"
        file.write_text(PASSWORD)
        flags = ["--auth=required", f"--admin-password-file={file}", *flags]
        self.node = self.enterContext(Broker(*flags, user="admin", password=PASSWORD))
        self.node.sql(f"CREATE STREAM logs ({RAW})")
        self.node.sql("INSERT INTO logs (value) VALUES ('a'), ('b'), ('c')")
        for user in ("ann", "ben"):
            self.node.sql(f"CREATE USER {user} PASSWORD '{PASSWORD}'; GRANT ALL ON logs TO {user}")
        self.connect()

    def connect(self):
        self.admins = {user: AdminClient(self.login(user)) for user in ("admin", "ann", "ben")}
        self.addCleanup(self.admins.clear)

    def login(self, user, mechanism="SCRAM-SHA-256", password=PASSWORD):
        login = {"sasl.username": user, "sasl.password": password, "sasl.mechanism": mechanism}
        login |= {"security.protocol": "sasl_plaintext", "reconnect.backoff.max.ms": 200}
        return {**QUIET, "bootstrap.servers": self.node.kafka, **login}

    def listed(self, user):
        self.admins[user].list_topics(timeout=60)
        groups = self.admins[user].list_consumer_groups().result().valid
        return sorted(group.group_id for group in groups)

    def offsets(self, user, group):
        found = self.admins[user].list_consumer_group_offsets([Offsets(group)])[group].result()
        return [place.offset for place in found.topic_partitions]

    def reset(self, user, group, offset):
        asked = [Offsets(group, [TopicPartition("logs", 0, offset)])]
        done = self.admins[user].alter_consumer_group_offsets(asked)[group].result()
        if error := done.topic_partitions[0].error:
            raise KafkaException(error)

    def test_a_group_is_shared_by_grant(self):
        self.start()
        self.reset("ann", "mail", 2)
        self.assertEqual((self.listed("ben"), self.offsets("ben", "ann/mail")), ([], []))
        self.assertEqual(self.listed("admin"), ["mail"])
        self.reset("admin", "mail", 1)
        self.assertEqual(self.offsets("ann", "mail"), [1])

        grant = "GRANT SELECT ON CONSUMER 'ann/mail' TO ben"
        self.assertIn("permission denied", self.node.error(grant, user="ann"))
        self.assertIn("with its owner", self.node.error("GRANT SELECT ON CONSUMER mail TO ben"))
        self.node.sql(grant)
        self.assertEqual((self.listed("ben"), self.offsets("ben", "mail")), (["mail"], [1]))
        lag = "SELECT owner, lag_events FROM system.consumers"
        self.assertEqual(self.node.sql(lag, user="ben"), [("ann", 2)])
        self.assertRaisesRegex(KafkaException, "GROUP_AUTHORIZATION", self.reset, "ben", "mail", 0)
        self.assertIn("permission denied", self.node.error("DROP CONSUMER 'ann/mail'", user="ben"))

        self.node.sql("GRANT USAGE ON CONSUMER 'ann/mail' TO ben; DROP USER ann")
        consumer = Consumer({**self.login("ben"), "group.id": "mail"})
        consumer.subscribe(["logs"])
        self.assertEqual(consumer.poll(60).value(), b"b")
        group = self.admins["admin"].describe_consumer_groups(["mail"])["mail"].result()
        self.assertEqual(len(group.members), 1)
        self.assertRaisesRegex(KafkaException, "UNKNOWN_MEMBER", self.reset, "admin", "mail", 0)
        consumer.close()
        self.assertEqual(self.node.sql(lag), [("ann", 1)])
        self.node.sql("REVOKE ALL ON CONSUMER 'ann/mail' FROM ben")
        self.assertEqual(self.offsets("ben", "mail"), [])

    def test_groups_and_passwords_from_before_the_upgrade(self):
        self.start("--hold-cluster-version=10")
        self.reset("ann", "mail", 1)
        self.reset("ben", "mail", 2)
        self.assertIn("version 11", self.node.error("GRANT USAGE ON CONSUMER 'ann/mail' TO ben"))
        self.node.kill()
        self.node.flags.pop()
        self.node.start()
        self.connect()

        self.assertEqual(self.listed("admin"), ["ann/mail", "ben/mail"])
        self.assertEqual([self.listed(user) for user in ("ann", "ben")], [["mail"]] * 2)
        self.assertEqual([self.offsets(user, "mail") for user in ("ann", "ben")], [[1], [2]])
        self.assertRaisesRegex(KafkaException, "INVALID_GROUP_ID", self.reset, "admin", "mail", 0)
        self.reset("admin", "ben/mail", 3)
        self.node.sql("ADVANCE CONSUMER 'ann/mail' TO 'logs=0:0'")
        self.assertEqual([self.offsets(user, "mail") for user in ("ann", "ben")], [[0], [3]])

        self.node.sql("ALTER USER ann PASSWORD 'twelve m² or so'")
        admin = AdminClient(self.login("ann", "SCRAM-SHA-512", "twelve m² or so"))
        self.assertIn("logs", admin.list_topics(timeout=60).topics)
        for user in ("ann", "ben"):
            admin = AdminClient(self.login(user, "SCRAM-SHA-512"))
            self.assertRaises(KafkaException, admin.list_topics, timeout=1)

    def test_policies_apply_to_transactions_and_ids_belong_to_their_users(self):
        self.start()
        self.node.sql("""CREATE TABLE notes (k INT PRIMARY KEY, who TEXT);
            GRANT ALL ON notes TO ann;
            CREATE POLICY own ON notes FOR ALL TO ann USING (who = 'ann')""")
        producer = begun(self.node, "same", **self.login("ann"))
        send(producer, "notes", '{"k": 1, "who": "ben"}')
        self.assertRaisesRegex(KafkaException, "AUTHORIZATION", producer.commit_transaction, 60)

        producer = begun(self.node, "same", **self.login("ann"))
        send(producer, "notes", '{"k": 1, "who": "ann"}')
        begun(self.node, "same", **self.login("ben"))
        producer.commit_transaction(60)

        producer.begin_transaction()
        send(producer, "notes", '{"k": 2, "who": "ann"}')
        self.node.sql("INSERT INTO notes VALUES (2, 'ben')")
        self.assertRaisesRegex(KafkaException, "AUTHORIZATION", producer.commit_transaction, 60)
        self.assertEqual(self.node.sql("TABLE notes ORDER BY k"), [(1, "ann"), (2, "ben")])
        self.assertIn("denied", self.node.error("TABLE sys_kafka_transactions", user="ann"))
