//! Execution of plan fragments that other nodes send to this one.

use std::sync::Arc;

use alluvium_core::ids::{Offset, PartitionNumber};
use alluvium_core::meta::access::caller::Caller;
use alluvium_core::stream::Stream;
use alluvium_formats::{columns, wire};
use arrow::array::RecordBatch;
use arrow::datatypes::{Schema, SchemaRef};
use arrow::error::ArrowError;
use async_trait::async_trait;
use bytes::Bytes;
use datafusion::execution::{SessionState, TaskContext};
use datafusion::physical_plan::empty::EmptyExec;
use datafusion::physical_plan::union::UnionExec;
use datafusion::physical_plan::{ExecutionPlan, execute_stream};
use datafusion::physical_planner::DefaultPhysicalPlanner;
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};

use super::{Engine, EngineInner, Pinned};
use crate::distributed::exec::{self, RemoteRange};
use crate::distributed::expression::DecodeContext;
use crate::distributed::join::{Distribution, OffsetRange, Side};
use crate::distributed::scan::{Coordinator, LocatedRange, StreamLayout};
use crate::distributed::shuffle::Bucket;
use crate::distributed::{Fragment, FragmentInput, Functions, Order, RemoteExec, Request, Source};
use crate::error::SqlError;
use crate::host::{FragmentOutput, Host, PartitionPin, RemotePartition};
use crate::output;
use crate::scan::snapshot::ReadSnapshot;
use crate::scan::table::{HiddenColumns, StreamTable};

type Plan = Arc<dyn ExecutionPlan>;

/// Maximum size of one response message, far below the limit of the peer protocol.
const PIECE_BYTES_MAX: usize = 4 << 20;

/// The part of the engine's interface that executes fragments.
pub(crate) trait ServeFragments {
    fn execute_fragment(
        &self,
        request: Request,
        over: FragmentInput,
    ) -> BoxFuture<'_, Result<FragmentOutput, SqlError>>;
}

impl Engine {
    /// Executes a fragment for another node, which has already authorized the read. Rows are
    /// computed as the stream is polled.
    pub fn execute_fragment(
        &self,
        request: Request,
        over: FragmentInput,
    ) -> BoxFuture<'_, Result<FragmentOutput, SqlError>> {
        self.inner.execute_fragment(request, over)
    }
}

impl ServeFragments for EngineInner {
    fn execute_fragment(
        &self,
        request: Request,
        over: FragmentInput,
    ) -> BoxFuture<'_, Result<FragmentOutput, SqlError>> {
        let engine = EngineInner { caller: request.caller.clone(), ..self.clone() };
        async move { engine.run_fragment(request, over).await }.boxed()
    }
}

impl EngineInner {
    async fn run_fragment(
        &self,
        request: Request,
        over: FragmentInput,
    ) -> Result<FragmentOutput, SqlError> {
        let mut state = SessionState::clone(&self.base);
        if request.fragment.keeps_order() {
            state.config_mut().options_mut().execution.target_partitions = 1;
        }
        state.mark_start_execution();
        let (functions, none) = (Functions::of(&state), Schema::empty());
        let context =
            DecodeContext { functions: &functions, config: state.config_options(), schema: &none };
        let plan =
            Planner { here: self, state: &state, context }.plan(&request.fragment, &over).await?;
        let planner = DefaultPhysicalPlanner::default();
        let own = planner.optimize_physical_plan(plan, &state, |_, _| {})?;
        let task = Arc::new(TaskContext::from(&state).with_runtime(self.runtime()));
        let (rows, shared) = match &request.bucket {
            None => (execute_stream(Arc::clone(&own), task)?, None),
            Some(bucket) => {
                let all =
                    self.shuffles.take((&request, &over), bucket, Arc::clone(&own), context)?;
                (all.execute(bucket.number, task)?, Some(all))
            }
        };
        // Only the request that owns a shared execution reports its received bytes, so they count
        // once.
        let last = stream::once(async move {
            drop(shared);
            Ok(Vec::from_iter(exec::receipt(own.as_ref())))
        });
        let sent = rows.map(|batch| pieces(batch?)).chain(last);
        Ok(Box::pin(sent.map_ok(|pieces| stream::iter(pieces).map(Ok)).try_flatten()))
    }
}

impl Coordinator for EngineInner {
    fn caller(&self) -> &Caller {
        &self.caller
    }

    fn host(&self) -> &dyn Host {
        self.host.as_ref()
    }

    fn assign(
        &self,
        stream: &Arc<Stream>,
        OffsetRange { partition, first, end }: OffsetRange,
        remote: Option<Arc<dyn RemotePartition>>,
    ) -> RemoteRange {
        let here =
            || LocalPartition { engine: self.clone(), stream: Arc::clone(stream), partition };
        let events = remote.unwrap_or_else(|| Arc::new(here()));
        RemoteRange { partition, first, end, events, order: Order::Any }
    }
}

/// Runs this node's share of a join through the same interface as a remote node.
#[derive(Debug)]
struct LocalPartition {
    engine: EngineInner,
    stream: Arc<Stream>,
    partition: PartitionNumber,
}

#[async_trait]
impl RemotePartition for LocalPartition {
    fn location(&self) -> String {
        "this node".into()
    }

    fn is_here(&self) -> bool {
        true
    }

    async fn execute_fragment(
        &self,
        request: Bytes,
        start: Offset,
        end: Offset,
    ) -> Result<FragmentOutput, SqlError> {
        let over = FragmentInput {
            stream: Arc::clone(&self.stream),
            partition: self.partition,
            start,
            end,
        };
        self.engine.execute_fragment(Request::decode(&request)?, over).await
    }
}

/// Rebuilds a physical plan from a fragment.
#[derive(Clone, Copy)]
struct Planner<'a> {
    here: &'a EngineInner,
    state: &'a SessionState,
    context: DecodeContext<'a>,
}

impl<'a> Planner<'a> {
    fn plan(
        self,
        fragment: &'a Fragment,
        over: &'a FragmentInput,
    ) -> BoxFuture<'a, Result<Plan, SqlError>> {
        Box::pin(async move {
            let source = match &fragment.source {
                Source::Events { definition, columns, .. } => {
                    let stream = Arc::new(Stream {
                        definition: definition.as_ref().clone(),
                        ..Stream::clone(&over.stream)
                    });
                    self.scan(fragment, columns, &FragmentInput { stream, ..*over }).await?
                }
                Source::Join(join) => {
                    let left = self.side(&join.left, over.partition).await?;
                    join.over(left, self.side(&join.right, over.partition).await?, self.context)?
                }
            };
            let DecodeContext { functions, config, .. } = self.context;
            fragment.steps.iter().try_fold(source, |plan, step| step.over(plan, functions, config))
        })
    }

    async fn scan(
        self,
        fragment: &Fragment,
        names: &[String],
        over: &FragmentInput,
    ) -> Result<Plan, SqlError> {
        let FragmentInput { stream, partition, start, end } = over;
        let pin = self.here.host.pin_range(stream, *partition, *start, *end).await?;
        let scan = columns::scan_schema(&stream.definition.schema);
        let (projection, read) = indexes(&scan, names)?;
        let (snapshot, footers) = (ReadSnapshot::of(&[pin]), self.here.footers());
        let table = StreamTable::new(stream, HiddenColumns::Included, snapshot, footers);
        let predicate = match fragment.steps.first() {
            Some(step) => step.predicate(DecodeContext { schema: &read, ..self.context })?,
            None => None,
        };
        Ok(table.scan_where(self.state, &projection, predicate.map(|passes| (passes, read)))?)
    }

    /// Plans the rows of one input that the join for `partition` reads.
    async fn side(self, side: &Side, partition: PartitionNumber) -> Result<Plan, SqlError> {
        let stream = self.stream(side)?;
        let bucket = match &side.distribution {
            Distribution::SamePartition | Distribution::Broadcast => None,
            Distribution::Bucket(all) => {
                let number = all.iter().position(|it| *it == partition);
                let number = number.ok_or_else(|| SqlError::internal("a join has no bucket"))?;
                Some(Bucket { keys: side.keys.clone(), number, count: all.len() })
            }
        };
        let (mut inputs, mut remote_ranges) = (Vec::new(), Vec::new());
        for &part in &side.parts {
            let is_taken = part.partition == partition
                || !matches!(side.distribution, Distribution::SamePartition);
            if !is_taken || (part.first == part.end && side.fragment.depth() == 0) {
                continue;
            }
            let remote = self.here.host.locate(&stream, part.partition, part.end).await?;
            if remote.is_some() || bucket.is_some() {
                remote_ranges.push(self.here.assign(&stream, part, remote));
            } else {
                let OffsetRange { partition, first: start, end } = part;
                let over = FragmentInput { stream: Arc::clone(&stream), partition, start, end };
                inputs.push(self.plan(&side.fragment, &over).await?);
            }
        }
        let schema = Arc::clone(&side.schema);
        if !remote_ranges.is_empty() {
            let (fragment, caller) = (side.fragment.clone(), self.here.caller.clone());
            let request = Request { fragment, caller, bucket };
            inputs.push(Arc::new(RemoteExec::with_request(
                &side.name,
                remote_ranges,
                request,
                schema,
            )));
        } else if inputs.is_empty() {
            return Ok(Arc::new(EmptyExec::new(schema)));
        }
        Ok(UnionExec::try_new(inputs)?)
    }

    /// Returns the stream that the coordinator pinned, never another stream with the same name.
    fn stream(self, side: &Side) -> Result<Arc<Stream>, SqlError> {
        let catalog = self.here.host.catalog();
        catalog.values().find(|stream| stream.id == side.stream).cloned().ok_or_else(|| {
            SqlError::Unavailable {
                reason: format!("stream \"{}\" is not known on this node", side.name),
            }
        })
    }
}

/// Returns the indexes of the named columns in the scan schema, and the projected schema.
fn indexes(scan: &SchemaRef, names: &[String]) -> Result<(Vec<usize>, SchemaRef), SqlError> {
    let unknown = |error: ArrowError| SqlError::internal(error.to_string());
    let indexes = names.iter().map(|name| scan.index_of(name));
    let indexes = indexes.collect::<Result<Vec<_>, _>>().map_err(unknown)?;
    let schema = scan.project(&indexes).map_err(unknown)?;
    Ok((indexes, Arc::new(schema)))
}

/// Encodes a batch as response messages. Text is converted to `Utf8`, because with `Utf8View` each
/// message would carry all of the batch's text buffers, including filtered rows.
pub(crate) fn pieces(batch: RecordBatch) -> Result<Vec<Bytes>, SqlError> {
    if batch.num_rows() == 0 {
        return Ok(Vec::new());
    }
    let plain = output::plain_batch(&output::plain_schema(&batch.schema()), batch)?;
    Ok(wire::encode_batch_in_pieces(&plain, PIECE_BYTES_MAX))
}

impl EngineInner {
    /// Returns the layout of a pinned stream. Returns `None` if the statement reads nothing
    /// remotely, or if events of the stream were fetched from a node that cannot run this node's
    /// fragments.
    pub(crate) fn layout(
        &self,
        pinned: &Pinned,
        stream: &Arc<Stream>,
        pins: &[PartitionPin],
    ) -> Option<Arc<StreamLayout>> {
        pinned.pins.iter().flat_map(|(_, pins)| pins).find(|pin| pin.remote.is_some())?;
        let parts = pins.iter().map(|pin| {
            let part = OffsetRange { partition: pin.partition, first: pin.start, end: pin.end };
            let is_reached = pin.remote.is_some() || self.host.holds(stream, pin.partition);
            is_reached.then(|| LocatedRange { part, remote: pin.remote.clone() })
        });
        let parts = parts.collect::<Option<_>>()?;
        Some(Arc::new(StreamLayout {
            stream: Arc::clone(stream),
            parts,
            here: Arc::new(self.clone()),
        }))
    }
}
