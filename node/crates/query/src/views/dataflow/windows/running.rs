//! Compiles running totals, so that they can go on from a stored state.
//!
//! They use the accumulators of a query, and pass them the same batches as DataFusion does for a
//! whole partition. Their values are therefore the same, also where doubles are rounded.

use std::iter::repeat_n;

use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::{RunningTotal, RunningTotals, ValueStream};
use alluvium_views::fold::{Evaluate, EvaluateError};
use arrow::array::{ArrayRef, RecordBatch};
use arrow::compute::filter;
use arrow::datatypes::{DataType, FieldRef};
use datafusion::common::cast::as_boolean_array;
use datafusion::common::{DFSchema, Result, ScalarValue};
use datafusion::logical_expr::expr::WindowFunction;
use datafusion::logical_expr::{Expr, ExprSchemable, WindowFrameBound, WindowFrameUnits};
use datafusion::physical_expr::aggregate::AggregateFunctionExpr;
use datafusion::physical_expr::window::PlainAggregateWindowExpr;

use super::reach::range_keys;
use super::running_ranks::{RunningRank, is_running_rank};
use super::{OverPartition, function_of, rank_of};
use crate::views::dataflow::builder::{Builder, unstorable};
use crate::views::evaluate_error;

/// One call.
#[derive(Debug)]
struct Running {
    aggregate: AggregateFunctionExpr,
    state_fields: Vec<FieldRef>,
    window: OverPartition,
    /// True for a `RANGE` frame, which ends after the last peer of a row.
    includes_peers: bool,
}

impl Builder<'_> {
    /// Compiles functions over `columns`. Returns `None` unless all are running totals.
    pub(super) fn running_totals(
        &self,
        exprs: &[Expr],
        columns: &DFSchema,
    ) -> Result<Option<RunningTotals>, SqlError> {
        // Ranks by themselves have their own operator, which a filter can bound.
        let takes_ranks = self.is_new_view && exprs.iter().any(|expr| rank_of(expr).is_none());
        let mut functions: Vec<Box<dyn RunningTotal>> = Vec::new();
        for expr in exprs {
            if takes_ranks && function_of(expr).is_some_and(|call| is_running_rank(call, columns)) {
                functions.push(Box::new(RunningRank::new(self.window_function(expr, columns)?)));
                continue;
            }
            let Some(call) = function_of(expr).filter(|call| is_running(call, columns)) else {
                return Ok(None);
            };
            let window = self.window_function(expr, columns)?;
            let Some(plain) = window.function.as_any().downcast_ref::<PlainAggregateWindowExpr>()
            else {
                return Ok(None);
            };
            let aggregate = plain.get_aggregate_expr().clone();
            functions.push(Box::new(Running {
                state_fields: aggregate.state_fields()?,
                aggregate,
                window,
                includes_peers: call.params.window_frame.units == WindowFrameUnits::Range,
            }));
        }
        let mut totals = RunningTotals::new(functions).map_err(unstorable)?;
        totals.fails_onwards = self.bounds.delays.is_some();
        Ok(Some(totals))
    }
}

/// Returns true if a call aggregates all rows up to the current one, and has a small state from
/// which it can go on exactly.
pub(super) fn is_running(call: &WindowFunction, columns: &DFSchema) -> bool {
    let frame = &call.params.window_frame;
    let has_known_end = match frame.units {
        WindowFrameUnits::Rows => true,
        WindowFrameUnits::Range => has_known_peers(call, columns),
        WindowFrameUnits::Groups => false,
    };
    let [value] = call.params.args.as_slice() else { return false };
    let has_exact_state = match (call.fun.name(), value.get_type(columns)) {
        ("count" | "min" | "max", Ok(input)) => !input.is_nested(),
        ("sum" | "avg", Ok(input)) => {
            matches!(input, DataType::Int64 | DataType::Float64 | DataType::Decimal128(_, 0..))
        }
        _ => false,
    };
    frame.start_bound.is_unbounded()
        && frame.end_bound == WindowFrameBound::CurrentRow
        && has_known_end
        && has_exact_state
        && !call.params.distinct
}

/// Returns true if the peers of a row are those whose sort keys have the same encoding.
pub(super) fn has_known_peers(call: &WindowFunction, columns: &DFSchema) -> bool {
    range_keys(call, columns)
        .is_some_and(|keys| !keys.is_empty() && !keys.iter().any(DataType::is_floating))
}

impl Running {
    fn accumulate(
        &self,
        state: Option<&[ArrayRef]>,
        rows: &RecordBatch,
        mask: Option<&ArrayRef>,
        lengths: &[usize],
    ) -> Result<(ArrayRef, Vec<ArrayRef>)> {
        let argument = self.aggregate.expressions()[0].evaluate(rows)?;
        let argument = argument.into_array(rows.num_rows())?;
        let mask = mask.map(|mask| as_boolean_array(mask.as_ref())).transpose()?;
        let mut accumulator = self.aggregate.create_accumulator()?;
        if let Some(state) = state {
            accumulator.merge_batch(state)?;
        }

        // The rows that enter the frame together have one value.
        let mut values = Vec::with_capacity(rows.num_rows());
        for &length in lengths {
            let mut entering = argument.slice(values.len(), length);
            if let Some(mask) = mask {
                entering = filter(entering.as_ref(), &mask.slice(values.len(), length))?;
            }
            accumulator.update_batch(&[entering])?;
            values.extend(repeat_n(accumulator.evaluate()?, length));
        }

        let state = accumulator.state()?;
        let state = state.iter().map(ScalarValue::to_array).collect::<Result<Vec<ArrayRef>>>()?;
        Ok((ScalarValue::iter_to_array(values)?, state))
    }
}

impl RunningTotal for Running {
    fn state_fields(&self) -> &[FieldRef] {
        &self.state_fields
    }

    fn argument(&self) -> Option<&dyn Evaluate> {
        Some(self.window.arguments.first()?)
    }

    fn chosen_argument(&self) -> Option<&dyn Evaluate> {
        Some(self.window.arguments.first().filter(|_| self.window.chooses)?)
    }

    fn stream(&self, state: Option<&[ArrayRef]>) -> Result<Box<dyn ValueStream>, EvaluateError> {
        self.window.stream_from(state)
    }

    fn resume(
        &self,
        state: Option<&[ArrayRef]>,
        rows: &RecordBatch,
        peers: &[usize],
    ) -> Result<(ArrayRef, Vec<ArrayRef>), EvaluateError> {
        let mask = self.window.filter.as_ref().map(|filter| filter.evaluate(rows)).transpose()?;
        let lengths = if self.includes_peers { peers.to_vec() } else { vec![1; rows.num_rows()] };
        let outcome = self.accumulate(state, rows, mask.as_ref(), &lengths);
        outcome.map_err(|error| evaluate_error::from_sql(error.into()))
    }
}
