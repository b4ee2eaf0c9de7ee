//! Aggregates over frames. An accumulator gets the rows that enter the frame and that leave it.
//!
//! DataFusion passes all rows that enter at once, and here they may be many pages. A [`Delivery`]
//! sees to it that this does not show in the value.

use std::ops::Range;
use std::sync::Arc;

use alluvium_views::dataflow::{ColumnReader, PartitionRows, StreamError};
use arrow::array::{Array, ArrayRef, AsArray, Float64Array};
use arrow::compute::{concat, filter, sum};
use arrow::datatypes::{DataType, Float64Type};
use datafusion::common::cast::as_boolean_array;
use datafusion::common::{Result, ScalarValue, internal_err};
use datafusion::logical_expr::Accumulator;
use datafusion::physical_expr::window::{PlainAggregateWindowExpr, SlidingAggregateWindowExpr};

use super::bounds::FrameBounds;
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

/// The size of the state is checked whenever the rows have grown by this part.
const CHECK_SHARE: u64 = 8;

pub(super) struct Aggregate {
    accumulator: Box<dyn Accumulator>,
    delivery: Delivery,
    bounds: FrameBounds,
    entering: ColumnReader,
    leaving: ColumnReader,
    has_filter: bool,
    /// The last frame, and its value.
    frame: Range<u64>,
    value: ScalarValue,
    /// The value of a frame without rows.
    empty: ScalarValue,
    /// The position from which the size of the state is checked again.
    next_check: u64,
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

#[derive(Clone, Copy)]
enum Movement {
    Entering,
    Leaving,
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
        let window = function.function.as_any();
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
            Some(_) if is_rounded || !is_total => Delivery::Whole,
            None if is_total && is_rounded && !aggregate.is_distinct() => Delivery::Total,
            Some(_) | None => Delivery::Pages,
        };
        let empty = aggregate.default_value(field.data_type())?;
        Ok(Aggregate {
            accumulator,
            delivery,
            bounds: FrameBounds::new(function),
            entering: function.read_arguments(),
            leaving: function.read_arguments(),
            has_filter: function.filter.is_some(),
            frame: 0..0,
            value: empty.clone(),
            empty,
            next_check: 0,
        })
    }

    /// Passes the rows at some positions to the accumulator.
    fn deliver(
        &mut self,
        rows: &mut PartitionRows<'_>,
        movement: Movement,
        mut positions: Range<u64>,
    ) -> Result<(), StreamError> {
        let mut pages = Vec::new();
        let mut bytes = 0;
        let mut total = LaneSum::default();
        let mut is_first = true;
        while let Some(columns) = self.read(rows, movement, &mut positions)? {
            let is_only = std::mem::take(&mut is_first) && positions.is_empty();
            match (self.delivery, columns[0].as_primitive_opt::<Float64Type>()) {
                (Delivery::Whole, _) if !is_only => {
                    bytes += columns.iter().map(|it| it.get_buffer_memory_size()).sum::<usize>();
                    rows.check_state(bytes)?;
                    pages.push(columns);
                }
                (Delivery::Total, Some(values)) if !is_only => {
                    // The total stands for the first value, and a zero for each further one.
                    let known = total.values.max(1);
                    total.add(values);
                    self.pass(movement, &doubles(vec![0.0; total.values.saturating_sub(known)]))?;
                }
                _ => self.pass(movement, &columns)?,
            }
            if self.next_check <= positions.start {
                self.next_check = positions.start + positions.start / CHECK_SHARE + 1;
                rows.check_state(self.accumulator.size())?;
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

    /// Takes leading positions, and returns the arguments of those that pass the filter.
    fn read(
        &mut self,
        rows: &mut PartitionRows<'_>,
        movement: Movement,
        positions: &mut Range<u64>,
    ) -> Result<Option<Vec<ArrayRef>>, StreamError> {
        let reader = match movement {
            _ if positions.is_empty() => return Ok(None),
            Movement::Entering => &mut self.entering,
            Movement::Leaving => &mut self.leaving,
        };
        let Some((columns, first)) = reader.at(rows, positions.start)? else { return Ok(None) };
        let count = (columns[0].len() - first).min((positions.end - positions.start) as usize);
        positions.start += count as u64;
        let mut columns = Vec::from_iter(columns.iter().map(|column| column.slice(first, count)));
        if let Some(mask) = columns.pop_if(|_| self.has_filter) {
            for column in &mut columns {
                *column =
                    filter(column, as_boolean_array(&mask).map_err(failed)?).map_err(failed)?;
            }
        }
        Ok(Some(columns))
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
        let last = std::mem::replace(&mut self.frame, frame.clone());
        if frame.is_empty() {
            self.deliver(rows, Movement::Leaving, last)?;
            return Ok(self.empty.clone());
        }
        if frame != last {
            self.deliver(rows, Movement::Entering, last.end..frame.end)?;
            self.deliver(rows, Movement::Leaving, last.start..frame.start)?;
            self.value = self.accumulator.evaluate().map_err(failed)?;
        }
        Ok(self.value.clone())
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
