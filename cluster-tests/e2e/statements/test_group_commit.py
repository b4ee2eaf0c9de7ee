"""Concurrent writes by key commit in groups, and each has the outcome that it would have alone."""

import itertools
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import psycopg
from federation import case
from federation.servers import Node, once_available
from partitions.case import metric
from transactions.cluster import killed, started

CLIENTS = 24
ADD = "UPDATE t SET n = n + %s WHERE id = %s RETURNING n"
INSERT = "INSERT INTO t (id, n) VALUES (%s, 1)"


def outcome(session, text, *values):
    """Returns the value that a statement returns, None without one, or its SQLSTATE."""
    try:
        row = session.execute(text, values, prepare=True).fetchone()
    except psycopg.Error as error:
        return error.sqlstate
    return row and row[0]


class GroupCommit(case.Case):
    def start(self, count):
        self.nodes = self.enterContext(started([Node() for _ in range(count)]))
        self.node = self.nodes[0]
        self.node.sql("""CREATE TABLE t (id INT PRIMARY KEY, n INT NOT NULL CHECK (0 <= n))
            WITH (partitions = 3)""")
        self.node.sql("CREATE MATERIALIZED VIEW total AS SELECT sum(n) FROM t")
        self.node.sql("INSERT INTO t VALUES (0, 0), (1, 0), (2, 0)")
        self.sessions = [self.enterContext(self.node.connect()) for _ in range(CLIENTS)]
        self.pool = self.enterContext(ThreadPoolExecutor(CLIENTS))

    def crowd(self, work, rounds=12):
        """Returns the outcomes of `work(session, client, turn)`. All clients begin each turn."""
        barrier = threading.Barrier(CLIENTS, timeout=120)

        def run(session, client):
            found = []
            for turn in range(rounds):
                barrier.wait()
                found.append(work(session, client, turn))
            return found

        return list(itertools.chain(*self.pool.map(run, self.sessions, range(CLIENTS))))

    def check_view(self):
        self.assertEqual(self.node.sql("TABLE total"), self.node.sql("SELECT sum(n) FROM t"))

    def check_hot_key(self):
        def add(session, client, _):
            return outcome(session, ADD, -1000 if client % 6 == 0 else 1, 0)

        # Each statement sees the one before it, and one that fails takes no other with it.
        before = metric(self.node, "transactions_committed_total")
        self.assertEqual(Counter(self.crowd(add)), Counter([*range(1, 241), *["23514"] * 48]))
        self.assertLess(metric(self.node, "transactions_committed_total") - before, 240)

    def check_conflicts(self):
        upsert = f"{INSERT} ON CONFLICT (id) DO UPDATE SET n = t.n + excluded.n"
        others = CLIENTS - 1
        for text, expected in [
            (INSERT, [1, *["23505"] * others]),
            ("DELETE FROM t WHERE id = %s", [1, *[None] * others]),
            (f"{INSERT} ON CONFLICT DO NOTHING", [1, *[None] * others]),
            (upsert, list(range(2, CLIENTS + 2))),
        ]:

            def write(session, _, turn, text=text):
                return outcome(session, f"{text} RETURNING n", 100 + turn)

            self.assertEqual(Counter(self.crowd(write, 6)), Counter(expected * 6), text)

    def check_locked_row(self):
        def add(session, client, _):
            if client % 2 == 0:
                return outcome(session, ADD, 1, 2)
            session.execute("SET statement_timeout = 200")
            found = outcome(session, ADD, 1, 1)
            session.execute("RESET statement_timeout")
            return found

        # The writers of the locked row time out without an effect, and the others finish.
        with self.node.connect() as holder, holder.transaction():
            holder.execute("SELECT n FROM t WHERE id = 1 FOR UPDATE")
            found = self.crowd(add, 3)
        self.assertEqual(Counter(found), Counter([*range(1, 37), *["57014"] * 36]))
        self.assertEqual(self.node.sql("SELECT n FROM t WHERE id = 1"), [(0,)])

    def check_serial_keys(self):
        self.node.sql("""CREATE TABLE orders (id SERIAL PRIMARY KEY, n INT CHECK (0 <= n))
            WITH (partitions = 1)""")
        self.node.sql("INSERT INTO orders VALUES (100, 0)")

        def insert(session, client, _):
            text = "INSERT INTO orders (n) VALUES (%s) RETURNING id"
            found = outcome(session, text, -1 if client == 0 else 1)
            if isinstance(found, int):
                self.assertEqual(outcome(session, "SELECT currval('orders_id_seq')"), found)
            return found

        # Each statement draws one value, even if its key is taken and it must then run alone.
        before = metric(self.node, "transactions_committed_total")
        found = self.crowd(insert)
        keys = [key for key in found if isinstance(key, int)]
        self.assertLess(metric(self.node, "transactions_committed_total") - before, len(keys))
        self.assertEqual(found.count("23514"), 12)
        self.assertLessEqual(len(found) - len(keys) - 12, found.count("23505"))
        self.assertEqual(self.node.sql("SELECT last_value FROM orders_id_seq"), [(len(found),)])
        stored = self.node.sql("SELECT id FROM orders WHERE n = 1 ORDER BY id")
        self.assertEqual(stored, [(key,) for key in sorted(keys)])

    def check_unique_values(self):
        self.node.sql("""CREATE TABLE users (id INT PRIMARY KEY, mail TEXT UNIQUE, n INT DEFAULT 1)
            WITH (partitions = 3)""")
        insert = "INSERT INTO users VALUES (%s, %s) RETURNING n"
        update = "UPDATE users SET mail = %s WHERE id = %s RETURNING n"
        keys = itertools.count()

        # Inserts of different values commit together.
        before = metric(self.node, "transactions_committed_total")
        found = self.crowd(lambda it, *place: outcome(it, insert, next(keys), f"own {place}"))
        self.assertEqual(set(found), {1})
        self.assertLess(metric(self.node, "transactions_committed_total") - before, len(found))

        # Four clients want each value, and some a value that is stored already.
        def compete(session, client, turn):
            mail = f"own {(client, turn)}" if client < 4 else f"shared {client // 4} {turn}"
            return outcome(session, insert, next(keys), mail)

        self.assertEqual(Counter(self.crowd(compete)), {1: 5 * 12, "23505": (CLIENTS - 5) * 12})

        # No order of two statements lets their rows exchange values.
        def exchange(session, client, _):
            return outcome(session, update, mails[client ^ 1], client)

        mails = dict(self.node.sql(f"SELECT id, mail FROM users WHERE id < {CLIENTS}"))
        self.assertIsNone(outcome(self.sessions[0], update, "builds the point plan", -1))
        self.assertLessEqual(set(self.crowd(exchange, 1)), {"23505", "40P01"})
        counts = self.node.sql("SELECT count(*), count(DISTINCT mail) FROM users")
        self.assertEqual(counts, [((CLIENTS + 5) * 12,) * 2])

    def test_no_write_fails_while_other_columns_change(self):
        self.start(1)
        changes = ["ADD COLUMN a INT", "RENAME COLUMN a TO b", "DROP COLUMN b"] * 5
        are_done = threading.Event()

        def add(session, client, _):
            found = []
            while client != 0 and not are_done.is_set():
                found.append(outcome(session, ADD, 1, 0))
            try:
                for change in changes if client == 0 else []:
                    time.sleep(0.1)
                    session.execute(f"ALTER TABLE t {change}")
            finally:
                are_done.set()
            return found

        found = list(itertools.chain(*self.crowd(add, 1)))
        self.assertEqual([it for it in found if isinstance(it, str)], [])
        self.assertEqual(sorted(found), list(range(1, len(found) + 1)))
        self.check_view()

    def test_one_node(self):
        self.start(1)
        self.check_hot_key()
        self.check_conflicts()
        self.check_locked_row()
        self.check_serial_keys()
        self.check_unique_values()
        rows = self.node.sql("SELECT * FROM t ORDER BY id")
        with killed(self.node):
            pass
        self.assertEqual(self.node.sql("SELECT * FROM t ORDER BY id"), rows)
        self.check_view()

    def test_a_new_column_and_a_failover(self):
        def add(session, client, turn):
            if (client, turn) == (0, 4):
                self.nodes[1].sql("ALTER TABLE t ADD COLUMN note TEXT")
                self.nodes[1].sql("UPDATE t SET note = 'kept'")
            if (client, turn) == (0, 8):
                self.nodes[1].kill()
            return client % 3, outcome(session, ADD, 1, client % 3)

        self.start(3)
        self.check_unique_values()
        found = self.crowd(add)
        written = [(key, value) for key, value in found if isinstance(value, int)]
        doubtful = sum(value == "40003" for _, value in found)
        self.assertEqual(len(set(written)), len(written))
        self.assertLess(len(found) / 2, len(written))
        [(total, notes)] = once_available(
            lambda: self.nodes[2].sql("SELECT sum(n), count(note) FROM t")
        )
        self.assertIn(total - len(written), range(doubtful + 1))
        self.assertEqual(notes, 3)
        self.check_view()
