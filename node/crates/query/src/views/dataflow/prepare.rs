//! Rewrites a query into the few operators that a dataflow has, and optimizes it.

use alluvium_dialect::original::{scalar_subquery, set_operations};
use alluvium_dialect::relations::only_row;
use alluvium_sql::error::SqlError;
use alluvium_sql::tree::{PlanTree, Tree};
use alluvium_sql::upstream;
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::error::Result;
use datafusion::execution::SessionState;
use datafusion::functions_aggregate::expr_fn::{count, first_value};
use datafusion::functions_window::expr_fn::row_number;
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::{
    Aggregate, Distinct, DistinctOn, Expr, ExprFunctionExt, ExprSchemable, LogicalPlan,
    LogicalPlanBuilder, col, lit,
};
use datafusion::optimizer::{Optimizer, OptimizerContext};

use super::{durations, grouping_sets, series, temporal};
use crate::optimizer::{distinct_rows, leaf_expressions};
use crate::views::fold::aggregate_calls::call_of;
use crate::views::window_rewrite;

/// The rules that do not help a dataflow. It has its own state for `DISTINCT` aggregates, and needs
/// each `LIMIT` next to its `ORDER BY`.
const SKIPPED_RULES: [&str; 4] = [
    "grouped_count_distinct",
    distinct_rows::RULE,
    upstream::SINGLE_DISTINCT_RULE,
    upstream::PUSH_DOWN_LIMIT_RULE,
];

const PLACE: &str = "_place";

pub(super) fn prepare(state: &SessionState, query: LogicalPlan) -> Result<LogicalPlan, SqlError> {
    // A subquery becomes a join, in which its column may have the name of another. It is renamed
    // only then, because names are part of the fingerprints of older releases.
    optimize(state, query.clone()).or_else(|error| {
        let renamed =
            query.rewrite_all_up(|node| node.rewrite_expressions(|it| it.transform_up(renamed)))?;
        if renamed.transformed { optimize(state, renamed.data).or(Err(error)) } else { Err(error) }
    })
}

/// Gives the column of a scalar subquery a name that no aggregate has.
fn renamed(expr: Expr) -> Result<Transformed<Expr>> {
    let Expr::ScalarSubquery(subquery) = &expr else { return Ok(Transformed::no(expr)) };
    let column = subquery.subquery.schema().columns().swap_remove(0);
    let name = format!("subquery's {}", column.name);
    let rows = LogicalPlanBuilder::from(LogicalPlan::clone(&subquery.subquery));
    let plan = rows.project([Expr::Column(column).alias(name)])?.build()?;
    Ok(Transformed::yes(Expr::ScalarSubquery(subquery.with_plan(plan.into()))))
}

fn optimize(state: &SessionState, query: LogicalPlan) -> Result<LogicalPlan, SqlError> {
    let is_temporal = temporal::is_in(&query)?;
    let query = if is_temporal { temporal::isolate(query)? } else { query };
    let query = set_operations::rewrite(window_rewrite::rewrite(query)?)?;
    let query = query.rewrite_all_up(|node| {
        let node = node.rewrite_expressions(|expr| expr.transform_up(single_row))?;
        node.transform_data(|node| match node {
            LogicalPlan::Distinct(Distinct::On(distinct)) => {
                first_rows(distinct).map(Transformed::yes)
            }
            LogicalPlan::Aggregate(aggregate) if grouping_sets::has_sets(&aggregate) => {
                grouping_sets::expand(&aggregate).map(Transformed::yes)
            }
            LogicalPlan::Aggregate(aggregate) if has_subqueries(&aggregate) => {
                with_subqueries_below(aggregate).map(Transformed::yes)
            }
            LogicalPlan::TableScan(ref scan) => {
                Ok(series::listed(scan)?.map_or(Transformed::no(node), Transformed::yes))
            }
            other => Ok(Transformed::no(other)),
        })
    })?;
    let query = query.data.rewrite_all_up(|node| durations::rewrite(node, state))?;
    let query = scalar_subquery::rewrite(query.data)?;
    let mut options = state.config_options().as_ref().clone();
    // The optimizer then turns every subquery into a join.
    options.optimizer.enable_physical_uncorrelated_scalar_subquery = false;
    // This would put expressions between a temporal join and its table.
    options.optimizer.enable_leaf_expression_pushdown &= !is_temporal;
    let rules = state.optimizers().iter().filter(|rule| !SKIPPED_RULES.contains(&rule.name()));
    let optimizer = Optimizer::with_rules(rules.cloned().collect());
    Ok(leaf_expressions::or_without(|moves_leaves| {
        options.optimizer.enable_leaf_expression_pushdown &= moves_leaves;
        // The session numbers its aliases across statements, which would change the fingerprint.
        let context = OptimizerContext::new_with_config_options(options.clone().into());
        optimizer.optimize(query.clone(), &context, |_, _| {})
    })?)
}

/// Returns true if a query has an aggregate or a series that a dataflow of cluster version 10
/// cannot maintain.
pub(crate) fn is_beyond_version_10(query: &LogicalPlan) -> Result<bool> {
    let mut is_found = false;
    query.visit_all(|node| {
        is_found |= match node {
            LogicalPlan::TableScan(scan) => series::listed(scan)?.is_some(),
            LogicalPlan::Aggregate(own) => {
                grouping_sets::has_sets(own) || has_subqueries(own) || lacks_states(own)
            }
            _ => false,
        };
        Ok(TreeNodeRecursion::Continue)
    })?;
    Ok(is_found)
}

/// Returns true if an aggregate collects its values, or has totals of a type that folds lack.
fn lacks_states(aggregate: &Aggregate) -> bool {
    let type_of = |expr: &Expr| Ok(expr.get_type(aggregate.input.schema())?);
    let results = aggregate.schema.fields().iter().rev();
    aggregate.aggr_expr.iter().rev().zip(results).any(|(call, field)| {
        let Expr::AggregateFunction(call) = call.clone().unalias_nested().data else {
            return false;
        };
        let name = call.func.name();
        super::collected::COLLECTED.contains(&name)
            || matches!(name, "avg" | "count" | "sum")
                && call_of(&call, field.data_type(), &type_of).is_err()
    })
}

fn has_subqueries(aggregate: &Aggregate) -> bool {
    aggregate.group_expr.iter().chain(&aggregate.aggr_expr).any(scalar_subquery::has_subquery)
}

/// Moves the scalar subqueries of an aggregate into a projection, where they become joins.
fn with_subqueries_below(aggregate: Aggregate) -> Result<LogicalPlan> {
    let mut columns =
        Vec::from_iter(aggregate.input.schema().columns().into_iter().map(Expr::Column));
    let input = LogicalPlanBuilder::from(aggregate.input.as_ref().clone());
    let node = LogicalPlan::Aggregate(aggregate);
    let names = NamePreserver::new(&node);
    let node = node.rewrite_expressions(|expr| {
        let name = names.save(&expr);
        let moved = expr.transform_up(|part| {
            let Expr::ScalarSubquery(_) = part else { return Ok(Transformed::no(part)) };
            let column = format!("_subquery_{}", columns.len());
            columns.push(part.alias(&column));
            Ok(Transformed::yes(col(column)))
        })?;
        Ok(moved.update_data(|expr| name.restore(expr)))
    })?;
    let input = input.project(columns)?.build()?;
    Ok(node.data.map_children(|_| Ok(Transformed::yes(input.clone())))?.data)
}

/// Makes a scalar subquery return one row, and fail if its query has several.
fn single_row(expr: Expr) -> Result<Transformed<Expr>> {
    let Expr::ScalarSubquery(subquery) = &expr else { return Ok(Transformed::no(expr)) };
    if scalar_subquery::has_a_row(&subquery.subquery) {
        return Ok(Transformed::no(expr));
    }
    let name = subquery.subquery.schema().field(0).name();
    let value = Expr::Column(subquery.subquery.schema().columns().swap_remove(0));
    let calls = [first_value(value, Vec::new()), count(lit(1_i64))];
    let rows = LogicalPlanBuilder::from(LogicalPlan::clone(&subquery.subquery));
    let rows = rows.aggregate(Vec::<Expr>::new(), calls)?;
    let results = rows.schema().columns().into_iter().map(Expr::Column).collect();
    let plan = rows.project([only_row().call(results).alias(name)])?.build()?;
    Ok(Transformed::yes(Expr::ScalarSubquery(subquery.with_plan(plan.into()))))
}

/// Expresses `DISTINCT ON` with `row_number`. The optimizer would choose each column separately,
/// which mixes the values of rows that tie.
fn first_rows(distinct: DistinctOn) -> Result<LogicalPlan> {
    let DistinctOn { on_expr, select_expr, sort_expr, input, schema } = distinct;
    let order = sort_expr.unwrap_or_default();
    let within = order.iter().filter(|key| !on_expr.contains(&key.expr)).cloned().collect();
    let place = row_number().partition_by(on_expr).order_by(within).build()?.alias(PLACE);
    let mut rows = LogicalPlanBuilder::from(LogicalPlan::clone(&input))
        .window([place])?
        .filter(col(PLACE).eq(lit(1_u64)))?;
    if !order.is_empty() {
        rows = rows.sort(order)?;
    }
    let named = select_expr.into_iter().zip(schema.iter()).map(|(expr, (qualifier, field))| {
        expr.unalias().alias_qualified(qualifier.cloned(), field.name())
    });
    rows.project(named.collect::<Vec<_>>())?.build()
}
