"""Stages on one node: their rows, indexes and counters, and other numbers of shards."""

import signal
import unittest

from changes.follower import Follower
from federation.servers import Node, until
from transactions.cluster import killed

from .counters import await_shards, exchanges, explained

SCHEMA = """
CREATE STREAM orders (id INT, item INT, cents BIGINT, at TIMESTAMPTZ) PARTITION BY (id)
  WITH (partitions = 2, event_time = 'at', retention = '1 second');
CREATE TABLE items (item INT PRIMARY KEY, shelf TEXT);
CREATE TABLE shelves (shelf TEXT PRIMARY KEY, hall INT) WITH (everywhere = true);
INSERT INTO items SELECT n, 's' || n % 5 FROM generate_series(0, 19) n;
INSERT INTO shelves SELECT 's' || n, n % 2 FROM generate_series(0, 4) n
"""

FINAL = ", final_after = '5 seconds'"
WINDOW = "tumble(at, INTERVAL '20 seconds')"

# The rest of the options, and the query.
VIEWS = {
    "halls": """) AS SELECT hall, sum(cents) AS c, avg(cents::FLOAT8) AS a, count(*) AS n
        FROM orders JOIN items USING (item) JOIN shelves USING (shelf) GROUP BY 1""",
    "unmatched": ") AS SELECT cents, shelf FROM orders FULL JOIN items USING (item)",
    "ranked": """) AS SELECT id, rank() OVER (PARTITION BY shelf ORDER BY cents) AS r
        FROM orders JOIN items USING (item)""",
    "above": ") AS SELECT id FROM orders WHERE cents > (SELECT avg(cents) FROM orders)",
    "failing": ") AS SELECT item, count(DISTINCT 90 / cents) AS n FROM orders GROUP BY 1",
    "windows": f"""{FINAL}, retention = '1 minute') AS SELECT w, max(n) AS most FROM
        (SELECT {WINDOW} AS w, item, count(*) AS n FROM orders GROUP BY 1, 2) GROUP BY w
        EMIT FINAL""",
    "sessions": f"""{FINAL}) AS SELECT item, session(at, INTERVAL '30 seconds') AS s,
        count(*) AS n FROM orders WHERE cents < 70 GROUP BY 1, 2""",
    "pairs": f"""{FINAL}) AS SELECT a.at, b.id FROM orders a JOIN orders b ON a.item = b.item
        AND b.at BETWEEN a.at AND a.at + INTERVAL '30 seconds' EMIT FINAL""",
}


class Stages(unittest.TestCase):
    def setUp(self):
        self.node = self.enterContext(Node("--segment-age=200ms"))
        self.sql = self.node.sql
        for statement in SCHEMA.split(";"):
            self.sql(statement)
        self.count = 0

    def order(self, count=100, item="n % 23"):
        """Appends an order for each second. Every seventeenth is late."""
        self.sql(f"""INSERT INTO orders SELECT n, {item}, n * 37 % 101,
            to_timestamp(1700000000 + n - CASE n % 17 WHEN 0 THEN 50 ELSE 0 END)
            FROM generate_series({self.count + 1}, {self.count + count}) n""")
        self.count += count

    def change_and_compare(self):
        self.order()
        self.sql(f"UPDATE items SET shelf = 's{self.count % 3}' WHERE item % 7 = {self.count % 7}")
        self.sql("UPDATE shelves SET hall = hall + 1 WHERE shelf = 's1'")
        for view in VIEWS:
            rows, notices = self.node.noticed(f"TABLE {view}")
            expected, expected_notices = self.node.noticed(f"TABLE whole_{view}")
            self.assertTrue(expected, view)
            self.assertCountEqual(rows, expected, view)
            self.assertEqual(notices, expected_notices.replace("whole_", ""))

    def test_any_number_of_shards_keeps_the_history(self):
        for view, rest in VIEWS.items():
            for name in (view, f"whole_{view}"):
                self.sql(f"CREATE MATERIALIZED VIEW {name} WITH (dataflow = true {rest}")
        self.change_and_compare()
        until(lambda: self.sql("SELECT count(*) FROM orders") == [(0,)])
        for shards in (5, 2):
            for view in VIEWS:
                self.sql(f"ALTER MATERIALIZED VIEW {view} SET (shards = {shards})")
            for view in VIEWS:
                await_shards(self.node, view, shards)
            self.change_and_compare()
        with killed(self.node):
            pass
        self.change_and_compare()

        # The shards have no entry that a whole copy has freed.
        for view in ("windows", "sessions", "pairs"):
            size = "SELECT sum(state_bytes) FROM system.views WHERE view = '{}'".format
            self.assertEqual(self.sql(size(view)), self.sql(size(f"whole_{view}")), view)

    def test_an_index_gives_pages_totals_and_ranks_of_all_shards(self):
        for name, options in [("v", "shards = 4"), ("whole", "dataflow = true")]:
            self.sql(f"""CREATE MATERIALIZED VIEW {name} WITH ({options}) AS
                SELECT item, cents FROM orders""")
        self.order(3000)
        self.sql("TABLE v")
        self.sql("CREATE INDEX ON v (cents DESC, item)")
        ranked = "SELECT * FROM (SELECT *, rank() OVER (ORDER BY cents DESC) AS r FROM {}) WHERE "
        until(
            lambda: "WindowAgg" not in str(self.sql(f"EXPLAIN ANALYZE {ranked.format('v')} r < 9"))
        )
        self.order(2000)
        page = "SELECT * FROM {} ORDER BY cents DESC, item LIMIT 5 OFFSET "
        for query in [
            *(page + str(offset) for offset in (0, 1, 2500, 2501, 4998, 5000)),
            "SELECT count(*) FROM {} WHERE cents > 40",
            ranked + "r BETWEEN 900 AND 1000 ORDER BY 1, 2",
            ranked + "item = 3 AND cents < 5 ORDER BY 2",
        ]:
            self.assertEqual(self.sql(query.format("v")), self.sql(query.format("whole")), query)

    def test_aggregates_are_combined_and_a_hot_key_has_its_share(self):
        self.sql("""CREATE MATERIALIZED VIEW v WITH (shards = 4) AS
            SELECT item, sum(id) AS total, max(cents) AS most FROM orders GROUP BY item""")
        self.order(3000)
        self.sql("TABLE v")
        self.assertNotIn("hot key", str(explained(self.node, "v")))
        self.order(2000, item="77")
        self.assertEqual(self.sql("SELECT sum(total) FROM v"), [(5000 * 5001 // 2,)])
        [exchange] = exchanges(self.node, "v")
        self.assertIn("by item: brings combined aggregates to stage 1", exchange.text)
        self.assertIn("(hot key: 77, with 40.0 %)", exchange.text)
        self.assertLess(exchange.rows, 100)

    def test_a_change_of_shards_is_checked(self):
        self.sql("CREATE VIEW plain AS TABLE items")
        self.sql("CREATE MATERIALIZED VIEW recent AS SELECT id FROM orders WHERE at > now()")
        self.sql("CREATE MATERIALIZED VIEW fold AS SELECT item, count(*) FROM orders GROUP BY 1")
        self.order()
        self.sql("TABLE fold")
        # A fold holds its events until it is flushed, as it is at a stop.
        self.node.kill(signal.SIGTERM)
        self.node.start()
        until(lambda: self.sql("SELECT count(*) FROM orders") == [(0,)])
        for change, cause in [
            ("plain SET (shards = 2)", "plain view"),
            ("recent SET (shards = 2)", "cannot use now()"),
            ("fold SET (shards = 2)", "accept_history_loss"),
            ("fold SET (shards = 65)", "from 1 to 64"),
            ("fold SET (shards = 2, shards = 3)", "given twice"),
            ("fold SET (replicas = 2)", "only to a view with shards"),
        ]:
            self.assertIn(cause, self.node.error(f"ALTER MATERIALIZED VIEW {change}"))


class Layers(unittest.TestCase):
    def setUp(self):
        self.node = self.enterContext(Node("--segment-age=200ms"))
        self.sql = self.node.sql
        self.sql("CREATE STREAM s (k INT) PARTITION BY (k) WITH (partitions = 1)")

    def create(self, *views):
        for view in views:
            self.sql(f"CREATE MATERIALIZED VIEW {view}")

    def test_no_view_loses_the_history_of_those_below_it(self):
        counts = "SELECT k, count(*) AS n FROM s GROUP BY 1"
        self.create(
            f"fold AS {counts}",
            f"sharded WITH (shards = 2) AS {counts}",
            "layered WITH (dataflow = true) AS SELECT sum(n) AS n FROM fold",
            "above AS SELECT sum(n) AS n FROM sharded",
        )
        self.sql("INSERT INTO s SELECT n % 3 FROM range(12) g (n)")
        self.sql("ALTER STREAM s SET (retention = '1 second')")
        self.sql("TABLE sharded")
        self.node.kill(signal.SIGTERM)
        self.node.start()
        until(lambda: self.sql("TABLE s") == [], 120)
        for view in "layered", "fold":
            error = self.node.error(f"ALTER MATERIALIZED VIEW {view} SET (shards = 2)")
            self.assertIn("without the events", error)
        self.sql("CREATE INDEX ON above (n)")
        self.assertIn("changes of sharded", str(explained(self.node, "above")))
        self.assertEqual(self.sql("SELECT * FROM layered, above"), [(12, 12)])

        self.sql("DROP MATERIALIZED VIEW layered")
        self.assertIn(
            "OR REPLACE", self.node.error("ALTER MATERIALIZED VIEW fold SET (shards = 2)")
        )
        self.sql(f"""CREATE OR REPLACE MATERIALIZED VIEW fold
            WITH (shards = 2, accept_history_loss = true) AS {counts}""")

    def test_shards_do_not_end_the_changes_of_a_view_above(self):
        total = "SELECT sum(n) AS n FROM counts"
        self.create(
            "counts WITH (dataflow = true) AS SELECT k, count(*) AS n FROM s GROUP BY 1",
            f"total WITH (history = '1 hour') AS {total}",
        )
        with Follower([self.node], "total") as follower:
            follower.reach()
            self.sql("ALTER MATERIALIZED VIEW counts SET (shards = 2)")
            await_shards(self.node, "counts", 2)
            self.sql("INSERT INTO s VALUES (1), (2)")
            follower.reach()
        for tables in "pg_tables", "information_schema.tables":
            self.assertNotIn("alluvium_changes", str(self.sql(f"SELECT * FROM {tables}")))

    def test_the_latest_event_of_a_key_stays_so_through_a_growth(self):
        latest = "latest AS SELECT DISTINCT ON (k) k, v FROM s ORDER BY k,"
        self.sql("ALTER STREAM s ADD COLUMN v INT")
        self.create(f"{latest} _offset DESC")
        self.sql("INSERT INTO s SELECT n % 20, 1 FROM range(60) g (n)")
        grow = "ALTER STREAM s SET (partitions = 2)"
        self.assertIn("_partition before _offset", self.node.error(grow))
        self.sql(f"CREATE OR REPLACE MATERIALIZED VIEW {latest} _partition DESC, _offset DESC")
        until(lambda: self.sql(grow))
        self.sql("INSERT INTO s SELECT n, 2 FROM range(20) g (n)")
        self.assertEqual(self.sql("SELECT v, count(*) FROM latest GROUP BY 1"), [(2, 20)])
        _, notices = self.node.noticed("CREATE VIEW late AS SELECT max(_offset) FROM s")
        self.assertIn("_partition before _offset", notices)
