//! The leaf of a distributed plan that reads the slices of a table, or the shards of a view.
//!
//! The coordinator has leased a snapshot of each. The task on the snapshot's node scans it. If the
//! statement has no task there, the coordinator's pulls the rows.

use std::fmt;
use std::sync::Arc;

use alluvium_core::codec::{Reader, Writer};
use alluvium_core::ids::NodeId;
use alluvium_dataflow::remote::RemoteRows;
use alluvium_dataflow::request::{ShardRequest, decode_rows};
use alluvium_formats::wire;
use alluvium_sql::error::SqlError;
use arrow::datatypes::SchemaRef;
use bytes::Bytes;
use datafusion::common::stats::Precision;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::common::{DataFusionError, Result, Statistics};
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::EquivalenceProperties;
use datafusion::physical_plan::execution_plan::{Boundedness, EmissionType};
use datafusion::physical_plan::metrics::{ExecutionPlanMetricsSet, MetricBuilder, MetricsSet};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{
    DisplayAs, DisplayFormatType, ExecutionPlan, Partitioning, PlanProperties, StatisticsArgs,
};
use datafusion_distributed::DistributedTaskContext;
use futures::{StreamExt, TryStreamExt, stream};

use super::Plan;
use super::codec::Expression;
use super::routing::Routing;
use super::scan::LocalNode;
use crate::integers::to_usize;

/// Scans leased snapshots, in no order.
#[derive(Clone, Debug)]
pub(crate) struct SnapshotScanExec {
    scan: Arc<SnapshotScan>,
    node: Arc<dyn LocalNode>,
    /// The nodes of the statement and the leases, which only its coordinator has.
    pub(super) routing: Option<Arc<Routing>>,
    leases: Option<Arc<RemoteRows>>,
    properties: Arc<PlanProperties>,
    metrics: ExecutionPlanMetricsSet,
}

/// What all tasks know of the scan.
#[derive(Debug)]
struct SnapshotScan {
    name: String,
    /// All columns of the rows.
    schema: SchemaRef,
    projection: Vec<usize>,
    /// The number of plan partitions in each task.
    partitions: usize,
    parts: Vec<Part>,
}

/// The scan of one snapshot.
#[derive(Clone, Debug)]
struct Part {
    holder: NodeId,
    task: usize,
    request: Bytes,
}

impl SnapshotScanExec {
    /// Creates the operator for a result of [`RemoteRows::scans`].
    pub(crate) fn new(
        name: &str,
        leases: &Arc<RemoteRows>,
        scans: Vec<(Option<NodeId>, ShardRequest)>,
        schema: &SchemaRef,
        projection: &[usize],
        routing: Arc<Routing>,
    ) -> Result<SnapshotScanExec, SqlError> {
        let parts = scans.into_iter().map(|(holder, request)| {
            let holder = holder.unwrap_or(routing.nodes[0]);
            let task = routing.nodes.iter().position(|node| *node == holder).unwrap_or(0);
            Part { holder, task, request: request.encode() }
        });
        let scan = SnapshotScan {
            name: name.to_owned(),
            schema: Arc::clone(schema),
            projection: projection.to_vec(),
            // With one plan partition, DataFusion would take the rows of one task for all.
            partitions: routing.node.config().target_partitions().max(2),
            parts: parts.collect(),
        };
        let operator = SnapshotScanExec::on(&routing.node, scan)?;
        Ok(SnapshotScanExec {
            routing: Some(routing),
            leases: Some(Arc::clone(leases)),
            ..operator
        })
    }

    fn on(node: &Arc<dyn LocalNode>, scan: SnapshotScan) -> Result<SnapshotScanExec, SqlError> {
        let properties = Arc::new(PlanProperties::new(
            EquivalenceProperties::new(Arc::new(scan.schema.project(&scan.projection)?)),
            Partitioning::UnknownPartitioning(scan.partitions),
            EmissionType::Incremental,
            Boundedness::Bounded,
        ));
        let metrics = ExecutionPlanMetricsSet::new();
        Ok(SnapshotScanExec {
            scan: Arc::new(scan),
            node: Arc::clone(node),
            routing: None,
            leases: None,
            properties,
            metrics,
        })
    }

    pub(super) fn encode(&self) -> Bytes {
        let SnapshotScan { name, schema, projection, partitions, parts } = &*self.scan;
        let mut to = Writer::new();
        to.text(name);
        to.bytes(&wire::encode_schema(schema));
        to.count(projection.len());
        projection.iter().chain([partitions]).for_each(|number| to.u64(*number as u64));
        to.count(parts.len());
        for Part { holder, task, request } in parts {
            to.u64(holder.0);
            to.u64(*task as u64);
            to.bytes(request);
        }
        to.finish()
    }

    pub(super) fn decode(bytes: &[u8], node: &Arc<dyn LocalNode>) -> Result<Self, SqlError> {
        let mut from = Reader::new(bytes);
        let name = from.text()?.to_owned();
        let (schema, _) = wire::decode_batches(Bytes::copy_from_slice(from.bytes()?))
            .map_err(SqlError::unavailable)?;
        let projection = (0..from.count(8)?).map(|_| from.u64().map(to_usize));
        let projection = projection.collect::<Result<_, _>>()?;
        let partitions = to_usize(from.u64()?).max(1);
        let mut parts = Vec::new();
        for _ in 0..from.count(20)? {
            let holder = NodeId(from.u64()?);
            let task = to_usize(from.u64()?);
            parts.push(Part { holder, task, request: Bytes::copy_from_slice(from.bytes()?) });
        }
        from.end()?;
        SnapshotScanExec::on(node, SnapshotScan { name, schema, projection, partitions, parts })
    }
}

impl DisplayAs for SnapshotScanExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let holders = Vec::from_iter(self.scan.parts.iter().map(|part| part.holder.to_string()));
        write!(f, "SnapshotScanExec: rows={}, holders=[{}]", self.scan.name, holders.join(", "))
    }
}

impl ExecutionPlan for SnapshotScanExec {
    fn name(&self) -> &'static str {
        "SnapshotScanExec"
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn children(&self) -> Vec<&Plan> {
        Vec::new()
    }

    fn apply_expressions(
        &self,
        _: &mut dyn FnMut(&Expression) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        Ok(TreeNodeRecursion::Continue)
    }

    fn with_new_children(self: Arc<Self>, _: Vec<Plan>) -> Result<Plan> {
        Ok(Arc::new(SnapshotScanExec {
            metrics: ExecutionPlanMetricsSet::new(),
            ..Self::clone(&self)
        }))
    }

    fn execute(&self, index: usize, task: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let DistributedTaskContext { task_index, task_count } =
            *DistributedTaskContext::from_ctx(&task);
        let own = self.scan.parts.iter().filter(|part| task_count == 1 || part.task == task_index);
        let own = Vec::from_iter(own.skip(index).step_by(self.scan.partitions).cloned());

        let node = Arc::clone(&self.node);
        let responses = stream::iter(own).then(move |part| {
            let node = Arc::clone(&node);
            async move {
                // The first message tells the order of the rows.
                let mut response = node.ask_holder(part.holder, part.request).await?;
                response.try_next().await?;
                Ok::<_, SqlError>(response)
            }
        });

        // The clone keeps the leases until the last snapshot has been read.
        let operator = Arc::new(self.clone());
        let output_rows = MetricBuilder::new(&self.metrics).output_rows(index);
        let rows = responses.try_flatten().map(move |message| {
            let rows = decode_rows(message?, &operator.scan.schema)?;
            output_rows.add(rows.num_rows());
            Ok::<_, DataFusionError>(rows.project(&operator.scan.projection)?)
        });
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), rows)))
    }

    fn metrics(&self) -> Option<MetricsSet> {
        Some(self.metrics.clone_inner())
    }

    fn statistics_from_inputs(
        &self,
        _: &[Arc<Statistics>],
        _: &StatisticsArgs,
    ) -> Result<Arc<Statistics>> {
        let mut statistics = Statistics::new_unknown(&self.schema());
        if let Some(leases) = &self.leases {
            statistics.num_rows =
                Precision::Inexact(to_usize(leases.progress().rows.unsigned_abs()));
        }
        Ok(Arc::new(statistics))
    }
}
