//! Comparisons with the time, whose results change without an event.
//!
//! In `at > now() − INTERVAL '1 hour'`, one side is a value of the row, and the other a *threshold*
//! that depends on the time alone. The operator appends the result to each row as a column. When
//! the threshold moves from `s` to `t`, only the rows with a value between the two change:
//!
//! ```text
//! Δresult = marked(ΔA, t) + Σ (marked(a, t) − marked(a, s))     over the rows a of A from s to t
//! ```
//!
//! Rows are therefore stored by their value. The threshold is kept as a *boundary* among their
//! keys, and the mark of a row follows from the side on which its key lies. If the rows up to the
//! new threshold exceed a slice, the boundary stops at one of them, and goes on in the next step.
//!
//! A threshold that only rises never returns to the rows before it, so those are not stored.
//! One with months or a time zone can fall, but not below a *floor* that rises with the time.
//!
//! ```text
//! part 0      key: value | other columns      value: copies
//! part 1      the empty key                   value: the boundary
//!             a zero byte                     value: the floor, below which no row is stored
//! ```

use std::ops::ControlFlow;
use std::sync::Arc;

use alluvium_core::time::Time;
use arrow::array::{Array, ArrayRef, BooleanArray, RecordBatch, TimestampMicrosecondArray};
use arrow::compute::cast;
use arrow::datatypes::SchemaRef;
use arrow::error::ArrowError;

use super::changes::Changes;
use super::codec::{KeyCodec, RowCodec, ascending};
use super::context::{Context, StepError};
use super::deferred::Deferred;
use super::state::{Copies, ENTRY_OVERHEAD, Space, StorageError, after};
use crate::floats::canonical;
use crate::fold::Evaluate;

/// The part of a step's memory that the rows which the boundary passes may take.
const PASSED_SHARE: usize = 8;

const FLOOR_KEY: &[u8] = &[0];

/// The floor rises by whole minutes, so that most steps leave it alone.
const FLOOR_STEP_MICROS: i64 = 60_000_000;

/// The comparison of a row's value, on the left, with the threshold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Comparison {
    /// `<`
    Less,
    /// `<=`
    LessOrEqual,
    /// `>`
    Greater,
    /// `>=`
    GreaterOrEqual,
}

/// The side of a comparison that depends on the time.
#[derive(Debug)]
pub struct Threshold {
    /// An expression over one column, which has the time as a timestamp without a zone.
    pub value: Arc<dyn Evaluate>,
    /// True if the value is known never to fall as time passes.
    pub only_rises: bool,
    /// Otherwise, the most microseconds by which it can lie before the time, if that is known.
    pub lag: Option<i64>,
}

/// Appends to each row whether its value is less or greater than a threshold.
#[derive(Debug)]
pub struct Timer {
    column: usize,
    pub(super) comparison: Comparison,
    threshold: Threshold,
    values: KeyCodec,
    pub(super) rows: RowCodec,
    output: SchemaRef,
}

/// The stored rows that the boundary passes in one step.
struct Passed {
    rows: Vec<(Vec<u8>, i64)>,
    /// The boundary afterwards.
    boundary: Vec<u8>,
}

impl Threshold {
    /// Returns the threshold at a time, as an array of one value.
    ///
    /// # Errors
    /// Fails if the expression does, or gives a null.
    pub fn at(&self, time: Time) -> Result<ArrayRef, ArrowError> {
        let time: ArrayRef = Arc::new(TimestampMicrosecondArray::from(vec![time.0]));
        let value = self.value.evaluate(&RecordBatch::try_from_iter([("now", time)])?);
        let value = value.map_err(|error| ArrowError::ComputeError(error.reason))?;
        if value.logical_null_count() != 0 {
            return Err(ArrowError::ComputeError("an expression of now() is null".into()));
        }
        Ok(value)
    }
}

impl Timer {
    /// Creates the operator for the values in `column`. `output` has leading columns of `input`,
    /// and then the result of the comparison.
    ///
    /// # Errors
    /// Fails if a column has a type that cannot be stored.
    pub fn new(
        input: &SchemaRef,
        column: usize,
        comparison: Comparison,
        threshold: Threshold,
        output: &SchemaRef,
    ) -> Result<Timer, ArrowError> {
        let keys = ascending([column]);
        let rows = RowCodec::new(input, &keys)?;
        let values = KeyCodec::new(input, keys)?;
        Ok(Timer { column, comparison, threshold, values, rows, output: Arc::clone(output) })
    }

    /// See [`super::Graph::description`].
    pub(super) fn description(&self) -> String {
        let comparison = match self.comparison {
            Comparison::Less => "<",
            Comparison::LessOrEqual => "<=",
            Comparison::Greater => ">",
            Comparison::GreaterOrEqual => ">=",
        };
        let lag = self.threshold.lag.map(|lag| format!(" {lag}")).unwrap_or_default();
        format!("timer {} {comparison} {}{lag}", self.column, self.threshold.only_rises)
    }

    /// Moves towards `time` and applies the changes of the input. Returns those of the result.
    pub(super) fn apply(
        &self,
        input: &Changes,
        time: Time,
        spaces: &mut [Space<'_>],
        deferred: &mut Deferred<'_>,
        context: &mut Context<'_>,
    ) -> Result<Changes, StepError> {
        let [rows, boundaries] = spaces else { unreachable!("a timer has two maps") };

        // Move the boundary as far as the slice allows. A new state begins at the threshold.
        let target = self.boundary_at(time)?;
        let known = boundaries.get(&[&[]])?.pop().flatten();
        let before = known.as_deref().unwrap_or(&target);
        let bytes_max = context.slice_bytes().min(context.bytes_left() / PASSED_SHARE);
        let Passed { rows: passed, boundary } = pass(rows, before, &target, bytes_max)?;
        context.spend(passed.iter().map(|(row, _)| memory_of(row)).sum())?;

        // Retract the rows that it has passed with their old marks, and insert them with the new.
        let decoded = self.rows.decode(passed.iter().map(|(row, _)| row.as_slice()))?;
        let mut parts = Vec::new();
        for (boundary, sign) in [(before, -1), (boundary.as_slice(), 1)] {
            let marks = passed.iter().map(|(row, _)| Some(self.mark(row, boundary)));
            let weights = passed.iter().map(|(_, count)| sign * count);
            parts.push(self.marked(&decoded, marks.collect(), weights.collect())?);
        }

        // Drop the rows to which the boundary never returns.
        let mut is_behind = boundary != target;
        let mut floor = Vec::new();
        if self.threshold.only_rises {
            for (row, _) in passed {
                rows.replace(&row, Copies::default());
            }
            floor.clone_from(&boundary);
        } else if let Some(lag) = self.threshold.lag {
            let wanted = self.floor_at(time, lag)?.min(boundary.clone());
            floor = raise_floor(rows, boundaries, &wanted, bytes_max)?;
            is_behind |= floor < wanted;
        }
        deferred.set_position(is_behind.then(Vec::new))?;

        parts.push(self.add(input, &boundary, &floor, rows)?);
        if known.as_ref() != Some(&boundary) {
            boundaries.set(&[], known.as_ref().map(Vec::len), Some(&boundary));
        }
        Ok(Changes::concat(&self.output, parts)?)
    }

    /// Stores the changed rows that the boundary can still pass, and returns all with their marks.
    fn add(
        &self,
        input: &Changes,
        boundary: &[u8],
        floor: &[u8],
        space: &mut Space<'_>,
    ) -> Result<Changes, StepError> {
        let sorted = self.rows.consolidate(input)?;
        let Changes { rows, weights } = &sorted.changes;
        let nulls = rows.column(self.column).logical_nulls();

        // The comparison of a null is null at any time.
        let mut marks = Vec::with_capacity(weights.len());
        let mut entries = Vec::new();
        for (index, weight) in weights.iter().enumerate() {
            let row = sorted.bytes(index);
            let has_value = nulls.as_ref().is_none_or(|nulls| nulls.is_valid(index));
            marks.push(has_value.then(|| self.mark(row, boundary)));
            if has_value && floor <= row {
                entries.push((row.to_vec(), Copies::of(*weight)));
            }
        }
        space.add(entries)?;
        Ok(self.marked(rows, marks.into(), weights.clone())?)
    }

    /// Returns the first key that lies above the threshold of a time. A value that equals the
    /// threshold lies on the side whose comparison includes it.
    fn boundary_at(&self, time: Time) -> Result<Vec<u8>, ArrowError> {
        let data_type = self.rows.schema.field(self.column).data_type();
        let threshold = canonical(&cast(&self.threshold.at(time)?, data_type)?);
        let encoded = self.values.encode_columns(&[threshold])?;
        Ok(match self.comparison {
            Comparison::Less | Comparison::GreaterOrEqual => encoded.get(0).to_vec(),
            Comparison::LessOrEqual | Comparison::Greater => {
                after(encoded.get(0)).expect("only a null begins with 0xff")
            }
        })
    }

    /// Returns a key that no boundary lies below, from this time on.
    fn floor_at(&self, time: Time, lag: i64) -> Result<Vec<u8>, ArrowError> {
        let least = (time.0 - time.0.rem_euclid(FLOOR_STEP_MICROS)).saturating_sub(lag);
        let least = TimestampMicrosecondArray::from(vec![least]);
        let least = cast(&least, self.rows.schema.field(self.column).data_type())?;
        Ok(self.values.encode_columns(&[least])?.get(0).to_vec())
    }

    /// Returns the result of the comparison for an encoded row.
    fn mark(&self, row: &[u8], boundary: &[u8]) -> bool {
        match self.comparison {
            Comparison::Less | Comparison::LessOrEqual => row < boundary,
            Comparison::Greater | Comparison::GreaterOrEqual => boundary <= row,
        }
    }

    /// Returns the output for input rows and their marks.
    fn marked(
        &self,
        rows: &RecordBatch,
        marks: BooleanArray,
        weights: Vec<i64>,
    ) -> Result<Changes, ArrowError> {
        let mut columns = rows.columns()[..self.output.fields().len() - 1].to_vec();
        columns.push(Arc::new(marks));
        Changes::of(&self.output, columns, weights)
    }
}

/// Drops about `bytes_max` of the rows below `wanted`, and returns the floor after that.
fn raise_floor(
    rows: &mut Space<'_>,
    boundaries: &mut Space<'_>,
    wanted: &[u8],
    bytes_max: usize,
) -> Result<Vec<u8>, StorageError> {
    let known = boundaries.get(&[FLOOR_KEY])?.pop().flatten();
    let before = known.as_deref().unwrap_or(wanted);
    let Passed { rows: dropped, boundary: floor } =
        pass(rows, before, wanted.max(before), bytes_max)?;
    for (row, _) in dropped {
        rows.replace(&row, Copies::default());
    }
    if known.as_ref() != Some(&floor) {
        boundaries.set(FLOOR_KEY, known.as_ref().map(Vec::len), Some(&floor));
    }
    Ok(floor)
}

/// Moves a boundary from `before` towards `target`, over about `bytes_max` and at least one row.
fn pass(
    space: &Space<'_>,
    before: &[u8],
    target: &[u8],
    bytes_max: usize,
) -> Result<Passed, StorageError> {
    let is_rising = before < target;
    let mut passed = Passed { rows: Vec::new(), boundary: target.to_vec() };
    let mut bytes = 0;
    let mut visit = |row: &[u8], value: &[u8]| {
        if (row < target) != is_rising {
            return ControlFlow::Break(());
        }
        // A full slice leaves the boundary between this row and the last one that was passed.
        if bytes_max < bytes {
            passed.boundary = if is_rising { row.to_vec() } else { [row, &[0]].concat() };
            return ControlFlow::Break(());
        }
        bytes += memory_of(row);
        passed.rows.push((row.to_vec(), Copies::decode(value).count));
        ControlFlow::Continue(())
    };
    if is_rising {
        space.scan_from(&[], before, &mut visit)?;
    } else if target < before {
        space.scan_back(&[], before, &mut visit)?;
    }
    Ok(passed)
}

/// Returns the memory of a passed row: it is read, decoded, and emitted twice.
fn memory_of(row: &[u8]) -> usize {
    ENTRY_OVERHEAD + 4 * row.len()
}
