"""`AS OF` repeats earlier reads, and a `REPEATABLE READ` transaction reads at one time."""

import os
import random
import unittest

from federation.servers import Node, until
from transactions.cluster import started

from .follower import Follower

ROUNDS = 125 if os.environ.get("E2E_FULL") else 15

SCHEMA = """
CREATE TABLE accounts (id INT PRIMARY KEY, balance BIGINT, note TEXT) WITH (partitions = 3);
CREATE STREAM moves (id INT, cents BIGINT, at TIMESTAMPTZ) WITH (partitions = 2, replicas = 1);
INSERT INTO accounts SELECT n, 0, 'new' FROM generate_series(1, 9) g (n);
CREATE MATERIALIZED VIEW totals AS SELECT id, sum(cents) AS cents FROM moves GROUP BY id;
CREATE MATERIALIZED VIEW joined AS
  SELECT id, balance, cents, 6 / balance AS failing FROM accounts JOIN totals USING (id);
CREATE MATERIALIZED VIEW tied AS SELECT id, balance FROM joined ORDER BY abs(balance) LIMIT 3;
CREATE VIEW plain AS SELECT count(*) AS n FROM tied, moves
"""

QUERIES = [
    "SELECT *, _offset FROM accounts",
    "SELECT note FROM accounts WHERE id IN (2, 11)",
    "SELECT id, cents, _partition, _offset FROM moves",
    "TABLE totals",
    "TABLE joined",
    "TABLE tied",
    "TABLE plain",
    "SELECT sum(balance), (SELECT count(*) FROM moves) FROM accounts",
]


class AsOf(unittest.TestCase):
    def start(self, node_count=1, *flags):
        nodes = [Node(f"--name=n{it}", "--segment-age=200ms", *flags) for it in range(node_count)]
        self.enterContext(started(nodes))
        self.node = nodes[0]
        self.sql = self.node.sql
        for statement in SCHEMA.split(";"):
            self.sql(statement)
        self.sql("CREATE STREAM ticks (n INT)")
        self.choices = random.Random(1)
        return nodes

    def now(self):
        """Returns a time that lies between the earlier and the later writes on every clock."""
        self.sql("INSERT INTO ticks VALUES (1)")
        newest = "SELECT greatest(now(), max(_appended_at)) + INTERVAL '50 ms' FROM ticks"
        [(time,)] = self.sql(newest)
        until(lambda: self.sql(f"SELECT now() - INTERVAL '50 ms' > '{time}'") == [(True,)])
        return time

    def write(self):
        payer, payee = self.choices.sample(range(1, 10), 2)
        self.sql(f"""UPDATE accounts SET balance = balance - 1, note = 'paid' WHERE id = {payer};
            UPDATE accounts SET balance = balance + 1, note = NULL WHERE id = {payee};
            INSERT INTO moves VALUES ({payer}, -1, now()), ({payee}, 1, now());
            DELETE FROM accounts WHERE id = 10 + {payer % 3};
            INSERT INTO accounts VALUES (10 + {payee % 3}, 0, 'guest') ON CONFLICT DO NOTHING""")

    def test_earlier_reads_are_repeated_on_any_node(self):
        nodes = self.start(3)
        reads = []
        for _ in range(ROUNDS):
            self.write()
            time = self.now()
            reads += [(query, time, self.sql(query)) for query in QUERIES]
        sessions = [self.enterContext(node.connect()) for node in nodes]
        for query, time, rows in reads:
            found = self.choices.choice(sessions).execute(f"{query} AS OF %s", [time]).fetchall()
            self.assertCountEqual(found, rows, query)

        # No time divides a transaction.
        balanced = """SELECT sum(abs(balance - coalesce(cents, 0)))
            FROM accounts LEFT JOIN totals USING (id) AS OF %s - INTERVAL '{} microseconds'"""
        for (time,) in self.sql("SELECT DISTINCT _appended_at FROM moves LIMIT 10"):
            for before in (0, 1):
                found = sessions[1].execute(balanced.format(before), [time]).fetchall()
                self.assertEqual(found, [(0,)])

    def test_a_table_is_read_through_compaction_and_alter(self):
        self.start()
        lost = self.now()
        self.sql("UPDATE accounts SET balance = 1")
        self.sql("ALTER TABLE accounts SET (history = '1 second')")
        trimmed = "SELECT min(start_offset) > 0 FROM system.partitions WHERE stream = 'accounts'"
        until(lambda: self.sql(trimmed) == [(True,)])
        self.assertIn("beyond the history", self.node.error(f"TABLE accounts AS OF '{lost}'"))
        self.sql("ALTER TABLE accounts SET (history = '1 hour')")
        self.assertIn("compacted", self.node.error(f"TABLE accounts AS OF '{lost}'"))

        self.write()
        time = self.now()
        rows = self.sql("SELECT id, balance, 5 FROM accounts")
        self.write()
        self.sql("ALTER TABLE accounts DROP COLUMN note, ADD COLUMN added INT DEFAULT 5")
        self.assertCountEqual(self.sql(f"TABLE accounts AS OF '{time}'"), rows)

    def test_a_large_copy_counts_from_its_commit(self):
        self.start(1, "--memory-bytes=256MB")
        self.sql("CREATE TABLE loaded (id INT PRIMARY KEY, body TEXT) WITH (partitions = 2)")
        before = self.now()
        with self.node.connect() as session, session.cursor().copy("COPY loaded FROM STDIN") as to:
            to.write("".join(f"{number}\t{'x' * 1000}\n" for number in range(40_000)))
        after = self.now()
        # A bisection ends at the first time that has any row.
        sample = "SELECT count(*) FROM loaded WHERE id < 10 OR id >= 39990 AS OF '{}'"
        for _ in range(12):
            middle = before + (after - before) / 2
            [(count,)] = self.sql(sample.format(middle))
            self.assertIn(count, (0, 20))
            before, after = (before, middle) if count else (middle, after)

    def has_no_hits(self):
        """Retention waits for the state of folds to be flushed, which the drop of a view does."""
        self.sql("CREATE MATERIALIZED VIEW passing AS SELECT count(*) FROM ticks")
        self.sql("DROP MATERIALIZED VIEW passing")
        return self.sql("TABLE hits") == []

    def test_views_of_the_time_and_of_expired_events(self):
        self.start()
        self.sql("""CREATE MATERIALIZED VIEW recent AS
            SELECT id FROM moves WHERE at > now() - INTERVAL '2 seconds'""")
        self.sql("CREATE STREAM hits (n INT) WITH (retention = '1 second')")
        self.sql("CREATE MATERIALIZED VIEW counted AS SELECT count(*) FROM hits")
        self.sql("CREATE MATERIALIZED VIEW logged WITH (history = '1 hour') AS SELECT n FROM hits")
        self.sql("INSERT INTO hits VALUES (1), (1)")
        Follower([self.node], "logged").catch_up()
        time = self.now()
        self.sql("INSERT INTO hits VALUES (2)")
        until(self.has_no_hits)
        rows, notice = self.node.noticed(f"TABLE logged AS OF '{time}'")
        self.assertEqual(rows, [(1,), (1,)])
        self.assertIn("from its change log", notice)
        self.assertIn("option history", self.node.error(f"TABLE counted AS OF '{time}'"))
        self.assertIn("beyond the retention", self.node.error(f"TABLE hits AS OF '{time}'"))

        with self.node.connect() as session:
            notices = []
            session.add_notice_handler(lambda notice: notices.append(notice.message_primary))
            session.execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
            self.assertEqual(session.execute("TABLE counted").fetchall(), [(3,)])
            self.assertIn("as under READ COMMITTED", notices[0])
            self.sql("CREATE MATERIALIZED VIEW failing AS SELECT sum(1 / (n - 1)) FROM ticks")
            self.sql("INSERT INTO ticks VALUES (2)")
            self.assertEqual(session.execute("TABLE failing").fetchall(), [(1,)])
            self.assertIn("fails on some events", notices[-1])

        self.sql("INSERT INTO moves VALUES (1, 0, now() + INTERVAL '1 second')")
        until(lambda: self.sql("TABLE recent") == [])
        [(time,)] = self.sql("SELECT at + INTERVAL '1.9 seconds' FROM moves")
        self.assertEqual(self.sql(f"TABLE recent AS OF '{time}'"), [(1,)])

    def test_a_transaction_reads_at_one_time(self):
        self.start()
        queries = [*QUERIES, "SELECT cents FROM totals WHERE id = 3"]
        session = self.enterContext(self.node.connect())
        for level in ("REPEATABLE READ", "SERIALIZABLE", "REPEATABLE READ"):
            self.write()
            expected = [self.sql(query) for query in queries]
            session.execute(f"BEGIN ISOLATION LEVEL {level}")
            for query, rows in [*zip(queries, expected, strict=True)] * 2:
                self.assertCountEqual(session.execute(query).fetchall(), rows, query)
                self.write()
            session.execute("COMMIT")

    def test_a_fold_breaks_ties_alike_in_its_past_and_its_audit(self):
        self.start()
        self.sql("""CREATE MATERIALIZED VIEW ends AS SELECT id, first_value(cents ORDER BY at) AS a,
            last_value(cents ORDER BY at) AS b, arg_max(cents, at) AS c FROM moves GROUP BY id""")
        self.sql("""INSERT INTO moves SELECT id, cents, now()
            FROM (VALUES (1, 7), (1, 3), (1, 9), (2, 4), (2, NULL), (2, 5)) v (id, cents)""")
        time = self.now()
        rows = self.sql("TABLE ends")
        self.assertIn((1, 3, 3, 3), rows)
        self.write()
        self.assertCountEqual(self.sql(f"TABLE ends AS OF ('{time}')"), rows)
        self.assertEqual({row[5] for row in self.sql("AUDIT VIEW ends")}, {"equal"})

    def test_the_clause_is_checked(self):
        self.start()
        for statement, message in {
            "TABLE accounts AS OF now() + INTERVAL '1 hour'": "in the future",
            "TABLE accounts AS OF NULL": "must not be null",
            "SELECT * FROM accounts AS OF now() WHERE id = 1": "end of a whole query",
            "SELECT * FROM (SELECT * FROM accounts AS OF now()) a": "end of a whole query",
            "SELECT * FROM accounts FOR UPDATE AS OF now()": "without FOR UPDATE",
            "DELETE FROM accounts AS OF now()": "end of a whole query",
            "CREATE VIEW old AS SELECT * FROM accounts AS OF now()": "cannot have AS OF",
        }.items():
            self.assertIn(message, self.node.error(statement), statement)
        self.assertEqual(self.sql("SELECT id AS of FROM accounts AS of WHERE of.id = 1"), [(1,)])
        self.assertEqual(self.sql("TABLE accounts AS OF SYSTEM TIME now() - INTERVAL '1h'"), [])
        self.assertEqual(self.sql("SELECT b FROM (VALUES (1, 2)) AS of (a, b)"), [(2,)])
