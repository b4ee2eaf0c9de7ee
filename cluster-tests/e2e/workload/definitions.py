"""Actions that create and drop relations, views, indexes and policies."""

from collections.abc import Iterator

from .catalog import Column, Relation, View
from .column_types import TYPES, literal
from .context import Action, Context
from .steps import FEEDER, TENANTS, Step
from .writes import loading

VIEWS_MAX = 10
#: The type of each view's column `n`, which holds any sum of amounts exactly.
TOTAL = "NUMERIC(30, 4)"
BY_MEMBERSHIP = "tenant IN (SELECT tenant FROM members WHERE login = current_user)"
POLICIES = ("tenant = current_user", BY_MEMBERSHIP)


def new_column(context: Context, name: str | None = None) -> tuple[Column, str]:
    """Returns a column of any type, and its definition."""
    column = Column(name or context.new_name("c"), context.random.choice(list(TYPES)))
    sql = f"{column.name} {column.type_name}"
    if context.random.random() < 0.4:
        column.has_default = True
        column.is_required = context.random.random() < 0.5
        sql += f" DEFAULT {short_sample(context, column)}" + " NOT NULL" * column.is_required
    return column, sql


def short_sample(context: Context, column: Column) -> str:
    return literal(context.random.choice([text for text in column.type.samples if len(text) < 99]))


def create_relation(
    context: Context, name: str, is_table: bool, options: str, is_permanent: bool = False
) -> Iterator[Step]:
    """Creates a table or stream that both tenants may read and write, and loads some rows."""
    key = Column("id", "INTEGER", is_required=True)
    group = Column("grp", "SMALLINT")
    amount = Column("amount", context.random.choice(["INTEGER", "BIGINT", "NUMERIC(12, 2)"]))
    payload = [new_column(context) for _ in range(3)]
    # With any seed, each form of write meets bytes, whose literals are not read as they stand.
    payload.append((Column("bytes", "BYTEA"), "bytes BYTEA"))
    doubled = Column("doubled", "INTEGER", generated_from=group)
    payload.append((doubled, "doubled INTEGER GENERATED ALWAYS AS (grp * 2) STORED"))
    relation = Relation(name, is_table, key, group, amount, [column for column, _ in payload])
    relation.is_permanent = is_permanent
    context.catalog.relations.append(relation)

    constraint = "PRIMARY KEY" if is_table else "NOT NULL"
    columns = f"tenant TEXT, id INTEGER {constraint}, grp SMALLINT, amount {amount.type_name}, "
    columns += ", ".join(sql for _, sql in payload)
    model = f"CREATE TABLE {name} ({columns})"
    ours = model if is_table else f"CREATE STREAM {name} ({columns}) PARTITION BY (id)"
    yield context.definition(f"{ours} WITH ({options})", model)
    yield context.definition(f"GRANT ALL ON {name} TO tenants")
    if context.has_policies:
        grant = f"ON {name} TO {FEEDER}"
        yield context.definition(f"GRANT APPEND {grant}", f"GRANT INSERT {grant}")
    yield loading(context, relation, "grpc-json", "admin", 40)


def replace_relation(context: Context) -> Iterator[Step]:
    """Drops a relation with its views, and creates one whose columns can be altered again."""
    old = context.relation(lambda relation: not relation.is_permanent)
    context.catalog.drop(old)
    yield context.definition(f"DROP TABLE {old.name} CASCADE")
    options = "history = '2 seconds'" if old.is_table else "local_retention = '1 second'"
    yield from create_relation(context, old.name, old.is_table, f"partitions = 2, {options}")


def drop_and_undrop(context: Context) -> Iterator[Step]:
    relation = context.relation(lambda relation: not relation.is_permanent)
    for view in context.catalog.readers(relation):
        if view in context.catalog.views:
            yield from _drop_view(context, view)
    yield context.definition(f"DROP TABLE {relation.name}", "")
    yield context.definition(f"UNDROP STREAM {relation.name}", "")


def create_view(context: Context, view: View, query: str, options: str = "") -> Iterator[Step]:
    context.catalog.views.append(view)
    kind = "MATERIALIZED VIEW" if view.is_materialized else "VIEW"
    options = f" WITH ({options})" if options else ""
    # A view of a stream with a retention begins with the events that the stream still has.
    eras = [source.era for source in view.inputs if isinstance(source, Relation)]
    model = query.replace("WHERE true", f"WHERE {eras[0]} <= era") if any(eras) else query
    ours = f"CREATE {kind} IF NOT EXISTS {view.name}{options} AS {query}"
    yield context.definition(ours, f"CREATE VIEW {view.name} AS {model}")
    yield context.definition(f"GRANT SELECT ON {view.name} TO tenants")


def _drop_view(context: Context, view: View) -> Iterator[Step]:
    context.catalog.drop(view)
    kind = "MATERIALIZED VIEW" if view.is_materialized else "VIEW"
    yield context.definition(f"DROP {kind} {view.name} CASCADE", f"DROP VIEW {view.name} CASCADE")


def make_room(context: Context) -> Iterator[Step]:
    if VIEWS_MAX <= len(context.catalog.views):
        yield from _drop_view(context, context.random.choice(context.catalog.views))


def aggregate_of(context: Context, relation: Relation, name: str | None = None) -> Iterator[Step]:
    """Creates a fold of a stream, or a dataflow over a table. It does not name the key."""
    columns = [relation.group, relation.amount]
    outputs = (
        f"{relation.group.name} AS k, sum({relation.amount.name})::{TOTAL} AS n, count(*) AS c"
    )
    if relation.payload:
        column = context.random.choice(relation.payload)
        columns.append(column)
        outputs += f", {'max' if column.type.is_ordered else 'count'}({column.name}) AS v"
    query = f"SELECT tenant, {outputs} FROM {relation.name} WHERE true GROUP BY 1, 2"
    view = View(name or context.new_name("v"), True, [relation], columns)
    view.is_fold = not relation.is_table
    yield from create_view(context, view, query)


def create_aggregate(context: Context) -> Iterator[Step]:
    yield from make_room(context)
    yield from aggregate_of(context, context.relation())


def create_again(context: Context) -> Iterator[Step]:
    """Drops a view through one node, and at once creates it through another."""
    if context.catalog.views:
        view = context.random.choice(context.catalog.views)
        yield from _drop_view(context, view)
        yield from aggregate_of(context, context.relation(), view.name)


def create_star(context: Context) -> Iterator[Step]:
    yield from make_room(context)
    relation = context.relation(lambda relation: relation.era is None)
    is_materialized = context.random.random() < 0.7
    view = View(context.new_name("v"), is_materialized, [relation], relation.columns, is_star=True)
    query = f"SELECT * FROM {relation.name} WHERE {relation.amount.name} < 400"
    yield from create_view(context, view, query)


def create_join(context: Context) -> Iterator[Step]:
    yield from make_room(context)
    left = context.table()
    right = context.relation(lambda relation: relation.era is None)
    kind = context.random.choice(["JOIN", "LEFT JOIN"])
    query = (
        f"SELECT l.tenant, l.{left.group.name} AS k, sum(r.{right.amount.name})::{TOTAL} AS n "
        f"FROM {left.name} AS l {kind} {right.name} AS r "
        f"ON l.{left.group.name} = r.{right.group.name} AND l.tenant = r.tenant GROUP BY 1, 2"
    )
    columns = [left.group, right.group, right.amount]
    view = View(context.new_name("v"), True, [left, right], columns)
    view.has_shards = context.random.random() < 0.5
    yield from create_view(context, view, query, "shards = 2" if view.has_shards else "")


def create_ranking(context: Context) -> Iterator[Step]:
    yield from make_room(context)
    relation = context.relation(lambda relation: relation.era is None)
    amount = relation.amount.name
    query = (
        f"SELECT * FROM (SELECT tenant, {amount}::{TOTAL} AS n, "
        f"rank() OVER (PARTITION BY tenant ORDER BY {amount} DESC) AS k FROM {relation.name}) "
        "AS ranked WHERE k <= 3"
    )
    view = View(context.new_name("v"), True, [relation], [relation.amount])
    yield from create_view(context, view, query)


def create_neighbours(context: Context) -> Iterator[Step]:
    """Creates a view whose operator reads only the rows near a change, or compares with `now()`."""
    yield from make_room(context)
    relation = context.relation(lambda relation: relation.era is None)
    rows = f"SELECT tenant, {relation.group.name} AS k, {relation.amount.name} AS n"
    source = f"WITH r AS ({rows} FROM {relation.name})"
    # No value lies near the present, so the model's clock need not agree with the cluster's.
    at = "TIMESTAMPTZ '2000-01-01 00:00:00Z' + (n % 2)::int * INTERVAL '500 years'"
    query = context.random.choice(
        [
            f"{source} SELECT a.tenant, a.k, sum(b.n)::{TOTAL} AS n FROM r AS a LEFT JOIN r AS b "
            "ON a.tenant = b.tenant AND b.n BETWEEN a.k AND a.n GROUP BY 1, 2",
            f"{source} SELECT tenant, k, (n - lag(n) OVER (PARTITION BY tenant ORDER BY n, k))"
            f"::{TOTAL} AS n FROM r",
            f"{source} SELECT tenant, k, sum(n)::{TOTAL} AS n FROM r WHERE {at} > now() "
            "GROUP BY 1, 2",
        ]
    )
    view = View(context.new_name("v"), True, [relation], [relation.group, relation.amount])
    yield from create_view(context, view, query)


def create_view_of_views(context: Context) -> Iterator[Step]:
    yield from make_room(context)
    sources = [view for view in context.catalog.views if not view.is_star]
    if not sources:
        return
    first, second = context.random.choices(sources, k=2)
    inputs: list[Relation | View] = [first, second]
    query = context.random.choice(
        [
            f"SELECT tenant, k % 2 AS k, sum(n)::{TOTAL} AS n FROM (SELECT tenant, k, n "
            f"FROM {first.name} UNION ALL SELECT tenant, k, n FROM {second.name}) AS u "
            "GROUP BY 1, 2",
            f"SELECT a.tenant, a.k, max(a.n - b.n)::{TOTAL} AS n FROM {first.name} AS a "
            f"JOIN {second.name} AS b ON a.tenant = b.tenant AND a.k = b.k GROUP BY 1, 2",
        ]
    )
    view = View(context.new_name("v"), False, inputs, [])
    view.is_materialized = not view.has_history and context.random.random() < 0.7
    # The option makes it a dataflow, whose subscribers read a change log.
    options = "history = '10 seconds'" if view.is_materialized else ""
    yield from create_view(context, view, query, options)


def rebuild_view(context: Context) -> Iterator[Step]:
    views = [
        view for view in context.catalog.views if view.is_materialized and not view.has_history
    ]
    if views:
        yield context.definition(f"REBUILD VIEW {context.random.choice(views).name}", "")


def index_table(context: Context) -> Iterator[Step]:
    """Creates an index, and drops the oldest if the table has two."""
    table = context.table()
    if 2 <= len(table.indexes):
        oldest = next(iter(table.indexes))
        del table.indexes[oldest]
        # An index is in the schema of its table.
        schema, dot, _ = table.name.rpartition(".")
        yield context.definition(f"DROP INDEX {schema}{dot}{oldest}", "")
    name = context.new_name("i")
    table.indexes[name] = [table.group, table.amount, table.key]
    columns = f"{table.group.name}, {table.amount.name} DESC, {table.key.name}"
    yield context.definition(f"CREATE INDEX {name} ON {table.name} ({columns})", "")


def index_view(context: Context) -> Iterator[Step]:
    views = [
        view
        for view in context.catalog.views
        if view.is_materialized
        and not (view.is_star or view.has_shards or view.has_history or view.indexes)
    ]
    if views:
        view = context.random.choice(views)
        view.indexes.append(context.new_name("i"))
        yield context.definition(f"CREATE INDEX {view.indexes[0]} ON {view.name} (n DESC)", "")


def protect(context: Context, relation: Relation, condition: str | None = None) -> Iterator[Step]:
    if context.has_policies:
        relation.has_policy = True
        condition = condition or context.random.choice(POLICIES)
        sql = f"CREATE POLICY own_rows ON {relation.name} TO tenants USING ({condition})"
        model = f"{sql}; ALTER TABLE {relation.name} ENABLE ROW LEVEL SECURITY"
        yield context.definition(sql, model)


def toggle_policy(context: Context) -> Iterator[Step]:
    relation = context.relation()
    if relation.has_policy:
        relation.has_policy = False
        sql = f"DROP POLICY own_rows ON {relation.name}"
        model = f"{sql}; ALTER TABLE {relation.name} DISABLE ROW LEVEL SECURITY"
        yield context.definition(sql, model)
    else:
        yield from protect(context, relation)


def protect_view(context: Context) -> Iterator[Step]:
    """PostgreSQL has no policies on views, so the comparison filters the model's rows."""
    views = [view for view in context.catalog.views if not view.has_policy]
    if views and context.has_policies:
        view = context.random.choice(views)
        view.has_policy = True
        sql = f"CREATE POLICY own_rows ON {view.name} TO tenants USING (tenant = current_user)"
        yield context.definition(sql, "")


def create_users(context: Context, password: str) -> Iterator[Step]:
    yield context.definition("CREATE ROLE tenants")
    yield context.definition("CREATE TABLE members (login TEXT PRIMARY KEY, tenant TEXT)")
    yield context.definition("GRANT SELECT ON members TO tenants")
    for name in TENANTS:
        yield context.definition(f"CREATE USER {name} PASSWORD {literal(password)}")
        yield context.definition(f"GRANT tenants TO {name}")
        yield context.definition(f"INSERT INTO members VALUES ('{name}', '{name}')")
    yield context.definition(f"CREATE USER {FEEDER} PASSWORD {literal(password)}")
    model = "CREATE SCHEMA other; GRANT USAGE ON SCHEMA other TO PUBLIC"
    yield context.definition("CREATE SCHEMA other", model)


ACTIONS: dict[str, Action] = {
    action.__name__: action
    for action in [
        replace_relation,
        drop_and_undrop,
        create_aggregate,
        create_again,
        create_star,
        create_join,
        create_ranking,
        create_neighbours,
        create_view_of_views,
        rebuild_view,
        index_table,
        index_view,
        toggle_policy,
        protect_view,
    ]
}
