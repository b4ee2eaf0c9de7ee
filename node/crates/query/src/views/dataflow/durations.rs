//! Computes `sum` and `avg` of durations from totals of integers, which a dataflow maintains.
//!
//! The difference of two timestamps is a duration, and so is an interval whose mean is taken.

use arrow::datatypes::DataType;
use datafusion::common::tree_node::Transformed;
use datafusion::error::Result;
use datafusion::execution::{FunctionRegistry, SessionState};
use datafusion::logical_expr::expr::AggregateFunction;
use datafusion::logical_expr::{Aggregate, Expr, LogicalPlan, Projection, cast, ident};

/// Rewrites a node if it is an aggregate with such a call.
pub(super) fn rewrite(node: LogicalPlan, state: &SessionState) -> Result<Transformed<LogicalPlan>> {
    let LogicalPlan::Aggregate(aggregate) = &node else { return Ok(Transformed::no(node)) };
    let mut columns = Vec::from_iter(aggregate.schema.iter().map(Expr::from));
    let first_call = columns.len() - aggregate.aggr_expr.len();
    let mut calls = Vec::new();
    for (written, index) in aggregate.aggr_expr.iter().zip(first_call..) {
        let field = aggregate.schema.field(index);
        let Some(call) = total_of(written, field.data_type()) else {
            calls.push(written.clone());
            continue;
        };

        // Each new call keeps the `DISTINCT` and the `FILTER` of the written one.
        let mut of_integers = |function: &str| -> Result<Expr> {
            let mut params = call.params.clone();
            params.args = params.args.into_iter().map(|it| cast(it, DataType::Int64)).collect();
            let name = format!("_{function}_{index}");
            let added = AggregateFunction { func: state.udaf(function)?, params };
            calls.push(Expr::AggregateFunction(added).alias(&name));
            Ok(ident(name))
        };
        let sum = of_integers("sum")?;
        let result = if call.func.name() == "avg" { sum / of_integers("count")? } else { sum };
        columns[index] = cast(result, field.data_type().clone()).alias(field.name());
    }
    if calls == aggregate.aggr_expr {
        return Ok(Transformed::no(node));
    }
    let totals = Aggregate::try_new(aggregate.input.clone(), aggregate.group_expr.clone(), calls)?;
    let results = Projection::try_new(columns, LogicalPlan::Aggregate(totals).into())?;
    Ok(Transformed::yes(LogicalPlan::Projection(results)))
}

/// Returns a call with this type of result, if it is a `sum` or `avg` of durations.
fn total_of<'a>(call: &'a Expr, result: &DataType) -> Option<&'a AggregateFunction> {
    match (call, result) {
        (Expr::Alias(alias), _) => total_of(&alias.expr, result),
        (Expr::AggregateFunction(call), DataType::Duration(_)) => {
            matches!(call.func.name(), "sum" | "avg").then_some(call)
        }
        _ => None,
    }
}
