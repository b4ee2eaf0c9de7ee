"""A customer whom only a field of JSON names is erased from the history of views."""

import json
from functools import partial

import psycopg
from federation.servers import Node, until
from transactions.cluster import killed, started

from .case import FLAGS
from .folds import ANN, FoldCase

WHO = "doc->'user'->>'name'"
ITEM = "(doc->>'item')::INT"

# After an erasure, each of these equals its query over the events of the others.
AGGREGATES = {
    "totals": f"SELECT {WHO} AS who, sum({ITEM}) AS n, max(doc::TEXT) AS d FROM $ GROUP BY 1",
    "spelled": "SELECT upper(doc#>>'{user,name}') || '!' AS who, count(*) AS n FROM $ GROUP BY 1",
    "named": f"SELECT coalesce({WHO}, 'guest') AS who, count(*) AS n FROM $ GROUP BY 1",
    "buyers": f"SELECT doc->>'item' AS item, count(DISTINCT {WHO}) AS n FROM $ GROUP BY 1",
}
OTHERS = {
    "documents": f"SELECT doc FROM $ WHERE {ITEM} > 0",
    "labelled": f"SELECT doc, coalesce({WHO}, 'guest') AS who FROM $",
    "united": f"SELECT {WHO} AS who, 'all' AS text FROM $"
    f" UNION ALL SELECT {WHO}, (doc->'item')::TEXT FROM $",
    "joined": f"SELECT {WHO} AS who, shelf FROM $ JOIN items ON item = {ITEM}",
    "enriched": f"SELECT doc, shelf FROM $ JOIN items ON item = {ITEM}",
    "latest": f"SELECT DISTINCT ON ({WHO}) doc FROM $ ORDER BY {WHO}, n DESC",
    "previous": f"SELECT n, {WHO} AS who, lag({WHO}) OVER (ORDER BY n) AS before FROM $",
}
VIEWS = {name: ("", query) for name, query in (AGGREGATES | OTHERS).items()}
VIEWS |= {f"{name}_rows": ("WITH (dataflow = true)", query) for name, query in AGGREGATES.items()}
VIEWS["sharded"] = ("WITH (shards = 2)", AGGREGATES["totals"])


class ErasedFields(FoldCase):
    def start_with(self, node_count: int, kind: str, views: dict[str, tuple[str, str]]) -> list:
        """`saved` keeps all events. Those of `orders` have expired."""
        nodes = [Node(f"--name=n{number}", *FLAGS) for number in range(node_count)]
        self.enterContext(started(nodes))
        node = nodes[0]
        columns = f"(n INT, doc {kind})"
        node.sql(f"CREATE STREAM orders {columns} WITH (retention = '1 second')")
        node.sql(f"CREATE STREAM saved {columns}")
        node.sql("CREATE STREAM idle (n INT)")
        node.sql("CREATE TABLE items (item INT PRIMARY KEY, shelf TEXT)")
        node.sql("INSERT INTO items VALUES (1, 'a'), (2, 'b')")
        for name, (options, query) in views.items():
            node.sql(f"CREATE MATERIALIZED VIEW {name} {options} AS {query.replace('$', 'orders')}")
        self.count = 0
        self.append(node, ANN, "bob", 7, None, "cy", ANN)
        for each in nodes:
            until(partial(self.has_expired, each))
        node.sql("ALTER STREAM orders SET (retention = '30 days')")
        return nodes

    def append(self, node: Node, *names: object) -> None:
        for name in names:
            self.count += 1
            # Her name in another field makes no event hers.
            doc = json.dumps({"name": ANN, "item": 1 + self.count % 2, "user": {"name": name}})
            row = f"({self.count}, '{doc}')"
            for stream in ("orders", "saved"):
                node.sql(f"INSERT INTO {stream} VALUES {row}")

    def assert_views(self, nodes: list[Node]) -> None:
        for name, (_, query) in VIEWS.items():
            expected = nodes[0].sql(query.replace("$", "saved"))
            for node in nodes:
                with self.subTest(name):
                    self.assert_view(node, name, *expected)

    def check(self, node_count: int, kind: str) -> None:
        nodes = self.start_with(node_count, kind, VIEWS)
        node = nodes[0]
        self.append(node, ANN, "bob")
        self.assert_views(nodes)
        for condition in (f"{WHO} = '{ANN}'", "doc#>>'{user,name}' IN ('7', 'x', 'y', 'z')"):
            for stream in ("orders", "saved"):
                node.sql(f"DELETE FROM {stream} WHERE {condition}")
            self.append(node, ANN)
            self.assert_views(nodes)
        with killed(node):
            pass
        self.assert_views(nodes[:1])

    def test_she_leaves_all_views_on_all_nodes(self) -> None:
        self.check(3, "JSONB")

    def test_she_leaves_the_views_of_plain_json(self) -> None:
        self.check(1, "JSON")

    def test_totals_by_another_field_stay(self) -> None:
        query = "SELECT doc->>'item' AS item, count(*) AS n FROM $ GROUP BY 1"
        views = {"fold": ("", query), "dataflow": ("WITH (dataflow = true)", query)}
        [node] = self.start_with(1, "JSON", views)
        self.append(node, ANN)
        _, notices = node.noticed(f"DELETE FROM orders WHERE {WHO} = '{ANN}'")
        for name in views:
            self.assertRegex(notices, f'view "{name}" [^"]* keeps its history')
            self.assert_view(node, name, ("1", 3), ("2", 4))

    def test_a_view_that_hides_her_in_a_part_of_the_document_refuses(self) -> None:
        query = "SELECT substr(doc::TEXT, 2) AS text, count(*) AS n FROM $ GROUP BY 1"
        views = {"fold": ("", query), "dataflow": ("", "SELECT doc->>'user' AS who FROM $")}
        [node] = self.start_with(1, "JSON", views)
        for name in views:
            with self.assertRaisesRegex(psycopg.Error, f'view "{name}" may have deleted values'):
                node.sql(f"DELETE FROM orders WHERE {WHO} = '{ANN}'")
            node.sql(f"DROP MATERIALIZED VIEW {name}")
