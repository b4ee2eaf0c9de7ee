//! Limits the values that an aggregate such as `median` keeps of one frame.
//!
//! A larger frame fails the function, so that rows are quarantined and the view goes on. All copies
//! must agree on that, so the size depends on the values alone, and the limit on no setting.

use std::ops::Range;

use alluvium_views::dataflow::{PartitionRows, StepError, StreamError};
use alluvium_views::fold::{Evaluate, EvaluateError};
use arrow::array::{ArrayRef, RecordBatch};
use datafusion::logical_expr::expr::WindowFunction;

use super::OverPartition;
use super::distinct::ENTRY_BYTES;
use super::frame_rows::{FrameRows, Movement, encode};

const FRAME_MIB_MAX: usize = 32;

/// The limit where each row gets all values of its frame. It equals that of a `GROUP BY`.
const LISTED_MIB_MAX: usize = 8;

/// What a row of numbers counts towards the limit.
const NUMBERS_BYTES: usize = 8;

/// The largest step of cluster version 10, into which a whole partition had to fit, and the least
/// that a row counted towards it. A view of that time thus keeps every row that it could show.
const FORMER_MIB_MAX: usize = 1_024;
const FORMER_ROW_BYTES: usize = 88;

/// The steps whose memory such a frame may take. With more, the view did not fit on its node.
const FORMER_STEPS_MAX: usize = 4;

/// The limit of one function.
#[derive(Clone, Debug)]
pub(in super::super) struct FrameLimit {
    name: String,
    mib_max: usize,
    /// What a row counts besides its values.
    row_bytes: usize,
}

/// Measures the frames of one function, ahead of its accumulator.
pub(super) struct FrameSize {
    frame: FrameRows,
    limit: FrameLimit,
    bytes: usize,
}

impl OverPartition {
    /// Fails if some frame within these rows might exceed the limit.
    pub(in super::super) fn check_size(&self, rows: &RecordBatch) -> Result<(), EvaluateError> {
        let Some(limit) = &self.limit else { return Ok(()) };
        let columns = self.arguments.iter().map(|argument| argument.evaluate(rows));
        limit.check(limit.bytes_of(&columns.collect::<Result<Vec<_>, _>>()?)?)
    }
}

impl FrameSize {
    pub fn new(function: &OverPartition, limit: FrameLimit) -> FrameSize {
        FrameSize {
            frame: FrameRows::new(function, function.call.params.distinct),
            limit,
            bytes: 0,
        }
    }

    /// Checks the next frame, which must have rows.
    pub fn check(
        &mut self,
        rows: &mut PartitionRows<'_>,
        frame: &Range<u64>,
    ) -> Result<(), StreamError> {
        while let Some(columns) = self.frame.next(rows, Movement::Entering, frame.end)? {
            self.bytes += self.limit.bytes_of(&columns)?;
        }
        while let Some(columns) = self.frame.next(rows, Movement::Leaving, frame.start)? {
            self.bytes -= self.limit.bytes_of(&columns)?;
        }
        rows.note_state(self.bytes);
        self.limit.check(self.bytes)?;

        let overhead = (frame.end - frame.start) as usize * self.limit.row_bytes;
        let bytes_max = rows.step_bytes().saturating_mul(FORMER_STEPS_MAX).max(FRAME_MIB_MAX << 20);
        if bytes_max < self.bytes.saturating_sub(overhead) {
            return Err(StepError::FrameTooLarge.into());
        }
        Ok(())
    }
}

impl FrameLimit {
    /// Returns the limit of a call. `is_new_view` is false for one from before cluster version 11.
    pub fn of(call: &WindowFunction, is_new_view: bool) -> FrameLimit {
        let name = call.fun.name().to_owned();
        if !is_new_view {
            return FrameLimit { name, mib_max: FORMER_MIB_MAX, row_bytes: FORMER_ROW_BYTES };
        }
        let is_list = name == "array_agg" || name == "string_agg";
        FrameLimit {
            name,
            mib_max: if is_list { LISTED_MIB_MAX } else { FRAME_MIB_MAX },
            row_bytes: if call.params.distinct { ENTRY_BYTES } else { 0 },
        }
    }

    fn bytes_of(&self, columns: &[ArrayRef]) -> Result<usize, EvaluateError> {
        let rows = columns[0].len();
        if columns.iter().all(|column| column.data_type().is_primitive()) {
            return Ok(rows * (self.row_bytes + NUMBERS_BYTES));
        }
        Ok(encode(columns)?.iter().map(|row| self.row_bytes + row.data().len()).sum())
    }

    fn check(&self, bytes: usize) -> Result<(), EvaluateError> {
        let FrameLimit { name, mib_max, .. } = self;
        if bytes <= mib_max << 20 {
            return Ok(());
        }
        Err(EvaluateError::new(format!(
            "{name} keeps at most {mib_max} MiB of values for one window frame; use a smaller \
             frame or partition, or an approximate aggregate"
        )))
    }
}
