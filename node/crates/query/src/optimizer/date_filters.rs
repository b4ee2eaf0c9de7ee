//! Keeps DataFusion from estimating the selectivity of a filter on `timestamp::date`.
//!
//! It casts the range of the dates back to timestamps. That range can be longer than the column's,
//! and a selectivity above 1 fails the query. It makes no estimate for `TRY_CAST`, which prunes as
//! well. This is no logical rule, because those also shape the plans of stored views.

use std::borrow::Cow;

use alluvium_sql::tree::{PlanTree, Tree};
use arrow::datatypes::DataType;
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::{BinaryExpr, Expr, ExprSchemable, LogicalPlan, Operator, try_cast};

/// Rewrites the filters of an optimized plan.
pub(crate) fn rewrite(plan: &LogicalPlan) -> Result<Cow<'_, LogicalPlan>> {
    let mut is_needed = false;
    plan.visit_all(|node| {
        if let LogicalPlan::Filter(filter) = node {
            is_needed |=
                filter.predicate.exists(|part| Ok(opaque(part, node.schema()).is_some()))?;
        }
        Ok(TreeNodeRecursion::Continue)
    })?;
    if !is_needed {
        return Ok(Cow::Borrowed(plan));
    }
    let rewritten = plan.clone().rewrite_all_up(|mut node| {
        let LogicalPlan::Filter(filter) = &mut node else { return Ok(Transformed::no(node)) };
        let predicate = std::mem::take(&mut filter.predicate).transform_up(|part| {
            Ok(match opaque(&part, filter.input.schema()) {
                Some(equal) => Transformed::yes(equal),
                None => Transformed::no(part),
            })
        })?;
        filter.predicate = predicate.data;
        Ok(Transformed::new_transformed(node, predicate.transformed))
    })?;
    Ok(Cow::Owned(rewritten.data))
}

/// Returns an equal expression whose range is not estimated, for the cast of a timestamp to a date
/// and for a difference of dates. The optimizer moves the latter here from a subquery.
fn opaque(expr: &Expr, schema: &DFSchema) -> Option<Expr> {
    let is_date = |operand: &Expr| matches!(operand.get_type(schema), Ok(DataType::Date32));
    let days = |date: &Expr| try_cast(date.clone(), DataType::Int64);
    match expr {
        Expr::Cast(cast) if is_date(expr) => {
            let is_timestamp = matches!(cast.expr.get_type(schema), Ok(DataType::Timestamp(..)));
            is_timestamp.then(|| try_cast(Expr::clone(&cast.expr), DataType::Date32))
        }
        Expr::BinaryExpr(BinaryExpr { left, op: Operator::Minus, right }) => {
            (is_date(left) && is_date(right)).then(|| days(left) - days(right))
        }
        _ => None,
    }
}
