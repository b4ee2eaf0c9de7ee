//! `rank` and `dense_rank` as running totals: of the rows before a row's peers, or of their groups.

use std::iter::repeat_n;
use std::sync::Arc;

use alluvium_views::dataflow::{PartitionRows, RunningTotal, StreamError, ValueStream};
use alluvium_views::fold::{Evaluate, EvaluateError};
use arrow::array::{ArrayRef, AsArray, Int64Array, RecordBatch};
use arrow::datatypes::{DataType, Field, FieldRef, Int64Type};
use datafusion::common::DFSchema;
use datafusion::logical_expr::expr::WindowFunction;

use super::OverPartition;
use super::running::has_known_peers;

/// One call. Its state is the number of rows or groups so far.
#[derive(Debug)]
pub(super) struct RunningRank {
    window: OverPartition,
    is_dense: bool,
    state_fields: [FieldRef; 1],
}

/// Adds the count of a subtotal to the ranks among the rows after it.
struct Continued {
    ranks: Box<dyn ValueStream>,
    is_dense: bool,
    start: i64,
    count: i64,
}

/// Returns true if a call is a rank that can go on from a subtotal.
pub(super) fn is_running_rank(call: &WindowFunction, columns: &DFSchema) -> bool {
    matches!(call.fun.name(), "rank" | "dense_rank") && has_known_peers(call, columns)
}

impl RunningRank {
    pub fn new(window: OverPartition) -> RunningRank {
        RunningRank {
            is_dense: window.call.fun.name() == "dense_rank",
            window,
            state_fields: [Arc::new(Field::new("count", DataType::Int64, false))],
        }
    }
}

impl RunningTotal for RunningRank {
    fn state_fields(&self) -> &[FieldRef] {
        &self.state_fields
    }

    fn argument(&self) -> Option<&dyn Evaluate> {
        None
    }

    fn chosen_argument(&self) -> Option<&dyn Evaluate> {
        None
    }

    fn resume(
        &self,
        state: Option<&[ArrayRef]>,
        rows: &RecordBatch,
        peers: &[usize],
    ) -> Result<(ArrayRef, Vec<ArrayRef>), EvaluateError> {
        let mut count = count_of(state);
        let mut ranks = Vec::with_capacity(rows.num_rows());
        for &length in peers {
            ranks.extend(repeat_n(count + 1, length));
            count += if self.is_dense { 1 } else { length as i64 };
        }
        Ok((Arc::new(Int64Array::from(ranks)), state_of(count)))
    }

    fn stream(&self, state: Option<&[ArrayRef]>) -> Result<Box<dyn ValueStream>, EvaluateError> {
        let ranks = self.window.stream_from(None)?;
        let start = count_of(state);
        Ok(Box::new(Continued { ranks, is_dense: self.is_dense, start, count: start }))
    }
}

impl ValueStream for Continued {
    fn next(
        &mut self,
        rows: &mut PartitionRows<'_>,
        count: usize,
    ) -> Result<ArrayRef, StreamError> {
        let ranks = self.ranks.next(rows, count)?;
        let ranks: Int64Array = ranks.as_primitive::<Int64Type>().unary(|rank| self.start + rank);
        for rank in ranks.values() {
            self.count = if self.is_dense { *rank } else { self.count + 1 };
        }
        Ok(Arc::new(ranks))
    }

    fn state(&mut self) -> Result<Vec<ArrayRef>, EvaluateError> {
        Ok(state_of(self.count))
    }
}

fn count_of(state: Option<&[ArrayRef]>) -> i64 {
    state.map_or(0, |state| state[0].as_primitive::<Int64Type>().value(0))
}

fn state_of(count: i64) -> Vec<ArrayRef> {
    vec![Arc::new(Int64Array::from(vec![count]))]
}
