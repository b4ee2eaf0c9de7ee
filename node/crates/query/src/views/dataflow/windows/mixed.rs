//! Divides a window that has both running totals and functions with a reach.
//!
//! One operator for both would read whole partitions, while each kind by itself reads only the rows
//! near a new one. The running totals come first. Among them, `row_number` is a running count,
//! and so are the other [ranks](super::running_ranks).

use std::sync::Arc;

use alluvium_sql::tree::Tree;
use datafusion::common::Result;
use datafusion::common::tree_node::Transformed;
use datafusion::execution::{FunctionRegistry, SessionState};
use datafusion::logical_expr::expr::WindowFunction;
use datafusion::logical_expr::{
    Expr, LogicalPlan, Projection, Window, WindowFrame, WindowFrameUnits, lit,
};

use super::reach::of_call;
use super::running::is_running;
use super::running_ranks::is_running_rank;
use super::{function_of, rank_of, same_window};

const POSITION: &str = "position#";

/// Rewrites an optimized plan, which has no subqueries.
pub(crate) fn divide(plan: LogicalPlan, state: &SessionState) -> Result<LogicalPlan> {
    let plan = plan.transform_up(|node| {
        let LogicalPlan::Window(window) = &node else { return Ok(Transformed::no(node)) };
        Ok(divided(window, state)?.map_or(Transformed::no(node), Transformed::yes))
    })?;
    Ok(plan.data)
}

fn divided(window: &Window, state: &SessionState) -> Result<Option<LogicalPlan>> {
    let Window { input, window_expr: exprs, schema } = window;
    let columns = input.schema();
    let are_ranks = |exprs: &[Expr]| exprs.iter().all(|expr| rank_of(expr).is_some());
    if are_ranks(exprs) || !exprs.windows(2).all(|pair| same_window(&pair[0], &pair[1])) {
        return Ok(None);
    }

    // Sort the calls by their kind. The window stays if it has only one, or any further kind.
    let mut numbers = Vec::new();
    let mut totals = Vec::new();
    let mut framed = Vec::new();
    for (expr, field) in exprs.iter().zip(&schema.fields()[columns.fields().len()..]) {
        let Some(call) = function_of(expr) else { return Ok(None) };
        if call.fun.name() == "row_number" {
            numbers.push(position(call, state)?.alias(field.name()));
        } else if is_running(call, columns) || is_running_rank(call, columns) {
            totals.push(expr.clone());
        } else if of_call(call, columns).is_some() {
            framed.push(expr.clone());
        } else {
            return Ok(None);
        }
    }
    if [&totals, &framed].iter().any(|kind| kind.len() == exprs.len()) {
        return Ok(None);
    }

    // The second operator orders equal rows by the values of the first. If those can differ, the
    // position must come before them, so that both operators have one order.
    // Ranks need it too, because they have subtotals only beside another running total.
    let needs_position = |call: &&WindowFunction| {
        call.params.window_frame.units == WindowFrameUnits::Rows || are_ranks(&totals)
    };
    if numbers.is_empty()
        && let Some(call) = totals.iter().filter_map(function_of).find(needs_position)
    {
        numbers.push(position(call, state)?.alias(POSITION));
    }

    let mut plan = Arc::clone(input);
    for calls in [[numbers, totals].concat(), framed].into_iter().filter(|it| !it.is_empty()) {
        plan = Arc::new(LogicalPlan::Window(Window::try_new(calls, plan)?));
    }
    Ok(Some(LogicalPlan::Projection(Projection::new_from_schema(plan, Arc::clone(schema)))))
}

/// Returns the running count of the rows in the window of a call.
fn position(call: &WindowFunction, state: &SessionState) -> Result<Expr> {
    let mut count = WindowFunction::new(state.udaf("count")?, vec![lit(1_i64)]);
    count.params.partition_by.clone_from(&call.params.partition_by);
    count.params.order_by.clone_from(&call.params.order_by);
    count.params.window_frame = WindowFrame::new(Some(true));
    Ok(count.into())
}
