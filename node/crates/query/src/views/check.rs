//! What a materialized view may not compute: anything that does not follow from the events alone.

use alluvium_views::fold::{Definition, WindowKind};
use datafusion::common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion::error::Result;
use datafusion::logical_expr::expr::{Exists, InSubquery, SetComparison, WindowFunction};
use datafusion::logical_expr::{
    Distinct, Expr, LogicalPlan, Volatility, WindowFrameUnits, WindowFunctionDefinition,
};

use crate::error::SqlError;
use crate::views::placeholder::{StandsFor, stands_for};

/// Refuses functions whose values change from one moment to the next, anywhere in a plan.
pub(crate) fn deterministic(plan: &LogicalPlan) -> Result<(), SqlError> {
    let mut volatile = None;
    plan.apply_with_subqueries(|node| {
        node.apply_expressions(|expr| {
            expr.apply(|expr| {
                volatile = volatile_name(expr);
                Ok(if volatile.is_some() {
                    TreeNodeRecursion::Stop
                } else {
                    TreeNodeRecursion::Continue
                })
            })
        })
    })?;
    match volatile {
        None => Ok(()),
        Some(name) => Err(SqlError::unsupported(format!(
            "{name}() gives another value each time, so a view that uses it could not be computed \
             again: {}",
            instead(&name)
        ))),
    }
}

/// Refuses the same functions in an expression that stands by itself.
pub(crate) fn deterministic_expression(expr: &Expr) -> Result<(), SqlError> {
    let mut volatile = None;
    expr.apply(|expr| {
        volatile = volatile_name(expr);
        Ok(if volatile.is_some() { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
    })?;
    match volatile {
        None => Ok(()),
        Some(name) => Err(SqlError::unsupported(format!(
            "{name}() gives another value each time, so a row that does not change could fulfil the \
             condition at one time and not at another"
        ))),
    }
}

fn volatile_name(expr: &Expr) -> Option<String> {
    match expr {
        Expr::ScalarFunction(function) => match function.func.signature().volatility {
            Volatility::Immutable => None,
            Volatility::Stable | Volatility::Volatile => Some(function.func.name().into()),
        },
        _ => None,
    }
}

fn instead(name: &str) -> &'static str {
    match name {
        "now" | "current_timestamp" | "current_date" | "current_time" | "today" => {
            "time enters a view through its events only. Compare with the clock where you read the \
             view (SELECT … FROM v WHERE … now()), or in a CREATE VIEW over it"
        }
        "random" | "uuid" => "let the producer write the value into the event",
        _ => "use it where you read the view, or in a CREATE VIEW over it",
    }
}

/// Refuses a LIMIT of rows in no order, in subqueries too. `one_group`: the view maintains one
/// group only.
pub(crate) fn ordered_limits(plan: &LogicalPlan, one_group: bool) -> Result<(), SqlError> {
    if takes_any_rows(plan, one_group)? {
        return Err(SqlError::unsupported(
            "a LIMIT without ORDER BY takes any rows, so which ones the view has is not \
             determined: add an ORDER BY with columns that tell all rows apart, or put the LIMIT \
             where you read the view",
        ));
    }
    Ok(())
}

/// Whether there is a LIMIT that takes any rows, where it matters which ones.
fn takes_any_rows(plan: &LogicalPlan, one_group: bool) -> Result<bool> {
    let mut takes_any = false;
    plan.apply(|node| {
        if let LogicalPlan::Limit(limit) = node {
            takes_any |= !is_ordered(&limit.input, one_group);
        }
        node.apply_expressions(|expr| {
            expr.apply(|expr| {
                let subquery: &LogicalPlan = match expr {
                    Expr::Exists(Exists { subquery, .. }) => counted(&subquery.subquery),
                    Expr::InSubquery(InSubquery { subquery, .. })
                    | Expr::SetComparison(SetComparison { subquery, .. })
                    | Expr::ScalarSubquery(subquery) => &subquery.subquery,
                    _ => return Ok(TreeNodeRecursion::Continue),
                };
                takes_any |= takes_any_rows(subquery, one_group)?;
                Ok(TreeNodeRecursion::Continue)
            })
        })
    })?;
    Ok(takes_any)
}

/// The part of a plan that decides how many rows it has, whichever of them a LIMIT above takes.
fn counted(mut plan: &LogicalPlan) -> &LogicalPlan {
    loop {
        plan = match plan {
            LogicalPlan::Projection(projection) => &projection.input,
            LogicalPlan::Sort(sort) => &sort.input,
            LogicalPlan::Limit(limit) => &limit.input,
            _ => return plan,
        };
    }
}

/// Whether rows come in an order that the query says, or there is one row at most.
fn is_ordered(mut plan: &LogicalPlan, one_group: bool) -> bool {
    loop {
        plan = match plan {
            LogicalPlan::Sort(_) => return true,
            LogicalPlan::Distinct(Distinct::On(on)) => return on.sort_expr.is_some(),
            LogicalPlan::Projection(projection) => &projection.input,
            LogicalPlan::Filter(filter) => &filter.input,
            LogicalPlan::SubqueryAlias(alias) => &alias.input,
            LogicalPlan::Limit(limit) => &limit.input,
            _ => return has_one_row(plan, one_group),
        };
    }
}

/// Refuses window functions that go by the order of rows where the query says none. `one_group`: as
/// of [`ordered_limits`].
pub(crate) fn ordered_windows(plan: &LogicalPlan, one_group: bool) -> Result<(), SqlError> {
    let mut unordered = None;
    plan.apply_with_subqueries(|node| {
        let LogicalPlan::Window(window) = node else {
            return Ok(TreeNodeRecursion::Continue);
        };
        if has_one_row(&window.input, one_group) {
            return Ok(TreeNodeRecursion::Continue);
        }
        node.apply_expressions(|expr| {
            expr.apply(|expr| {
                if let Expr::WindowFunction(function) = expr
                    && goes_by_any_order(function)
                {
                    unordered = Some(function.fun.name().to_owned());
                }
                Ok(TreeNodeRecursion::Continue)
            })
        })
    })?;
    match unordered {
        None => Ok(()),
        Some(name) => Err(SqlError::unsupported(format!(
            "{name}() OVER goes by the order of the rows, and without ORDER BY that is any, so \
             what the view has is not determined: add an ORDER BY with columns that tell all rows \
             apart, or put it where you read the view"
        ))),
    }
}

/// Whether the values of a window function follow from an order that nobody said.
fn goes_by_any_order(function: &WindowFunction) -> bool {
    let params = &function.params;
    // The planner puts a constant where an order is missing.
    if params.order_by.iter().any(|by| !matches!(by.expr, Expr::Literal(..))) {
        return false;
    }
    let name = function.fun.name();
    match &function.fun {
        // Without an order all rows are peers, and have the same rank.
        WindowFunctionDefinition::WindowUDF(_) => {
            !["rank", "dense_rank", "percent_rank", "cume_dist"].contains(&name)
        }
        WindowFunctionDefinition::AggregateUDF(_) => {
            let frame = &params.window_frame;
            let is_whole = frame.start_bound.is_unbounded() && frame.end_bound.is_unbounded();
            let counts_rows = frame.units == WindowFrameUnits::Rows && !is_whole;
            counts_rows || ["array_agg", "string_agg"].contains(&name)
        }
    }
}

fn has_one_row(mut plan: &LogicalPlan, one_group: bool) -> bool {
    loop {
        plan = match plan {
            LogicalPlan::Aggregate(aggregate) => return aggregate.group_expr.is_empty(),
            LogicalPlan::TableScan(scan) => {
                return one_group && matches!(stands_for(scan), Some((StandsFor::Groups, _)));
            }
            LogicalPlan::Projection(projection) => &projection.input,
            LogicalPlan::Filter(filter) => &filter.input,
            LogicalPlan::SubqueryAlias(alias) => &alias.input,
            LogicalPlan::Window(window) => &window.input,
            _ => return false,
        };
    }
}

/// Refuses to tell only of final windows where nobody could say when they are.
pub(crate) fn final_windows(definition: &Definition) -> Result<(), SqlError> {
    let kind = definition.window.map(|window| window.kind);
    if definition.options.emit_final_after.is_some()
        && matches!(kind, Some(WindowKind::Session { .. }))
    {
        return Err(SqlError::unsupported(
            "EMIT FINAL AFTER holds a window back until it is final, and when a session is final \
             is not seen from its row: leave it out, or group by tumble or hop",
        ));
    }
    Ok(())
}

/// Refuses, in the maintained part, expressions that read more than the event they are about.
pub(crate) fn about_one_event<'a>(
    exprs: impl IntoIterator<Item = &'a Expr>,
) -> Result<(), SqlError> {
    for expr in exprs {
        let subquery = expr.exists(|expr| {
            Ok(matches!(
                expr,
                Expr::ScalarSubquery(_)
                    | Expr::Exists(_)
                    | Expr::InSubquery(_)
                    | Expr::SetComparison(_)
                    | Expr::OuterReferenceColumn(..)
            ))
        })?;
        if subquery {
            return Err(SqlError::unsupported(
                "a subquery below the aggregate would have to be asked for each event as it comes: \
                 aggregate the events in a materialized view and ask the subquery where you read \
                 it",
            ));
        }
    }
    Ok(())
}
