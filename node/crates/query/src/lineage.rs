//! Traces an output column of an operator to the columns of its children.

use std::sync::Arc;

use datafusion::common::JoinType;
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::aggregates::AggregateExec;
use datafusion::physical_plan::coalesce_partitions::CoalescePartitionsExec;
use datafusion::physical_plan::coop::CooperativeExec;
use datafusion::physical_plan::filter::FilterExec;
use datafusion::physical_plan::joins::HashJoinExec;
use datafusion::physical_plan::projection::ProjectionExec;
use datafusion::physical_plan::repartition::RepartitionExec;
use datafusion::physical_plan::union::UnionExec;

type Plan = Arc<dyn ExecutionPlan>;

/// The index of a plan's child and the index of a column in that child.
pub(crate) type Origin = (usize, usize);

/// Returns the child columns whose values `column` has, such that a filter on them removes exactly
/// the output rows with the filtered values.
pub(crate) fn origins(plan: &Plan, column: usize) -> Vec<Origin> {
    let below = |column: Option<usize>| Vec::from_iter(column.map(|column| (0, column)));
    if plan.fetch().is_some() {
        Vec::new()
    } else if let Some(filter) = plan.downcast_ref::<FilterExec>() {
        vec![(0, filter.projection().as_ref().map_or(column, |shown| shown[column]))]
    } else if let Some(projection) = plan.downcast_ref::<ProjectionExec>() {
        below(index(&projection.expr()[column].expr))
    } else if let Some(aggregate) = plan.downcast_ref::<AggregateExec>() {
        let groups = aggregate.group_expr();
        let is_plain = groups.is_single() && aggregate.limit_options().is_none();
        below(groups.expr().get(column).filter(|_| is_plain).and_then(|(expr, _)| index(expr)))
    } else if let Some(join) = plan.downcast_ref::<HashJoinExec>() {
        origins_in_join(join, column)
    } else if plan.is::<RepartitionExec>()
        || plan.is::<CoalescePartitionsExec>()
        || plan.is::<CooperativeExec>()
        || plan.is::<UnionExec>()
    {
        (0..plan.children().len()).map(|child| (child, column)).collect()
    } else {
        Vec::new()
    }
}

fn origins_in_join(join: &HashJoinExec, column: usize) -> Vec<Origin> {
    use JoinType::{Inner, Left, LeftAnti, LeftSemi, Right, RightAnti, RightSemi};
    let column = join.projection.as_ref().map_or(column, |shown| shown[column]);
    match (join.join_type(), column.checked_sub(join.left().schema().fields().len())) {
        (RightSemi | RightAnti, _) => vec![(1, column)],
        (Inner | Left | LeftSemi | LeftAnti, None) => vec![(0, column)],
        (Right, Some(right)) => vec![(1, right)],
        (Inner, Some(right)) => {
            let equal = key_columns(join).filter(|(_, key)| *key == right);
            equal.map(|(left, _)| (0, left)).chain([(1, right)]).collect()
        }
        _ => Vec::new(),
    }
}

/// Returns the join keys that are plain columns on both sides.
pub(crate) fn key_columns(join: &HashJoinExec) -> impl Iterator<Item = (usize, usize)> {
    join.on().iter().filter_map(|(left, right)| index(left).zip(index(right)))
}

/// Returns the index of a plain column.
pub(crate) fn index(expr: &Arc<dyn PhysicalExpr>) -> Option<usize> {
    expr.downcast_ref::<Column>().map(Column::index)
}
