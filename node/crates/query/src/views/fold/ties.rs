//! Makes the query of a fold choose among rows that tie as the fold does.

use alluvium_sql::error::SqlError;
use alluvium_sql::tree::Tree;
use datafusion::common::tree_node::Transformed;
use datafusion::logical_expr::{Expr, LogicalPlan};

/// Lets `first_value` and `last_value` of the maintained aggregate take the smallest value among
/// rows that tie, nulls first. Lists have such rows in ascending order, nulls last.
pub(crate) fn settle(query: LogicalPlan) -> Result<LogicalPlan, SqlError> {
    let is_aggregate = |node: &LogicalPlan| Ok(matches!(node, LogicalPlan::Aggregate(_)));
    let settled = query.transform_up(|node| match node {
        LogicalPlan::Aggregate(mut aggregate) if !aggregate.input.exists(is_aggregate)? => {
            let results = aggregate.schema.fields().iter().rev();
            for (expr, result) in aggregate.aggr_expr.iter_mut().rev().zip(results) {
                if let Some(call) = with_tie_order(expr) {
                    *expr = call.alias(result.name());
                }
            }
            Ok(Transformed::yes(LogicalPlan::Aggregate(aggregate)))
        }
        other => Ok(Transformed::no(other)),
    })?;
    Ok(settled.data)
}

fn with_tie_order(expr: &Expr) -> Option<Expr> {
    let Expr::AggregateFunction(mut call) = expr.clone().unalias_nested().data else { return None };
    let (is_ascending, nulls_first) = match call.func.name() {
        "first_value" => (true, true),
        "last_value" => (false, false),
        "array_agg" | "string_agg" => (true, false),
        _ => return None,
    };
    let value = call.params.args.first()?.clone();
    if call.params.order_by.iter().any(|key| key.expr == value) {
        return None;
    }
    call.params.order_by.push(value.sort(is_ascending, nulls_first));
    Some(Expr::AggregateFunction(call))
}
