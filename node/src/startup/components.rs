//! Starts the components of a node and waits until its catalog has caught up.

use std::sync::Arc;
use std::time::Duration;

use actix::{Actor, Addr, Arbiter};
use alluvium_base::clock::{self, Stopwatch};
use alluvium_base::config::Config;
use alluvium_base::metrics::{ActorKind, Metrics};
use alluvium_base::trace::export::SpanQueue;
use alluvium_connectors::{Connectors, TierClient};
use alluvium_core::ids::{GroupId, NodeId};
use alluvium_core::meta::version::NEWEST_VERSION;
use alluvium_core::meta::{Meta, MetaCommand};
use alluvium_core::partition::seal::SealPolicy;
use alluvium_core::replica::{Members, Replica};
use alluvium_dataflow::copies::Dataflows;
use alluvium_query::read_memory::ReadMemory;
use alluvium_query::views::ViewCompiler;
use alluvium_query::{Engine, EngineOptions, distributed};
use alluvium_runtime::cluster::ceiling::start_clock;
use alluvium_runtime::cluster::{Cluster, Outbox, Syncs};
use alluvium_runtime::ingest::streams::Streams;
use alluvium_runtime::ingest::{Ingest, IngestLimits};
use alluvium_runtime::meta::{MetaActor, MetaArgs, MetaHandle, MetaLink};
use alluvium_runtime::partition::SealLimits;
use alluvium_runtime::peer::Peers;
use alluvium_runtime::repair::Repairer;
use alluvium_runtime::replication::effects::{OnPersisted, ReplicaIo, ReplicaShell};
use alluvium_runtime::replication::inbox::Inbox;
use alluvium_runtime::replication::link::start_links;
use alluvium_runtime::supervisor::{
    Held, LoadError, PartitionThreads, RunningViews, StopViews, Supervisor, ViewThread, load_group,
    replica_config,
};
use alluvium_runtime::ticker::{Follow, Ticker};
use alluvium_runtime::transaction::{STALLS_MAX, Transactions};
use alluvium_runtime::view::{GroupMemory, Views};
use alluvium_server::peer::{FragmentWorker, PeerContext, Snapshots};
use alluvium_server::state::ServerState;
use alluvium_service::append::AppendService;
use alluvium_service::auth::Authenticator;
use alluvium_service::auth::audit::Audit;
use alluvium_service::auth::jwt::Jwt;
use alluvium_service::maintenance;
use alluvium_service::node::{Addresses, Node, NodeIdentity};
use alluvium_service::query_host::NodeHost;
use alluvium_service::statement::StatementService;
use alluvium_service::statement::registry::StatementRegistry;
use alluvium_service::statement::throttle::Throttle;
use alluvium_service::view::dataflow_store::DataflowStores;
use alluvium_service::view::node_reader::NodeViewReader;
use alluvium_store::{Store, nice};
use anyhow::Context;
use tokio::runtime::Runtime;
use tokio::sync::{mpsc, oneshot};

use super::{
    Expelled, SPILL_DIR, cluster_version, first_admin, healing, join, presence, rediscovery,
};

/// The time allowed for leadership transfers at shutdown, a little longer than an election.
const STEP_DOWN_MAX: Duration = Duration::from_secs(2);

/// The time allowed for flushing the audit queue at shutdown, enough for many appends.
const SETTLE_MAX: Duration = Duration::from_secs(1);

/// The resources from which a node is started.
pub(super) struct Starting<'a> {
    pub config: &'a Config,
    pub store: Arc<Store>,
    pub tier: Option<Arc<TierClient>>,
    pub addresses: Addresses,
    pub query: &'a Runtime,
    pub io: &'a Runtime,
    pub started: Stopwatch,
    pub traces: Option<SpanQueue>,
    pub state: &'a Arc<ServerState>,
}

/// A running node and the handles needed to stop it.
pub(super) struct Started {
    pub node: Arc<Node>,
    supervisor: Addr<Supervisor>,
    syncs: Arc<Syncs>,
}

impl Started {
    /// Transfers the leadership of this node's groups to other nodes, within a short time limit.
    pub async fn step_down(&self) {
        let cluster = &self.node.cluster;
        cluster.set_stopping(cluster.me(), true);
        let streams = self.node.streams.stored();
        let partitions = streams.values().flat_map(|stream| &stream.partitions);
        let all = futures::future::join_all(partitions.map(|partition| partition.step_down()));
        if tokio::time::timeout(STEP_DOWN_MAX, all).await.is_err() {
            tracing::warn!("leadership transfer timed out for some partitions");
        }
        self.node.meta.step_down().await;
    }

    /// Flushes the audit queue, checkpoints the views and stops the partitions.
    pub async fn stop(self) -> anyhow::Result<()> {
        let settled = self.node.guard.audit().settle();
        if tokio::time::timeout(SETTLE_MAX, settled).await.is_err() {
            tracing::warn!("the last audit events were not appended and are only in the log");
        }
        self.supervisor.send(StopViews).await.context("stop the views")?;
        for stream in self.node.streams.stored().values() {
            for partition in &stream.partitions {
                partition.stop().await;
            }
        }
        self.syncs.keep();
        Ok(())
    }
}

/// The components that start before the catalog has caught up.
struct Components {
    cluster: Arc<Cluster>,
    peers: Arc<Peers>,
    streams: Arc<Streams>,
    views: Arc<Views>,
    metrics: Arc<Metrics>,
    compiler: ViewCompiler,
    supervisor: Addr<Supervisor>,
    meta: Arc<MetaHandle>,
    transactions: Arc<Transactions>,
}

impl Components {
    /// Creates the service that appends events, and the host through which statements use it.
    fn appends_and_host(
        &self,
        config: &Config,
        store: &Arc<Store>,
        statements: Arc<StatementRegistry>,
    ) -> (Arc<AppendService>, NodeHost) {
        let Components { cluster, peers, streams, views, metrics, meta, .. } = self;
        let (limits, wait_max) = (ingest_limits(config), config.limits.query_timeout);
        let ingest = Ingest::new(store.clone(), metrics.clone(), cluster.clone(), limits);
        let appends =
            AppendService::new(ingest, streams.clone(), meta.clone(), metrics.clone(), wait_max);
        let appends = Arc::new(appends);
        let host = NodeHost::new(
            streams.clone(),
            views.clone(),
            appends.clone(),
            meta.clone(),
            store.clone(),
            peers.clone(),
            statements,
        );
        (appends, host.with_transactions(self.transactions.clone()))
    }
}

impl Starting<'_> {
    pub async fn start(mut self) -> anyhow::Result<Started> {
        let finding = join::Joiner {
            config: self.config,
            store: &self.store,
            addresses: self.state.advertised(),
            io: self.io.handle(),
            membership: self.state.membership(),
            state: self.state,
        };
        let identity = finding.identity().await?;
        let syncs = self.count_syncs()?;
        let (ready, is_ready) = oneshot::channel();
        let parts = self.start_components(&identity, &syncs, ready).await?;
        if let Some((traces, config)) = self.traces.take().zip(self.config.tracing.clone()) {
            let (name, cluster_id) = (self.config.name.clone(), identity.cluster_id.clone());
            self.io.spawn(traces.export(config, name, identity.node_id, cluster_id));
        }
        let me = self.presence(&parts)?;
        let announced = self.io.spawn(me.clone().announce());
        self.io.spawn(me.beat());
        self.io.spawn(cluster_version::mark_when_raised(parts.cluster.clone(), self.store.clone()));
        let (tls, io) = (self.state.tls().clone(), self.io.handle().clone());
        let finding = rediscovery::find(parts.cluster.clone(), tls, io, self.config.clone());
        // Discovery providers must stay on the thread that ran the initial seed search.
        tokio::task::spawn_local(finding);
        let (store, streams, peers) =
            (self.store.clone(), parts.streams.clone(), parts.peers.clone());
        let scratch = self.config.data_dir.join(SPILL_DIR);
        Repairer { store, streams, peers, scratch }.start(self.io.handle());
        self.wait_for_catalog(is_ready).await?;
        raise_version(&parts, announced).await;
        let is_required = self.config.auth_required;
        let (audit, recorder) = match is_required {
            true => {
                first_admin::ensure_audit(&parts.streams, &parts.meta).await?;
                let (audit, recorder) = Audit::kept(identity.node_id, parts.metrics.clone());
                (audit, Some(recorder))
            }
            false => (Audit::logged(identity.node_id), None),
        };
        let jwt = match self.config.jwt.clone().filter(|_| is_required) {
            Some(config) => Some(Jwt::start(config, self.io.handle()).await),
            None => None,
        };
        let guard = Arc::new(Authenticator::new(is_required, parts.cluster.clone(), audit, jwt));
        let file = self.config.admin_password_file.as_deref();
        first_admin::ensure(&guard, self.state, &parts.cluster, &parts.meta, file).await?;
        let (io, rejoin) = (self.io, self.config.rejoin);
        let memory_bytes = self.config.memory.dataflow_bytes;
        let dataflows = Dataflows::new(Arc::new(DataflowStores(self.store.clone())), memory_bytes);
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let dataflows = dataflows.with_cores(cores).with_room_for_large_rows();
        let dataflows = dataflows.with_hot_bytes(self.config.memory.hot_state_bytes);
        let dataflows = Arc::new(dataflows.with_clock(Arc::new(Stopwatch::start())));
        let started = self.finish(identity, parts, guard, syncs, dataflows.clone())?;
        spawn_upkeep(&started.node, dataflows, io.handle());
        if rejoin {
            io.spawn(healing::retire_lost_ids(started.node.clone()));
        }
        if let Some(recorder) = recorder {
            io.spawn(recorder.run(started.node.appends.clone()));
        }
        Ok(started)
    }

    async fn wait_for_catalog(&self, mut is_ready: oneshot::Receiver<()>) -> anyhow::Result<()> {
        let reason = "the catalog, which needs a quorum of the meta group";
        self.state.waits_for(reason);
        loop {
            match tokio::time::timeout(join::LOG_INTERVAL, &mut is_ready).await {
                Ok(ready) => return ready.context("start the streams in the catalog"),
                Err(_) => tracing::info!("waiting for {reason}"),
            }
        }
    }

    /// Starts tracking log syncs, which detects an outdated data directory and stops the node.
    /// Fails immediately if the directory is already known to be outdated.
    fn count_syncs(&self) -> anyhow::Result<Arc<Syncs>> {
        if self.config.accept_outdated {
            tracing::warn!("accept_outdated: using the data directory even if it has lost writes");
        }
        let process = (!self.config.accept_outdated).then_some(self.state.membership().process);
        let syncs = Arc::new(Syncs::new(self.store.clone(), process)?);
        if let Some(reason) = syncs.why_outdated() {
            return Err(Expelled(reason).into());
        }
        let (outdated, state) = (syncs.clone().run(), self.state.clone());
        self.io.spawn(async move { state.expel(outdated.await) });
        Ok(syncs)
    }

    async fn start_components(
        &self,
        identity: &NodeIdentity,
        syncs: &Arc<Syncs>,
        ready: oneshot::Sender<()>,
    ) -> anyhow::Result<Components> {
        let (config, store, me) = (self.config, &self.store, identity.node_id);
        // Fail before any actor exists: one that is dropped unstarted panics.
        let catalog = load_meta(me, store)?;
        let cluster =
            Arc::new(Cluster::new(me, identity.cluster, self.state.advertised().peer.clone()));
        start_clock(self.io.handle(), cluster.clone(), store.clone())?;
        let (io, tls) = (self.io.handle().clone(), self.state.tls().clone());
        let peers =
            Arc::new(Peers::new(cluster.clone(), io, tls, distributed::compatibility_key()));
        let outbox = Arc::new(Outbox::new(cluster.metrics().messages_dropped.clone()));
        let dropped = self.traces.as_ref().map(SpanQueue::dropped).unwrap_or_default();
        let metrics = Arc::new(Metrics::new(dropped, cluster.metrics().clone()));
        let (inbox, streams) = (Arc::new(Inbox::default()), Arc::new(Streams::default()));
        let (views, link) = (Arc::new(Views::default()), MetaLink::default());
        let compiler = ViewCompiler::new(&engine_options(config))?;
        let ways = || ReplicaIo::new(store.log_writer(), outbox.clone(), cluster.clone());
        let threads = PartitionThreads::start(cores(), ways);
        threads.first().spawn(inbox.clone().listen(cluster.clone()));
        let (stalls, reports) = mpsc::channel(STALLS_MAX);
        let supervisor = Supervisor {
            store: store.clone(),
            cluster: cluster.clone(),
            peers: peers.clone(),
            inbox: inbox.clone(),
            meta: link.clone(),
            segments: store.segment_writer(),
            limits: seal_limits(config),
            stalls,
            threads,
            streams: streams.clone(),
            metrics: metrics.clone(),
            views: running_views(config, &compiler, &views),
            own: None,
            held: Held::default(),
            activity: metrics.actors().join(ActorKind::Supervisor, None),
        };
        let supervisor = supervisor.start();
        let parts = MetaArgs {
            store: store.clone(),
            supervisor: supervisor.clone().recipient(),
            cluster: cluster.clone(),
            peers: peers.clone(),
            inbox: inbox.clone(),
            ready,
            dead_after: config.dead_after,
            activity: metrics.actors().join(ActorKind::Meta, None),
        };
        let meta = Arc::new(start_meta(catalog, ways(), parts));
        link.meet(&meta);
        let transactions = Arc::new(Transactions::new(
            streams.clone(),
            peers.clone(),
            meta.clone(),
            metrics.clone(),
            store.log_writer(),
            config.limits.transaction_timeout,
        ));
        self.io.spawn(transactions.clone().run(reports));
        let (ticks, cut_off) = (Ticker::default().start(), inbox.clone());
        ticks.send(Follow(meta.tick_recipient())).await.context("start the meta group's ticks")?;
        let unreachable = Arc::new(move |report| cut_off.report(report));
        start_links(self.io.handle(), peers.clone(), outbox, syncs.clone(), unreachable);
        self.state.open_to_peers(PeerContext {
            cluster: cluster.clone(),
            cluster_name: identity.cluster_name.clone(),
            inbox,
            syncs: syncs.clone(),
            meta: meta.clone(),
            streams: streams.clone(),
            views: views.clone(),
            transactions: transactions.clone(),
            snapshots: Arc::new(Snapshots::new(store.clone())),
        });
        Ok(Components {
            cluster,
            peers,
            streams,
            views,
            metrics,
            compiler,
            supervisor,
            meta,
            transactions,
        })
    }

    fn presence(&self, parts: &Components) -> anyhow::Result<presence::Presence> {
        Ok(presence::Presence {
            cluster: parts.cluster.clone(),
            peers: parts.peers.clone(),
            meta: parts.meta.clone(),
            store: self.store.clone(),
            state: self.state.clone(),
            name: self.config.name.clone(),
            locality: self.config.locality.clone(),
            token: self.store.token(clock::random_wide())?,
            versions: cluster_version::announced(self.config),
            rejoin: self.config.rejoin,
        })
    }

    fn finish(
        self,
        identity: NodeIdentity,
        parts: Components,
        guard: Arc<Authenticator>,
        syncs: Arc<Syncs>,
        flows: Arc<Dataflows>,
    ) -> anyhow::Result<Started> {
        let (config, store) = (self.config, self.store);
        let statements = self.state.membership().statements.clone();
        let (appends, host) = parts.appends_and_host(config, &store, statements.clone());
        let Components {
            cluster,
            peers,
            streams,
            views,
            metrics,
            compiler,
            supervisor,
            meta,
            transactions,
        } = parts;
        let reads = Arc::new(ReadMemory::new(&compiler, &engine_options(config)));
        let connectors = Arc::new(Connectors::new(config, config.data_dir.join(SPILL_DIR))?);
        let host = host.with_dataflows(flows).with_read_memory(reads.clone());
        let host = host.with_connectors(connectors.clone()).with_tier(self.tier.clone());
        let host = Arc::new(host.keeping_dropped_streams(config.undrop_window));
        let engine = Engine::with_compiler(host, compiler.clone(), engine_options(config))?;
        let view_reader =
            NodeViewReader::new(streams.clone(), views.clone(), compiler, engine.clone(), reads);
        let runtime = self.query.handle().clone();
        let throttle = start_worker(self.state, &engine, &runtime, &metrics);
        let statements = Arc::new(StatementService::new(
            engine,
            statements,
            guard.clone(),
            streams.clone(),
            throttle,
            runtime.clone(),
            metrics.clone(),
        ));
        appends.use_engine_of(&statements);
        let node = Arc::new(Node {
            name: config.name.clone(),
            identity,
            addresses: self.addresses,
            started: self.started,
            streams,
            views,
            appends,
            transactions,
            meta,
            guard,
            view_reader,
            query_runtime: runtime,
            limits: config.limits,
            statements,
            connectors,
            tier: self.tier,
            metrics,
            store,
            cluster,
            peers,
            sessions: Arc::default(),
            remote_ends: Default::default(),
            log_failures: Default::default(),
            warm_up: Default::default(),
            tls: self.state.tls().clone(),
            insecure: config.insecure.clone(),
            stopping: Default::default(),
        });
        self.state.open(node.clone());
        Ok(Started { node, supervisor, syncs })
    }
}

/// Raises the cluster version if this node's announcement allows it, so that the first statements
/// after a start or an upgrade already have the new version's guarantees.
async fn raise_version(parts: &Components, announced: tokio::task::JoinHandle<()>) {
    let raise = async {
        announced.await.ok()?;
        let version = parts.meta.catalog().await.ok()?.version_to_raise_to()?;
        parts.meta.change(MetaCommand::RaiseVersion { version }).await.ok()
    };
    if parts.cluster.known().version < NEWEST_VERSION {
        // If this fails, the planner raises the version a little later.
        let _ = tokio::time::timeout(SETTLE_MAX, raise).await;
    }
}

fn load_meta(me: NodeId, store: &Store) -> anyhow::Result<Replica<Meta>> {
    // The meta group always starts with the cluster's first node as its only voter.
    let initial = Members::of_voters([alluvium_core::meta::FIRST_NODE]);
    let (stored, machine) =
        load_group::<Meta>(store, GroupId::META, &initial).inspect_err(|error| {
            if !matches!(error, LoadError::Store(error) if !error.is_corruption()) {
                store.report_corrupt_group(error.to_string());
            }
        })?;
    Ok(Replica::new(replica_config(GroupId::META, me), machine, stored.restored)?)
}

fn start_meta(replica: Replica<Meta>, ways: ReplicaIo, parts: MetaArgs) -> MetaHandle {
    let build = move |notice: OnPersisted| ReplicaShell::new(GroupId::META, replica, ways, notice);
    MetaActor::start_with(build, parts)
}

/// Lets other nodes run work here. Returns the throttle that it shares with this node's statements.
fn start_worker(
    state: &ServerState,
    engine: &Engine,
    runtime: &tokio::runtime::Handle,
    metrics: &Arc<Metrics>,
) -> Arc<Throttle> {
    let throttle = Arc::new(Throttle::new(runtime.metrics().num_workers(), metrics.clone()));
    let worker = FragmentWorker::new(engine.clone(), runtime.clone(), throttle.clone());
    state.membership().worker.get_or_init(|| worker);
    throttle
}

fn engine_options(config: &Config) -> EngineOptions {
    let all = config.memory.query_bytes;
    let one = config.limits.query_memory_bytes.unwrap_or(config.memory.statement_bytes());
    EngineOptions {
        memory_bytes_max: usize::try_from(all).unwrap_or(usize::MAX),
        statement_bytes_max: usize::try_from(one).unwrap_or(usize::MAX),
        temp_bytes_max: config.limits.spill_bytes,
        footer_bytes_max: config.memory.footer_bytes,
        ..EngineOptions::new(config.data_dir.join(SPILL_DIR))
    }
}

fn running_views(config: &Config, compiler: &ViewCompiler, served: &Arc<Views>) -> RunningViews {
    let memory = GroupMemory::new(config.memory.group_bytes);
    let panics = config.inject_view_panic.clone();
    RunningViews::new(Arc::new(compiler.clone()), served.clone(), view_threads(), memory, panics)
}

fn cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// Starts one view thread per core, so that even on a small machine other partitions make progress
/// while one reads a file.
fn view_threads() -> Vec<ViewThread> {
    let threads = (0..cores()).map(|_| {
        let arbiter = Arbiter::with_tokio_rt(view_runtime);
        let ticker = Ticker::start_in_arbiter(&arbiter.handle(), |_ctx| Ticker::default());
        ViewThread { arbiter: arbiter.handle(), ticker }
    });
    threads.collect()
}

/// Builds the runtime of a view thread. Blocking work runs on two threads of lower priority, so
/// that folding continues while a checkpoint waits for the database.
fn view_runtime() -> Runtime {
    let built = tokio::runtime::Builder::new_current_thread()
        .max_blocking_threads(2)
        .thread_name("view-aside")
        .on_thread_start(|| nice::set(nice::VIEW_BACKGROUND))
        .enable_all()
        .build();
    built.expect("a starting node has file descriptors left for a runtime")
}

fn seal_limits(config: &Config) -> SealLimits {
    SealLimits {
        policy: SealPolicy { bytes_max: config.segment_bytes, age_max: config.segment_age },
        pressure_bytes: config.memory.tail_bytes / 2,
    }
}

fn ingest_limits(config: &Config) -> IngestLimits {
    IngestLimits {
        pending_bytes_max: usize::try_from(config.memory.append_bytes).unwrap_or(usize::MAX),
        tail_bytes_max: config.memory.tail_bytes,
    }
}

/// Starts the background tasks that need the whole node.
fn spawn_upkeep(node: &Arc<Node>, dataflows: Arc<Dataflows>, io: &tokio::runtime::Handle) {
    maintenance::start(node, dataflows, io);
    io.spawn(healing::save_peers(node.clone()));
    io.spawn(healing::retire_former_ids(node.clone()));
}
