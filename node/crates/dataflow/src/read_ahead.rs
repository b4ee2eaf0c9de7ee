//! Reads the events of a backlog's next step while the present one runs.
//!
//! A step is charged twice for its events, because it copies them into one batch. The half that is
//! free again while it runs holds the events of the next. Those are dropped if that step takes
//! other ranges, or has to wait.

use std::ops::Range;

use alluvium_core::ids::{Offset, PartitionNumber, StreamId};
use alluvium_views::dataflow::Progress;
use arrow::array::RecordBatch;

use crate::ranges::{Pins, Ranges};
use crate::step_size::StepSize;

/// The events of the next step may exceed those of the present one by this part.
pub(crate) const GROWTH_DIVISOR: usize = 4;

/// The events that one advance of a copy reads early. All its steps must have the same pins.
#[derive(Debug, Default)]
pub(crate) struct ReadAhead {
    /// The expected ranges of the next step.
    expected: Option<Pins>,
    /// Their batches for each scan, once all are read.
    batches: Vec<Vec<RecordBatch>>,
}

impl ReadAhead {
    /// Gives a step what was read for it, and predicts the next from the progress after it.
    pub fn turn(&mut self, ranges: &mut Ranges, progress: &Progress, pins: &Pins, size: StepSize) {
        let ReadAhead { expected, batches } = std::mem::take(self);
        if expected.is_some_and(|expected| offsets(&expected).eq(offsets(&ranges.pins))) {
            ranges.batches = batches;
        }
        let is_backlog = !size.is_smallest && size.events_max <= ranges.count;
        if is_backlog && progress.inherited.is_none() {
            let mut size = size;
            size.grow();
            let next = Ranges::next(&mut progress.clone(), pins.clone(), size.events_max).ok();
            self.expected = next.filter(|next| next.count != 0).map(|next| next.pins);
        }
    }

    /// Returns the ranges to read during the present step, if any.
    pub fn expected(&self) -> Option<&Pins> {
        self.expected.as_ref()
    }

    /// Keeps the events of the expected ranges, as batches for each scan.
    pub fn fill(&mut self, batches: Vec<Vec<RecordBatch>>) {
        self.batches = batches;
    }

    /// Drops the events, because their step does not follow at once.
    pub fn clear(&mut self) {
        *self = ReadAhead::default();
    }
}

fn offsets(pins: &Pins) -> impl Iterator<Item = (StreamId, PartitionNumber, Range<Offset>)> {
    let streams = pins.iter();
    streams.flat_map(|(id, (_, pins))| pins.iter().map(|it| (*id, it.partition, it.start..it.end)))
}
