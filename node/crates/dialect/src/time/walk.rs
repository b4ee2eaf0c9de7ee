//! Rewrites the expressions of a plan without changing the names of its columns.

use alluvium_sql::tree::{PlanTree, Tree};
use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::utils::merge_schema;
use datafusion::logical_expr::{Expr, LogicalPlan};

/// A rewrite of one expression, whose operands have already been rewritten.
pub(super) type Rewrite<'a> = dyn Fn(Expr, &DFSchema) -> Result<Transformed<Expr>> + 'a;

/// Applies `exprs` to every expression of a plan and of its subqueries, from the bottom up, and
/// then `nodes` to the node that has them.
pub(super) fn rewrite(
    plan: LogicalPlan,
    exprs: &Rewrite<'_>,
    nodes: &dyn Fn(LogicalPlan) -> Result<Transformed<LogicalPlan>>,
) -> Result<LogicalPlan> {
    let mut has_changed = false;
    plan.rewrite_all_up(|node| {
        let mut node = rewrite_node(node, exprs)?;
        if has_changed || node.transformed {
            node = node.map_data(LogicalPlan::recompute_schema)?;
        }
        let node = node.transform_data(nodes)?;
        has_changed |= node.transformed;
        Ok(node)
    })
    .data()
}

/// Applies `rewrite` to the expressions of one node. Its schema is not updated.
pub(super) fn rewrite_node(
    node: LogicalPlan,
    rewrite: &Rewrite<'_>,
) -> Result<Transformed<LogicalPlan>> {
    let schema = merge_schema(&node.inputs());
    let names = NamePreserver::new(&node);
    let has_names = !matches!(node, LogicalPlan::Values(_));
    let named = |expr: Expr| {
        let name = has_names.then(|| names.save(&expr));
        let expr = expr.transform_up(|expr| rewrite(expr, &schema))?;
        Ok(match name {
            Some(name) if expr.transformed => expr.update_data(|expr| name.restore(expr)),
            _ => expr,
        })
    };
    node.rewrite_expressions(|expr| match expr {
        Expr::GroupingSet(_) => expr.map_children(named),
        _ => named(expr),
    })
}
