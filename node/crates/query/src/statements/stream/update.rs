//! `UPDATE` of a table without a key, as the snapshots of dbt need it.
//!
//! Such a table is a stream, so one transaction deletes the old events and appends new ones. That
//! would rebuild views and send a sink duplicates, so it is only for a stream without such readers,
//! and without the options of a log of events.

use std::sync::Arc;

use alluvium_core::schema::{Column, Computed};
use alluvium_core::stream::Stream;
use alluvium_formats::columns::{OFFSET, PARTITION};
use alluvium_formats::rows::key_hashes;
use alluvium_formats::sql::ddl;
use alluvium_formats::sql::dialect::Sql;
use alluvium_sql::error::SqlError;
use alluvium_sql::names::{TARGET, folded_parts, table_named};
use alluvium_sql::parser::Read;
use alluvium_sql::parser::tag::CommandTag;
use arrow::array::{ArrayRef, Int64Array};
use arrow::compute::concat_batches;
use datafusion::sql::parser::Statement as Parsed;
use datafusion::sql::sqlparser::ast::{
    self, AssignmentTarget, SelectItem, SetExpr, TableFactor, UpdateTableFromKind,
};
use datafusion::sql::sqlparser::parser::Parser;
use futures::{FutureExt, TryStreamExt};

use super::insert::needs_key;
use crate::context::{Context, QueryResult, in_memory, staging};
use crate::host::Freshness;
use crate::host::transactions::OpenTransaction;
use crate::statements;
use crate::statements::transaction::{atomically, locks};
use crate::transaction::buffer::KEY_BYTES;

/// The internal table of the old positions and the new values.
const UPDATED: &str = "updated";

/// An `UPDATE` of a stream.
pub(crate) struct StreamUpdate {
    stream: Arc<Stream>,
    /// Returns the rows of [`UPDATED`].
    pub query: Read,
}

/// Returns `None` unless the statement updates a stream that allows it, and the caller owns that.
pub(crate) fn of(
    context: &Context,
    statement: &ast::Statement,
) -> Result<Option<StreamUpdate>, SqlError> {
    let ast::Statement::Update(update) = statement else { return Ok(None) };
    let TableFactor::Table { name, alias, .. } = &update.table.relation else { return Ok(None) };
    let stream = table_named(name).and_then(|name| context.host.catalog().get(&name).cloned());
    let Some(stream) = stream.filter(|stream| is_updatable(context, stream)) else {
        return Ok(None);
    };
    if update.returning.is_some() || update.limit.is_some() || !update.table.joins.is_empty() {
        return Err(needs_key("this form of UPDATE needs", &stream));
    }

    let own = alias.as_ref().map(|alias| alias.name.to_string());
    let own = own.or(name.0.last().map(ToString::to_string)).unwrap_or_default();
    let columns = Vec::from_iter(written(&stream));
    let values = columns
        .iter()
        .enumerate()
        .map(|(index, column)| format!("{own}.{} AS _value{index}, ", ddl::name(&column.name)));
    let text = format!(
        "SELECT DISTINCT ON ({own}.{PARTITION}, {own}.{OFFSET}) {} \
         {own}.{PARTITION} AS _old_partition, {own}.{OFFSET} AS _old_offset",
        String::from_iter(values)
    );
    let mut query = Parser::new(&Sql).try_with_sql(&text)?.parse_query()?;
    let SetExpr::Select(select) = query.body.as_mut() else { return Ok(None) };
    for assignment in &update.assignments {
        let AssignmentTarget::ColumnName(target) = &assignment.target else {
            return Err(needs_key("this form of UPDATE needs", &stream));
        };
        let target = folded_parts(target).join(".");
        let index = columns.iter().position(|column| column.name == target).ok_or_else(|| {
            SqlError::unknown_column(format!("column \"{target}\" does not exist, or is generated"))
        })?;
        if let SelectItem::ExprWithAlias { expr, .. } = &mut select.projection[index] {
            expr.clone_from(&assignment.value);
        }
    }
    select.from.push(update.table.clone());
    if let Some(UpdateTableFromKind::AfterSet(from) | UpdateTableFromKind::BeforeSet(from)) =
        &update.from
    {
        select.from.extend_from_slice(from);
    }
    select.selection.clone_from(&update.selection);
    let statement = Parsed::Statement(Box::new(ast::Statement::Query(query)));
    Ok(Some(StreamUpdate {
        stream,
        query: Read { statement, names_hidden: true, tag: CommandTag::Select },
    }))
}

pub(crate) async fn run(context: &Context, update: &StreamUpdate) -> Result<QueryResult, SqlError> {
    atomically(context, &|context| replace_events(context, update).boxed()).await
}

async fn replace_events(
    mut context: Context,
    update: &StreamUpdate,
) -> Result<QueryResult, SqlError> {
    let stream = &update.stream;
    let open = staging::open(&context)?.ok_or_else(|| needs_key("UPDATE needs", stream))?;
    take_turn(&context, open.as_ref(), stream).await?;

    // Both writes must fit into the transaction, or they would not be atomic.
    let mut found =
        Box::pin(context.read(update.query.clone(), &Freshness::Linearizable, None)).await?;
    let mut batches = Vec::new();
    let mut bytes = 0;
    while let Some(batch) = found.batches.try_next().await? {
        bytes += batch.get_array_memory_size() + batch.num_rows() * KEY_BYTES;
        if staging::bytes_max(&context) / 2 < bytes {
            return Err(needs_key("an UPDATE of this many rows needs", stream));
        }
        batches.push(batch);
    }
    let rows = concat_batches(&found.schema, &batches)?;
    let count = rows.num_rows() as u64;
    context.subquery_results.insert(UPDATED.into(), in_memory(rows)?);

    let table = ddl::qualified(&stream.definition.name);
    let columns = Vec::from_iter(written(stream).map(|column| ddl::name(&column.name)));
    let values =
        Vec::from_iter((0..columns.len()).map(|index| format!("_value{index}"))).join(", ");
    let delete = format!(
        "DELETE FROM {table} AS t USING {TARGET}.{UPDATED} AS u \
         WHERE t.{PARTITION} = u._old_partition AND t.{OFFSET} = u._old_offset"
    );
    let insert = format!(
        "INSERT INTO {table} ({}) SELECT {values} FROM {TARGET}.{UPDATED}",
        columns.join(", ")
    );
    let mut notices = found.notices;
    for sql in [delete, insert] {
        notices
            .extend(statements::run(&context, &sql, &[], Freshness::Linearizable).await?.notices);
    }
    Ok(QueryResult { notices, ..QueryResult::done(CommandTag::Update(count)) })
}

/// Takes the lock under which updates and deletions take turns. Without it, an update could append
/// a new version of an event that another statement has deleted.
pub(super) async fn take_turn(
    context: &Context,
    open: &dyn OpenTransaction,
    stream: &Arc<Stream>,
) -> Result<(), SqlError> {
    let key: ArrayRef = Arc::new(Int64Array::from(vec![0]));
    open.lock(stream, key_hashes(&[key]), locks::options(context)).await?;
    Ok(context.host.catch_up().await?)
}

pub(super) fn is_updatable(context: &Context, stream: &Stream) -> bool {
    let definition = &stream.definition;
    definition.partition_by.is_empty()
        && definition.partitions == 1
        && definition.event_time.is_none()
        && !definition.expires()
        && !definition.schema.is_raw()
        && context.rights().drops(&definition.name).is_ok()
        && !has_followers(context, &definition.name)
}

/// Returns true if a materialized view, a source or a sink depends on a relation.
fn has_followers(context: &Context, name: &str) -> bool {
    let views = context.host.views();
    let foreign = context.host.foreign();
    let mut reached = vec![name.to_owned()];
    let mut next = 0;
    while let Some(name) = reached.get(next).cloned() {
        next += 1;
        let generations =
            views.values().flat_map(|entry| entry.next.iter().chain([&entry.current]));
        for reader in generations.filter(|view| view.definition.reads.contains(&name)) {
            if reader.definition.materialized {
                return true;
            }
            if !reached.contains(&reader.definition.name) {
                reached.push(reader.definition.name.clone());
            }
        }
    }
    foreign.values().any(|object| object.definition.uses().iter().any(|used| used == name))
}

fn written(stream: &Stream) -> impl Iterator<Item = &Column> {
    let columns = stream.definition.schema.own_columns().iter();
    columns.filter(|column| !matches!(column.options.computed, Some(Computed::Generated(_))))
}
