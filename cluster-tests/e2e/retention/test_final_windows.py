"""`EMIT FINAL` over the shapes of windowed views."""

import unittest

from federation.servers import Node

START = 1_600_000_020
MINUTE = "tumble(at, INTERVAL '1 minute')"


def counts(stream: str, name: str = "n") -> str:
    return f"SELECT site, {MINUTE} AS w, count(*) AS {name} FROM {stream} GROUP BY 1, 2"


def create_streams(node: Node) -> None:
    for stream in "abc":
        node.sql(
            f"CREATE STREAM {stream} (site INT NOT NULL, at TIMESTAMPTZ NOT NULL) "
            "WITH (event_time = 'at', partitions = 1)"
        )


def append(node: Node, stream: str, second: int, *sites: int) -> None:
    rows = ", ".join(f"({site}, to_timestamp({START + second}))" for site in sites)
    node.sql(f"INSERT INTO {stream} VALUES {rows}")


class FinalWindows(unittest.TestCase):
    def test_each_shape_shows_its_rows_once_they_are_final(self) -> None:
        node = self.enterContext(Node())
        create_streams(node)
        node.sql(f"CREATE MATERIALIZED VIEW folded AS {counts('a')}")
        full = f"({counts('a')}) x FULL JOIN ({counts('b', 'm')}) y USING (site, w)"
        shapes = {
            "full_join": f"SELECT site, n, m FROM {full}",
            "three_inputs": f"SELECT site, w, n, m, o FROM {full} "
            f"FULL JOIN ({counts('c', 'o')}) z USING (site, w)",
            "both_streams": f"SELECT count(*) AS n FROM a GROUP BY {MINUTE} "
            f"UNION ALL SELECT count(*) FROM b GROUP BY {MINUTE}",
            "ranked": f"SELECT site, rank() OVER (PARTITION BY {MINUTE} ORDER BY site) FROM a",
            "labelled": f"SELECT label, w, n FROM ({counts('a')}) x "
            "JOIN (VALUES (1, 'one'), (2, 'two')) l (site, label) USING (site)",
            "instants": "SELECT at, count(*) AS n FROM a GROUP BY at",
            "over_a_view": "SELECT tumble(w, INTERVAL '1 hour') AS h, max(n) AS most "
            "FROM folded GROUP BY 1",
        }
        for view, query in shapes.items():
            options = "WITH (dataflow = true)" if view == "labelled" else ""
            final = "EMIT FINAL AFTER '5 seconds'"
            node.sql(f"CREATE MATERIALIZED VIEW {view} {options} AS {query} {final}")

        append(node, "a", 0, 1, 2, 2)
        append(node, "b", 1, 2, 3)
        append(node, "c", 2, 3, 4)
        expected = {view: node.sql(query) for view, query in shapes.items()}
        self.assertCountEqual(expected["full_join"], [(1, 1, None), (2, 2, 1), (3, None, 1)])
        for view in shapes:
            self.assertEqual(node.sql(f"TABLE {view}"), [], view)
        for stream in "abc":
            append(node, stream, 3 * 3600, 1)
        for view in shapes:
            self.assertCountEqual(node.sql(f"TABLE {view}"), expected[view], view)

    def test_a_shape_that_cannot_be_final_gets_a_remedy(self) -> None:
        node = self.enterContext(Node())
        create_streams(node)
        node.sql("CREATE TABLE sites (site INT PRIMARY KEY, name TEXT)")
        named = f"SELECT name, w, n FROM ({counts('a')}) x JOIN sites USING (site)"
        error = node.error(f"CREATE MATERIALIZED VIEW v AS {named} EMIT FINAL")
        self.assertIn("FOR SYSTEM_TIME AS OF", error)
        ranked = f"SELECT *, rank() OVER (PARTITION BY w ORDER BY n) FROM ({counts('a')}) x"
        _, notices = node.noticed(f"CREATE MATERIALIZED VIEW v AS {ranked} EMIT FINAL")
        self.assertIn("EMIT FINAL has no effect", notices)
