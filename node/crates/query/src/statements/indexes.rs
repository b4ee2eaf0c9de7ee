//! Execution of `CREATE INDEX`, `DROP INDEX` and `SHOW INDEXES`.
//!
//! An index belongs to the definition of its table or view. Each node builds it from its own copy
//! of the rows, in the background.

use std::time::Duration;

use alluvium_core::index::{INDEXES_MAX, IndexChange, IndexColumn, IndexDefinition};
use alluvium_core::meta::split_table_name;
use alluvium_core::view::{View, ViewDefinition};
use alluvium_formats::sql::ddl;
use alluvium_formats::suggest;
use alluvium_sql::error::{ErrorKind, SqlError};
use alluvium_sql::parser::alter::{Action, Alter};
use alluvium_sql::parser::index::{CreateIndex, DropIndexes};
use alluvium_sql::parser::tag::CommandTag;
use alluvium_sql::parser::view::HistoryLoss;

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
    let CreateIndex { name, if_not_exists, table, columns } = create;
    context.check_owned(&table)?;
    check_index_columns(context, &table, &columns)?;
    let (all, (schema, short)) = (indexes(context), split_table_name(&table));
    let is_taken = |name: &String| {
        all.iter().any(|(of, index)| split_table_name(of).0 == schema && index.name == *name)
    };
    let mut done = QueryResult::done(CommandTag::Create("INDEX"));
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
    let (streams, views) = context.host.catalogs();
    let view = views.get(&table).map(|entry| entry.next.as_ref().unwrap_or(&entry.current));
    match (streams.get(&table), view) {
        (_, Some(view)) if view.definition.options.sharding.is_some() => {
            return Err(SqlError::unsupported(
                "a view with shards has no indexes; give its query the ORDER BY that reads need",
            ));
        }
        (_, Some(view)) if !context.can_store_rows(view) => {
            done.notices = index_as_dataflow(context, view, index).await?;
        }
        // Tools such as pandas create an index with every table, and it could change no result.
        (Some(stream), _) if !stream.definition.schema.is_table() => {
            let why = "only tables with a primary key and materialized views have indexes";
            done.notices.push(not_built(&table, why));
        }
        _ => {
            change_index(context, &table, IndexChange::Create(index)).await?;
            done.notices.extend(Box::pin(wait_for_indexes(context, &table)).await);
        }
    }
    Ok(done)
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
    let tag = CommandTag::Alter("TABLE");
    let name = table.to_owned();
    let actions = vec![Action::Index(change)];
    alter::alter_stream(context, &Alter { tag, name, if_exists: false, actions }).await.map(drop)
}

pub(crate) async fn drop_indexes(
    context: &Context,
    drop: &DropIndexes,
) -> Result<QueryResult, SqlError> {
    let (all, path, rights) = (indexes(context), context.search_path(), context.rights());
    let mut found = Vec::new();
    for written in &drop.names {
        let (schemas, name) = match written.split_once('.') {
            Some((schema, name)) => (vec![schema], name),
            None => (path.schemas().iter().map(String::as_str).collect(), written.as_str()),
        };
        let table = schemas.into_iter().find_map(|schema| {
            let mut named = all.iter().filter(|(_, index)| index.name == name);
            named.find(|(of, _)| split_table_name(of).0 == schema && rights.sees(of))
        });
        match table {
            Some((table, _)) => found.push((context.check_owned(table).map(|()| table)?, name)),
            None if drop.if_exists => {}
            None => {
                context.check_drop(written, false)?;
                let reason = format!("index \"{written}\" does not exist; see SHOW INDEXES");
                return Err(SqlError::not_found(reason));
            }
        }
    }
    for (table, name) in found {
        change_index(context, table, IndexChange::Drop(name.to_owned())).await?;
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
    let tables = streams
        .iter()
        .filter_map(|(name, it)| Some((name, &it.definition.schema.table()?.indexes)));
    let views = views.iter().map(|(name, entry)| {
        (name, &entry.next.as_ref().unwrap_or(&entry.current).definition.options.indexes)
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
