"""Actions for each form of ALTER.

PostgreSQL binds views to columns and not to their names, so the model's views keep their meaning.
"""

from collections.abc import Callable, Iterator

from .catalog import Column, Relation, View
from .context import Action, Context
from .definitions import TOTAL, aggregate_of, create_view, make_room, new_column, short_sample
from .steps import Refusal, Statement, Step
from .writes import loading

PAYLOAD_MAX = 8


def _alter(context: Context, relation: Relation, *actions: str) -> Step:
    """Returns one statement with all actions. PostgreSQL needs one statement for each."""
    prefix = f"ALTER TABLE {relation.name} "
    model = "; ".join(prefix + action for action in actions)
    return context.definition(prefix + ", ".join(actions), model)


def _find(
    context: Context, is_fit: Callable[[Relation, Column], bool]
) -> Iterator[tuple[Relation, Column]]:
    """Yields one column that fits, if there is any."""
    columns = [
        (relation, column)
        for relation in context.catalog.relations
        for column in relation.columns
        if is_fit(relation, column) and not (relation.is_permanent and column is relation.key)
    ]
    if columns:
        yield context.random.choice(columns)


def _is_unread_payload(context: Context, relation: Relation, column: Column) -> bool:
    return column in relation.payload and not context.catalog.is_read(relation, column)


def add_column(context: Context) -> Iterator[Step]:
    relation = min(context.catalog.relations, key=lambda relation: len(relation.payload))
    if len(relation.payload) < PAYLOAD_MAX:
        column, sql = new_column(context)
        relation.payload.append(column)
        yield _alter(context, relation, f"ADD COLUMN {sql}")


def drop_column(context: Context) -> Iterator[Step]:
    for relation, column in _find(context, lambda *pair: _is_unread_payload(context, *pair)):
        relation.payload.remove(column)
        yield _alter(context, relation, f"DROP COLUMN {column.name}")


def drop_and_add_column(context: Context) -> Iterator[Step]:
    for relation, old in _find(context, lambda *pair: _is_unread_payload(context, *pair)):
        new, sql = new_column(context, old.name)
        relation.payload.remove(old)
        relation.payload.append(new)
        yield _alter(context, relation, f"DROP COLUMN {old.name}", f"ADD COLUMN {sql}")


def drop_read_column(context: Context) -> Iterator[Step]:
    def is_fit(relation: Relation, column: Column) -> bool:
        return column is relation.amount and context.catalog.is_read(relation, column)

    for relation, column in _find(context, is_fit):
        sql = f"ALTER TABLE {relation.name} DROP COLUMN {column.name}"
        yield Refusal(sql, "view" if not relation.indexes else "", context.node())


def rename_column(context: Context) -> Iterator[Step]:
    for relation, column in _find(context, lambda *_: True):
        old_name = column.name
        column.name = context.new_name("c")
        yield _alter(context, relation, f"RENAME COLUMN {old_name} TO {column.name}")


def reuse_name(context: Context) -> Iterator[Step]:
    """Gives the name and type of a column that views add up to a new column."""
    relation = context.relation()
    yield from make_room(context)
    yield from aggregate_of(context, relation)
    amount = relation.amount
    successor = Column(amount.name, amount.type_name)
    amount.name = context.new_name("c")
    relation.payload.append(successor)
    rename = f"RENAME COLUMN {successor.name} TO {amount.name}"
    yield _alter(context, relation, rename, f"ADD COLUMN {successor.name} {successor.type_name}")
    yield loading(context, relation, "http-json", "admin", 20)
    yield Statement(f"SELECT * FROM {context.catalog.views[-1].name}", node=context.node())


def rotate_columns(context: Context) -> Iterator[Step]:
    """Replaces a column below a view, while the table keeps its names, types and their order."""
    yield from make_room(context)
    table = context.table()
    previous = context.new_name("c")
    current = context.new_name("c")
    yield _alter(context, table, f"ADD {previous} INTEGER", f"ADD {current} INTEGER DEFAULT 7")

    summed = Column(current, "INTEGER", has_default=True)
    view = View(context.new_name("v"), True, [table], [table.group, summed])
    outputs = f"tenant, {table.group.name} AS k, sum({current})::{TOTAL} AS n"
    yield from create_view(context, view, f"SELECT {outputs} FROM {table.name} GROUP BY 1, 2")

    summed.name = previous
    table.payload += [summed, Column(current, "INTEGER")]
    rename = f"RENAME COLUMN {current} TO {previous}"
    yield _alter(context, table, f"DROP COLUMN {previous}", rename, f"ADD {current} INTEGER")
    yield loading(context, table, "http-json", "admin", 20)
    # The view is read at once, because a later action may drop it before the round ends.
    yield Statement(f"SELECT * FROM {view.name}", node=context.node())


def swap_names(context: Context) -> Iterator[Step]:
    relation = context.relation()
    first = relation.group.name
    second = relation.amount.name
    relation.group.name = second
    relation.amount.name = first
    renames = [(first, "swapped"), (second, first), ("swapped", second)]
    yield _alter(context, relation, *(f"RENAME COLUMN {old} TO {new}" for old, new in renames))


def widen_column(context: Context) -> Iterator[Step]:
    def is_fit(relation: Relation, column: Column) -> bool:
        is_free = not context.catalog.is_read(relation, column) and column.generated_from is None
        return is_free and column not in (relation.key, relation.group) and bool(column.type.wider)

    for relation, column in _find(context, is_fit):
        column.type_name = context.random.choice(column.type.wider)
        yield _alter(context, relation, f"ALTER COLUMN {column.name} TYPE {column.type_name}")


def widen_key(context: Context) -> Iterator[Step]:
    """Widens the key below a view that does not name it, and then replaces old rows."""

    def is_fit(relation: Relation, column: Column) -> bool:
        is_narrow_key = column is relation.key and column.type_name == "INTEGER"
        return relation.is_table and is_narrow_key and not context.catalog.is_read(relation, column)

    for table, key in _find(context, is_fit):
        yield from aggregate_of(context, table)
        # Reading the view makes each node store it with the narrow key.
        for node in range(3):
            reading = context.write(table, f"SELECT * FROM {context.catalog.views[-1].name}")
            reading.protocol = "postgres"
            reading.node = node
            reading.witness = None
            yield reading
        key.type_name = "BIGINT"
        yield _alter(context, table, f"ALTER COLUMN {key.name} TYPE BIGINT")
        yield loading(context, table, "http-json", "admin", 20)


def drop_not_null(context: Context) -> Iterator[Step]:
    def is_fit(relation: Relation, column: Column) -> bool:
        return column in relation.payload and column.is_required

    for relation, column in _find(context, is_fit):
        column.is_required = False
        yield _alter(context, relation, f"ALTER COLUMN {column.name} DROP NOT NULL")


def change_default(context: Context) -> Iterator[Step]:
    def is_fit(relation: Relation, column: Column) -> bool:
        return column in relation.payload and column.generated_from is None

    for relation, column in _find(context, is_fit):
        column.has_default = not column.has_default or context.random.random() < 0.5
        sample = short_sample(context, column)
        action = f"SET DEFAULT {sample}" if column.has_default else "DROP DEFAULT"
        yield _alter(context, relation, f"ALTER COLUMN {column.name} {action}")


def drop_expression(context: Context) -> Iterator[Step]:
    for relation, column in _find(context, lambda _, column: column.generated_from is not None):
        column.generated_from = None
        yield _alter(context, relation, f"ALTER COLUMN {column.name} DROP EXPRESSION")


def change_epoch(context: Context) -> Iterator[Step]:
    """The unit applies to numbers only, so no value of the workload may change."""
    for relation, column in _find(context, lambda _, column: "TIMESTAMP" in column.type_name):
        action = context.random.choice(["SET EPOCH MILLISECONDS", "DROP EPOCH"])
        yield context.definition(f"ALTER TABLE {relation.name} ALTER {column.name} {action}", "")


def change_options(context: Context) -> Iterator[Step]:
    relation = context.relation()
    options = ["unknown_fields = 'ignore'", "unknown_fields = 'refuse'", "replicas = 5"]
    if relation.is_table:
        options += ["history = '1 second'", "history = '1 hour'"]
    else:
        options += ["local_retention = '1 second'", "local_retention = 'forever'"]
    option = context.random.choice(options)
    yield context.definition(f"ALTER TABLE {relation.name} SET ({option})", "")


def rename_relation(context: Context) -> Iterator[Step]:
    relation = context.relation(lambda relation: not relation.is_permanent)
    name = context.new_name("r")
    step = _alter(context, relation, f"RENAME TO {name}")
    relation.name = f"other.{name}" if "." in relation.name else name
    yield step


def change_schema(context: Context) -> Iterator[Step]:
    relation = context.relation(lambda relation: not relation.is_permanent)
    schema, _, name = relation.name.rpartition(".")
    step = _alter(context, relation, f"SET SCHEMA {'public' if schema else 'other'}")
    relation.name = name if schema else f"other.{name}"
    yield step


def rename_view(context: Context) -> Iterator[Step]:
    if context.catalog.views:
        view = context.random.choice(context.catalog.views)
        action = f"{view.name} RENAME TO"
        view.name = context.new_name("v")
        kind = "MATERIALIZED VIEW" if view.is_materialized else "VIEW"
        sql = f"ALTER {kind} {action} {view.name}"
        yield context.definition(sql, f"ALTER VIEW {action} {view.name}")


ACTIONS: dict[str, Action] = {
    action.__name__: action
    for action in [
        add_column,
        drop_column,
        drop_and_add_column,
        drop_read_column,
        rename_column,
        reuse_name,
        rotate_columns,
        swap_names,
        widen_column,
        widen_key,
        drop_not_null,
        change_default,
        drop_expression,
        change_epoch,
        change_options,
        rename_relation,
        change_schema,
        rename_view,
    ]
}
