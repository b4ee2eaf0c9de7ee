//! This node's part in the statements of any node: it scans offset ranges, executes fragments and
//! runs tasks. The coordinator has already authorized the reads.

use std::sync::Arc;

use alluvium_core::ids::NodeId;
use alluvium_core::stream::Stream;
use alluvium_dataflow::request::ShardRequest;
use alluvium_sql::error::SqlError;
use async_trait::async_trait;
use bytes::Bytes;
use datafusion::execution::{SessionState, TaskContext};
use datafusion::physical_plan::{ExecutionPlan, execute_stream};
use datafusion::physical_planner::DefaultPhysicalPlanner;
use datafusion::prelude::SessionConfig;
use futures::FutureExt;
use futures::future::{BoxFuture, try_join_all};

use super::{Context, plan_cache};
use crate::distributed::pull::{Order, decode_fragment};
use crate::distributed::scan::{LocalNode, OffsetRange, Scan};
use crate::distributed::{self, FragmentInput};
use crate::host::{FragmentOutput, PartitionPin, Workers};
use crate::optimizer;
use crate::scan::snapshot::ReadSnapshot;
use crate::scan::table::{HiddenColumns, StreamTable};

type Plan = Arc<dyn ExecutionPlan>;
pub(crate) type Response<'a> = BoxFuture<'a, Result<FragmentOutput, SqlError>>;

/// The part of the engine's interface that serves other nodes' statements.
pub(crate) trait ServeFragments {
    fn execute_fragment<'a>(&'a self, fragment: &'a [u8], over: FragmentInput) -> Response<'a>;

    fn serve_task<'a>(&'a self, request: &'a [u8]) -> Response<'a>;
}

impl ServeFragments for Context {
    fn execute_fragment<'a>(&'a self, fragment: &'a [u8], over: FragmentInput) -> Response<'a> {
        Box::pin(async move {
            let (scan, order) = decode_fragment(fragment, self)?;
            let stream = as_scanned(&over.stream, &scan);
            if order == Order::Sequential && stream.definition.schema.is_raw() {
                self.host.catch_up().await?;
                self.host.await_compaction(&stream, over.partition).await?;
            }
            let pin = self.host.pin_range(&stream, over.partition, over.start, over.end).await?;
            let plan = self.plan_scan(&stream, &scan, &[pin], order)?;
            Ok(distributed::encoded(execute_stream(plan, Arc::new(self.context()))?))
        })
    }

    fn serve_task<'a>(&'a self, request: &'a [u8]) -> Response<'a> {
        let node_of = |caller| Arc::new(Context { caller, ..self.clone() }) as _;
        self.tasks.serve(request, node_of).boxed()
    }
}

#[async_trait]
impl LocalNode for Context {
    fn config(&self) -> &SessionConfig {
        self.base.config()
    }

    async fn ask_holder(&self, holder: NodeId, request: Bytes) -> Result<FragmentOutput, SqlError> {
        if holder != self.host.workers().me() {
            return self.host.ask_shard(holder, request).await;
        }
        self.maintainer().serve(ShardRequest::decode(&request)?).await
    }

    fn context(&self) -> TaskContext {
        plan_cache::context(self.config().clone(), self.runtime())
    }

    fn workers(&self) -> Arc<dyn Workers> {
        self.host.workers()
    }

    async fn open(&self, scan: &Scan, ranges: &[OffsetRange]) -> Result<Plan, SqlError> {
        let stream = self.stream_of(scan).await?;
        let pins = try_join_all(ranges.iter().map(|range| self.pin_anywhere(&stream, *range)));
        self.plan_scan(&stream, scan, &pins.await?, Order::Any)
    }

    fn finish(&self, stage: Plan) -> datafusion::error::Result<Plan> {
        optimizer::finish(stage, self.base.config_options())
    }
}

impl Context {
    /// Returns the stream that the coordinator pinned, never another stream with the same name.
    async fn stream_of(&self, scan: &Scan) -> Result<Arc<Stream>, SqlError> {
        let find = || self.host.catalog().values().find(|it| it.id == scan.stream).cloned();
        if find().is_none() {
            self.host.catch_up().await?;
        }
        let stream = find().ok_or_else(|| {
            SqlError::unavailable(format!(
                "stream \"{}\" is not known on this node",
                scan.definition.name
            ))
        })?;
        Ok(as_scanned(&stream, scan))
    }

    /// Pins a range on this node. If its replica here is missing, behind or damaged, the pin names
    /// the other replicas instead.
    async fn pin_anywhere(
        &self,
        stream: &Stream,
        OffsetRange { partition, first: start, end }: OffsetRange,
    ) -> Result<PartitionPin, SqlError> {
        if self.host.holds(stream, partition) {
            let pinned = self.host.pin_range(stream, partition, start, end).await;
            if pinned.is_ok() || self.host.other_replicas(stream, partition).is_empty() {
                return Ok(pinned?);
            }
        }
        let remote = Some(self.host.remote(stream, partition)?);
        Ok(PartitionPin { partition, start, end, segments: Vec::new(), tail: Vec::new(), remote })
    }

    fn plan_scan(
        &self,
        stream: &Arc<Stream>,
        scan: &Scan,
        pins: &[PartitionPin],
        order: Order,
    ) -> Result<Plan, SqlError> {
        let mut state = SessionState::clone(&self.base);
        if order == Order::Sequential {
            state.config_mut().options_mut().execution.target_partitions = 1;
        }
        let (snapshot, footers) = (ReadSnapshot::of(pins), self.footers());
        let table = StreamTable::new(stream, HiddenColumns::Included, snapshot, footers);
        let plan = table.scan_filtered(&state, scan)?;
        Ok(DefaultPhysicalPlanner::default().optimize_physical_plan(plan, &state, |_, _| {})?)
    }
}

/// Returns the stream with the definition that the coordinator planned with.
fn as_scanned(stream: &Stream, scan: &Scan) -> Arc<Stream> {
    Arc::new(Stream { definition: scan.definition.as_ref().clone(), ..stream.clone() })
}
