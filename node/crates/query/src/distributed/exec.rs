//! The leaf operator that reads rows from plan fragments on other nodes.

use std::fmt;
use std::sync::Arc;

use alluvium_core::ids::{Offset, PartitionNumber};
use alluvium_core::meta::access::caller::Caller;
use alluvium_core::stream::StreamDefinition;
use alluvium_formats::wire;
use arrow::array::RecordBatch;
use arrow::datatypes::{Schema, SchemaRef};
use bytes::Bytes;
use datafusion::common::runtime::SpawnedTask;
use datafusion::common::stats::Precision;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::common::{Result, Statistics};
use datafusion::error::DataFusionError;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::{EquivalenceProperties, PhysicalExpr};
use datafusion::physical_plan::execution_plan::{Boundedness, EmissionType};
use datafusion::physical_plan::metrics::{
    Count, ExecutionPlanMetricsSet, MetricBuilder, MetricsSet,
};
use datafusion::physical_plan::statistics::StatisticsArgs;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{
    ChildrenPropertiesMode, DisplayAs, DisplayFormatType, ExecutionPlan, Partitioning,
    PlanProperties, ReplaceChildrenOptions,
};
use futures::TryStreamExt;
use tokio::sync::Semaphore;

use super::step::Step;
use super::{Fragment, Order, Request};
use crate::error::SqlError;
use crate::host::{FragmentOutput, RemotePartition};
use crate::integers::to_usize;
use crate::output;

/// Maximum number of a scan's fragments that wait for their first rows at once. This keeps all
/// nodes of a cluster busy without starting the thousand fragments that a stream can have.
pub(super) const STARTING_FRAGMENTS_MAX: usize = 64;

/// The metric for bytes received over the network, by this node or by the nodes that it called.
const RECEIVED: &str = "bytes_received";

/// Runs the same fragment over several offset ranges, with one plan partition per range.
#[derive(Clone, Debug)]
pub(crate) struct RemoteExec {
    stream: String,
    parts: Arc<[RemoteRange]>,
    request: Request,
    schema: SchemaRef,
    /// Estimated upper bound on the number of rows. Only a join can exceed it.
    rows: usize,
    properties: Arc<PlanProperties>,
    permits: Arc<Semaphore>,
    metrics: ExecutionPlanMetricsSet,
}

impl RemoteExec {
    /// Creates a scan of all rows in `parts`, with the columns of `schema`.
    pub(crate) fn new(
        stream: &StreamDefinition,
        parts: Vec<RemoteRange>,
        schema: SchemaRef,
        limit: Option<usize>,
        caller: Caller,
    ) -> RemoteExec {
        let is_ordered = parts.iter().any(|part| part.order == Order::Sequential);
        let mut fragment = Fragment::events(
            stream,
            &schema,
            if is_ordered { Order::Sequential } else { Order::Any },
        );
        fragment.steps.extend(limit.map(Step::limit));
        let counts = parts.iter().map(RemoteRange::row_count);
        let rows = counts.map(|count| limit.map_or(count, |limit| limit.min(count))).sum();
        let request = Request { fragment, caller, bucket: None };
        RemoteExec { rows, ..RemoteExec::with_request(&stream.name, parts, request, schema) }
    }

    /// Creates an operator that sends `request` for each range and receives rows of `schema`.
    pub(crate) fn with_request(
        stream: &str,
        parts: Vec<RemoteRange>,
        request: Request,
        schema: SchemaRef,
    ) -> RemoteExec {
        RemoteExec {
            stream: stream.into(),
            properties: properties(&schema, parts.len()),
            rows: parts.iter().map(RemoteRange::row_count).sum(),
            parts: parts.into(),
            request,
            schema,
            permits: Arc::new(Semaphore::new(STARTING_FRAGMENTS_MAX)),
            metrics: ExecutionPlanMetricsSet::new(),
        }
    }

    /// Returns true if steps may be added to the fragment. They may not if row order must be
    /// preserved, or if the output is hashed into buckets, because a step would run before the
    /// hashing.
    pub(super) fn accepts_steps(&self) -> bool {
        !self.request.fragment.keeps_order() && self.request.bucket.is_none()
    }

    /// Returns a copy with `step` added to the fragment. `schema` is the output schema of the step.
    pub(super) fn then(&self, step: &Step, schema: SchemaRef) -> RemoteExec {
        let mut request = self.request.clone();
        request.fragment.steps.push(step.clone());
        RemoteExec {
            request,
            properties: properties(&schema, self.parts.len()),
            schema,
            metrics: ExecutionPlanMetricsSet::new(),
            ..self.clone()
        }
    }
}

fn properties(schema: &SchemaRef, partitions: usize) -> Arc<PlanProperties> {
    Arc::new(PlanProperties::new(
        EquivalenceProperties::new(Arc::clone(schema)),
        Partitioning::UnknownPartitioning(partitions),
        EmissionType::Incremental,
        Boundedness::Bounded,
    ))
}

impl DisplayAs for RemoteExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ranges = self.parts.iter();
        let ranges = ranges.map(|part| format!("{} on {}", part.partition, part.events.location()));
        let ranges = ranges.collect::<Vec<_>>().join(", ");
        let (stream, fragment) = (&self.stream, &self.request.fragment);
        write!(f, "RemoteExec: stream={stream}, partitions=[{ranges}], {fragment}")
    }
}

impl ExecutionPlan for RemoteExec {
    fn name(&self) -> &'static str {
        "RemoteExec"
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

    fn execute(&self, index: usize, _: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let part = self.parts.get(index).cloned();
        let part =
            part.ok_or_else(|| SqlError::internal("a remote scan has no such plan partition"))?;
        let (request, schema) = (self.request.encode(), Arc::clone(&self.schema));
        let received = MetricBuilder::new(&self.metrics).counter(RECEIVED, index);
        let is_here = part.events.is_here();
        let sent = start_fragment(part, request, Arc::clone(&self.permits));
        let batches = futures::stream::once(sent).try_flatten().try_filter_map(move |bytes| {
            received.add(if is_here { 0 } else { bytes.len() });
            std::future::ready(batch(&schema, bytes, &received))
        });
        let batches = batches.map_err(DataFusionError::from);
        Ok(Box::pin(RecordBatchStreamAdapter::new(Arc::clone(&self.schema), batches)))
    }

    fn metrics(&self) -> Option<MetricsSet> {
        Some(self.metrics.clone_inner())
    }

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

/// Starts a fragment under a permit, which is released when the first rows arrive.
///
/// This runs in its own task. The consumer may stop polling this range and poll another, which must
/// not wait for a permit that is only released when this range is polled again.
async fn start_fragment(
    part: RemoteRange,
    fragment: Bytes,
    permits: Arc<Semaphore>,
) -> Result<FragmentOutput, SqlError> {
    let task = SpawnedTask::spawn(async move {
        let _permit = permits.acquire().await.map_err(|_| SqlError::Cancelled)?;
        part.events.execute_fragment(fragment, part.first, part.end).await
    });
    task.await.map_err(|error| DataFusionError::ExecutionJoin(Box::new(error)))?
}

/// Returns the final message of a fragment that called other nodes. It has no rows and reports the
/// number of bytes that the fragment received.
pub(crate) fn receipt(plan: &dyn ExecutionPlan) -> Option<Bytes> {
    fn received(plan: &dyn ExecutionPlan) -> usize {
        let own = plan.metrics().and_then(|metrics| metrics.sum_by_name(RECEIVED));
        let below = plan.children().into_iter().map(|child| received(child.as_ref()));
        own.map_or(0, |bytes| bytes.as_usize()) + below.sum::<usize>()
    }
    let bytes = Some(received(plan)).filter(|bytes| *bytes != 0)?;
    let header = Schema::empty().with_metadata([(RECEIVED.into(), bytes.to_string())].into());
    Some(wire::encode_schema(&Arc::new(header)))
}

/// Decodes one received message into a batch of `schema`. Returns `None` for a [`receipt`].
pub(super) fn batch(
    schema: &SchemaRef,
    bytes: Bytes,
    received: &Count,
) -> Result<Option<RecordBatch>, SqlError> {
    let wrong = |what: String| SqlError::internal(format!("decode rows from another node: {what}"));
    let decoded = wire::decode_batches(bytes);
    let (header, mut batches) = decoded.map_err(|error| wrong(error.to_string()))?;
    if batches.is_empty()
        && let Some(bytes) = header.metadata().get(RECEIVED).and_then(|bytes| bytes.parse().ok())
    {
        received.add(bytes);
        return Ok(None);
    }
    let (count, sent) = (batches.len(), batches.pop());
    let Some(sent) = sent.filter(|_| count == 1) else {
        return Err(wrong(format!("{count} batches instead of one")));
    };
    let (found, wanted) = (sent.num_columns(), schema.fields().len());
    if found != wanted {
        return Err(wrong(format!("{found} columns instead of {wanted}")));
    }
    output::plain_batch(schema, sent).map(Some)
}

/// An offset range of a partition that another node reads.
#[derive(Clone, Debug)]
pub(crate) struct RemoteRange {
    pub(crate) partition: PartitionNumber,
    pub(crate) first: Offset,
    pub(crate) end: Offset,
    pub(crate) events: Arc<dyn RemotePartition>,
    pub(crate) order: Order,
}

impl RemoteRange {
    pub(crate) fn row_count(&self) -> usize {
        to_usize(self.end.since(self.first))
    }
}
