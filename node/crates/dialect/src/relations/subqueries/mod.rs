//! Turns subqueries and lateral tables into joins.
//!
//! DataFusion's own rules are sound for few shapes: they lose the nulls of `IN`, drop `OFFSET`,
//! forget that an aggregate of no rows is a row, and confuse the two sides of a self-reference.
//! This module leaves them only scalar subqueries that are not correlated, which run once.
//!
//! The plan is rewritten from the top. Whatever a subquery of the current node does not define is
//! therefore a column of that node's input, which is called the outer rows.

mod bind;
mod domain;
mod lateral;
mod matches;
mod plans;
mod predicates;
mod references;
mod scalar;

use std::sync::Arc;

use alluvium_sql::limits::{self, clock};
use alluvium_sql::tree::{PlanTree, Tree};
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::common::{Column, Result};
use datafusion::execution::SessionState;
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::utils::{conjunction, split_conjunction_owned};
use datafusion::logical_expr::{Expr, Filter, Join, JoinType, LogicalPlan, Sort};

use self::plans::{Names, Outer, refusal};

pub use self::scalar::only_row;

/// Replaces the subqueries of a plan with joins.
pub(super) fn rewrite(plan: LogicalPlan, state: &SessionState) -> Result<LogicalPlan> {
    let names = Names::default();
    let rewritten = plan.rewrite_all_down(|node| {
        if node.contains_outer_reference() {
            return Err(refusal("a reference to an outer query in this position"));
        }
        if !is_lateral(&node)? && !has_joined_subquery(&node)? {
            return Ok(Transformed::no(node));
        }
        clock::timed(state.config_options(), || {
            names.check_count()?;
            let node = rewrite_node(node, &names)?;
            limits::check_plan(&node)?;
            Ok(Transformed::yes(node))
        })
    })?;
    if rewritten.transformed {
        limits::check_plan(&rewritten.data)?;
    }
    Ok(rewritten.data)
}

fn is_lateral(node: &LogicalPlan) -> Result<bool> {
    let LogicalPlan::Join(join) = node else { return Ok(false) };
    references::is_correlated(&join.right)
}

fn has_joined_subquery(node: &LogicalPlan) -> Result<bool> {
    let mut is_found = false;
    node.visit_expressions(|expr| {
        is_found = is_found || needs_join(expr)?;
        Ok(TreeNodeRecursion::Continue)
    })?;
    Ok(is_found)
}

fn needs_join(expr: &Expr) -> Result<bool> {
    expr.exists(|part| match part {
        Expr::ScalarSubquery(query) => references::is_correlated(&query.subquery),
        other => Ok(references::subquery(other).is_some()),
    })
}

fn rewrite_node(node: LogicalPlan, names: &Names) -> Result<LogicalPlan> {
    let columns = node.schema().columns();
    let rewritten = match node {
        LogicalPlan::Join(join) if references::is_correlated(&join.right)? => {
            lateral::join(join, names)?
        }
        LogicalPlan::Join(join) => in_join(join, names)?,
        LogicalPlan::Filter(filter) => in_filter(filter, names)?,
        LogicalPlan::Sort(sort) => in_expressions(with_sorted_columns(sort)?, names)?,
        LogicalPlan::Window(_) => in_expressions(node, names)?,
        LogicalPlan::Projection(_) | LogicalPlan::Aggregate(_) | LogicalPlan::Distinct(_) => {
            return in_expressions(node, names);
        }
        _ => return Err(refusal("a subquery in VALUES, LIMIT or OFFSET")),
    };
    plans::select(rewritten, columns)
}

/// Applies the plain conditions first, then those that are semi or anti joins, then the rest.
fn in_filter(filter: Filter, names: &Names) -> Result<LogicalPlan> {
    let (plain, joined) = split(filter.predicate)?;
    let input = plans::filter(Arc::unwrap_or_clone(filter.input), plain)?;
    let mut outer = Outer::new(input, names);
    let mut rest = Vec::new();
    for condition in joined {
        let condition = match predicates::Predicate::of(&condition)? {
            Some(predicate) => {
                let predicate = predicate.map_operands(|operand| replace(operand, &mut outer))?;
                predicate.restrict(&mut outer)?
            }
            None => Some(condition),
        };
        rest.extend(condition);
    }
    let rest = rest.into_iter().map(|condition| replace(condition, &mut outer));
    let rest = rest.collect::<Result<Vec<_>>>()?;
    plans::filter(outer.plan, rest)
}

/// Splits a condition into the terms that need no join and those that do.
fn split(condition: Expr) -> Result<(Vec<Expr>, Vec<Expr>)> {
    let (mut plain, mut joined) = (Vec::new(), Vec::new());
    for term in split_conjunction_owned(condition) {
        if needs_join(&term)? { joined.push(term) } else { plain.push(term) }
    }
    Ok((plain, joined))
}

/// Rewrites the subqueries of an `ON` clause. In an outer join, each joins the side that it uses.
fn in_join(mut join: Join, names: &Names) -> Result<LogicalPlan> {
    let Some(condition) = join.filter.take() else { return Ok(LogicalPlan::Join(join)) };
    if join.join_type == JoinType::Inner {
        let (plain, joined) = split(condition)?;
        join.filter = conjunction(plain);
        return plans::filter(LogicalPlan::Join(join), joined);
    }
    let mut left = Outer::new(LogicalPlan::clone(&join.left), names);
    let mut right = Outer::new(LogicalPlan::clone(&join.right), names);
    let condition = condition.transform_up(|part| {
        let Some(query) = references::subquery(&part) else { return Ok(Transformed::no(part)) };
        let mut used = references::free(&query.subquery)?;
        used.extend(part.column_refs().into_iter().cloned());
        let side = [&mut right, &mut left]
            .into_iter()
            .find(|side| used.iter().all(|column| references::has(side.plan.schema(), column)))
            .ok_or_else(|| refusal("a subquery in ON that uses both sides of an outer join"))?;
        replace(part, side).map(Transformed::yes)
    })?;
    join.filter = Some(condition.data);
    (join.left, join.right) = (Arc::new(left.plan), Arc::new(right.plan));
    LogicalPlan::Join(join).recompute_schema()
}

/// Adds the columns that only the subqueries of `ORDER BY` use to the select list below it.
fn with_sorted_columns(mut sort: Sort) -> Result<LogicalPlan> {
    if let LogicalPlan::Projection(projection) = sort.input.as_ref() {
        let mut missing: Vec<Column> = Vec::new();
        for key in &sort.expr {
            references::add_free(&key.expr, &[&projection.schema], &mut missing)?;
        }
        missing.retain(|column| references::has(projection.input.schema(), column));
        let exprs = projection.expr.iter().cloned().chain(missing.into_iter().map(Expr::Column));
        sort.input = Arc::new(plans::project(LogicalPlan::clone(&projection.input), exprs)?);
    }
    Ok(LogicalPlan::Sort(sort))
}

/// Joins the subqueries in the expressions of a node to its only input.
fn in_expressions(node: LogicalPlan, names: &Names) -> Result<LogicalPlan> {
    let [input] = node.inputs()[..] else { return Err(refusal("a subquery in this position")) };
    let mut outer = Outer::new(input.clone(), names);
    let preserver = NamePreserver::new(&node);
    let node = node.rewrite_expressions(|expr| {
        if !needs_join(&expr)? {
            return Ok(Transformed::no(expr));
        }
        if matches!(expr, Expr::GroupingSet(_)) {
            return Err(refusal("a subquery in ROLLUP, CUBE or GROUPING SETS"));
        }
        let name = preserver.save(&expr);
        Ok(Transformed::yes(name.restore(replace(expr, &mut outer)?)))
    })?;
    plans::with_input(node.data, outer.plan)
}

/// Joins the subqueries of an expression to the outer rows, and refers to the joined columns.
fn replace(expr: Expr, outer: &mut Outer<'_>) -> Result<Expr> {
    let replaced = expr.transform_up(|part| {
        if references::subquery(&part).is_none() || !needs_join(&part)? {
            return Ok(Transformed::no(part));
        }
        if let Some((_, value)) = outer.joined.iter().find(|(known, _)| *known == part) {
            return Ok(Transformed::yes(value.clone()));
        }
        let value = match (&part, predicates::Predicate::of(&part)?) {
            (_, Some(predicate)) => predicate.value(outer)?,
            (Expr::ScalarSubquery(query), None) => scalar::value(&query.subquery, outer)?,
            (_, None) => return Err(refusal("this kind of subquery")),
        };
        outer.joined.push((part, value.clone()));
        Ok(Transformed::yes(value))
    })?;
    Ok(replaced.data)
}
