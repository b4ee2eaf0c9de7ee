//! Validation that a materialized view is a deterministic function of its events.

use alluvium_core::view::{Dialect, OnError, ViewDefinition};
use alluvium_dialect::original::scalar_subquery::has_subquery;
use alluvium_sql::error::SqlError;
use alluvium_sql::tree::{PlanTree, Tree};
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::error::Result;
use datafusion::logical_expr::expr::{Exists, InSubquery, SetComparison, WindowFunction};
use datafusion::logical_expr::{
    Distinct, Expr, LogicalPlan, Volatility, WindowFrameUnits, WindowFunctionDefinition,
};

use crate::views::dataflow::clock;
use crate::views::placeholder::{PlaceholderKind, stands_for};

/// Rejects non-immutable functions anywhere in a plan. PostgreSQL's dialect may read the time,
/// which a dataflow maintains.
pub(crate) fn deterministic(plan: &LogicalPlan, dialect: &Dialect) -> Result<(), SqlError> {
    let is_maintained = |expr: &Expr| *dialect != Dialect::Original && clock::is_query_clock(expr);
    let mut volatile = None;
    plan.visit_all(|node| {
        node.visit_expressions(|expr| {
            expr.apply(|expr| {
                volatile = volatile_name(expr).filter(|_| !is_maintained(expr));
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
            "{name}() is not deterministic, so a view that uses it could not be recomputed: {}",
            instead(&name)
        ))),
    }
}

/// Rejects non-immutable functions in a standalone expression.
pub(crate) fn deterministic_expression(expr: &Expr) -> Result<(), SqlError> {
    let mut volatile = None;
    expr.apply(|expr| {
        volatile = volatile_name(expr);
        Ok(if volatile.is_some() { TreeNodeRecursion::Stop } else { TreeNodeRecursion::Continue })
    })?;
    match volatile {
        None => Ok(()),
        Some(name) => Err(SqlError::unsupported(format!(
            "{name}() is not deterministic, so an unchanged row could match the condition at one \
             time and not at another"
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
            "a view can use only the times in its events. Compare with the current time when you \
             read the view (SELECT … FROM v WHERE … now()), or in a CREATE VIEW over it"
        }
        "random" | "uuid" | "gen_random_uuid" => "let the producer write the value into the event",
        _ => "use it when you read the view, or in a CREATE VIEW over it",
    }
}

/// Rejects a LIMIT over unordered rows, including in subqueries. `one_group` is true if the view
/// maintains a single group.
pub(crate) fn ordered_limits(plan: &LogicalPlan, one_group: bool) -> Result<(), SqlError> {
    if limits_arbitrary_rows(plan, one_group)? {
        return Err(SqlError::unsupported(
            "a LIMIT without ORDER BY selects arbitrary rows, so the view would not be \
             deterministic: add an ORDER BY with columns that uniquely order the rows, or apply \
             the LIMIT when you read the view",
        ));
    }
    Ok(())
}

/// Returns true if a LIMIT selects arbitrary rows and the choice affects the result.
fn limits_arbitrary_rows(plan: &LogicalPlan, one_group: bool) -> Result<bool> {
    let mut takes_any = false;
    plan.apply(|node| {
        if let LogicalPlan::Limit(limit) = node {
            // Rows without columns are all alike.
            takes_any |=
                !limit.input.schema().fields().is_empty() && !is_ordered(&limit.input, one_group);
        }
        node.visit_expressions(|expr| {
            expr.apply(|expr| {
                let subquery: &LogicalPlan = match expr {
                    Expr::Exists(Exists { subquery, .. }) => counted(&subquery.subquery),
                    Expr::InSubquery(InSubquery { subquery, .. })
                    | Expr::SetComparison(SetComparison { subquery, .. })
                    | Expr::ScalarSubquery(subquery) => &subquery.subquery,
                    _ => return Ok(TreeNodeRecursion::Continue),
                };
                takes_any |= limits_arbitrary_rows(subquery, one_group)?;
                Ok(TreeNodeRecursion::Continue)
            })
        })
    })?;
    Ok(takes_any)
}

/// Skips the top operators of an `EXISTS` subquery, for which only the row count matters.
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

/// Returns true if the query specifies the row order, or if there is at most one row.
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

/// Rejects order-dependent window functions without an ORDER BY. `one_group` is as in
/// [`ordered_limits`].
pub(crate) fn ordered_windows(plan: &LogicalPlan, one_group: bool) -> Result<(), SqlError> {
    let mut unordered = None;
    plan.visit_all(|node| {
        let LogicalPlan::Window(window) = node else {
            return Ok(TreeNodeRecursion::Continue);
        };
        if has_one_row(&window.input, one_group) {
            return Ok(TreeNodeRecursion::Continue);
        }
        node.visit_expressions(|expr| {
            // The `LIMIT` of a correlated subquery takes the first rows by all their columns.
            if matches!(expr, Expr::Alias(alias) if alias.name.starts_with("row#")) {
                return Ok(TreeNodeRecursion::Continue);
            }
            expr.apply(|expr| {
                if let Expr::WindowFunction(function) = expr
                    && depends_on_unspecified_order(function)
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
            "{name}() OVER depends on the order of rows, so without ORDER BY the view would not be \
             deterministic: add an ORDER BY with columns that uniquely order the rows, or apply \
             the function when you read the view"
        ))),
    }
}

/// Returns true if a window function depends on a row order that the query does not specify.
fn depends_on_unspecified_order(function: &WindowFunction) -> bool {
    let params = &function.params;
    // The planner substitutes a constant for a missing ORDER BY.
    if params.order_by.iter().any(|by| !matches!(by.expr, Expr::Literal(..))) {
        return false;
    }
    let name = function.fun.name();
    match &function.fun {
        // Without an order, all rows are peers and have the same rank.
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
                return one_group && matches!(stands_for(scan), Some((PlaceholderKind::Groups, _)));
            }
            LogicalPlan::Projection(projection) => &projection.input,
            LogicalPlan::Filter(filter) => &filter.input,
            LogicalPlan::SubqueryAlias(alias) => &alias.input,
            LogicalPlan::Window(window) => &window.input,
            _ => return false,
        };
    }
}

/// Rejects subqueries, so that each expression depends on a single row.
pub(crate) fn no_subqueries<'a>(exprs: impl IntoIterator<Item = &'a Expr>) -> Result<(), SqlError> {
    for expr in exprs {
        if has_subquery(expr) || expr.contains_outer() {
            return Err(SqlError::unsupported(
                "a subquery below the aggregate would have to run for each incoming event: \
                 aggregate the events in a materialized view and run the subquery when you read it",
            ));
        }
    }
    Ok(())
}

/// Rejects a result with two columns of one name.
pub(crate) fn unique_columns(plan: &LogicalPlan) -> Result<(), SqlError> {
    let mut seen = std::collections::BTreeSet::new();
    for field in plan.schema().fields() {
        if !seen.insert(field.name()) {
            return Err(SqlError::invalid(format!(
                "column \"{}\" appears twice in the result; rename one with AS",
                field.name()
            )));
        }
    }
    Ok(())
}

/// Rejects the options of a fold for a view that is computed at read time.
pub(crate) fn without_options(definition: &ViewDefinition) -> Result<(), SqlError> {
    let options = &definition.options;
    if options.retention.is_some() {
        return Err(SqlError::invalid(
            "this view has no state of its own: set retention on the views that it reads",
        ));
    }
    if options.idle_after.is_some() {
        return Err(SqlError::invalid(
            "this view has no state of its own: set idle_after on the views that it reads",
        ));
    }
    Ok(())
}

/// Rejects the options that a dataflow cannot have, or not together.
pub(crate) fn dataflow_options(definition: &ViewDefinition) -> Result<(), SqlError> {
    let options = &definition.options;
    if options.on_error != OnError::Quarantine {
        return Err(SqlError::invalid(
            "this query needs a dataflow, which does not take on_error: remove the option, or \
             reduce the query to one aggregate over one stream",
        ));
    }
    let has_horizon = options.horizon_delay().is_some();
    if !has_horizon && (!options.lateness.is_zero() || options.idle_after.is_some()) {
        return Err(SqlError::invalid(
            "lateness and idle_after have no effect on a dataflow in which nothing becomes final: \
             add final_after, retention or EMIT FINAL",
        ));
    }
    if options.emit_final_after.is_some_and(|after| Some(after) != options.horizon_delay()) {
        return Err(SqlError::invalid(
            "a dataflow sends a row as final when it can no longer change, so EMIT FINAL AFTER \
             must equal final_after: write just EMIT FINAL",
        ));
    }
    if definition.dialect == Dialect::Original {
        return Err(SqlError::unsupported("a dataflow needs PostgreSQL's dialect"));
    }
    Ok(())
}
