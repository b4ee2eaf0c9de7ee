//! Execution of `CREATE INDEX`, `DROP INDEX` and `SHOW INDEXES`.
//!
//! An index belongs to the definition of its stream, table or view. Each node builds it from its
//! own copy of the rows, in the background.

use std::time::Duration;

use alluvium_core::index::{INDEXES_MAX, IndexChange, IndexColumn, IndexDefinition};
use alluvium_core::meta::split_table_name;
use alluvium_core::meta::version::CONSTRAINTS;
use alluvium_core::schema::constraint::{Constraint, ConstraintKind, Unique};
use alluvium_core::stream::{Stream, StreamDefinition};
use alluvium_core::view::{View, ViewDefinition};
use alluvium_formats::sql::ddl;
use alluvium_formats::suggest;
use alluvium_sql::error::{ErrorKind, SqlError};
use alluvium_sql::parser::alter::{Action, Alter};
use alluvium_sql::parser::columns::Elements;
use alluvium_sql::parser::index::{CreateIndex, DropIndexes};
use alluvium_sql::parser::tag::CommandTag;
use alluvium_sql::parser::view::HistoryLoss;

use crate::alter::constraints::is_key_name;
use crate::catalog::system::{Rows, text};
use crate::context::{Context, QueryResult};
use crate::statements::stream::alter;
use crate::statements::view;

/// The most rows for whose index `CREATE INDEX` waits. More could take until the statement times
/// out, and it would then fail although the index exists.
const AWAITED_ROWS_MAX: i64 = 100_000;

/// The longest wait of `CREATE INDEX` for rows that were not stored so far.
const COMPANION_WAIT_MAX: Duration = Duration::from_secs(5);

pub(crate) async fn create_index(
    context: &Context,
    create: CreateIndex,
) -> Result<QueryResult, SqlError> {
    let CreateIndex { name, if_not_exists, table, columns, is_unique, nulls_distinct, predicate } =
        create;
    context.check_owned(&table)?;
    check_index_columns(context, &table, &columns)?;
    let (all, (schema, short)) = (indexes(context), split_table_name(&table));
    let is_taken = |name: &String| !owners(context, schema, name).is_empty();
    let mut done = QueryResult::done(CommandTag::Create("INDEX"));
    if let Some(stream) = context.host.catalog().get(&table).cloned()
        && !stream.definition.schema.is_table()
        && !is_unique
    {
        let has_name = name.is_some();
        let name = name.unwrap_or_else(|| free_name(short, &columns, is_taken));
        let index = IndexDefinition { name, columns };
        done.notices = Box::pin(index_stream(context, &stream, index, has_name)).await?;
        return Ok(done);
    }
    let name = match name {
        Some(name) if is_taken(&name) && if_not_exists => return Ok(done),
        Some(name) if is_taken(&name) => {
            let reason = format!("index \"{name}\" exists already");
            return Err(SqlError::already_exists(reason));
        }
        Some(name) => name,
        None => free_name(short, &columns, is_taken),
    };
    if INDEXES_MAX <= all.iter().filter(|(of, _)| *of == table).count() {
        let reason = format!("\"{table}\" has the maximum of {INDEXES_MAX} indexes; drop one");
        return Err(SqlError::invalid(reason));
    }
    let index = IndexDefinition { name, columns };
    if is_unique {
        let unique = Unique { is_index: true, nulls_distinct, predicate };
        return Box::pin(create_unique(context, &table, index, unique)).await.map(|()| done);
    }
    if predicate.is_some() {
        done.notices.push("the index covers all rows: only a unique index keeps its WHERE".into());
    }
    let views = context.host.views();
    let view = views.get(&table).map(|entry| entry.next.as_ref().unwrap_or(&entry.current));
    match view {
        Some(view) if view.definition.options.has_filtered_shards() => {
            return Err(SqlError::unsupported(
                "a view with shards has no indexes until it is upgraded at cluster version 11",
            ));
        }
        Some(view) if !context.can_store_rows(view) => {
            done.notices = index_as_dataflow(context, view, index).await?;
        }
        _ => {
            change_index(context, &table, IndexChange::Create(index)).await?;
            done.notices.extend(Box::pin(wait_for_indexes(context, &table)).await);
        }
    }
    Ok(done)
}

/// Gives columns of a stream Bloom filters, and returns notices.
///
/// Such an index changes no result, and released programs may repeat the statement. An obstacle is
/// therefore a notice and no error.
async fn index_stream(
    context: &Context,
    stream: &Stream,
    index: IndexDefinition,
    has_name: bool,
) -> Result<Vec<String>, SqlError> {
    let StreamDefinition { name, schema, .. } = &stream.definition;
    let skipped = |why: &str| Ok(vec![not_built(name, why)]);
    if context.host.cluster_version() < CONSTRAINTS {
        return skipped(&format!("streams have indexes from cluster version {CONSTRAINTS} on"));
    }
    if !owners(context, split_table_name(name).0, &index.name).is_empty() {
        return skipped(&format!("index \"{}\" exists already", index.name));
    }
    if !has_name && schema.indexes().iter().any(|other| other.columns == index.columns) {
        return skipped("it has an index of these columns");
    }
    if INDEXES_MAX <= schema.indexes().len() {
        return skipped(&format!("it has the maximum of {INDEXES_MAX} indexes; drop one"));
    }
    let mut notices = Vec::new();
    for column in schema.columns().iter().filter(|it| !it.column_type.can_be_filtered()) {
        if index.columns.iter().any(|key| key.name == column.name) {
            notices.push(format!(
                "the index does not speed up conditions on \"{}\": on a stream, it finds INTEGER, \
                 BIGINT, TEXT, UUID and BYTEA values",
                column.name
            ));
        }
    }
    match change_index(context, name, IndexChange::Create(index)).await {
        Err(error)
            if matches!(error.kind(), ErrorKind::InvalidArgument | ErrorKind::Unsupported) =>
        {
            skipped(&error.to_string())
        }
        changed => changed.map(|()| notices),
    }
}

async fn create_unique(
    context: &Context,
    table: &str,
    index: IndexDefinition,
    unique: Unique,
) -> Result<(), SqlError> {
    if context.host.catalog().get(table).is_none_or(|stream| !stream.definition.schema.is_table()) {
        return Err(SqlError::unsupported(
            "unique indexes are not supported on a view or stream: leave UNIQUE out, or use a \
             table with a PRIMARY KEY",
        ));
    }
    let mut elements = Box::<Elements>::default();
    elements.declarations.constraints.push(Constraint {
        name: index.name.clone(),
        columns: index.columns.iter().map(|column| column.name.clone()).collect(),
        is_validated: true,
        kind: ConstraintKind::Unique(unique),
    });
    let add = Action::Add { elements, if_not_exists: false, may_precede_key: false };
    alter_table(context, table, vec![Action::Index(IndexChange::Create(index)), add]).await
}

/// Completes the indexes of this node's copy if that is small, and otherwise returns a notice.
async fn wait_for_indexes(context: &Context, table: &str) -> Option<String> {
    let (streams, views) = context.host.catalogs();
    let view = match views.get(table) {
        Some(entry) => {
            View::clone(&context.with_rows(&entry.current, &streams, &views).ok()??.view)
        }
        None => View::of_table(streams.get(table)?),
    };
    let dataflows = context.host.dataflows()?;
    let notice =
        format!("the index on \"{table}\" is built in the background; queries scan until then");
    if !context.holds_whole(&view) {
        return Some(notice);
    }
    if view.id.companion().is_some() {
        let maintainer = context.maintainer();
        let built = tokio::time::timeout(COMPANION_WAIT_MAX, maintainer.catch_up(&view, 0));
        if !matches!(built.await, Ok(Ok(()))) {
            return Some(notice);
        }
    }
    loop {
        // A copy that is itself being built stays locked for any time.
        let (_, status) = dataflows.statuses(view.id).pop()?;
        if !status.is_built {
            return None;
        }
        if AWAITED_ROWS_MAX < status.progress.rows {
            break;
        }
        // The index exists by now, so a failure is left to the node's upkeep.
        let Ok(is_done) = context.maintainer().work_on_indexes(&view).await else { break };
        if is_done {
            return None;
        }
    }
    Some(notice)
}

fn check_index_columns(
    context: &Context,
    table: &str,
    columns: &[IndexColumn],
) -> Result<(), SqlError> {
    let known: Vec<String> = match context.readable(table)? {
        Some(it) => it.definition.schema.own_columns().iter().map(|it| it.name.clone()).collect(),
        None => context
            .compiled_view(table)?
            .schema
            .fields()
            .iter()
            .map(|it| it.name().clone())
            .collect(),
    };
    for (place, IndexColumn { name, .. }) in columns.iter().enumerate() {
        if !known.contains(name) {
            let hint = suggest::hint(name, known.iter().map(String::as_str));
            let reason = format!("column \"{name}\" does not exist{hint}");
            return Err(SqlError::unknown_column(reason));
        }
        if columns[..place].iter().any(|earlier| earlier.name == *name) {
            return Err(SqlError::invalid(format!("the index names \"{name}\" twice")));
        }
    }
    Ok(())
}

/// Replaces a view that stores no rows by a dataflow with an index, and returns the notices.
async fn index_as_dataflow(
    context: &Context,
    view: &View,
    index: IndexDefinition,
) -> Result<Vec<String>, SqlError> {
    let name = &view.definition.name;
    if !view.definition.materialized {
        return Ok(vec![not_built(name, "the view is not materialized")]);
    }
    if view.definition.options.horizon_delay().is_some() {
        let why = "the view would become a dataflow, in which other events are too late; to accept \
                   that, replace it WITH (dataflow = true)";
        return Ok(vec![not_built(name, why)]);
    }
    let mut definition = ViewDefinition { folds: None, ..view.definition.clone() };
    (definition.options.dataflow, definition.options.indexes) = (true, vec![index]);
    match view::create_view(context, definition, Vec::new(), false, true, HistoryLoss::Refused)
        .await
    {
        Ok(created) => {
            let notice = format!("view \"{name}\" is built again as a dataflow, for its index");
            Ok([vec![notice], created.notices].concat())
        }
        Err(error)
            if matches!(error.kind(), ErrorKind::InvalidArgument | ErrorKind::Unsupported) =>
        {
            Ok(vec![not_built(name, &error.to_string())])
        }
        Err(error) => Err(error),
    }
}

async fn change_index(context: &Context, table: &str, change: IndexChange) -> Result<(), SqlError> {
    if context.host.views().contains_key(table) {
        return Ok(context.host.index_view(table, change).await?);
    }
    alter_table(context, table, vec![Action::Index(change)]).await
}

async fn alter_table(context: &Context, table: &str, actions: Vec<Action>) -> Result<(), SqlError> {
    let alter = Alter {
        tag: CommandTag::Alter("TABLE"),
        name: table.to_owned(),
        if_exists: false,
        actions,
    };
    Box::pin(alter::alter_stream(context, &alter)).await.map(drop)
}

pub(crate) async fn rename_index(
    context: &Context,
    written: &str,
    if_exists: bool,
    to: String,
) -> Result<QueryResult, SqlError> {
    let done = QueryResult::done(CommandTag::Alter("INDEX"));
    let Some((table, name)) = find(context, written) else {
        return if if_exists {
            Ok(done)
        } else {
            context.check_drop(written, false).and(Err(unknown(written)))
        };
    };
    context.check_owned(&table)?;
    if !owners(context, split_table_name(&table).0, &to).is_empty() {
        return Err(SqlError::already_exists(format!("index \"{to}\" exists already")));
    }
    let index = indexes(context).into_iter().find(|(of, index)| *of == table && index.name == name);
    match index.filter(|_| context.host.views().contains_key(&table)) {
        Some((_, index)) => {
            change_index(
                context,
                &table,
                IndexChange::Create(IndexDefinition { name: to, ..index }),
            )
            .await?;
            change_index(context, &table, IndexChange::Drop(name)).await?;
        }
        None => alter_table(context, &table, vec![Action::RenameConstraint { name, to }]).await?,
    }
    Ok(done)
}

/// Returns the tables and views of a schema that have an index or a primary key of this name.
pub(super) fn owners(context: &Context, schema: &str, name: &str) -> Vec<String> {
    let indexed = indexes(context)
        .into_iter()
        .filter(|(_, index)| index.name == name)
        .map(|(table, _)| table);
    let streams = context.host.catalog();
    let keyed =
        streams.values().map(|table| &table.definition).filter(|table| is_key_name(table, name));
    let all = indexed.chain(keyed.map(|table| table.name.clone()));
    all.filter(|table| split_table_name(table).0 == schema).collect()
}

/// Returns the table or view of the index with a written name, and the name without a schema.
pub(super) fn find(context: &Context, written: &str) -> Option<(String, String)> {
    let path = context.search_path();
    let (schemas, name) = match written.split_once('.') {
        Some((schema, name)) => (vec![schema], name),
        None => (path.searched().collect(), written),
    };
    let mut tables = schemas.into_iter().flat_map(|schema| owners(context, schema, name));
    Some((tables.find(|table| context.rights().sees(table))?, name.to_owned()))
}

pub(super) fn unknown(written: &str) -> SqlError {
    SqlError::not_found(format!("index \"{written}\" does not exist; see SHOW INDEXES"))
}

pub(crate) async fn drop_indexes(
    context: &Context,
    drop: &DropIndexes,
) -> Result<QueryResult, SqlError> {
    let mut found = Vec::new();
    for written in &drop.names {
        match find(context, written) {
            Some((table, name)) => found.push((context.check_owned(&table).map(|()| table)?, name)),
            None if drop.if_exists => {}
            None => return context.check_drop(written, false).and(Err(unknown(written))),
        }
    }
    for (table, name) in found {
        change_index(context, &table, IndexChange::Drop(name)).await?;
    }
    Ok(QueryResult::done(CommandTag::Drop("INDEX")))
}

pub(crate) fn show_indexes(context: &Context) -> Result<QueryResult, SqlError> {
    let (mut all, rights) = (indexes(context), context.rights());
    all.retain(|(table, _)| rights.sees(table));
    let rows = Rows::default()
        .add("name", text(all.iter().map(|(_, index)| index.name.clone())))
        .add("relation", text(all.iter().map(|(table, _)| table.clone())))
        .add("columns", text(all.iter().map(|(_, index)| ddl::index_columns(index))));
    Ok(QueryResult::of(rows.build()?, CommandTag::Show("INDEXES")))
}

/// Returns each index with the name of its table or view.
fn indexes(context: &Context) -> Vec<(String, IndexDefinition)> {
    let (streams, views) = context.host.catalogs();
    let tables = streams.iter().map(|(name, it)| (name, it.definition.schema.indexes()));
    let views = views.iter().map(|(name, entry)| {
        (name, &entry.next.as_ref().unwrap_or(&entry.current).definition.options.indexes[..])
    });
    let each = tables.chain(views);
    each.flat_map(|(name, all)| all.iter().map(|index| (name.clone(), index.clone()))).collect()
}

/// Returns the name that PostgreSQL would choose.
fn free_name(table: &str, columns: &[IndexColumn], is_taken: impl Fn(&String) -> bool) -> String {
    let columns = Vec::from_iter(columns.iter().map(|column| column.name.as_str()));
    let first = format!("{table}_{}_idx", columns.join("_"));
    let (mut name, mut number) = (first.clone(), 0);
    while is_taken(&name) {
        number += 1;
        name = format!("{first}{number}");
    }
    name
}

fn not_built(table: &str, why: &str) -> String {
    format!("no index was built on \"{table}\": {why}")
}
