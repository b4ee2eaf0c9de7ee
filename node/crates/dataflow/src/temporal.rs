//! Orders the steps of a copy with [temporal joins](alluvium_views::dataflow::TemporalJoin).
//!
//! An event must meet all changes of its table up to its append time. The pins of a statement are a
//! cut of transactions, not of time, so they may lack some of those, or some may be under way. The
//! copy therefore closes the time of its newest event, and then takes these steps:
//!
//! 1. It reads its tables up to the pins.
//! 2. It *reads ahead* in the tables of its temporal joins, up to the closed time at least. Only
//!    those joins get these events, and the frontiers stay. Step 1 brings them again later.
//! 3. It reads its streams up to the pins.
//! 4. It lets the joins free the versions that no unread event can meet.

use std::collections::BTreeSet;
use std::slice;
use std::sync::Arc;

use alluvium_core::ids::StreamId;
use alluvium_core::stream::Stream;
use alluvium_core::time::Time;
use alluvium_formats::columns::{APPENDED_AT, scan_schema};
use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::{Operator, Progress};
use arrow::array::AsArray;
use arrow::datatypes::TimestampMicrosecondType;
use futures::TryStreamExt;

use crate::host::DataflowHost;
use crate::load_ends;
use crate::loads::LoadedRows;
use crate::pins::PartitionPin;
use crate::plan::DataflowPlan;
use crate::ranges::{Pins, Ranges};

/// What one temporal join reads.
#[derive(Debug)]
pub struct TemporalInputs {
    /// The streams whose events it joins.
    pub streams: Vec<Arc<Stream>>,
    /// The table.
    pub table: Arc<Stream>,
    /// The index of the table's scan in [`DataflowPlan::scans`].
    scan: usize,
}

/// The steps that bring a copy to some pins.
pub(crate) struct TemporalSteps {
    pins: Pins,
    /// The tables of the joins, with all events up to the closed time.
    ahead: Pins,
    /// The scans of those tables that the joins read.
    scans: Vec<usize>,
    /// The loads among the unread events of those tables.
    loads: Vec<LoadedRows>,
    /// No event of the joins' streams beyond `pins` is earlier than this.
    settled: Time,
}

impl DataflowPlan {
    /// Returns the inputs of each temporal join.
    #[must_use]
    pub fn temporal_joins(&self) -> Vec<TemporalInputs> {
        let nodes = &self.graph.nodes;
        let stream_of = |scan: usize| Arc::clone(&self.streams[self.scans[scan].stream]);
        let mut joins = Vec::new();
        for node in nodes.iter().filter(|node| node.operator.is_temporal_join()) {
            let Operator::Source(scan) = nodes[node.inputs[1]].operator else { continue };

            // Each node comes after its inputs, so this visits none twice.
            let mut streams = Vec::new();
            let mut open = BTreeSet::from([node.inputs[0]]);
            while let Some(id) = open.pop_last() {
                open.extend(nodes[id].inputs.iter().copied());
                if let Operator::Source(events) = nodes[id].operator {
                    streams.push(stream_of(events));
                }
            }
            streams.retain(|stream| !stream.definition.schema.is_table());
            joins.push(TemporalInputs { streams, table: stream_of(scan), scan });
        }
        joins
    }

    /// Returns true if compaction has passed a copy in the table of a temporal join. Even at offset
    /// 0 such a copy cannot go on from the snapshot, because it may have read ahead.
    pub(crate) fn has_lost_versions(&self, progress: &Progress, pins: &Pins) -> bool {
        let is_passed = |join: &TemporalInputs| {
            let mut partitions = pins[&join.table.id].1.iter();
            partitions.any(|pin| progress.next(join.table.id, pin.partition) < pin.start)
        };
        !progress.usage.is_empty() && self.temporal_joins().iter().any(is_passed)
    }
}

impl TemporalSteps {
    /// Closes the time of the newest unread event. Returns `None` if no temporal join has any.
    pub async fn prepare(
        host: &dyn DataflowHost,
        plan: &DataflowPlan,
        progress: Option<&Progress>,
        pins: &Pins,
    ) -> Result<Option<TemporalSteps>, SqlError> {
        let Some(progress) = progress else { return Ok(None) };
        let joins = plan.temporal_joins();
        let mut inputs: Vec<Arc<Stream>> = Vec::new();
        for join in &joins {
            inputs.extend_from_slice(&join.streams);
            inputs.push(Arc::clone(&join.table));
        }
        inputs.sort_by_key(|stream| stream.id);
        inputs.dedup_by_key(|stream| stream.id);

        // The tables count too, so that versions are freed while the streams are quiet.
        let mut newest: Option<Time> = None;
        for input in &inputs {
            let (stream, partitions) = &pins[&input.id];
            let unread = unread(stream.id, partitions, progress);
            let times = time_range(host, stream, &unread).await?;
            newest = newest.max(times.map(|(_, last)| last));
        }
        let Some(closed) = newest else { return Ok(None) };

        // Events beyond these new pins are later than the closed time. Those between the two sets
        // of pins need not be.
        let mut ahead = host.pin_closed(&inputs, closed).await?;
        if !plan.knows_splits(&ahead) {
            return Err(SqlError::not_found("an input has just gained partitions; try again"));
        }
        let mut settled = closed;
        for (id, (stream, later)) in &ahead {
            let mut between = Vec::new();
            for (pin, later) in unread(*id, &pins[id].1, progress).iter().zip(later) {
                // A lagging replica may still have events whose rows compaction has deleted.
                if pin.start < later.start {
                    return Err(SqlError::unavailable(format!(
                        "unread events of \"{}\" have just been deleted; try again",
                        stream.definition.name
                    )));
                }
                between.push(PartitionPin { start: pin.end, ..later.clone() });
            }
            if !stream.definition.schema.is_table() {
                let first = first_time(host, stream, &between).await?;
                settled = settled.min(first.unwrap_or(closed));
            }
        }

        ahead.retain(|_, (stream, _)| stream.definition.schema.is_table());
        let mut loads = Vec::new();
        for (table, partitions) in ahead.values() {
            let unread = unread(table.id, partitions, progress);
            loads.extend(load_ends::find(host, table, &unread).await?);
        }
        let scans = joins.iter().map(|join| join.scan).collect();
        Ok(Some(TemporalSteps { pins: pins.clone(), ahead, scans, loads, settled }))
    }

    /// Like [`Ranges::next`]. The last step has no events, and only moves [`Progress::settled`].
    pub fn next(&self, progress: &mut Progress, events_max: u64) -> Result<Ranges, SqlError> {
        let mut ranges = self.choose(progress, events_max)?;
        ranges.loads.clone_from(&self.loads);
        Ok(ranges)
    }

    fn choose(&self, progress: &mut Progress, events_max: u64) -> Result<Ranges, SqlError> {
        // The tables, up to the pins.
        let mut tables = self.pins.clone();
        for (stream, partitions) in tables.values_mut() {
            if !stream.definition.schema.is_table() {
                partitions.iter_mut().for_each(|pin| pin.end = pin.start);
            }
        }
        let ranges = Ranges::next(progress, tables, events_max)?;
        if ranges.count != 0 {
            return Ok(ranges);
        }

        // The tables of the joins, beyond the pins.
        let ranges = self.read_ahead(progress, events_max)?;
        if ranges.count != 0 {
            return Ok(ranges);
        }

        // The streams. Their events have passed all operators only when a further step is due.
        let ranges = Ranges::next(progress, self.pins.clone(), events_max)?;
        if ranges.count == 0 {
            progress.settled = progress.settled.max(Some(self.settled));
        }
        Ok(ranges)
    }

    /// Chooses events beyond the frontiers, and moves [`Progress::read_ahead`] past them.
    fn read_ahead(&self, progress: &mut Progress, events_max: u64) -> Result<Ranges, SqlError> {
        let mut position = Progress::default();
        for id in self.ahead.keys() {
            let frontier = position.frontiers.entry(*id).or_default();
            for known in progress.frontiers.get(id).into_iter().chain(progress.read_ahead.get(id)) {
                frontier.merge(known);
            }
        }
        let mut ranges = Ranges::next(&mut position, self.ahead.clone(), events_max)?;
        ranges.scans = Some(self.scans.clone());
        progress.read_ahead = position.frontiers;
        Ok(ranges)
    }
}

/// Returns the earliest append time of the pinned events. Reads one for each partition.
pub async fn first_time(
    host: &dyn DataflowHost,
    stream: &Arc<Stream>,
    pins: &[PartitionPin],
) -> Result<Option<Time>, SqlError> {
    let mut firsts = Vec::new();
    for pin in pins {
        // `DELETE` leaves gaps, so the range doubles until it has an event.
        let mut range = PartitionPin { end: pin.start, ..pin.clone() };
        let mut length: u64 = 1;
        while range.end < pin.end {
            range.start = range.end;
            range.end = pin.end.min(range.start.advance(length));
            length *= 2;
            if let Some((first, _)) = time_range(host, stream, slice::from_ref(&range)).await? {
                firsts.push(first);
                break;
            }
        }
    }
    Ok(firsts.into_iter().min())
}

/// Returns the earliest and the latest append time of the pinned events.
async fn time_range(
    host: &dyn DataflowHost,
    stream: &Arc<Stream>,
    pins: &[PartitionPin],
) -> Result<Option<(Time, Time)>, SqlError> {
    if pins.iter().all(|pin| pin.start == pin.end) {
        return Ok(None);
    }
    let columns = [scan_schema(&stream.definition.schema).index_of(APPENDED_AT)?];
    let mut batches = host.read_events(stream, pins, &columns).await?;
    let mut range: Option<(Time, Time)> = None;
    while let Some(batch) = batches.try_next().await? {
        for micros in batch.column(0).as_primitive::<TimestampMicrosecondType>().values() {
            let time = Time(*micros);
            let (first, last) = range.unwrap_or((time, time));
            range = Some((first.min(time), last.max(time)));
        }
    }
    Ok(range)
}

/// Returns the part of each pin that a copy has yet to read.
fn unread(stream: StreamId, pins: &[PartitionPin], progress: &Progress) -> Vec<PartitionPin> {
    let rest = |pin: &PartitionPin| {
        let start = pin.start.max(progress.next(stream, pin.partition));
        PartitionPin { start, end: pin.end.max(start), ..pin.clone() }
    };
    pins.iter().map(rest).collect()
}
