//! `ASOF JOIN`: each left row gets the right row with the nearest time that its condition allows.
//!
//! DataFusion plans no such join. The syntax rule turns it into a left join whose condition has a
//! marker. The plan rule gives each right row the time of the next one with its key, and keeps the
//! pair only if that next row would not match too.

use std::sync::Arc;

use alluvium_sql::error::SqlError;
use alluvium_sql::parser::markers::{AS_OF_INNER, AS_OF_LEFT};
use alluvium_sql::tree::PlanTree;
use arrow::datatypes::DataType;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, DataFusionError, Result};
use datafusion::execution::{FunctionRegistry, SessionState};
use datafusion::logical_expr::utils::split_conjunction;
use datafusion::logical_expr::{
    BinaryExpr, Expr, ExprFunctionExt, Join, JoinType, LogicalPlan, LogicalPlanBuilder, Operator,
    ScalarUDF, Volatility, binary_expr, col, create_udf,
};
use datafusion::sql::sqlparser::ast::{
    self, BinaryOperator, JoinConstraint, JoinOperator, Select, Statement, TableFactor,
    TableWithJoins, VisitorMut,
};

use super::syntax::{Flow, balanced, binary, call, flow, quoted, take, walk};

const MARKER: &str = "match_condition";

/// The column that has the time of the next right row.
pub const NEXT: &str = "_next_time";

/// Returns the function that marks the condition on the times.
pub(super) fn marker() -> Arc<ScalarUDF> {
    let (types, fails) = (vec![DataType::Boolean], Arc::new(|_: &[_]| Err(usage())));
    Arc::new(create_udf(MARKER, types, DataType::Boolean, Volatility::Immutable, fails))
}

fn usage() -> DataFusionError {
    SqlError::invalid(
        "write a ASOF JOIN b MATCH_CONDITION (a.time >= b.time) ON a.key = b.key, with one of >=, \
         >, <= and < between the two tables, and only equalities between them in ON",
    )
    .into()
}

/// Turns each `ASOF JOIN` into a marked left join.
pub(super) fn mark(statement: &mut Statement) -> Result<()> {
    walk(statement, &mut Marks)
}

struct Marks;

impl VisitorMut for Marks {
    type Break = DataFusionError;

    fn pre_visit_select(&mut self, select: &mut Select) -> Flow {
        flow(select.from.iter_mut().try_for_each(mark_joins))
    }

    fn pre_visit_table_factor(&mut self, factor: &mut TableFactor) -> Flow {
        match factor {
            TableFactor::NestedJoin { table_with_joins, .. } => flow(mark_joins(table_with_joins)),
            _ => Flow::Continue(()),
        }
    }
}

fn mark_joins(table: &mut TableWithJoins) -> Result<()> {
    for join in &mut table.joins {
        let JoinOperator::AsOf { match_condition, constraint } = &mut join.join_operator else {
            continue;
        };
        let is_marked = |name: &str| *match_condition == ast::Expr::Identifier(quoted(name));
        let is_inner = is_marked(AS_OF_INNER);
        if is_inner || is_marked(AS_OF_LEFT) {
            *match_condition = take_inequality(constraint).ok_or_else(usage)?;
        }
        let marked = call(MARKER, vec![take(match_condition)]);
        let condition = match constraint {
            JoinConstraint::None => marked,
            JoinConstraint::On(keys) => {
                binary(marked, BinaryOperator::And, ast::Expr::Nested(Box::new(take(keys))))
            }
            JoinConstraint::Using(_) | JoinConstraint::Natural => return Err(usage()),
        };
        let operator = if is_inner { JoinOperator::Inner } else { JoinOperator::Left };
        join.join_operator = operator(JoinConstraint::On(condition));
    }
    Ok(())
}

/// Removes the comparison of the times from the terms of `ON`.
fn take_inequality(constraint: &mut JoinConstraint) -> Option<ast::Expr> {
    let JoinConstraint::On(condition) = constraint else { return None };
    let mut terms = vec![take(condition)];
    let mut keys = Vec::new();
    let mut times = None;
    while let Some(term) = terms.pop() {
        match term {
            ast::Expr::Nested(inner) => terms.push(*inner),
            ast::Expr::BinaryOp { left, op: BinaryOperator::And, right } => {
                terms.extend([*right, *left])
            }
            key @ ast::Expr::BinaryOp { op: BinaryOperator::Eq, .. } => keys.push(key),
            other => keys.extend(times.replace(other)),
        }
    }
    let keys = balanced(keys, |left, right| binary(left, BinaryOperator::And, right));
    *constraint = keys.map_or(JoinConstraint::None, JoinConstraint::On);
    times
}

/// Replaces the marked joins of a plan.
pub(super) fn rewrite(plan: LogicalPlan, state: &SessionState) -> Result<LogicalPlan> {
    let rewritten = plan.rewrite_all_up(|node| {
        if let LogicalPlan::Join(join @ Join { filter: Some(filter), .. }) = &node
            && matches!(join.join_type, JoinType::Left | JoinType::Inner)
            && let [Expr::ScalarFunction(marked), keys @ ..] = split_conjunction(filter).as_slice()
            && marked.name() == MARKER
        {
            return nearest(join, &marked.args[0], keys, state).map(Transformed::yes);
        }
        Ok(Transformed::no(node))
    });
    Ok(rewritten?.data)
}

fn nearest(join: &Join, times: &Expr, keys: &[&Expr], state: &SessionState) -> Result<LogicalPlan> {
    let (left_time, operator, right_time) = sides(join, times)?;
    let is_ascending = match operator {
        Operator::Gt | Operator::GtEq => true,
        Operator::Lt | Operator::LtEq => false,
        _ => return Err(usage()),
    };
    let right_keys = keys.iter().map(|key| match sides(join, key)? {
        (_, Operator::Eq, key) => Ok(key),
        _ => Err(usage()),
    });
    // The other columns decide among rows with equal times, so that every run picks the same.
    let schema = join.right.schema();
    let others = schema.iter().filter(|(_, field)| !field.data_type().is_nested()).map(Expr::from);
    let others = others.filter(|it| *it != right_time).map(|it| it.sort(true, true));
    let order = std::iter::once(right_time.clone().sort(is_ascending, false)).chain(others);
    let next = state.udwf("lead")?.call(vec![right_time.clone()]);
    let next = next.partition_by(right_keys.collect::<Result<_>>()?).order_by(order.collect());
    let right = LogicalPlanBuilder::from(Arc::clone(&join.right));
    let right = right.window([next.build()?.alias(NEXT)])?.build()?;

    let is_nearest = binary_expr(left_time, operator, col(NEXT)).is_not_true();
    let conditions = keys.iter().copied().cloned().chain([times.clone(), is_nearest]);
    LogicalPlanBuilder::from(Arc::clone(&join.left))
        .join_on(right, join.join_type, conditions)?
        .project(join.schema.columns().into_iter().map(Expr::Column))?
        .build()
}

/// Splits a comparison into the operand from the join's left input, the operator, and the other.
fn sides(join: &Join, comparison: &Expr) -> Result<(Expr, Operator, Expr)> {
    let Expr::BinaryExpr(BinaryExpr { left, op, right }) = comparison else { return Err(usage()) };
    let reads = |expr: &Expr, input: &DFSchema| {
        let columns = expr.column_refs();
        !columns.is_empty() && columns.iter().all(|column| input.has_column(column))
    };
    let (first, second) = (join.left.schema(), join.right.schema());
    if reads(left, first) && reads(right, second) {
        Ok((Expr::clone(left), *op, Expr::clone(right)))
    } else if reads(right, first) && reads(left, second) {
        Ok((Expr::clone(right), op.swap().ok_or_else(usage)?, Expr::clone(left)))
    } else {
        Err(usage())
    }
}
