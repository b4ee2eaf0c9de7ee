"""Subscriptions whose policies, or the results of their subqueries, change."""

import itertools
from collections.abc import Iterator
from typing import Any

import psycopg

from .case import PASSWORD, Case

OWN = "FROM members m WHERE login = current_user"
MEMBER = f"tenant IN (SELECT tenant {OWN})"
#: Each allows the tenants of the user's memberships.
CONDITIONS = [
    MEMBER,
    f"EXISTS (SELECT 1 {OWN} AND m.tenant = t.tenant)",
    f"tenant = (SELECT tenant {OWN})",
    f"tenant = ANY (SELECT tenant {OWN})",
    f"0 < (SELECT count(*) {OWN} AND m.tenant = t.tenant)",
    f"(SELECT login {OWN} AND m.tenant = t.tenant) IS NOT NULL",
    f"tenant IN (SELECT tenant {OWN} AND tenant > 'x') OR {MEMBER}",
    f"tenant NOT IN (SELECT name FROM tenants EXCEPT SELECT tenant {OWN})",
    f"tenant IN (SELECT name FROM tenants WHERE EXISTS (SELECT 1 {OWN} AND m.tenant = name))",
    """EXISTS (SELECT 1 FROM members a JOIN members b ON a.login = b.login
        WHERE a.login = current_user AND b.tenant = t.tenant)""",
]
GROUPS = "SELECT id, tenant FROM events GROUP BY id, tenant"
RELATIONS = ["t", "fold", "flow"]


class Subscriptions(Case):
    def setUp(self) -> None:
        self.node.sql(f"""DROP TABLE IF EXISTS t, events CASCADE PURGE;
            DROP TABLE IF EXISTS members, tenants; DROP ROLE IF EXISTS ann;
            CREATE USER ann PASSWORD '{PASSWORD}';
            CREATE TABLE members (login TEXT, tenant TEXT, until TIMESTAMPTZ,
                PRIMARY KEY (login, tenant));
            CREATE STREAM tenants (name TEXT); INSERT INTO tenants VALUES ('a'), ('b');
            CREATE TABLE t (id BIGINT PRIMARY KEY, tenant TEXT);
            CREATE STREAM events (id BIGINT, tenant TEXT);
            CREATE MATERIALIZED VIEW fold AS {GROUPS};
            CREATE MATERIALIZED VIEW flow WITH (shards = 2) AS {GROUPS};
            GRANT SELECT ON members, tenants, t, fold, flow TO ann;
            INSERT INTO t VALUES (1, 'a'), (2, 'b'); INSERT INTO events SELECT * FROM t""")
        self.join("ann", "a")

    def join(self, login: str, tenant: str) -> None:
        self.node.sql(f"INSERT INTO members VALUES ('{login}', '{tenant}', '2999-01-01')")

    def protect(self, name: str, condition: str) -> None:
        self.node.sql(f"""DROP POLICY IF EXISTS own ON {name};
            CREATE POLICY own ON {name} USING ({condition})""")

    def subscribe(self, name: str, condition: str) -> Iterator[tuple[Any, ...]]:
        self.protect(name, condition)
        changes = self.changes(name, user="ann")
        self.assertEqual(next(changes), ("upsert", 1, "a"))
        return changes

    def assert_ends(self, changes: Iterator[tuple[Any, ...]]) -> None:
        self.assertRaisesRegex(psycopg.Error, "subquery.*again FROM SNAPSHOT", next, changes)

    def test_only_the_own_membership_ends_a_subscription_and_no_row_follows(self) -> None:
        for condition in CONDITIONS:
            with self.subTest(condition):
                self.node.sql("DELETE FROM members; DELETE FROM t WHERE id > 2")
                self.join("ann", "a")
                changes = self.subscribe("t", condition)
                self.join("bob", "b")
                self.node.sql("INSERT INTO t VALUES (3, 'b'); INSERT INTO t VALUES (4, 'a')")
                self.assertEqual(next(changes), ("upsert", 4, "a"))
                self.node.sql("UPDATE t SET tenant = 'b' WHERE id = 4")
                self.assertEqual(next(changes), ("remove", 4, "a"))
                self.node.sql("DELETE FROM members; INSERT INTO t VALUES (5, 'a')")
                self.assert_ends(changes)

    def test_a_row_that_is_committed_with_the_end_of_a_membership_is_not_sent(self) -> None:
        # The subscriber races with the commit, whose rows reach the two tables in turn.
        for key in range(3, 43):
            self.node.sql("DELETE FROM members; DELETE FROM t WHERE id > 2")
            self.join("ann", "a")
            changes = self.subscribe("t", MEMBER)
            self.node.sql(f"BEGIN; DELETE FROM members; INSERT INTO t VALUES ({key}, 'a'); COMMIT")
            self.assert_ends(changes)

    def test_an_idle_subscriber_learns_of_each_kind_of_change(self) -> None:
        for change in [
            "INSERT INTO members VALUES ('ann', 'b', NULL)",
            "DELETE FROM members",
            "CREATE POLICY nothing ON members USING (false)",
        ]:
            with self.subTest(change):
                self.node.sql("DELETE FROM members")
                self.join("ann", "a")
                subscriptions = [self.subscribe(name, MEMBER) for name in RELATIONS]
                self.node.sql(change)
                for changes in subscriptions:
                    self.assert_ends(changes)

    def test_a_membership_can_expire(self) -> None:
        changes = self.subscribe("t", f"tenant IN (SELECT tenant {OWN} AND now() < until)")
        self.node.sql("UPDATE members SET until = now() + INTERVAL '2 seconds'")
        self.assert_ends(changes)

    def test_a_subquery_can_read_views(self) -> None:
        for key, view in enumerate(["fold", "flow"], 10):
            condition = f"tenant IN (SELECT tenant FROM {view} WHERE id IN (1, {key}))"
            changes = self.subscribe("t", condition)
            self.node.sql(f"INSERT INTO events VALUES ({key}, 'b')")
            self.assert_ends(changes)

    def test_the_client_replaces_its_copy(self) -> None:
        def snapshot(subscription: Any, keys: list[int]) -> Any:
            self.at_deadline(subscription.close)
            changes = next(subscription)
            self.assertTrue(changes.is_snapshot)
            self.assertCountEqual([row["id"] for row in changes.rows()], keys)
            return changes.frontier

        client = self.client("ann")
        self.protect("fold", MEMBER)
        with client.subscribe("fold") as subscription:
            snapshot(subscription, [1])
            self.join("ann", "b")
            frontier = snapshot(subscription, [1, 2])

        # The membership goes while the client is away.
        self.node.sql("DELETE FROM members WHERE tenant = 'a'")
        with client.subscribe("fold", after=frontier) as subscription:
            snapshot(subscription, [2])

        # The policies themselves change.
        self.protect("fold", "tenant = 'a'")
        with client.subscribe("fold") as subscription:
            snapshot(subscription, [1])
            lines = self.get("ann", "/v1/views/fold/changes")
            self.node.sql("CREATE POLICY more ON fold USING (tenant = 'b')")
            snapshot(subscription, [1, 2])
            self.assertIn(b"again FROM SNAPSHOT", b"".join(itertools.islice(lines, 12)))

    def test_a_subquery_that_is_too_large_to_keep_is_refused(self) -> None:
        self.node.sql("INSERT INTO tenants SELECT 'a' FROM generate_series(1, 200)")
        self.protect("t", "tenant IN (SELECT name || repeat('x', 100000) FROM tenants)")
        self.assertRaisesRegex(psycopg.Error, "16 MiB", next, self.changes("t", user="ann"))
