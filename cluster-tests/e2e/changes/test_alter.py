"""Which changes of a table or stream end a subscription, and which leave its frontier valid."""

import psycopg
from row_security.case import Case

HARMLESS = [
    "ALTER TABLE {} ADD CHECK (n > 0)",
    "ALTER TABLE {} ALTER n SET DEFAULT 4",
    "COMMENT ON TABLE {} IS 'text'",
]
OF_COLUMNS = ["ADD COLUMN extra INT", "ALTER extra TYPE BIGINT", "DROP COLUMN extra"]


class Alter(Case):
    def create(self, kind, name):
        self.name, self.last = name, 0
        key = "PRIMARY KEY" if kind == "TABLE" else ""
        self.node.sql(f"CREATE {kind} {name} (id INT {key}, n INT) WITH (partitions = 1)")
        view = f"CREATE MATERIALIZED VIEW {name}"
        self.node.sql(f"{view}_rows AS SELECT id FROM {name}")
        self.node.sql(f"{view}_fold AS SELECT id, count(*) AS c FROM {name} GROUP BY id")
        return [f"{name}_rows", f"{name}_fold"]

    def subscribe(self, name, frontier=None):
        session = self.enterContext(self.node.connect())
        self.at_deadline(session.cancel)
        start = f"FROM FRONTIER '{frontier}'" if frontier else ""
        session.execute("BEGIN")
        session.execute(f"DECLARE changes CURSOR FOR SUBSCRIBE TO {name} {start}")
        self.addCleanup(session.close)
        return session.cursor(row_factory=psycopg.rows.dict_row)

    def write(self):
        self.last += 1
        self.node.sql(f"INSERT INTO {self.name} VALUES ({self.last}, {self.last})")

    def receive(self, cursor):
        """Checks that the next row is the latest one, and returns its frontier."""
        row = cursor.execute("FETCH 1 FROM changes").fetchone()
        self.assertEqual(row["id"], self.last)
        self.assertTrue(row["_frontier"])
        return row["_frontier"]

    def check_goes_on(self, names, statements):
        cursors = {name: self.subscribe(name) for name in names}
        self.write()
        frontiers = {name: self.receive(cursors[name]) for name in names}
        for statement in statements:
            self.node.sql(statement.format(self.name))
            self.write()
            for name in names:
                with self.subTest(statement, name=name):
                    before, frontiers[name] = frontiers[name], self.receive(cursors[name])
                    self.receive(self.subscribe(name, before))

    def frontier_at_end(self, action, reason):
        cursor = self.subscribe(self.name)
        self.write()
        frontier = self.receive(cursor)
        self.node.sql(f"ALTER TABLE {self.name} {action}")
        self.write()
        with self.assertRaisesRegex(psycopg.Error, reason):
            self.receive(cursor)
        return frontier

    def test_subscribers_go_on_while_a_table_keeps_its_columns(self):
        own = [
            "CREATE INDEX ON {} (n)",
            "ALTER TABLE {} ADD UNIQUE (n)",
            "ALTER TABLE {} ALTER n SET NOT NULL",
            "ALTER TABLE {} ALTER n DROP NOT NULL",
            "ALTER TABLE {} SET (history = '2 hours')",
        ]
        self.check_goes_on(["a", *self.create("TABLE", "a")], HARMLESS + own)

    def test_subscribers_go_on_while_a_stream_keeps_its_columns(self):
        own = ["ALTER STREAM {} SET (retention = '2 days')"]
        self.check_goes_on(["b", *self.create("STREAM", "b")], HARMLESS + own)

    def test_columns_that_a_view_does_not_read_can_change(self):
        statements = [f"ALTER TABLE {{}} {it}" for it in [*OF_COLUMNS, "RENAME n TO m"]]
        self.check_goes_on(self.create("TABLE", "c"), statements)
        self.check_goes_on(self.create("STREAM", "d"), statements)

    def test_a_stream_with_other_columns_resumes(self):
        self.create("STREAM", "e")
        for action in OF_COLUMNS:
            self.receive(self.subscribe("e", self.frontier_at_end(action, "have changed")))

    def test_a_table_with_other_columns_needs_a_snapshot(self):
        self.create("TABLE", "f")
        for action in OF_COLUMNS:
            frontier = self.frontier_at_end(action, "was altered")
            with self.assertRaisesRegex(psycopg.Error, "FROM SNAPSHOT"):
                self.receive(self.subscribe("f", frontier))
