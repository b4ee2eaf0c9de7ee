//! Gives a streaming scan an estimate of its rows.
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
use datafusion::physical_plan::streaming::StreamingTableExec;
use datafusion::physical_plan::{
    ChildrenPropertiesMode, DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties,
    ReplaceChildrenOptions,
};

type Plan = Arc<dyn ExecutionPlan>;

/// A scan that differs from the wrapped one only in its statistics.
#[derive(Debug)]
struct EstimatedScan {
    scan: Plan,
    row_count: usize,
}

/// Returns a plan that runs `scan`, and tells the optimizer that it has about `row_count` rows.
pub(crate) fn with_row_estimate(scan: StreamingTableExec, row_count: usize) -> Plan {
    Arc::new(EstimatedScan { scan: Arc::new(scan), row_count })
}

impl EstimatedScan {
    fn around(&self, scan: Plan) -> Plan {
        Arc::new(EstimatedScan { scan, row_count: self.row_count })
    }
}

impl DisplayAs for EstimatedScan {
    fn fmt_as(&self, format: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.scan.fmt_as(format, f)
    }
}

impl ExecutionPlan for EstimatedScan {
    fn name(&self) -> &str {
        self.scan.name()
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        self.scan.properties()
    }

    fn children(&self) -> Vec<&Plan> {
        Vec::new()
    }

    fn apply_expressions(
        &self,
        visit: &mut dyn FnMut(&Arc<dyn PhysicalExpr>) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        self.scan.apply_expressions(visit)
    }

    fn replace_children(self: Arc<Self>, _: Vec<Plan>, _: ReplaceChildrenOptions) -> Result<Plan> {
        Ok(self)
    }

    fn with_new_children(self: Arc<Self>, children: Vec<Plan>) -> Result<Plan> {
        let options = ReplaceChildrenOptions::new(ChildrenPropertiesMode::Recompute);
        self.replace_children(children, options)
    }

    fn execute(&self, index: usize, task: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        self.scan.execute(index, task)
    }

    fn metrics(&self) -> Option<MetricsSet> {
        self.scan.metrics()
    }

    fn fetch(&self) -> Option<usize> {
        self.scan.fetch()
    }

    fn with_fetch(&self, limit: Option<usize>) -> Option<Plan> {
        self.scan.with_fetch(limit).map(|scan| self.around(scan))
    }

    fn try_swapping_with_projection(&self, projection: &ProjectionExec) -> Result<Option<Plan>> {
        Ok(self.scan.try_swapping_with_projection(projection)?.map(|scan| self.around(scan)))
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
