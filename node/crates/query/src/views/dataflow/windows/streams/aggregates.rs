//! Aggregates over frames. An accumulator gets the rows that enter the frame and that leave it.
//!
//! DataFusion passes all rows that enter at once, and here they may be many pages. A [`Delivery`]
//! sees to it that this does not show in the value.

use std::ops::Range;
use std::sync::Arc;

use alluvium_functions::numbers::reproducible::Reproducible;
use alluvium_views::dataflow::{PartitionRows, StreamError};
use alluvium_views::fold::EvaluateError;
use arrow::array::{ArrayRef, AsArray, Float64Array};
use arrow::compute::{concat, sum};
use arrow::datatypes::{DataType, Float64Type};
use datafusion::common::{Result, ScalarValue, internal_err};
use datafusion::logical_expr::Accumulator;
use datafusion::physical_expr::window::{PlainAggregateWindowExpr, SlidingAggregateWindowExpr};

use super::bounds::FrameBounds;
use super::frame_rows::{FrameRows, Movement};
use super::frame_size::FrameSize;
use super::{OverPartition, RowFunction, failed};

/// The number of partial sums in which Arrow adds doubles among which are nulls. Without nulls, it
/// has twice as many.
const LANES: usize = if cfg!(target_feature = "avx512f") {
    8
} else if cfg!(target_feature = "avx") {
    4
} else {
    2
};

pub(super) struct Aggregate {
    accumulator: Box<dyn Accumulator>,
    delivery: Delivery,
    bounds: FrameBounds,
    /// The rows that the accumulator has.
    held: FrameRows,
    size: Option<FrameSize>,
    /// True if rows that enter and leave between two frames make no difference to it.
    skips_gaps: bool,
    /// The last frame, and its value.
    frame: Range<u64>,
    value: Result<ScalarValue, EvaluateError>,
    /// The value of a frame without rows.
    empty: ScalarValue,
}

/// How the accumulator gets rows of several pages.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Delivery {
    /// A page at a time, because batches make no difference to it.
    Pages,
    /// As one batch. It keeps the values of the frame anyway.
    Whole,
    /// As zeros and one total. It counts doubles, and adds the [sum](LaneSum) of each batch.
    Total,
}

/// Adds doubles in the order in which Arrow adds those of one array.
#[derive(Default)]
struct LaneSum {
    dense: [f64; 2 * LANES],
    sparse: [f64; LANES],
    rows: usize,
    values: usize,
}

impl Aggregate {
    pub fn new(function: &OverPartition, state: Option<&[ArrayRef]>) -> Result<Aggregate> {
        let window = function.without_distinct.as_ref().unwrap_or(&function.function).as_any();
        let plain = window.downcast_ref().map(PlainAggregateWindowExpr::get_aggregate_expr);
        let sliding = window.downcast_ref().map(SlidingAggregateWindowExpr::get_aggregate_expr);
        let (aggregate, mut accumulator) = match (plain, sliding) {
            (Some(plain), _) => (plain, plain.create_accumulator()?),
            (None, Some(sliding)) => (sliding, sliding.create_sliding_accumulator()?),
            (None, None) => return internal_err!("{} is no aggregate", function.call.fun),
        };
        state.iter().try_for_each(|state| accumulator.merge_batch(state))?;

        let field = aggregate.field();
        let is_total = matches!(aggregate.fun().name(), "count" | "sum" | "avg");
        let is_rounded = *field.data_type() == DataType::Float64;
        let delivery = match sliding {
            _ if aggregate.is_distinct() => Delivery::Pages,
            Some(_) if function.keeps_values => Delivery::Whole,
            None if is_total && is_rounded => Delivery::Total,
            Some(_) | None => Delivery::Pages,
        };
        let empty = aggregate.default_value(field.data_type())?;
        Ok(Aggregate {
            accumulator,
            delivery,
            bounds: FrameBounds::new(function),
            held: FrameRows::new(function, function.without_distinct.is_some()),
            size: function.limit.clone().map(|limit| FrameSize::new(function, limit)),
            skips_gaps: aggregate.fun().inner().is::<Reproducible>()
                || (function.keeps_values && matches!(aggregate.fun().name(), "min" | "max")),
            frame: 0..0,
            value: Ok(empty.clone()),
            empty,
        })
    }

    /// Moves one end of the frame to a position, and passes those rows to the accumulator.
    fn deliver(
        &mut self,
        rows: &mut PartitionRows<'_>,
        movement: Movement,
        target: u64,
    ) -> Result<(), StreamError> {
        let mut pages = Vec::new();
        let mut total = LaneSum::default();
        let mut is_first = true;
        while let Some(columns) = self.held.next(rows, movement, target)? {
            let is_only = std::mem::take(&mut is_first) && self.held.position(movement) == target;
            match (self.delivery, columns[0].as_primitive_opt::<Float64Type>()) {
                (Delivery::Whole, _) if !is_only => pages.push(columns),
                (Delivery::Total, Some(values)) if !is_only => {
                    // The total stands for the first value, and a zero for each further one.
                    let known = total.values.max(1);
                    total.add(values);
                    self.pass(movement, &doubles(vec![0.0; total.values.saturating_sub(known)]))?;
                }
                _ => self.pass(movement, &columns)?,
            }
        }

        if let Some(total) = total.finish() {
            self.pass(movement, &doubles(vec![total]))?;
        }
        if let Some(first) = pages.first() {
            let whole = |at: usize| concat(&Vec::from_iter(pages.iter().map(|page| &*page[at])));
            let columns = (0..first.len()).map(whole).collect::<Result<Vec<_>, _>>();
            self.pass(movement, &columns.map_err(failed)?)?;
        }
        Ok(())
    }

    /// Lets all rows leave, and goes on at a frame without rows.
    fn skip_to(
        &mut self,
        rows: &mut PartitionRows<'_>,
        empty: Range<u64>,
    ) -> Result<(), StreamError> {
        self.deliver(rows, Movement::Leaving, self.frame.end)?;
        self.held.skip_to(empty.clone());
        self.frame = empty;
        Ok(())
    }

    fn pass(&mut self, movement: Movement, columns: &[ArrayRef]) -> Result<(), StreamError> {
        let outcome = match movement {
            Movement::Entering => self.accumulator.update_batch(columns),
            Movement::Leaving => self.accumulator.retract_batch(columns),
        };
        Ok(outcome.map_err(failed)?)
    }
}

impl RowFunction for Aggregate {
    fn value(
        &mut self,
        rows: &mut PartitionRows<'_>,
        row: u64,
    ) -> Result<ScalarValue, StreamError> {
        let frame = self.bounds.of(rows, row)?;
        if frame.is_empty() {
            self.skip_to(rows, frame)?;
            return Ok(self.empty.clone());
        }
        if frame != self.frame {
            // The accumulator stays behind for as long as the frames are too large.
            self.size.iter_mut().try_for_each(|size| size.check(rows, &frame))?;
            if self.skips_gaps && self.frame.end < frame.start {
                self.skip_to(rows, frame.start..frame.start)?;
            }
            self.deliver(rows, Movement::Entering, frame.end)?;
            self.deliver(rows, Movement::Leaving, frame.start)?;
            self.frame = frame;
            self.value = self.accumulator.evaluate().map_err(failed);
        }
        Ok(self.value.clone()?)
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        self.accumulator.state()
    }
}

impl LaneSum {
    fn add(&mut self, values: &Float64Array) {
        for value in values {
            if let Some(value) = value {
                self.dense[self.rows % (2 * LANES)] += value;
                self.sparse[self.rows % LANES] += value;
                self.values += 1;
            }
            self.rows += 1;
        }
    }

    /// Lets Arrow combine the partial sums, each of which falls into its own lane again.
    fn finish(&self) -> Option<f64> {
        match self.values {
            0 => None,
            all if all == self.rows => sum(&Float64Array::from_iter_values(self.dense)),
            _ => sum(&Float64Array::from_iter(self.sparse.map(Some).into_iter().chain([None]))),
        }
    }
}

fn doubles(values: Vec<f64>) -> [ArrayRef; 1] {
    [Arc::new(Float64Array::from(values))]
}
