//! Barriers in physical plans.
//!
//! The operator exists only while the physical rules run. It takes no filter, projection or sort
//! from above. It is removed before a plan is cut into stages, so it needs no wire form.

use std::fmt;
use std::sync::Arc;

use alluvium_sql::tree::{PlanTree, Tree};
use async_trait::async_trait;
use datafusion::catalog::Session;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNodeRecursion};
use datafusion::common::{Result, Statistics};
use datafusion::execution::context::QueryPlanner;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::logical_expr::physical_planning_context::PhysicalPlanningContext;
use datafusion::logical_expr::{LogicalPlan, UserDefinedLogicalNode};
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_optimizer::PhysicalOptimizerRule;
use datafusion::physical_plan::execution_plan::CardinalityEffect;
use datafusion::physical_plan::statistics::{ChildStats, StatisticsArgs};
use datafusion::physical_plan::{DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties};
use datafusion::physical_planner::{DefaultPhysicalPlanner, ExtensionPlanner, PhysicalPlanner};

use super::{Barrier, input_of, leakproof};
use crate::optimizer::{date_filters, join_keys};

type Plan = Arc<dyn ExecutionPlan>;

/// DataFusion's planner, which also plans barriers.
#[derive(Debug)]
pub(crate) struct BarrierPlanner;

/// Removes the barriers. No later rule may move an expression that can fail below a filter.
#[derive(Debug)]
pub(crate) struct RemoveBarriers;

/// The treatment of the barriers in one plan.
enum Barriers {
    Kept,
    /// Nothing in the plan can leak, so top-k and join filters may reach the scans.
    Omitted,
}

#[derive(Debug)]
struct BarrierExec {
    input: Plan,
}

#[async_trait]
impl QueryPlanner for BarrierPlanner {
    async fn create_physical_plan(
        &self,
        plan: &LogicalPlan,
        session: &dyn Session,
    ) -> Result<Plan> {
        let mut has_barrier = false;
        plan.visit_all(|node| {
            has_barrier |= input_of(node).is_some();
            Ok(TreeNodeRecursion::Continue)
        })?;
        let is_needed = has_barrier && leakproof::any_leaks(plan)?;
        let barriers = if is_needed { Barriers::Kept } else { Barriers::Omitted };
        let planner = DefaultPhysicalPlanner::with_extension_planners(vec![Arc::new(barriers)]);
        let plan = join_keys::name_hidden_calls(date_filters::rewrite(plan)?)?;
        planner.create_physical_plan(&plan, session).await
    }
}

#[async_trait]
impl ExtensionPlanner for Barriers {
    async fn plan_extension(
        &self,
        _: &dyn PhysicalPlanner,
        node: &dyn UserDefinedLogicalNode,
        _: &[&LogicalPlan],
        inputs: &[Plan],
        _: &dyn Session,
        _: &PhysicalPlanningContext,
    ) -> Result<Option<Plan>> {
        let input = inputs.first().filter(|_| node.as_any().is::<Barrier>()).cloned();
        Ok(input.map(|input| match self {
            Barriers::Kept => Arc::new(BarrierExec { input }),
            Barriers::Omitted => input,
        }))
    }
}

impl PhysicalOptimizerRule for RemoveBarriers {
    fn name(&self) -> &str {
        "RemoveBarriers"
    }

    fn schema_check(&self) -> bool {
        true
    }

    fn optimize(&self, plan: Plan, _config: &ConfigOptions) -> Result<Plan> {
        plan.transform_up(|plan| match plan.downcast_ref::<BarrierExec>() {
            Some(barrier) => Ok(Transformed::yes(Arc::clone(&barrier.input))),
            None => Ok(Transformed::no(plan)),
        })
        .data()
    }
}

impl DisplayAs for BarrierExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

// The operator keeps the order of its input but does not say so, because a sort would pass it.
impl ExecutionPlan for BarrierExec {
    fn name(&self) -> &'static str {
        "SecurityBarrierExec"
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        self.input.properties()
    }

    fn benefits_from_input_partitioning(&self) -> Vec<bool> {
        vec![false]
    }

    fn children(&self) -> Vec<&Plan> {
        vec![&self.input]
    }

    fn apply_expressions(
        &self,
        _: &mut dyn FnMut(&Arc<dyn PhysicalExpr>) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        Ok(TreeNodeRecursion::Continue)
    }

    fn with_new_children(self: Arc<Self>, mut children: Vec<Plan>) -> Result<Plan> {
        Ok(Arc::new(BarrierExec { input: children.swap_remove(0) }))
    }

    fn execute(&self, index: usize, task: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        self.input.execute(index, task)
    }

    fn child_stats_requests(&self, partition: Option<usize>) -> Vec<ChildStats> {
        vec![ChildStats::At(partition)]
    }

    fn statistics_from_inputs(
        &self,
        inputs: &[Arc<Statistics>],
        _: &StatisticsArgs,
    ) -> Result<Arc<Statistics>> {
        Ok(Arc::clone(&inputs[0]))
    }

    fn supports_limit_pushdown(&self) -> bool {
        true
    }

    fn cardinality_effect(&self) -> CardinalityEffect {
        CardinalityEffect::Equal
    }
}
