//! `EXISTS`, `IN`, `ANY` and `ALL` over subqueries.
//!
//! All of them are `ANY` or its negation. `x = ANY (q)` is true if the comparison is true for a row
//! of `q`, else null if it is null for a row, and else false. Each of the two tests is a join.

use std::sync::Arc;

use alluvium_sql::tree::PlanTree;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::common::{Column, Result, ScalarValue};
use datafusion::functions_aggregate::expr_fn::{bool_or, count};
use datafusion::logical_expr::expr::SetQuantifier;
use datafusion::logical_expr::{
    Expr, ExprSchemable, JoinType, LogicalPlan, LogicalPlanBuilder, Operator, lit, not,
    scalar_subquery, when,
};

use super::matches::{self, Matches};
use super::plans::{self, Outer, refusal};
use super::references::{has_subquery, is_correlated};
use crate::relations::rows;

/// A test of the rows of a subquery.
pub(super) struct Predicate {
    /// The values that are compared with the subquery's columns. `EXISTS` has none.
    operands: Vec<Expr>,
    op: Operator,
    query: LogicalPlan,
    is_negated: bool,
}

impl Predicate {
    /// Returns the test that an expression is, if it is one.
    pub(super) fn of(expr: &Expr) -> Result<Option<Predicate>> {
        let (operand, op, query, is_negated) = match expr {
            Expr::Not(inner) => {
                let negated = |it: Predicate| Predicate { is_negated: !it.is_negated, ..it };
                return Ok(Predicate::of(inner)?.map(negated));
            }
            Expr::Exists(exists) => {
                let query = matches::existence(&exists.subquery.subquery)?;
                let (op, is_negated) = (Operator::Eq, exists.negated);
                return Ok(Some(Predicate { operands: Vec::new(), op, query, is_negated }));
            }
            Expr::InSubquery(test) => {
                (&test.expr, Some(Operator::Eq), &test.subquery, test.negated)
            }
            Expr::SetComparison(test) => match test.quantifier {
                SetQuantifier::Any => (&test.expr, Some(test.op), &test.subquery, false),
                SetQuantifier::All => (&test.expr, test.op.negate(), &test.subquery, true),
            },
            _ => return Ok(None),
        };
        let op = op.ok_or_else(|| refusal("ALL with this operator"))?;
        let (mut operands, mut query) =
            (vec![Expr::clone(operand)], LogicalPlan::clone(&query.subquery));
        if let (Some(fields), LogicalPlan::Projection(list)) = (rows::fields(operand), &query)
            && let Some(columns) = list.expr.first().and_then(rows::fields)
        {
            let columns = columns.iter().enumerate();
            let columns = columns.map(|(index, it)| it.clone().alias(format!("field#{index}")));
            operands = fields.to_vec();
            query = plans::project(LogicalPlan::clone(&list.input), columns.collect::<Vec<_>>())?;
        }
        Ok(Some(Predicate { operands, op, query, is_negated }))
    }

    pub(super) fn map_operands(self, map: impl FnMut(Expr) -> Result<Expr>) -> Result<Predicate> {
        let operands = self.operands.into_iter().map(map).collect::<Result<_>>()?;
        Ok(Predicate { operands, ..self })
    }

    /// Removes the outer rows for which the test is not true. May leave a condition to apply.
    pub(super) fn restrict(&self, outer: &mut Outer<'_>) -> Result<Option<Expr>> {
        if self.operands.is_empty() && !is_correlated(&self.query)? {
            return self.value(outer).map(Some);
        }
        let (table, on) = self.true_rows(outer)?;
        if !self.is_negated {
            outer.join(table, JoinType::LeftSemi, on)?;
            return Ok(None);
        }
        outer.join(table, JoinType::LeftAnti, on)?;
        Ok(self.is_unknown(outer)?.map(not))
    }

    /// Returns the value of the test for each outer row.
    pub(super) fn value(&self, outer: &mut Outer<'_>) -> Result<Expr> {
        let mut value = if self.operands.is_empty() && !is_correlated(&self.query)? {
            let first = LogicalPlanBuilder::from(self.query.clone()).limit(0, Some(1))?;
            aggregated(first.build()?, count(lit(1_i64)))?.gt(lit(0_i64))
        } else {
            let (table, on) = self.true_rows(outer)?;
            mark(outer, table, on)?
        };
        if let Some(is_unknown) = self.is_unknown(outer)? {
            value =
                value.or(when(is_unknown, lit(ScalarValue::Boolean(None))).otherwise(lit(false))?);
        }
        Ok(if self.is_negated { not(value) } else { value })
    }

    /// Returns a table and the conditions under which the comparison is true for a row of it.
    fn true_rows(&self, outer: &Outer<'_>) -> Result<(LogicalPlan, Vec<Expr>)> {
        let Matches { table, mut conditions, values } = Matches::of(&self.deciding()?, outer)?;
        if !self.operands.is_empty() {
            conditions.insert(0, rows::compare(&self.operands, self.op, &values)?);
        }
        Ok((table, conditions))
    }

    /// Returns enough of the subquery's rows to find a true comparison. For an inequality, the
    /// extreme values are enough, which saves comparing every pair of rows.
    fn deciding(&self) -> Result<LogicalPlan> {
        if self.operands.len() != 1 || is_correlated(&self.query)? {
            return Ok(self.query.clone());
        }
        let first = |is_ascending| {
            let order =
                plans::outputs(&self.query).into_iter().map(|it| it.sort(is_ascending, false));
            let order: Vec<_> = order.collect();
            LogicalPlanBuilder::from(self.query.clone()).sort(order)?.limit(0, Some(1))
        };
        match self.op {
            Operator::Gt | Operator::GtEq => first(true)?.build(),
            Operator::Lt | Operator::LtEq => first(false)?.build(),
            Operator::NotEq => first(true)?.union(first(false)?.build()?)?.build(),
            _ => Ok(self.query.clone()),
        }
    }

    /// Returns whether the comparison is null for a row of the subquery, or `None` if it never is.
    fn is_unknown(&self, outer: &mut Outer<'_>) -> Result<Option<Expr>> {
        let columns = plans::outputs(&self.query);
        if !may_be_null(&self.operands, &outer.plan)? && !may_be_null(&columns, &self.query)? {
            return Ok(None);
        }
        if let ([operand], [column]) = (self.operands.as_slice(), columns.as_slice())
            && !is_correlated(&self.query)?
        {
            // This is null without rows, and else the comparison holds if either side has a null.
            let has_null = aggregated(self.query.clone(), bool_or(column.clone().is_null()))?;
            return Ok(Some(operand.clone().is_not_null().lt_eq(has_null).is_true()));
        }
        let Matches { table, mut conditions, values } = Matches::of(&self.query, outer)?;
        conditions.push(rows::compare(&self.operands, self.op, &values)?.is_null());
        mark(outer, table, conditions).map(Some)
    }
}

/// Returns whether an outer row has a matching row in a table.
fn mark(outer: &mut Outer<'_>, table: LogicalPlan, on: Vec<Expr>) -> Result<Expr> {
    outer.join(table, JoinType::LeftMark, on)?;
    let mark: Option<Column> = outer.plan.schema().columns().pop();
    mark.map(Expr::Column).ok_or_else(|| refusal("a subquery in this position"))
}

/// Returns an aggregate over all rows of a plan as a scalar subquery.
fn aggregated(rows: LogicalPlan, call: Expr) -> Result<Expr> {
    let plan = LogicalPlanBuilder::from(rows).aggregate(Vec::<Expr>::new(), [call])?.build()?;
    Ok(scalar_subquery(Arc::new(plan)))
}

/// Returns false if the expressions are never null. DataFusion's opinion of that is wrong for
/// values that come from subqueries.
fn may_be_null(exprs: &[Expr], input: &LogicalPlan) -> Result<bool> {
    if exprs.is_empty() {
        return Ok(false);
    }
    for expr in exprs {
        if expr.nullable(input.schema())? || has_subquery(expr)? {
            return Ok(true);
        }
    }
    let end = input.visit_all(|node| {
        let is_subquery = matches!(node, LogicalPlan::Subquery(_));
        Ok(if is_subquery { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
    })?;
    Ok(end == TreeNodeRecursion::Stop)
}
