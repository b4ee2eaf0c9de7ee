//! Chooses the events of a copy's next step.
//!
//! The log of a table may start at a snapshot, whose events lie further on among later changes. A
//! new copy therefore passes over such a partition twice: first for the events of the snapshot, and
//! then for all others.

use std::collections::BTreeMap;
use std::sync::Arc;

use alluvium_core::ids::{Offset, PartitionNumber, StreamId};
use alluvium_core::meta::holds::{Positions, offset_in};
use alluvium_core::schema::table::{DELETED, SNAPSHOT};
use alluvium_core::stream::{Frontier, Stream};
use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::Progress;
use arrow::array::{AsArray, BooleanArray, RecordBatch};
use arrow::compute::filter_record_batch;
use arrow::datatypes::Int64Type;

use crate::loads::LoadedRows;
use crate::pins::PartitionPin;

/// The pinned streams of a dataflow, by id.
pub type Pins = BTreeMap<StreamId, (Arc<Stream>, Vec<PartitionPin>)>;

/// The events of one step.
#[derive(Default)]
pub(super) struct Ranges {
    pub pins: Pins,
    pub count: u64,
    /// The scans that get the events, unless all do.
    pub scans: Option<Vec<usize>>,
    /// The loads among the events that temporal joins get.
    pub loads: Vec<LoadedRows>,
    /// The events for each scan, if they were [read ahead](crate::read_ahead).
    pub batches: Vec<Vec<RecordBatch>>,
    /// The partition that loads a snapshot, and the snapshot's offset. No other one has events.
    loading: Option<((StreamId, PartitionNumber), Offset)>,
}

/// Returns true if the streams still have every event from `positions` on. Tables do not count.
#[must_use]
pub fn has_events_from(pins: &Pins, positions: &Positions) -> bool {
    starts(pins).all(|(stream, partition, start)| start <= offset_in(positions, stream, partition))
}

/// Returns the first offset in each partition of the streams that are no tables.
pub fn starts(pins: &Pins) -> impl Iterator<Item = (StreamId, PartitionNumber, Offset)> {
    let streams = pins.iter().filter(|(_, (stream, _))| !stream.definition.schema.is_table());
    streams.flat_map(|(id, (_, pins))| pins.iter().map(move |pin| (*id, pin.partition, pin.start)))
}

/// Returns true if compaction has deleted events of a table that the copy has yet to read.
pub(super) fn is_overtaken(progress: &Progress, pins: &Pins) -> bool {
    let mut tables = pins.values().filter(|(stream, _)| stream.definition.schema.is_table());
    tables.any(|(table, pins)| pins.iter().any(|pin| has_lost(progress, table, pin)))
}

fn has_lost(progress: &Progress, stream: &Stream, pin: &PartitionPin) -> bool {
    let next = progress.next(stream.id, pin.partition);
    next != Offset::ZERO && next < pin.start
}

/// Leaves out the partitions whose ancestors have unread events from before their splits. The
/// events of a key thus come in order, and within a step from one partition.
fn defer_children(stream: &Stream, pins: &mut Vec<PartitionPin>, progress: &Progress) {
    if !stream.definition.has_grown() {
        return;
    }
    let unread = pins.iter().map(|pin| {
        (pin.partition, pin.start.max(progress.next(stream.id, pin.partition))..pin.end)
    });
    let unread = BTreeMap::from_iter(unread.filter(|(_, offsets)| !offsets.is_empty()));
    pins.retain(|pin| {
        let mut ancestors = stream.definition.ancestors(pin.partition);
        ancestors.all(|(ancestor, split)| {
            unread.get(&ancestor).is_none_or(|offsets| split <= offsets.start)
        })
    });
}

fn backlog(pin: &PartitionPin) -> u64 {
    pin.end.0.saturating_sub(pin.start.0)
}

impl Ranges {
    /// Chooses up to `events_max` events of `pins`, and moves `progress` past them.
    pub fn next(
        progress: &mut Progress,
        mut pins: Pins,
        events_max: u64,
    ) -> Result<Ranges, SqlError> {
        for (stream, pins) in pins.values_mut() {
            defer_children(stream, pins, progress);
            for pin in pins {
                if has_lost(progress, stream, pin) {
                    return Err(SqlError::unavailable(format!(
                        "retention has deleted events of \"{}\" that the view has not read; run \
                         REBUILD VIEW",
                        stream.definition.name
                    )));
                }
                let next = progress.next(stream.id, pin.partition);
                if stream.definition.schema.is_table() && next < pin.start {
                    progress.loading.insert((stream.id, pin.partition), pin.start);
                }
                pin.start = pin.start.max(next);
                progress.frontiers.entry(stream.id).or_default().0.insert(pin.partition, pin.start);
            }
        }
        if let Some((&partition, &next)) = progress.loading.first_key_value() {
            return Ranges::of_snapshot(progress, pins, partition, next, events_max);
        }
        // The small inputs of a join go first. A row of one can have very many partners in a large
        // input, and a step cannot be smaller than one event.
        let mut ordered: Vec<_> = pins.values_mut().collect();
        ordered.sort_by_key(|(_, pins)| pins.iter().map(backlog).sum::<u64>());
        let mut left = events_max;
        for (stream, pins) in ordered {
            for pin in pins {
                pin.end = pin.end_of_step(left);
                left = left.saturating_sub(backlog(pin));
                progress.frontiers.entry(stream.id).or_default().0.insert(pin.partition, pin.end);
            }
        }
        Ok(Ranges { pins, count: events_max - left, ..Ranges::default() })
    }

    fn of_snapshot(
        progress: &mut Progress,
        mut pins: Pins,
        partition: (StreamId, PartitionNumber),
        next: Offset,
        events_max: u64,
    ) -> Result<Ranges, SqlError> {
        for (id, (_, pins)) in &mut pins {
            pins.retain(|pin| (*id, pin.partition) == partition);
        }
        let pin = pins.values_mut().flat_map(|(_, pins)| pins).find(|pin| next < pin.end);
        let Some(pin) = pin else {
            let reason = "the table has been compacted since that frontier";
            return Err(SqlError::out_of_range(reason));
        };
        (pin.start, pin.end) = (next, pin.end.min(next.advance(events_max)));
        progress.loading.insert(partition, pin.end);
        let count = backlog(pin);
        let snapshot = progress.next(partition.0, partition.1);
        let loading = Some((partition, snapshot));
        Ok(Ranges { pins, count, loading, ..Ranges::default() })
    }

    /// Returns the events of a table that the step applies, and records the end of a snapshot.
    pub fn select(
        &self,
        events: &RecordBatch,
        progress: &mut Progress,
    ) -> Result<RecordBatch, SqlError> {
        let (Some(snapshots), Some(deleted)) =
            (events.column_by_name(SNAPSHOT), events.column_by_name(DELETED))
        else {
            return Err(SqlError::internal("the events of a table lack their change columns"));
        };
        let wanted =
            self.loading.map(|(_, snapshot)| i64::try_from(snapshot.0).unwrap_or(i64::MAX));
        let each = snapshots.as_primitive::<Int64Type>().iter().zip(deleted.as_boolean());
        let is_applied = each.map(|(snapshot, deleted)| match self.loading {
            Some((partition, _)) if snapshot == wanted && deleted == Some(true) => {
                progress.loading.remove(&partition);
                false
            }
            Some(_) | None => snapshot == wanted,
        });
        Ok(filter_record_batch(events, &BooleanArray::from(is_applied.collect::<Vec<_>>()))?)
    }
}

/// Returns the frontier of a pinned stream.
pub fn ends(pins: &[PartitionPin]) -> Frontier {
    Frontier(pins.iter().map(|pin| (pin.partition, pin.end)).collect())
}
