//! Compiles running totals, so that they can go on from a stored state.
//!
//! They use the accumulators of a query, and pass them the same batches as DataFusion does for a
//! whole partition. Their values are therefore the same, also where doubles are rounded.

use std::iter::repeat_n;

use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::{RunningTotal, RunningTotals};
use alluvium_views::fold::{Evaluate, EvaluateError};
use arrow::array::{ArrayRef, RecordBatch};
use arrow::compute::filter;
use arrow::datatypes::{DataType, FieldRef};
use datafusion::common::cast::as_boolean_array;
use datafusion::common::{DFSchema, Result, ScalarValue};
use datafusion::logical_expr::expr::WindowFunction;
use datafusion::logical_expr::physical_planning_context::PhysicalPlanningContext;
use datafusion::logical_expr::{Expr, ExprSchemable, WindowFrameBound, WindowFrameUnits};
use datafusion::physical_expr::aggregate::AggregateFunctionExpr;
use datafusion::physical_expr::window::PlainAggregateWindowExpr;
use datafusion::physical_planner::create_window_expr;

use super::reach::range_keys;
use super::{CHOOSING, function_of};
use crate::views::dataflow::builder::{Builder, unstorable};
use crate::views::evaluate_error;
use crate::views::fold::maintained_part::Physical;

/// One call.
#[derive(Debug)]
struct Running {
    aggregate: AggregateFunctionExpr,
    state_fields: Vec<FieldRef>,
    filter: Option<Physical>,
    chosen_argument: Option<Physical>,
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
        let context = PhysicalPlanningContext::default();
        let mut functions: Vec<Box<dyn RunningTotal>> = Vec::new();
        for expr in exprs {
            let Some(call) = function_of(expr).filter(|call| is_running(call, columns)) else {
                return Ok(None);
            };
            let window = create_window_expr(expr, columns, self.state.execution_props(), &context)?;
            let Some(plain) = window.as_any().downcast_ref::<PlainAggregateWindowExpr>() else {
                return Ok(None);
            };
            let aggregate = plain.get_aggregate_expr().clone();
            let filter = call.params.filter.as_deref().cloned();
            let filter = filter.map(|filter| Physical::new(self.state, filter, columns));
            let chooses = CHOOSING.contains(&call.fun.name());
            functions.push(Box::new(Running {
                chosen_argument: aggregate.expressions().pop().filter(|_| chooses).map(Physical),
                state_fields: aggregate.state_fields()?,
                aggregate,
                filter: filter.transpose()?,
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
fn is_running(call: &WindowFunction, columns: &DFSchema) -> bool {
    let frame = &call.params.window_frame;
    let has_known_peers = match frame.units {
        WindowFrameUnits::Rows => true,
        WindowFrameUnits::Range => range_keys(call, columns).is_some_and(|keys| !keys.is_empty()),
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
        && has_known_peers
        && has_exact_state
        && !call.params.distinct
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

    fn chosen_argument(&self) -> Option<&dyn Evaluate> {
        Some(self.chosen_argument.as_ref()?)
    }

    fn resume(
        &self,
        state: Option<&[ArrayRef]>,
        rows: &RecordBatch,
        peers: &[usize],
    ) -> Result<(ArrayRef, Vec<ArrayRef>), EvaluateError> {
        let mask = self.filter.as_ref().map(|filter| filter.evaluate(rows)).transpose()?;
        let lengths = if self.includes_peers { peers.to_vec() } else { vec![1; rows.num_rows()] };
        let outcome = self.accumulate(state, rows, mask.as_ref(), &lengths);
        outcome.map_err(|error| evaluate_error::from_sql(error.into()))
    }
}
