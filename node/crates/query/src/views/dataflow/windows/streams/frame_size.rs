//! Limits the values that an aggregate such as `median` keeps of one frame.
//!
//! A larger frame fails the function, so that rows are quarantined and the view goes on. All copies
//! must agree on that, so the size depends on the values alone, and the limit on no setting.

use std::ops::Range;

use alluvium_views::dataflow::{PartitionRows, StreamError};
use alluvium_views::fold::{Evaluate, EvaluateError};
use arrow::array::{ArrayRef, RecordBatch};

use super::OverPartition;
use super::distinct::ENTRY_BYTES;
use super::frame_rows::{FrameRows, Movement, encode};

const FRAME_MIB_MAX: usize = 32;

/// The limit where each row gets all values of its frame. It equals that of a `GROUP BY`.
const LISTED_MIB_MAX: usize = 8;

/// What a row of numbers counts towards the limit.
const NUMBERS_BYTES: usize = 8;

/// Measures the frames of one function, ahead of its accumulator.
pub(super) struct FrameSize {
    frame: FrameRows,
    is_distinct: bool,
    bytes: usize,
    name: String,
}

impl OverPartition {
    /// Fails if some frame within these rows might exceed the limit.
    pub(in super::super) fn check_size(&self, rows: &RecordBatch) -> Result<(), EvaluateError> {
        if !self.has_limit {
            return Ok(());
        }
        let columns = self.arguments.iter().map(|argument| argument.evaluate(rows));
        let columns = columns.collect::<Result<Vec<_>, _>>()?;
        check(self.call.fun.name(), bytes_of(&columns, self.call.params.distinct)?)
    }
}

impl FrameSize {
    pub fn new(function: &OverPartition) -> FrameSize {
        let is_distinct = function.call.params.distinct;
        let name = function.call.fun.name().into();
        FrameSize { frame: FrameRows::new(function, is_distinct), is_distinct, bytes: 0, name }
    }

    /// Checks the next frame, which must have rows.
    pub fn check(
        &mut self,
        rows: &mut PartitionRows<'_>,
        frame: &Range<u64>,
    ) -> Result<(), StreamError> {
        while let Some(columns) = self.frame.next(rows, Movement::Entering, frame.end)? {
            self.bytes += bytes_of(&columns, self.is_distinct)?;
        }
        while let Some(columns) = self.frame.next(rows, Movement::Leaving, frame.start)? {
            self.bytes -= bytes_of(&columns, self.is_distinct)?;
        }
        rows.note_state(self.bytes);
        Ok(check(&self.name, self.bytes)?)
    }
}

fn bytes_of(columns: &[ArrayRef], is_distinct: bool) -> Result<usize, EvaluateError> {
    let rows = columns[0].len();
    let entries = if is_distinct { rows * ENTRY_BYTES } else { 0 };
    if columns.iter().all(|column| column.data_type().is_primitive()) {
        return Ok(entries + rows * NUMBERS_BYTES);
    }
    Ok(entries + encode(columns)?.iter().map(|row| row.data().len()).sum::<usize>())
}

fn check(name: &str, bytes: usize) -> Result<(), EvaluateError> {
    let mib_max =
        if matches!(name, "array_agg" | "string_agg") { LISTED_MIB_MAX } else { FRAME_MIB_MAX };
    if bytes <= mib_max << 20 {
        return Ok(());
    }
    Err(EvaluateError::new(format!(
        "{name} keeps at most {mib_max} MiB of values for one window frame; use a smaller \
         frame or partition, or an approximate aggregate"
    )))
}
