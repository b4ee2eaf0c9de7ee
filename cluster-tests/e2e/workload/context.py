"""The random choices and the catalog that all functions of the generator share."""

import random
from collections.abc import Callable, Collection, Iterator, Sequence
from typing import Generic, TypeVar

from .catalog import Catalog, Column, Relation
from .steps import ADMIN, TENANTS, Statement, Step

Item = TypeVar("Item")
SQL_PROTOCOLS = ("postgres", "grpc", "http", "flight")


class Deck(Generic[Item]):
    """Deals items in a random order, and all of them before any is repeated."""

    def __init__(self, choices: random.Random, items: Sequence[Item]) -> None:
        self.choices = choices
        self.items = items
        self.left: list[Item] = []

    def deal(self) -> Item:
        if not self.left:
            self.left = self.choices.sample(self.items, len(self.items))
        return self.left.pop()


class Context:
    def __init__(self, seed: int, without: Collection[str]) -> None:
        self.random = random.Random(seed)
        self.catalog = Catalog()
        self.has_policies = "policies" not in without
        self.has_history = "history" not in without
        self.has_erasure = "erasure" not in without
        # The counter is not part of the catalog, so that no number repeats after a restore.
        self.counter = 1000

    def serial(self) -> int:
        self.counter += 1
        return self.counter

    def new_name(self, prefix: str) -> str:
        return f"{prefix}{self.serial()}"

    def node(self) -> int:
        return self.random.randrange(3)

    def user(self) -> str:
        return self.random.choice([ADMIN, ADMIN, *TENANTS])

    def relation(self, is_fit: Callable[[Relation], bool] = lambda _: True) -> Relation:
        return self.random.choice(list(filter(is_fit, self.catalog.relations)))

    def table(self) -> Relation:
        return self.relation(lambda relation: relation.is_table)

    def sample(self, column: Column) -> str | None:
        """Returns a value for a column of the payload."""
        if not column.is_required and self.random.random() < 0.15:
            return None
        return self.random.choice(column.type.samples)

    def definition(self, sql: str, model: str | None = None) -> Statement:
        protocol = self.random.choice(SQL_PROTOCOLS)
        return Statement(sql, model, protocol=protocol, node=self.node(), is_definition=True)

    def write(self, relation: Relation, sql: str, user: str = ADMIN) -> Statement:
        protocol = "postgres" if "RETURNING" in sql else self.random.choice(SQL_PROTOCOLS)
        return Statement(sql, None, user, protocol, self.node(), relation.query)


#: A function that returns the steps of one action, and records their effect in the catalog.
Action = Callable[[Context], Iterator[Step]]
