//! The filter of a lookup whose plan serves all values: what is looked for comes with each run.
//!
//! The engine's own filter has its values in it. Made anew for each lookup, it would work out what
//! follows from them for the plan above, which takes longer than to read a group.

use std::fmt;
use std::sync::Arc;

use arrow::array::RecordBatch;
use datafusion::common::Result;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_plan::filter::{FilterExec, batch_filter};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{
    ChildrenPropertiesMode, DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties,
    ReplaceChildrenOptions,
};
use futures::StreamExt;

use crate::error::SqlError;

/// What one run looks for: a condition on the rows that come to its [`MatchExec`].
#[derive(Debug)]
pub(crate) struct Wanted(pub(crate) Arc<dyn PhysicalExpr>);

/// See the module.
#[derive(Debug)]
pub(crate) struct MatchExec {
    input: Arc<dyn ExecutionPlan>,
    /// Places of the columns that go on; all of them if `None`.
    columns: Option<Arc<[usize]>>,
    /// Those of the filter whose place it takes. What they say of values was of use while the plan
    /// was made.
    properties: Arc<PlanProperties>,
}

impl MatchExec {
    /// Takes the place of a filter in a plan that is made.
    pub(crate) fn instead_of(filter: &FilterExec) -> MatchExec {
        MatchExec {
            input: Arc::clone(filter.input()),
            columns: filter.projection().clone(),
            properties: Arc::clone(filter.properties()),
        }
    }
}

impl DisplayAs for MatchExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("MatchExec")
    }
}

impl ExecutionPlan for MatchExec {
    fn name(&self) -> &'static str {
        "MatchExec"
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn children(&self) -> Vec<&Arc<dyn ExecutionPlan>> {
        vec![&self.input]
    }

    fn apply_expressions(
        &self,
        _: &mut dyn FnMut(&Arc<dyn PhysicalExpr>) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        Ok(TreeNodeRecursion::Continue)
    }

    fn replace_children(
        self: Arc<Self>,
        mut children: Vec<Arc<dyn ExecutionPlan>>,
        _: ReplaceChildrenOptions,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let input = children.pop().ok_or_else(|| SqlError::internal("a filter has an input"))?;
        let (columns, properties) = (self.columns.clone(), Arc::clone(&self.properties));
        Ok(Arc::new(MatchExec { input, columns, properties }))
    }

    fn with_new_children(
        self: Arc<Self>,
        children: Vec<Arc<dyn ExecutionPlan>>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let options = ReplaceChildrenOptions::new(ChildrenPropertiesMode::Recompute);
        self.replace_children(children, options)
    }

    fn execute(
        &self,
        partition: usize,
        context: Arc<TaskContext>,
    ) -> Result<SendableRecordBatchStream> {
        let wanted = context.session_config().get_extension::<Wanted>();
        let wanted = wanted.ok_or_else(|| SqlError::internal("a lookup looks for nothing"))?;
        let columns = self.columns.clone();
        let rows = self.input.execute(partition, context)?;
        let rows = rows.map(move |batch| matching(&batch?, &wanted, columns.as_deref()));
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), rows)))
    }
}

fn matching(
    batch: &RecordBatch,
    wanted: &Wanted,
    columns: Option<&[usize]>,
) -> Result<RecordBatch> {
    let batch = batch_filter(batch, &wanted.0)?;
    match columns {
        Some(columns) => Ok(batch.project(columns)?),
        None => Ok(batch),
    }
}
