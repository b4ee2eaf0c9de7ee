//! The values for which a correlated subquery is computed.

use std::sync::Arc;

use alluvium_sql::error::SqlError;
use alluvium_sql::tree::{PlanTree, Tree};
use arrow::datatypes::DataType;
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::common::{Column, ExprSchema, Result};
use datafusion::logical_expr::utils::split_conjunction;
use datafusion::logical_expr::{
    BinaryExpr, Distinct, Expr, ExprSchemable, Filter, JoinType, LogicalPlan, Operator,
    binary_expr, try_cast,
};

use super::plans::{self, Names, refusal};
use super::references;

/// The rows of a subquery for many values of the outer columns at once.
pub(super) struct Bound {
    /// The subquery's columns and the keys.
    pub(super) plan: LogicalPlan,
    /// For each outer column, the column with the value that a row was computed for.
    pub(super) keys: Vec<Column>,
    /// True if no row has a null key.
    pub(super) is_strict: bool,
}

impl Bound {
    /// Returns the conditions that join the rows to those with the outer columns `outer`.
    pub(super) fn conditions(&self, outer: &[Column]) -> Vec<Expr> {
        let op = if self.is_strict { Operator::Eq } else { Operator::IsNotDistinctFrom };
        let pairs = plans::exprs(outer).into_iter().zip(plans::exprs(&self.keys));
        pairs.map(|(outer, key)| binary_expr(outer, op, key)).collect()
    }
}

/// The outer columns that a subquery uses, and the rows that they come from.
pub(super) struct Domain<'a> {
    rows: &'a LogicalPlan,
    pub(super) columns: Vec<Column>,
    /// True if the domain is the outer rows themselves instead of their distinct values.
    is_whole: bool,
    pub(super) names: &'a Names,
}

impl<'a> Domain<'a> {
    /// Returns the distinct values of the columns of `rows` that `query` uses.
    pub(super) fn of(query: &LogicalPlan, rows: &'a LogicalPlan, names: &'a Names) -> Result<Self> {
        let columns = outer_columns(query, rows)?;
        Ok(Domain { rows, columns, is_whole: false, names })
    }

    /// Returns all rows and columns, for a subquery that is computed from one row at a time.
    pub(super) fn whole(rows: &'a LogicalPlan, names: &'a Names) -> Self {
        Domain { rows, columns: rows.schema().columns(), is_whole: true, names }
    }

    /// Returns a table that has only the keys.
    pub(super) fn values(&self) -> Result<Bound> {
        let rows = if self.is_whole { self.rows.clone() } else { repeatable(self.rows)? };
        let keys = self.fresh_keys();
        let exprs = plans::exprs(&self.columns).into_iter().zip(keys.clone());
        let mut plan = plans::project(rows, exprs.map(|(expr, key)| plans::named(expr, key)))?;
        if !self.is_whole {
            plan = LogicalPlan::Distinct(Distinct::All(Arc::new(plan)));
        }
        Ok(Bound { plan, keys, is_strict: false })
    }

    pub(super) fn fresh_keys(&self) -> Vec<Column> {
        let key = |column: &Column| Column::new_unqualified(self.names.fresh(&column.name));
        self.columns.iter().map(key).collect()
    }

    /// Repeats the rows of a plan that is not correlated for each value.
    pub(super) fn times(&self, plan: &LogicalPlan) -> Result<Bound> {
        let values = self.values()?;
        if is_one_empty_row(plan) {
            return Ok(values);
        }
        let plan = plans::join(plan.clone(), values.plan, JoinType::Inner, Vec::new())?;
        Ok(Bound { plan, ..values })
    }

    /// Takes the keys from a filter's input if the filter equates each outer column with an
    /// expression of that input. The outer rows then need not be read a second time. Returns the
    /// input with the keys, and the filter's remaining terms.
    pub(super) fn by_equalities(&self, filter: &Filter) -> Result<Option<(Bound, Vec<Expr>)>> {
        if self.is_whole || references::is_correlated(&filter.input)? {
            return Ok(None);
        }
        let mut terms = split_conjunction(&filter.predicate);
        let mut exprs = plans::outputs(&filter.input);
        let keys = self.fresh_keys();
        for (column, key) in self.columns.iter().zip(&keys) {
            let wanted = self.rows.schema().data_type(column)?;
            let found = terms.iter().enumerate().find_map(|(index, term)| {
                Some((index, converted(equated(term, column)?, &filter.input, wanted)?))
            });
            let Some((index, value)) = found else { return Ok(None) };
            terms.remove(index);
            exprs.push(plans::named(value, key.clone()));
        }
        let plan = plans::project(LogicalPlan::clone(&filter.input), exprs)?;
        let present = plans::exprs(&keys).into_iter().map(Expr::is_not_null).collect();
        let bound = Bound { plan: plans::filter(plan, present)?, keys, is_strict: true };
        Ok(Some((bound, terms.into_iter().cloned().collect())))
    }
}

/// Returns the free references of a subquery, which must all be columns of `rows`.
pub(super) fn outer_columns(query: &LogicalPlan, rows: &LogicalPlan) -> Result<Vec<Column>> {
    let columns = references::free(query)?;
    match columns.iter().find(|column| !references::has(rows.schema(), column)) {
        None => Ok(columns),
        Some(column) => Err(SqlError::invalid(format!(
            "a subquery uses column \"{column}\", which the outer query does not have at that \
             point: add it to GROUP BY or to the select list"
        ))
        .into()),
    }
}

/// Returns true for the input of a query without `FROM`.
pub(super) fn is_one_empty_row(plan: &LogicalPlan) -> bool {
    matches!(plan, LogicalPlan::EmptyRelation(it) if it.produce_one_row)
        && plan.schema().fields().is_empty()
}

/// Returns the inner expression that a term equates with an outer column.
fn equated<'e>(term: &'e Expr, column: &Column) -> Option<&'e Expr> {
    let Expr::BinaryExpr(BinaryExpr { left, op: Operator::Eq, right }) = term else { return None };
    [(left, right), (right, left)].into_iter().find_map(|(outer, inner)| {
        let is_outer = matches!(&**outer, Expr::OuterReferenceColumn(_, it) if it == column);
        let is_inner = !inner.contains_outer()
            && !inner.is_volatile()
            && references::has_subquery(inner).is_ok_and(|has| !has);
        (is_outer && is_inner).then_some(&**inner)
    })
}

/// Converts a value to the type of an outer column, if that keeps distinct values distinct.
fn converted(value: &Expr, input: &LogicalPlan, wanted: &DataType) -> Option<Expr> {
    let found = value.get_type(input.schema()).ok()?;
    if found == *wanted {
        return Some(value.clone());
    }
    let is_alike =
        (found.is_integer() && wanted.is_integer()) || (found.is_string() && wanted.is_string());
    is_alike.then(|| try_cast(value.clone(), wanted.clone()))
}

/// Returns a plan with at least the rows that any evaluation of `rows` has. A `LIMIT` may choose
/// other rows the next time, so it is left out where that can only add rows.
fn repeatable(rows: &LogicalPlan) -> Result<LogicalPlan> {
    rows.apply(|node| {
        node.visit_expressions(|expr| {
            if expr.is_volatile() {
                return Err(refusal("this correlated subquery over rows that use random values"));
            }
            Ok(TreeNodeRecursion::Continue)
        })
    })?;
    let unlimited = rows.clone().transform_down(|mut node| {
        while let LogicalPlan::Limit(limit) = node {
            node = Arc::unwrap_or_clone(limit.input);
        }
        let is_monotonic = match &node {
            LogicalPlan::Join(join) => join.join_type == JoinType::Inner,
            LogicalPlan::Projection(_)
            | LogicalPlan::Filter(_)
            | LogicalPlan::Sort(_)
            | LogicalPlan::Union(_)
            | LogicalPlan::SubqueryAlias(_) => true,
            _ => false,
        };
        let next = if is_monotonic { TreeNodeRecursion::Continue } else { TreeNodeRecursion::Jump };
        Ok(Transformed::new(node, true, next))
    })?;
    Ok(unlimited.data)
}
