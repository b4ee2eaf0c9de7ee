"""Actions that change rows: with SQL, and through every other protocol."""

from collections.abc import Iterator
from functools import partial

from .catalog import Column, Relation
from .column_types import literal
from .context import Action, Context
from .steps import ADMIN, FEEDER, TENANTS, Load, Statement, Step

#: Tables have few keys, so that writes meet existing rows.
KEYS = range(60)
GROUPS = range(5)
OWNERS = (*TENANTS, "zoe")
Row = list[str | None]


def _writable(relation: Relation) -> list[Column]:
    return [column for column in relation.payload if column.generated_from is None]


def _some_payload(context: Context, relation: Relation) -> list[Column]:
    """Returns the columns that a write names. The others get their defaults."""
    return [
        column
        for column in _writable(relation)
        if context.random.random() < 0.8 or (column.is_required and not column.has_default)
    ]


def _rows(
    context: Context, relation: Relation, user: str, payload: list[Column], count: int
) -> list[Row]:
    """Returns rows with distinct keys. A tenant's single row may belong to another tenant."""
    choices = context.random
    rows: list[Row] = []
    for table_key in choices.sample(KEYS, count):
        key = table_key if relation.is_table else context.serial()
        is_foreign = user == ADMIN or (count == 1 and choices.random() < 0.3)
        tenant = choices.choice(OWNERS) if is_foreign else user
        fixed = [tenant, key, choices.choice(GROUPS), choices.randrange(-50, 1000)]
        rows.append([*map(str, fixed), *map(context.sample, payload)])
    return rows


def _names(relation: Relation, payload: list[Column]) -> list[str]:
    columns = [relation.key, relation.group, relation.amount, *payload]
    return ["tenant", *(column.name for column in columns)]


def _insert(relation: Relation, payload: list[Column], rows: list[Row]) -> str:
    values = ", ".join(f"({', '.join(map(literal, row))})" for row in rows)
    return f"INSERT INTO {relation.name} ({', '.join(_names(relation, payload))}) VALUES {values}"


def _replacing(table: Relation) -> str:
    """Returns the clause that makes an INSERT replace the whole row, as a load does."""
    names = [name for name in _names(table, _writable(table)) if name != table.key.name]
    assignments = ", ".join(f"{name} = excluded.{name}" for name in names)
    return f" ON CONFLICT ({table.key.name}) DO UPDATE SET {assignments}"


def _condition(context: Context, relation: Relation) -> str:
    choices = context.random
    return choices.choice(
        [
            f"{relation.key.name} % 7 = {choices.randrange(7)}",
            f"{relation.key.name} IN ({', '.join(map(str, choices.sample(KEYS, 4)))})",
            f"{relation.group.name} = {choices.choice(GROUPS)} AND {relation.amount.name} < 500",
        ]
    )


def insert_values(context: Context) -> Iterator[Step]:
    relation = context.relation()
    user = context.user()
    payload = _some_payload(context, relation)
    rows = _rows(context, relation, user, payload, context.random.choice([1, 1, 4]))
    yield context.write(relation, _insert(relation, payload, rows), user)


def insert_on_conflict(context: Context) -> Iterator[Step]:
    table = context.table()
    user = context.user()
    payload = _some_payload(context, table)
    rows = _rows(context, table, user, payload, context.random.choice([1, 6]))
    amount = table.amount.name
    assignments = [f"{amount} = {table.name.split('.')[-1]}.{amount} + excluded.{amount}"]
    assignments += [f"{column.name} = {literal(context.sample(column))}" for column in payload]
    action = context.random.choice(["NOTHING", f"UPDATE SET {', '.join(assignments)}"])
    sql = f"{_insert(table, payload, rows)} ON CONFLICT ({table.key.name}) DO {action}"
    yield context.write(table, sql, user)


def insert_computed(context: Context) -> Iterator[Step]:
    """The nested VALUES has other types than the target, and the literals have none."""
    relation = context.relation()
    payload = _some_payload(context, relation)
    values = ", ".join(
        f"('{tenant}', {key}, {group}, {context.random.randrange(1, 2000) / 100})"
        for tenant, key, group, _ in _rows(context, relation, ADMIN, [], 3)
    )
    outputs = ["a", "b", "c", "d * 100", *(literal(context.sample(column)) for column in payload)]
    sql = (
        f"INSERT INTO {relation.name} ({', '.join(_names(relation, payload))}) "
        f"SELECT {', '.join(outputs)} FROM (VALUES {values}) AS v (a, b, c, d)"
    )
    yield context.write(relation, sql + (_replacing(relation) if relation.is_table else ""))


def update(context: Context) -> Iterator[Step]:
    table = context.table()
    assignments = [f"{table.amount.name} = {table.amount.name} + 3"]
    for column in _some_payload(context, table):
        assignments.append(f"{column.name} = {literal(context.sample(column))}")
    sql = f"UPDATE {table.name} SET {', '.join(assignments)} WHERE {_condition(context, table)}"
    yield context.write(table, sql, context.user())


def update_owner(context: Context) -> Iterator[Step]:
    """Moves rows to another tenant and group, which a policy forbids to a tenant."""
    table = context.table()
    tenant = context.random.choice(OWNERS)
    assignments = f"tenant = '{tenant}', {table.group.name} = {context.random.choice(GROUPS)}"
    sql = f"UPDATE {table.name} SET {assignments} WHERE {_condition(context, table)}"
    yield context.write(table, sql, context.user())


def update_from_values(context: Context) -> Iterator[Step]:
    table = context.table()
    factors = ", ".join(f"({key}, 0.{25 + key})" for key in context.random.sample(KEYS, 8))
    sql = (
        f"UPDATE {table.name} SET {table.amount.name} = round({table.amount.name} * factor) "
        f"FROM (VALUES {factors}) AS v (wanted, factor) WHERE {table.key.name} = wanted"
    )
    yield context.write(table, sql, context.user())


def update_returning(context: Context) -> Iterator[Step]:
    """Returns the new value, and the old one through a subquery."""
    table = context.table()
    key = table.key.name
    amount = table.amount.name
    old = f"(SELECT o.{amount} FROM {table.name} AS o WHERE o.{key} = t.{key})"
    sql = (
        f"UPDATE {table.name} AS t SET {amount} = {amount} - 1 "
        f"WHERE {_condition(context, table)} RETURNING {key}, {amount}, {old} AS old_amount"
    )
    yield context.write(table, sql, context.user())


def delete_rows(context: Context) -> Iterator[Step]:
    table = context.table()
    keys = ", ".join(f"({key})" for key in context.random.sample(KEYS, 4))
    clause = context.random.choice(
        [
            f"WHERE {_condition(context, table)} RETURNING {table.column_list}",
            f"USING (VALUES {keys}) AS v (unwanted) WHERE {table.key.name} = unwanted",
            f"WHERE {table.key.name} IN (VALUES {keys})",
        ]
    )
    yield context.write(table, f"DELETE FROM {table.name} {clause}", context.user())


def delete_events(context: Context) -> Iterator[Step]:
    stream = context.relation(lambda relation: not relation.is_table and relation.era is None)
    step = context.write(stream, f"DELETE FROM {stream.name} WHERE {_condition(context, stream)}")
    # The deleted offsets are recorded in the catalog.
    step.is_definition = True
    yield step


def transaction(ending: str, context: Context) -> Iterator[Step]:
    """Writes to a table and a stream in one message, and partly returns to a savepoint."""
    table = context.table()
    stream = context.relation(lambda relation: not relation.is_table)
    inserts = []
    for relation in (stream, table):
        payload = _some_payload(context, relation)
        inserts.append(_insert(relation, payload, _rows(context, relation, ADMIN, payload, 4)))
    amount = table.amount.name
    writes = (
        f"{'; '.join(inserts)}{_replacing(table)}; "
        f"SAVEPOINT kept; DELETE FROM {table.name}; ROLLBACK TO kept; "
        f"UPDATE {table.name} SET {amount} = {amount} + 1 WHERE {_condition(context, table)}"
    )
    model = writes if ending == "COMMIT" else ""
    yield Statement(f"BEGIN; {writes}; {ending}", model, node=context.node(), witness=stream.query)


def loading(context: Context, relation: Relation, protocol: str, user: str, count: int) -> Load:
    payload = _some_payload(context, relation)
    rows = _rows(context, relation, user, payload, count)
    columns = [relation.key, relation.group, relation.amount, *payload]
    types = {"tenant": "TEXT", **{column.name: column.type_name for column in columns}}
    model = _insert(relation, payload, rows) + (_replacing(relation) if relation.is_table else "")
    return Load(relation.name, types, rows, model, relation.query, protocol, user, context.node())


def load(protocol: str, context: Context) -> Iterator[Step]:
    relation = context.relation(lambda relation: protocol != "prepared" or not relation.is_table)
    user = context.user()
    # Not every protocol is atomic, so a load that a policy may refuse has a single row.
    is_single = user != ADMIN and (relation.is_table or context.random.random() < 0.5)
    yield loading(context, relation, protocol, user, 1 if is_single else 20)


def load_as_feeder(context: Context) -> Iterator[Step]:
    """The load must be refused if the table has its key, as a plain INSERT is."""
    tables = [table for table in context.catalog.relations if table.is_table]
    if context.has_policies and (open_tables := [t for t in tables if not t.has_policy]):
        table = context.random.choice(open_tables)
        protocol = context.random.choice(["copy", "http-json", "grpc-json", "flight", "kafka"])
        step = loading(context, table, protocol, ADMIN, 1)
        step.user = FEEDER
        step.model = step.model.removesuffix(_replacing(table))
        yield step


def load_deletions(context: Context) -> Iterator[Step]:
    table = context.table()
    keys = [str(key) for key in context.random.sample(KEYS, 3)]
    columns = {table.key.name: table.key.type_name, "_deleted": "BOOLEAN"}
    model = f"DELETE FROM {table.name} WHERE {table.key.name} IN ({', '.join(keys)})"
    protocol = context.random.choice(["copy", "http-json", "grpc-json", "kafka"])
    rows: list[Row] = [[key, "true"] for key in keys]
    yield Load(table.name, columns, rows, model, table.query, protocol, node=context.node())


def export_log(context: Context) -> Iterator[Step]:
    body = context.new_name("it's record ")
    model = f"INSERT INTO otel_logs VALUES ({literal(body)})"
    witness = "SELECT body FROM otel_logs"
    yield Load("otel_logs", {"body": "TEXT"}, [[body]], model, witness, "otlp", node=context.node())


LOAD_PROTOCOLS = "copy prepared http-json http-csv grpc-json grpc-arrow flight kafka cli".split()

ACTIONS: dict[str, Action] = {
    **{f"load_{protocol}": partial(load, protocol) for protocol in LOAD_PROTOCOLS},
    "commit": partial(transaction, "COMMIT"),
    "roll_back": partial(transaction, "ROLLBACK"),
    **{
        action.__name__: action
        for action in [
            insert_values,
            insert_on_conflict,
            insert_computed,
            update,
            update_owner,
            update_from_values,
            update_returning,
            delete_rows,
            delete_events,
            load_as_feeder,
            load_deletions,
            export_log,
        ]
    },
}
