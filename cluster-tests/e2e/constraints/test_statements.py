"""Scripts and a dump give the results, SQLSTATEs and constraint names that PostgreSQL gives."""

import subprocess
import unittest
from pathlib import Path

import psycopg
from clients.reference_server import programs
from federation.servers import PASSWORD, Node, Postgres

DUMPED = """
CREATE TABLE "Users" (id SERIAL PRIMARY KEY, mail VARCHAR(40) UNIQUE, n INT CHECK (n > 0));
CREATE TABLE posts (id BIGINT GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    author INT REFERENCES "Users" ON DELETE CASCADE, slug TEXT);
CREATE UNIQUE INDEX ON posts (slug);
COMMENT ON TABLE posts IS 'texts';
CREATE VIEW mails AS SELECT mail FROM "Users";
INSERT INTO "Users" (mail, n) VALUES ('a', 1), ('b', 2);
INSERT INTO posts (author, slug) VALUES (1, 'x')"""
AFTER_RESTORE = """\
INSERT INTO "Users" (mail) VALUES ('c') RETURNING id
INSERT INTO posts (slug) VALUES ('y') RETURNING id
!INSERT INTO "Users" (mail) VALUES ('a')
!INSERT INTO "Users" (id) VALUES (1)
!UPDATE "Users" SET n = 0
!UPDATE posts SET slug = 'x'
SELECT * FROM mails ORDER BY 1
CREATE TABLE late (id INT NOT NULL, n INT); INSERT INTO late VALUES (1, 1), (2, 1)
CREATE MATERIALIZED VIEW sums AS SELECT n, count(*) AS c FROM late GROUP BY n
!ALTER TABLE ONLY late ADD PRIMARY KEY (n)
ALTER TABLE ONLY late ADD PRIMARY KEY (id)
UPDATE late SET n = 2 WHERE id = 2
REFRESH MATERIALIZED VIEW sums
SELECT * FROM sums ORDER BY 1"""


def outcome(session, text):
    """Returns what must be equal, and the message of an error."""
    try:
        cursor = session.execute(text)
    except psycopg.Error as error:
        has_key = error.sqlstate == "23505" and text.startswith(("INSERT", "UPDATE"))
        detail = error.diag.message_detail if has_key else None
        return (error.sqlstate, error.diag.constraint_name, detail), str(error)
    # A view is built in the background, so its tag cannot count its rows.
    tag = None if text.startswith("CREATE MATERIALIZED") else cursor.statusmessage
    return (tag, cursor.description and cursor.fetchall()), None


class Statements(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.postgres = cls.enterClassContext(Postgres())

    def setUp(self):
        self.node = self.enterContext(Node())
        self.database = self.id().rpartition(".")[2]
        self.postgres.sql(f"CREATE DATABASE {self.database}")

    def compare(self, script):
        ours = self.enterContext(self.node.connect())
        theirs = self.enterContext(self.postgres.connect(dbname=self.database))
        differences = []
        for line in script.splitlines():
            if line.startswith("--"):
                continue
            expected, cause = outcome(theirs, line.removeprefix("!"))
            self.assertEqual(cause is not None, line.startswith("!"), (line, cause))
            found, message = outcome(ours, line.removeprefix("!"))
            if found != expected:
                differences.append(f"{line}\n  {found} instead of {expected}: {message}")
        if differences:
            self.fail("\n".join(differences))

    def compare_file(self, name):
        self.compare((Path(__file__).parent / "scripts" / name).read_text())

    def test_sequences(self):
        self.compare_file("sequences.sql")

    def test_constraints(self):
        self.compare_file("constraints.sql")

    def test_expressions(self):
        self.compare_file("expressions.sql")

    def test_migrations(self):
        self.compare_file("migrations.sql")

    def test_an_outer_table_comes_before_a_struct_of_its_name(self):
        self.node.sql("""CREATE TABLE customer (id INT PRIMARY KEY);
            CREATE STREAM orders (own INT, customer STRUCT<id INT, age INT>)""")
        self.node.sql("""INSERT INTO customer VALUES (1), (2);
            INSERT INTO orders VALUES (2, named_struct('id', 2, 'age', 30))""")
        query = """SELECT id FROM customer
            WHERE EXISTS (SELECT FROM orders WHERE own = customer.id AND customer.age = 30)"""
        self.assertEqual(self.node.sql(query), [(2,)])

    def test_a_key_is_refused_before_the_copy_if_a_view_could_not_follow(self):
        self.node.sql("CREATE TABLE late (id INT NOT NULL); INSERT INTO late VALUES (1)")
        self.node.sql("CREATE MATERIALIZED VIEW none AS SELECT count(*) FROM late WHERE false")
        with self.assertRaisesRegex(psycopg.Error, 'view "none" must be dropped or replaced'):
            self.node.sql("ALTER TABLE late ADD PRIMARY KEY (id)")
        self.assertEqual(self.node.sql("SELECT name FROM system.streams"), [("late",)])
        self.node.sql("DROP MATERIALIZED VIEW none; ALTER TABLE late ADD PRIMARY KEY (id)")
        self.assertEqual(self.node.sql("TABLE late"), [(1,)])

    def test_a_dump_of_postgresql_restores(self):
        self.postgres.sql(DUMPED, dbname=self.database)
        login = {"PGHOST": "127.0.0.1", "PGUSER": "postgres", "PGPASSWORD": PASSWORD}
        dump = [f"{programs()}/pg_dump", f"--port={self.postgres.port}", self.database]
        text = subprocess.check_output(dump, env=login)
        login["PGOPTIONS"] = "-c alluvium.foreign_keys=not_enforced"
        restore = [f"{programs()}/psql", f"--port={self.node.port}", "-X", "-vON_ERROR_STOP=1"]
        done = subprocess.run(restore, input=text, env=login, capture_output=True)
        self.assertEqual(done.returncode, 0, done.stderr)
        self.compare(AFTER_RESTORE)
        names = self.node.sql("SELECT name FROM system.streams ORDER BY 1")
        self.assertEqual(names, [("Users",), ("late",), ("posts",)])
