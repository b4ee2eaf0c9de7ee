//! The offsets of events in a log that may have gaps. The events are in offset order.

use std::ops::Range;
use std::sync::Arc;

use alluvium_core::ids::Offset;
use arrow::array::{AsArray, Int64Array, RecordBatch};
use arrow::datatypes::Int64Type;

use super::OFFSET;

/// Returns the column `_offset`, which the events must have.
#[must_use]
pub fn of(events: &RecordBatch) -> &Int64Array {
    events[OFFSET].as_primitive::<Int64Type>()
}

/// Returns the number of events before an offset.
#[must_use]
pub fn count_before(events: &RecordBatch, end: Offset) -> usize {
    of(events).values().partition_point(|offset| offset.cast_unsigned() < end.0)
}

/// Returns the events in a range of offsets, without copying them.
#[must_use]
pub fn within(events: &RecordBatch, range: Range<Offset>) -> RecordBatch {
    let skipped = count_before(events, range.start);
    events.slice(skipped, count_before(events, range.end).saturating_sub(skipped))
}

/// Returns the events with other offsets, of which there must be one for each.
#[must_use]
pub fn replaced(events: &RecordBatch, offsets: impl Iterator<Item = Offset>) -> RecordBatch {
    let mut columns = events.columns().to_vec();
    let index = events.schema_ref().index_of(OFFSET).expect("events have offsets");
    let offsets = Vec::from_iter(offsets.map(|offset| offset.0.cast_signed()));
    columns[index] = Arc::new(Int64Array::from(offsets));
    RecordBatch::try_new(events.schema(), columns).expect("each event has an offset")
}
