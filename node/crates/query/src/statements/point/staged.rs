//! Runs a write by key in the session's transaction, or else in one of its own.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use alluvium_core::schema::table::NO_ROW;
use alluvium_core::stream::Frontier;
use alluvium_formats::rows::own_bytes;
use alluvium_formats::value::{Value, batch_of, row_bytes};
use alluvium_sql::error::SqlError;
use alluvium_sql::parser::parameters::Parameter;
use alluvium_sql::parser::tag::CommandTag;
use alluvium_views::dataflow::conform;
use arrow::array::Int64Array;
use futures::FutureExt;

use super::read::{committed_row, key_arrays, written_row};
use super::row_write::Change;
use crate::context::keyed_values::{CopiedRow, Key, Row};
use crate::context::point::table::{Action, Conflict, TableTemplate};
use crate::context::point::write_queue::RowWrite;
use crate::context::prepared_insert::InsertTemplate;
use crate::context::{Context, QueryResult, staging};
use crate::events::Keys;
use crate::host::Freshness;
use crate::host::transactions::OpenTransaction;
use crate::statements::constraints::unique;
use crate::statements::table::attempt::duplicate;
use crate::statements::transaction::{atomically, locks};
use crate::views::dataflow::tables::event_columns;

/// One execution of a template.
#[derive(Clone, Copy)]
pub(super) enum Write<'a> {
    Row(&'a RowWrite),
    /// An `INSERT` of several rows, which has no `ON CONFLICT`.
    Rows(&'a InsertTemplate, &'a [Parameter]),
}

/// Runs a statement. Returns `None` if it must be planned.
pub(super) async fn run(
    context: &Context,
    template: &TableTemplate,
    write: Write<'_>,
) -> Result<Option<QueryResult>, SqlError> {
    if context.transaction.is_some() {
        return stage(context, template, write).await;
    }

    // The transaction stays empty if the statement must be planned.
    let has_run = &AtomicBool::new(false);
    let attempt = move |context: Context| {
        let run = async move {
            let result = stage(&context, template, write).await?;
            has_run.store(result.is_some(), Ordering::Relaxed);
            Ok::<_, SqlError>(result.unwrap_or_else(|| QueryResult::done(CommandTag::Select)))
        };
        run.boxed()
    };
    let result = atomically(context, &attempt).await?;
    Ok(has_run.load(Ordering::Relaxed).then_some(result))
}

/// Locks and computes the rows, and adds them to the transaction.
async fn stage(
    context: &Context,
    template: &TableTemplate,
    write: Write<'_>,
) -> Result<Option<QueryResult>, SqlError> {
    let Some(open) = staging::open(context)? else { return Ok(None) };
    match write {
        Write::Row(write) => stage_row(context, open.as_ref(), template, write).await,
        Write::Rows(insert, parameters) => {
            Box::pin(stage_rows(context, open.as_ref(), template, insert, parameters)).await
        }
    }
}

async fn stage_row(
    context: &Context,
    open: &dyn OpenTransaction,
    template: &TableTemplate,
    write: &RowWrite,
) -> Result<Option<QueryResult>, SqlError> {
    let table = &template.table;
    let existing = match written_row(context, template, &write.key)? {
        Some(row) => row,
        None => match may_lock(context, template, &write.key).await? {
            Some(true) => locked_row(context, open, template, &write.key).await?,
            Some(false) => None,
            None => return Ok(None),
        },
    };
    if existing.is_some() && matches!(template.action, Action::Insert(_, Conflict::Fail)) {
        return Err(duplicate(table, &key_arrays(template, &[&write.key.values])?, 0));
    }

    let values = existing.as_ref().map(|row| &row.values[..]);
    let Some(change) = Change::of(context, template, write, values).await else { return Ok(None) };
    let replaces = existing.map_or(Value::BigInt(NO_ROW), |row| row.version);
    if let Some(event) = change.event(template, replaces) {
        if template.claims_unique_values {
            let events = batch_of(&template.events, &[&event])?;
            Box::pin(unique::enforce(context, open, table, &events, locks::options(context)))
                .await?;
        }
        context.host.pace(&context.user(), row_bytes(&event)).await;
        staging::stage(context, table, &|buffer| buffer.add_event(event.clone()))?;
    }
    Ok(Some(change.result(template, Frontier::default())))
}

/// Returns false if the policies hide the row of an `UPDATE` or `DELETE`, which then must neither
/// wait for it nor lock it. Returns `None` if the statement must be planned.
async fn may_lock(
    context: &Context,
    template: &TableTemplate,
    key: &Key,
) -> Result<Option<bool>, SqlError> {
    let policy = &template.existing_rows;
    if policy.is_unrestricted() || matches!(template.action, Action::Insert(..)) {
        return Ok(Some(true));
    }
    let epoch = policy.epoch();
    let (row, _) = committed_row(context, template, key, None).await?;
    Ok(policy.test_since(context, epoch, row.as_ref().map(|row| &row.values[..])).await)
}

/// Returns the committed row of a key, which it locks unless the statement will not write.
async fn locked_row(
    context: &Context,
    open: &dyn OpenTransaction,
    template: &TableTemplate,
    key: &Key,
) -> Result<Option<Row>, SqlError> {
    let table = &template.table;
    let copied = CopiedRow::read(context, &*context.table_plan(table)?, key);
    match template.action {
        // `DO NOTHING` does not wait for the writer of a row that exists.
        Action::Insert(_, Conflict::Keep) => {
            if let (Some(row), _) = committed_row(context, template, key, None).await? {
                return Ok(Some(row));
            }
        }
        // A statement that finds no row neither waits for an insertion nor delays one.
        Action::Update(..) | Action::Delete(_) => {
            if copied.as_ref().is_none_or(|copied| copied.row.is_none())
                && committed_row(context, template, key, None).await?.0.is_none()
            {
                return Ok(None);
            }
        }
        Action::Insert(..) | Action::Select(..) => {}
    }

    let options = locks::options(context);
    let locked_at = locks::lock_hashes(context, open, table, vec![key.hash], options).await?;

    // After a long wait, another read of the copy leaves less of the tail to search.
    if let Some(copied) = copied.filter(|copied| copied.is_near(&locked_at))
        && let Some(row) = copied.advance(context, table, key, &locked_at).await
    {
        return Ok(row);
    }
    Ok(committed_row(context, template, key, Some(locked_at)).await?.0)
}

async fn stage_rows(
    context: &Context,
    open: &dyn OpenTransaction,
    template: &TableTemplate,
    insert: &InsertTemplate,
    parameters: &[Parameter],
) -> Result<Option<QueryResult>, SqlError> {
    let table = &template.table;
    context.check_not_copy(&table.definition.name)?;
    let Some(rows) = insert.rows(parameters) else { return Ok(None) };

    // From here on, the planner would draw other values from a sequence.
    let (schema, mut columns, count) = match context.sift(table, &insert.defaulted, rows, false) {
        Err(_) if !insert.draws() => return Ok(None),
        sifted => sifted?.batch.into_parts(),
    };
    columns[event_columns(table).replaces] = Arc::new(Int64Array::from_value(NO_ROW, count));
    let events = conform(&schema, columns, count)?;
    insert.check_rows(context, &events).await?;

    // No key may be repeated, or have a row once it is locked.
    let keys = Keys::of(table, &events)?;
    if let Some(row) = keys.firsts().iter().position(|is_first| is_first == Some(false)) {
        return Err(duplicate(table, &keys, row));
    }
    let locked_at = locks::lock(context, open, table, &events, locks::options(context)).await?;
    let freshness = Freshness::AtLeast(vec![(table.id, locked_at)]);
    let (found, _) = locks::current_rows(context, table, &keys, &freshness).await?;
    if found.num_rows() != 0 {
        return Err(duplicate(table, &Keys::of(table, &found)?, 0));
    }

    let as_of = vec![(table.definition.name.clone(), Frontier::default())];
    let result = match &template.returned {
        Some(returned) => {
            let columns = returned.iter().map(|column| Arc::clone(events.column(*column)));
            let rows = conform(&template.schema, columns.collect(), count)?;
            QueryResult { as_of, ..QueryResult::of(rows, CommandTag::Insert(count as u64)) }
        }
        None => QueryResult::inserted(count as u64, as_of),
    };
    unique::enforce(context, open, table, &events, locks::options(context)).await?;
    context.host.pace(&context.user(), own_bytes(&events)).await;
    staging::stage(context, table, &|buffer| buffer.add_events(&events))?;
    Ok(Some(result))
}
