//! Rewrites the expressions of an aggregate in terms of the stream's columns, by inlining the
//! projections below it.

use std::collections::HashMap;

use alluvium_sql::error::SqlError;
use alluvium_sql::tree::Tree;
use datafusion::common::Column;
use datafusion::common::tree_node::Transformed;
use datafusion::logical_expr::{Expr, LogicalPlan, TableScan};

/// Expressions over the columns of a scan.
pub(crate) struct Flat<'a> {
    /// The rewritten expressions, in their original order.
    pub(crate) exprs: Vec<Expr>,
    /// The predicates of the filters in between. A row must satisfy all of them.
    pub(crate) filters: Vec<Expr>,
    pub(crate) scan: &'a TableScan,
}

/// Rewrites expressions over the output of `plan` in terms of its scan. The plan must have the
/// shape that [`crate::views::analysis::scan_below`] accepts.
pub(crate) fn flatten(plan: &LogicalPlan, exprs: Vec<Expr>) -> Result<Flat<'_>, SqlError> {
    let mut plan = plan;
    let mut exprs = exprs;
    let mut filters: Vec<Expr> = Vec::new();
    loop {
        let mut meaning = HashMap::new();
        match plan {
            LogicalPlan::Projection(projection) => {
                for (column, expr) in projection.schema.columns().into_iter().zip(&projection.expr)
                {
                    meaning.insert(column, expr.clone().unalias());
                }
                plan = &projection.input;
            }
            LogicalPlan::SubqueryAlias(alias) => {
                let below = alias.input.schema().columns();
                for (column, below) in alias.schema.columns().into_iter().zip(below) {
                    meaning.insert(column, Expr::Column(below));
                }
                plan = &alias.input;
            }
            LogicalPlan::Filter(filter) => {
                filters.push(filter.predicate.clone());
                plan = &filter.input;
            }
            LogicalPlan::Sort(sort) => plan = &sort.input,
            LogicalPlan::TableScan(scan) => {
                filters.extend(scan.filters.iter().cloned());
                return Ok(Flat { exprs, filters, scan });
            }
            other => {
                let found = other.display();
                return Err(SqlError::internal(format!("{found} is not in a maintained part")));
            }
        }
        for expr in exprs.iter_mut().chain(&mut filters) {
            *expr = substitute(std::mem::take(expr), &meaning)?;
        }
    }
}

/// Replaces each column with its definition.
pub(crate) fn substitute(expr: Expr, meaning: &HashMap<Column, Expr>) -> Result<Expr, SqlError> {
    if meaning.is_empty() {
        return Ok(expr);
    }
    // Transform bottom-up, so that substituted expressions are not visited again.
    let substituted = expr.transform_up(|expr| match &expr {
        Expr::Column(column) => match meaning.get(column) {
            Some(meant) => Ok(Transformed::yes(meant.clone())),
            None => Ok(Transformed::no(expr)),
        },
        _ => Ok(Transformed::no(expr)),
    })?;
    Ok(substituted.data)
}
