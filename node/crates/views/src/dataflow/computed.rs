//! Estimates the memory of the values that expressions compute, before they are evaluated.
//!
//! A value can be far larger than its row, as with `repeat` or `string_to_array`. A step that
//! counted such values only afterwards would already have exceeded its memory.

use arrow::array::{Array, AsArray, RecordBatch, StringViewArray};

use super::changes::{conform, take_all};
use crate::fold::Evaluate;

/// The number of rows from which an estimate is worth its time, and the number that it evaluates.
const ESTIMATED_ROWS_MIN: usize = 128;
const SAMPLE_ROWS: usize = 16;

/// The levels of operands that count. Each level evaluates all those below it again.
const DEPTH_MAX: usize = 6;

/// Estimates the memory of the values of some expressions on all rows. It is zero for a few rows,
/// and an expression that fails on the sample does not count.
pub(super) fn estimated_bytes<'a>(
    expressions: impl Iterator<Item = &'a dyn Evaluate>,
    rows: &RecordBatch,
) -> usize {
    let mut computed = expressions.filter(|expression| !expression.is_trivial()).peekable();
    if rows.num_rows() < ESTIMATED_ROWS_MIN || computed.peek().is_none() {
        return 0;
    }
    let stride = rows.num_rows() / SAMPLE_ROWS;
    let indexes = Vec::from_iter((0..SAMPLE_ROWS).map(|index| (index * stride) as u32));
    let columns = take_all(rows.columns(), &indexes);
    let Ok(sample) = columns.and_then(|it| conform(rows.schema_ref(), it, SAMPLE_ROWS)) else {
        return 0;
    };
    computed.map(|it| largest_bytes(it, &sample, 0)).sum::<usize>().saturating_mul(stride)
}

/// Returns the memory of the values of an expression, or of an operand whose values are larger.
fn largest_bytes(expression: &dyn Evaluate, rows: &RecordBatch, depth: usize) -> usize {
    if expression.is_trivial() || depth == DEPTH_MAX {
        return 0;
    }
    let own = expression.evaluate(rows).map_or(0, |values| value_bytes(&values));
    let operands = expression.operands().into_iter();
    operands.map(|operand| largest_bytes(&*operand, rows, depth + 1)).fold(own, usize::max)
}

/// Returns the memory that the values of an array take.
pub(super) fn value_bytes(values: &dyn Array) -> usize {
    let texts = values.as_string_view_opt().map_or(0, StringViewArray::total_buffer_bytes_used);
    let own = values.to_data().get_slice_memory_size();
    own.unwrap_or_else(|_| values.get_array_memory_size()) + texts
}
