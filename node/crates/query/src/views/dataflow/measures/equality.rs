//! Compares plans by the positions of their columns, whatever those are called.
//!
//! The joins that replace correlated subqueries have numbered names, which a further subquery
//! shifts.

use alluvium_sql::tree::Tree;
use datafusion::common::tree_node::Transformed;
use datafusion::logical_expr::{Distinct, Expr, LogicalPlan, ident};

use super::bare;

/// Returns true if two plans are known to have the same rows.
pub(super) fn have_same_rows(one: &LogicalPlan, other: &LogicalPlan) -> bool {
    use LogicalPlan as Plan;
    let is_same_operator = match (one, other) {
        _ if one == other => return true,
        (Plan::Projection(_), Plan::Projection(_))
        | (Plan::Filter(_), Plan::Filter(_))
        | (Plan::Window(_), Plan::Window(_))
        | (Plan::Aggregate(_), Plan::Aggregate(_))
        | (Plan::SubqueryAlias(_), Plan::SubqueryAlias(_))
        | (Plan::Distinct(Distinct::All(_)), Plan::Distinct(Distinct::All(_))) => true,
        (Plan::Union(one), Plan::Union(other)) => one.inputs.len() == other.inputs.len(),
        (Plan::Join(one), Plan::Join(other)) => {
            one.join_type == other.join_type
                && one.null_equality == other.null_equality
                && one.null_aware == other.null_aware
        }
        _ => false,
    };
    let expressions = |plan: &Plan| by_position(&plan.expressions(), &plan.inputs());
    let mut inputs = one.inputs().into_iter().zip(other.inputs());
    is_same_operator
        && expressions(one) == expressions(other)
        && inputs.all(|(one, other)| have_same_rows(one, other))
}

/// Drops the aliases of some expressions, and names their columns by their positions in `inputs`.
pub(super) fn by_position(exprs: &[Expr], inputs: &[&LogicalPlan]) -> Vec<Expr> {
    let renamed = |part: Expr| {
        let place = inputs.iter().enumerate().find_map(|(side, input)| {
            let index = input.schema().maybe_index_of_column(part.try_as_col()?)?;
            Some(ident(format!("column {index} of input {side}")))
        });
        Ok(place.map_or(Transformed::no(part), Transformed::yes))
    };
    let each = exprs
        .iter()
        .map(|expr| bare(expr).transform_up(renamed).map_or_else(|_| bare(expr), |done| done.data));
    each.collect()
}
