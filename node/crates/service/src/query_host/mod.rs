//! Connects the SQL engine to the node by implementing [`Host`] and [`RoleHost`].
//!
//! The engine reaches the catalog, streams, views and system tables only through these traits.

mod closing;
pub mod cluster;
mod consumers;
mod cut;
mod deletions;
mod foreign;
mod gates;
pub mod queries;
mod streams;
mod transactions;
mod views;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use alluvium_connectors::{Connectors, TierClient};
use alluvium_core::comment::Comments;
use alluvium_core::ids::NodeId;
use alluvium_core::ids::{Offset, PartitionNumber, StreamId, ViewId};
use alluvium_core::index::IndexChange;
use alluvium_core::lineage::Lineage;
use alluvium_core::meta::access::caller::{Caller, Secret};
use alluvium_core::meta::access::{Access, AccessCommand, Verifiers};
use alluvium_core::meta::change_logs::SetChangeLog;
use alluvium_core::meta::erasures::Erasure;
use alluvium_core::meta::holds::{HoldChange, Holds};
use alluvium_core::meta::rounds::{RoundChange, Runs};
use alluvium_core::meta::version::KAFKA_ACCESS;
use alluvium_core::meta::version::{ROW_SECURITY, VIEW_BINDINGS};
use alluvium_core::meta::{
    AlterStream, DataflowHeir, DroppedStream, Inheritance, KEEPS_HISTORY, MetaCommand, MetaOutcome,
    ObjectCommand, POSTGRES_DIALECT, RenameView, Revision, SchemaCatalog, StorePlan, TableKind,
};
use alluvium_core::sequence::Sequences;
use alluvium_core::stream::{Frontier, Stream, StreamCatalog, StreamDefinition};
use alluvium_core::transaction::{Activity, Holder};
use alluvium_core::view::{View, ViewCatalog, ViewDefinition};
use alluvium_dataflow::copies::Dataflows;
use alluvium_dataflow::host::FoldState;
use alluvium_dataflow::silence::SilentPeers;
use alluvium_query::SqlError;
use alluvium_query::host::roles::RoleHost;
use alluvium_query::host::{
    CatalogHost, CutRead, CutSource, Freshness, GroupRead, HostError, MoveRow, NodeRow,
    PartitionRow, ProducerRow, QuarantineRow, QueryRow, SegmentRow, SystemHost, ViewChange,
    ViewHistory, ViewHost, ViewPartition, ViewRead, ViewRow,
};
use alluvium_query::host::{FragmentOutput, guard};
use alluvium_query::read_memory::ReadMemory;
use alluvium_runtime::cluster::Cluster;
use alluvium_runtime::error::{ChangeError, RETRY_AFTER};
use alluvium_runtime::ingest::streams::{ServedStream, Streams};
use alluvium_runtime::meta::MetaHandle;
use alluvium_runtime::partition::{PartitionHandle, PartitionStatus, Serving};
use alluvium_runtime::peer::Peers;
use alluvium_runtime::transaction::Transactions;
use alluvium_runtime::view::Views;
use alluvium_store::{Segment, Store};
use alluvium_views::fold::{GroupLookup, Keys, Selection};
use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;

use self::queries::KillOutcome;
use crate::append::AppendService;
use crate::auth;
use crate::read::fragment;
use crate::statement::registry::StatementRegistry;

/// The SQL engine's interface to the state of this node and its cluster.
#[derive(Debug)]
pub struct NodeHost {
    streams: Arc<Streams>,
    views: Arc<Views>,
    appends: Arc<AppendService>,
    meta: Arc<MetaHandle>,
    store: Arc<Store>,
    cluster: Arc<Cluster>,
    peers: Arc<Peers>,
    statements: Arc<StatementRegistry>,
    /// The time for which a dropped stream can be brought back.
    undrop_window: Duration,
    dataflows: Option<Arc<Dataflows>>,
    read_memory: Option<Arc<ReadMemory>>,
    connectors: Option<Arc<Connectors>>,
    transactions: Option<Arc<Transactions>>,
    tier: Option<Arc<TierClient>>,
    /// For each table of a source, the offsets after which the catalog last caught up.
    checked_ends: Mutex<BTreeMap<StreamId, Frontier>>,
}

impl NodeHost {
    /// Creates a host from the node's components.
    pub fn new(
        streams: Arc<Streams>,
        views: Arc<Views>,
        appends: Arc<AppendService>,
        meta: Arc<MetaHandle>,
        store: Arc<Store>,
        peers: Arc<Peers>,
        statements: Arc<StatementRegistry>,
    ) -> NodeHost {
        let cluster = peers.cluster().clone();
        NodeHost {
            streams,
            views,
            appends,
            meta,
            store,
            cluster,
            peers,
            statements,
            undrop_window: Duration::ZERO,
            dataflows: None,
            read_memory: None,
            connectors: None,
            transactions: None,
            tier: None,
            checked_ends: Mutex::default(),
        }
    }

    /// Keeps the events of dropped streams for `undrop_window`.
    #[must_use]
    pub fn keeping_dropped_streams(self, undrop_window: Duration) -> NodeHost {
        NodeHost { undrop_window, ..self }
    }

    /// Reads views that are dataflows from these copies.
    #[must_use]
    pub fn with_dataflows(self, dataflows: Arc<Dataflows>) -> NodeHost {
        NodeHost { dataflows: Some(dataflows), ..self }
    }

    /// Reaches foreign data through these connectors.
    #[must_use]
    pub fn with_connectors(self, connectors: Arc<Connectors>) -> NodeHost {
        NodeHost { connectors: Some(connectors), ..self }
    }

    /// Opens transactions in this registry.
    #[must_use]
    pub fn with_transactions(self, transactions: Arc<Transactions>) -> NodeHost {
        NodeHost { transactions: Some(transactions), ..self }
    }

    /// Asks this store whether the node is a copy of another.
    #[must_use]
    pub fn with_tier(self, tier: Option<Arc<TierClient>>) -> NodeHost {
        NodeHost { tier, ..self }
    }

    /// Limits the memory in which the groups of folds are merged.
    #[must_use]
    pub fn with_read_memory(self, read_memory: Arc<ReadMemory>) -> NodeHost {
        NodeHost { read_memory: Some(read_memory), ..self }
    }

    fn served(&self, stream: &Stream) -> Result<Arc<ServedStream>, HostError> {
        self.streams
            .of(stream)
            .ok_or_else(|| HostError::UnknownStream { name: stream.definition.name.clone() })
    }

    async fn change(&self, command: MetaCommand) -> Result<MetaOutcome, HostError> {
        let command = guard::wrap(command);
        let mut outcome = self.meta.change(command.clone()).await;
        // A leader of an older release calls a newer command corrupt. The version says more.
        if matches!(outcome, Err(ChangeError::Refused { .. }))
            && let Ok(catalog) = self.meta.catalog().await
            && let Err(too_low) = catalog.check_cluster_version(&command)
        {
            outcome = Err(ChangeError::ClusterVersionTooLow(too_low));
        }
        let outcome = outcome.map_err(|error| match error {
            ChangeError::Invalid { reason } => HostError::Invalid { reason },
            ChangeError::Busy => {
                HostError::Busy { reason: error.to_string(), retry_after: RETRY_AFTER }
            }
            ChangeError::NotLeader { .. }
            | ChangeError::Refused { .. }
            | ChangeError::Removed
            | ChangeError::Lost
            | ChangeError::ClusterVersionTooLow(_)
            | ChangeError::NotStarted { .. }
            | ChangeError::Stopping => HostError::Unavailable { reason: error.to_string() },
        });
        accepted(outcome.inspect(guard::record)?)
    }
}

/// Wraps a create command so that `owner` owns the new table. Anonymous callers have no owner.
fn owned(owner: Option<String>, create: MetaCommand) -> MetaCommand {
    match owner {
        None => create,
        Some(owner) => MetaCommand::Owned { owner, create: Box::new(create) },
    }
}

/// Returns the outcome if the catalog accepted the command, and otherwise the matching error.
fn accepted(outcome: MetaOutcome) -> Result<MetaOutcome, HostError> {
    let invalid = |reason| Err(HostError::Invalid { reason });
    let taken = |name, what| Err(HostError::NameTaken { name, what });
    match outcome {
        MetaOutcome::StreamUnknown { name } => Err(HostError::UnknownStream { name }),
        MetaOutcome::StreamExists { name } => Err(HostError::StreamExists { name }),
        MetaOutcome::ViewUnknown { name } => Err(HostError::UnknownView { name }),
        MetaOutcome::RelationExists { name } => taken(name, "relation"),
        MetaOutcome::ViewExists { name } => taken(name, "view"),
        MetaOutcome::NameTaken { name, what: TableKind::View } => taken(name, "view"),
        MetaOutcome::NameTaken { name, what: TableKind::Stream } => taken(name, "stream"),
        MetaOutcome::HasDependants { name, dependants } => {
            Err(HostError::HasDependants { name, dependants })
        }
        MetaOutcome::ReadsUnknown { name } => {
            invalid(format!("\"{name}\" does not exist or has changed since the view was planned"))
        }
        MetaOutcome::ReadsItself { name, through } => {
            invalid(format!("view \"{name}\" would read itself through \"{through}\""))
        }
        MetaOutcome::Invalid { reason }
        | MetaOutcome::JoinRefused { reason }
        | MetaOutcome::MemberRefused { reason, .. }
        | MetaOutcome::VersionRefused { reason, .. }
        | MetaOutcome::GoalUnsatisfiable { reason } => invalid(reason),
        MetaOutcome::ProducerEpochsExhausted { name } => {
            invalid(format!("producer \"{name}\" has used all of its epochs; use another name"))
        }
        MetaOutcome::ProducerUnknown { name } => {
            invalid(format!("producer \"{name}\" does not exist"))
        }
        MetaOutcome::MemberUnknown { node } => invalid(format!("there is no member {node}")),
        MetaOutcome::MemberRemoved { node } => invalid(format!("{node} was removed")),
        done @ (MetaOutcome::StreamCreated(_)
        | MetaOutcome::StreamDropped(_)
        | MetaOutcome::StreamUndropped(_)
        | MetaOutcome::StreamPurged(_)
        | MetaOutcome::ProducerDropped
        | MetaOutcome::NothingToDo
        | MetaOutcome::ProducerOpened { .. }
        | MetaOutcome::ViewCreated(_)
        | MetaOutcome::ViewBuilding { .. }
        | MetaOutcome::ViewSwitched { .. }
        | MetaOutcome::ViewCancelled(_)
        | MetaOutcome::ViewResumed { .. }
        | MetaOutcome::ViewDropped(_)
        | MetaOutcome::ViewPartBuilt { .. }
        | MetaOutcome::Joined { .. }
        | MetaOutcome::Announced
        | MetaOutcome::MemberChanged { .. }
        | MetaOutcome::Placed { .. }
        | MetaOutcome::VersionRaised { .. }
        | MetaOutcome::SchemaCreated { .. }
        | MetaOutcome::SchemaDropped
        | MetaOutcome::ViewRenamed
        | MetaOutcome::ViewAltered
        | MetaOutcome::ViewPlanned
        | MetaOutcome::HoldsChanged
        | MetaOutcome::RoundsChanged
        | MetaOutcome::SessionsChanged
        | MetaOutcome::ObjectChanged
        | MetaOutcome::Drawn(_)
        | MetaOutcome::ForeignChanged { .. }
        | MetaOutcome::TierChanged { .. }
        | MetaOutcome::StreamAltered
        | MetaOutcome::AccessChanged) => Ok(done),
        MetaOutcome::AccessRefused(refused) => invalid(refused.to_string()),
        MetaOutcome::SchemaRefused(refusal) => Err(refusal.into()),
        MetaOutcome::ForeignRefused(refusal) => Err(refusal.into()),
        MetaOutcome::GuardOutdated => Err(HostError::Unavailable {
            reason: "a policy was created, or retention deleted the first events of a view, while \
                     the change was being checked; try again"
                .into(),
        }),
        MetaOutcome::WouldLoseHistory { view } => invalid(format!(
            "DELETE builds view \"{view}\" again, which would lose the events that retention has \
             just deleted; to accept that, first run REBUILD VIEW {view} WITH \
             (accept_history_loss = true)"
        )),
        MetaOutcome::AlterOutdated { name } => Err(HostError::StreamChanged { name }),
        MetaOutcome::RenameOutdated { name } => {
            invalid(format!("view \"{name}\" or a view that reads it has just changed; try again"))
        }
    }
}

#[async_trait]
impl RoleHost for NodeHost {
    fn access(&self) -> Arc<Access> {
        self.cluster.known().access.clone()
    }

    async fn change_access(&self, command: AccessCommand) -> Result<(), HostError> {
        self.change(MetaCommand::Access(command)).await.map(|_| ())
    }

    async fn pace(&self, by: &Caller, byte_count: usize) {
        self.appends.pace(by, byte_count).await;
    }

    async fn verifiers(&self, password: Secret) -> Result<Verifiers, HostError> {
        let made = auth::make_verifiers(password).await;
        let made = made.map_err(|busy| HostError::Busy {
            reason: busy.to_string(),
            retry_after: RETRY_AFTER,
        })?;
        let mut verifiers = made.ok_or_else(|| HostError::Invalid {
            reason: "the password cannot be used; choose another".into(),
        })?;
        if self.cluster.known().version < KAFKA_ACCESS {
            verifiers.sha512 = None;
        }
        Ok(verifiers)
    }
}

#[async_trait]
impl CatalogHost for NodeHost {
    fn revision(&self) -> Option<Revision> {
        let known = self.cluster.known();
        (ROW_SECURITY <= known.version).then_some(known.revision)
    }

    fn catalog(&self) -> StreamCatalog {
        self.streams.catalog()
    }

    async fn catch_up(&self) -> Result<(), HostError> {
        let unknown = "cannot determine whether it exists, because the catalog is unavailable";
        let caught_up = self.meta.catch_up().await;
        caught_up.map_err(|error| HostError::Unavailable { reason: format!("{unknown}: {error}") })
    }

    async fn await_deletions(&self, streams: &[StreamId]) -> Result<(), HostError> {
        self.settle_deletions(streams).await
    }

    async fn create_stream(
        &self,
        definition: StreamDefinition,
        if_not_exists: bool,
        owner: Option<String>,
    ) -> Result<(), HostError> {
        let created_at = self.cluster.clock().physical();
        let create = MetaCommand::CreateStream { definition, if_not_exists, created_at };
        self.change(owned(owner, create)).await?;
        Ok(())
    }

    async fn drop_stream(&self, name: &str, if_exists: bool, purge: bool) -> Result<(), HostError> {
        let (name, dropped_at) = (name.to_owned(), self.cluster.clock().physical());
        let can_keep =
            KEEPS_HISTORY <= self.cluster.known().version && !self.undrop_window.is_zero();
        let command = match can_keep && !purge {
            true => MetaCommand::DropStreamKeeping {
                name,
                if_exists,
                dropped_at,
                purge_at: dropped_at.after(self.undrop_window),
            },
            false => MetaCommand::DropStream { name, if_exists },
        };
        self.change(command).await.map(drop)
    }

    fn dropped_streams(&self) -> Vec<DroppedStream> {
        self.cluster.known().dropped.clone()
    }

    async fn undrop_stream(&self, id: StreamId, name: &str) -> Result<(), HostError> {
        self.change(MetaCommand::UndropStream { id, name: name.to_owned() }).await.map(drop)
    }

    async fn purge_stream(&self, id: StreamId) -> Result<(), HostError> {
        self.change(MetaCommand::PurgeStream { id }).await.map(drop)
    }

    async fn drop_producer(&self, name: &str, if_exists: bool) -> Result<(), HostError> {
        self.change(MetaCommand::DropProducer { name: name.to_owned(), if_exists }).await.map(drop)
    }

    async fn alter_stream(&self, alter: AlterStream) -> Result<(), HostError> {
        self.change(MetaCommand::AlterStream(alter)).await.map(drop)
    }

    fn catalogs(&self) -> (StreamCatalog, ViewCatalog) {
        self.views.catalogs()
    }

    fn views(&self) -> ViewCatalog {
        self.views.catalog()
    }

    async fn create_view(
        &self,
        definition: ViewDefinition,
        if_not_exists: bool,
        or_replace: bool,
        owner: Option<String>,
    ) -> Result<(), HostError> {
        self.create(definition, if_not_exists, or_replace, owner).await
    }

    async fn drop_view(&self, name: &str, if_exists: bool) -> Result<(), HostError> {
        let name = name.to_string();
        self.change_views(MetaCommand::DropView { name, if_exists }).await
    }

    async fn rename_view(&self, rename: RenameView) -> Result<(), HostError> {
        self.change_views(MetaCommand::RenameView(rename)).await
    }

    async fn index_view(&self, name: &str, change: IndexChange) -> Result<(), HostError> {
        self.change_views(MetaCommand::IndexView { name: name.to_owned(), change }).await
    }

    async fn set_change_log(&self, command: SetChangeLog) -> Result<(), HostError> {
        self.change_views(MetaCommand::SetChangeLog(command)).await
    }

    fn sequences(&self) -> Arc<Sequences> {
        Arc::clone(&self.cluster.known().sequences)
    }

    async fn current_sequences(&self) -> Result<Arc<Sequences>, HostError> {
        match self.meta.catalog().await {
            Ok(catalog) => Ok(Arc::clone(catalog.sequences())),
            Err(error) => Err(HostError::Unavailable { reason: error.to_string() }),
        }
    }

    fn comments(&self) -> Arc<Comments> {
        Arc::clone(&self.cluster.known().comments)
    }

    async fn change_object(&self, command: ObjectCommand) -> Result<MetaOutcome, HostError> {
        self.change(MetaCommand::Object(command)).await
    }

    fn schemas(&self) -> SchemaCatalog {
        self.cluster.known().schemas.clone()
    }

    async fn create_schema(
        &self,
        name: &str,
        if_not_exists: bool,
        owner: Option<String>,
    ) -> Result<(), HostError> {
        let create = MetaCommand::CreateSchema { name: name.to_owned(), if_not_exists };
        self.change(owned(owner, create)).await.map(drop)
    }

    async fn drop_schema(&self, name: &str, if_exists: bool) -> Result<(), HostError> {
        self.change(MetaCommand::DropSchema { name: name.to_owned(), if_exists }).await.map(drop)
    }
}

#[async_trait]
impl ViewHost for NodeHost {
    fn dataflows(&self) -> Option<Arc<Dataflows>> {
        self.dataflows.clone()
    }

    fn view_holds(&self) -> Option<Arc<Holds>> {
        Some(Arc::clone(&self.cluster.known().holds))
    }

    async fn delete_with_heirs(
        &self,
        heirs: Vec<Lineage>,
        alter: Option<AlterStream>,
    ) -> Result<(), HostError> {
        let change = Inheritance::Delete { heirs, alter };
        self.change_views(MetaCommand::Inherit(Box::new(change))).await
    }

    async fn delete_with_erasures(
        &self,
        erasures: BTreeMap<ViewId, Erasure>,
        heirs: Vec<Lineage>,
        alter: AlterStream,
    ) -> Result<(), HostError> {
        let change = Inheritance::Erase { erasures, heirs, alter };
        self.change_views(MetaCommand::Inherit(Box::new(change))).await
    }

    async fn replace_with_heir(
        &self,
        heir: Lineage,
        definition: ViewDefinition,
    ) -> Result<(), HostError> {
        let created_at = self.cluster.clock().physical();
        let change = Inheritance::Replace { heir, definition, created_at };
        self.change_views(MetaCommand::Inherit(Box::new(change))).await
    }

    async fn replace_dataflow(&self, heir: DataflowHeir) -> Result<(), HostError> {
        self.change_views(MetaCommand::Inherit(Box::new(Inheritance::ReplaceDataflow(heir)))).await
    }

    async fn store_plan(&self, command: StorePlan) -> Result<(), HostError> {
        self.change_views(MetaCommand::StorePlan(command)).await
    }

    fn own_node(&self) -> NodeId {
        self.cluster.me()
    }

    fn runs(&self) -> tokio::sync::watch::Receiver<Arc<Runs>> {
        self.cluster.runs()
    }

    async fn change_rounds(&self, change: RoundChange) -> Result<(), HostError> {
        // A read proposes this, so it is no part of the statement's guard, and is safe to repeat.
        let command = MetaCommand::Holds(HoldChange::Rounds(change));
        let mut changed = self.meta.change(command.clone()).await;
        if matches!(changed, Err(ChangeError::Lost)) {
            changed = self.meta.change(command).await;
        }
        changed.map(drop).map_err(|error| HostError::Unavailable {
            reason: format!("a view with shards cannot advance without the catalog: {error}"),
        })
    }

    fn silent_peers(&self) -> SilentPeers {
        self.cluster.silent_peers()
    }

    fn live_peers(&self) -> Vec<NodeId> {
        let known = self.cluster.known();
        let live = known.members.values().filter(|member| member.is_member() && member.alive);
        live.map(|member| member.node).filter(|node| *node != self.cluster.me()).collect()
    }

    fn shard_holders(&self, view: &View, shard: u32) -> Vec<Option<NodeId>> {
        let holders = self.cluster.shard_holders(view, shard).into_iter();
        holders.map(|node| (node != self.cluster.me()).then_some(node)).collect()
    }

    async fn ask_shard(&self, node: NodeId, request: Bytes) -> Result<FragmentOutput, SqlError> {
        Ok(fragment::ask_shard(&self.peers, node, request).await?)
    }

    fn may_be_unbound(&self, view: &View) -> bool {
        let known = self.cluster.known();
        known.version < VIEW_BINDINGS || Some(view.id) <= known.last_unbound_view
    }

    fn cluster_id(&self) -> String {
        self.cluster.id()
    }

    fn cluster_version(&self) -> u32 {
        self.cluster.known().version
    }

    fn has_postgres_dialect(&self) -> bool {
        POSTGRES_DIALECT <= self.cluster.known().version
    }

    async fn change_view(&self, name: &str, change: ViewChange) -> Result<(), HostError> {
        self.alter(name, change).await
    }

    async fn read_view(
        &self,
        view: &View,
        freshness: &Freshness,
        selection: &Selection,
    ) -> Result<ViewRead, HostError> {
        self.read_groups(view, freshness, selection).await
    }

    async fn read_group(
        &self,
        view: &View,
        freshness: &Freshness,
        read: &GroupLookup,
        key: &Keys,
    ) -> Result<Option<GroupRead>, HostError> {
        self.read_one_group(view, freshness, read, key).await.map(Some)
    }

    fn try_read_group(&self, view: &View, read: &GroupLookup, key: &Keys) -> Option<GroupRead> {
        self.read_ready_group(view, read, key)
    }

    async fn read_views(
        &self,
        views: &[(Arc<View>, Selection)],
        freshness: &Freshness,
    ) -> Result<Vec<ViewRead>, HostError> {
        self.read_together(views, freshness).await
    }

    async fn read_cut(&self, sources: &[CutSource]) -> Result<Vec<CutRead>, HostError> {
        self.read_within_gates(sources).await
    }

    async fn view_history(&self, view: &View) -> Result<ViewHistory, HostError> {
        self.history(view).await
    }

    async fn fold_state(
        &self,
        view: &View,
        partition: PartitionNumber,
    ) -> Result<FoldState, HostError> {
        self.read_fold_state(view, partition).await
    }

    async fn audit_view(&self, view: &View) -> Result<Vec<ViewPartition>, HostError> {
        self.audit(view).await
    }
}

#[async_trait]
impl SystemHost for NodeHost {
    fn count_point_statement(&self) {
        self.appends.metrics.point_statement_completed();
    }

    async fn partitions(&self) -> Result<Vec<PartitionRow>, HostError> {
        let mut rows = Vec::new();
        for served in self.streams.all().values() {
            for handle in &served.partitions {
                rows.push(partition_row(&served.stream.definition.name, handle).await);
            }
        }
        Ok(rows)
    }

    async fn nodes(&self) -> Result<Vec<NodeRow>, HostError> {
        Ok(cluster::node_rows(&self.cluster))
    }

    async fn moves(&self) -> Result<Vec<MoveRow>, HostError> {
        Ok(cluster::move_rows(&self.cluster, &self.streams))
    }

    async fn producers(&self) -> Result<Vec<ProducerRow>, HostError> {
        let mut found = Vec::new();
        for served in self.streams.all().values() {
            for handle in &served.partitions {
                let Some(inspected) = handle.inspect().await else {
                    continue;
                };
                // Hide the internal producers that nodes use to forward batches.
                let opened = inspected.producers.into_iter().filter(|(id, _)| !id.is_node());
                found
                    .extend(opened.map(|(id, state)| (id, (served.clone(), handle.number), state)));
            }
        }
        let names = self.meta.producer_names(found.iter().map(|(id, _, _)| *id).collect()).await;
        // A dropped producer has no name, and its state expires later.
        found.retain(|(id, ..)| names.contains_key(id));
        let rows = found.into_iter().map(|(id, (served, partition), state)| ProducerRow {
            producer: names.get(&id).cloned().unwrap_or_default(),
            producer_id: id.0,
            stream: served.stream.definition.name.clone(),
            partition,
            epoch: state.epoch.0,
            last_sequence: state.next.0.saturating_sub(1),
            position: state.position(),
            last_appended_at: state.last_appended_at,
        });
        Ok(rows.collect())
    }

    async fn segments(&self) -> Result<Vec<SegmentRow>, HostError> {
        let mut rows = Vec::new();
        for served in self.streams.all().values() {
            for handle in &served.partitions {
                let Some(log) = handle.log() else {
                    continue;
                };
                for segment in log.view().segments.iter() {
                    rows.push(segment_row(&served.stream.definition.name, handle, segment));
                }
            }
        }
        Ok(rows)
    }

    async fn view_rows(&self) -> Result<Vec<ViewRow>, HostError> {
        self.rows_of_views()
    }

    async fn queries(&self) -> Vec<QueryRow> {
        queries::of_cluster(&self.peers, &self.statements).await
    }

    async fn kill_query(&self, id: &str, of: Option<&Caller>) -> Result<(), HostError> {
        match queries::kill(self.cluster.me(), &self.statements, id, of)? {
            KillOutcome::Local => Ok(()),
            KillOutcome::Remote { node, number } => {
                let stopped = queries::stop_query(&self.peers, node, number, of).await;
                queries::remote_kill_result(id, node, stopped)
            }
        }
    }

    async fn transactions(&self) -> Vec<Activity> {
        let Some(registry) = &self.transactions else { return Vec::new() };
        registry.list().await
    }

    async fn kill_transaction(&self, holder: Holder) -> Result<bool, SqlError> {
        let registry = self.registry()?;
        registry.kill(holder).await.map_err(SqlError::unavailable)
    }

    async fn transaction_status(&self, id: &str) -> Result<&'static str, SqlError> {
        let registry = self.registry()?;
        Ok(registry.status(id).await.map_err(transactions::sql_error)?.name())
    }

    async fn quarantine_rows(&self) -> Result<Vec<QuarantineRow>, HostError> {
        self.rows_of_quarantine()
    }
}

async fn partition_row(stream: &str, handle: &PartitionHandle) -> PartitionRow {
    let inspected = handle.inspect().await;
    let view = handle.log().map(|log| log.view());
    let segments = view.as_ref().map(|view| &view.segments[..]).unwrap_or_default();
    let state = match (handle.damage(), &inspected) {
        (Some(reason), _) => format!("damaged: {reason}"),
        (None, Some(inspected)) if inspected.owner.is_some() => {
            let missing = inspected.missing.clone().or_else(|| handle.missing_site());
            missing.map_or("serving".into(), |missing| format!("takes no events: {missing}"))
        }
        (None, None) if matches!(handle.serving, Serving::Remote) => "on other nodes".into(),
        (None, _) => "starting".into(),
    };
    let known = handle.peers.cluster().known();
    let placement = known.placements.get(&handle.group);
    let replicas = placement.map(|placement| &placement.replicas);
    let remote = matches!(handle.serving, Serving::Remote);
    let wanted = placement.filter(|_| remote).map(|placement| placement.leader.0);
    let owner = inspected.as_ref().and_then(|inspected| inspected.owner);
    PartitionRow {
        stream: stream.to_owned(),
        damaged: handle
            .peers
            .cluster()
            .damaged_replicas(handle.group)
            .iter()
            .map(|node| node.0)
            .collect(),
        partition: handle.number,
        group: handle.group.0,
        // If the owner of a remote partition is unknown, report its preferred owner.
        owner: owner.or_else(|| handle.owner().map(|node| node.0)).or(wanted).unwrap_or(0),
        replicas: replicas.into_iter().flatten().map(|node| node.0).collect(),
        lag: inspected.as_ref().and_then(lag),
        term: inspected.as_ref().map_or(0, |inspected| inspected.term),
        state,
        start: view.as_ref().map_or(Offset::ZERO, |view| view.start),
        end: view.as_ref().map_or(Offset::ZERO, |view| view.end),
        sealed_end: view.as_ref().map_or(Offset::ZERO, |view| view.sealed_end),
        tail_bytes: view.as_ref().map_or(0, |view| view.tail_bytes),
        segment_count: segments.len() as u64,
        segment_bytes: segments.iter().map(|segment| segment.file_bytes).sum(),
    }
}

/// Returns the number of log entries that the slowest replica lacks. Only the owner knows it.
fn lag(inspected: &PartitionStatus) -> Option<u64> {
    let matched = inspected.progress.iter().map(|progress| progress.matched.0).min()?;
    Some(inspected.last_index.0.saturating_sub(matched))
}

fn segment_row(stream: &str, handle: &PartitionHandle, segment: &Segment) -> SegmentRow {
    SegmentRow {
        stream: stream.to_owned(),
        partition: handle.number,
        segment: segment.id.0,
        first: segment.first,
        end: segment.end,
        event_count: segment.event_count(),
        file_bytes: segment.file_bytes,
        level: segment.level,
        tiered: segment.tiered().map(|file| (file.key.clone(), file.file_bytes)),
        event_time_min: segment.event_times.map(|(oldest, _)| oldest),
        event_time_max: segment.event_times.map(|(_, newest)| newest),
        created_at: segment.created_at,
        file: segment
            .path
            .file_name()
            .map(|name| name.to_string_lossy().into())
            .unwrap_or_default(),
    }
}
