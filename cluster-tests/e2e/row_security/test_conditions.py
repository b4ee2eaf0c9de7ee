"""Subscriptions with conditions, whose subscribers are found by their keys."""

import json
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any
from urllib.error import HTTPError
from urllib.parse import urlencode

from .case import PASSWORD, WAIT_SECONDS, Case

SUMS = "SELECT tenant, id, sum(n)::bigint AS n FROM events GROUP BY tenant, id"
RELATIONS = ["t", "fold", "flow", "sharded"]
#: The interval at which a subscriber with a key gets frontiers without rows.
PROGRESS_SECONDS = 5


class Page:
    """A subscriber over server-sent events."""

    def __init__(self, lines: Iterator[bytes]) -> None:
        self.lines = lines
        self.empty_count = 0
        self.message()

    def message(self) -> Any:
        deadline = time.monotonic() + WAIT_SECONDS
        while not (line := next(self.lines)).startswith(b"data:"):
            assert time.monotonic() < deadline, "no message has come"
        data = json.loads(line.removeprefix(b"data:"))
        assert "rows" in data or "columns" in data, data
        return data

    def batch(self) -> list[Any]:
        """Returns the rows up to the next frontier."""
        rows = []
        while True:
            data = self.message()
            rows += data["rows"]
            if data.get("as_of") or data.get("frontier"):
                return rows

    def rows(self) -> list[Any]:
        """Returns the next batch that has rows."""
        deadline = time.monotonic() + WAIT_SECONDS
        while not (rows := self.batch()):
            assert time.monotonic() < deadline, "no row has come"
            self.empty_count += 1
        return rows


def changes(rows: list[Any]) -> list[tuple[str, str, int]]:
    return sorted((row["_change"], row["tenant"], row["id"]) for row in rows)


class Conditions(Case):
    def setUp(self) -> None:
        self.node.sql(f"""DROP TABLE IF EXISTS t, events CASCADE PURGE; DROP ROLE IF EXISTS ann;
            CREATE USER ann PASSWORD '{PASSWORD}';
            CREATE TABLE t (id BIGINT PRIMARY KEY, tenant TEXT, n BIGINT);
            CREATE INDEX by_tenant ON t (tenant);
            CREATE STREAM events (id BIGINT, tenant TEXT, n BIGINT) WITH (partitions = 3);
            CREATE MATERIALIZED VIEW fold AS {SUMS};
            CREATE MATERIALIZED VIEW flow WITH (dataflow = true) AS {SUMS};
            CREATE MATERIALIZED VIEW sharded WITH (shards = 2) AS {SUMS};
            GRANT SELECT ON t, events, fold, flow, sharded TO ann""")
        self.write("(1, 'a', 1), (2, 'a', 9), (3, 'b', 9), (4, NULL, 9)")
        self.session = self.enterContext(self.node.connect())

    def write(self, values: str) -> None:
        self.node.sql(f"INSERT INTO t VALUES {values}; INSERT INTO events VALUES {values}")

    def page(self, name: str, where: str, user: str = "admin", **more: str) -> Page:
        if name == "events":
            route, start = "/v1/streams/events/events", "start"
        else:
            route, start = f"/v1/views/{name}/changes", "snapshot"
        query = urlencode({"where": where, "from": start, **more})
        return Page(self.get(user, f"{route}?{query}"))

    def test_a_snapshot_has_the_rows_of_the_query(self) -> None:
        for where in [
            "tenant = 'a'",
            "'a' = tenant AND n > 5",
            "id = 3",
            "tenant = 'a' AND id = 2",
            "tenant = 'a' AND id IN (1, 2, 3, 7)",
            "tenant IN ('a', 'b', NULL) AND id IN (2, 3, 4)",
            "tenant = 'a' OR id = 3",
            "tenant <> 'a'",
            "tenant = 'nobody'",
            "n = 9",
        ]:
            expected = self.session.execute(f"SELECT id FROM t WHERE {where}").fetchall()
            for name in RELATIONS:
                with self.subTest(where, name=name):
                    rows = self.page(name, where).batch()
                    self.assertCountEqual([(row["id"],) for row in rows], expected)

    def test_a_row_enters_and_leaves(self) -> None:
        pages = [self.page(name, "tenant = 'a' AND n > 5") for name in RELATIONS]
        for page in pages:
            self.assertEqual(changes(page.batch()), [("upsert", "a", 2)])
        for key, step, change in [(1, 10, "upsert"), (2, -8, "remove")]:
            self.node.sql(f"""UPDATE t SET n = n + {step} WHERE id IN ({key}, 3);
                INSERT INTO events VALUES ({key}, 'a', {step}), (3, 'b', {step})""")
            for page in pages:
                self.assertEqual(changes(page.rows()), [(change, "a", key)])

        # A row of a table can also move to another key.
        other = self.page("t", "tenant = 'c'")
        self.assertEqual(other.batch(), [])
        self.node.sql("UPDATE t SET tenant = 'c' WHERE id = 1")
        self.assertEqual(changes(pages[0].rows()), [("remove", "a", 1)])
        self.assertEqual(changes(other.rows()), [("upsert", "c", 1)])

    def test_other_and_hidden_rows_send_nothing(self) -> None:
        for name in RELATIONS:
            self.node.sql(f"CREATE POLICY own ON {name} USING (id < 100)")
        began = time.monotonic()
        # The condition would fail for a hidden row.
        pages = [self.page(name, "tenant = 'a' AND 9 / n > 0", "ann") for name in RELATIONS]
        witnesses = [self.page(name, "tenant = 'b'") for name in RELATIONS]
        for page in pages + witnesses:
            page.batch()

        # The witnesses make each write a step of its own.
        for key in range(10, 22):
            self.write(f"({key}, 'b', 1), ({100 + key}, 'a', 0)")
            for witness in witnesses:
                self.assertEqual(changes(witness.rows()), [("upsert", "b", key)])
        self.write("(50, 'a', 1)")
        for page in pages:
            self.assertEqual(changes(page.rows()), [("upsert", "a", 50)])
            intervals = (time.monotonic() - began) / PROGRESS_SECONDS
            self.assertLessEqual(page.empty_count, 2 + intervals)

    def test_the_frontier_advances_without_rows(self) -> None:
        pages = [self.page(name, "tenant = 'c'") for name in ["fold", "flow", "events"]]
        for page in pages:
            self.assertEqual(page.batch(), [])
        self.write("(5, 'b', 1)")
        for page in pages:
            reached = 0
            while reached != 5:
                data = page.message()
                self.assertEqual(data["rows"], [])
                if "as_of" in data:
                    reached = sum(data["as_of"]["events"].values())
                else:
                    places = data["frontier"].partition("=")[2].partition("@")[0]
                    reached = sum(int(place.partition(":")[2]) for place in places.split(","))

    def test_subscribers_that_join_under_writes_miss_nothing(self) -> None:
        def write() -> None:
            for key in range(100, 250):
                rows = f"SELECT {key}, 'k' || (value % 4), 1 FROM generate_series(1, 8)"
                self.session.execute(f"INSERT INTO events {rows}")

        pages = []
        with ThreadPoolExecutor() as pool:
            writer = pool.submit(write)
            for number in range(12):
                for name in ["events", "fold", "flow", "sharded"]:
                    tenant = f"k{number % 4}"
                    pages.append((name, tenant, self.page(name, f"tenant = '{tenant}'")))
            writer.result()

        expected = dict.fromkeys(range(100, 250), 2)
        for name, tenant, page in pages:
            totals: Counter[int] = Counter()
            while totals != Counter(expected):
                for row in page.rows():
                    self.assertEqual(row["tenant"], tenant)
                    if name == "fold":
                        totals[row["id"]] = row["n"]
                    else:
                        totals[row["id"]] += -row["n"] if "remove" in row.values() else row["n"]
                    self.assertLessEqual(totals[row["id"]], 2, name)

    def test_a_new_policy_applies_to_a_stream_at_once(self) -> None:
        page = self.page("events", "tenant = 'c'", "ann")
        self.write("(5, 'c', 1)")
        self.assertEqual([row["id"] for row in page.rows()], [5])
        self.node.sql("CREATE POLICY own ON events USING (id < 100)")
        self.write("(100, 'c', 1), (6, 'c', 1)")
        self.assertEqual([row["id"] for row in page.rows()], [6])

    def test_a_parameter_is_one_value(self) -> None:
        odd = "a\\' OR tenant <> '' --"
        self.session.execute("INSERT INTO t VALUES (5, %s, -3)", [odd])
        self.session.execute("INSERT INTO events VALUES (5, %s, -3)", [odd])
        where = "tenant = $1 AND n = $2 AND $3 AND '$1' <> $1"
        for name in [*RELATIONS, "events"]:
            page = self.page(name, where, parameters=json.dumps([odd, -3, True]))
            self.assertEqual([row["id"] for row in page.rows()], [5])

    def test_a_number_keeps_its_digits(self) -> None:
        # The nearest floating-point value is 9.
        bound = "9.0000000000000001"
        written = self.page("t", f"n < {bound}").batch()
        self.assertEqual(len(written), 4)
        self.assertCountEqual(self.page("t", "n < $1", parameters=f"[ {bound} ]").batch(), written)

    def test_a_key_finds_the_values_that_are_equal_in_sql(self) -> None:
        columns = "id INT, d NUMERIC(10, 2), at TIMESTAMPTZ, day DATE, span INTERVAL, s SMALLINT"
        self.node.sql(f"""CREATE STREAM typed ({columns});
            CREATE MATERIALIZED VIEW copied AS SELECT * FROM typed""")
        self.addCleanup(self.node.sql, "DROP STREAM typed CASCADE PURGE")
        row = "1.5, '2024-01-01 00:00+00', '2024-01-01', '1 day', 7"
        self.node.sql(f"INSERT INTO typed VALUES (1, {row})")
        conditions = [
            "d = 1.500",
            "at = '2024-01-01 02:00+02'",
            "day = TIMESTAMP '2024-01-01 00:00'",
            "span = INTERVAL '24 hours'",
            "s IN (7.0, 70000)",
            "s = '7' AND (d = 1.5 OR d IS NULL)",
        ]
        pages = {where: self.page("copied", where) for where in conditions}
        for where, page in pages.items():
            self.assertEqual([found["id"] for found in page.batch()], [1], where)
        self.node.sql(f"INSERT INTO typed VALUES (2, {row})")
        for where, page in pages.items():
            self.assertEqual([found["id"] for found in page.rows()], [2], where)

    def test_a_bad_condition_is_refused_with_its_cause(self) -> None:
        for where, parameters, cause in [
            ("id = $2", "[1]", "no value was given for $2"),
            ("id = $1", "[1, 2]", "does not use"),
            ("", "[1]", "no condition"),
            ("id = $1", "[[1]]", "JSON array"),
            ("id = $1", "1", "JSON array"),
            ("id = 1 AS one", "", "one expression"),
            ("id = 1; SELECT 1", "", "42601"),
            ("id = 1) OR (true", "", "42601"),
        ]:
            for name in ["t", "fold", "events"]:
                with self.subTest(where, name=name):
                    with self.assertRaises(HTTPError) as raised:
                        self.page(name, where, parameters=parameters)
                    with raised.exception as response:
                        self.assertEqual(response.code, 400)
                        self.assertIn(cause, response.read().decode())
