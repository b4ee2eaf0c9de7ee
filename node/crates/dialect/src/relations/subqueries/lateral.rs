//! Joins whose right side refers to their left side.

use std::sync::Arc;

use alluvium_sql::tree::Tree;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{NullEquality, NullHandling, Result, ScalarValue};
use datafusion::logical_expr::{Expr, Join, JoinType, LogicalPlan, Operator, binary_expr};

use super::bind::bind;
use super::domain::{self, Domain};
use super::plans::{self, Names, refusal};

/// Returns a plan without references that has at least the columns of the join.
pub(super) fn join(join: Join, names: &Names) -> Result<LogicalPlan> {
    let is_set_operation = join.null_equality == NullEquality::NullEqualsNull;

    let op = if is_set_operation { Operator::IsNotDistinctFrom } else { Operator::Eq };
    let keys = join.on.into_iter().map(|(left, right)| binary_expr(left, op, right));
    let mut on: Vec<Expr> = keys.chain(join.filter).collect();
    on.retain(|term| !matches!(term, Expr::Literal(ScalarValue::Boolean(Some(true)), _)));
    domain::outer_columns(&join.right, &join.left)?;
    match (join.join_type, Expansion::of(&join.right)) {
        (JoinType::Inner, Some(_)) => plans::filter(expand(&join.left, &join.right, names)?, on),
        (JoinType::Left, Some(Expansion::OneRow)) if on.is_empty() => {
            expand(&join.left, &join.right, names)
        }
        (JoinType::Left, Some(Expansion::Elements)) if on.is_empty() => {
            expand(&join.left, &keeping_empty_lists(&join.right)?, names)
        }
        (
            kind @ (JoinType::Inner | JoinType::Left | JoinType::LeftSemi | JoinType::LeftAnti),
            _,
        ) => {
            let domain = Domain::of(&join.right, &join.left, names)?;
            let right = bind(&join.right, &domain)?;
            on.extend(right.conditions(&domain.columns));
            plans::join(LogicalPlan::clone(&join.left), right.plan, kind, on)
        }
        _ => Err(refusal("a lateral table in a RIGHT or FULL JOIN")),
    }
}

/// A lateral table that reads no other table, and so needs no join.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Expansion {
    /// It computes one row.
    OneRow,
    /// It has the elements of lists, as they are.
    Elements,
    Other,
}

impl Expansion {
    fn of(mut table: &LogicalPlan) -> Option<Expansion> {
        let mut kind = Expansion::OneRow;
        let mut is_computed = false;
        while !domain::is_one_empty_row(table) {
            table = match table {
                LogicalPlan::Subquery(query) => &query.subquery,
                LogicalPlan::SubqueryAlias(alias) => &alias.input,
                LogicalPlan::Projection(projection) => {
                    let is_column =
                        |it: &Expr| it.clone().unalias_nested().data.try_as_col().is_some();
                    is_computed |= !projection.expr.iter().all(is_column);
                    &projection.input
                }
                LogicalPlan::Unnest(unnest) => {
                    let is_plain = kind == Expansion::OneRow
                        && !is_computed
                        && unnest.exec_columns.len() == unnest.input.schema().fields().len()
                        && unnest.list_type_columns.iter().all(|(_, list)| list.depth == 1);
                    kind = if is_plain { Expansion::Elements } else { Expansion::Other };
                    &unnest.input
                }
                LogicalPlan::Filter(filter) => {
                    kind = Expansion::Other;
                    &filter.input
                }
                _ => return None,
            };
        }
        Some(kind)
    }
}

/// Computes a lateral table from each left row, and carries that row's columns along.
fn expand(left: &LogicalPlan, right: &LogicalPlan, names: &Names) -> Result<LogicalPlan> {
    let domain = Domain::whole(left, names);
    let bound = bind(right, &domain)?;
    let carried = plans::exprs(&bound.keys).into_iter().zip(domain.columns.clone());
    let carried = carried.map(|(key, column)| plans::named(key, column));
    plans::project(bound.plan, carried.chain(plans::outputs(right)))
}

/// Makes an empty or null list yield one row of nulls.
fn keeping_empty_lists(table: &Arc<LogicalPlan>) -> Result<LogicalPlan> {
    let rewritten = LogicalPlan::clone(table).transform_up(|mut node| {
        if let LogicalPlan::Unnest(unnest) = &mut node {
            unnest.options.null_handling = NullHandling::PreserveAndExpandEmpty;
        }
        Ok(Transformed::yes(node))
    })?;
    Ok(rewritten.data)
}
