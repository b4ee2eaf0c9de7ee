//! Reads the row of a table that a statement names by its primary key.

use alluvium_core::stream::Frontier;
use alluvium_formats::value::{Value, batch_of};
use alluvium_sql::error::SqlError;
use alluvium_sql::parser::parameters::Parameter;
use alluvium_sql::parser::tag::CommandTag;
use futures::FutureExt;

use crate::context::keyed_values::{self, Key, Row};
use crate::context::point::ValueRows;
use crate::context::point::policy::Reader;
use crate::context::point::table::{Action, TableTemplate};
use crate::context::{Context, QueryResult};
use crate::events::Keys;
use crate::host::Freshness;
use crate::statements::transaction::locks;
use crate::transaction::overlay;

/// Runs a linearizable `SELECT`. Returns `None` if it must be planned.
pub(super) async fn select(
    context: &Context,
    template: &TableTemplate,
    parameters: &[Parameter],
) -> Result<Option<QueryResult>, SqlError> {
    let Some(key) = selected_key(template, parameters) else { return Ok(None) };
    let policy = &template.existing_rows;
    let epoch = policy.epoch();
    let (row, frontier) = match written_row(context, template, &key)? {
        Some(row) => (row, None),
        None => {
            let (row, frontier) = committed_row(context, template, &key, None).await?;
            (row, Some(frontier))
        }
    };
    let row = row.as_ref().map(|row| &row.values[..]);
    let verdict = policy.test_since(context, epoch, row).await;
    Ok(verdict.map(|is_visible| {
        template.result(row.filter(|_| is_visible), CommandTag::Select, frontier)
    }))
}

/// Runs a `SELECT` outside a transaction, if that needs no wait.
pub(super) fn try_select(
    context: &Context,
    reader: Reader<'_>,
    template: &TableTemplate,
    parameters: &[Parameter],
) -> Option<QueryResult> {
    let (row, frontier) = try_row(context, reader, template, parameters)?;
    Some(template.result(row.as_deref(), CommandTag::Select, Some(frontier)))
}

/// Like [`try_select`], for a client that takes values and needs no frontier.
pub(super) fn try_select_values(
    context: &Context,
    reader: Reader<'_>,
    template: &TableTemplate,
    parameters: &[Parameter],
) -> Option<ValueRows> {
    let (row, _) = try_row(context, reader, template, parameters)?;
    let notices = context.host.source_notices(&[&template.table.definition.name]);
    Some(ValueRows { rows: template.returned_rows(row.as_deref()), notices })
}

fn try_row(
    context: &Context,
    reader: Reader<'_>,
    template: &TableTemplate,
    parameters: &[Parameter],
) -> Option<(Option<Vec<Value>>, Frontier)> {
    let policy = &template.existing_rows;
    let key = selected_key(template, parameters).filter(|_| policy.is_immediate())?;
    let frontier = context.host.local_cut(&template.table)?;
    let plan = context.table_plan(&template.table).ok()?;
    let row = keyed_values::row_at(context, &plan, &key, &frontier).now_or_never()??;
    let row = row.map(|row| row.values);
    let is_visible = policy.try_test(reader, row.as_deref())?;
    Some((row.filter(|_| is_visible), frontier))
}

/// Returns the key of a `SELECT`, unless one of its values or its limit is unusual.
fn selected_key(template: &TableTemplate, parameters: &[Parameter]) -> Option<Key> {
    let Action::Select(key, limit) = &template.action else { return None };
    limit.bind(parameters)?;
    key.bind(&template.table, parameters)
}

/// Returns what the transaction has left of a key's row, if it has written the key. It then holds
/// the lock.
pub(super) fn written_row(
    context: &Context,
    template: &TableTemplate,
    key: &Key,
) -> Result<Option<Option<Row>>, SqlError> {
    let Some(transaction) = &context.transaction else { return Ok(None) };
    let row = transaction.read(&template.table, |buffer| overlay::written_row(buffer, &key.values));
    Ok(row?.flatten().map(|row| row.map(|(values, version)| Row { values, version })))
}

/// Returns the committed row of a key, and the frontier at which it was read. That is no earlier
/// than `locked_at`, or without a lock than the call.
pub(super) async fn committed_row(
    context: &Context,
    template: &TableTemplate,
    key: &Key,
    locked_at: Option<Frontier>,
) -> Result<(Option<Row>, Frontier), SqlError> {
    let table = &template.table;
    let plan = context.table_plan(table)?;
    let frontier = match &locked_at {
        Some(frontier) => Some(frontier.clone()),
        None => keyed_values::pin(context, &plan, key).await?,
    };
    if let Some(frontier) = frontier
        && let Some(row) = keyed_values::row_at(context, &plan, key, &frontier).await
    {
        return Ok((row, frontier));
    }

    // The copy has to step, or is on another node.
    let freshness = locked_at
        .map_or(Freshness::Linearizable, |frontier| Freshness::AtLeast(vec![(table.id, frontier)]));
    let keys = key_arrays(template, &[&key.values])?;
    let (rows, frontier) =
        Box::pin(locks::committed_rows(context, table, &keys, &freshness)).await?;
    Ok((Row::at(table, &rows, 0), frontier))
}

/// Returns keys in the form that the general path takes.
pub(super) fn key_arrays(template: &TableTemplate, keys: &[&[Value]]) -> Result<Keys, SqlError> {
    Ok(Keys::of(&template.table, &batch_of(&template.key, keys)?)?)
}
