"""`EMIT FINAL` over the shapes of windowed views, through other views and with shards."""

import itertools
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
            "best": f"SELECT *, rank() OVER (PARTITION BY w ORDER BY n) FROM ({counts('a')}) x",
            "instants": "SELECT at, count(*) AS n FROM a GROUP BY at",
            "over_a_view": "SELECT tumble(w, INTERVAL '1 hour') AS h, max(n) AS most "
            "FROM folded GROUP BY 1",
        }
        for view, query in shapes.items():
            delay = "" if view in ("labelled", "best") else "AFTER '5 seconds'"
            node.sql(f"CREATE MATERIALIZED VIEW {view} AS {query} EMIT FINAL {delay}")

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
        released = f"CREATE MATERIALIZED VIEW v AS {ranked} EMIT FINAL AFTER '1 second'"
        self.assertIn("write just EMIT FINAL", node.noticed(released)[1])

    def test_a_view_reads_the_final_rows_of_another(self) -> None:
        node = self.enterContext(Node())
        create_streams(node)
        node.sql("CREATE TABLE sites (site INT PRIMARY KEY, name TEXT)")
        node.sql("INSERT INTO sites VALUES (1, 'one')")
        node.sql(
            "CREATE MATERIALIZED VIEW minutes WITH (final_after = '5 seconds') "
            f"AS {counts('a')} EMIT FINAL"
        )
        node.sql(
            "CREATE MATERIALIZED VIEW named AS SELECT name, n FROM minutes JOIN sites USING (site)"
        )
        node.sql(
            "CREATE MATERIALIZED VIEW hours AS SELECT sum(n)::int AS n FROM minutes "
            "GROUP BY tumble(w, INTERVAL '1 hour') EMIT FINAL"
        )

        # The event at 10 expires.
        for second, named, hours in [
            (0, [], []),
            (64, [], []),
            (65, [1], []),
            (10, [1], []),
            (3 * 3600, [1, 2], [(3,)]),
        ]:
            append(node, "a", second, 1)
            self.assertCountEqual(node.sql("TABLE named"), [("one", n) for n in named], second)
            self.assertEqual(node.sql("TABLE hours"), hours, second)
        for view in ["named", "hours"]:
            self.assertEqual(node.sql(f"AUDIT VIEW {view}")[0][5], "equal", view)

    def test_shards_give_the_rows_of_a_whole_copy(self) -> None:
        node = self.enterContext(Node())
        create_streams(node)
        queries = {
            "windows": f"{counts('a')} EMIT FINAL",
            "sessions": "SELECT site, session(at, INTERVAL '30 seconds') AS s, count(*) AS n "
            "FROM a GROUP BY 1, 2 EMIT FINAL",
            "pairs": "SELECT a.site, a.at, b.at AS later FROM a LEFT JOIN b ON a.site = b.site "
            "AND b.at BETWEEN a.at AND a.at + INTERVAL '10 seconds' EMIT FINAL",
        }
        for view, query in queries.items():
            for name, more in [(view, ""), (f"divided_{view}", ", shards = 3")]:
                options = f"final_after = '5 seconds'{more}"
                _, notices = node.noticed(
                    f"CREATE MATERIALIZED VIEW {name} WITH ({options}) AS {query}"
                )
                self.assertNotIn("nothing bounds", notices)

        for second in [0, 20, 70, 3, 200]:
            append(node, "a", second, *range(8))
            append(node, "b", second + 1, *range(0, 8, 2))
            for view in queries:
                expected = node.sql(f"TABLE {view}")
                self.assertCountEqual(node.sql(f"TABLE divided_{view}"), expected, view)
        for view in queries:
            self.assertTrue(node.sql(f"TABLE {view}"), view)
            verdicts = [row[5] for row in node.sql(f"AUDIT VIEW divided_{view}")]
            self.assertEqual(verdicts, ["equal"] * 3, view)

    def test_shards_send_the_windows_that_silence_closes(self) -> None:
        node = self.enterContext(Node())
        create_streams(node)
        node.sql(
            "CREATE MATERIALIZED VIEW v WITH (final_after = '1 second', idle_after = '1 second', "
            "shards = 2) AS SELECT site, at, count(*) FROM a GROUP BY 1, 2 EMIT FINAL"
        )
        soon = "now() + INTERVAL '2 seconds'"
        node.sql(f"INSERT INTO a SELECT n, {soon} FROM generate_series(0, 7) g (n)")
        session = self.enterContext(node.connect())
        rows = session.cursor().stream("SUBSCRIBE TO v FROM SNAPSHOT")
        self.addCleanup(rows.close)
        sites = (row[1] for row in rows if row[0] == "upsert")
        self.assertCountEqual(itertools.islice(sites, 8), range(8))
