"""No statement discards the history of a dataflow, unless it says so."""

from federation.servers import until

from .case import Case

ACCEPT = "WITH (accept_history_loss = true)"


class Statements(Case):
    def test_history_is_kept_or_given_up_explicitly(self) -> None:
        [node] = self.start(1)

        # A stream can also get its retention when a dataflow reads it already.
        node.sql("CREATE STREAM hits (page INT)")
        node.sql("CREATE MATERIALIZED VIEW odd AS SELECT page FROM hits WHERE page % 2 = 1")
        node.sql("INSERT INTO hits VALUES (1), (2), (3)")
        node.sql("ALTER STREAM hits SET (retention = '1 second')")
        self.expire(node)
        self.expire(node, stream="hits")
        node.kill()
        node.start()
        self.assertCountEqual(node.sql("TABLE odd"), [(1,), (3,)])

        # These would build a view again.
        node.sql("ALTER STREAM orders SET (retention = 'forever')")
        self.order(node, 4)
        for statement in [
            "REBUILD VIEW shelves",
            "CREATE OR REPLACE MATERIALIZED VIEW large AS SELECT id FROM paid",
            "CREATE OR REPLACE VIEW paid AS SELECT id, cents FROM orders",
            "DELETE FROM orders WHERE id > 30",
            "BEGIN; DELETE FROM orders WHERE id = 31; COMMIT",
            "ALTER STREAM orders ALTER id DROP NOT NULL",
        ]:
            self.assertIn("accept_history_loss", node.error(statement), statement)

        # These keep the state.
        for statement in [
            "CREATE OR REPLACE MATERIALIZED VIEW large AS SELECT id FROM paid WHERE cents >= 50",
            "CREATE OR REPLACE VIEW paid AS SELECT id, cents FROM orders WHERE cents > 0",
            "CREATE INDEX by_cents ON shelves (cents)",
            "ALTER STREAM orders ADD note TEXT",
            "ALTER STREAM orders RENAME note TO remark",
            "ALTER TABLE items ADD weight INT",
            "ALTER STREAM orders RENAME TO sales",
            "ALTER VIEW paid RENAME TO settled",
            "ALTER VIEW settled RENAME TO paid",
            "ALTER STREAM sales RENAME TO orders",
            "ALTER STREAM orders RENAME cents TO price",
            "ALTER TABLE items RENAME shelf TO rack",
            "ALTER STREAM orders RENAME price TO cents",
        ]:
            node.sql(statement)
            self.assert_views(node)
        self.assertEqual(node.sql("AUDIT VIEW shelves")[0][5], "not comparable")

        # A new view, and one that gives its history up, start at the events that remain.
        _, notices = node.noticed("CREATE MATERIALIZED VIEW ids AS SELECT id FROM orders")
        self.assertIn("retention has deleted 30 of the events", notices)
        remaining = [(30,), (31,), (32,), (33,)]
        self.assertCountEqual(node.sql("TABLE ids"), remaining)
        self.assertEqual(node.sql("AUDIT VIEW ids")[0][5:], ("equal", 0, None, None, None))
        _, notices = node.noticed(f"REBUILD VIEW shelves {ACCEPT}")
        self.assertIn("its new generation omits them", notices)
        query = "SELECT id, cents + 50 AS cents FROM orders"
        replace = f"CREATE OR REPLACE VIEW paid {ACCEPT} AS {query}"
        self.assertIn('view "large" is built again', node.noticed(replace)[1])
        self.orders = self.orders[30:]
        until(lambda: self.assertCountEqual(node.sql("TABLE shelves"), self.expected()["shelves"]))
        self.assertCountEqual(node.sql("TABLE large"), remaining)
