//! The pieces from which the joins of subqueries are built.

use std::cell::Cell;
use std::sync::Arc;

use alluvium_sql::error::SqlError;
use alluvium_sql::tree::Tree;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{Column, DataFusionError, JoinConstraint, NullEquality, Result};
use datafusion::logical_expr::utils::conjunction;
use datafusion::logical_expr::{
    Expr, Filter, Join, JoinType, LogicalPlan, LogicalPlanBuilder, Projection, lit,
};

/// Maximum number of tables and columns that the subqueries of one statement may add.
const NAMES_MAX: usize = 20_000;

/// A source of names that are unique in a statement.
#[derive(Debug, Default)]
pub(super) struct Names(Cell<usize>);

impl Names {
    /// Returns a new name that begins with `stem`.
    pub(super) fn fresh(&self, stem: &str) -> String {
        self.0.set(self.0.get() + 1);
        let stem = stem.split('#').next().unwrap_or(stem);
        format!("{stem}#{}", self.0.get())
    }

    /// Stops a rewrite that multiplies nested subqueries.
    pub(super) fn check_count(&self) -> Result<()> {
        if NAMES_MAX < self.0.get() {
            let reason = "the statement is too complex to plan: a subquery is copied for each \
                          subquery around it; nest them less deeply, or write joins";
            return Err(SqlError::invalid(reason).into());
        }
        Ok(())
    }

    /// Returns a table of `exprs` over `input`, whose name and column names are new.
    pub(super) fn table(&self, input: LogicalPlan, exprs: Vec<Expr>) -> Result<LogicalPlan> {
        let exprs = exprs.into_iter().map(|expr| {
            let name = self.fresh(expr.try_as_col().map_or("value", |column| &column.name));
            expr.unalias().alias(name)
        });
        LogicalPlanBuilder::from(project(input, exprs)?).alias(self.fresh("subquery"))?.build()
    }
}

/// The rows for which subqueries are evaluated.
pub(super) struct Outer<'a> {
    /// The rows before any subquery was joined.
    pub(super) rows: LogicalPlan,
    /// The rows with the subqueries that are joined so far.
    pub(super) plan: LogicalPlan,
    /// Each joined subquery and its value.
    pub(super) joined: Vec<(Expr, Expr)>,
    pub(super) names: &'a Names,
}

impl Outer<'_> {
    pub(super) fn new(rows: LogicalPlan, names: &Names) -> Outer<'_> {
        Outer { plan: rows.clone(), rows, joined: Vec::new(), names }
    }

    /// Joins a table to the rows.
    pub(super) fn join(&mut self, right: LogicalPlan, kind: JoinType, on: Vec<Expr>) -> Result<()> {
        self.plan = join(std::mem::take(&mut self.plan), right, kind, on)?;
        Ok(())
    }
}

pub(super) fn join(
    left: LogicalPlan,
    right: LogicalPlan,
    kind: JoinType,
    on: Vec<Expr>,
) -> Result<LogicalPlan> {
    let on = conjunction(on).or_else(|| (kind != JoinType::Inner).then(|| lit(true)));
    let (left, right) = (Arc::new(left), Arc::new(right));
    let (constraint, nulls) = (JoinConstraint::On, NullEquality::NullEqualsNothing);
    Join::try_new(left, right, Vec::new(), on, kind, constraint, nulls, false)
        .map(LogicalPlan::Join)
}

pub(super) fn filter(input: LogicalPlan, conditions: Vec<Expr>) -> Result<LogicalPlan> {
    match conjunction(conditions) {
        Some(condition) => Filter::try_new(condition, Arc::new(input)).map(LogicalPlan::Filter),
        None => Ok(input),
    }
}

pub(super) fn project(
    input: LogicalPlan,
    exprs: impl IntoIterator<Item = Expr>,
) -> Result<LogicalPlan> {
    Projection::try_new(exprs.into_iter().collect(), Arc::new(input)).map(LogicalPlan::Projection)
}

pub(super) fn select(input: LogicalPlan, columns: Vec<Column>) -> Result<LogicalPlan> {
    project(input, exprs(&columns))
}

/// Replaces the only input of a node.
pub(super) fn with_input(node: LogicalPlan, input: LogicalPlan) -> Result<LogicalPlan> {
    node.map_children(|_| Ok(Transformed::yes(input.clone())))?.data.recompute_schema()
}

pub(super) fn exprs(columns: &[Column]) -> Vec<Expr> {
    columns.iter().cloned().map(Expr::Column).collect()
}

/// Returns the columns of a plan as expressions.
pub(super) fn outputs(plan: &LogicalPlan) -> Vec<Expr> {
    exprs(&plan.schema().columns())
}

/// Gives an expression the name of a column.
pub(super) fn named(expr: Expr, column: Column) -> Expr {
    expr.alias_qualified(column.relation, column.name)
}

/// Returns the error for a shape that cannot become a join.
pub(super) fn refusal(shape: &str) -> DataFusionError {
    SqlError::unsupported(format!("{shape} is not supported: write a join instead")).into()
}
