//! Describes the rows of a subquery as a table and the conditions that join it to an outer row.

use std::sync::Arc;

use alluvium_sql::tree::Tree;
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::common::{Column, Result};
use datafusion::logical_expr::utils::split_conjunction;
use datafusion::logical_expr::{Distinct, Expr, FetchType, Limit, LogicalPlan, Sort, lit};

use super::bind::bind;
use super::domain::{self, Bound, Domain};
use super::plans::{self, Names, Outer};
use super::references::{has_subquery, is_correlated, is_correlated_over};

/// The rows of a subquery. Its expressions use the table's columns and those of the outer rows.
pub(super) struct Matches {
    /// A table with a name of its own, which is not correlated.
    pub(super) table: LogicalPlan,
    /// The conditions under which a row of the table belongs to an outer row.
    pub(super) conditions: Vec<Expr>,
    /// The values of the subquery's columns.
    pub(super) values: Vec<Expr>,
}

impl Matches {
    /// Describes a subquery whose order and duplicates do not matter.
    pub(super) fn of(query: &LogicalPlan, outer: &Outer<'_>) -> Result<Matches> {
        domain::outer_columns(query, &outer.rows)?;
        let mut query = query;
        while let LogicalPlan::Distinct(Distinct::All(input))
        | LogicalPlan::Sort(Sort { input, fetch: None, .. }) = query
        {
            query = input;
        }
        if let Some(matches) = Matches::of_filter(query, outer.names)? {
            return Ok(matches);
        }
        let domain = Domain::of(query, &outer.rows, outer.names)?;
        Matches::of_bound(bind(query, &domain)?, plans::outputs(query), &domain)
    }

    /// Describes `values` over bound rows.
    pub(super) fn of_bound(
        bound: Bound,
        values: Vec<Expr>,
        domain: &Domain<'_>,
    ) -> Result<Matches> {
        let count = values.len();
        let exprs = [values, plans::exprs(&bound.keys)].concat();
        let table = domain.names.table(bound.plan, exprs)?;
        let mut columns = table.schema().columns();
        let bound = Bound { keys: columns.split_off(count), plan: table, ..bound };
        let conditions = bound.conditions(&domain.columns);
        Ok(Matches { table: bound.plan, conditions, values: plans::exprs(&columns) })
    }

    /// Describes a subquery that is correlated only in its last select list and `WHERE` clause.
    fn of_filter(query: &LogicalPlan, names: &Names) -> Result<Option<Matches>> {
        let (values, rows) = match query {
            LogicalPlan::Projection(projection) => (projection.expr.clone(), &*projection.input),
            other => (plans::outputs(other), other),
        };
        let (terms, input) = match rows {
            LogicalPlan::Filter(filter) => (split_conjunction(&filter.predicate), &*filter.input),
            other => (Vec::new(), other),
        };
        if is_correlated(input)? {
            return Ok(None);
        }
        for expr in terms.iter().copied().chain(&values) {
            if is_correlated_over(expr, input)? && has_subquery(expr)? {
                return Ok(None);
            }
        }
        let (conditions, local): (Vec<Expr>, Vec<Expr>) =
            terms.into_iter().cloned().partition(Expr::contains_outer);
        let values: Vec<Expr> = values.into_iter().map(Expr::unalias).collect();
        let mut exposed = Vec::new();
        for expr in values.iter().chain(&conditions) {
            expose(expr, &mut exposed)?;
        }
        if exposed.is_empty() {
            exposed.push(lit(true));
        }
        let table = names.table(plans::filter(input.clone(), local)?, exposed.clone())?;
        let columns: Vec<(Expr, Column)> =
            exposed.into_iter().zip(table.schema().columns()).collect();
        let joined = |exprs: Vec<Expr>| -> Result<Vec<Expr>> {
            exprs.into_iter().map(|expr| over_join(expr, &columns)).collect()
        };
        Ok(Some(Matches { table, conditions: joined(conditions)?, values: joined(values)? }))
    }
}

/// Adds what the table must provide for an expression: its value, or else its inner columns.
fn expose(expr: &Expr, exposed: &mut Vec<Expr>) -> Result<()> {
    expr.apply(|part| {
        let is_provided = matches!(part, Expr::Column(_)) || !expr.contains_outer();
        if is_provided && !exposed.contains(part) {
            exposed.push(part.clone());
        }
        Ok(if is_provided { TreeNodeRecursion::Jump } else { TreeNodeRecursion::Continue })
    })?;
    Ok(())
}

/// Rewrites an expression of the subquery for the join of the outer rows with the table.
fn over_join(expr: Expr, columns: &[(Expr, Column)]) -> Result<Expr> {
    let rewritten = expr.transform_down(|part| {
        let column = match (&part, columns.iter().find(|(exposed, _)| *exposed == part)) {
            (_, Some((_, column))) | (Expr::OuterReferenceColumn(_, column), None) => column,
            (_, None) => return Ok(Transformed::no(part)),
        };
        Ok(Transformed::yes(Expr::Column(column.clone())))
    })?;
    Ok(rewritten.data)
}

/// Returns a query without columns that has a row if and only if `query` has one.
pub(super) fn existence(mut query: &Arc<LogicalPlan>) -> Result<LogicalPlan> {
    loop {
        query = match query.as_ref() {
            LogicalPlan::Projection(projection) => &projection.input,
            LogicalPlan::SubqueryAlias(alias) => &alias.input,
            LogicalPlan::Distinct(Distinct::All(input))
            | LogicalPlan::Sort(Sort { input, fetch: None, .. }) => input,
            LogicalPlan::Limit(limit) if limit.skip.is_none() && fetched(limit) > Some(0) => {
                &limit.input
            }
            other => return plans::project(other.clone(), []),
        };
    }
}

/// Returns the number in a `LIMIT` clause, if it is written as one.
pub(super) fn fetched(limit: &Limit) -> Option<usize> {
    match limit.get_fetch_type() {
        Ok(FetchType::Literal(count)) => count,
        Ok(FetchType::UnsupportedExpr) | Err(_) => None,
    }
}
