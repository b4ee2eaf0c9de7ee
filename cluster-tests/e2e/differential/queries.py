"""Draws random queries. The rows of each are the same in every correct implementation."""

from collections.abc import Callable
from dataclasses import replace
from random import Random

from . import grammar, writes
from .data import ROWS, ZONES
from .expressions import Scope
from .tree import NOTHING, Case, Node, Route, node, optional

JOINS = ["JOIN", "LEFT JOIN", "LEFT JOIN", "RIGHT JOIN", "FULL JOIN"]
DIRECTIONS = ["", "", " DESC", " NULLS FIRST", " DESC NULLS LAST"]
SET_OPERATORS = ["UNION", "UNION ALL", "INTERSECT", "INTERSECT ALL", "EXCEPT", "EXCEPT ALL"]
# Of two equal intervals or floats, such as 1 day and 24 hours, a group may show either. The
# comparison of results allows for that, but a function of the one shown could tell them apart.
KEYS = ["small"] * 4 + grammar.ORDERED


def case(seed: int, number: int) -> Case:
    """Returns the same case for the same arguments."""
    random = Random(f"{seed} {number}")
    scope = Scope(random, depth=random.choice([1, 1, 2, 2, 3]))
    shape = random.choices(list(SHAPES), list(SHAPES.values()))[0]
    is_application = number % APPLICATION_PERIOD == 0
    if is_application:
        shape = random.choice(APPLICATION_SHAPES)
    query = shape(scope)
    route = Route.DIRECT
    if shape is maintained or is_application and scope.chance(0.5):
        route = Route.MATERIALIZED
    elif query.kind != "ordered" and scope.chance(0.1):
        route = Route.VIEW
    zone = "UTC" if scope.chance(0.4) else random.choice(ZONES)
    return Case(query, zone, sealed=scope.chance(0.5), route=route)


def projection(value: Node, source: Node) -> Node:
    """Returns the query that shows one expression for each row of a source."""
    return node("projection", "SELECT ", optional("a.id, "), _outputs([value]), source)


def rows_of(table: str, condition: str = "") -> Node:
    return replace(node("source", f" FROM {table} a{condition}"), optional=True)


def _outputs(values: list[Node], prefix: str = "c") -> Node:
    """Returns a select list in which all but the first item can be left out."""
    items = [node("output", value, f" AS {prefix}{at}") for at, value in enumerate(values)]
    return node("outputs", items[0], *(optional(", ", item) for item in items[1:]))


def _value(scope: Scope) -> Node:
    return scope.compound(scope.pick([*grammar.VALUES, "approx", "bool", "int", "text"]))


def _from(scope: Scope) -> Node:
    return node("from", " FROM ", scope.table(), " a")


def scalars(scope: Scope) -> Node:
    return projection(_value(scope), rows_of("t"))


def extremes(scope: Scope) -> Node:
    """Reads one row, so that an overflow in another row does not hide its result."""
    row = scope.random.randrange(ROWS["x"])
    return projection(_value(scope), rows_of("x", f" WHERE a.id = {row}"))


def filtered(scope: Scope) -> Node:
    """Half of the conditions have the form by which segments are pruned."""
    kind = scope.pick(grammar.ORDERED)
    other = scope.pick(grammar.NUMBERS) if kind in grammar.NUMBERS else kind
    sides = scope.column(kind), " ", scope.hole("compare"), " ", scope.constant(other)
    condition = node("bool", "(", *sides, ")") if scope.chance(0.5) else scope.compound("bool")
    table = node("table", scope.pick(["t", "t", "u", "x"]))
    return node("query", "SELECT a.id FROM ", table, " a WHERE ", condition)


def ordered(scope: Scope) -> Node:
    value = node("output", scope.expression(scope.pick(grammar.ORDERED)), " AS c0")
    order = f" ORDER BY c0{scope.pick(DIRECTIONS)}, a.id"
    limit = scope.pick(["", " LIMIT 3", " LIMIT 4 OFFSET 2", " FETCH FIRST 2 ROWS ONLY"])
    rest = _from(scope), scope.where(0.3), order, optional(limit)
    return node("ordered", "SELECT a.id, ", value, *rest)


def distinct(scope: Scope) -> Node:
    if scope.chance(0.5):
        values = [scope.expression(scope.pick(KEYS)) for _ in range(2)]
        return node("query", "SELECT DISTINCT ", _outputs(values), _from(scope), scope.where(0.3))
    key = scope.column(scope.pick(KEYS)).sql()
    return node(
        "query", f"SELECT DISTINCT ON ({key}) a.id", _from(scope), f" ORDER BY {key}, a.id DESC"
    )


def joined(scope: Scope) -> Node:
    aliases = scope.pick(["ab", "ab", "abc"])
    joins = []
    for at, alias in enumerate(aliases[1:], start=1):
        link, visible = scope.over(aliases[:at]).link(alias), scope.over(aliases[: at + 1])
        more = optional(" AND ", visible.expression("bool")) if scope.chance(0.4) else NOTHING
        join = f" {scope.pick(JOINS)} "
        joins.append(optional(join, scope.table(), f" {alias} ON ", link, more))
    scope = scope.over(aliases)
    values = [node("id", f"{alias}.id") for alias in aliases]
    values.append(scope.expression(scope.pick(grammar.ORDERED)))
    return node("query", "SELECT ", _outputs(values), _from(scope), *joins, scope.where(0.4))


def joined_using(scope: Scope) -> Node:
    keys = scope.pick(["k", "k", "id", "s", "k, b", "d", "n2"])
    first = keys.split(",")[0]
    joins = [
        optional(f" {scope.pick(JOINS)} ", scope.table(), f" {alias} USING ({keys})")
        for alias in scope.pick(["b", "b", "bc"])
    ]
    values = [node("id", name) for name in (first, "a.id", "b.id", f"b.{first}")]
    where = optional(f" WHERE {first} IS NOT NULL") if scope.chance(0.3) else NOTHING
    return node("query", "SELECT ", _outputs(values), _from(scope), *joins, where)


def with_subquery(scope: Scope) -> Node:
    scope = replace(scope, subquery_share=0.3)
    if scope.chance(0.4):
        value = scope.subquery(scope.pick(["bool", "int"]))
        return node("query", "SELECT a.id, ", _outputs([value]), _from(scope))
    condition = scope.subquery("bool")
    if scope.chance(0.3):
        count = scope.subquery("int"), " ", scope.hole("compare"), " ", scope.expression("small")
        condition = node("bool", "(", *count, ")")
    more = optional(scope.pick([" AND ", " OR "]), scope.expression("bool"))
    rest = more if scope.chance(0.3) else NOTHING
    return node("query", "SELECT a.id", _from(scope), " WHERE ", condition, rest)


def derived(scope: Scope) -> Node:
    """Filters a computed column of the nullable side of a join, which invites wrong pushdowns."""
    kind = scope.pick(grammar.ORDERED)
    inner = node("query", "SELECT a.k, ", scope.expression(kind), " AS v", _from(scope))
    test = scope.fill("test", scope.pick(["IS $not NULL", "$compare $T"]), kind)
    return node(
        "query",
        "WITH w AS (",
        inner,
        ") SELECT a.id, w.v",
        _from(scope),
        f" {scope.pick(JOINS)} w ON w.k = a.k",
        optional(" WHERE w.v ", test),
    )


def unnested(scope: Scope) -> Node:
    items = scope.expression(scope.pick(["ints", "texts"]))
    if scope.chance(0.5):
        return node("query", "SELECT a.id, unnest(", items, ") AS c0", _from(scope))
    return node("query", "SELECT a.id, w.v", _from(scope), ", unnest(", items, ") AS w(v)")


def set_operation(scope: Scope) -> Node:
    kinds = [scope.pick(KEYS) for _ in range(scope.random.randint(1, 2))]

    def side() -> Node:
        values = [scope.expression(kind) for kind in kinds]
        return node("query", "SELECT ", _outputs(values), _from(scope), scope.where(0.3))

    return node("query", side(), f" {scope.pick(SET_OPERATORS)} ", side())


def _aggregates(scope: Scope) -> list[Node]:
    kinds = list(grammar.AGGREGATES)
    return [scope.aggregate(scope.pick(kinds)) for _ in range(scope.random.randint(1, 3))]


def _grouped(scope: Scope, aggregates: list[Node]) -> Node:
    key_count = scope.random.choice([0, 1, 1, 2])
    keys = [scope.expression(scope.pick(KEYS)) for _ in range(key_count)]
    shown = [node("output", key, f" AS k{at}, ") for at, key in enumerate(keys)]
    group = " GROUP BY " + ", ".join(str(at + 1) for at in range(key_count)) if keys else ""
    having = optional(" HAVING ", scope.aggregate("int"), " > 1") if scope.chance(0.15) else NOTHING
    rest = _from(scope), scope.where(0.3), group, having
    return node("query", "SELECT ", *shown, _outputs(aggregates), *rest)


def maintained(scope: Scope) -> Node:
    return _grouped(scope, _aggregates(scope))


def aggregated(scope: Scope) -> Node:
    if scope.chance(0.1):
        call = scope.fill("call", scope.pick(["sum($int)", "sum($numeric)", "max($extreme)"]))
        return node("query", "SELECT ", _outputs([call]), " FROM x a")
    aggregates = _aggregates(scope)
    if scope.chance(0.1):
        sets = scope.pick(["ROLLUP (a.k, a.b)", "CUBE (a.k, a.b)", "GROUPING SETS (a.k, a.b, ())"])
        keys = "SELECT a.k, a.b, grouping(a.k) AS g, "
        return node("query", keys, _outputs(aggregates), _from(scope), f" GROUP BY {sets}")
    if scope.chance(0.25):
        aggregates.append(scope.fill("value", scope.pick(grammar.COLLECTING)))
    return _grouped(scope, aggregates)


def _window(scope: Scope) -> Node:
    key_kind, kind, ties, frame = scope.pick(KEYS), "value", "", ""
    if scope.chance(0.2):
        kind, call = "approx", scope.fill("call", scope.pick(grammar.RANKS))
    elif scope.chance(0.35):
        call, ties = scope.fill("call", scope.pick(grammar.POSITIONS)), ", a.id"
        frame = scope.pick(["", *grammar.ROW_FRAMES])
    else:
        kind = scope.pick(list(grammar.AGGREGATES))
        forms = [form for form in grammar.AGGREGATES[kind] if "DISTINCT" not in form]
        call = scope.fill("call", scope.pick(forms))
        by_value = [grammar.VALUE_FRAMES.get(key_kind, "")] * 2
        frame = scope.pick(["", *by_value, *grammar.PEER_FRAMES, *grammar.ROW_FRAMES])
        ties = ", a.id" if frame.startswith("ROWS") else ""
    keys = replace(scope, depth=scope.depth - 1)
    partition = optional("PARTITION BY ", keys.expression(scope.pick(KEYS)), " ")
    order = "ORDER BY ", keys.column(key_kind), scope.pick(DIRECTIONS) + ties
    over = partition if scope.chance(0.5) else NOTHING, *order, optional(f" {frame}".rstrip())
    return node(kind, call, " OVER (", *over, ")")


def windowed(scope: Scope) -> Node:
    values = [_window(scope) for _ in range(scope.random.randint(1, 2))]
    return node("query", "SELECT a.id, ", _outputs(values), _from(scope), scope.where(0.2))


def collected(scope: Scope) -> Node:
    kinds = [scope.pick(["value"] * 4 + ["approx"]) for _ in range(2)]
    calls = [node(kind, scope.fill("call", scope.pick(grammar.DOCUMENTS[kind]))) for kind in kinds]
    if scope.chance(0.6):
        return _grouped(scope, calls)
    key, sets = scope.random.choice([("a.j", "a.j"), ("a.k, a.b", "ROLLUP (a.k, a.b)")])
    return node("query", f"SELECT {key}, ", _outputs(calls), _from(scope), f" GROUP BY {sets}")


def with_function(scope: Scope) -> Node:
    if scope.chance(0.25):
        rows = scope.fill("call", "partners($small)")
        return node("query", "SELECT a.id, p.id AS other, p.s", _from(scope), ", ", rows, " p")
    call = scope.fill("call", scope.pick(grammar.CALLS))
    return node("query", "SELECT a.id, ", _outputs([call]), _from(scope), scope.where(0.3))


def with_peers(scope: Scope) -> Node:
    order = f"ORDER BY {scope.column('int').sql()}{scope.pick(DIRECTIONS)}"
    if scope.chance(0.3):
        return node("query", "SELECT a.id", _from(scope), f" {order} FETCH FIRST 3 ROWS WITH TIES")
    call = scope.fill("call", scope.pick(["count(*)", "sum($int)", "min($numeric)", "max($int)"]))
    window = f" OVER ({order} {scope.pick(grammar.EXCLUDING)}) AS c0"
    return node("query", "SELECT a.id, ", call, window, _from(scope))


# One case in so many has one of these shapes, which run as queries and as materialized views.
APPLICATION_PERIOD = 20
APPLICATION_SHAPES = [writes.script, writes.script, collected, collected, with_function, with_peers]

# The share of each shape, in per cent.
SHAPES: dict[Callable[[Scope], Node], int] = {
    scalars: 26,
    extremes: 10,
    filtered: 10,
    ordered: 3,
    distinct: 2,
    joined: 7,
    joined_using: 3,
    with_subquery: 10,
    derived: 2,
    unnested: 1,
    set_operation: 4,
    aggregated: 9,
    maintained: 5,
    windowed: 8,
}
