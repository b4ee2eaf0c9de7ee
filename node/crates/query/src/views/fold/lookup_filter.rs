//! The filter of a generic lookup plan, whose predicate is supplied with each execution.
//!
//! DataFusion's filter embeds its predicate. Recreating it for each lookup would recompute the plan
//! properties, which takes longer than reading a group.

use std::fmt;
use std::sync::Arc;

use alluvium_sql::error::SqlError;
use arrow::array::{RecordBatch, RecordBatchOptions};
use datafusion::common::Result;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_plan::filter::{FilterExec, batch_filter};
use datafusion::physical_plan::projection::ProjectionExec;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{
    ChildrenPropertiesMode, DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties,
    ReplaceChildrenOptions,
};
use futures::StreamExt;

use super::scan::GroupsExec;

/// The predicate of one execution, applied by its [`LookupFilterExec`].
#[derive(Debug)]
pub(crate) struct LookupPredicate(pub(crate) Arc<dyn PhysicalExpr>);

/// A filter that takes its predicate from the task context.
#[derive(Debug)]
pub(crate) struct LookupFilterExec {
    input: Arc<dyn ExecutionPlan>,
    /// The indexes of the output columns, or `None` for all columns.
    columns: Option<Arc<[usize]>>,
    /// The properties of the replaced filter. Their claims about values were only used in planning.
    properties: Arc<PlanProperties>,
}

impl LookupFilterExec {
    /// Creates the replacement for a filter in a fully optimized plan.
    pub(crate) fn instead_of(filter: &FilterExec) -> LookupFilterExec {
        LookupFilterExec {
            input: Arc::clone(filter.input()),
            columns: filter.projection().clone(),
            properties: Arc::clone(filter.properties()),
        }
    }
}

impl DisplayAs for LookupFilterExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("LookupFilterExec")
    }
}

impl ExecutionPlan for LookupFilterExec {
    fn name(&self) -> &'static str {
        "LookupFilterExec"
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
        let input =
            children.pop().ok_or_else(|| SqlError::internal("a lookup filter has no input"))?;
        let (columns, properties) = (self.columns.clone(), Arc::clone(&self.properties));
        Ok(Arc::new(LookupFilterExec { input, columns, properties }))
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
        let wanted = context.session_config().get_extension::<LookupPredicate>();
        let wanted = wanted.ok_or_else(|| SqlError::internal("a lookup has no predicate"))?;
        let columns = self.columns.clone();
        let rows = self.input.execute(partition, context)?;
        let rows = rows.map(move |batch| matching(&batch?, &wanted, columns.as_deref()));
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), rows)))
    }
}

/// Runs a generic plan over the groups of its view without the streams, metrics and context of an
/// execution, which cost more than a few rows do. Returns `None` if the plan has other operators
/// than its filter and projections.
pub(crate) fn evaluate(
    plan: &dyn ExecutionPlan,
    groups: &RecordBatch,
    wanted: &LookupPredicate,
) -> Option<Result<RecordBatch>> {
    if let Some(filter) = plan.downcast_ref::<LookupFilterExec>() {
        let rows = evaluate(filter.input.as_ref(), groups, wanted)?;
        return Some(rows.and_then(|rows| matching(&rows, wanted, filter.columns.as_deref())));
    }
    let Some(projection) = plan.downcast_ref::<ProjectionExec>() else {
        return plan.is::<GroupsExec>().then(|| Ok(groups.clone()));
    };
    Some(evaluate(projection.input().as_ref(), groups, wanted)?.and_then(|rows| {
        if rows.num_rows() == 0 {
            return Ok(RecordBatch::new_empty(plan.schema()));
        }
        let columns = projection.expr().iter();
        let columns = columns.map(|it| it.expr.evaluate(&rows)?.into_array(rows.num_rows()));
        let options = RecordBatchOptions::new().with_row_count(Some(rows.num_rows()));
        Ok(RecordBatch::try_new_with_options(
            plan.schema(),
            columns.collect::<Result<_>>()?,
            &options,
        )?)
    }))
}

fn matching(
    batch: &RecordBatch,
    wanted: &LookupPredicate,
    columns: Option<&[usize]>,
) -> Result<RecordBatch> {
    let batch = batch_filter(batch, &wanted.0)?;
    match columns {
        Some(columns) => Ok(batch.project(columns)?),
        None => Ok(batch),
    }
}
