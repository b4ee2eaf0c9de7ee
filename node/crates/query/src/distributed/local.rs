//! Hides an operator from the library while that cuts a plan into stages.
//!
//! The library recognizes exchanges and joins by their types, and puts the network around each. A
//! hidden one stays within its task.

use std::fmt;
use std::sync::Arc;

use alluvium_sql::tree::Tree;
use datafusion::common::Result;
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNodeRecursion};
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_plan::execution_plan::replace_children_if_necessary;
use datafusion::physical_plan::{DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties};

use super::Plan;
use super::codec::Expression;

#[derive(Debug)]
struct LocalExec(Plan);

/// Hides the root of a plan.
pub(super) fn hide(plan: Plan) -> Plan {
    Arc::new(LocalExec(plan))
}

/// Returns the root of a plan, if it is hidden.
pub(super) fn hidden(plan: &Plan) -> Option<Plan> {
    plan.downcast_ref::<LocalExec>().map(|local| Arc::clone(&local.0))
}

/// Restores all hidden operators.
pub(super) fn reveal(plan: Plan) -> Result<Plan> {
    plan.transform_up(|plan| Ok(hidden(&plan).map_or(Transformed::no(plan), Transformed::yes)))
        .data()
}

impl DisplayAs for LocalExec {
    fn fmt_as(&self, format: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt_as(format, f)
    }
}

impl ExecutionPlan for LocalExec {
    fn name(&self) -> &'static str {
        "LocalExec"
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        self.0.properties()
    }

    fn children(&self) -> Vec<&Plan> {
        self.0.children()
    }

    fn apply_expressions(
        &self,
        visit: &mut dyn FnMut(&Expression) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        self.0.apply_expressions(visit)
    }

    fn with_new_children(self: Arc<Self>, children: Vec<Plan>) -> Result<Plan> {
        replace_children_if_necessary(Arc::clone(&self.0), children).map(hide)
    }

    fn execute(&self, index: usize, task: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        self.0.execute(index, task)
    }
}
