//! Reads a few rows of a table by their keys, without locking or stepping its copy.
//!
//! The row of a key at a frontier is that of its last event before the frontier. That event is
//! either in the tail of its partition, or the copy has applied it.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use alluvium_core::ids::{Offset, PartitionNumber, ViewId};
use alluvium_core::routing::partition_of_hash;
use alluvium_core::slice::Slice;
use alluvium_core::stream::{Frontier, Stream};
use alluvium_dataflow::copies::DataflowCopy;
use alluvium_dataflow::maintainer::ends;
use alluvium_dataflow::plan::DataflowPlan;
use alluvium_formats::columns::log_type;
use alluvium_formats::rows::key_hashes;
use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::conform;
use arrow::array::{Array, ArrayRef, AsArray, NullArray, RecordBatch, make_comparator};
use arrow::compute::{SortOptions, cast, concat_batches};
use arrow::datatypes::{DataType, SchemaRef};

use super::Context;
use crate::events::Keys;
use crate::host::{Freshness, TailPin};
use crate::integers::to_usize;
use crate::views::dataflow::tables::event_columns;

/// The most keys that are read one by one.
pub(crate) const KEYS_MAX: usize = 16;

/// The most events that are searched for a key. A copy that lags by more had better step.
const SEARCHED_EVENTS_MAX: u64 = 16_384;

/// The place of the row that a key has at a frontier.
pub(super) enum Latest<'a> {
    /// The copy has it, if there is one.
    Stored,
    /// The key has none.
    Deleted,
    /// The event at this index has written it.
    Event(&'a RecordBatch, usize),
}

/// Returns the committed rows with some keys, in their order and with their hidden columns, and the
/// frontier at which they were read. Returns `None` if the copy has to step.
pub(crate) async fn read(
    context: &Context,
    plan: &DataflowPlan,
    keys: &Keys,
    freshness: &Freshness,
) -> Result<Option<(RecordBatch, Frontier)>, SqlError> {
    if KEYS_MAX < keys.columns[0].len() {
        return Ok(None);
    }
    let table = &plan.streams[0];
    let frontier = match freshness {
        Freshness::Linearizable => {
            // The caller reads another node's rows, and pins them itself.
            let is_placed = context.host.slice_count(table.id).is_some();
            let is_here = |partition| has_built_copy(context, plan, partition);
            if is_placed && !partition_of(table, &keys.columns).is_some_and(is_here) {
                return Ok(None);
            }
            let hashes = context.slice_hashes(plan, &keys.columns)?;
            ends(&context.pin_keys(plan, &hashes, freshness).await?[&table.id].1)
        }
        Freshness::AtLeast(floors) => match floors.as_slice() {
            [(id, floor)] if *id == table.id => floor.clone(),
            _ => return Ok(None),
        },
        Freshness::AsOf(_) | Freshness::MaxStaleness(_) => return Ok(None),
    };

    let distinct: BTreeMap<&[u8], usize> = keys.iter().zip(0..).collect();
    let places = Vec::from_iter(distinct.into_values());
    let mut rows = Vec::new();
    for place in places {
        let key = Vec::from_iter(keys.columns.iter().map(|values| values.slice(place, 1)));
        let Some((stored, applied)) = stored_row(context, plan, &key) else { return Ok(None) };
        let row = row_at(context, plan, &key, stored, &applied, &frontier).await;
        let Some(row) = row else { return Ok(None) };
        rows.push(row);
    }
    let rows = match rows.as_slice() {
        [only] => only.clone(),
        all => concat_batches(plan.graph.output.schema(), all)?,
    };
    Ok(Some((rows, frontier)))
}

/// Returns true if this node has built the copy with the rows of a partition.
pub(super) fn has_built_copy(
    context: &Context,
    plan: &DataflowPlan,
    partition: PartitionNumber,
) -> bool {
    let count = context.divided_into(plan).unwrap_or(1);
    let slice = Slice { count, partition: PartitionNumber(partition.0 % count) };
    let id = ViewId::of_table(plan.streams[0].id);
    context.host.dataflows().is_some_and(|dataflows| dataflows.is_built(id, slice.shard()))
}

/// Returns the row of a key in the copy, which may lag, and the frontier that the copy had applied.
fn stored_row(
    context: &Context,
    plan: &DataflowPlan,
    key: &[ArrayRef],
) -> Option<(RecordBatch, Frontier)> {
    let partition = partition_of(&plan.streams[0], key)?;
    read_copy(context, plan, partition, |copy, plan| copy.row(plan, key))
}

/// Calls `read` with the copy that has the rows of a partition, and with its plan.
pub(super) fn read_copy<T>(
    context: &Context,
    plan: &DataflowPlan,
    partition: PartitionNumber,
    read: impl FnOnce(&DataflowCopy, &DataflowPlan) -> Option<T>,
) -> Option<T> {
    let dataflows = context.host.dataflows()?;
    let id = ViewId::of_table(plan.streams[0].id);
    let Some(count) = context.divided_into(plan) else {
        return read(&*dataflows.existing_copy(id)?, plan);
    };
    let slice = Slice { count, partition: PartitionNumber(partition.0 % count) };
    read(&*dataflows.existing_shard(id, slice.shard())?, &*plan.slices.as_ref()?.get(slice).ok()?)
}

/// Brings a result of [`stored_row`] to `frontier`. Returns `None` if the tail does not suffice.
async fn row_at(
    context: &Context,
    plan: &DataflowPlan,
    key: &[ArrayRef],
    stored: RecordBatch,
    applied: &Frontier,
    frontier: &Frontier,
) -> Option<RecordBatch> {
    let table = &plan.streams[0];
    let (tail, range) =
        pin_unapplied(context, table, partition_of(table, key)?, applied, frontier).await?;
    let matcher = |events: &RecordBatch| {
        let comparators = table.definition.partition_by.iter().zip(key).map(|(column, value)| {
            make_comparator(events.column(*column), value, SortOptions::default()).ok()
        });
        let comparators = comparators.collect::<Option<Vec<_>>>()?;
        Some(move |mut rows: Range<usize>| {
            rows.rfind(|row| comparators.iter().all(|compare| compare(*row, 0).is_eq()))
        })
    };
    match latest(table, &tail, range, matcher)? {
        Latest::Stored => Some(stored),
        Latest::Deleted => Some(RecordBatch::new_empty(stored.schema())),
        Latest::Event(events, row) => {
            row_of_event(table, &events.slice(row, 1), stored.schema_ref())
        }
    }
}

/// Pins the events of a partition that a copy at `applied` may lack or have in excess of
/// `frontier`. Also returns the offsets that it may lack.
pub(super) async fn pin_unapplied(
    context: &Context,
    table: &Stream,
    partition: PartitionNumber,
    applied: &Frontier,
    frontier: &Frontier,
) -> Option<(Vec<TailPin>, Range<Offset>)> {
    let end = *frontier.0.get(&partition)?;

    // Around a growth, the last event of the key may be in another partition.
    let mut unknown = frontier.0.range(PartitionNumber(table.definition.routed_partitions())..);
    let is_unread = |(ancestor, split)| applied.0.get(&ancestor).is_some_and(|next| *next < split);
    if unknown.any(|(_, end)| *end != Offset::ZERO)
        || table.definition.ancestors(partition).any(is_unread)
    {
        return None;
    }

    // The copy was read first, so the tail has all events that a concurrent step has applied.
    let applied = *applied.0.get(&partition)?;
    if SEARCHED_EVENTS_MAX < applied.0.abs_diff(end.0) {
        return None;
    }
    let start = applied.min(end);
    let tail = context.host.pin_tail(table, partition, start, applied.max(end)).await?;
    Some((tail, start..end))
}

/// Returns the partition of the first of some keys.
fn partition_of(table: &Stream, keys: &[ArrayRef]) -> Option<PartitionNumber> {
    let definition = &table.definition;
    let keys = keys.iter().zip(&definition.partition_by).map(|(values, column)| {
        with_type(values, &log_type(&definition.schema.columns()[*column].column_type))
    });
    let hashes = key_hashes(&keys.collect::<Option<Vec<_>>>()?);
    Some(partition_of_hash(*hashes.first()?, definition.routed_partitions()))
}

/// Casts values. Unlike [`cast`], it allocates nothing if they have the type already.
fn with_type(values: &ArrayRef, data_type: &DataType) -> Option<ArrayRef> {
    if values.data_type() == data_type {
        Some(Arc::clone(values))
    } else {
        cast(values, data_type).ok()
    }
}

/// Finds the row of a key at the end of `range`. The stored one includes the events before its
/// start, and perhaps later ones of `tail`. `matcher` returns a search for the last row with the
/// key among some rows of a batch.
pub(super) fn latest<'a, Search: Fn(Range<usize>) -> Option<usize>>(
    table: &Stream,
    tail: &'a [TailPin],
    range: Range<Offset>,
    matcher: impl Fn(&'a RecordBatch) -> Option<Search>,
) -> Option<Latest<'a>> {
    let at = event_columns(table);
    let mut has_later_event = false;
    for TailPin { first, rows: events } in tail.iter().rev() {
        let search = matcher(events)?;
        let mut rows = to_usize(range.start.0.saturating_sub(first.0))..events.num_rows();
        while let Some(row) = search(rows.clone()) {
            rows.end = row;
            // An event of a snapshot only repeats a row.
            if events.column(at.snapshot).is_valid(row) {
                continue;
            }
            if range.end <= first.advance(row as u64) {
                has_later_event = true;
                continue;
            }
            // The copy may have applied a conditional event or not, and a deleted row has no
            // version that would tell.
            if events.column(at.replaces).is_valid(row) {
                return None;
            }
            let deleted = events.column(at.deleted).as_boolean();
            let is_deletion = deleted.is_valid(row) && deleted.value(row);
            return Some(if is_deletion { Latest::Deleted } else { Latest::Event(events, row) });
        }
    }
    (!has_later_event).then_some(Latest::Stored)
}

/// Returns the row that an event in the scan schema writes.
fn row_of_event(table: &Stream, event: &RecordBatch, schema: &SchemaRef) -> Option<RecordBatch> {
    // The hidden columns are the partition, the offset, and a time that a table does not keep.
    let at = event_columns(table);
    let mut columns = event.columns()[..at.deleted].to_vec();
    columns.extend_from_slice(&event.columns()[at.offset - 1..=at.offset]);
    columns.push(Arc::new(NullArray::new(1)));
    conform(schema, columns, 1).ok()
}
