"""Views that compare with `now()`, over a stream with an event time and over a table."""

import unittest

from federation.servers import Node, until

VIEWS = {
    "recent": "SELECT room, count(*) FROM visits WHERE at > now() - INTERVAL '24 hours' GROUP BY 1",
    "quiet": "SELECT room FROM visits GROUP BY 1 HAVING max(at) < now() - INTERVAL '2 hours'",
}

VISITS = """(1, 'hall', now() - INTERVAL '1 minute'), (2, 'hall', now() - INTERVAL '2 days'),
  (3, 'attic', now() - INTERVAL '5 hours'), (4, 'cellar', now() - INTERVAL '30 hours')"""


class Now(unittest.TestCase):
    def check(self, create: str) -> None:
        node = self.enterContext(Node())
        node.sql(create)
        for name, query in VIEWS.items():
            node.sql(f"CREATE MATERIALIZED VIEW {name} AS {query}")
        node.sql(f"INSERT INTO visits VALUES {VISITS}")
        self.assertCountEqual(node.sql("TABLE recent"), [("hall", 1), ("attic", 1)])
        self.assertCountEqual(node.sql("TABLE quiet"), [("attic",), ("cellar",)])

        node.sql("INSERT INTO visits VALUES (5, 'shed', now() - INTERVAL '7199 seconds')")
        until(lambda: ("shed",) in node.sql("TABLE quiet"))

    def test_over_a_stream(self) -> None:
        self.check(
            "CREATE STREAM visits (id INT, room TEXT NOT NULL, at TIMESTAMPTZ NOT NULL)"
            " WITH (event_time = 'at')"
        )

    def test_over_a_table(self) -> None:
        self.check("CREATE TABLE visits (id INT PRIMARY KEY, room TEXT, at TIMESTAMPTZ)")
