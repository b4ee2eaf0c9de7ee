"""A new node reads the copies of other nodes while it builds its own."""

import unittest
from urllib.error import HTTPError

import alluvium_client
from federation.servers import Node, until

ROWS = 100_000

TABLE = f"""
CREATE TABLE items (id BIGINT PRIMARY KEY, name TEXT, shelf BIGINT) WITH (partitions = 2);
CREATE INDEX by_shelf ON items (shelf, id);
CREATE STREAM sales (id BIGINT) WITH (partitions = 1);
INSERT INTO sales VALUES (5), (6);
INSERT INTO items SELECT i, md5(i::text), i % 1000 FROM generate_series(1, {ROWS}) g (i);
SELECT count(*) FROM items
"""
NAMES = "SELECT name, count(*) AS n FROM items GROUP BY name"


class Forwarding(unittest.TestCase):
    def setUp(self) -> None:
        self.old = self.enterContext(Node())
        for statement in TABLE.split(";"):
            self.old.sql(statement)

    def node_that_reads_early(self, queries: list[str], expected: int) -> Node:
        """Returns a new node that has answered the queries before it was ready.

        The build can win the race on a busy machine, so a few nodes get a try.
        """
        for _ in range(3):
            new = self.enterContext(Node(seed=self.old))
            for query in queries:
                self.assertEqual(new.sql(query), [(expected,)])
            try:
                new.get("/readyz")
            except HTTPError:
                return new
        self.fail("each read has waited for the node's own copy")

    def test_a_table_is_read_and_written_before_the_node_is_ready(self) -> None:
        new = self.node_that_reads_early(["SELECT shelf FROM items WHERE id = 1005"], 5)

        # The results are the same whether the node has its copy by now or not.
        new.sql("UPDATE items SET shelf = 7000 WHERE id = 5")
        with alluvium_client.Client([new.client]) as client:
            found = client.lookup("items", {"shelf": 5}, limit=2, columns=["id"]).rows()
        self.assertEqual([row["id"] for row in found], [1005, 2005])
        joined = "SELECT shelf FROM sales JOIN items USING (id) ORDER BY id"
        self.assertEqual(new.sql(joined), [(7000,), (6,)])
        self.assertEqual(new.sql("SELECT count(*) FROM items"), [(ROWS,)])

    def test_a_table_that_has_gained_a_column_is_read_before_the_node_is_ready(self) -> None:
        self.old.sql("ALTER TABLE items ADD COLUMN tier INT DEFAULT 7")
        self.old.sql("UPDATE items SET tier = 8 WHERE id = 5")

        # The two nodes store the new column in different places.
        row = "id = 5 AND name = md5('5') AND shelf = 5"
        queries = [
            "SELECT tier + 1 FROM items WHERE id = 6",
            f"SELECT tier FROM items WHERE {row} AND tier = 8",
            f"SELECT max(tier) FROM items WHERE {row} AND tier > 7",
        ]
        self.node_that_reads_early(queries, 8)

    def test_views_and_moved_shards_are_read_before_they_are_built(self) -> None:
        views = {"whole": "", "sharded": "WITH (shards = 2, replicas = 1)"}
        for view, options in views.items():
            self.old.sql(f"CREATE MATERIALIZED VIEW {view} {options} AS {NAMES}")
        states = "SELECT DISTINCT view, state FROM system.views ORDER BY 1"
        until(lambda: self.old.sql(states) == [("sharded", "serving"), ("whole", "serving")])

        queries = [f"SELECT n FROM {view} WHERE name = md5('5')" for view in views]
        self.node_that_reads_early(queries, 1)
        self.assertEqual([self.old.sql(query) for query in queries], [[(1,)], [(1,)]])

    def test_views_with_now_are_read_as_of_one_recent_instant(self) -> None:
        # In each millisecond, one item moves from the first view to the second.
        [(start,)] = self.old.sql("SELECT now()")
        due = f"TIMESTAMPTZ '{start}' + {{}} * INTERVAL '1 millisecond'"
        for view, operator in (("pending", ">"), ("passed", "<=")):
            query = f"SELECT count(*) AS n FROM items WHERE {due.format('id')} {operator} now()"
            self.old.sql(f"CREATE MATERIALIZED VIEW {view} AS {query}")
            self.old.sql(f"TABLE {view}")

        # The other node moves its copy past the time of the statement.
        is_recent = f"SELECT (n = {ROWS} OR now() < {due.format('(n + 1)')})::INT FROM passed"
        new = self.node_that_reads_early([is_recent], 1)
        both = "SELECT pending.n + passed.n FROM pending, passed"
        self.assertEqual(new.sql(both), [(ROWS,)])
