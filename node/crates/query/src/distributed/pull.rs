//! Pulls the events of partitions that this node cannot read from one of their replicas.

use std::fmt;
use std::sync::Arc;

use alluvium_core::ids::{Offset, PartitionNumber};
use alluvium_core::stream::Stream;
use alluvium_sql::error::SqlError;
use bytes::Bytes;
use datafusion::common::config::ConfigOptions;
use datafusion::common::runtime::SpawnedTask;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::common::{Result, Statistics};
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_plan::filter_pushdown::{
    ChildPushdownResult, FilterPushdownPhase, FilterPushdownPropagation,
};
use datafusion::physical_plan::metrics::{ExecutionPlanMetricsSet, MetricsSet};
use datafusion::physical_plan::statistics::StatisticsArgs;
use datafusion::physical_plan::{DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties};
use futures::{TryStreamExt, stream};
use tokio::sync::Semaphore;

use super::codec::{Codec, Expression};
use super::scan::{LocalNode, OffsetRange, Scan};
use super::{Plan, batches, begin_message, open_message};
use crate::host::{FragmentOutput, RemotePartition};

/// Maximum number of a scan's fragments that wait for their first rows at once. This keeps all
/// nodes of a cluster busy without starting the thousand fragments that a stream can have.
pub const STARTING_FRAGMENTS_MAX: usize = 64;

/// The row order that a fragment must produce.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    /// Any order, as SQL allows.
    Any,
    /// The order of a sequential read by one thread, as a view reads: after any due compaction.
    Sequential,
}

/// An offset range that another node reads.
#[derive(Clone, Debug)]
pub struct RemoteRange {
    /// The events to read.
    pub offsets: OffsetRange,
    /// The partition on the other node.
    pub events: Arc<dyn RemotePartition>,
    /// The order of the rows.
    pub order: Order,
}

/// The events that a fragment reads.
#[derive(Clone, Debug)]
pub struct FragmentInput {
    /// The stream.
    pub stream: Arc<Stream>,
    /// The partition.
    pub partition: PartitionNumber,
    /// The first offset.
    pub start: Offset,
    /// The offset after the last event.
    pub end: Offset,
}

pub(super) fn encode_fragment(scan: &Scan, order: Order, codec: &Codec) -> Result<Bytes> {
    let mut to = begin_message();
    to.flag(order == Order::Sequential);
    scan.write(&mut to, codec)?;
    Ok(to.finish())
}

/// Decodes a fragment from another node.
pub(crate) fn decode_fragment(
    bytes: &[u8],
    node: &dyn LocalNode,
) -> Result<(Scan, Order), SqlError> {
    let mut from = open_message(bytes)?;
    let order = if from.flag()? { Order::Sequential } else { Order::Any };
    let scan = Scan::read(&mut from, node)?;
    from.end()?;
    Ok((scan, order))
}

/// Runs the same fragment over several offset ranges, with one plan partition per range.
#[derive(Clone, Debug)]
pub struct RemoteExec {
    scan: Scan,
    ranges: Arc<[RemoteRange]>,
    codec: Codec,
    properties: Arc<PlanProperties>,
    permits: Arc<Semaphore>,
    metrics: ExecutionPlanMetricsSet,
}

impl RemoteExec {
    /// Creates a plan that runs `scan` over each of the ranges.
    pub fn new(scan: Scan, ranges: Vec<RemoteRange>, codec: Codec) -> RemoteExec {
        RemoteExec {
            properties: scan.properties(ranges.len()),
            scan,
            ranges: ranges.into(),
            codec,
            permits: Arc::new(Semaphore::new(STARTING_FRAGMENTS_MAX)),
            metrics: ExecutionPlanMetricsSet::new(),
        }
    }
}

impl DisplayAs for RemoteExec {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("RemoteExec: ")?;
        self.scan.describe(self.ranges.iter().map(|it| (it.offsets, it.events.location())), f)
    }
}

impl ExecutionPlan for RemoteExec {
    fn name(&self) -> &'static str {
        "RemoteExec"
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
        Ok(self)
    }

    fn handle_child_pushdown_result(
        &self,
        phase: FilterPushdownPhase,
        offered: ChildPushdownResult,
        _: &ConfigOptions,
    ) -> Result<FilterPushdownPropagation<Plan>> {
        let rebuild = |scan| Arc::new(RemoteExec { scan, ..self.clone() }) as Plan;
        Ok(self.scan.take_filters((phase, offered), &self.codec, rebuild))
    }

    fn execute(&self, index: usize, _: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let range = self.ranges.get(index).cloned();
        let range =
            range.ok_or_else(|| SqlError::internal("a remote scan has no such plan partition"))?;
        let fragment = encode_fragment(&self.scan, range.order, &self.codec)?;
        let started = start_fragment(range, fragment, Arc::clone(&self.permits));
        let messages = Box::pin(stream::once(started).try_flatten());
        Ok(batches::decoded(messages, self.schema(), &self.metrics))
    }

    fn metrics(&self) -> Option<MetricsSet> {
        Some(self.metrics.clone_inner())
    }

    fn statistics_from_inputs(
        &self,
        _: &[Arc<Statistics>],
        _: &StatisticsArgs,
    ) -> Result<Arc<Statistics>> {
        Ok(self.scan.statistics(self.ranges.iter().map(|range| range.offsets)))
    }
}

/// Starts a fragment under a permit, which is released when the first rows arrive.
///
/// This runs in its own task. The consumer may stop polling this range and poll another, which must
/// not wait for a permit that is only released when this range is polled again.
async fn start_fragment(
    RemoteRange { offsets, events, .. }: RemoteRange,
    fragment: Bytes,
    permits: Arc<Semaphore>,
) -> Result<FragmentOutput, SqlError> {
    let task = SpawnedTask::spawn(async move {
        let _permit = permits.acquire().await.map_err(|_| SqlError::cancelled())?;
        events.execute_fragment(fragment, offsets.first, offsets.end).await
    });
    task.await.map_err(|error| datafusion::error::DataFusionError::ExecutionJoin(error.into()))?
}
