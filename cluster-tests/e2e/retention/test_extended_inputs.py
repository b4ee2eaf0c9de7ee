"""A view gains columns, and the dataflows that contain it keep their history."""

from functools import partial

from federation.servers import until
from transactions.cluster import killed

from .folds import ANN
from .test_erasure_shapes import HORIZON, START, ShapeCase


class ExtendedInputs(ShapeCase):
    def replace(self, name, rest):
        self.node.sql(f"CREATE OR REPLACE MATERIALIZED VIEW {name} {rest}")
        for node in self.nodes:
            until(partial(lambda node: not any(row[7] for row in node.sql("SHOW VIEWS")), node))

    def test_a_measure_is_added_to_one_layer_after_the_other(self):
        minutes = f"""{HORIZON} AS SELECT {START} AS start, customer, count(*) AS n {{}}
            FROM orders GROUP BY 1, 2"""
        hours = f"""{HORIZON} AS SELECT date_trunc('hour', start) AS hour, customer,
            sum(n)::INT AS n {{}} FROM minutes GROUP BY 1, 2"""
        self.start(node_count=3, minutes=minutes.format(""), hours=hours.format(""))
        self.replace("minutes", minutes.format(", max(cents) AS most"))
        self.check("SELECT sum(n) FROM hours", (7,))
        self.replace("hours", hours.format(", max(most) AS most"))
        self.add(("bob", 2, 70, 24))
        others = [("bob", 2, 70), ("cy", 1, None), ("dan", 2, 300), ("eve", 1, 100)]
        self.check("SELECT customer, n, most FROM hours", (ANN, 2, 800), *others)
        self.erase()
        with killed(self.nodes[1]):
            pass
        self.check("SELECT customer, n, most FROM hours", *others)

    def test_only_a_replacement_with_the_same_rows_keeps_its_readers(self):
        paid = """CREATE OR REPLACE VIEW paid AS SELECT customer, cents {0} FROM (
            SELECT customer {0}, cents, rank() OVER (PARTITION BY item ORDER BY cents DESC) AS place
            FROM orders WHERE cents > 100) o WHERE place <= 2"""
        self.start(paid.format(""), total="AS SELECT sum(cents)::INT FROM paid")
        wider = paid.format(", item")
        for old, new in [
            ("> 100", "> 200"),
            ("<= 2", "<= 3"),
            ("DESC", "ASC"),
            ("cents, rank", "-cents AS cents, rank"),
            ("AS SELECT", "AS SELECT DISTINCT"),
        ]:
            with self.subTest(new):
                self.assertIn('builds view "total" again', self.node.error(wider.replace(old, new)))
        self.node.sql(wider)
        with killed(self.node):
            pass
        self.add(("fay", 3, 1000, 24))
        self.check("TABLE total", (3800,))
