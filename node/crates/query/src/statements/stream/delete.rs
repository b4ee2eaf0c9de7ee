//! `DELETE` on a stream.
//!
//! A query finds the offsets of the events, and a change of the stream's definition records them
//! ([`alluvium_core::schema::DeletedEvents`]). The same change replaces the views that include the
//! stream with empty generations, so no statement sees a deleted event in a view either. Folds that
//! cannot be built again get [heirs](erasure) instead, and such dataflows
//! [erase rows](dataflow_erasure) from their state. In a transaction, the offsets are buffered, and
//! the commit takes them to the catalog.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use alluvium_core::ids::{Offset, PartitionNumber};
use alluvium_core::meta::access::Privilege;
use alluvium_core::schema::{DELETED_RANGES_MAX, DeletedEvents, SchemaChange};
use alluvium_core::stream::{Stream, StreamDefinition};
use alluvium_formats::columns::{OFFSET, PARTITION};
use alluvium_formats::sql::dialect::Sql;
use alluvium_sql::error::SqlError;
use alluvium_sql::names::table_named;
use alluvium_sql::parser::Read;
use alluvium_sql::parser::tag::CommandTag;
use arrow::array::{ArrayRef, Int32Array, Int64Array, RecordBatch};
use datafusion::sql::parser::Statement as Parsed;
use datafusion::sql::sqlparser::ast::{self, FromTable, SetExpr, TableFactor};
use datafusion::sql::sqlparser::parser::Parser;
use futures::TryStreamExt;

use super::alter::check_not_audit;
use crate::context::{Context, QueryResult, staging};
use crate::host::transactions::StreamDeletion;
use crate::host::{Freshness, HostError};
use crate::statements::stream::{alter, update};
use crate::statements::transaction::commit::present;
use crate::statements::view::erasure::{self, Erasure, Plan, Predicate};
use crate::statements::view::{dataflow_erasure, dataflow_history};
use crate::transaction::buffer::{KEY_BYTES, UNCOMMITTED, positions};

/// The number of found events that are added to the ranges at once.
const FOUND_EVENTS_MAX: usize = 1 << 20;

/// Returns the stream and the query for the offsets, if the statement deletes from a stream.
pub(crate) fn deletion(
    context: &Context,
    statement: &ast::Statement,
) -> Result<Option<(String, Read)>, SqlError> {
    let ast::Statement::Delete(delete) = statement else { return Ok(None) };
    let (FromTable::WithFromKeyword(from) | FromTable::WithoutKeyword(from)) = &delete.from;
    let Some(TableFactor::Table { name, alias, .. }) = from.first().map(|it| &it.relation) else {
        return Ok(None);
    };
    let streams = context.host.catalog();
    let stream = table_named(name).and_then(|name| streams.get(&name));
    let Some(stream) = stream.filter(|it| !it.definition.schema.is_table()) else {
        return Ok(None);
    };
    if context.rights().drops(&stream.definition.name).is_err() {
        // A caller without any privilege gets the error for a table that does not exist.
        context.writable(name, Privilege::Delete)?;
        context.rights().drops(&stream.definition.name)?;
    }
    let is_plain = delete.order_by.is_empty() && delete.limit.is_none() && delete.tables.is_empty();
    if !is_plain || delete.returning.is_some() || from.len() != 1 || !from[0].joins.is_empty() {
        return Err(SqlError::unsupported(
            "DELETE on a stream takes only USING and WHERE; SELECT the events first to see them",
        ));
    }
    let own = alias.as_ref().map(|it| it.name.to_string());
    let own = own.or(name.0.last().map(ToString::to_string)).unwrap_or_default();
    let text = format!("SELECT {own}.{PARTITION}, {own}.{OFFSET}");
    let mut query = Parser::new(&Sql).try_with_sql(&text)?.parse_query()?;
    if let SetExpr::Select(select) = query.body.as_mut() {
        select.from = from.iter().chain(delete.using.iter().flatten()).cloned().collect();
        select.selection.clone_from(&delete.selection);
    }
    let statement = Parsed::Statement(Box::new(ast::Statement::Query(query)));
    let read = Read { statement, names_hidden: true, tag: CommandTag::Select };
    Ok(Some((stream.definition.name.clone(), read)))
}

/// Deletes the events whose partitions and offsets `query` returns.
pub(crate) async fn delete_events(
    context: &Context,
    name: &str,
    query: Read,
) -> Result<QueryResult, SqlError> {
    check_not_audit(name)?;
    context.host.catch_up().await?;
    let stream = Arc::new(alter::present(context, name)?.0);
    let mut open = staging::open(context)?;
    let in_transaction = open.is_some();
    if update::is_updatable(context, &stream) {
        // Outside a transaction, the lock lasts as long as `open`.
        open = open.or_else(|| context.host.open_transaction(&context.user()));
        if let Some(open) = &open {
            update::take_turn(context, open.as_ref(), &stream).await?;
        }
    }
    let rows_max = if in_transaction { staging::bytes_max(context) / KEY_BYTES } else { 0 };
    let erasure = Erasure::begin(context, &stream, Predicate::of(&query)).await?;
    let Found { committed, positions } = find_events(context, &stream, query, rows_max).await?;
    let mut notices = Vec::new();
    if in_transaction {
        if let Some(positions) = positions {
            if committed.is_empty() {
                notices = Box::pin(check_histories_stay(context, &stream, &erasure)).await?;
            } else {
                check_views_can_start_over(context, &stream).await?;
            }
            let count = positions.len() as u64;
            let positions = to_batch(positions)?;
            staging::stage(context, &stream, &|buffer| buffer.add_deleted(&positions))?;
            return Ok(QueryResult { notices, ..QueryResult::done(CommandTag::Delete(count)) });
        }
        notices.push(staging::leave_transaction(context, &stream)?);
    }
    let count = Box::pin(record(context, &stream, &committed, &erasure, &mut notices)).await?;
    Ok(QueryResult { notices, ..QueryResult::done(CommandTag::Delete(count)) })
}

/// Checks that the events whose `_partition` and `_offset` a transaction has buffered can still be
/// deleted. Returns `None` if none of them is left.
pub(crate) async fn checked(
    context: &Context,
    found_in: &Stream,
    positions: &[RecordBatch],
) -> Result<Option<StreamDeletion>, SqlError> {
    let mut events = DeletedEvents::default();
    add(positions, &mut events);
    if events.is_empty() {
        return Ok(None);
    }
    context.host.catch_up().await?;
    let dropped = || HostError::UnknownStream { name: found_in.definition.name.clone() };
    let stream = present(context, found_in.id).ok_or_else(dropped)?;
    if with_earlier(&stream, &events)? == *stream.definition.schema.deleted() {
        return Ok(None);
    }
    check_views_can_start_over(context, &stream).await?;
    Ok(Some(StreamDeletion { stream, events }))
}

/// Adds deleted events to a stream's definition at once, and returns the number of new ones.
async fn record(
    context: &Context,
    found_in: &Stream,
    found: &DeletedEvents,
    erasure: &Erasure,
    notices: &mut Vec<String>,
) -> Result<u64, SqlError> {
    let dropped = || HostError::UnknownStream { name: found_in.definition.name.clone() };
    let changed = || HostError::StreamChanged { name: found_in.definition.name.clone() };
    let mut attempt = 0;
    loop {
        attempt += 1;
        let generations = erasure::generations(context, found_in);
        if !erasure::await_heirs(context, found_in).await {
            return Err(SqlError::unavailable(
                "a view of the stream is still following an earlier DELETE; try again",
            ));
        }
        let renamed = present(context, found_in.id).ok_or_else(dropped)?;
        let (stream, binder) = alter::present(context, &renamed.definition.name)?;
        if stream.id != found_in.id {
            return Err(dropped().into());
        }
        let all = with_earlier(&stream, found)?;
        let count = all.events() - stream.definition.schema.deleted().events();
        let planned = erasure.plan(context, &stream, count != 0).await;
        if planned.is_err() {
            // Another `DELETE` may have ended a generation while the plan was reading it.
            context.host.catch_up().await?;
            if generations != erasure::generations(context, found_in) {
                alter::is_applied(Err(changed()), attempt)?;
                continue;
            }
        }
        let Plan { heirs, notices: mut effects } = planned?;
        let has_effect = count != 0 || !heirs.is_empty();
        let dataflows =
            dataflow_erasure::plan(context, &stream, erasure, found, has_effect).await?;
        effects.extend(dataflows.notices);
        if !has_effect && dataflows.erasures.is_empty() {
            notices.extend(effects);
            return Ok(0);
        }
        let schema = stream.definition.schema.altered(SchemaChange::Delete(all))?;
        let readers =
            binder.readers(&stream.definition.name).map(|it| (it.id, it.definition.query.clone()));
        let definition = StreamDefinition { schema, ..stream.definition.clone() };
        staging::record_direct_write(context);
        let alter = alter::command(context, &stream, &binder, definition, readers.collect())?;
        let outcome = if !dataflows.erasures.is_empty() {
            context.host.delete_with_erasures(dataflows.erasures, heirs, alter).await
        } else if heirs.is_empty() {
            context.host.alter_stream(alter).await
        } else {
            context.host.delete_with_heirs(heirs, (count != 0).then_some(alter)).await
        };
        let outcome = outcome.map_err(|error| match error {
            HostError::StreamChanged { .. } => changed(),
            other => other,
        });
        if alter::is_applied(outcome, attempt)? {
            notices.extend(effects);
            // The statement has taken effect, however long the views need.
            erasure::await_heirs(context, &stream).await;
            return Ok(count);
        }
    }
}

/// The events that a statement deletes.
struct Found {
    committed: DeletedEvents,
    /// The partition and offset of each event, also of uncommitted ones, unless there are too many.
    positions: Option<BTreeSet<(i32, i64)>>,
}

async fn find_events(
    context: &Context,
    stream: &Stream,
    query: Read,
    positions_max: usize,
) -> Result<Found, SqlError> {
    let mut found = Found { committed: DeletedEvents::default(), positions: Some(BTreeSet::new()) };
    let batches = context.read(query, &Freshness::Linearizable, None).await?.batches;
    let mut chunks = batches.try_chunks(FOUND_EVENTS_MAX / context.base.config().batch_size());
    while let Some(chunk) = chunks.try_next().await.map_err(|error| error.1)? {
        add(&chunk, &mut found.committed);
        with_earlier(stream, &found.committed)?;
        for batch in &chunk {
            found.positions.iter_mut().for_each(|all| all.extend(positions(batch)));
            found.positions.take_if(|all| positions_max < all.len());
        }
    }
    Ok(found)
}

/// Returns the deleted events of a stream together with further ones, if it can have that many.
fn with_earlier(stream: &Stream, found: &DeletedEvents) -> Result<DeletedEvents, SqlError> {
    let mut all = stream.definition.schema.deleted().clone();
    for (partition, _) in stream.partitions() {
        let offsets = found.of(partition);
        all.add(partition, offsets.within(Offset::ZERO..offsets.end()).collect());
    }
    if DELETED_RANGES_MAX < all.ranges() {
        return Err(SqlError::invalid(format!(
            "a stream can have {DELETED_RANGES_MAX} runs of deleted events, and \"{}\" would have \
             more; copy the events to keep into a new stream, or use a table with a PRIMARY KEY",
            stream.definition.name
        )));
    }
    Ok(all)
}

fn to_batch(positions: BTreeSet<(i32, i64)>) -> Result<RecordBatch, SqlError> {
    let (partitions, offsets): (Vec<i32>, Vec<i64>) = positions.into_iter().unzip();
    let partitions: ArrayRef = Arc::new(Int32Array::from(partitions));
    let offsets: ArrayRef = Arc::new(Int64Array::from(offsets));
    Ok(RecordBatch::try_from_iter([(PARTITION, partitions), (OFFSET, offsets)])?)
}

async fn check_views_can_start_over(context: &Context, stream: &Stream) -> Result<(), SqlError> {
    dataflow_history::check_delete(context, stream.id)?;
    let folds = erasure::folds_with_history(context, stream, true).await?;
    let Some((view, _)) = folds.first() else { return Ok(()) };
    Err(erasure::refusal(&view.definition.name, &unreached(&view.definition.name)))
}

/// Checks that a `DELETE` in a transaction, which has found no committed event, has nothing to
/// erase from the history of a view either. Returns its notices.
async fn check_histories_stay(
    context: &Context,
    stream: &Stream,
    erasure: &Erasure,
) -> Result<Vec<String>, SqlError> {
    let Plan { heirs, mut notices } = erasure.plan(context, stream, false).await?;
    let found = DeletedEvents::default();
    let dataflows = dataflow_erasure::plan(context, stream, erasure, &found, false).await?;
    notices.extend(dataflows.notices);

    let fold = heirs.first().map(|heir| heir.predecessor);
    let dataflow = dataflows.erasures.keys().next().copied();
    let Some(changed) = fold.or(dataflow) else { return Ok(notices) };
    let views = context.host.views();
    let view = views.iter().find(|(_, entry)| entry.current.id == changed);
    let Some((name, _)) = view else {
        return Err(SqlError::unavailable("a view of the stream has just changed; try again"));
    };
    Err(erasure::refusal(name, &unreached(name)))
}

/// Says that a `DELETE` in a transaction cannot change the history of a view.
fn unreached(view: &str) -> String {
    format!(
        "view \"{view}\" includes events that retention has deleted, and only a DELETE outside a \
         transaction can erase from it"
    )
}

/// Adds the committed events among rows of a partition and an offset.
fn add(found: &[RecordBatch], deleted: &mut DeletedEvents) {
    let mut ranges: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for (partition, offset) in found.iter().flat_map(positions) {
        if partition != UNCOMMITTED {
            let offset = Offset(offset.unsigned_abs());
            let partition = PartitionNumber(partition.unsigned_abs());
            ranges.entry(partition).or_default().push(offset..offset.advance(1));
        }
    }
    ranges.into_iter().for_each(|(partition, ranges)| deleted.add(partition, ranges));
}
