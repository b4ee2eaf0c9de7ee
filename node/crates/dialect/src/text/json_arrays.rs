//! Makes the `array_agg` of JSON values an array of JSON, where DataFusion returns one of text.

use alluvium_functions::text::json::document::AS_JSONS;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::{Expr, LogicalPlan, Projection};

use super::json::is_json;

/// Returns the indexes of the columns in which a node collects JSON values.
pub(super) fn find(node: &LogicalPlan) -> Vec<usize> {
    let LogicalPlan::Aggregate(aggregate) = node else { return Vec::new() };
    let first = aggregate.schema.fields().len() - aggregate.aggr_expr.len();
    let calls = (first..).zip(&aggregate.aggr_expr);
    calls
        .filter(|(_, call)| collects_json(call, aggregate.input.schema()))
        .map(|(index, _)| index)
        .collect()
}

fn collects_json(call: &Expr, schema: &DFSchema) -> bool {
    match call {
        Expr::Alias(alias) => collects_json(&alias.expr, schema),
        Expr::AggregateFunction(call) if call.func.name() == "array_agg" => {
            call.params.args.iter().any(|value| is_json(value, schema))
        }
        _ => false,
    }
}

/// Converts the columns at these indexes.
pub(super) fn mark(node: LogicalPlan, arrays: &[usize]) -> Result<Transformed<LogicalPlan>> {
    if arrays.is_empty() {
        return Ok(Transformed::no(node));
    }
    let mut columns = Vec::from_iter(node.schema().iter().map(Expr::from));
    for &index in arrays {
        let (table, name) = columns[index].qualified_name();
        columns[index] = AS_JSONS.call(vec![columns[index].clone()]).alias_qualified(table, name);
    }
    Ok(Transformed::yes(LogicalPlan::Projection(Projection::try_new(columns, node.into())?)))
}
