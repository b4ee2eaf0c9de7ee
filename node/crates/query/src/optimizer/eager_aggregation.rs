//! Eager aggregation: aggregates below a join when that is equivalent and cheaper.
//!
//! Events that are joined with a small table and grouped by that table's columns need not be joined
//! one by one. The rule aggregates them by the join key, joins the few partial results and then
//! aggregates further. Duplicating a partial result in the join is equivalent to duplicating its
//! rows, so the result is unchanged.
//!
//! This pays off if there are few distinct keys. The rule therefore requires that the other input
//! is much smaller and that its value range covers all keys of the events, as for a dimension
//! table. If there are many keys anyway, DataFusion skips the partial aggregation at run time.

use std::sync::Arc;

use alluvium_sql::tree::Tree;
use arrow::datatypes::Schema;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::common::{ColumnStatistics, JoinType};
use datafusion::error::Result;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::aggregate::AggregateFunctionExpr;
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_expr::utils::collect_columns;
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::aggregates::{AggregateExec, AggregateMode, PhysicalGroupBy};
use datafusion::physical_plan::joins::{HashJoinExec, HashJoinExecBuilder, PartitionMode};
use datafusion::physical_plan::statistics::{StatisticsArgs, StatisticsContext};

/// Minimum ratio between the row counts of the event input and the other input.
const ROWS_RATIO_MIN: usize = 8;

/// Functions whose partial results may be duplicated and merged in any order.
const FUNCTIONS: [&str; 5] = ["count", "sum", "min", "max", "avg"];

/// Pushes a partial aggregate below an inner hash join.
#[derive(Debug)]
pub(crate) struct EagerAggregation;

impl PhysicalOptimizerRule for EagerAggregation {
    fn name(&self) -> &str {
        "EagerAggregation"
    }

    fn schema_check(&self) -> bool {
        true
    }

    fn optimize(
        &self,
        plan: Arc<dyn ExecutionPlan>,
        _config: &ConfigOptions,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        plan.transform_down(|plan| {
            let aggregate = plan.downcast_ref::<AggregateExec>();
            match aggregate.map(before_join).transpose()?.flatten() {
                Some(changed) => Ok(Transformed::yes(changed)),
                None => Ok(Transformed::no(plan)),
            }
        })
        .data()
    }
}

fn before_join(aggregate: &AggregateExec) -> Result<Option<Arc<dyn ExecutionPlan>>> {
    let Some(join) = aggregate.input().downcast_ref::<HashJoinExec>() else {
        return Ok(None);
    };
    let fits = *aggregate.mode() == AggregateMode::Partial
        && aggregate.limit_options().is_none()
        && aggregate.group_expr().is_single()
        && !aggregate.group_expr().is_empty()
        && *join.join_type() == JoinType::Inner
        && *join.partition_mode() == PartitionMode::CollectLeft
        && join.filter().is_none()
        && join.fetch().is_none();
    if !fits {
        return Ok(None);
    }
    let Some(sides) = Sides::of(join) else {
        return Ok(None);
    };
    let Some(groups) = sides.groups(aggregate.group_expr()) else {
        return Ok(None);
    };
    let Some((functions, filters)) = sides.functions(aggregate)? else {
        return Ok(None);
    };
    if !sides.keys_are_few(join)? {
        return Ok(None);
    }
    let early = sides.early(join, functions, filters)?;
    let joined = sides.join(join, early, &groups)?;
    let schema = joined.schema();
    let groups = aggregate.group_expr().expr().iter().enumerate();
    let groups = groups.map(|(index, (_, alias))| (column(&schema, index), alias.clone()));
    let functions = aggregate.aggr_expr().to_vec();
    let filters = vec![None; functions.len()];
    let reduced = AggregateExec::try_new(
        AggregateMode::PartialReduce,
        PhysicalGroupBy::new_single(groups.collect()),
        functions,
        filters,
        joined,
        aggregate.input_schema(),
    )?;
    Ok(Some(Arc::new(reduced)))
}

fn column(schema: &Schema, index: usize) -> Arc<dyn PhysicalExpr> {
    Arc::new(Column::new(schema.field(index).name(), index))
}

/// The mapping from a join's columns to its inputs.
struct Sides {
    left_len: usize,
    /// For each output column, its index among the columns of both inputs.
    shown: Vec<usize>,
    /// For each key pair, the index of the left column and the index into `keys` of the right one.
    on: Vec<(usize, usize)>,
    /// The distinct key columns of the right input.
    keys: Vec<usize>,
}

impl Sides {
    fn of(join: &HashJoinExec) -> Option<Sides> {
        let left_len = join.left().schema().fields().len();
        let all = left_len + join.right().schema().fields().len();
        let shown = match join.projection.as_deref() {
            Some(indexes) => indexes.to_vec(),
            None => (0..all).collect(),
        };
        let mut sides = Sides { left_len, shown, on: Vec::new(), keys: Vec::new() };
        for (left, right) in join.on() {
            let left = left.downcast_ref::<Column>()?.index();
            let right = right.downcast_ref::<Column>()?.index();
            let known = sides.keys.iter().position(|key| *key == right);
            let index = known.unwrap_or(sides.keys.len());
            if known.is_none() {
                sides.keys.push(right);
            }
            sides.on.push((left, index));
        }
        Some(sides)
    }

    /// Returns the indexes of the group columns after the right input is aggregated by its keys.
    /// Returns `None` unless each is a left column or a key.
    fn groups(&self, groups: &PhysicalGroupBy) -> Option<Vec<usize>> {
        let index = |expr: &Arc<dyn PhysicalExpr>| {
            let index = self.shown[expr.downcast_ref::<Column>()?.index()];
            match index.checked_sub(self.left_len) {
                None => Some(index),
                Some(right) => {
                    let key = self.keys.iter().position(|key| *key == right)?;
                    Some(self.left_len + key)
                }
            }
        };
        groups.expr().iter().map(|(expr, _)| index(expr)).collect()
    }

    /// Rewrites the functions and their filters over the right input. Returns `None` if one is
    /// unsupported or uses the left input.
    fn functions(&self, aggregate: &AggregateExec) -> Result<Option<Functions>> {
        let mut functions = Vec::new();
        let mut filters = Vec::new();
        for (function, filter) in aggregate.aggr_expr().iter().zip(aggregate.filter_expr()) {
            let fits = FUNCTIONS.contains(&function.fun().name())
                && !function.is_distinct()
                && function.order_bys().is_empty();
            let args = function.expressions();
            let all_right = args.iter().chain(filter).all(|expr| self.is_right(expr));
            if !fits || !all_right {
                return Ok(None);
            }
            let args = args.into_iter().map(|arg| self.to_right(arg)).collect::<Result<_>>()?;
            let Some(function) = function.with_new_expressions(args, Vec::new()) else {
                return Ok(None);
            };
            functions.push(Arc::new(function));
            filters.push(filter.clone().map(|filter| self.to_right(filter)).transpose()?);
        }
        Ok(Some((functions, filters)))
    }

    fn is_right(&self, expr: &Arc<dyn PhysicalExpr>) -> bool {
        collect_columns(expr).iter().all(|column| self.left_len <= self.shown[column.index()])
    }

    fn to_right(&self, expr: Arc<dyn PhysicalExpr>) -> Result<Arc<dyn PhysicalExpr>> {
        expr.transform_up(|expr| {
            let Some(column) = expr.downcast_ref::<Column>() else {
                return Ok(Transformed::no(expr));
            };
            let index = self.shown[column.index()] - self.left_len;
            Ok(Transformed::yes(Arc::new(Column::new(column.name(), index))))
        })
        .data()
    }

    /// Returns true if the statistics of both inputs suggest few distinct keys.
    fn keys_are_few(&self, join: &HashJoinExec) -> Result<bool> {
        let (context, args) = (StatisticsContext::new(), StatisticsArgs::new());
        let left = context.compute(join.left().as_ref(), &args)?;
        let right = context.compute(join.right().as_ref(), &args)?;
        let rows = left.num_rows.get_value().zip(right.num_rows.get_value());
        let Some((left_rows, right_rows)) = rows else {
            return Ok(false);
        };
        let much_smaller = left_rows.saturating_mul(ROWS_RATIO_MIN) <= *right_rows;
        let holds_all = self.on.iter().all(|&(left_place, key)| {
            let left = left.column_statistics.get(left_place);
            let right = right.column_statistics.get(self.keys[key]);
            left.zip(right).is_some_and(|(left, right)| holds(left, right))
        });
        Ok(much_smaller && holds_all)
    }

    /// Aggregates the right input by its keys.
    fn early(
        &self,
        join: &HashJoinExec,
        functions: Vec<Arc<AggregateFunctionExpr>>,
        filters: Vec<Option<Arc<dyn PhysicalExpr>>>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let schema = join.right().schema();
        let keys = self.keys.iter();
        let keys = keys.map(|&key| (column(&schema, key), schema.field(key).name().clone()));
        let early = AggregateExec::try_new(
            AggregateMode::Partial,
            PhysicalGroupBy::new_single(keys.collect()),
            functions,
            filters,
            Arc::clone(join.right()),
            schema,
        )?;
        Ok(Arc::new(early))
    }

    /// Joins the aggregated input. The output has the group columns, then the partial results.
    fn join(
        &self,
        join: &HashJoinExec,
        early: Arc<dyn ExecutionPlan>,
        groups: &[usize],
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let (left_schema, right_schema) = (join.left().schema(), early.schema());
        let on = self.on.iter();
        let on = on.map(|&(left, key)| (column(&left_schema, left), column(&right_schema, key)));
        let states = self.keys.len()..right_schema.fields().len();
        let shown = groups.iter().copied().chain(states.map(|index| self.left_len + index));
        let (on, shown) = (on.collect(), shown.collect());
        HashJoinExecBuilder::new(Arc::clone(join.left()), early, on, JoinType::Inner)
            .with_partition_mode(PartitionMode::CollectLeft)
            .with_null_equality(join.null_equality())
            .with_projection(Some(shown))
            .build_exec()
    }
}

type Functions = (Vec<Arc<AggregateFunctionExpr>>, Vec<Option<Arc<dyn PhysicalExpr>>>);

/// Returns true if the value range of `outer` contains that of `inner`.
fn holds(outer: &ColumnStatistics, inner: &ColumnStatistics) -> bool {
    let low = outer.min_value.get_value().zip(inner.min_value.get_value());
    let high = outer.max_value.get_value().zip(inner.max_value.get_value());
    low.is_some_and(|(outer, inner)| outer <= inner)
        && high.is_some_and(|(outer, inner)| inner <= outer)
}
