//! Makes a plan choose as a dataflow does where SQL allows several results.
//!
//! Rows that tie are ordered by all their columns, ascending and with nulls last. An aggregate that
//! picks one row takes the smallest value among those that tie. Doubles are added exactly.

use std::sync::Arc;

use alluvium_sql::tree::Tree;
use arrow::datatypes::DataType;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result};
use datafusion::functions_aggregate::first_last::first_value_udaf;
use datafusion::logical_expr::expr::{AggregateFunction, WindowFunction};
use datafusion::logical_expr::{
    Aggregate, Expr, ExprSchemable, Limit, LogicalPlan, SortExpr, Window, WindowFrameUnits, cast,
};

use super::exact_sum::ExactSum;
use crate::views::dataflow::windows::{function_of, reach_of, replacement, same_window};

/// The window functions that give all rows that tie the same value.
pub(super) const RANKS: [&str; 4] = ["rank", "dense_rank", "percent_rank", "cume_dist"];

/// The window functions that count rows, whatever their frame is.
const POSITIONAL: [&str; 4] = ["row_number", "ntile", "lag", "lead"];

/// Rewrites an optimized plan, which has no subqueries.
pub(super) fn settle(plan: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    plan.transform_up(|node| match node {
        LogicalPlan::Limit(limit) => settle_limit(limit),
        LogicalPlan::Window(window) => settle_window(window),
        LogicalPlan::Aggregate(aggregate) => settle_aggregate(aggregate),
        other => Ok(Transformed::no(other)),
    })
}

/// Returns true if the value of a window function depends on the position of a row among its peers,
/// and sorting by further columns does not change its frame.
pub(super) fn counts_rows(call: &WindowFunction) -> bool {
    let name = call.fun.name();
    let has_rows_frame = call.params.window_frame.units == WindowFrameUnits::Rows;
    POSITIONAL.contains(&name) || (has_rows_frame && !RANKS.contains(&name))
}

/// Moves a `LIMIT` down to its sort, where a dataflow applies it, and completes the order.
fn settle_limit(limit: Limit) -> Result<Transformed<LogicalPlan>> {
    let over = |input| Limit { input: Arc::new(input), ..limit.clone() };
    match LogicalPlan::clone(&limit.input) {
        LogicalPlan::Sort(mut sort) => {
            sort.expr.extend(all_columns(sort.input.schema()));
            Ok(Transformed::yes(LogicalPlan::Limit(over(LogicalPlan::Sort(sort)))))
        }
        above @ (LogicalPlan::Projection(_) | LogicalPlan::SubqueryAlias(_)) => {
            above.map_children(|input| settle_limit(over(input)))
        }
        unordered => Ok(Transformed::no(LogicalPlan::Limit(over(unordered)))),
    }
}

fn all_columns(schema: &DFSchema) -> Vec<SortExpr> {
    let columns = schema.columns().into_iter();
    columns.map(|column| Expr::Column(column).sort(true, false)).collect()
}

/// Gives each function a node of its own, since those of one node must have the same order.
fn settle_window(window: Window) -> Result<Transformed<LogicalPlan>> {
    let may_be_replaced = |call| replacement(call, &window.schema, true).is_some();
    let mut calls = window.window_expr.iter().filter_map(function_of);
    if !calls.any(|call| counts_rows(call) || may_be_replaced(call)) {
        return Ok(Transformed::no(LogicalPlan::Window(window)));
    }
    let mut plan = Arc::unwrap_or_clone(window.input);
    // Each run of functions is one operator of the dataflow, and sees the results of earlier runs.
    for run in window.window_expr.chunk_by(same_window) {
        let tie_order = all_columns(plan.schema());
        let has_reach = reach_of(run, plan.schema()).is_some();
        for expr in run {
            let name = window.schema.field(plan.schema().fields().len()).name();
            let mut call = expr.clone().unalias_nested().data;
            if let Expr::WindowFunction(call) = &mut call
                && counts_rows(call)
            {
                call.params.order_by.extend(tie_order.iter().cloned());
            }
            if let Expr::WindowFunction(call) = &mut call
                && let Some(exact) = replacement(call, plan.schema(), has_reach)
            {
                call.fun = exact;
            }
            plan = LogicalPlan::Window(Window::try_new(vec![call.alias(name)], Arc::new(plan))?);
        }
    }
    Ok(Transformed::yes(plan))
}

fn settle_aggregate(mut aggregate: Aggregate) -> Result<Transformed<LogicalPlan>> {
    let mut is_changed = false;
    let results = aggregate.schema.fields().iter().rev();
    for (expr, field) in aggregate.aggr_expr.iter_mut().rev().zip(results) {
        if let Expr::AggregateFunction(mut call) = expr.clone().unalias_nested().data
            && settle_call(&mut call, field.data_type(), aggregate.input.schema())?
        {
            *expr = Expr::AggregateFunction(call).alias(field.name());
            is_changed = true;
        }
    }
    Ok(Transformed::new_transformed(LogicalPlan::Aggregate(aggregate), is_changed))
}

/// Rewrites a call whose result has the type `result`. Returns true if it has changed.
fn settle_call(call: &mut AggregateFunction, result: &DataType, input: &DFSchema) -> Result<bool> {
    let params = &mut call.params;
    match (call.func.name(), params.args.clone().as_slice()) {
        ("first_value", [value]) => params.order_by.push(value.clone().sort(true, false)),
        ("array_agg" | "string_agg", [value, ..])
            if params.order_by.iter().all(|key| key.expr != *value) =>
        {
            params.order_by.push(value.clone().sort(true, false));
        }
        ("last_value", [value]) => params.order_by.push(value.clone().sort(false, true)),
        (name @ ("arg_min" | "arg_max"), [value, key])
            if !params.distinct && value.get_type(input)? == *result =>
        {
            let by_key = key.clone().sort(name == "arg_min", false);
            params.order_by = vec![by_key, value.clone().sort(true, false)];
            params.args = vec![value.clone()];
            let filters = params.filter.take().map(|filter| *filter).into_iter();
            params.filter = Some(Box::new(filters.fold(key.clone().is_not_null(), Expr::and)));
            call.func = first_value_udaf();
        }
        (name @ ("sum" | "avg"), [value]) if !params.distinct && *result == DataType::Float64 => {
            params.args = vec![cast(value.clone(), DataType::Float64)];
            call.func = Arc::new(if name == "sum" { ExactSum::sum() } else { ExactSum::mean() });
        }
        _ => return Ok(false),
    }
    Ok(true)
}
