//! The read snapshot of a stream: the segments and tail rows that one query reads, and their
//! statistics for pruning.
//!
//! Invariant: the parts of a [`ReadSnapshot`] hold exactly the events in `[start, end)` of every
//! partition.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use alluvium_core::ids::{Offset, PartitionNumber};
use alluvium_core::schema::{DeletedEvents, OffsetSet};
use alluvium_formats::columns::offsets;
use alluvium_formats::layout::Layout;
use arrow::array::{ArrayRef, BooleanArray, Int32Array, Int64Array, RecordBatch, UInt64Array};
use arrow::compute::filter_record_batch;
use arrow::error::ArrowError;

use arrow::datatypes::DataType;
use datafusion::common::pruning::PruningStatistics;
use datafusion::common::{Column, ScalarValue};

use crate::distributed::pull::{Order, RemoteRange};
use crate::distributed::scan::OffsetRange;
use crate::host::{ColumnStatistics, PartitionPin, SegmentPin};
use crate::integers::{to_i32, to_i64, to_usize};

/// A segment and the range of its rows that is read.
#[derive(Clone, Debug)]
pub(crate) struct SegmentPart {
    pub(crate) partition: PartitionNumber,
    pub(crate) segment: SegmentPin,
    /// The offsets `[first, end)` lie within those of the segment.
    pub(crate) first: Offset,
    pub(crate) end: Offset,
    /// The deleted events of the partition, which are not read.
    pub(crate) deleted: OffsetSet,
}

/// Rows of a tail.
#[derive(Clone, Debug)]
pub(crate) struct TailPart {
    pub(crate) partition: PartitionNumber,
    pub(crate) first: Offset,
    pub(crate) end: Offset,
    pub(crate) rows: RecordBatch,
}

/// The events that one query reads from a stream, by location.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReadSnapshot {
    pub(crate) segments: Vec<SegmentPart>,
    pub(crate) tails: Vec<TailPart>,
    pub(crate) remote: Vec<RemoteRange>,
}

impl ReadSnapshot {
    /// Builds a snapshot from pins, trimming each to its `[start, end)`.
    pub(crate) fn of(pins: &[PartitionPin]) -> ReadSnapshot {
        let mut snapshot = ReadSnapshot::default();
        for pin in pins {
            let (partition, first, end) = (pin.partition, pin.start, pin.end);
            if let Some(events) = pin.remote.as_ref().filter(|_| first < end) {
                let (events, order) = (Arc::clone(events), Order::Any);
                let offsets = OffsetRange { partition, first, end };
                snapshot.remote.push(RemoteRange { offsets, events, order });
            }
            let mut sealed_end = pin.start;
            for segment in &pin.segments {
                sealed_end = sealed_end.max(segment.end);
                let first = segment.first.max(pin.start);
                let end = segment.end.min(pin.end);
                if first < end && segment.event_count() != 0 {
                    let segment = segment.clone();
                    snapshot.segments.push(SegmentPart {
                        partition: pin.partition,
                        segment,
                        first,
                        end,
                        deleted: OffsetSet::default(),
                    });
                }
            }
            for tail in &pin.tail {
                let Some(last) = offsets::of(&tail.rows).values().last() else { continue };
                let tail_end = Offset(last.cast_unsigned() + 1);
                // The tail may still hold rows that have been sealed. Skip them so that they count
                // once.
                let first = tail.first.max(sealed_end);
                let end = tail_end.min(pin.end);
                if first < end {
                    let rows = offsets::within(&tail.rows, first..end);
                    snapshot.tails.push(TailPart { partition: pin.partition, first, end, rows });
                }
            }
        }
        snapshot
    }

    /// Returns the smallest range of each partition that covers its parts.
    pub(crate) fn ranges(&self) -> Vec<OffsetRange> {
        let segments = self.segments.iter().map(|it| (it.partition, it.first, it.end));
        let tails = self.tails.iter().map(|it| (it.partition, it.first, it.end));
        let remote = self.remote.iter().map(|it| it.offsets);
        let remote = remote.map(|it| (it.partition, it.first, it.end));
        let mut ranges = BTreeMap::new();
        for (partition, first, end) in segments.chain(tails).chain(remote) {
            let range = ranges.entry(partition).or_insert(OffsetRange { partition, first, end });
            (range.first, range.end) = (range.first.min(first), range.end.max(end));
        }
        ranges.into_values().collect()
    }

    /// Leaves out deleted events. Other nodes do the same for the remote ranges.
    pub(crate) fn without(mut self, deleted: &DeletedEvents) -> Result<ReadSnapshot, ArrowError> {
        if deleted.is_empty() {
            return Ok(self);
        }
        self.segments.iter_mut().for_each(|part| part.deleted = deleted.of(part.partition));
        self.segments.retain(|part| part.row_count() != 0);
        for part in &mut self.tails {
            let kept = deleted.of(part.partition).lacks_each(offsets::of(&part.rows).values());
            part.rows = filter_record_batch(&part.rows, &kept.into())?;
        }
        Ok(self)
    }
}

impl SegmentPart {
    /// Returns true if the whole file is read. Only then are the file's statistics exact.
    pub(crate) fn is_whole(&self) -> bool {
        self.offset_count() == self.segment.end.since(self.segment.first)
    }

    /// Returns true if only the file's offsets tell which of its rows are read.
    pub(crate) fn needs_filter(&self) -> bool {
        self.segment.gap_count != 0 && !self.is_whole()
    }

    /// Returns the number of rows that are read, which is a bound if the part needs a filter.
    pub(crate) fn row_count(&self) -> usize {
        to_usize(self.offset_count().min(self.segment.event_count()))
    }

    fn offset_count(&self) -> u64 {
        self.end.since(self.first) - self.deleted.count(self.first..self.end)
    }

    /// Returns the statistics of a column, unless it was added after the segment was written.
    pub(crate) fn column(&self, stored_name: &str) -> Option<&ColumnStatistics> {
        self.segment.columns.iter().find(|column| column.name == stored_name)
    }
}

/// Returns false for a type whose stored values have another order than its own, so that their
/// least and greatest are no bounds. Segments store intervals as text.
pub(crate) fn has_bounds(data_type: &DataType) -> bool {
    !matches!(data_type, DataType::Interval(_))
}

/// Pruning statistics with one container per segment. They describe whole files, so the bounds hold
/// for any part of a file.
pub(crate) struct SegmentBounds<'a> {
    pub(crate) parts: &'a [SegmentPart],
    pub(crate) layout: &'a Layout,
}

impl SegmentBounds<'_> {
    fn collect(
        &self,
        name: &str,
        value: impl Fn(&ColumnStatistics) -> Option<&ArrayRef>,
    ) -> Option<ArrayRef> {
        let stored_name = self.layout.stored_name(name);
        let data_type = self.layout.segment().field_with_name(stored_name).ok()?.data_type();
        if !has_bounds(data_type) {
            return None;
        }
        let values =
            self.parts.iter().map(|part| match part.column(stored_name).and_then(&value) {
                // The type may have been widened since the segment was written.
                Some(array) => ScalarValue::try_from_array(array, 0)?.cast_to(data_type),
                None => ScalarValue::try_from(data_type),
            });
        let values: Vec<ScalarValue> = values.collect::<Result<_, _>>().ok()?;
        ScalarValue::iter_to_array(values).ok()
    }

    fn partitions(&self) -> ArrayRef {
        let numbers = self.parts.iter().map(|part| to_i32(part.partition));
        Arc::new(Int32Array::from_iter_values(numbers))
    }
}

impl PruningStatistics for SegmentBounds<'_> {
    fn min_values(&self, column: &Column) -> Option<ArrayRef> {
        match column.name() {
            "_partition" => Some(self.partitions()),
            "_offset" => {
                let firsts = self.parts.iter().map(|part| to_i64(part.first));
                Some(Arc::new(Int64Array::from_iter_values(firsts)))
            }
            name => self.collect(name, |column| column.min.as_ref()),
        }
    }

    fn max_values(&self, column: &Column) -> Option<ArrayRef> {
        match column.name() {
            "_partition" => Some(self.partitions()),
            "_offset" => {
                let lasts = self.parts.iter().map(|part| to_i64(part.end) - 1);
                Some(Arc::new(Int64Array::from_iter_values(lasts)))
            }
            name => self.collect(name, |column| column.max.as_ref()),
        }
    }

    fn num_containers(&self) -> usize {
        self.parts.len()
    }

    fn null_counts(&self, column: &Column) -> Option<ArrayRef> {
        let name = column.name();
        self.layout.scan().column_with_name(name)?;
        let counts = self.parts.iter().map(|part| match name {
            "_partition" | "_offset" | "_appended_at" => Some(0),
            _ => part.column(self.layout.stored_name(name)).map(|column| column.null_count),
        });
        Some(Arc::new(UInt64Array::from_iter(counts)))
    }

    // Count the rows of whole files, to match the null counts.
    fn row_counts(&self) -> Option<ArrayRef> {
        let counts = self.parts.iter().map(|part| part.segment.event_count());
        Some(Arc::new(UInt64Array::from_iter_values(counts)))
    }

    fn contained(&self, _: &Column, _: &HashSet<ScalarValue>) -> Option<BooleanArray> {
        None
    }
}

/// Pruning statistics that cover only `_partition` and `_offset`. They are used for tails, which
/// are filtered in memory, and for remote ranges.
pub(crate) struct OffsetBounds(Vec<(PartitionNumber, Offset, Offset)>);

impl OffsetBounds {
    pub(crate) fn of_tails(parts: &[TailPart]) -> OffsetBounds {
        OffsetBounds(parts.iter().map(|part| (part.partition, part.first, part.end)).collect())
    }

    pub(crate) fn remote(parts: &[RemoteRange]) -> OffsetBounds {
        let parts = parts.iter().map(|part| part.offsets);
        OffsetBounds(parts.map(|part| (part.partition, part.first, part.end)).collect())
    }
}

impl PruningStatistics for OffsetBounds {
    fn min_values(&self, column: &Column) -> Option<ArrayRef> {
        match column.name() {
            "_partition" => {
                let numbers = self.0.iter().map(|(partition, ..)| to_i32(*partition));
                Some(Arc::new(Int32Array::from_iter_values(numbers)))
            }
            "_offset" => {
                let firsts = self.0.iter().map(|(_, first, _)| to_i64(*first));
                Some(Arc::new(Int64Array::from_iter_values(firsts)))
            }
            _ => None,
        }
    }

    fn max_values(&self, column: &Column) -> Option<ArrayRef> {
        match column.name() {
            "_offset" => {
                let lasts = self.0.iter().map(|(.., end)| to_i64(*end) - 1);
                Some(Arc::new(Int64Array::from_iter_values(lasts)))
            }
            _ => self.min_values(column),
        }
    }

    fn num_containers(&self) -> usize {
        self.0.len()
    }

    fn null_counts(&self, column: &Column) -> Option<ArrayRef> {
        match column.name() {
            "_partition" | "_offset" => {
                Some(Arc::new(UInt64Array::from_iter_values(self.0.iter().map(|_| 0))))
            }
            _ => None,
        }
    }

    fn row_counts(&self) -> Option<ArrayRef> {
        let counts = self.0.iter().map(|(_, first, end)| end.since(*first));
        Some(Arc::new(UInt64Array::from_iter_values(counts)))
    }

    fn contained(&self, _: &Column, _: &HashSet<ScalarValue>) -> Option<BooleanArray> {
        None
    }
}
