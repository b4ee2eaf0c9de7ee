//! What dataflows need from the SQL engine and the cluster.

use std::sync::Arc;

use alluvium_core::ids::{NodeId, Offset, PartitionNumber, StreamId};
use alluvium_core::meta::holds::Holds;
use alluvium_core::meta::rounds::{RoundChange, Runs};
use alluvium_core::stream::{Frontier, Stream, StreamCatalog};
use alluvium_core::time::Time;
use alluvium_core::view::{View, ViewCatalog};
use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::{HashKey, SeedChunk};
use arrow::array::RecordBatch;
use async_trait::async_trait;
use bytes::Bytes;
use futures::stream::BoxStream;
use tokio::sync::watch;

use crate::copies::Dataflows;
use crate::pins::{FragmentOutput, Freshness, PartitionPin};
use crate::plan::DataflowPlan;
use crate::ranges::Pins;
use crate::rows::Batches;
use crate::silence::SilentPeers;

/// The last checkpoint of one partition of a fold.
pub struct FoldState {
    /// The offset at which the fold started.
    pub start: Offset,
    /// The checkpoint. There are no chunks before the first one.
    pub chunks: BoxStream<'static, Result<SeedChunk, SqlError>>,
}

/// The source of plans and events.
#[async_trait]
pub trait DataflowHost: Send + Sync {
    /// Returns this node's copies.
    fn copies(&self) -> Result<Arc<Dataflows>, SqlError>;

    /// Returns the host for a task that outlasts its caller.
    fn shared(&self) -> Arc<dyn ShardHost>;

    /// Returns the cluster version that this node knows of.
    fn cluster_version(&self) -> u32;

    /// Returns the present streams and views.
    fn catalogs(&self) -> (StreamCatalog, ViewCatalog);

    /// Returns the histories of views, no older than the catalogs. `None` if no events expire.
    fn holds(&self) -> Option<Arc<Holds>>;

    /// Waits until this node's catalog has every change that was made before the call.
    async fn refresh_catalog(&self) -> Result<(), SqlError>;

    /// Returns the function with which the keys of erasures are hashed.
    fn hash_key(&self) -> HashKey;

    /// Returns the number of slices of a table, or `None` if every node keeps it whole.
    fn slice_count(&self, table: StreamId) -> Option<u32>;

    /// Returns true if this node keeps all rows of a table in one copy.
    fn holds_table(&self, table: &Stream) -> bool;

    /// Returns the other nodes that are alive.
    fn live_peers(&self) -> Vec<NodeId>;

    /// Follows the nodes whose links have fallen silent.
    fn silent_peers(&self) -> SilentPeers;

    /// Sends an encoded request to another node. Returns once the response has begun.
    async fn ask_peer(&self, node: NodeId, request: Bytes) -> Result<FragmentOutput, SqlError>;

    /// Returns the plan of a generation according to the present catalog.
    fn plan_of(&self, view: &View) -> Result<Arc<DataflowPlan>, SqlError>;

    /// Pins all streams of a plan at one cut.
    async fn pin_inputs(
        &self,
        plan: &DataflowPlan,
        freshness: &Freshness,
    ) -> Result<Pins, SqlError>;

    /// Returns a recent time before which the streams of a plan get no further event.
    async fn close_time(&self, plan: &DataflowPlan) -> Result<Time, SqlError>;

    /// Pins streams with all events up to `time`. No event beyond the pins will be that early.
    async fn pin_closed(&self, streams: &[Arc<Stream>], time: Time) -> Result<Pins, SqlError>;

    /// Returns some columns of the scan schema for the events of `pins`, in any order.
    async fn read_events(
        &self,
        stream: &Arc<Stream>,
        pins: &[PartitionPin],
        columns: &[usize],
    ) -> Result<Batches, SqlError>;

    /// Returns one partition of the fold whose rows `view` stores.
    async fn fold_state(
        &self,
        view: &View,
        partition: PartitionNumber,
    ) -> Result<FoldState, SqlError>;

    /// Computes a copy again, and returns its row of `AUDIT VIEW`.
    async fn audit_shard(
        &self,
        view: &View,
        plan: &Arc<DataflowPlan>,
    ) -> Result<Vec<RecordBatch>, SqlError>;
}

/// The connection to the nodes that maintain shards.
#[async_trait]
pub trait ShardHost: DataflowHost {
    /// Returns the nodes that maintain a shard of a view, best first. `None` is this node.
    fn shard_holders(&self, view: &View, shard: u32) -> Vec<Option<NodeId>>;

    /// Returns the id of this node.
    fn own_node(&self) -> NodeId;

    /// Follows the rounds in this node's catalog.
    fn runs(&self) -> watch::Receiver<Arc<Runs>>;

    /// Proposes a change of the rounds, and returns once this node has applied it.
    async fn change_rounds(&self, change: RoundChange) -> Result<(), SqlError>;

    /// Pins one stream at exactly this frontier, which need not be part of a cut.
    async fn pin_at(
        &self,
        stream: &Arc<Stream>,
        frontier: &Frontier,
    ) -> Result<Vec<PartitionPin>, SqlError>;
}

/// The statement is planned again after this error.
pub fn changed(view: &View) -> SqlError {
    let name = &view.definition.name;
    SqlError::outdated(format!("\"{name}\" has just changed; try again"))
}
