//! Swaps the sides of a hash join if only its probe side is likely to fit into memory.
//!
//! A hash join does not spill. DataFusion compares numbers of rows, whatever their width, and
//! guesses that a condition which it cannot analyze passes a fifth of them. Here each side is also
//! sized as if its conditions passed all rows.

use alluvium_sql::tree::Tree;
use arrow::datatypes::{DataType, FieldRef};
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::error::Result;
use datafusion::physical_plan::aggregates::AggregateExec;
use datafusion::physical_plan::joins::{HashJoinExec, PartitionMode};
use datafusion::physical_plan::union::UnionExec;

use super::{Plan, expected_rows};
use crate::scan::estimated::without_row_estimate;

/// The assumed size of a value without a fixed width, such as a text.
const VARIABLE_BYTES: usize = 80;

/// The memory that the hash table takes for each row.
const ENTRY_BYTES: usize = 16;

/// A build side stays if it is expected to keep less than one in this many rows. Such an estimate
/// comes from the bounds of a column, and is no guess.
const SELECTIVE_SHARE: usize = 50;

/// Applies the rule to all joins of a plan.
pub(super) fn build_on_what_fits(
    plan: Plan,
    memory_bytes: usize,
    config: &ConfigOptions,
) -> Result<Plan> {
    plan.transform_up(|plan| {
        let join = plan.downcast_ref::<HashJoinExec>();
        let join = join.filter(|join| join.join_type().supports_swap() && !join.null_aware);
        let Some((join, rows)) = join.zip(join.and_then(|it| safer_rows(it, memory_bytes / 2)))
        else {
            return Ok(Transformed::no(plan));
        };
        let is_shared = rows < config.optimizer.hash_join_single_partition_threshold_rows;
        let mode = if is_shared { PartitionMode::CollectLeft } else { PartitionMode::Partitioned };
        join.swap_inputs(mode).map(Transformed::yes)
    })
    .data()
}

/// Returns the most rows of the probe side, if the join should build on those.
fn safer_rows(join: &HashJoinExec, room_bytes: usize) -> Option<usize> {
    let build_rows = rows_max(join.left())?;
    let build_bytes = table_bytes(join.left(), build_rows);
    if build_bytes <= room_bytes || expected_rows(join.left())? < build_rows / SELECTIVE_SHARE {
        return None;
    }
    let probe_rows = rows_max(join.right())?;
    (table_bytes(join.right(), probe_rows) <= room_bytes.min(build_bytes / 2)).then_some(probe_rows)
}

/// Returns the rows of a plan if no condition or grouping reduces them.
fn rows_max(plan: &Plan) -> Option<usize> {
    let aggregate = plan.downcast_ref::<AggregateExec>();
    if aggregate.is_some_and(|aggregate| aggregate.group_expr().is_empty()) {
        return Some(1);
    }
    let inputs = plan.children().into_iter().map(rows_max).collect::<Option<Vec<_>>>()?;
    let rows = match inputs.as_slice() {
        [] => expected_rows(plan)?,
        all if plan.is::<UnionExec>() => all.iter().copied().fold(0, usize::saturating_add),
        // Only an estimate can tell that a join or an `unnest` has more rows than its inputs.
        all if all.len() == 2 || without_row_estimate(plan).is_some() => {
            all.iter().copied().chain(expected_rows(plan)).max()?
        }
        all => all.iter().copied().max()?,
    };
    Some(rows.min(plan.fetch().unwrap_or(usize::MAX)))
}

/// Returns the memory of a hash table with this many rows of a plan.
fn table_bytes(plan: &Plan, row_count: usize) -> usize {
    let schema = plan.schema();
    let width = |field: &FieldRef| match field.data_type() {
        DataType::Boolean => 1,
        other => other.primitive_width().unwrap_or(VARIABLE_BYTES),
    };
    let row_bytes: usize = schema.fields().iter().map(width).sum();
    row_count.saturating_mul(row_bytes + ENTRY_BYTES)
}
