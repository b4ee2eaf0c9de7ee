//! Starts and stops partitions and views so that the running actors match the catalog.

mod lineage;
mod majority;
mod new_groups;
mod removal;
mod threads;
pub(crate) mod views;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use actix::{Actor, ActorFutureExt, Addr, AsyncContext, Context, Handler, WrapFuture};
use alluvium_base::clock;
use alluvium_base::metrics::{Activity, Metrics};
use alluvium_core::ids::{GroupId, NodeId, PartitionNumber};
use alluvium_core::meta::locality::sites;
use alluvium_core::partition::Partition;
use alluvium_core::replica::{Machine, Members, Replica, ReplicaConfig};
use alluvium_core::stream::Stream;
use alluvium_core::timeline::Timeline;
use alluvium_core::view::ViewEntry;
use alluvium_formats::layout::Layout;
use alluvium_store::{PartitionLog, SegmentWriter, Store, StoreError};
use arc_swap::ArcSwap;
use tokio::sync::{mpsc, watch};

use self::removal::Removal;
use crate::cluster::Cluster;
use crate::ingest::streams::{ServedStream, Streams};
use crate::meta::{MetaLink, Reconcile};
use crate::partition::forward::Forwarder;
use crate::partition::removal::Released;
use crate::partition::{
    LocalReplica, Mailbox, PartitionActor, PartitionActorArgs, PartitionHandle, Recency,
    SealLimits, Serving, Stall,
};
use crate::peer::Peers;
use crate::replication::effects::ReplicaShell;
use crate::replication::inbox::Inbox;

pub use self::threads::PartitionThreads;
pub use self::views::{RunningViews, StopViews, ViewThread};

/// The interval at which caught-up view partitions are reported until the catalog records them.
const REPORT_INTERVAL: Duration = Duration::from_secs(2);

/// The actor that reconciles this node's partitions and views with the catalog.
#[derive(Debug)]
pub struct Supervisor {
    /// The storage of all partitions and views.
    pub store: Arc<Store>,
    /// The cluster state.
    pub cluster: Arc<Cluster>,
    /// The peer client.
    pub peers: Arc<Peers>,
    /// Delivers messages from other replicas.
    pub inbox: Arc<Inbox>,
    /// The channel for catalog changes.
    pub meta: MetaLink,
    /// Seals, merges and drops segments.
    pub segments: SegmentWriter,
    /// The thresholds for sealing.
    pub limits: SealLimits,
    /// Receives the transactions that may have lost their node.
    pub stalls: mpsc::Sender<Stall>,
    /// The threads on which partition actors run.
    pub threads: PartitionThreads,
    /// The registry in which served streams are published.
    pub streams: Arc<Streams>,
    /// The node's metrics.
    pub metrics: Arc<Metrics>,
    /// The running views.
    pub views: RunningViews,
    /// The supervisor's own address, once it has started.
    pub own: Option<Addr<Supervisor>>,
    /// The groups on this node's disk, whether or not the catalog places them here.
    pub held: Held,
    /// The actor's activity metrics.
    pub activity: Arc<Activity>,
}

/// The groups that have data on this node's disk, and the most recently requested streams and
/// views.
#[derive(Debug, Default)]
pub struct Held {
    groups: BTreeSet<GroupId>,
    /// The groups whose leader has allowed this node to delete its replica.
    released: BTreeSet<GroupId>,
    streams: Vec<Arc<Stream>>,
    views: Vec<ViewEntry>,
}

/// The reason a partition failed to start. Other partitions are unaffected.
#[derive(Debug, thiserror::Error)]
enum StartError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    Checkpoint(#[from] alluvium_core::replica::CorruptCheckpoint),
    #[error(transparent)]
    Replica(#[from] alluvium_core::replica::ReplicaError),
}

impl Actor for Supervisor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        self.own = Some(ctx.address());
        // A report that a view partition has caught up can be lost, so repeat it.
        ctx.run_interval(REPORT_INTERVAL, |supervisor, _ctx| supervisor.report_caught_up(|_| true));
    }
}

impl Handler<Reconcile> for Supervisor {
    type Result = ();

    fn handle(&mut self, reconcile: Reconcile, ctx: &mut Self::Context) {
        let turn = self.activity.turn();
        if reconcile.ready.is_some() {
            self.load_stored_groups(&reconcile.streams);
        }
        self.held.streams.clone_from(&reconcile.streams);
        self.held.views.clone_from(&reconcile.views);
        let gone = self.gone(&reconcile.streams);
        let gone_views = self.views.take_gone(&reconcile.views);
        let left_parts = self.take_parts_of(&gone);
        gone.iter().for_each(|partition| partition.leave());
        let mut removal = Removal {
            store: self.store.clone(),
            views: gone_views.iter().map(|(view, _)| *view).collect(),
            parts: left_parts.iter().map(|(place, _)| *place).collect(),
            groups: gone.iter().map(|partition| partition.group).collect(),
        };
        self.provide_for_heirs(&reconcile.views, &mut removal);
        let (store, new) = (self.store.clone(), self.beginning(&reconcile.streams));
        let stop = async move {
            views::stop(gone_views.iter().flat_map(|(_, actors)| actors.values())).await;
            views::stop(left_parts.iter().map(|(_, actor)| actor)).await;
            for partition in &gone {
                partition.stop().await;
            }
            removal.run().await;
            new_groups::make(store, new).await;
            gone
        };
        let done = stop.into_actor(self).map(move |gone, supervisor, _ctx| {
            supervisor.forget(&gone);
            supervisor.serve(reconcile);
            drop(turn);
        });
        // One change at a time: the next waits until this one's partitions are running.
        ctx.wait(done);
    }
}

impl Handler<Released> for Supervisor {
    type Result = ();

    fn handle(&mut self, Released { group, removes }: Released, ctx: &mut Self::Context) {
        // The replica may have been placed here again. The current catalog decides.
        if self.cluster.hosts(group) || self.has_unbuilt_heir(group) || removes.send(()).is_err() {
            return;
        }
        self.held.released.insert(group);
        let (streams, views) = (self.held.streams.clone(), self.held.views.clone());
        let again = Reconcile { streams, views, then: None, settled: Vec::new(), ready: None };
        Handler::<Reconcile>::handle(self, again, ctx);
    }
}

impl Supervisor {
    /// Returns the local partitions that must stop, because their stream was dropped or their group
    /// released this node.
    fn gone(&self, wanted: &[Arc<Stream>]) -> Vec<Arc<PartitionHandle>> {
        let mut gone = Vec::new();
        for served in self.streams.stored().values() {
            let dropped = !wanted.iter().any(|stream| stream.id == served.stream.id);
            let partitions = served.partitions.iter();
            gone.extend(
                partitions
                    .filter(|partition| !matches!(partition.serving, Serving::Remote))
                    .filter(|partition| dropped || !self.hosts(partition.group))
                    .cloned(),
            );
        }
        gone
    }

    /// True if a replica of the group should run here: it is placed here, or has not been released
    /// yet.
    fn hosts(&self, group: GroupId) -> bool {
        !self.held.released.contains(&group)
            && (self.held.groups.contains(&group) || self.cluster.hosts(group))
    }

    fn forget(&mut self, gone: &[Arc<PartitionHandle>]) {
        for partition in gone {
            self.inbox.close(partition.group);
            // This node is certainly no longer the owner.
            self.cluster.led_by(partition.group, None);
            self.held.groups.remove(&partition.group);
            self.held.released.remove(&partition.group);
        }
    }

    fn serve(&mut self, reconcile: Reconcile) {
        let running = self.streams.stored();
        let running: BTreeMap<_, _> = running.values().map(|it| (it.stream.id, it)).collect();
        let mut served = BTreeMap::new();
        for stream in &reconcile.streams {
            let name = stream.definition.name.clone();
            let kept = running.get(&stream.id).copied();
            let serving = match kept {
                Some(kept) if kept.stream == *stream && self.is_in_place(kept) => kept.clone(),
                kept => Arc::new(self.start_stream(stream, kept)),
            };
            served.insert(name, serving);
        }

        // Cached plans expire with the published catalogs. A statement that only waits for the
        // catalog, as one does before it reports a missing table, must not cost others their plans.
        // Each change has been reconciled before such a wait ends.
        let is_repeated = !reconcile.settled.is_empty();
        self.streams.publish(served, is_repeated);
        if reconcile.ready.is_some() {
            self.remove_orphaned_views(&reconcile.views);
        }
        self.serve_views(&reconcile.views, is_repeated);
        if let Some((changed, caller)) = reconcile.then {
            // The caller may have gone away.
            let _ = caller.send(Ok(changed));
        }
        for caller in reconcile.settled.into_iter().chain(reconcile.ready) {
            let _ = caller.send(());
        }
    }

    /// Records the groups on disk and deletes those without a stream, which was dropped just before
    /// a crash. This is safe because the catalog includes every committed change by the first
    /// reconciliation.
    fn load_stored_groups(&mut self, streams: &[Arc<Stream>]) {
        let groups = match self.store.groups() {
            Ok(groups) => groups,
            Err(error) => {
                tracing::error!(%error, "failed to list the stored groups");
                return;
            }
        };
        for group in groups {
            if group == GroupId::META {
                continue;
            }
            if streams.iter().any(|stream| stream.groups.contains(&group)) {
                self.held.groups.insert(group);
                continue;
            }
            tracing::info!(%group, "removing an orphaned partition");
            if let Err(error) = self.store.remove_group(group) {
                tracing::error!(%error, %group, "failed to remove an orphaned partition");
            }
        }
    }

    /// True if exactly those partitions of a stream run here that should.
    fn is_in_place(&self, served: &ServedStream) -> bool {
        served.partitions.iter().all(|partition| self.is_current(partition))
    }

    /// True if the handle can stay. One whose replica was just removed cannot, even if the
    /// partition has been placed here again meanwhile.
    fn is_current(&self, partition: &PartitionHandle) -> bool {
        let is_remote = matches!(partition.serving, Serving::Remote);
        is_remote != self.hosts(partition.group) && !partition.has_left()
    }

    fn start_stream(
        &mut self,
        stream: &Arc<Stream>,
        kept: Option<&Arc<ServedStream>>,
    ) -> ServedStream {
        let layout = Arc::new(Layout::new(&stream.definition.schema));
        let mut partitions = Vec::with_capacity(stream.groups.len());
        for (number, group) in stream.partitions() {
            let hosts = self.hosts(group);
            let before = kept.and_then(|kept| kept.partitions.get(number.0 as usize));
            if let Some(before) = before
                && self.is_current(before)
            {
                before.alter(stream, &layout);
                partitions.push(before.clone());
                continue;
            }
            let former = before.map(|before| &*before.forwarder);
            let forwarder = Arc::new(Forwarder::start(group, self.peers.clone(), former));
            let serving = if hosts {
                self.serve_partition(stream, number, group, &forwarder)
            } else {
                Serving::Remote
            };
            partitions.push(Arc::new(PartitionHandle {
                stream: ArcSwap::from_pointee(stream.definition.name.clone()),
                number,
                group,
                survive: stream.definition.survive,
                serving,
                forwarder,
                peers: self.peers.clone(),
                layout: ArcSwap::new(layout.clone()),
                recency: Recency::default(),
                has_left: AtomicBool::new(false),
            }));
        }
        ServedStream::new(stream.clone(), partitions).succeeding(kept.map(Arc::as_ref))
    }

    fn serve_partition(
        &mut self,
        stream: &Arc<Stream>,
        number: PartitionNumber,
        group: GroupId,
        forwarder: &Arc<Forwarder>,
    ) -> Serving {
        self.held.groups.insert(group);
        match self.start_partition(stream, number, group, forwarder) {
            Ok(serving) => serving,
            Err(error) => {
                let name = &stream.definition.name;
                tracing::error!(stream = %name, partition = %number, %error, "not served");
                if matches!(&error, StartError::Store(error) if !error.is_corruption()) {
                    return Serving::Damaged { reason: error.to_string() };
                }
                self.store.report_corrupt_group(error.to_string());
                let reason = format!(
                    "{error}; without another replica, restore the file or a backup, or stop the \
                     node and run `alluvium recover`"
                );
                Serving::Damaged { reason }
            }
        }
    }

    /// Returns a group's initial voters, on top of which its log is replayed.
    fn initial(&self, group: GroupId) -> Members {
        let known = self.cluster.known();
        let placement = known.placements.get(&group);
        Members::of_voters(placement.map(|placement| placement.initial.clone()).unwrap_or_default())
    }

    fn start_partition(
        &self,
        stream: &Arc<Stream>,
        number: PartitionNumber,
        group: GroupId,
        forwarder: &Arc<Forwarder>,
    ) -> Result<Serving, StartError> {
        let initial = self.initial(group);
        let (stored, machine) = load_group::<Partition>(&self.store, group, &initial)?;
        let start = machine.start();
        let mut config = replica_config(group, self.cluster.me());
        config.idle_ticks_max = Some(ReplicaConfig::IDLE_TICKS_MAX);
        config.sites = sites(stream.definition.survive, &self.cluster.known().members);
        let preview = Timeline::preview(machine.clone(), &stored.restored.entries);
        let replica = Replica::new(config, machine, stored.restored)?;
        let log = PartitionLog::open(&self.store, group, stream.clone(), number, stored.segments)?;
        log.retain(start);
        log.timeline().set_preview(Some(preview));
        log.timeline().follow(replica.machine());
        if stream.definition.schema.is_table() {
            // An earlier cut could lack rows that compaction has moved.
            log.timeline().forget();
        }
        let advanced = Arc::new(watch::Sender::new(log.view().end));
        let alone = Arc::new(AtomicBool::new(false));
        let thread = self.threads.next();
        let (mailbox, unstarted) =
            Mailbox::new(thread.arbiter.clone(), thread.ways.writer.clone(), alone.clone());
        let notified = Arc::clone(&mailbox);
        let notice = Box::new(move |persisted| notified.notify_persisted(persisted));
        let shell = ReplicaShell::new(group, replica, thread.ways.clone(), notice);
        let args = PartitionActorArgs {
            mailbox: Arc::clone(&mailbox),
            advanced: advanced.clone(),
            stream: stream.clone(),
            number,
            group,
            forwarder: forwarder.clone(),
            peers: self.peers.clone(),
            meta: self.meta.clone(),
            files: self.store.clone(),
            shell: shell.telling(alone.clone()),
            log: log.clone(),
            views: Arc::clone(&self.views.served),
            segments: self.segments.clone(),
            store: self.store.metrics(),
            limits: self.limits,
            metrics: self.metrics.clone(),
            stalls: self.stalls.clone(),
            released: self.own.clone().expect("the supervisor has started").recipient(),
        };
        let ticker = thread.ticker.clone();
        unstarted.start(move || {
            let actor = PartitionActor::new(args);
            // Bounded by the number of partitions.
            ticker.do_send(actor.follower());
            actor
        });
        forwarder.meet(LocalReplica::new(&mailbox));
        let addr = mailbox.addr();
        self.inbox.open(group, addr.clone().recipient(), addr.clone().recipient());
        Ok(Serving::Running { mailbox, log, advanced, alone })
    }
}

/// Loads a group, first creating it if it is in the catalog but not yet on disk.
pub fn load_group<M: Machine + Default>(
    store: &Store,
    group: GroupId,
    initial: &Members,
) -> Result<(alluvium_store::StoredGroup, M), LoadError> {
    store.create_group(group, initial)?;
    let stored = store.load(group)?;
    let machine = match &stored.checkpoint {
        Some(checkpoint) => M::restore(checkpoint)?,
        None => M::default(),
    };
    Ok((stored, machine))
}

/// The reason a group could not be loaded.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// The store failed or found corruption.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The checkpoint is corrupt.
    #[error(transparent)]
    Checkpoint(#[from] alluvium_core::replica::CorruptCheckpoint),
}

impl From<LoadError> for StartError {
    fn from(error: LoadError) -> StartError {
        match error {
            LoadError::Store(error) => StartError::Store(error),
            LoadError::Checkpoint(error) => StartError::Checkpoint(error),
        }
    }
}

/// Returns the Raft configuration for a replica on this node.
pub fn replica_config(group: GroupId, node: NodeId) -> ReplicaConfig {
    ReplicaConfig::new(group, node, clock::random_id())
}
