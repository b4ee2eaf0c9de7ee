"""The files in `schedules/`, and random transactions, must give PostgreSQL's results."""

import os
import random
import unittest
from functools import partialmethod

from federation.servers import Node, Postgres

from . import schedule
from .cluster import started

SEEDS = range(100 if "E2E_FULL" in os.environ else 4)
SCHEMA = """CREATE TABLE t (id BIGINT PRIMARY KEY, n BIGINT) {options};
    CREATE TABLE u (id BIGINT PRIMARY KEY, n BIGINT) {options};
    CREATE TABLE s (id BIGINT, n BIGINT) {options};
    CREATE INDEX by_n ON t (n, id);
    CREATE VIEW plain AS SELECT id, t.n + u.n AS n FROM t LEFT JOIN u USING (id)"""
#: Every schedule starts from these rows, and ends with a comparison of all rows.
RESET = [f"DELETE FROM {name} WHERE id >= 0" for name in "tus"]
RESET += [f"INSERT INTO {name} VALUES (1, 100), (2, 200)" for name in "ts"]
FINAL_READS = [f"c: SELECT id, n FROM {name}" for name in "tus"]

WRITES = [
    "INSERT INTO {table} VALUES ({id}, {n}), ({id} + 1, NULL) ON CONFLICT DO NOTHING RETURNING id",
    "INSERT INTO t VALUES ({id}, {n}) ON CONFLICT (id) DO UPDATE SET n = t.n + 1 RETURNING n",
    "INSERT INTO u SELECT id, max(n) FROM s GROUP BY id ON CONFLICT DO NOTHING",
    "INSERT INTO s VALUES ({id}, {n})",
    "INSERT INTO s SELECT id, n FROM {table} WHERE id <= {id}",
    "COPY {any} (id, n) FROM STDIN <<< {new_id},{n}",
    "UPDATE {table} SET n = {n} WHERE id = {id}",
    "UPDATE {table} SET n = n + 7 WHERE n < {n} RETURNING id, n",
    "UPDATE t SET n = u.n + 1 FROM u WHERE u.id = t.id",
    "DELETE FROM {table} WHERE id = {id} RETURNING n",
    "DELETE FROM u USING t WHERE t.id = u.id AND t.n > {n}",
]
READS = [
    "SELECT id, n FROM {any}",
    "SELECT n FROM {any} WHERE id = {id}",
    "SELECT count(*) FROM {any}",
    "SELECT min(n), max(id) FROM {any}",
    "SELECT id, n FROM plain",
    "SELECT id, s.n, x.n FROM s JOIN {table} AS x USING (id)",
    "SELECT id, n FROM t ORDER BY n, id LIMIT 2 OFFSET 1",
    "SELECT id FROM {table} ORDER BY id LIMIT 2",
    "SELECT count(*) FROM t WHERE n > {n}",
    "SELECT r FROM (SELECT id, rank() OVER (ORDER BY n, id) AS r FROM t) x WHERE id = {id}",
]


def random_steps(seed):
    """One session writes, and both it and another one read."""
    choices = random.Random(seed)
    templates = []
    for _ in range(4):
        templates += ["a: BEGIN", "a: SAVEPOINT p"]
        for _ in range(8):
            templates.append(f"a: {choices.choice(WRITES)}")
            may_fail = "a: INSERT INTO {table} VALUES ({id}, {n})"
            extras = [["a: SAVEPOINT p"], [may_fail, "a: ROLLBACK TO p"], []]
            templates += choices.choices(extras, [2, 1, 5])[0]
            templates.append(f"{choices.choice('aaab')}: {choices.choice(READS)}")
        templates.append(choices.choice(["a: COMMIT", "a: COMMIT", "a: ROLLBACK"]))
    for new_id, template in enumerate(templates, 100):
        names = {"table": choices.choice("tu"), "any": choices.choice("tus")}
        numbers = {"id": choices.randrange(6), "n": choices.randrange(300), "new_id": new_id}
        yield template.format(**names, **numbers)


class Schedules(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.postgres = Postgres()
        # Hashing the password for each new session would take longer than the schedules.
        (cls.postgres.folder / "data/pg_hba.conf").write_text("host all all 127.0.0.1/32 trust")
        cls.enterClassContext(cls.postgres)
        cls.nodes = cls.enterClassContext(started([Node() for _ in range(3)]))
        cls.postgres.sql(SCHEMA.format(options=""))
        cls.nodes[0].sql(SCHEMA.format(options="WITH (partitions = 3)"))

    def compare(self, steps):
        for server in (self.postgres, self.nodes[0]):
            with server.connect() as session:
                for statement in RESET:
                    session.execute(statement)
        schedule.compare([*steps, *FINAL_READS], self.postgres, self.nodes)

    def test_random_transactions(self):
        for seed in SEEDS:
            with self.subTest(seed=seed):
                self.compare(random_steps(seed))


for file in ("anomalies", "atomicity", "locks"):
    for name, steps in schedule.load(f"{file}.txt").items():
        test = partialmethod(Schedules.compare, steps)
        setattr(Schedules, f"test_{file}_{name.replace(' ', '_')}", test)
