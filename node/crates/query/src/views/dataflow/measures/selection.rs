//! Describes what a query makes of the rows of one aggregate, in terms that do not depend on its
//! names and projections. Two queries with equal stages and conditions have the same rows.

use alluvium_dialect::original::scalar_subquery::has_subquery;
use alluvium_sql::error::SqlError;
use alluvium_sql::tree::Tree;
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::logical_expr::utils::split_conjunction;
use datafusion::logical_expr::{
    Aggregate, BinaryExpr, Distinct, Expr, Join, JoinType, LogicalPlan, Operator, SortExpr, ident,
};

use super::equality::{Rows, Shape};
use super::{bare, columns_of};

/// Pairs of an expression and what takes its place.
pub(super) type Substitutes = Vec<(Expr, Expr)>;

/// The rows of a plan, each of which stems from one group. All expressions are over the columns of
/// the aggregate, and those that the stages add.
#[derive(Default)]
pub(super) struct Selection {
    /// Each stage with the conditions before it.
    pub stages: Vec<(Vec<Expr>, Stage)>,
    /// The conditions after the last stage.
    pub conditions: Vec<Expr>,
    pub columns: Vec<Expr>,
    pub order: Vec<SortExpr>,
    /// The meaning of each name to which a subquery can refer.
    outer_names: Substitutes,
}

/// An operator whose result for a row depends on other rows.
#[derive(PartialEq)]
pub(super) enum Stage {
    Window(Vec<Expr>),
    Limit { order: Vec<SortExpr>, skip: Option<Box<Expr>>, fetch: Option<Box<Expr>> },
    DistinctOn { keys: Vec<Expr>, order: Vec<SortExpr> },
    Join { is_inner: bool, other: Box<Rows>, conditions: Vec<Expr> },
}

impl Selection {
    /// Describes a plan above an aggregate whose columns are called `columns`, if it can.
    pub fn of(
        plan: &LogicalPlan,
        aggregate: &Aggregate,
        columns: &[Expr],
    ) -> Result<Option<Selection>, SqlError> {
        if matches!(plan, LogicalPlan::Aggregate(own) if own == aggregate) {
            return Ok(Some(Selection { columns: columns.to_vec(), ..Selection::default() }));
        }
        for (side, input) in plan.inputs().into_iter().enumerate() {
            let Some(below) = Selection::of(input, aggregate, columns)? else { continue };
            return match plan {
                LogicalPlan::Join(join) => below.joined(join, side),
                _ => below.followed_by(plan, input),
            };
        }
        Ok(None)
    }

    /// Describes the nodes at the top of a plan that pass on every row, and returns their input.
    /// The columns have the calls of window functions themselves, so there is no stage.
    pub fn of_rows(plan: &LogicalPlan) -> Result<Option<(Selection, Rows)>, SqlError> {
        use LogicalPlan::{Projection, Sort, SubqueryAlias, Window};
        if !matches!(plan, Projection(_) | Sort(_) | SubqueryAlias(_) | Window(_)) {
            let shape = Shape::of(plan)?;
            let columns = Selection::default().input_columns(&shape);
            return Ok(Some((Selection { columns, ..Selection::default() }, shape.rows)));
        }
        let input = plan.inputs()[0];
        let Some((below, rows)) = Selection::of_rows(input)? else { return Ok(None) };
        let Some(mut selection) = below.followed_by(plan, input)? else { return Ok(None) };
        if let Some((_, Stage::Window(calls))) = selection.stages.pop() {
            selection.columns.splice(input.schema().fields().len().., calls);
        }
        Ok(Some((selection, rows)))
    }

    /// Returns true if subqueries that are written alike in both have the same meaning.
    pub fn has_names_of(&self, other: &Selection) -> bool {
        let is_known = |name: &Expr| other.outer_names.iter().any(|(known, _)| known == name);
        self.outer_names.iter().all(|pair| !is_known(&pair.0) || other.outer_names.contains(pair))
    }

    /// Returns the column that shows a value, or one that an inner join makes equal to it.
    pub fn column_with(&self, value: &Expr) -> Option<usize> {
        let mut equal = vec![value];
        for (_, stage) in &self.stages {
            let Stage::Join { is_inner: true, conditions, .. } = stage else { continue };
            for condition in conditions {
                if let Expr::BinaryExpr(BinaryExpr { left, op: Operator::Eq, right }) = condition
                    && (**left == *value || **right == *value)
                {
                    equal.extend([&**left, &**right]);
                }
            }
        }
        equal.into_iter().find_map(|value| self.columns.iter().position(|it| it == value))
    }

    fn followed_by(
        mut self,
        plan: &LogicalPlan,
        input: &LogicalPlan,
    ) -> Result<Option<Selection>, SqlError> {
        let names = columns_of(input.schema()).into_iter().zip(self.columns.clone());
        let names = Substitutes::from_iter(names);
        match plan {
            LogicalPlan::SubqueryAlias(_) => {}
            LogicalPlan::Projection(it) => self.columns = substitute_all(&it.expr, &names)?,
            LogicalPlan::Filter(it) => {
                self.conditions.extend(substitute_all(split_conjunction(&it.predicate), &names)?);
            }
            LogicalPlan::Sort(it) if it.fetch.is_none() => self.order = sorted(&it.expr, &names)?,
            LogicalPlan::Limit(it) => {
                let order = self.order.clone();
                self.push(Stage::Limit { order, skip: it.skip.clone(), fetch: it.fetch.clone() });
            }
            LogicalPlan::Window(it) => {
                self.columns.extend(self.added_columns(it.window_expr.len()));
                self.order.clear();
                self.push(Stage::Window(substitute_all(&it.window_expr, &names)?));
            }
            LogicalPlan::Distinct(Distinct::On(it)) => {
                self.columns = substitute_all(&it.select_expr, &names)?;
                self.order = sorted(it.sort_expr.as_deref().unwrap_or_default(), &names)?;
                let keys = substitute_all(&it.on_expr, &names)?;
                self.push(Stage::DistinctOn { keys, order: self.order.clone() });
            }
            _ => return Ok(None),
        }
        if plan.expressions().iter().any(has_subquery) {
            self.outer_names.extend(names);
        }
        Ok(Some(self))
    }

    /// Describes a join whose input on `side` this is, unless it has rows without a group.
    fn joined(mut self, join: &Join, side: usize) -> Result<Option<Selection>, SqlError> {
        let is_inner = join.join_type == JoinType::Inner;
        let keeps_side = join.join_type == [JoinType::Left, JoinType::Right][side];
        if !(is_inner || keeps_side) || join.filter.iter().any(has_subquery) {
            return Ok(None);
        }
        let other = Shape::of([&join.right, &join.left][side].as_ref())?;
        let added = self.input_columns(&other);
        let place = if side == 0 { self.columns.len() } else { 0 };
        self.columns.splice(place..place, added);
        self.order.clear();

        let names = columns_of(&join.schema).into_iter().zip(self.columns.clone());
        let on = Vec::from_iter(join.on.iter().cloned().map(|(left, right)| left.eq(right)));
        let conditions = on.iter().chain(join.filter.iter().flat_map(split_conjunction));
        let conditions = substitute_all(conditions, &Substitutes::from_iter(names))?;
        self.push(Stage::Join { is_inner, other: Box::new(other.rows), conditions });
        Ok(Some(self))
    }

    /// Returns the columns that the next stage adds.
    fn added_columns(&self, count: usize) -> Vec<Expr> {
        let stage = self.stages.len();
        (0..count).map(|column| ident(format!("column {column} of stage {stage}"))).collect()
    }

    /// Returns the columns that the next stage takes from another plan.
    fn input_columns(&self, input: &Shape) -> Vec<Expr> {
        let stage = self.stages.len();
        input.columns.iter().map(|origin| ident(format!("{origin} of stage {stage}"))).collect()
    }

    fn push(&mut self, stage: Stage) {
        self.stages.push((std::mem::take(&mut self.conditions), stage));
    }
}

/// Replaces the largest parts of an expression that have a substitute, and drops its aliases.
pub(super) fn substitute(expr: &Expr, substitutes: &[(Expr, Expr)]) -> Result<Expr, SqlError> {
    let replaced = bare(expr).transform_down(|part| {
        Ok(match substitutes.iter().find(|(known, _)| *known == part) {
            Some((_, value)) => Transformed::new(value.clone(), true, TreeNodeRecursion::Jump),
            None => Transformed::no(part),
        })
    })?;
    Ok(replaced.data)
}

pub(super) fn substitute_all<'a>(
    exprs: impl IntoIterator<Item = &'a Expr>,
    substitutes: &[(Expr, Expr)],
) -> Result<Vec<Expr>, SqlError> {
    exprs.into_iter().map(|expr| substitute(expr, substitutes)).collect()
}

/// Like [`substitute_all`], for sort keys.
pub(super) fn sorted(
    keys: &[SortExpr],
    substitutes: &[(Expr, Expr)],
) -> Result<Vec<SortExpr>, SqlError> {
    keys.iter().map(|key| Ok(key.with_expr(substitute(&key.expr, substitutes)?))).collect()
}
