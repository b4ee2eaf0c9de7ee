//! Appends conditional events to a table outside a transaction, and finds out which took effect.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use alluvium_core::ids::{Offset, PartitionNumber};
use alluvium_core::schema::table::{DELETED, NO_ROW, REPLACES, SNAPSHOT, takes_effect};
use alluvium_core::stream::{Frontier, Stream};
use alluvium_formats::columns::OFFSET;
use alluvium_formats::rows::{own_bytes, partitions_of};
use alluvium_sql::error::SqlError;
use arrow::array::{Array, AsArray, Int64Array, RecordBatch, UInt64Array};
use arrow::compute::take_record_batch;
use arrow::datatypes::Int64Type;
use futures::TryStreamExt;
use futures::future::join_all;

use crate::context::Context;
use crate::context::appends::pieces;
use crate::events::Keys;
use crate::host::Freshness;
use crate::integers::to_i64;
use crate::views::dataflow::tables::event_columns;

/// An event for the key of one of a statement's rows.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Event {
    offset: i64,
    row: usize,
    replaces: Option<i64>,
    deletes: bool,
}

/// The rows of a batch of events that one partition has appended, and their offsets.
pub(super) struct AppendedRows<'a> {
    pub partition: PartitionNumber,
    pub rows: &'a [u64],
    pub offsets: &'a [Offset],
}

/// Appends events with distinct keys, whose versions were read at `read_at`, and moves
/// `written` past them. Returns true for each that took effect.
pub(super) async fn write_events(
    context: &Context,
    table: &Arc<Stream>,
    events: &RecordBatch,
    read_at: &Frontier,
    written: &mut Frontier,
) -> Result<Vec<bool>, SqlError> {
    context.host.pace(&context.user(), own_bytes(events)).await;

    // Group the events by partition.
    let mut rows: BTreeMap<PartitionNumber, Vec<u64>> = BTreeMap::new();
    for (row, partition) in (0..).zip(partitions_of(&table.definition, events, 0)) {
        rows.entry(partition).or_default().push(row);
    }

    // Append to all partitions at once. Wait for each, so that an error can count the rows.
    let parts = rows.iter().map(|(partition, rows)| async {
        let mut offsets = Vec::new();
        let outcome = async {
            let part = take_record_batch(events, &UInt64Array::from(rows.clone()))?;
            append_pieces(context, table, *partition, part, &mut offsets).await
        };
        (outcome.await, offsets)
    });
    let (outcomes, offsets): (Vec<_>, Vec<_>) = join_all(parts).await.into_iter().unzip();
    let appended = offsets.iter().map(|offsets| offsets.len() as u64).sum();
    outcomes.into_iter().collect::<Result<(), _>>().map_err(|error| error.after_rows(appended))?;

    // Find the events that lost to another writer's.
    let mut applied = vec![true; events.num_rows()];
    for ((&partition, rows), offsets) in rows.iter().zip(offsets) {
        let start = read_at.0.get(&partition).copied().unwrap_or_default();
        let end = offsets.last().map_or(start, |last| last.advance(1));
        written.merge(&Frontier([(partition, end)].into()));
        let part = AppendedRows { partition, rows, offsets: &offsets };
        for row in superseded_rows(context, table, events, part, read_at).await? {
            applied[row] = false;
        }
    }
    Ok(applied)
}

/// Returns the rows of `events` that are in `part` and had no effect.
pub(super) async fn superseded_rows(
    context: &Context,
    table: &Arc<Stream>,
    events: &RecordBatch,
    part: AppendedRows<'_>,
    read_at: &Frontier,
) -> Result<Vec<usize>, SqlError> {
    let AppendedRows { partition, rows, offsets } = part;
    let start = read_at.0.get(&partition).copied().unwrap_or_default();
    let end = offsets.last().map_or(start, |last| last.advance(1));
    if end.since(start) == offsets.len() as u64 {
        // No other writer came in between.
        return Ok(Vec::new());
    }
    // Replay what was appended for these keys between the read and the last own event.
    let own = take_record_batch(events, &UInt64Array::from(rows.to_vec()))?;
    let found = events_between(context, table, partition, start, end, &own).await;
    let found = found.map_err(|error| {
        SqlError::in_doubt(format!("the rows were sent, but their outcome is unknown: {error}"))
    })?;
    let versions = own.column(event_columns(table).replaces).as_primitive::<Int64Type>();
    Ok(superseded(versions, offsets, found).into_iter().map(|row| rows[row] as usize).collect())
}

/// Appends events to one partition in pieces of a permitted size, and adds the offset of each
/// to `offsets`.
pub(crate) async fn append_pieces(
    context: &Context,
    table: &Stream,
    partition: PartitionNumber,
    events: RecordBatch,
    offsets: &mut Vec<Offset>,
) -> Result<(), SqlError> {
    for piece in pieces(events) {
        let count = piece.num_rows();
        if count != 0 {
            let end = context.host.append_to(table, partition, piece).await?;
            offsets.extend((end.0 - count as u64..end.0).map(Offset));
        }
    }
    Ok(())
}

/// Returns the changes to the keys of `own` in a range of a partition.
async fn events_between(
    context: &Context,
    table: &Arc<Stream>,
    partition: PartitionNumber,
    start: Offset,
    end: Offset,
    own: &RecordBatch,
) -> Result<Vec<Event>, SqlError> {
    // Pin exactly this range.
    let floor = Freshness::AtLeast(vec![(table.id, Frontier([(partition, end)].into()))]);
    let mut pins = context.host.pin(table, &floor).await?;
    pins.retain(|pin| pin.partition == partition && pin.start <= start);
    let Some(pin) = pins.first_mut() else {
        return Err(SqlError::invalid("the statement took longer than the table's history"));
    };
    pin.start = start;
    pin.end = end;

    // Read only the key and the columns that decide whether an event takes effect.
    let keys = Keys::of(table, own)?;
    let at = event_columns(table);
    let rows: HashMap<&[u8], usize> = keys.iter().zip(0..).collect();
    let mut columns = table.definition.partition_by.clone();
    columns.sort_unstable();
    columns.extend([at.deleted, at.replaces, at.snapshot, at.offset]);
    let mut batches = context.log().read(table, &pins, &columns).await?;

    // Keep the events for these keys. An event of a snapshot only repeats a row.
    let mut found = Vec::new();
    while let Some(batch) = batches.try_next().await? {
        let number = |name: &str| batch[name].as_primitive::<Int64Type>();
        let offsets = number(OFFSET);
        let replaces = number(REPLACES);
        let deleted = batch[DELETED].as_boolean();
        for (at, key) in Keys::of(table, &batch)?.iter().enumerate() {
            let Some(&row) = rows.get(key).filter(|_| batch[SNAPSHOT].is_null(at)) else {
                continue;
            };
            let replaces = replaces.is_valid(at).then(|| replaces.value(at));
            let deletes = deleted.is_valid(at) && deleted.value(at);
            found.push(Event { offset: offsets.value(at), row, replaces, deletes });
        }
    }
    Ok(found)
}

/// Replays the events since the rows had `versions`. Returns the rows whose own event, at its index
/// in `offsets`, had no effect.
fn superseded(versions: &Int64Array, offsets: &[Offset], mut events: Vec<Event>) -> Vec<usize> {
    let mut versions = versions.values().to_vec();
    let mut failed = Vec::new();
    events.sort_unstable();
    for Event { offset, row, replaces, deletes } in events {
        if takes_effect(replaces, versions[row]) {
            versions[row] = if deletes { NO_ROW } else { offset };
        } else if offset == to_i64(offsets[row]) {
            failed.push(row);
        }
    }
    failed
}
