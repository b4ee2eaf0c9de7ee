//! The meta group's replica: catalog, members, placement and id counters.
//!
//! Every node has one. The leader accepts changes, tracks liveness and plans placement. Every
//! replica applies committed changes, publishes them to its node and has the supervisor *reconcile*
//! the running partitions and views with the catalog.

mod handle;
mod leader;
mod messages;
mod retry;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use actix::{Actor, AsyncContext, Context, Handler, Recipient, WrapFuture};
use alluvium_base::metrics::Activity;
use alluvium_core::ids::{GroupId, Index, RequestId};
use alluvium_core::meta::{Meta, MetaOutcome};
use alluvium_core::replica::{Applied, Checkpoint, Input, Reply};
use alluvium_core::stream::Stream;
use alluvium_store::{SegmentWriter, Store};
use tokio::sync::oneshot;

use self::leader::LeaderState;
use self::messages::{
    AwaitChange, AwaitIndex, CheckpointWritten, CopyCatalog, GetReadIndex, ReadIndexResult,
};
use crate::cluster::{Cluster, ClusterSnapshot};
use crate::error::ChangeError;
use crate::peer::{PeerResponse, Peers};
use crate::replication::effects::{PersistedNotice, ReplicaShell, StepResult};
use crate::replication::inbox::{Deliver, Inbox, PeerUnreachable, StepDown};
use crate::ticker::Tick;

pub use self::handle::{MetaHandle, MetaLink};
pub use self::messages::{Change, ChangeReply, Changed, NameProducers, Reconcile};

/// The log size at which the catalog is checkpointed and the log truncated.
const LOG_BYTES_MAX: u64 = 1 << 20;

/// The mailbox capacity. A change takes one fsync, so this is seconds of work. Raft messages share
/// the mailbox.
const MAILBOX_MESSAGES_MAX: usize = 4_096;

/// The number of recent outcomes retained for changes that this node proposed through another. It
/// exceeds the number of changes in flight.
const OUTCOMES_MAX: usize = 1_024;

/// The dependencies of the meta actor.
#[derive(Debug)]
pub struct MetaArgs {
    /// Stores the checkpoints.
    pub store: Arc<Store>,
    /// Starts and stops partitions and views to match the catalog.
    pub supervisor: Recipient<Reconcile>,
    /// Receives members and placements.
    pub cluster: Arc<Cluster>,
    /// The peer client.
    pub peers: Arc<Peers>,
    /// Delivers messages from other replicas.
    pub inbox: Arc<Inbox>,
    /// Notified once the catalog's streams are served.
    pub ready: oneshot::Sender<()>,
    /// The time after which a dead node's replicas are recreated on other nodes.
    pub dead_after: Duration,
    /// The actor's activity metrics.
    pub activity: Arc<Activity>,
}

/// The replica's progress in catching up after startup.
#[derive(Debug)]
enum Readiness {
    /// The local catalog may lack acknowledged changes.
    Unknown,
    /// A read index was requested from the leader.
    Requested(RequestId),
    /// The read index, which covers every change acknowledged before the request.
    Known(Index),
    /// The local catalog includes every change acknowledged before startup.
    Ready,
}

/// The actor that drives this node's replica of the meta group.
#[derive(Debug)]
pub struct MetaActor {
    shell: ReplicaShell<Meta>,
    store: Arc<Store>,
    segments: SegmentWriter,
    supervisor: Recipient<Reconcile>,
    cluster: Arc<Cluster>,
    peers: Arc<Peers>,
    waiting: BTreeMap<RequestId, ChangeReply>,
    /// Callers whose change was proposed through another node.
    awaited: BTreeMap<Index, Vec<ChangeReply>>,
    /// The outcomes of recent changes, by log index.
    outcomes: BTreeMap<Index, MetaOutcome>,
    asked: BTreeMap<RequestId, oneshot::Sender<Result<Index, ChangeError>>>,
    /// Callers that wait for all changes up to an index.
    settling: Vec<(Index, oneshot::Sender<()>)>,
    readiness: Readiness,
    ready: Option<oneshot::Sender<()>>,
    requests: u64,
    checkpointing: bool,
    /// True if a follower needs a checkpoint.
    checkpoint_wanted: bool,
    /// The checkpoint that is being written.
    written: Option<Checkpoint>,
    leading: LeaderState,
    dead_after: Duration,
    activity: Arc<Activity>,
}

impl MetaActor {
    /// Starts the actor on this thread's arbiter. `build` creates the replica shell from a callback
    /// that notifies the actor of durable writes.
    pub fn start_with(
        build: impl FnOnce(
            Box<dyn Fn(alluvium_core::replica::Persisted) + Send + Sync>,
        ) -> ReplicaShell<Meta>
        + 'static,
        parts: MetaArgs,
    ) -> MetaHandle {
        let MetaArgs { store, supervisor, cluster, peers, inbox, ready, dead_after, activity } =
            parts;
        let (known, others) = (cluster.clone(), peers.clone());
        let addr = MetaActor::create(|ctx| {
            ctx.set_mailbox_capacity(MAILBOX_MESSAGES_MAX);
            let own = ctx.address();
            // One notice per write of this replica, so bounded by the proposals.
            let shell = build(Box::new(move |persisted| own.do_send(PersistedNotice(persisted))));
            MetaActor {
                shell,
                segments: store.segment_writer(),
                store,
                supervisor,
                cluster,
                peers,
                waiting: BTreeMap::new(),
                awaited: BTreeMap::new(),
                outcomes: BTreeMap::new(),
                asked: BTreeMap::new(),
                settling: Vec::new(),
                readiness: Readiness::Unknown,
                ready: Some(ready),
                requests: 0,
                checkpointing: false,
                checkpoint_wanted: false,
                written: None,
                leading: LeaderState::default(),
                dead_after,
                activity,
            }
        });
        inbox.open(GroupId::META, addr.clone().recipient(), addr.clone().recipient());
        MetaHandle::new(addr, known, others)
    }

    fn next_request(&mut self) -> RequestId {
        self.requests += 1;
        RequestId(self.requests)
    }

    fn step(&mut self, input: Input, ctx: &mut Context<Self>) {
        let _turn = self.activity.turn();
        let StepResult { applied, replies, fetch, checkpoint_wanted, installed } =
            self.shell.step(input);
        self.checkpoint_wanted |= checkpoint_wanted;
        // Rounds come first, so that whoever sees an erasure also sees its round.
        self.cluster.publish_runs(self.shell.machine().runs());
        let news =
            installed.is_some() || applied.iter().any(|applied| !applied.outcome.is_routine());
        let mut carried = false;
        for applied in applied {
            carried |= self.applied(applied);
        }
        if news {
            self.publish();
            if !carried {
                self.reconcile_if_ready(None);
            }
        }
        for reply in replies {
            self.replied(&reply);
        }
        if let Some(fetch) = fetch {
            self.fetch(fetch, ctx);
        }
        self.become_ready();
        self.settle();
        self.checkpoint_if_due(ctx);
        let waiting = self.waiting.len() + self.awaited.len() + self.asked.len();
        self.activity.set_waiting((waiting + self.settling.len()) as u64);
    }

    /// Releases the callers whose index is applied, after reconciliation.
    fn settle(&mut self) {
        let applied = self.shell.status().applied;
        if self.settling.is_empty() || !matches!(self.readiness, Readiness::Ready) {
            return;
        }
        self.settling.retain(|(_, caller)| !caller.is_closed());
        let is_applied = |(index, _): &mut (Index, _)| *index <= applied;
        let settled: Vec<_> = self.settling.extract_if(.., is_applied).collect();
        if !settled.is_empty() {
            let settled = settled.into_iter().map(|(_, caller)| caller).collect();
            self.supervisor.do_send(Reconcile { settled, ..self.wanted() });
        }
    }

    /// Handles an applied change. Returns true if a caller was waiting for it, in which case
    /// reconciliation has already been requested.
    fn applied(&mut self, applied: Applied<MetaOutcome>) -> bool {
        let Applied { index, request, outcome, .. } = applied;
        if matches!(outcome, MetaOutcome::Placed { .. }) {
            self.leading.plan_soon();
        }
        if let MetaOutcome::Invalid { reason } = &outcome {
            tracing::warn!(%index, reason, "skipped an invalid catalog change");
        }
        self.outcomes.insert(index, outcome.clone());
        if OUTCOMES_MAX < self.outcomes.len() {
            self.outcomes.pop_first();
        }
        let mut callers: Vec<ChangeReply> = self.awaited.remove(&index).unwrap_or_default();
        callers.extend(request.and_then(|request| self.waiting.remove(&request)));
        if callers.is_empty() {
            return false;
        }
        if outcome.is_routine() {
            for caller in callers {
                // The caller may have gone away.
                let _ = caller.send(Ok(Changed { index, outcome: outcome.clone() }));
            }
            return false;
        }
        // The supervisor reads the published state, so publish before reconciling.
        self.publish();
        for caller in callers {
            let changed = Changed { index, outcome: outcome.clone() };
            self.reconcile_if_ready(Some((changed, caller)));
        }
        true
    }

    /// Publishes members and placements to the rest of this node.
    fn publish(&self) {
        self.cluster.publish(ClusterSnapshot::of(self.shell.machine()));
    }

    fn replied(&mut self, reply: &Reply) {
        match reply {
            Reply::ReadReady { request, index } => {
                if matches!(self.readiness, Readiness::Requested(asked) if asked == *request) {
                    self.readiness = Readiness::Known(*index);
                } else if let Some(caller) = self.asked.remove(request) {
                    // The caller may have gone away.
                    let _ = caller.send(Ok(*index));
                }
            }
            Reply::NotOwner { request, owner } => {
                self.refuse(*request, &ChangeError::NotLeader { leader: *owner });
            }
            Reply::Lost { request } => self.refuse(*request, &ChangeError::Lost),
            // The meta group has no site requirement, so it is never suspended.
            Reply::Busy { request } | Reply::Suspended { request } => {
                self.refuse(*request, &ChangeError::Busy);
            }
            Reply::MembersChanged { .. } => {}
        }
    }

    fn refuse(&mut self, request: RequestId, error: &ChangeError) {
        if matches!(self.readiness, Readiness::Requested(asked) if asked == request) {
            self.readiness = Readiness::Unknown;
        }
        // The callers may have gone away.
        if let Some(caller) = self.waiting.remove(&request) {
            let _ = caller.send(Err(error.clone()));
        }
        if let Some(caller) = self.asked.remove(&request) {
            let _ = caller.send(Err(error.clone()));
        }
    }

    /// Obtains a read index once after startup: locally on the leader, otherwise from the leader.
    fn request_read_index(&mut self, ctx: &mut Context<Self>) {
        if !matches!(self.readiness, Readiness::Unknown) {
            return;
        }
        let request = self.next_request();
        if self.shell.leads() {
            self.readiness = Readiness::Requested(request);
            return self.step(Input::ReadIndex { request }, ctx);
        }
        let Some(leader) = self.shell.status().leader else { return };
        self.readiness = Readiness::Requested(request);
        let (peers, own) = (self.peers.clone(), ctx.address());
        let ask = async move {
            let index = match peers.catalogue_index(leader).await {
                Ok(PeerResponse::Here(index)) => Some(index),
                Ok(PeerResponse::Remote(_) | PeerResponse::NotServed(_)) | Err(_) => None,
            };
            // Only one request is in flight at a time.
            own.do_send(ReadIndexResult(index));
        };
        ctx.spawn(ask.into_actor(self));
    }

    fn become_ready(&mut self) {
        let applied = self.shell.status().applied;
        match self.readiness {
            Readiness::Known(index) if index <= applied => {}
            Readiness::Unknown
            | Readiness::Requested(_)
            | Readiness::Known(_)
            | Readiness::Ready => {
                return;
            }
        }
        self.readiness = Readiness::Ready;
        self.publish();
        let ready = self.ready.take();
        self.supervisor.do_send(Reconcile { ready, ..self.wanted() });
    }

    /// Returns the streams and views that this node should serve.
    fn wanted(&self) -> Reconcile {
        let meta = self.shell.machine();
        let dropped = meta.dropped_streams().values().map(|dropped| {
            let mut stream = Stream::clone(&dropped.stream);
            stream.definition.name = dropped.key();
            Arc::new(stream)
        });
        let streams = meta.streams().values().cloned().chain(dropped).collect();
        let views = meta.views().values().cloned().collect();
        Reconcile { streams, views, then: None, settled: Vec::new(), ready: None }
    }

    /// Requests reconciliation once the catalog includes every acknowledged change. Log replay
    /// passes through obsolete states, which must not start or stop streams.
    fn reconcile_if_ready(&self, then: Option<(Changed, ChangeReply)>) {
        if matches!(self.readiness, Readiness::Ready) {
            // One message per applied change.
            self.supervisor.do_send(Reconcile { then, ..self.wanted() });
        } else if let Some((changed, caller)) = then {
            let _ = caller.send(Ok(changed));
        }
    }

    fn checkpoint_if_due(&mut self, ctx: &mut Context<Self>) {
        let due = self.checkpoint_wanted || LOG_BYTES_MAX <= self.shell.status().log_bytes;
        if self.checkpointing || !due {
            return;
        }
        let Some(checkpoint) = self.shell.checkpoint() else {
            return;
        };
        let own = ctx.address();
        let done = Box::new(move |result| own.do_send(CheckpointWritten(result)));
        self.written = Some(checkpoint.clone());
        // If the segment writer is busy, the next step tries again.
        self.checkpointing = self.segments.checkpoint_only(GroupId::META, checkpoint, done).is_ok();
    }
}

impl Actor for MetaActor {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        self.publish();
        // A sole voter campaigns immediately. Otherwise Raft's election timeouts decide.
        if self.shell.members().voters == [self.cluster.me()] {
            self.step(Input::Campaign, ctx);
        }
    }
}

impl Handler<PersistedNotice> for MetaActor {
    type Result = ();

    fn handle(&mut self, PersistedNotice(persisted): PersistedNotice, ctx: &mut Self::Context) {
        self.step(Input::Persisted(persisted), ctx);
        self.request_read_index(ctx);
    }
}

impl Handler<Tick> for MetaActor {
    type Result = ();

    fn handle(&mut self, _tick: Tick, ctx: &mut Self::Context) {
        self.step(Input::Tick, ctx);
        self.request_read_index(ctx);
        self.lead(ctx);
    }
}

impl Handler<Deliver> for MetaActor {
    type Result = ();

    fn handle(&mut self, Deliver(envelope): Deliver, ctx: &mut Self::Context) {
        self.step(Input::Message(envelope), ctx);
    }
}

impl Handler<StepDown> for MetaActor {
    type Result = ();

    fn handle(&mut self, StepDown(done): StepDown, ctx: &mut Self::Context) {
        if let Some(to) = self.shell.successor().filter(|_| self.shell.leads()) {
            self.step(Input::TransferLeader { to }, ctx);
        }
        // Requests discover the next leader themselves, so there is no need to wait.
        let _ = done.send(());
    }
}

impl Handler<PeerUnreachable> for MetaActor {
    type Result = ();

    fn handle(&mut self, report: PeerUnreachable, ctx: &mut Self::Context) {
        self.step(report.into(), ctx);
    }
}

impl Handler<ReadIndexResult> for MetaActor {
    type Result = ();

    fn handle(&mut self, ReadIndexResult(index): ReadIndexResult, _ctx: &mut Self::Context) {
        if matches!(self.readiness, Readiness::Requested(_)) {
            self.readiness = index.map_or(Readiness::Unknown, Readiness::Known);
            self.become_ready();
        }
    }
}

impl Handler<Change> for MetaActor {
    type Result = ();

    fn handle(&mut self, Change(command, caller): Change, ctx: &mut Self::Context) {
        // Only the leader's cluster version is current. Other replicas redirect the proposal.
        let entry = match self.shell.leads() {
            true => self.shell.machine().admit(&command),
            false => command.encode_valid(),
        };
        let command = match entry {
            Ok(entry) => entry,
            Err(refused) => {
                // The caller may have gone away.
                let _ = caller.send(Err(refused.into()));
                return;
            }
        };
        let request = self.next_request();
        self.waiting.insert(request, caller);
        self.step(Input::Propose { request, command }, ctx);
    }
}

impl Handler<AwaitChange> for MetaActor {
    type Result = ();

    fn handle(&mut self, AwaitChange(index, caller): AwaitChange, _ctx: &mut Self::Context) {
        if self.shell.status().applied < index {
            self.awaited.entry(index).or_default().push(caller);
            return;
        }
        match self.outcomes.get(&index).cloned() {
            Some(outcome) if outcome.is_routine() => {
                let _ = caller.send(Ok(Changed { index, outcome }));
            }
            Some(outcome) => self.reconcile_if_ready(Some((Changed { index, outcome }, caller))),
            // The change arrived inside a checkpoint, so its outcome is unknown here.
            None => {
                let _ = caller.send(Err(ChangeError::Lost));
            }
        }
    }
}

impl Handler<AwaitIndex> for MetaActor {
    type Result = ();

    fn handle(&mut self, AwaitIndex(index, caller): AwaitIndex, _ctx: &mut Self::Context) {
        self.settling.push((index, caller));
        self.settle();
    }
}

impl Handler<GetReadIndex> for MetaActor {
    type Result = ();

    fn handle(&mut self, GetReadIndex(caller): GetReadIndex, ctx: &mut Self::Context) {
        let request = self.next_request();
        self.asked.insert(request, caller);
        self.step(Input::ReadIndex { request }, ctx);
    }
}

impl Handler<NameProducers> for MetaActor {
    type Result = ();

    fn handle(&mut self, NameProducers(ids, caller): NameProducers, _ctx: &mut Self::Context) {
        let mut names = BTreeMap::new();
        for id in ids {
            if let Some(name) = self.shell.machine().producer_name(id) {
                names.insert(id, name.to_string());
            }
        }
        let _ = caller.send(names);
    }
}

impl Handler<CopyCatalog> for MetaActor {
    type Result = ();

    fn handle(&mut self, CopyCatalog(caller): CopyCatalog, _ctx: &mut Self::Context) {
        let _ = caller.send(Ok(Box::new(self.shell.machine().clone())));
    }
}

impl Handler<CheckpointWritten> for MetaActor {
    type Result = ();

    fn handle(&mut self, CheckpointWritten(result): CheckpointWritten, ctx: &mut Self::Context) {
        self.checkpointing = false;
        match result {
            Ok(through) => self.checkpoint_written(through, ctx),
            Err(error) => tracing::error!(%error, "failed to write the catalog checkpoint"),
        }
    }
}
