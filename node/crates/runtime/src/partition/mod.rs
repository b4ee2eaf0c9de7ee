//! The actor of one partition replica: groups appends into entries, applies committed entries and
//! seals the tail into segments.
//!
//! The rest of the node uses a [`PartitionHandle`], which also covers remote partitions.

pub(crate) mod append;
mod backup;
mod boundaries;
mod changes;
mod closing;
pub mod forward;
mod gathering;
mod handle;
mod handover;
mod holds;
mod load;
mod load_pace;
mod local;
mod mailbox;
mod owner_request;
mod placement;
mod producers;
mod recency;
pub(crate) mod removal;
mod retention;
mod seal;
mod suspension;
mod ticks;
mod writer;

use std::collections::BTreeMap;
use std::sync::Arc;

use actix::{Message, Recipient};
use alluvium_base::clock::Stopwatch;
use alluvium_base::metrics::{Activity, ActorKind, Metrics};
use alluvium_core::ids::{Epoch, GroupId, Index, Offset, PartitionNumber, ProducerId, RequestId};
use alluvium_core::meta::holds::OwnerStep;
use alluvium_core::partition::{Command, Outcome, Partition, ProducerState};
use alluvium_core::replica::{Applied, Input, LogPosition, Members, Progress, Reply};
use alluvium_core::stream::Stream;
use alluvium_core::time::Time;
use alluvium_core::transaction::Closing;
use alluvium_store::{PartitionLog, PartitionView, SegmentWriter, Store, StoreMetrics};
use tokio::sync::{mpsc, oneshot, watch};

use self::forward::Forwarder;
use self::mailbox::Receive;
use self::removal::Released;
use crate::error::ReadError;
use crate::meta::MetaLink;
use crate::peer::Peers;
use crate::replication::effects::{PersistedNotice, ReplicaShell, StepResult};
use crate::replication::inbox::{Deliver, PeerUnreachable, StepDown};
use crate::view::Views;

pub use self::append::{Append, Origin, Permit};
pub use self::backup::sealed_for_backup;
pub use self::handle::{LAG_MAX, PartitionHandle, Serving};
pub use self::local::LocalReplica;
pub(crate) use self::mailbox::LONE_BYTES_MAX;
pub use self::mailbox::Mailbox;
pub use self::recency::Recency;
pub use self::removal::LetGo;
pub use self::seal::{Seal, SealLimits, Sealed, Trim};
pub use self::writer::Stall;

/// Requests a pinned snapshot that includes every event acknowledged before the request.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct Read(pub Reader);

/// The reply channel of a read.
type Reader = oneshot::Sender<Result<Arc<PartitionView>, ReadError>>;

/// The status of a partition replica.
#[derive(Clone, Debug)]
pub struct PartitionStatus {
    /// The Raft term.
    pub term: u64,
    /// The owner, if known.
    pub owner: Option<u64>,
    /// The group's members, as known to this replica.
    pub members: Members,
    /// The replication progress of the members. Empty unless this node is the owner.
    pub progress: Vec<Progress>,
    /// The missing sites, if this node is the owner and appends are suspended.
    pub missing: Option<String>,
    /// The last index of its log.
    pub last_index: Index,
    /// The state of each producer.
    pub producers: Vec<(ProducerId, ProducerState)>,
}

/// Requests the replica's [`PartitionStatus`].
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct Inspect(pub oneshot::Sender<PartitionStatus>);

/// Starts a new producer epoch and replies with the producer's state in this partition.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct Fence {
    /// The producer.
    pub producer: ProducerId,
    /// The new epoch.
    pub epoch: Epoch,
    /// The reply channel.
    pub reply: oneshot::Sender<Result<ProducerState, ReadError>>,
}

/// Stops the actor. Outstanding parts are forwarded where that is safe; other callers see an
/// unknown outcome.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct Stop(pub oneshot::Sender<()>);

/// The dependencies of a partition actor.
#[derive(Debug)]
pub struct PartitionActorArgs {
    /// Its own mailbox.
    pub mailbox: Arc<Mailbox>,
    /// Receives the end offset whenever the event log advances.
    pub advanced: Arc<watch::Sender<Offset>>,
    /// The stream it belongs to.
    pub stream: Arc<Stream>,
    /// Its number within the stream.
    pub number: PartitionNumber,
    /// Its Raft group.
    pub group: GroupId,
    /// The queue of parts for a remote owner.
    pub forwarder: Arc<Forwarder>,
    /// The peer client.
    pub peers: Arc<Peers>,
    /// The channel for catalog changes.
    pub meta: MetaLink,
    /// The store that holds its files.
    pub files: Arc<Store>,
    /// The restored replica.
    pub shell: ReplicaShell<Partition>,
    /// Its tail and segments.
    pub log: Arc<PartitionLog>,
    /// The views of this node, some of which may fold it.
    pub views: Arc<Views>,
    /// Seals and merges segments.
    pub segments: SegmentWriter,
    /// The store's metrics.
    pub store: Arc<StoreMetrics>,
    /// The thresholds for sealing.
    pub limits: SealLimits,
    /// The node's metrics.
    pub metrics: Arc<Metrics>,
    /// Notified when the group no longer needs this replica.
    pub released: Recipient<Released>,
    /// Receives the transactions that may have lost their node.
    pub stalls: mpsc::Sender<Stall>,
}

/// The actor that drives one replica of one partition.
#[derive(Debug)]
pub struct PartitionActor {
    mailbox: Arc<Mailbox>,
    advanced: Arc<watch::Sender<Offset>>,
    stream: Arc<Stream>,
    number: PartitionNumber,
    group: GroupId,
    forwarder: Arc<Forwarder>,
    peers: Arc<Peers>,
    place: placement::PlacementState,
    leaving: removal::RemovalState,
    released: Recipient<Released>,
    shell: ReplicaShell<Partition>,
    log: Arc<PartitionLog>,
    views: Arc<Views>,
    backups: backup::Backups,
    sealing: seal::Sealing,
    appends: append::Appends,
    writer: writer::Writer,
    suspension: suspension::Suspension,
    fences: BTreeMap<RequestId, oneshot::Sender<Result<ProducerState, ReadError>>>,
    reads: BTreeMap<RequestId, Reader>,
    /// Reads whose index is known but not yet applied.
    ready: Vec<(Index, Reader)>,
    /// Reads that wait for the releases up to a closed time.
    closings: Vec<(Closing, closing::Closer)>,
    requests: u64,
    clocked_at: Time,
    /// The time since this replica last proposed an exempt command.
    exempt_proposed: Option<Stopwatch>,
    /// The step for a hold that has yet to take effect, and the time since it was last taken.
    owner_step: Option<(OwnerStep, Stopwatch)>,
    activity: Arc<Activity>,
    metrics: Arc<Metrics>,
}

impl PartitionActor {
    /// Creates the actor without starting it.
    pub fn new(parts: PartitionActorArgs) -> PartitionActor {
        let serves = Some((parts.stream.definition.name.as_str(), parts.number));
        let activity = parts.metrics.actors().join(ActorKind::Partition, serves);
        let clocked_at = parts.peers.cluster().clock().physical();
        PartitionActor {
            mailbox: parts.mailbox,
            advanced: parts.advanced,
            stream: parts.stream,
            number: parts.number,
            group: parts.group,
            forwarder: parts.forwarder,
            peers: parts.peers,
            place: placement::PlacementState::new(parts.meta, parts.files),
            leaving: removal::RemovalState::default(),
            released: parts.released,
            shell: parts.shell,
            log: parts.log,
            views: parts.views,
            backups: backup::Backups::default(),
            sealing: seal::Sealing::new(parts.segments, parts.store, parts.limits),
            appends: append::Appends::default(),
            writer: writer::Writer::new(parts.stalls),
            suspension: suspension::Suspension::default(),
            fences: BTreeMap::new(),
            reads: BTreeMap::new(),
            ready: Vec::new(),
            closings: Vec::new(),
            requests: 0,
            clocked_at,
            exempt_proposed: None,
            owner_step: None,
            activity,
            metrics: parts.metrics,
        }
    }

    fn started(&mut self) {
        // A sole voter or the preferred leader campaigns immediately. Otherwise Raft's election
        // timeouts decide.
        if self.shall_campaign() {
            self.step(Input::Campaign);
        }
    }

    fn stop(mut self) {
        let stream = &self.stream.definition.name;
        tracing::debug!(%stream, partition = %self.number, "partition stopping");
        self.forward_all();
    }

    fn next_request(&mut self) -> RequestId {
        self.requests += 1;
        RequestId(self.requests)
    }

    fn step(&mut self, input: Input) {
        let _turn = self.activity.turn();
        // Wake up. The next tick decides whether to hibernate again.
        self.activity.hibernates(false);
        let StepResult { applied, replies, fetch, checkpoint_wanted, installed } =
            self.shell.step(input);
        let applied_term = applied.last().map(|applied| applied.term);
        self.hear_deletion();
        self.hear_routing();
        for applied in applied {
            self.record_in_timeline(&applied.outcome);
            self.writer.observe(&applied);
            self.backups.record(&applied);
            self.applied(applied);
        }
        self.follow_timeline();
        self.resolve_watched(applied_term, installed);
        for reply in replies {
            self.writer_replied(&reply);
            self.replied(reply);
        }
        self.follow_appends();
        self.shell.tell();
        self.answer_backups();
        self.place.wanted |= checkpoint_wanted;
        if let Some(fetch) = fetch {
            self.fetch(fetch);
        }
        if installed.is_some() {
            self.installed();
        }
        if !self.place.stepping_down.is_empty() && !self.shell.leads() {
            for done in self.place.stepping_down.drain(..) {
                let _ = done.send(());
            }
        }
        self.answer_reads();
        self.drive_writer();
        self.propose_pending();
        self.seal_if_due();
        let others = self.fences.len() + self.reads.len() + self.ready.len();
        self.activity.set_waiting((self.appends.count() + others) as u64);
    }

    fn applied(&mut self, applied: Applied<Outcome>) {
        let position = LogPosition { index: applied.index, term: applied.term };
        match applied.outcome {
            Outcome::Appended(appended) => {
                let request = applied.request.or_else(|| self.appends.watched_at(position));
                self.appended(request, &appended);
            }
            Outcome::Retained { start } => self.sealing.retain(&self.log, start),
            // The append was proposed behind a split, or just behind the beginning of a load.
            Outcome::Locked => {
                let request = applied.request.or_else(|| self.appends.watched_at(position));
                if let Some(request) = request {
                    self.append_refused(request, &Reply::Busy { request });
                }
            }
            Outcome::Transacted { load, releases } => self.transacted(&load, &releases),
            Outcome::Clock => {}
            Outcome::Fenced { known } => {
                if let Some(caller) = applied.request.and_then(|id| self.fences.remove(&id)) {
                    // The caller may have gone away.
                    let _ = caller.send(Ok(known));
                }
            }
        }
    }

    fn replied(&mut self, reply: Reply) {
        let partition = self.number;
        match reply {
            Reply::ReadReady { request, index } => {
                if let Some(reader) = self.reads.remove(&request) {
                    self.ready.push((index, reader));
                }
            }
            Reply::NotOwner { request, .. }
            | Reply::Busy { request }
            | Reply::Suspended { request }
            | Reply::Lost { request }
            | Reply::MembersChanged { request } => {
                let owner = self.shell.status().leader;
                let suspended = matches!(reply, Reply::Suspended { .. });
                if suspended && let Some(caller) = self.fences.remove(&request) {
                    let reason = self.missing_sites();
                    let _ = caller.send(Err(ReadError::NotServed { partition, reason }));
                } else if let Some(reader) = self.reads.remove(&request) {
                    // The reader may have gone away.
                    let _ = reader.send(Err(ReadError::NoOwner { partition, owner }));
                } else if let Some(caller) = self.fences.remove(&request) {
                    let _ = caller.send(Err(ReadError::NoOwner { partition, owner }));
                } else {
                    self.append_refused(request, &reply);
                }
            }
        }
    }

    fn answer_reads(&mut self) {
        if self.ready.is_empty() {
            return;
        }
        let applied = self.shell.status().applied;
        for (index, reader) in std::mem::take(&mut self.ready) {
            if index <= applied {
                let _ = reader.send(Ok(self.log.view()));
            } else {
                self.ready.push((index, reader));
            }
        }
    }

    /// Proposes an internal command that has no caller.
    fn propose_own(&mut self, command: &Command) {
        let request = self.next_request();
        self.step(Input::Propose { request, command: command.encode() });
    }

    /// Returns the first retained offset.
    fn start(&self) -> Offset {
        self.shell.machine().start()
    }
}

impl Receive<PersistedNotice> for PartitionActor {
    fn receive(&mut self, PersistedNotice(persisted): PersistedNotice) {
        self.step(Input::Persisted(persisted));
    }
}

impl Receive<Deliver> for PartitionActor {
    fn receive(&mut self, Deliver(envelope): Deliver) {
        // Dropping a message is equivalent to network loss: the owner resends the events.
        if self.leaving.is_silent() || self.place.is_too_full_for(&envelope) {
            return;
        }
        self.step(Input::Message(envelope));
    }
}

impl Receive<StepDown> for PartitionActor {
    fn receive(&mut self, StepDown(done): StepDown) {
        let successor = self.shell.successor().filter(|_| self.shell.leads());
        let Some(to) = successor else {
            // The caller may have gone away.
            let _ = done.send(());
            return;
        };
        self.place.stepping_down.push(done);
        self.step(Input::TransferLeader { to });
    }
}

impl Receive<PeerUnreachable> for PartitionActor {
    fn receive(&mut self, report: PeerUnreachable) {
        self.step(report.into());
    }
}

impl Receive<Read> for PartitionActor {
    fn receive(&mut self, Read(reader): Read) {
        let request = self.next_request();
        self.reads.insert(request, reader);
        self.step(Input::ReadIndex { request });
    }
}

impl Receive<Fence> for PartitionActor {
    fn receive(&mut self, Fence { producer, epoch, reply }: Fence) {
        self.keep_named_producers();
        let request = self.next_request();
        self.fences.insert(request, reply);
        let command = Command::Fence { producer, epoch, now: self.peers.cluster().clock().now() };
        self.step(Input::Propose { request, command: command.encode() });
    }
}

impl Receive<Inspect> for PartitionActor {
    fn receive(&mut self, Inspect(caller): Inspect) {
        let status = self.shell.status();
        let producers = self.shell.machine().producers();
        let inspected = PartitionStatus {
            term: status.term.0,
            owner: status.leader.map(|node| node.0),
            members: self.shell.members(),
            progress: self.shell.progress(),
            missing: self.shell.is_suspended().then(|| self.missing_sites()),
            last_index: status.last_index,
            producers: producers.map(|(id, state)| (id, state.clone())).collect(),
        };
        let _ = caller.send(inspected);
    }
}
