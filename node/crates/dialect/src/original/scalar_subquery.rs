//! Makes scalar subqueries nullable, since one without rows evaluates to null.
//!
//! DataFusion handles this during execution but not during planning. It infers that a subquery over
//! a `NOT NULL` column is never null, and then fails on the null. This rewrite left-joins a single
//! constant row with the subquery, which is equivalent and makes the plan's column nullable.

use std::sync::Arc;

use alluvium_sql::error::SqlError;
use alluvium_sql::tree::{PlanTree, Tree};
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::error::Result;
use datafusion::logical_expr::{Expr, JoinType, LogicalPlan, LogicalPlanBuilder, Subquery, lit};

/// Makes the scalar subqueries of a plan nullable.
pub fn rewrite(plan: LogicalPlan) -> Result<LogicalPlan, SqlError> {
    let mut is_rewritten = false;
    let rewritten = plan.rewrite_all_up(|node| {
        let has_some = has_some(&node)?;
        is_rewritten |= has_some;
        if !is_rewritten {
            return Ok(Transformed::no(node));
        }
        let node = if has_some { node.rewrite_expressions(with_null)?.data } else { node };
        // Expressions that depend on the subquery may have become nullable too.
        Ok(Transformed::yes(node.recompute_schema()?))
    })?;
    Ok(rewritten.data)
}

fn has_some(node: &LogicalPlan) -> Result<bool> {
    let mut has_some = false;
    node.visit_expressions(|expr| {
        has_some |= expr.exists(|part| Ok(lacks_null(part)))?;
        Ok(TreeNodeRecursion::Continue)
    })?;
    Ok(has_some)
}

/// Returns true for a scalar subquery that may return no row but is typed as non-null. Correlated
/// subqueries are excluded, because they become joins with correct nullability.
fn lacks_null(expr: &Expr) -> bool {
    match expr {
        Expr::ScalarSubquery(Subquery { subquery, outer_ref_columns, .. }) => {
            outer_ref_columns.is_empty()
                && subquery.schema().fields().iter().any(|field| !field.is_nullable())
                && !has_a_row(subquery)
        }
        _ => false,
    }
}

/// Returns true if the plan returns a row for any input.
pub fn has_a_row(plan: &LogicalPlan) -> bool {
    match plan {
        LogicalPlan::Projection(projection) => has_a_row(&projection.input),
        LogicalPlan::SubqueryAlias(named) => has_a_row(&named.input),
        LogicalPlan::Aggregate(aggregate) => aggregate.group_expr.is_empty(),
        LogicalPlan::EmptyRelation(relation) => relation.produce_one_row,
        _ => false,
    }
}

fn with_null(expr: Expr) -> Result<Transformed<Expr>> {
    expr.transform_up(|part| match &part {
        Expr::ScalarSubquery(subquery) if lacks_null(&part) => {
            let rows = LogicalPlan::clone(&subquery.subquery);
            let always = Some(lit(true));
            let plan =
                LogicalPlanBuilder::empty(true).join_on(rows, JoinType::Left, always)?.build()?;
            let subquery = subquery.with_plan(Arc::new(plan));
            Ok(Transformed::yes(Expr::ScalarSubquery(subquery)))
        }
        _ => Ok(Transformed::no(part)),
    })
}

/// Returns true if an expression contains a subquery of any kind.
pub fn has_subquery(expr: &Expr) -> bool {
    let is_subquery = |part: &Expr| {
        use Expr::{Exists, InSubquery, ScalarSubquery, SetComparison};
        Ok(matches!(part, ScalarSubquery(_) | Exists(_) | InSubquery(_) | SetComparison(_)))
    };
    expr.exists(is_subquery).unwrap_or(false)
}
