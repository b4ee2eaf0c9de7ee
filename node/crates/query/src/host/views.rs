//! The part of the host interface that reads and manages the state of materialized views.

use std::collections::BTreeMap;
use std::sync::Arc;

use alluvium_core::ids::NodeId;
use alluvium_core::ids::{Offset, PartitionNumber, ViewId};
use alluvium_core::lineage::Lineage;
use alluvium_core::meta::erasures::Erasure;
use alluvium_core::meta::holds::Holds;
use alluvium_core::meta::rounds::{RoundChange, Runs};
use alluvium_core::meta::version::NEWEST_VERSION;
use alluvium_core::meta::{AlterStream, DataflowHeir, StorePlan};
use alluvium_core::stream::{Frontier, Stream};
use alluvium_core::time::Time;
use alluvium_core::view::{View, ViewDefinition};
use alluvium_dataflow::copies::Dataflows;
use alluvium_dataflow::host::FoldState;
use alluvium_dataflow::silence::SilentPeers;
use alluvium_sql::error::SqlError;
use alluvium_sql::parser::view::ViewChange;
use alluvium_views::fold::{GroupLookup, Groups, Keys, Selection};
use arrow::array::ArrayRef;
use arrow::record_batch::RecordBatch;
use async_trait::async_trait;
use bytes::Bytes;
use tokio::sync::watch;

use super::FragmentOutput;
use super::{Freshness, HostError};

/// The attempts to find separately read views at one frontier.
const AGREEMENT_TRIES_MAX: usize = 50;

/// Access to the state of materialized views. A host without views needs to implement nothing.
#[async_trait]
pub trait ViewHost: Send + Sync {
    /// Rebuilds or resumes a materialized view, or cancels its build.
    async fn change_view(&self, name: &str, change: ViewChange) -> Result<(), HostError> {
        let _ = (name, change);
        Err(without_views())
    }

    /// Returns this node's copies of the dataflows.
    fn dataflows(&self) -> Option<Arc<Dataflows>> {
        None
    }

    /// Returns the histories of dataflows, no older than the catalogs. `None` if no events expire.
    fn view_holds(&self) -> Option<Arc<Holds>> {
        None
    }

    /// Records the events that `alter` deletes, if any, and replaces folds with their heirs.
    async fn delete_with_heirs(
        &self,
        _heirs: Vec<Lineage>,
        _alter: Option<AlterStream>,
    ) -> Result<(), HostError> {
        Err(without_views())
    }

    /// Like [`ViewHost::delete_with_heirs`], and lets some dataflows erase rows from their state.
    async fn delete_with_erasures(
        &self,
        _erasures: BTreeMap<ViewId, Erasure>,
        _heirs: Vec<Lineage>,
        _alter: AlterStream,
    ) -> Result<(), HostError> {
        Err(without_views())
    }

    /// Begins to replace a fold with a generation that inherits its state.
    async fn replace_with_heir(
        &self,
        _heir: Lineage,
        _definition: ViewDefinition,
    ) -> Result<(), HostError> {
        Err(without_views())
    }

    /// Begins to replace a dataflow with a generation that inherits its state.
    async fn replace_dataflow(&self, _heir: DataflowHeir) -> Result<(), HostError> {
        Err(without_views())
    }

    /// Stores the plan of a dataflow. Does nothing if the command is outdated.
    async fn store_plan(&self, _command: StorePlan) -> Result<(), HostError> {
        Err(without_views())
    }

    /// Returns the id of this node.
    fn own_node(&self) -> NodeId {
        NodeId(0)
    }

    /// Follows the rounds of the views with stages.
    fn runs(&self) -> watch::Receiver<Arc<Runs>> {
        watch::Sender::default().subscribe()
    }

    /// Changes those rounds. Does nothing if the change is outdated.
    async fn change_rounds(&self, _change: RoundChange) -> Result<(), HostError> {
        Err(without_views())
    }

    /// Follows the nodes whose links have fallen silent.
    fn silent_peers(&self) -> SilentPeers {
        watch::Sender::default().subscribe()
    }

    /// Returns the other nodes that are alive.
    fn live_peers(&self) -> Vec<NodeId> {
        Vec::new()
    }

    /// Returns the nodes that maintain a shard of a view, best first. `None` is this node.
    fn shard_holders(&self, _view: &View, _shard: u32) -> Vec<Option<NodeId>> {
        vec![None]
    }

    /// Has another node run [`crate::Engine::serve_shard`]. Returns once the response has begun.
    async fn ask_shard(&self, node: NodeId, _request: Bytes) -> Result<FragmentOutput, SqlError> {
        Err(SqlError::unavailable(format!("{node} cannot be reached")))
    }

    /// Returns false for a generation that no older release can have bound to the wrong column.
    fn may_be_unbound(&self, _view: &View) -> bool {
        true
    }

    /// Returns the cluster version that this node knows of.
    fn cluster_version(&self) -> u32 {
        NEWEST_VERSION
    }

    /// Returns the cluster's id, which a restore or a recovery changes.
    fn cluster_id(&self) -> String {
        String::new()
    }

    /// Returns false while a node of the cluster knows only the original dialect of views.
    fn has_postgres_dialect(&self) -> bool {
        true
    }

    /// Reads the selected groups of a maintained view, merged across the stream's partitions. Waits
    /// until the view has folded the events that `freshness` requires.
    async fn read_view(
        &self,
        view: &View,
        freshness: &Freshness,
        selection: &Selection,
    ) -> Result<ViewRead, HostError> {
        let _ = (view, freshness, selection);
        Err(without_views())
    }

    /// Like [`ViewHost::read_view`], for the group of one key. Returns `None` if the host reads
    /// only selections.
    async fn read_group(
        &self,
        view: &View,
        freshness: &Freshness,
        read: &GroupLookup,
        key: &Keys,
    ) -> Result<Option<GroupRead>, HostError> {
        let _ = (view, freshness, read, key);
        Ok(None)
    }

    /// Reads the group of one key linearizably, if that needs no wait and does not fail.
    fn try_read_group(&self, _view: &View, _read: &GroupLookup, _key: &Keys) -> Option<GroupRead> {
        None
    }

    /// Reads views of one stream at a single frontier, and returns one result for each, in order.
    ///
    /// By default, the views are read one by one until their frontiers agree.
    async fn read_views(
        &self,
        views: &[(Arc<View>, Selection)],
        freshness: &Freshness,
    ) -> Result<Vec<ViewRead>, HostError> {
        for _ in 0..AGREEMENT_TRIES_MAX {
            let mut reads = Vec::with_capacity(views.len());
            for (view, selection) in views {
                reads.push(self.read_view(view, freshness, selection).await?);
            }
            if reads.windows(2).all(|pair| pair[0].frontier == pair[1].frontier) {
                return Ok(reads);
            }
        }
        let reason = "the views kept advancing and were never at one frontier; try again".into();
        Err(HostError::Unavailable { reason })
    }

    /// Finds one cut of several streams, and reads their folds at it.
    ///
    /// By default, each stream is taken on its own.
    async fn read_cut(&self, sources: &[CutSource]) -> Result<Vec<CutRead>, HostError> {
        let mut reads = Vec::with_capacity(sources.len());
        for source in sources {
            let folds = self.read_views(&source.folds, &source.freshness).await?;
            let frontier = folds.first().map_or_else(|| source.floor(), |it| it.frontier.clone());
            reads.push(CutRead { frontier, folds });
        }
        Ok(reads)
    }

    /// Returns how far back the state of a view reaches.
    ///
    /// By default, an audit supplies the offsets, and no state is carried over.
    async fn view_history(&self, view: &View) -> Result<ViewHistory, HostError> {
        let parts = self.audit_view(view).await?;
        let starts = Frontier(parts.iter().map(|part| (part.partition, part.start)).collect());
        Ok(ViewHistory { starts, carries_over: false })
    }

    /// Returns the last checkpoint of one partition of a fold, from any replica.
    async fn fold_state(
        &self,
        view: &View,
        partition: PartitionNumber,
    ) -> Result<FoldState, HostError> {
        let _ = (view, partition);
        Err(without_views())
    }

    /// Returns the unmerged state of a view in each partition, for comparison with the log.
    async fn audit_view(&self, view: &View) -> Result<Vec<ViewPartition>, HostError> {
        let _ = view;
        Err(without_views())
    }
}

pub(super) fn without_views() -> HostError {
    HostError::Unavailable { reason: "this node does not support views".into() }
}

/// One stream of a cut.
#[derive(Clone, Debug)]
pub struct CutSource {
    /// The stream.
    pub stream: Arc<Stream>,
    /// What the cut must include. It is [`Freshness::AtLeast`] if no fold is read.
    pub freshness: Freshness,
    /// The folds to read.
    pub folds: Vec<(Arc<View>, Selection)>,
}

impl CutSource {
    fn floor(&self) -> Frontier {
        let Freshness::AtLeast(floors) = &self.freshness else { return Frontier::default() };
        let floor = floors.iter().find(|(id, _)| *id == self.stream.id);
        floor.map(|(_, floor)| floor.clone()).unwrap_or_default()
    }
}

/// The result for a [`CutSource`].
#[derive(Debug)]
pub struct CutRead {
    /// The stream's offsets in the cut.
    pub frontier: Frontier,
    /// The groups of each fold at that frontier.
    pub folds: Vec<ViewRead>,
}

/// The groups that a read of a view returned.
#[derive(Clone, Debug)]
pub struct ViewRead {
    /// Rows in the selected columns of `alluvium_views::fold::Definition::group_schema`.
    pub groups: Groups,
    /// The frontier up to which the groups include the stream's events.
    pub frontier: Frontier,
    /// The number of events before the frontier that the view has quarantined.
    pub quarantined: u64,
}

/// The result of [`ViewHost::read_group`].
#[derive(Debug)]
pub struct GroupRead {
    /// The result of each requested aggregate, if the key has a group.
    pub aggregates: Option<Vec<ArrayRef>>,
    /// The frontier at which the group was read.
    pub frontier: Frontier,
    /// The number of events that the view has quarantined.
    pub quarantined: u64,
}

/// Returns the notice for a read of a view that has quarantined `count` events, if there are any.
#[must_use]
pub fn quarantine_notice(view: &str, count: u64) -> Option<String> {
    let events = match count {
        0 => return None,
        1 => "event",
        2.. => "events",
    };
    Some(format!("view \"{view}\" omits {count} quarantined {events}; see system.quarantine"))
}

/// Returns the notice for a read of a dataflow that could not compute `count` rows, if there are
/// any.
#[must_use]
pub fn quarantined_rows_notice(view: &str, count: i64) -> Option<String> {
    let rows = if count == 1 { "row" } else { "rows" };
    (count != 0)
        .then(|| format!("view \"{view}\" omits {count} quarantined {rows}; see system.quarantine"))
}

/// Returns the notice about a view that keeps the original dialect.
#[must_use]
pub fn outdated_notice(view: &str) -> String {
    format!(
        "view \"{view}\" keeps its old meaning, which may differ from PostgreSQL's; see \
         docs/VIEWS.md, \"Views of older releases\""
    )
}

/// How far back the state of a view reaches.
#[derive(Clone, Debug)]
pub struct ViewHistory {
    /// The offset at which the fold started in each partition. An omitted partition counts as 0.
    pub starts: Frontier,
    /// True if a replacement that maintains the same state inherits it.
    pub carries_over: bool,
}

/// A snapshot of a view's state in one partition.
#[derive(Clone, Debug)]
pub struct ViewPartition {
    /// The partition.
    pub partition: PartitionNumber,
    /// The offset at which the fold started.
    pub start: Offset,
    /// The offset after the last folded event.
    pub next: Offset,
    /// The watermark at that offset, if the stream has an event time.
    pub watermark: Option<Time>,
    /// The digest that the fold maintains incrementally.
    pub digest: u128,
    /// The digest computed from the state that was read for this snapshot.
    pub digest_read: u128,
    /// The groups of this partition, in the group schema.
    pub batches: Vec<RecordBatch>,
    /// The offsets of quarantined events.
    pub quarantined: Vec<Offset>,
    /// The error, if the state could not be read completely.
    pub damage: Option<String>,
}
