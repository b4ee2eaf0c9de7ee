//! Gives a scan, or another operator without statistics, an estimate of its rows.
//!
//! DataFusion builds the hash table of a join on the smaller input. If it knows the size of only
//! one, it takes that, so a table of a hundred rows would probe a million events in memory.

use std::fmt;
use std::sync::Arc;

use datafusion::common::Statistics;
use datafusion::common::stats::Precision;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::error::Result;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_plan::metrics::MetricsSet;
use datafusion::physical_plan::projection::ProjectionExec;
use datafusion::physical_plan::statistics::StatisticsArgs;
use datafusion::physical_plan::{
    ChildrenPropertiesMode, DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties,
    ReplaceChildrenOptions,
};

type Plan = Arc<dyn ExecutionPlan>;

/// An operator that differs from the wrapped one only in its statistics. It hides what that
/// requires of its inputs, so an operator with inputs must be unwrapped before exchanges are
/// planned.
#[derive(Debug)]
struct Estimated {
    plan: Plan,
    row_count: usize,
}

/// Returns a plan that runs `plan`, and tells the optimizer that it has about `row_count` rows.
pub(crate) fn with_row_estimate(plan: Plan, row_count: usize) -> Plan {
    Arc::new(Estimated { plan, row_count })
}

/// The inverse of [`with_row_estimate`]. Returns `None` for any other plan.
pub(crate) fn without_row_estimate(plan: &Plan) -> Option<&Plan> {
    plan.downcast_ref::<Estimated>().map(|estimated| &estimated.plan)
}

impl Estimated {
    fn around(&self, plan: Plan) -> Plan {
        with_row_estimate(plan, self.row_count)
    }
}

impl DisplayAs for Estimated {
    fn fmt_as(&self, format: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.plan.fmt_as(format, f)
    }
}

impl ExecutionPlan for Estimated {
    fn name(&self) -> &str {
        self.plan.name()
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        self.plan.properties()
    }

    fn children(&self) -> Vec<&Plan> {
        self.plan.children()
    }

    fn apply_expressions(
        &self,
        visit: &mut dyn FnMut(&Arc<dyn PhysicalExpr>) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        self.plan.apply_expressions(visit)
    }

    fn replace_children(
        self: Arc<Self>,
        children: Vec<Plan>,
        options: ReplaceChildrenOptions,
    ) -> Result<Plan> {
        Ok(self.around(Arc::clone(&self.plan).replace_children(children, options)?))
    }

    fn with_new_children(self: Arc<Self>, children: Vec<Plan>) -> Result<Plan> {
        let options = ReplaceChildrenOptions::new(ChildrenPropertiesMode::Recompute);
        self.replace_children(children, options)
    }

    fn execute(&self, index: usize, task: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        self.plan.execute(index, task)
    }

    fn metrics(&self) -> Option<MetricsSet> {
        self.plan.metrics()
    }

    fn fetch(&self) -> Option<usize> {
        self.plan.fetch()
    }

    fn with_fetch(&self, limit: Option<usize>) -> Option<Plan> {
        self.plan.with_fetch(limit).map(|plan| self.around(plan))
    }

    fn try_swapping_with_projection(&self, projection: &ProjectionExec) -> Result<Option<Plan>> {
        Ok(self.plan.try_swapping_with_projection(projection)?.map(|plan| self.around(plan)))
    }

    // The count is never exact, or DataFusion would answer `count(*)` from it.
    fn statistics_from_inputs(
        &self,
        _: &[Arc<Statistics>],
        _: &StatisticsArgs,
    ) -> Result<Arc<Statistics>> {
        let mut statistics = Statistics::new_unknown(&self.schema());
        let limit = self.fetch().unwrap_or(usize::MAX);
        statistics.num_rows = Precision::Inexact(self.row_count.min(limit));
        Ok(Arc::new(statistics))
    }
}
