//! Finds the signs that the planner has accepted a statement without understanding it.

use alluvium_sql::tree::{PlanTree, Tree};
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::logical_expr::{Expr, LogicalPlan};

/// Returns false if a sort lacks a column, which the planner does not notice above `unnest`.
pub(super) fn has_sort_keys(plan: &LogicalPlan) -> bool {
    let mut has_all = true;
    let walk = plan.visit_all(|node| {
        if let LogicalPlan::Sort(sort) = node {
            let mut columns = sort.expr.iter().flat_map(|key| key.expr.column_refs());
            has_all &= columns.all(|column| sort.input.schema().is_column_from_schema(column));
        }
        Ok(TreeNodeRecursion::Continue)
    });
    walk.is_ok() && has_all
}

/// Returns true if a plan reads the field of a column, which may be meant as the column of a table.
pub(super) fn reads_field(plan: &LogicalPlan) -> bool {
    let is_read =
        |part: &Expr| matches!(part, Expr::ScalarFunction(call) if call.name() == "get_field");
    let found = plan.visit_all(|node| {
        node.visit_expressions(|expr| {
            let is_found = expr.exists(|part| Ok(is_read(part)))?;
            Ok(if is_found { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
        })
    });
    matches!(found, Ok(TreeNodeRecursion::Stop))
}
