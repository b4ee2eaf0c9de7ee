//! The last optimizer rule, which has the library cut a plan into stages.
//!
//! A stage that contains an operator which cannot leave the coordinator gets a single task. If the
//! plan cannot be cut safely at all, it runs on the coordinator, whose scans then pull.

use std::collections::VecDeque;
use std::sync::Arc;

use alluvium_sql::tree::Tree;
use async_trait::async_trait;
use datafusion::catalog::Session;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNodeRecursion};
use datafusion::common::{Result, internal_datafusion_err, not_impl_err};
use datafusion::execution::SessionStateBuilder;
use datafusion::execution::context::QueryPlanner;
use datafusion::logical_expr::LogicalPlan;
use datafusion::physical_expr::OrderingRequirements;
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_plan::ExecutionPlanProperties;
use datafusion::physical_plan::coalesce_partitions::CoalescePartitionsExec;
use datafusion::physical_plan::empty::EmptyExec;
use datafusion::physical_plan::execution_plan::replace_children_if_necessary;
use datafusion::physical_plan::windows::{BoundedWindowAggExec, WindowAggExec};
use datafusion::prelude::SessionConfig;
use datafusion_distributed::{
    DesiredTaskCountEvent, DesiredTaskCountEventResponse, DistributedConfig, DistributedExec,
    DistributedExt, NetworkBoundaryExt, NetworkShuffleExec, ScaleUpLeafNodeEvent,
    ScaleUpLeafNodeEventResponse, SessionStateBuilderExt,
};
use futures::FutureExt;

use super::Plan;
use super::codec::Codec;
use super::colocation::colocate;
use super::coordinator::CoordinatorExec;
use super::local::reveal;
use super::routing::Routing;
use super::scan::RangeScanExec;
use super::snapshot_scan::SnapshotScanExec;

/// Distributes a plan that has [`RangeScanExec`] or [`SnapshotScanExec`] leaves, and finishes any
/// other.
#[derive(Debug)]
pub(crate) struct Stages {
    /// Applies the rules whose operators have no wire form.
    pub(crate) finish: fn(Plan, &ConfigOptions) -> Result<Plan>,
}

impl PhysicalOptimizerRule for Stages {
    fn name(&self) -> &str {
        "Stages"
    }

    fn schema_check(&self) -> bool {
        true
    }

    fn optimize(&self, plan: Plan, config: &ConfigOptions) -> Result<Plan> {
        if let Some(routing) = routing_of(&plan) {
            match cut(Arc::clone(&plan), &routing, config) {
                Ok(stages) => {
                    let head = finish_head(stages, |plan| (self.finish)(plan, config))?;
                    return Ok(CoordinatorExec::over(head, routing));
                }
                Err(error) => tracing::debug!(%error, "a query runs on its coordinator alone"),
            }
        }
        (self.finish)(plan, config)
    }
}

fn routing_of(plan: &Plan) -> Option<Arc<Routing>> {
    if let Some(scan) = plan.downcast_ref::<SnapshotScanExec>() {
        return scan.routing.clone();
    }
    match plan.downcast_ref::<RangeScanExec>() {
        Some(scan) => scan.routing.clone(),
        None => plan.children().into_iter().find_map(routing_of),
    }
}

/// Hands an optimized plan to the library, which can only wrap a planner.
#[derive(Debug)]
struct Planned(Plan);

#[async_trait]
impl QueryPlanner for Planned {
    async fn create_physical_plan(&self, _: &LogicalPlan, _: &dyn Session) -> Result<Plan> {
        Ok(Arc::clone(&self.0))
    }
}

/// Returns the plan as the stages of a `DistributedExec`.
fn cut(plan: Plan, routing: &Routing, options: &ConfigOptions) -> Result<Plan> {
    let (codec, tasks) = (Codec::on(&routing.node)?, routing.nodes.len());
    let plan = colocate(&plan, &|plan| stays(plan, &codec))?;
    let checker = codec.clone();
    let task_count = move |event: DesiredTaskCountEvent<'_>| {
        if event.plan.is::<RangeScanExec>() || event.plan.is::<SnapshotScanExec>() {
            return Some(Ok(DesiredTaskCountEventResponse::desired(tasks)));
        }
        stays(event.plan, &checker).then(|| Ok(DesiredTaskCountEventResponse::maximum(1)))
    };
    // A scan chooses its ranges when it runs, and the library must not split scans of files.
    let same_leaf = |event: ScaleUpLeafNodeEvent<'_>| {
        Some(Ok(ScaleUpLeafNodeEventResponse::new(Arc::clone(event.plan))))
    };
    let config = SessionConfig::from(options.clone())
        .with_distributed_option_extension(DistributedConfig::default())
        .with_distributed_desired_task_count_handler(task_count)
        .with_distributed_scale_up_leaf_node_handler(same_leaf)
        .with_distributed_max_tasks_per_stage(tasks)?
        .with_distributed_children_isolator_unions(false)?
        .with_distributed_metrics_collection(routing.is_analyzed)?;
    let state = SessionStateBuilder::new()
        .with_config(config)
        .with_runtime_env(routing.node.context().runtime_env())
        .with_query_planner(Arc::new(Planned(plan)))
        .with_distributed_planner()
        .build();
    let unused = LogicalPlan::default();
    let stages = state.query_planner().create_physical_plan(&unused, &state).now_or_never();
    let stages = stages.ok_or_else(|| internal_datafusion_err!("the planner waited"))??;
    if !stages.is::<DistributedExec>() {
        return not_impl_err!("no stage can have several tasks");
    }
    let stages = reveal(stages)?;
    stages.apply(|plan| {
        if plan.as_network_boundary().is_some_and(|it| 1 < it.input_stage().task_count()) {
            if plan.is::<NetworkShuffleExec>() && plan.output_ordering().is_some() {
                return not_impl_err!("a shuffle does not keep the order of its rows");
            }
            let stage = without_inputs(Arc::clone(plan.children()[0]))?;
            let received = codec.decode(&codec.encode(Arc::clone(&stage))?)?;
            let is_unsorted =
                stage.output_ordering().is_some() && received.output_ordering().is_none();
            if is_unsorted || received.exists(lacks_order)? {
                return not_impl_err!("a stage relies on an order that its workers cannot prove");
            }
        }
        Ok(TreeNodeRecursion::Continue)
    })?;
    Ok(stages)
}

/// Returns true if the operator must run on the coordinator, in a single task.
fn stays(plan: &Plan, codec: &Codec) -> bool {
    let mut is_portable = true;
    let visited = plan.apply_expressions(&mut |expr| {
        is_portable &= codec.is_portable(expr);
        Ok(TreeNodeRecursion::Continue)
    });
    // Several tasks would each take different rows for the same limit.
    let is_limit = plan.is::<CoalescePartitionsExec>() && plan.fetch().is_some();
    plan.children().is_empty()
        || is_limit
        || visited.is_err()
        || !is_portable
        || has_window_option(plan)
}

/// Returns true if a window function has an option that the wire form drops. DataFusion shows these
/// options only in its debug output.
fn has_window_option(plan: &Plan) -> bool {
    let whole = plan.downcast_ref().map(WindowAggExec::window_expr);
    let bounded = plan.downcast_ref().map(BoundedWindowAggExec::window_expr);
    let functions = format!("{:?}", whole.or(bounded));
    let options = ["ignore_nulls: true", "is_reversed: true", "filter: Some"];
    options.iter().any(|option| functions.contains(option))
}

/// Replaces each topmost network boundary.
fn map_boundaries(plan: Plan, mut replace: impl FnMut(Plan) -> Result<Plan>) -> Result<Plan> {
    plan.transform_down(|plan| match plan.is_network_boundary() {
        true => Ok(Transformed::new(replace(plan)?, true, TreeNodeRecursion::Jump)),
        false => Ok(Transformed::no(plan)),
    })
    .data()
}

/// Returns a stage without the stages that it reads, as a worker receives it.
fn without_inputs(stage: Plan) -> Result<Plan> {
    map_boundaries(stage, |boundary| {
        let nothing = Arc::new(EmptyExec::new(boundary.schema()));
        replace_children_if_necessary(boundary, vec![nothing])
    })
}

/// Returns true if an input is not known to have the order that the operator needs. The optimizer
/// drops sort keys that are constant or equal to another, and a worker does not know which are.
fn lacks_order(plan: &Plan) -> Result<bool> {
    for (input, required) in plan.children().into_iter().zip(plan.required_input_ordering()) {
        if let Some(OrderingRequirements::Hard(mut orders)) = required
            && !input
                .equivalence_properties()
                .ordering_satisfy_requirement(orders.swap_remove(0))?
        {
            return Ok(true);
        }
    }
    let whole = plan.downcast_ref().map(WindowAggExec::partition_by_sort_keys);
    let bounded = plan.downcast_ref().map(BoundedWindowAggExec::partition_by_sort_keys);
    Ok(whole.or(bounded).is_some_and(|keys| keys.is_err()))
}

/// Applies `finish` to the stage that the coordinator executes. Tasks finish the others.
fn finish_head(stages: Plan, finish: impl FnOnce(Plan) -> Result<Plan>) -> Result<Plan> {
    let mut boundaries = VecDeque::new();
    let stages = map_boundaries(stages, |boundary| {
        boundaries.push_back(Arc::clone(&boundary));
        Ok(boundary)
    })?;
    map_boundaries(finish(stages)?, |finished| Ok(boundaries.pop_front().unwrap_or(finished)))
}
