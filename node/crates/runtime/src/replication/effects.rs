//! Executes a replica's effects: writes go to the log writer, messages to the outbox.

use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use actix::Message;
use alluvium_core::ids::{GroupId, NodeId, RequestId, Term};
use alluvium_core::replica::{
    Applied, Checkpoint, Envelope, Fetch, Goal, Input, LogPosition, Machine, Members, Persisted,
    Progress, Replica, Reply, Role, Status, Step, may_delete_replica, next_step,
};
use alluvium_store::{LogWriter, SubmitError, WriteTask};
use tracing::Span;

use super::cork::Cork;
use super::lending::Queued;
use crate::cluster::{Cluster, Outbox};

/// Tells the owning actor that its writes are durable.
pub type OnPersisted = Box<dyn Fn(Persisted) + Send + Sync>;

/// A replica together with its disk and network I/O.
pub struct ReplicaShell<M: Machine> {
    group: GroupId,
    replica: Replica<M>,
    writer: LogWriter,
    outbox: Arc<Outbox>,
    cork: Arc<Cork>,
    cluster: Arc<Cluster>,
    notice: Arc<OnPersisted>,
    /// Writes that did not fit in the log writer's queue. Bounded by the append budget.
    backlog: VecDeque<WriteTask>,
    /// See [`ReplicaShell::telling`].
    alone: Arc<AtomicBool>,
    /// See [`ReplicaShell::follow`].
    sync: Span,
}

/// The results of a step that the actor must handle.
#[derive(Debug)]
pub struct StepResult<O> {
    /// Commands applied, in log order.
    pub applied: Vec<Applied<O>>,
    /// Replies to reads and to requests that will not be applied.
    pub replies: Vec<Reply>,
    /// Set if this replica needs entries that the leader has truncated and must fetch a checkpoint.
    pub fetch: Option<Fetch>,
    /// True if a follower needs a checkpoint.
    pub checkpoint_wanted: bool,
    /// Set if a checkpoint from the leader has replaced the state up to this position.
    pub installed: Option<LogPosition>,
}

impl<M: Machine> fmt::Debug for ReplicaShell<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReplicaShell")
            .field("status", &self.replica.status())
            .finish_non_exhaustive()
    }
}

/// The I/O handles shared by all replicas of an arbiter.
#[derive(Clone, Debug)]
pub struct ReplicaIo {
    /// Writes to the log.
    pub writer: LogWriter,
    /// Queues messages to other nodes.
    pub outbox: Arc<Outbox>,
    /// Coalesces writes and messages.
    pub cork: Arc<Cork>,
    /// Receives leader changes.
    pub cluster: Arc<Cluster>,
}

impl ReplicaIo {
    /// Creates the handles for one arbiter. Do not share them between arbiters: replicas on one
    /// would wait whenever the other is busy.
    pub fn new(writer: LogWriter, outbox: Arc<Outbox>, cluster: Arc<Cluster>) -> ReplicaIo {
        let cork = Arc::new(Cork::new(writer.clone(), outbox.clone()));
        ReplicaIo { writer, outbox, cork, cluster }
    }
}

impl<M: Machine> ReplicaShell<M> {
    /// Wraps a restored replica.
    pub fn new(
        group: GroupId,
        replica: Replica<M>,
        ways: ReplicaIo,
        notice: OnPersisted,
    ) -> ReplicaShell<M> {
        let ReplicaIo { writer, outbox, cork, cluster } = ways;
        let (notice, backlog) = (Arc::new(notice), VecDeque::new());
        let (alone, sync) = (Arc::default(), Span::none());
        ReplicaShell { group, replica, writer, outbox, cork, cluster, notice, backlog, alone, sync }
    }

    /// Sets the flag that lets readers skip the read index request. While `alone` is true, the
    /// applied state includes every acknowledged event. It is cleared before any message is sent
    /// that could let another node acknowledge.
    #[must_use]
    pub fn telling(self, alone: Arc<AtomicBool>) -> ReplicaShell<M> {
        ReplicaShell { alone, ..self }
    }

    /// Updates the flag set by [`ReplicaShell::telling`]. Call this only once all applied entries
    /// are visible to readers.
    pub fn tell(&self) {
        let is_alone = self.replica.can_read_locally();
        if is_alone != self.alone.load(Ordering::Relaxed) {
            self.alone.store(is_alone, Ordering::Release);
        }
    }

    /// Keeps a span open until the next step's writes are synced.
    pub fn follow(&mut self, sync: Span) {
        self.sync = sync;
    }

    /// Feeds one input to the replica and executes the effects.
    pub fn step(&mut self, input: Input) -> StepResult<M::Outcome> {
        let sync = std::mem::replace(&mut self.sync, Span::none());
        let effects = self.replica.step(input);
        if !self.replica.can_read_locally() {
            self.alone.store(false, Ordering::Release);
        }
        if let Some(stopped) = &effects.stopped {
            let status = self.replica.status();
            tracing::error!(error = %stopped, applied = %status.applied, "replica stopped");
        }
        for refused in &effects.refused {
            tracing::warn!(group = %self.group, %refused, "rejected a Raft message");
        }
        if let Some(change) = effects.role_changed {
            tracing::debug!(group = %self.group, ?change, "replica role changed");
            self.cluster.led_by(self.group, change.leader);
            if change.role == Role::Leader {
                self.cluster.metrics().elections_won.inc();
            }
        }
        match effects.writes {
            Some(writes) => {
                let (notice, outbox) = (self.notice.clone(), self.outbox.clone());
                let done = Box::new(move |sends: Vec<Envelope>, persisted: Persisted| {
                    drop(sync);
                    notice(persisted);
                    outbox.send(sends);
                });
                self.backlog.push_back(WriteTask { writes, held: effects.held, done });
            }
            None => drop(effects.held),
        }
        let queued = if self.backlog.is_empty() {
            Queued::Nothing
        } else if self.replica.can_read_locally() {
            Queued::OfSoleVoters
        } else {
            Queued::Replicated
        };
        self.submit_backlog();
        self.cork.hold(effects.sends, queued);
        StepResult {
            applied: effects.applied,
            replies: effects.replies,
            fetch: effects.fetch,
            checkpoint_wanted: effects.checkpoint_wanted,
            installed: effects.installed,
        }
    }

    /// Submits the backlog in order until the log writer's queue is full. Runs on each step, and
    /// therefore at least once per tick.
    fn submit_backlog(&mut self) {
        while let Some(task) = self.backlog.pop_front() {
            match self.writer.enqueue(task) {
                Ok(()) => {}
                Err(SubmitError::Full(task)) => {
                    self.backlog.push_front(*task);
                    return;
                }
                // Only a closing store rejects writes. The backlog was never acknowledged.
                Err(SubmitError::Stopped) => return self.backlog.clear(),
            }
        }
    }

    /// Returns the replica's status.
    pub fn status(&self) -> Status {
        self.replica.status()
    }

    /// True if the replica leads its group.
    pub fn leads(&self) -> bool {
        self.replica.status().role == Role::Leader
    }

    /// True if the replica leads but rejects commands because too few sites are reachable.
    pub fn is_suspended(&self) -> bool {
        self.replica.is_suspended()
    }

    /// True if the replica leads but rejects commands during a leadership transfer.
    pub fn is_transferring_leadership(&self) -> bool {
        self.replica.is_transferring_leadership()
    }

    /// True if the replica is hibernating, so ticks have no effect.
    pub fn hibernates(&self) -> bool {
        self.replica.hibernates()
    }

    /// True if no membership change is in progress.
    pub fn is_settled(&self) -> bool {
        self.replica.can_checkpoint()
    }

    /// Returns the group's members.
    pub fn members(&self) -> Members {
        self.replica.members()
    }

    /// Returns the members' replication progress, if this replica leads.
    pub fn progress(&self) -> Vec<Progress> {
        self.replica.progress()
    }

    /// Returns the lag of the slowest member in entries, if this replica leads.
    pub fn lag(&self) -> u64 {
        let slowest = self.progress().iter().map(|it| it.matched).min();
        slowest.map_or(0, |matched| self.status().last_index.0.saturating_sub(matched.0))
    }

    /// Returns the next input that moves the group towards `goal`, or `None` if the group must wait
    /// or has reached it.
    pub fn next_input(&self, goal: &Goal<'_>, requests: &mut u64) -> Option<Input> {
        let (members, status) = (self.members(), self.status());
        let step = next_step(goal, &members, self.is_settled(), &self.progress(), &status)?;
        match step {
            Step::AddLearners(members) | Step::Promote(members) | Step::RemoveLearners(members) => {
                *requests += 1;
                let request = RequestId(*requests);
                tracing::info!(group = %self.group, ?members, "changing group membership");
                Some(Input::ChangeMembers { request, members })
            }
            Step::Transfer(to) => Some(Input::TransferLeader { to }),
            Step::Done => None,
        }
    }

    /// True if the node may delete its replica.
    pub fn may_delete_replica(&self, goal: &Goal<'_>, caller: NodeId, term: Term) -> bool {
        may_delete_replica(goal, &self.members(), self.is_settled(), &self.status(), caller, term)
    }

    /// Returns the target for a leadership transfer: the active voter with the least lag.
    pub fn successor(&self) -> Option<NodeId> {
        let me = self.cluster.me();
        let voters = self.members().voters;
        let progress = self.progress().into_iter();
        let others = progress.filter(|it| it.node != me && it.active && voters.contains(&it.node));
        others.max_by_key(|it| it.matched).map(|it| it.node)
    }

    /// Returns the state machine.
    pub fn machine(&self) -> &M {
        self.replica.machine()
    }

    /// Returns the state as of the last applied command, or `None` during a membership change.
    pub fn checkpoint(&self) -> Option<Checkpoint> {
        self.replica.can_checkpoint().then(|| self.replica.checkpoint())
    }
}

/// The replica's writes are durable.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct PersistedNotice(pub Persisted);
