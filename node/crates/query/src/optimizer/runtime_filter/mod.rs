//! Runtime filters, which drop rows at the scan if they cannot match in a join.
//!
//! A hash join reads its entire build (left) side first, and those keys form the filter. The scans
//! that supply the probe side's keys wait for it, even through other joins and aggregates, which
//! then process fewer rows. Filtering the build side of a lower join narrows that join's own
//! filter, so one predicate on a small table can reduce a whole chain of joins. This is sideways
//! information passing (Ives and Taylor, 2008). DataFusion's dynamic filters skip files and pages,
//! but not rows.
//!
//! Invariant: only rows that contribute nothing to the join's output are dropped.

mod exec;

use std::sync::Arc;

use alluvium_sql::tree::Tree;
use alluvium_views::kernels::key_set::KeySet;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TransformedResult};
use datafusion::common::{JoinType, NullEquality};
use datafusion::datasource::source::DataSourceExec;
use datafusion::error::Result;
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::execution_plan::replace_children_if_necessary;
use datafusion::physical_plan::joins::{HashJoinExec, PartitionMode};
use datafusion::physical_plan::recursive_query::RecursiveQueryExec;
use datafusion::physical_plan::repartition::RepartitionExec;
use datafusion_distributed::NetworkBoundaryExt;

use self::exec::{Keys, RuntimeFilterExec};
use crate::distributed::scan::{RangeScanExec, Refinement};
use crate::lineage::{key_columns, origins};
use crate::scan::table::reads_segments;

type Plan = Arc<dyn ExecutionPlan>;

/// Adds runtime filters to hash joins whose probe side reads segments.
#[derive(Debug)]
pub(crate) struct RuntimeFilterPushdown;

impl PhysicalOptimizerRule for RuntimeFilterPushdown {
    fn name(&self) -> &str {
        "RuntimeFilterPushdown"
    }

    fn schema_check(&self) -> bool {
        true
    }

    fn optimize(&self, plan: Plan, _config: &ConfigOptions) -> Result<Plan> {
        // A filter is built once, but a recursive query executes its subplans repeatedly.
        if plan.exists(|plan| Ok(plan.is::<RecursiveQueryExec>()))? {
            return Ok(plan);
        }
        plan.transform_up(|plan| match plan.downcast_ref::<HashJoinExec>() {
            Some(join) if drops_unmatched(join) && reads_segments(join.right())? => {
                let children = filtered_sides(join)?;
                replace_children_if_necessary(plan, children).map(Transformed::yes)
            }
            Some(_) | None => Ok(Transformed::no(plan)),
        })
        .data()
    }
}

/// Returns the input of a plan that applies a runtime filter.
pub(super) fn probed_input(plan: &Plan) -> Option<&Plan> {
    plan.downcast_ref::<RuntimeFilterExec>()?.probed_input()
}

/// Returns true if unmatched rows of the probe side do not affect the result.
fn drops_unmatched(join: &HashJoinExec) -> bool {
    use JoinType::{Inner, Left, LeftAnti, LeftSemi, RightSemi};
    matches!(join.join_type(), Inner | Left | LeftSemi | LeftAnti | RightSemi)
        && join.null_equality() == NullEquality::NullEqualsNothing
        && !join.null_aware
}

fn filtered_sides(join: &HashJoinExec) -> Result<Vec<Plan>> {
    let (left, mut right) = (Arc::clone(join.left()), Arc::clone(join.right()));
    // Collect the keys at a point that all of them have passed by the time any plan partition of
    // the join has its build rows. No partition then waits for another to be executed.
    let exchange = left.downcast_ref::<RepartitionExec>();
    let mut source = match exchange {
        Some(exchange) => Arc::clone(exchange.input()),
        None if *join.partition_mode() == PartitionMode::CollectLeft => Arc::clone(&left),
        None => return Ok(vec![left, right]),
    };
    for (from, to) in key_columns(join) {
        if !KeySet::takes(source.schema().field(from).data_type()) {
            continue;
        }
        let keys = Keys::of(&source, from);
        let filtered = push_down(Arc::clone(&right), to, &keys)?;
        if !Arc::ptr_eq(&filtered, &right) {
            (source, right) = (RuntimeFilterExec::build(source, from, keys), filtered);
        }
    }
    if exchange.is_some() {
        source = replace_children_if_necessary(left, vec![source])?;
    }
    Ok(vec![source, right])
}

/// Adds a filter to the plan within a [`RangeScanExec`].
#[derive(Debug)]
struct BelowCondition {
    column: usize,
    keys: Arc<Keys>,
}

impl Refinement for BelowCondition {
    fn refine(&self, plan: Plan) -> Result<Plan> {
        push_down(plan, self.column, &self.keys)
    }
}

/// Adds the filter above each scan that supplies `column` of the plan.
fn push_down(plan: Plan, column: usize, keys: &Arc<Keys>) -> Result<Plan> {
    if let Some(scan) = plan.downcast_ref::<RangeScanExec>().filter(|scan| scan.has_filter()) {
        // The filter goes below the scan's condition too, except for rows from other nodes.
        let scan = scan.refined(Arc::new(BelowCondition { column, keys: Arc::clone(keys) }));
        return Ok(RuntimeFilterExec::probe(scan, column, Arc::clone(keys)));
    }
    // Rows from another stage have already been sent, but can still narrow a join's own filter.
    if plan.is::<DataSourceExec>() || plan.is::<RangeScanExec>() || plan.is_network_boundary() {
        return Ok(RuntimeFilterExec::probe(plan, column, Arc::clone(keys)));
    }
    let mut children: Vec<Plan> = plan.children().into_iter().cloned().collect();
    let origins =
        if plan.is::<RuntimeFilterExec>() { vec![(0, column)] } else { origins(&plan, column) };
    for (child, column) in origins {
        children[child] = push_down(Arc::clone(&children[child]), column, keys)?;
    }
    replace_children_if_necessary(plan, children)
}
