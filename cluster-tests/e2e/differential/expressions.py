"""Draws random expressions from the grammar."""

import re
from dataclasses import dataclass, replace
from random import Random

from . import grammar
from .data import COLUMNS
from .tree import NOTHING, Node, node, optional

HOLE = re.compile(r"\$(T|[a-z]+)")
ALIASES = "abcdfg"


@dataclass(frozen=True)
class Scope:
    """What an expression may refer to, and how deep it may be."""

    random: Random
    # The aliases of the visible tables, innermost last.
    aliases: str = "a"
    depth: int = 2
    subquery_share: float = 0.0

    def chance(self, share: float) -> bool:
        return self.random.random() < share

    def pick(self, words: list[str]) -> str:
        return self.random.choice(words)

    def over(self, aliases: str) -> "Scope":
        return replace(self, aliases=aliases)

    def table(self) -> Node:
        """Returns a table without extremes, so that few statements over many rows fail."""
        return node("table", self.random.choices("tue", [5, 6, 1])[0])

    def column(self, kind: str) -> Node:
        names = [column.name for column in COLUMNS if column.kind == kind]
        return node(kind, f"{self.random.choice(self.aliases)}.{self.pick(names)}")

    def constant(self, kind: str) -> Node:
        if kind in grammar.LITERALS and self.chance(0.65):
            return node(kind, self.pick(grammar.LITERALS[kind]))
        column = self.random.choice([column for column in COLUMNS if column.kind == kind])
        value = None if self.chance(0.15) else self.pick(column.values(self.chance(0.1)))
        return node(kind, column.literal(value))

    def expression(self, kind: str) -> Node:
        if kind == "number":
            kind = self.pick(grammar.NUMBERS)
        if kind != "approx" and (self.depth <= 0 or self.chance(0.25)):
            return self.column(kind) if self.chance(0.7) else self.constant(kind)
        return self.compound(kind)

    def compound(self, kind: str) -> Node:
        """Returns an expression that is neither a column nor a constant."""
        if kind in ("bool", "int") and self.chance(self.subquery_share):
            return self.subquery(kind)
        if kind == "bool" and self.chance(0.4):
            return self.fill(kind, self.pick(grammar.COMPARISONS))
        if kind != "approx" and self.chance(0.15):
            forms = grammar.ANY_VALUE + (grammar.ANY_ORDERED if kind in grammar.ORDERED else [])
            return self.fill(kind, self.pick(forms), kind)
        return self.fill(kind, self.pick(grammar.FORMS[kind]))

    def fill(self, kind: str, form: str, shared: str | None = None) -> Node:
        """Fills the holes of a form. `shared` is the kind of `$T`."""
        shared = shared or self.pick(grammar.ORDERED)
        inner = replace(self, depth=self.depth - 1)
        parts: list[str | Node] = []
        for index, text in enumerate(HOLE.split(form.replace("$not ", "$not"))):
            parts.append(inner.hole(shared if text == "T" else text) if index % 2 else text)
        return node(kind, *parts)

    def hole(self, name: str) -> Node:
        if name in grammar.WORDS:
            return node(name, self.pick(grammar.WORDS[name]))
        if name == "wide":
            return node("wide")
        if name == "jsonarray":
            column = self.column("json").sql()
            return node(name, f"CASE WHEN jsonb_typeof({column}) = 'array' THEN {column} END")
        if name == "order":
            return node("order", ", ".join(f"{alias}.id" for alias in self.aliases))
        return self.expression(self.pick(grammar.WITH_EXTREMES) if name == "extreme" else name)

    def where(self, share: float = 0.5) -> Node:
        return optional(" WHERE ", self.compound("bool")) if self.chance(share) else NOTHING

    def aggregate(self, kind: str) -> Node:
        call = self.fill("call", self.pick(grammar.AGGREGATES[kind]))
        if self.chance(0.2):
            return node(kind, call, optional(" FILTER (WHERE ", self.expression("bool"), ")"))
        return node(kind, call)

    def link(self, other: str) -> Node:
        """Returns a comparison between a column of the table `other` and one of this scope."""
        kind = self.pick(["small"] * 6 + grammar.ORDERED)
        operator = "=" if self.chance(0.75) else self.pick(["<", ">=", "IS NOT DISTINCT FROM"])
        theirs = self.over(other).column(kind)
        return node("bool", "(", theirs, f" {operator} ", self.column(kind), ")")

    def subquery(self, kind: str) -> Node:
        """Returns a condition or an integer that depends on the rows of another table."""
        alias = ALIASES[ALIASES.index(self.aliases[-1]) + 1]
        inner = Scope(self.random, alias, min(self.depth - 1, 1), self.subquery_share / 4)
        conditions = [self.link(alias)] if self.chance(0.6) else []
        conditions += [inner.expression("bool")] if self.chance(0.4) else []
        rest = node("from", " FROM ", self.table(), f" {alias}", _all_of(conditions))
        if kind == "int" and self.chance(0.15):
            first = f" ORDER BY {alias}.id LIMIT 1)"
            return node(kind, "(SELECT ", inner.expression("int"), rest, first)
        if kind == "int":
            return node(kind, "(SELECT ", inner.aggregate("int"), rest, ")")
        if self.chance(0.3):
            return node(kind, "(", self.hole("not"), "EXISTS (SELECT 1", rest, "))")
        shared = self.pick(["small"] * 6 + grammar.ORDERED)
        test = self.fill("test", self.pick(["$not IN", "$not IN", "$compare $quantifier"]))
        left = replace(self, depth=self.depth - 2).expression(shared)
        return node(kind, "(", left, " ", test, " (SELECT ", inner.expression(shared), rest, "))")


def _all_of(conditions: list[Node]) -> Node:
    if not conditions:
        return NOTHING
    return optional(" WHERE ", conditions[0], *(optional(" AND ", it) for it in conditions[1:]))
