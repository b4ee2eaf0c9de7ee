//! The root of a distributed plan, which connects the library's coordinator to the nodes.

use std::fmt;
use std::sync::{Arc, OnceLock};

use datafusion::common::Result;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_plan::metrics::MetricsSet;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties};
use datafusion_distributed::{
    DistributedExt, DistributedMetricsFormat, RouteTasksEvent, RouteTasksEventResponse,
    rewrite_distributed_plan_with_metrics,
};
use futures::{StreamExt, stream};

use super::batches::RECEIVED;
use super::channel::{Channels, url_of};
use super::codec::Expression;
use super::routing::Routing;
use super::{Plan, metrics};

/// Executes the library's `DistributedExec` on the nodes of `routing`.
#[derive(Debug)]
pub(super) struct CoordinatorExec {
    stages: Plan,
    routing: Arc<Routing>,
    /// The stages with the metrics of all their tasks, once an analyzed statement has ended.
    analyzed: Arc<OnceLock<Plan>>,
}

impl CoordinatorExec {
    pub(super) fn over(stages: Plan, routing: Arc<Routing>) -> Plan {
        Arc::new(CoordinatorExec { stages, routing, analyzed: Arc::default() })
    }
}

impl DisplayAs for CoordinatorExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let nodes = Vec::from_iter(self.routing.nodes.iter().map(ToString::to_string));
        write!(f, "CoordinatorExec: nodes=[{}]", nodes.join(", "))
    }
}

impl ExecutionPlan for CoordinatorExec {
    fn name(&self) -> &'static str {
        "CoordinatorExec"
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        self.stages.properties()
    }

    fn children(&self) -> Vec<&Plan> {
        vec![self.analyzed.get().unwrap_or(&self.stages)]
    }

    fn apply_expressions(
        &self,
        _: &mut dyn FnMut(&Expression) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        Ok(TreeNodeRecursion::Continue)
    }

    fn with_new_children(self: Arc<Self>, mut children: Vec<Plan>) -> Result<Plan> {
        Ok(CoordinatorExec::over(children.swap_remove(0), Arc::clone(&self.routing)))
    }

    fn execute(&self, index: usize, task: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let urls = Vec::from_iter(self.routing.nodes.iter().copied().map(url_of));
        // A stage has one task, which then runs on the coordinator, or one for each node.
        let route = move |event: RouteTasksEvent<'_>| {
            Some(Ok(RouteTasksEventResponse::new(urls.get(..event.task_count)?.to_vec())))
        };
        let config = task.session_config().clone().with_distributed_route_tasks_handler(route);
        let config =
            config.with_distributed_channel_resolver(Channels::of_coordinator(&self.routing));
        let context = self.routing.node.context().with_runtime(task.runtime_env());
        let rows = self.stages.execute(index, Arc::new(context.with_session_config(config)))?;
        if !self.routing.is_analyzed {
            // The stages have the leases of the snapshots that their tasks scan.
            let stages = Arc::clone(&self.stages);
            let rows = rows.inspect(move |_| {
                let _until_the_end = &stages;
            });
            return Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), rows)));
        }
        let (stages, analyzed) = (Arc::clone(&self.stages), Arc::clone(&self.analyzed));
        let analysis = stream::once(async move {
            let format = DistributedMetricsFormat::Aggregated;
            let rewritten = rewrite_distributed_plan_with_metrics(stages, format).await;
            rewritten.map(|plan| drop(analyzed.set(plan))).err().map(Err)
        });
        let rows = rows.chain(analysis.filter_map(std::future::ready));
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), rows)))
    }

    fn metrics(&self) -> Option<MetricsSet> {
        let mut all = MetricsSet::new();
        all.push(metrics::count(RECEIVED, metrics::total(self.analyzed.get()?, RECEIVED)));
        Some(all)
    }
}
