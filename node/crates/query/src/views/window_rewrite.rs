//! Rewrites `GROUP BY hop(…)` and `GROUP BY session(…)` over events into standard operators, so
//! that a query returns the same rows as a view with the same text.
//!
//! `hop` expands each event into one row per window that contains it. `session` becomes window
//! functions that start a new session after each gap.

use std::sync::Arc;

use alluvium_functions::hop_starts::hop_starts;
use alluvium_functions::window;
use alluvium_sql::error::SqlError;
use alluvium_sql::tree::PlanTree;
use alluvium_views::fold::WindowKind;
use arrow::datatypes::DataType;
use datafusion::common::Column;
use datafusion::common::tree_node::Transformed;
use datafusion::error::Result;
use datafusion::functions_aggregate::min_max::min_udaf;
use datafusion::functions_aggregate::sum::sum_udaf;
use datafusion::functions_window::expr_fn::lag;
use datafusion::logical_expr::expr::{ScalarFunction, WindowFunction};
use datafusion::logical_expr::{
    Aggregate, AggregateUDF, Expr, ExprFunctionExt, LogicalPlan, LogicalPlanBuilder, WindowFrame,
    WindowFunctionDefinition, cast, lit, when,
};

const START: &str = "_window_start";
pub(super) const TIME: &str = "_window_time";

/// Rewrites the hopping and session windows of a plan.
pub(crate) fn rewrite(plan: LogicalPlan) -> Result<LogicalPlan, SqlError> {
    let rewritten = plan.rewrite_all_up(|node| match node {
        LogicalPlan::Aggregate(aggregate) if aggregate.group_expr.iter().any(is_window) => {
            Ok(Transformed::yes(write_out(aggregate)?))
        }
        other => Ok(Transformed::no(other)),
    })?;
    Ok(rewritten.data)
}

fn is_window(expr: &Expr) -> bool {
    kind_of(expr).is_some()
}

fn kind_of(expr: &Expr) -> Option<&str> {
    match expr {
        Expr::ScalarFunction(ScalarFunction { func, .. })
            if matches!(func.name(), "hop" | "session") =>
        {
            Some(func.name())
        }
        _ => None,
    }
}

fn write_out(aggregate: Aggregate) -> Result<LogicalPlan, SqlError> {
    let Aggregate { input, group_expr, aggr_expr, schema, .. } = aggregate;
    if group_expr.iter().filter(|expr| is_window(expr)).count() != 1 {
        return Err(SqlError::unsupported(
            "a query can group by only one hopping or session window",
        ));
    }
    let index = group_expr.iter().position(is_window).expect("one of them is a window");
    let Expr::ScalarFunction(function) = &group_expr[index] else {
        return Err(SqlError::internal("a window expression is not a function call"));
    };
    let kind = window::kind(function)?;
    let time = function.args[0].clone();
    let others = group_expr.iter().enumerate().filter(|(other, _)| *other != index);
    let others: Vec<Expr> = others.map(|(_, expr)| expr.clone()).collect();
    let input = Arc::unwrap_or_clone(input);
    let (input, start) = match kind {
        WindowKind::Session { gap } => sessions(input, time, gap, &others)?,
        WindowKind::Tumble { .. } | WindowKind::Zoned { .. } | WindowKind::Hop { .. } => {
            hops(input, time, kind)?
        }
    };
    let mut groups = group_expr;
    groups[index] = start;
    let plan = LogicalPlanBuilder::from(input).aggregate(groups, aggr_expr)?.build()?;
    // Restore the original column names.
    let found = plan.schema().columns();
    let columns = found.into_iter().zip(schema.iter()).map(|(column, (qualifier, field))| {
        Expr::Column(column).alias_qualified(qualifier.cloned(), field.name())
    });
    let columns: Vec<Expr> = columns.collect();
    Ok(LogicalPlanBuilder::from(plan).project(columns)?.build()?)
}

/// Returns all columns of a plan, followed by `more`.
fn with(plan: &LogicalPlan, more: Vec<Expr>) -> Vec<Expr> {
    plan.schema().columns().into_iter().map(Expr::Column).chain(more).collect()
}

fn column(name: &str) -> Expr {
    Expr::Column(Column::new_unqualified(name))
}

fn hops(input: LogicalPlan, time: Expr, kind: WindowKind) -> Result<(LogicalPlan, Expr), SqlError> {
    let columns = with(&input, vec![hop_starts(time, kind).alias(START)]);
    let plan = LogicalPlanBuilder::from(input).project(columns)?.unnest_column(START)?.build()?;
    Ok((plan, column(START)))
}

/// Calls an aggregate as a window function, so that it can have partitions and a frame.
fn over(aggregate: Arc<AggregateUDF>, argument: Expr) -> Expr {
    let definition = WindowFunctionDefinition::AggregateUDF(aggregate);
    Expr::from(WindowFunction::new(definition, vec![argument]))
}

fn sessions(
    input: LogicalPlan,
    time: Expr,
    gap: i64,
    others: &[Expr],
) -> Result<(LogicalPlan, Expr), SqlError> {
    let columns = with(&input, vec![time.alias(TIME)]);
    let input = LogicalPlanBuilder::from(input).project(columns)?.build()?;
    let order = vec![column(TIME).sort(true, true)];
    let micros = |expr: Expr| cast(expr, DataType::Int64);
    let before = lag(column(TIME), Some(1), None)
        .partition_by(others.to_vec())
        .order_by(order.clone())
        .build()?
        .alias("_window_before");
    let plan = LogicalPlanBuilder::from(input).window(vec![before])?.build()?;
    let is_near = (micros(column(TIME)) - micros(column("_window_before"))).lt(lit(gap));
    let is_null = column(TIME).is_null().and(column("_window_before").is_null());
    let begins = when(is_near.or(is_null), lit(0_i64)).otherwise(lit(1_i64))?;
    let columns = with(&plan, vec![begins.alias("_window_begins")]);
    let plan = LogicalPlanBuilder::from(plan).project(columns)?.build()?;
    let number = over(sum_udaf(), column("_window_begins"))
        .partition_by(others.to_vec())
        .order_by(order)
        .window_frame(WindowFrame::new(Some(true)))
        .build()?
        .alias("_window_number");
    let plan = LogicalPlanBuilder::from(plan).window(vec![number])?.build()?;
    let mut within = others.to_vec();
    within.push(column("_window_number"));
    let start = over(min_udaf(), column(TIME)).partition_by(within).build()?.alias(START);
    let plan = LogicalPlanBuilder::from(plan).window(vec![start])?.build()?;
    Ok((plan, column(START)))
}
