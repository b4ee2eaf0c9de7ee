"""Turns a seed into rounds of steps."""

import random
from collections.abc import Collection, Iterator, Mapping
from typing import TypeVar

from . import alterations, definitions, erasure, faults, history, upstream, writes
from .catalog import Relation
from .context import Context, Deck
from .deployment import PASSWORD
from .steps import (
    ADMIN,
    TENANTS,
    Comparison,
    Fault,
    Lookup,
    Reading,
    Statement,
    Step,
    Subscribe,
    Subscription,
    Upstream,
)

#: A round has this many changes of definitions, and `WRITES_EACH` writes after each.
DEFINITIONS_EACH_ROUND = 4
WRITES_EACH = 3

_DEFINITIONS = {**definitions.ACTIONS, **alterations.ACTIONS}
#: The names that `--without` accepts.
FEATURES = ["policies", "subscriptions", *writes.ACTIONS, *_DEFINITIONS, *faults.ACTIONS]
FEATURES += ["history", "erasure", "source", *upstream.ACTIONS]
#: After this many rounds, every action has had its turn.
ROUNDS_FOR_ALL = max(len(faults.ACTIONS), -(-len(_DEFINITIONS) // DEFINITIONS_EACH_ROUND))

AnyAction = TypeVar("AnyAction")


class Generator:
    def __init__(self, seed: int, without: Collection[str] = ()) -> None:
        self.context = Context(seed, without)
        self.has_subscriptions = "subscriptions" not in without
        self.writes = self._deck(writes.ACTIONS, without)
        self.definitions = self._deck(_DEFINITIONS, without)
        self.faults = self._deck(faults.ACTIONS, without)
        self.has_source = "source" not in without
        # These have their own random numbers, so that leaving them out changes no other step.
        self.history_random = random.Random(seed)
        self.erasure_random = random.Random(seed)
        self.upstream_random = random.Random(seed)
        migrations = [action for name, action in upstream.ACTIONS.items() if name not in without]
        self.migrations = Deck(self.upstream_random, migrations)

    def _deck(self, actions: Mapping[str, AnyAction], without: Collection[str]) -> Deck[AnyAction]:
        kept = [action for name, action in actions.items() if name not in without]
        return Deck(self.context.random, kept)

    def set_up(self) -> Iterator[Step]:
        context = self.context
        yield from definitions.create_users(context, PASSWORD)
        yield context.definition("SELECT 1", "CREATE TABLE otel_logs (body TEXT)")
        yield from writes.export_log(context)

        compacted = "partitions = 2, history = '2 seconds'"
        tiered = "partitions = 2, local_retention = '1 second'"
        yield from definitions.create_relation(context, "accounts", True, compacted)
        yield from definitions.create_relation(context, "orders", True, "partitions = 1")
        yield from definitions.create_relation(context, "events", False, tiered)
        yield from definitions.create_relation(context, faults.ARCHIVED, False, tiered, True)
        retained = f"{tiered}, retention = '365 days'"
        yield from definitions.create_relation(context, faults.EXPIRING, False, retained, True)
        context.catalog.named(faults.EXPIRING).era = 0
        yield context.definition("SELECT 1", f"ALTER TABLE {faults.EXPIRING} ADD era INT DEFAULT 0")

        yield Fault("create_sinks", {"stream": faults.ARCHIVED})
        for name in ["accounts", "events", faults.EXPIRING]:
            yield from definitions.aggregate_of(context, context.catalog.named(name))
            # With any seed, some subscription depends on a membership.
            condition = definitions.BY_MEMBERSHIP if name == "accounts" else None
            yield from definitions.protect(context, context.catalog.named(name), condition)
        yield from definitions.create_join(context)
        yield from definitions.create_view_of_views(context)
        if context.has_history:
            yield from history.set_up(self.history_random)
        if context.has_erasure:
            yield from erasure.set_up()
        if self.has_source:
            yield Fault("create_source")

    def round(self) -> Iterator[Step]:
        yield from self.faults.deal()(self.context, self._work)
        if self.context.has_history:
            yield history.pass_the_edge()
        yield self._comparison()
        if self.has_subscriptions:
            yield from self._subscribed_work()
        yield Fault("check_sinks")
        if self.has_source:
            yield Fault("check_source")
            # A migration can cause a new copy, which would hide a write that was applied wrongly.
            yield from self._upstream_writes()
            yield Fault("check_source")

    def _work(self) -> Iterator[Step]:
        if self.context.has_erasure:
            yield from erasure.writes(self.erasure_random)
        for number in range(DEFINITIONS_EACH_ROUND):
            if self.has_source:
                if number % 2 == 0:
                    yield from map(Upstream, self.migrations.deal()(self.upstream_random))
                yield from self._upstream_writes()
            if self.context.has_history:
                yield from history.writes(self.history_random)
            yield from self.definitions.deal()(self.context)
            for _ in range(WRITES_EACH):
                yield from self.writes.deal()(self.context)

    def _upstream_writes(self) -> Iterator[Step]:
        for _ in range(WRITES_EACH):
            yield Upstream(upstream.transaction(self.upstream_random))

    def _subscribed_work(self) -> Iterator[Step]:
        """Writes while the admin and a tenant subscribe, and then moves the tenant's membership."""
        tenant, other = self.context.random.sample(TENANTS, 2)
        yield Subscribe([*self._subscriptions(ADMIN), *self._subscriptions(tenant)])
        for _ in range(WRITES_EACH):
            yield from self.writes.deal()(self.context)
        yield Statement(f"UPDATE members SET tenant = '{other}' WHERE login = '{tenant}'")
        yield Subscribe([])
        yield Statement("UPDATE members SET tenant = login")

    def _subscriptions(self, user: str) -> Iterator[Subscription]:
        for table in self.context.catalog.relations:
            if table.is_table:
                columns = [table.key.name, "tenant", table.group.name, table.amount.name]
                model = f"SELECT {', '.join(columns)} FROM {table.name}"
                yield Subscription(user, table.name, columns, model)
        for view in self.context.catalog.views:
            if view.is_materialized and not view.is_star:
                model = f"SELECT tenant, k, n FROM {view.name}"
                if view.has_policy and user != ADMIN:
                    model += f" WHERE tenant = '{user}'"
                key_width = 2 if view.is_fold else 0
                yield Subscription(user, view.name, ["tenant", "k", "n"], model, key_width)

    def _comparison(self) -> Comparison:
        catalog = self.context.catalog
        logs = "SELECT body FROM otel_logs"
        readings = [Reading(ADMIN, logs, logs)]
        if self.context.has_history:
            readings += history.readings()
        if self.context.has_erasure:
            readings.append(erasure.reading())
        lookups = []
        for user in [ADMIN, *TENANTS]:
            for relation in catalog.relations:
                readings += _readings(relation, user)
                if relation.is_table:
                    lookups.append(self._lookup(relation, user))
            for view in catalog.views:
                sql = f"SELECT * FROM {view.name}"
                is_filtered = view.has_policy and user != ADMIN
                readings.append(Reading(user, sql, sql + f" WHERE tenant = '{user}'" * is_filtered))
                if view.indexes and not is_filtered:
                    page = f"SELECT n FROM {view.name} ORDER BY n DESC LIMIT 3 OFFSET 1"
                    readings.append(Reading(user, page, page))
        audits = [view.name for view in catalog.views if view.is_materialized]
        return Comparison(readings, lookups, audits)

    def _lookup(self, table: Relation, user: str) -> Lookup:
        keys = self.context.random.sample(writes.KEYS, 20)
        columns = [table.key.name, "tenant", table.amount.name]
        condition = f"{table.key.name} IN ({', '.join(map(str, keys))})"
        model = f"SELECT {', '.join(columns)} FROM {table.name} WHERE {condition}"
        return Lookup(user, table.name, [{table.key.name: key} for key in keys], columns, model)


def _readings(relation: Relation, user: str) -> Iterator[Reading]:
    current = "true" if relation.era is None else f"era = {relation.era}"
    yield Reading(user, relation.query, f"{relation.query} WHERE {current}")
    if relation.has_policy and user != ADMIN:
        # The condition fails on every row that the policy hides.
        probe = f"(CASE WHEN tenant = '{user}' THEN '1' ELSE tenant END)::INTEGER = 1"
        count = f"SELECT count(*) FROM {relation.name} WHERE"
        yield Reading(user, f"{count} {probe}", f"{count} {current}")
    if relation.indexes:
        order = f"{relation.amount.name} DESC, {relation.key.name}"
        page = f"{relation.query} WHERE {relation.group.name} = 1 ORDER BY {order} LIMIT 3 OFFSET 2"
        yield Reading(user, page, page)
