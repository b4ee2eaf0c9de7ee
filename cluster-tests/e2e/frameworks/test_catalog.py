"""The catalog beside PostgreSQL's, and schemas that are copied by pg_dump and SHOW CREATE."""

import unittest

from federation.servers import Node, Postgres, allow
from row_security import case

from .test_programs import SHOP, run

ORDERS = """
    CREATE SCHEMA sales;
    CREATE SEQUENCE sales.tickets INCREMENT BY 5 START WITH 100;
    CREATE TABLE sales."Orders" (
        id BIGINT GENERATED ALWAYS AS IDENTITY,
        "Line" SMALLINT DEFAULT 1,
        item INTEGER REFERENCES items (id) ON DELETE CASCADE NOT ENFORCED,
        ticket BIGINT DEFAULT nextval('sales.tickets'),
        tags TEXT[],
        details JSONB DEFAULT '{}',
        price NUMERIC(8, 2),
        placed TIMESTAMP(3),
        CONSTRAINT by_line PRIMARY KEY ("Line", id)
    );
    CREATE UNIQUE INDEX one_ticket ON sales."Orders" (ticket) WHERE item > 0;
    INSERT INTO sales."Orders" (item, tags, price) VALUES (2, '{a,"b c"}', 1.50)"""
EVENTS = """
    CREATE STREAM clicks (who TEXT, at TIMESTAMPTZ) PARTITION BY (who)
        WITH (partitions = 2, event_time = at, retention = '30 days');
    INSERT INTO clicks VALUES ('ann', now());
    CREATE MATERIALIZED VIEW by_kind_and_item WITH (history = '1 hour') AS
        SELECT items.kind, item FROM items JOIN sales."Orders" AS o ON item = items.id;
    CREATE FUNCTION stock_of(wanted TEXT DEFAULT 'saw') RETURNS INTEGER LANGUAGE sql
        AS 'SELECT stock FROM items WHERE name = wanted';
    CREATE VIEW best AS SELECT max(total) AS most FROM totals -- of any kind"""
OURS = "IN ('public', 'sales')"
QUERIES = [
    f"SELECT * FROM pg_indexes WHERE schemaname {OURS}",
    """SELECT indexrelid::regclass, indkey, indoption, indkey[0], indisunique, indisprimary
        FROM pg_index WHERE indrelid IN ('items'::regclass, 'sales."Orders"'::regclass)""",
    f"""SELECT conname, contype, conkey, confkey, confrelid::regclass, conindid::regclass,
        replace(pg_get_constraintdef(oid), ' NOT ENFORCED', '')
        FROM pg_constraint WHERE connamespace::regnamespace::text {OURS}""",
    f"""SELECT table_name, column_name, column_default, data_type, udt_name, is_nullable,
        character_maximum_length, datetime_precision, identity_generation, identity_maximum
        FROM information_schema.columns WHERE table_schema {OURS} AND table_name <> 'totals'""",
    f"""SELECT constraint_name, constraint_type, column_name, ordinal_position,
        position_in_unique_constraint FROM information_schema.table_constraints AS t
        JOIN information_schema.key_column_usage USING (constraint_name)
        WHERE t.table_schema {OURS}""",
    f"""SELECT constraint_name, table_name, column_name
        FROM information_schema.constraint_column_usage WHERE table_schema {OURS}""",
    "SELECT unique_constraint_name, delete_rule FROM information_schema.referential_constraints",
    "SELECT sequence_name, data_type, increment FROM information_schema.sequences",
    "SELECT sequencename, start_value, max_value, last_value FROM pg_sequences",
    """SELECT obj_description('items'::regclass), col_description('items'::regclass, 3),
        pg_get_serial_sequence('sales."Orders"', 'id'), to_regclass('none'), pg_typeof(true)""",
    r"\d items",
    r"\d by_kind",
    r"\d items_id_seq",
]
RELATIONS = ["items", 'sales."Orders"', "clicks", "totals", "by_kind_and_item", "best"]


def psql(server, script, **variables):
    return run(server, "psql", "-XAtq", "--set=ON_ERROR_STOP=1", stdin=script, **variables)


def dump(node):
    """Returns a dump without the random key that guards it."""
    lines = run(node, "pg_dump").splitlines(keepends=True)
    return "".join(line for line in lines if "restrict " not in line)


class Catalog(unittest.TestCase):
    maxDiff = None

    def setUp(self):
        self.postgres = self.enterContext(Postgres())
        self.node = self.enterContext(Node(allow(self.postgres)))
        psql(self.node, SHOP + ORDERS)

    def test_the_tables_have_the_rows_of_postgres(self):
        self.postgres.sql(SHOP + ORDERS.replace("NOT ENFORCED", ""))
        login = {"PGUSER": "postgres", "PGDATABASE": "postgres"}
        login["PGPASSWORD"] = self.postgres.login["password"]
        for query in QUERIES:
            with self.subTest(query):
                expected = sorted(psql(self.postgres, query, **login).splitlines())
                self.assertTrue(expected)
                self.assertEqual(sorted(psql(self.node, query).splitlines()), expected)

    def test_a_dump_restores_into_an_equal_database(self):
        psql(self.node, EVENTS)
        first = dump(self.node)
        copy = self.enterContext(Node())
        psql(copy, first)
        self.assertEqual(dump(copy), first)
        for name in RELATIONS:
            self.assertCountEqual(copy.sql(f"TABLE {name}"), self.node.sql(f"TABLE {name}"))
        self.assertEqual(copy.sql("SELECT stock_of()"), [(2,)])
        shown = "SHOW CREATE STREAM clicks"
        self.assertEqual(copy.sql(shown), self.node.sql(shown))
        self.assertEqual(copy.sql("INSERT INTO items (name) VALUES ('awl') RETURNING id"), [(3,)])
        self.assertIn("items_name_key", copy.error("INSERT INTO items (name) VALUES ('saw')"))

    def test_show_create_gives_statements_that_create_the_same(self):
        self.postgres.sql("CREATE TABLE far (kind TEXT PRIMARY KEY, total BIGINT)")
        psql(self.node, EVENTS)
        secret, server = self.postgres.server("pg").split(";")
        more = f"""{secret}; {server};
            CREATE FOREIGN TABLE near SERVER pg OPTIONS (table_name 'far');
            CREATE SOURCE polled FROM near INTO copied OPTIONS (mode 'poll');
            CREATE SINK sent FROM totals INTO near;
            CREATE ROLE clerk WITH (max_queries = 4);
            CREATE POLICY own ON items FOR UPDATE TO clerk USING (id > 1) WITH CHECK (id > 2)"""
        psql(self.node, more)
        copy = self.enterContext(Node(allow(self.postgres)))
        copy.sql(secret)
        objects = """SCHEMA sales, SEQUENCE sales.tickets, TABLE items, TABLE sales."Orders",
            INDEX by_kind, STREAM clicks, MATERIALIZED VIEW totals, VIEW best, SERVER pg,
            MATERIALIZED VIEW by_kind_and_item, FOREIGN TABLE near, SOURCE polled, SINK sent,
            FUNCTION stock_of, ROLE clerk, POLICY own ON items"""
        for name in objects.split(","):
            statements = self.node.sql(f"SHOW CREATE {name}")
            for (statement,) in statements:
                copy.sql(statement)
            self.assertEqual(copy.sql(f"SHOW CREATE {name}"), statements)
        self.assertEqual(copy.sql("SHOW CREATE SECRET pg"), [("CREATE SECRET pg AS <hidden>",)])
        self.assertNotIn("near", dump(copy))


class Privileges(case.Case):
    def test_a_user_sees_only_what_is_granted(self):
        self.node.sql(SHOP)
        self.node.sql(f"CREATE USER ann PASSWORD '{case.PASSWORD}'")
        for table in "pg_indexes", "pg_constraint", "pg_sequences":
            self.assertEqual(self.node.sql(f"SELECT 1 FROM {table}", user="ann"), [])
        for statement in "SHOW CREATE VIEW totals", "CREATE TEMP TABLE t (n INT)":
            self.assertIn("permission denied", self.node.error(statement, user="ann"))
        for statement in "SHOW CREATE INDEX by_kind", "SELECT 'items'::regclass":
            self.assertIn("does not exist", self.node.error(statement, user="ann"))

        # A dump must not silently lack the rows that a policy hides.
        self.node.sql("GRANT SELECT ON items TO ann; CREATE POLICY p ON items USING (id = 1)")
        self.assertEqual(self.node.sql("SELECT id FROM items", user="ann"), [(1,)])
        error = self.node.error("SELECT id FROM items", user="ann", options="-c row_security=off")
        self.assertIn("row_security is off", error)
