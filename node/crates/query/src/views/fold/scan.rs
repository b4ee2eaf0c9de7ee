//! The leaf operator that reads a view's groups. The plan identifies the view, and each execution
//! supplies the rows.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use alluvium_core::ids::ViewId;
use alluvium_dataflow::copies::blocking;
use alluvium_sql::error::SqlError;
use alluvium_views::fold::Groups;
use arrow::datatypes::SchemaRef;
use datafusion::common::stats::Precision;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::common::{DataFusionError, Result, Statistics};
use datafusion::datasource::memory::MemorySourceConfig;
use datafusion::datasource::source::DataSourceExec;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::{EquivalenceProperties, PhysicalExpr};
use datafusion::physical_plan::coop::make_cooperative;
use datafusion::physical_plan::execution_plan::{Boundedness, EmissionType, SchedulingType};
use datafusion::physical_plan::statistics::StatisticsArgs;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::streaming::{PartitionStream, StreamingTableExec};
use datafusion::physical_plan::{
    ChildrenPropertiesMode, DisplayAs, DisplayFormatType, ExecutionPlan, Partitioning,
    PlanProperties, ReplaceChildrenOptions,
};
use futures::{StreamExt, TryStreamExt, stream};

use crate::scan::estimated::with_row_estimate;

/// The input of one execution, by view, in the schema of the plan's [`GroupsExec`].
#[derive(Debug, Default)]
pub(crate) struct GroupRows(pub(crate) BTreeMap<ViewId, Groups>);

/// Emits the groups that the task context holds for a view.
#[derive(Debug)]
pub(crate) struct GroupsExec {
    view: ViewId,
    schema: SchemaRef,
    /// Estimated row count: the number of groups that were read during planning.
    rows: usize,
    properties: Arc<PlanProperties>,
}

/// Groups whose parts are merged as they are consumed.
#[derive(Debug)]
struct Parts {
    groups: Groups,
    schema: SchemaRef,
}

/// Returns a scan that holds the groups itself, for a statement that scans them several times.
pub(crate) fn shared(
    groups: &Groups,
    schema: &SchemaRef,
    projection: Option<&Vec<usize>>,
    limit: Option<usize>,
) -> Result<Arc<dyn ExecutionPlan>> {
    let schema = Arc::clone(schema);
    if groups.parts() == 1 {
        let rows =
            groups.all().map_err(|error| SqlError::invalid(error.to_string()).classified())?;
        let source = MemorySourceConfig::try_new(&[rows], schema, projection.cloned())?;
        return Ok(DataSourceExec::from_data_source(
            source.with_show_sizes(false).with_limit(limit),
        ));
    }
    let parts = Arc::new(Parts { groups: groups.clone(), schema: Arc::clone(&schema) });
    let scan = StreamingTableExec::try_new(schema, vec![parts], projection, None, false, limit)?;
    Ok(with_row_estimate(Arc::new(scan), groups.row_estimate()))
}

impl PartitionStream for Parts {
    fn schema(&self) -> &SchemaRef {
        &self.schema
    }

    fn execute(&self, _: Arc<TaskContext>) -> SendableRecordBatchStream {
        let groups = self.groups.clone();
        let parts = stream::iter(0..groups.parts()).then(move |part| {
            let groups = groups.clone();
            async move {
                let merge = move || groups.part(part);
                let rows = if part == 0 { merge() } else { blocking(merge).await? };
                let rows =
                    rows.map_err(|error| SqlError::invalid(error.to_string()).classified())?;
                Ok::<_, DataFusionError>(stream::iter(rows).map(Ok))
            }
        });
        let rows = RecordBatchStreamAdapter::new(Arc::clone(&self.schema), parts.try_flatten());
        make_cooperative(Box::pin(rows))
    }
}

impl GroupsExec {
    pub(crate) fn new(view: ViewId, schema: SchemaRef, rows: usize) -> GroupsExec {
        let properties = PlanProperties::new(
            EquivalenceProperties::new(Arc::clone(&schema)),
            Partitioning::UnknownPartitioning(1),
            EmissionType::Incremental,
            Boundedness::Bounded,
        );
        let properties = properties.with_scheduling_type(SchedulingType::Cooperative);
        GroupsExec { view, schema, rows, properties: Arc::new(properties) }
    }
}

impl DisplayAs for GroupsExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = self.schema.fields().iter().map(|field| field.name().as_str());
        write!(f, "GroupsExec: [{}]", names.collect::<Vec<_>>().join(", "))
    }
}

impl ExecutionPlan for GroupsExec {
    fn name(&self) -> &'static str {
        "GroupsExec"
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn children(&self) -> Vec<&Arc<dyn ExecutionPlan>> {
        Vec::new()
    }

    fn apply_expressions(
        &self,
        _: &mut dyn FnMut(&Arc<dyn PhysicalExpr>) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        Ok(TreeNodeRecursion::Continue)
    }

    fn replace_children(
        self: Arc<Self>,
        _: Vec<Arc<dyn ExecutionPlan>>,
        _: ReplaceChildrenOptions,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        Ok(self)
    }

    fn with_new_children(
        self: Arc<Self>,
        children: Vec<Arc<dyn ExecutionPlan>>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let options = ReplaceChildrenOptions::new(ChildrenPropertiesMode::Recompute);
        self.replace_children(children, options)
    }

    fn execute(&self, _: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let rows = context.session_config().get_extension::<GroupRows>();
        let rows = rows.as_ref().and_then(|rows| rows.0.get(&self.view));
        let rows = rows
            .ok_or_else(|| SqlError::internal("a view was scanned before its groups were read"))?;
        Ok(Parts { groups: rows.clone(), schema: Arc::clone(&self.schema) }.execute(context))
    }

    // Never exact, because the next execution may read a different number of groups.
    fn statistics_from_inputs(
        &self,
        _: &[Arc<Statistics>],
        _: &StatisticsArgs,
    ) -> Result<Arc<Statistics>> {
        let mut statistics = Statistics::new_unknown(&self.schema);
        statistics.num_rows = Precision::Inexact(self.rows);
        Ok(Arc::new(statistics))
    }
}
