//! Makes functions such as `nextval` run for the rows for which PostgreSQL runs them.
//!
//! DataFusion drops a column that nothing reads, computes a select list before it sorts and limits
//! the rows, and computes it column by column.

use std::sync::Arc;

use alluvium_sql::parser::pg_calls::{has_side_effect, is_lock_function};
use alluvium_sql::tree::{PlanTree, Tree};
use arrow::datatypes::DataType;
use datafusion::common::Result;
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNodeRecursion};
use datafusion::logical_expr::utils::conjunction;
use datafusion::logical_expr::{
    Expr, Filter, Limit, LogicalPlan, Projection, Sort, cast, ident, lit,
};

use crate::sequences::functions::NEXTVAL;

/// Rewrites the select lists that call such functions.
pub(super) fn rewrite(plan: LogicalPlan) -> Result<LogicalPlan> {
    if !is_in(&plan)? {
        return Ok(plan);
    }
    let plan = plan.rewrite_all_down(|node| {
        Ok(match after_sort(&node, None)? {
            Some(moved) => Transformed::new(moved, true, TreeNodeRecursion::Jump),
            None => Transformed::no(node),
        })
    });
    plan?
        .data
        .rewrite_all_up(|node| match node {
            LogicalPlan::Projection(list) => bind_current_values(list),
            LogicalPlan::SubqueryAlias(_) => node.map_children(keep_calls),
            other => Ok(Transformed::no(other)),
        })
        .data()
}

/// Returns true if a select list calls such a function.
pub(super) fn is_in(plan: &LogicalPlan) -> Result<bool> {
    let mut has_calls = false;
    plan.visit_all(|node| {
        has_calls |=
            matches!(node, LogicalPlan::Projection(list) if list.expr.iter().any(has_effect));
        Ok(TreeNodeRecursion::Continue)
    })?;
    Ok(has_calls)
}

fn has_effect(expr: &Expr) -> bool {
    calls(expr, has_side_effect)
}

fn reads_draw(function: &str) -> bool {
    ["currval", "lastval"].contains(&function)
}

fn calls(expr: &Expr, is_wanted: fn(&str) -> bool) -> bool {
    let is_call =
        |part: &Expr| Ok(matches!(part, Expr::ScalarFunction(call) if is_wanted(call.name())));
    expr.exists(is_call).unwrap_or(false)
}

fn project(items: Vec<Expr>, input: impl Into<Arc<LogicalPlan>>) -> Result<LogicalPlan> {
    Projection::try_new(items, input.into()).map(LogicalPlan::Projection)
}

/// Returns a sorted query, under `limit`, with the calls of its select list computed last.
fn after_sort(node: &LogicalPlan, limit: Option<&Limit>) -> Result<Option<LogicalPlan>> {
    match (node, limit) {
        (LogicalPlan::Limit(limit), None) => after_sort(&limit.input, Some(limit)),
        // This projection drops the sort keys that are not selected.
        (LogicalPlan::Projection(shown), Some(_)) => after_sort(&shown.input, limit)?
            .map(|rows| project(shown.expr.clone(), rows))
            .transpose(),
        (LogicalPlan::Sort(sort), _) => split_list(sort, limit),
        _ => Ok(None),
    }
}

fn split_list(sort: &Sort, limit: Option<&Limit>) -> Result<Option<LogicalPlan>> {
    let LogicalPlan::Projection(list) = sort.input.as_ref() else { return Ok(None) };
    if !list.expr.iter().any(has_effect) {
        return Ok(None);
    }

    // The sort carries the columns that the calls read.
    let mut early = Vec::new();
    let mut late = Vec::new();
    for (item, column) in list.expr.iter().zip(list.schema.columns()) {
        if !has_effect(item) && !calls(item, reads_draw) {
            early.push(item.clone());
            late.push(Expr::Column(column));
            continue;
        }
        if sort.expr.iter().any(|key| key.expr.column_refs().contains(&column)) {
            return Ok(None);
        }
        let call = item.clone().unalias().transform_up(|part| {
            let Expr::Column(_) = part else { return Ok(Transformed::no(part)) };
            let name = format!("argument#{}", early.len());
            early.push(part.alias(&name));
            Ok(Transformed::yes(ident(name)))
        });
        late.push(call?.data.alias_qualified(column.relation, column.name));
    }

    let sorted = |rows: LogicalPlan| LogicalPlan::Sort(Sort { input: rows.into(), ..sort.clone() });
    let mut rows = sorted(project(early, Arc::clone(&list.input))?);
    if let Some(limit) = limit {
        rows = LogicalPlan::Limit(Limit { input: rows.into(), ..limit.clone() });
    }
    let rows = project(late, rows)?;

    // The operator for asynchronous functions does not promise to keep the order.
    let takes_locks = list.expr.iter().any(|item| calls(item, is_lock_function));
    Ok(Some(if takes_locks { sorted(rows) } else { rows }))
}

/// Adds a condition to a subquery that is always true, and reads the results of its calls.
fn keep_calls(query: LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    let mut reads = Vec::new();
    query.apply(|node| {
        if let LogicalPlan::Projection(list) = node {
            for (item, column) in list.expr.iter().zip(list.schema.columns()) {
                if has_effect(item) && query.schema().has_column(&column) {
                    reads.push(cast(Expr::Column(column).is_null(), DataType::Int32).lt(lit(2)));
                }
            }
        }
        let is_own = matches!(
            node,
            LogicalPlan::Projection(_) | LogicalPlan::Sort(_) | LogicalPlan::Limit(_)
        );
        Ok(if is_own { TreeNodeRecursion::Continue } else { TreeNodeRecursion::Stop })
    })?;
    let Some(condition) = conjunction(reads) else { return Ok(Transformed::no(query)) };
    Ok(Transformed::yes(LogicalPlan::Filter(Filter::try_new(condition, query.into())?)))
}

/// Makes `currval` and `lastval` return what an earlier `nextval` has drawn for the same row.
fn bind_current_values(list: Projection) -> Result<Transformed<LogicalPlan>> {
    if !list.expr.iter().any(|item| calls(item, reads_draw)) {
        return Ok(Transformed::no(LogicalPlan::Projection(list)));
    }
    let mut below = Vec::from_iter(list.input.schema().iter().map(Expr::from));
    // The arguments and the column of each draw so far.
    let mut draws: Vec<(Vec<Expr>, Expr)> = Vec::new();
    let mut items = Vec::new();
    for (item, column) in list.expr.iter().zip(list.schema.columns()) {
        let is_conditional = item.exists(|part| Ok(part.short_circuits()))?;
        let mut keeps_order = true;
        let bound = item.clone().unalias().transform_up(|part| {
            let Expr::ScalarFunction(call) = &part else { return Ok(Transformed::no(part)) };
            if call.name() == NEXTVAL && !is_conditional {
                let name = format!("draw#{}", draws.len());
                draws.push((call.args.clone(), ident(&name)));
                below.push(part.alias(&name));
                return Ok(Transformed::yes(ident(name)));
            }
            let draw = draws.iter().rfind(|(args, _)| call.args.is_empty() || *args == call.args);
            if let Some((_, value)) = draw.filter(|_| reads_draw(call.name())) {
                return Ok(Transformed::yes(value.clone()));
            }
            // The draws would overtake this call.
            keeps_order &= !reads_draw(call.name()) && !has_side_effect(call.name());
            Ok(Transformed::no(part))
        })?;
        if !keeps_order {
            return Ok(Transformed::no(LogicalPlan::Projection(list)));
        }
        items.push(bound.data.alias_qualified(column.relation, column.name));
    }
    project(items, project(below, list.input)?).map(Transformed::yes)
}
