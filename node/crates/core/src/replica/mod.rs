//! One replica of a Raft group, as a deterministic state machine without IO.
//!
//! Every partition is a Raft group, and so is the catalog (the meta group). The protocol comes from
//! `raft-rs`, with pre-vote, check-quorum, learners and joint consensus. This module adds request
//! tracking, the ordering of disk writes and messages, and a few extensions. A *checkpoint* is
//! Raft's snapshot, and the *owner* of a partition is its group's leader.
//!
//! # Driving a replica
//!
//! [`Replica::step`] takes an [`Input`] and returns [`Effects`]; it touches no disk, socket or
//! clock. The caller (the *shell*) then:
//!
//! 1. Sends [`Effects::sends`] at once. These include a leader's appends, so replication runs in
//!    parallel with the leader's own fsync.
//! 2. Persists [`Effects::writes`], which yields a [`Durable`] token.
//! 3. Exchanges the token for the messages in [`Effects::held`], such as votes and append
//!    responses, and reports [`Input::Persisted`].
//!
//! The replica applies a command to its [`Machine`] once the entry is committed and locally
//! durable. The proposer receives the outcome even if leadership has changed in the meantime.
//!
//! # Features
//!
//! | module | feature |
//! |---|---|
//! | `reads` | linearizable reads by batched ReadIndex, without leases |
//! | `reconfiguration` | membership changes and leadership transfer towards a [`Goal`] |
//! | `fetch` | snapshots that the follower pulls out of band |
//! | `damage` | a replica with damaged segments does not lead |
//! | `sites` | commit only once two zones or regions have the entry |
//! | `hibernation` | idle groups stop ticking and sending heartbeats |
//! | `timeout` | staggered, reproducible election timeouts |
//!
//! # Invariants
//!
//! - Every request gets exactly one response.
//! - No ack, vote or response is sent before the writes it depends on are durable, even in a group
//!   with a single voter.
//! - Entries are applied in order, without gaps.
//! - The log is truncated only up to the applied index.
//! - With [`Sites::Two`], an entry that is durable in only one site is never acknowledged.
//!
//! Commands are opaque here: [`crate::partition`] and [`crate::meta`] interpret them. The store
//! persists the log, and the meta group tracks the membership of the cluster.

mod config;
mod damage;
mod display;
mod effects;
mod entry;
mod failure_detector;
mod fetch;
#[cfg(test)]
mod fuzz;
mod hibernation;
mod input;
mod log;
mod machine;
mod members;
mod message;
mod proposals;
mod raft;
mod reads;
mod reconfiguration;
mod round;
mod sites;
mod status;
mod term_durability;
mod timeout;
mod unsynced;

pub use config::{ReplicaConfig, ReplicaError};
pub use damage::intact_successor;
pub use effects::{
    Applied, Durable, Effects, Fetch, Held, Reply, Role, RoleChange, Stopped, Writes,
};
pub use entry::{Checkpoint, EntryKind, Envelope, HardState, LogEntry, LogPosition, Restored};
pub use failure_detector::FailureDetector;
pub use hibernation::SLOW_TICK_TICKS;
pub use input::{Input, Persisted};
pub use machine::{CorruptCheckpoint, CorruptCommand, Machine};
pub use members::Members;
pub use message::{InvalidMessage, MessageContent};
pub use reconfiguration::{Goal, Step, may_delete_replica, next_step};
pub use sites::Sites;
pub use status::{Progress, Status};

use bytes::Bytes;

use self::fetch::Fetching;
use self::hibernation::Hibernation;
use self::message::{MessageKind, PeerMessage};
use self::proposals::{PendingProposals, Purpose};
use self::raft::Consensus;
use self::reads::Reads;
use self::round::Round;
use self::term_durability::TermDurability;
use self::unsynced::UnsyncedWrites;
use crate::ids::{GroupId, NodeId, RequestId};
use crate::invariant::{Invariant, hold};

/// One replica of a Raft group, which applies committed commands to the state machine `M`.
pub struct Replica<M> {
    group: GroupId,
    node: NodeId,
    /// Timeout, in ticks, of a ReadIndex attempt and of a proposal from an earlier term.
    request_timeout_ticks: u32,
    idle_ticks_max: Option<u32>,
    hibernation: Hibernation,
    machine: M,
    applied: LogPosition,
    consensus: Consensus,
    pending: PendingProposals,
    reads: Reads,
    unsynced: UnsyncedWrites,
    fetching: Option<Fetching>,
    installing: Option<Installing<M>>,
    announced: RoleChange,
    term_durability: TermDurability,
    stopped: Option<Stopped>,
}

/// A checkpoint from the leader that is being persisted.
struct Installing<M> {
    round: u64,
    position: LogPosition,
    machine: M,
}

impl<M: Machine> Replica<M> {
    /// Creates a replica from its stored state. `machine` is the state at `restored.truncated`.
    ///
    /// # Errors
    /// Returns [`ReplicaError`] if the configuration or the stored state is inconsistent.
    pub fn new(
        config: ReplicaConfig,
        machine: M,
        restored: Restored,
    ) -> Result<Replica<M>, ReplicaError> {
        let applied = restored.truncated;
        let consensus = Consensus::new(&config, restored)?;
        let announced = consensus.role();
        Ok(Replica {
            group: config.group,
            node: config.node,
            request_timeout_ticks: config.election_ticks.start,
            idle_ticks_max: config.idle_ticks_max,
            hibernation: Hibernation::AWAKE,
            machine,
            applied,
            consensus,
            pending: PendingProposals::default(),
            reads: Reads::default(),
            unsynced: UnsyncedWrites::default(),
            fetching: None,
            installing: None,
            announced,
            term_durability: TermDurability::default(),
            stopped: None,
        })
    }

    /// Processes one input.
    pub fn step(&mut self, input: Input) -> Effects<M::Outcome> {
        self.step_all([input])
    }

    /// Processes several inputs in one step, so that their proposals share writes and messages.
    pub fn step_all(&mut self, inputs: impl IntoIterator<Item = Input>) -> Effects<M::Outcome> {
        let mut effects = Effects::default();
        for input in inputs {
            if self.stopped.is_some() {
                input.refuse(&mut effects.replies);
            } else {
                self.accept(input, &mut effects);
            }
        }
        if self.stopped.is_none() {
            self.process_rounds(&mut effects);
        }
        effects
    }

    /// Returns the state machine as of the last applied entry.
    #[must_use]
    pub fn machine(&self) -> &M {
        &self.machine
    }

    /// Returns true if a checkpoint can be taken. A checkpoint records a single set of voters, so
    /// none can be taken in a joint configuration.
    #[must_use]
    pub fn can_checkpoint(&self) -> bool {
        self.consensus.settled()
    }

    /// Returns a checkpoint as of the last applied entry.
    ///
    /// # Panics
    /// Panics if [`Replica::can_checkpoint`] is false.
    #[must_use]
    pub fn checkpoint(&self) -> Checkpoint {
        assert!(self.can_checkpoint(), "a checkpoint is not taken during a change of members");
        let members = self.members();
        Checkpoint { position: self.applied, members, state: self.machine.checkpoint() }
    }

    fn accept(&mut self, input: Input, effects: &mut Effects<M::Outcome>) {
        self.observe_input(&input, effects);
        match input {
            Input::Propose { request, command } => self.propose(request, command, effects),
            Input::ReadIndex { request } => self.read(request, effects),
            Input::ChangeMembers { request, members } => self.change(request, &members, effects),
            Input::TransferLeader { to } => self.consensus.transfer(to),
            Input::OfferCheckpoint { checkpoint } => {
                let executed = checkpoint.position <= self.applied;
                hold(Invariant::TruncatedBelowCheckpoint, executed);
                self.consensus.offer(checkpoint);
            }
            Input::Fetched { checkpoint } => self.fetched(checkpoint),
            Input::FetchFailed => self.fetching = None,
            Input::Message(envelope) => self.receive(envelope, effects),
            Input::Persisted(persisted) => self.persisted(&persisted, effects),
            Input::Tick if !self.hibernates() => {
                self.consensus.tick();
                self.reads.tick(self.request_timeout_ticks);
                let term = self.consensus.role().term;
                self.pending.tick(term, self.request_timeout_ticks, &mut effects.replies);
            }
            Input::Tick | Input::SlowTick => {}
            Input::Campaign => self.consensus.campaign(),
            Input::Truncate { through } => {
                hold(Invariant::TruncatedBelowCheckpoint, through <= self.applied.index);
                self.consensus.truncate(through);
            }
            Input::Unreachable { node } => self.consensus.unreachable(node),
            Input::Down { node } => self.consensus.expire_leader(node),
            Input::Sites(sites) => self.consensus.set_sites(sites),
        }
        self.fail_commands_if_suspended(effects);
    }

    /// Fails pending commands with [`Reply::Lost`] while this replica may not acknowledge, because
    /// their entries might be durable in only one site.
    fn fail_commands_if_suspended(&mut self, effects: &mut Effects<M::Outcome>) {
        if !self.consensus.acknowledges() {
            self.pending.lose(Purpose::Command, &mut effects.replies);
        }
    }

    fn propose(&mut self, request: RequestId, command: Bytes, effects: &mut Effects<M::Outcome>) {
        assert!(!command.is_empty(), "a command must not be empty: that is Raft's no-op entry");
        let now = self.announce(effects);
        if now.role != Role::Leader {
            effects.replies.push(Reply::NotOwner { request, owner: now.leader });
            return;
        }
        if !self.consensus.acknowledges() {
            effects.replies.push(Reply::Suspended { request });
            return;
        }
        match self.consensus.propose(command) {
            Some(position) => self.pending.push(position, request, Purpose::Command),
            None => effects.replies.push(Reply::Busy { request }),
        }
    }

    fn read(&mut self, request: RequestId, effects: &mut Effects<M::Outcome>) {
        let now = self.announce(effects);
        if now.role == Role::Leader {
            self.reads.push(request);
        } else {
            effects.replies.push(Reply::NotOwner { request, owner: now.leader });
        }
    }

    fn change(&mut self, request: RequestId, to: &Members, effects: &mut Effects<M::Outcome>) {
        assert!(to.is_valid(), "a group has one voter or at least three: {to:?}");
        let now = self.announce(effects);
        if now.role != Role::Leader {
            effects.replies.push(Reply::NotOwner { request, owner: now.leader });
            return;
        }
        match self.consensus.propose_members(to) {
            Some(position) => self.pending.push(position, request, Purpose::Members),
            None => effects.replies.push(Reply::Busy { request }),
        }
    }

    fn receive(&mut self, envelope: Envelope, effects: &mut Effects<M::Outcome>) {
        let Envelope { group, from, to, bytes } = envelope;
        let message = if group != self.group || to != self.node || from == self.node {
            Err("addressed to another replica")
        } else {
            PeerMessage::decode(&bytes)
        };
        let message = match message {
            Ok(message) => message,
            Err(reason) => {
                effects.refused.push(InvalidMessage { from, reason });
                return;
            }
        };
        self.observe_message(from, &message, effects);
        // Vote requests are held until the preceding writes are durable, so a vote that arrives
        // while writes are outstanding belongs to an earlier election. Counting it could elect a
        // leader whose own log is not durable.
        let vote = matches!(message.kind, MessageKind::VoteResponse | MessageKind::PreVoteResponse);
        if vote && !message.reject && !self.unsynced.is_empty() {
            return;
        }
        if message.kind == MessageKind::Checkpoint {
            self.receive_checkpoint(from, message, effects);
        } else {
            self.consensus.receive(from, to, message);
        }
    }

    fn persisted(&mut self, persisted: &Persisted, effects: &mut Effects<M::Outcome>) {
        hold(Invariant::ProofMatchesWrites, persisted.group == self.group);
        let Some((round, envelopes)) = self.unsynced.finish(persisted.step) else { return };
        self.consensus.persisted(round);
        self.term_durability.persisted(round);
        effects.sends.extend(envelopes);
        if let Some(done) = self.installing.take_if(|installing| installing.round <= round) {
            self.machine = done.machine;
            self.advance(done.position);
            self.consensus.applied_to(done.position.index);
            effects.installed = Some(done.position);
        }
    }

    /// Processes rounds until the Raft library has no more work.
    fn process_rounds(&mut self, effects: &mut Effects<M::Outcome>) {
        loop {
            self.begin_reads();
            self.consensus.leave_joint_when_due();
            let Some(round) = self.consensus.next_round() else { break };
            self.process_round(round, effects);
            if self.stopped.is_some() {
                return;
            }
        }
        self.reads.complete(self.applied.index, &mut effects.replies);
        self.announce(effects);
        if let Some(writes) = &effects.writes {
            effects.held.group = self.group;
            effects.held.step = writes.step;
            self.unsynced.push(writes.step);
        }
        effects.checkpoint_wanted |= self.consensus.take_checkpoint_wanted();
    }

    fn begin_reads(&mut self) {
        if !self.reads.wants_attempt() || !self.consensus.may_read() {
            return;
        }
        let context = self.reads.begin(self.consensus.role().term);
        if self.consensus.is_sole_voter() {
            self.reads.confirm(context, self.consensus.commit());
        } else {
            self.consensus.read_index(context);
        }
    }

    fn process_round(&mut self, round: Round, effects: &mut Effects<M::Outcome>) {
        // A replica that lost leadership serves no reads, even those confirmed in the same round.
        if self.consensus.role().role != Role::Leader {
            self.reads.refuse_all(self.consensus.role().leader, &mut effects.replies);
        }
        for (context, index) in round.reads {
            self.reads.confirm(context, index);
        }
        let number = round.number;
        if let Some(state) = round.hard_state {
            self.term_durability.written(number, state.term);
        }
        let sent: Vec<Envelope> =
            round.send.iter().map(|(to, message)| self.envelope(*to, message)).collect();
        let mut held = Vec::new();
        if self.term_durability.term_is_durable() { &mut effects.sends } else { &mut held }
            .extend(sent);
        if let Some(checkpoint) = &round.install {
            match M::restore(&checkpoint.state) {
                Ok(machine) => {
                    let position = checkpoint.position;
                    self.installing = Some(Installing { round: number, position, machine });
                }
                Err(source) => {
                    let index = checkpoint.position.index;
                    self.stop(Stopped::CorruptCheckpoint { index, source }, effects);
                    return;
                }
            }
        }
        let waiting = round.send_when_durable;
        held.extend(waiting.iter().map(|(to, message)| self.envelope(*to, message)));
        let writes = round.install.is_some()
            || round.hard_state.is_some()
            || !round.entries.is_empty()
            || effects.writes.is_some();
        if writes {
            self.add_writes(number, round.install, round.hard_state, round.entries, effects);
            effects.held.envelopes.extend(held);
        } else if let Some(free) = self.unsynced.wait(number, held) {
            self.consensus.persisted(number);
            self.term_durability.persisted(number);
            effects.sends.extend(free);
        }
        self.apply_committed(round.committed, effects);
    }

    /// Merges a round's writes into the step's writes. The rounds of one step are consecutive.
    fn add_writes(
        &mut self,
        number: u64,
        install: Option<Checkpoint>,
        hard_state: Option<HardState>,
        entries: Vec<LogEntry>,
        effects: &mut Effects<M::Outcome>,
    ) {
        let writes = effects.writes.get_or_insert_with(|| Writes {
            group: self.group,
            step: number,
            install: None,
            hard_state: None,
            entries: Vec::new(),
            must_sync: true,
        });
        writes.step = number;
        if install.is_some() {
            hold(Invariant::AppliedInOrder, writes.entries.is_empty());
            writes.install = install;
        }
        writes.hard_state = hard_state.or(writes.hard_state);
        if let (Some(last), Some(first)) = (writes.entries.last(), entries.first()) {
            hold(Invariant::AppliedInOrder, first.index == last.index.next());
        }
        if writes.entries.is_empty() {
            writes.entries = entries;
        } else {
            writes.entries.extend(entries);
        }
    }

    fn apply_committed(&mut self, committed: Vec<LogEntry>, effects: &mut Effects<M::Outcome>) {
        if committed.is_empty() {
            return;
        }
        for entry in committed {
            if let Err(stopped) = self.apply_entry(&entry, effects) {
                self.stop(stopped, effects);
                return;
            }
        }
        self.consensus.applied_to(self.applied.index);
    }

    fn apply_entry(
        &mut self,
        entry: &LogEntry,
        effects: &mut Effects<M::Outcome>,
    ) -> Result<(), Stopped> {
        let LogEntry { index, term, .. } = *entry;
        hold(Invariant::AppliedInOrder, index == self.applied.index.next());
        let owner = self.consensus.role().leader;
        let request = self.pending.take(entry.position(), owner, &mut effects.replies);
        match entry.kind {
            // Raft replaces a membership change with an empty entry if it cannot accept the change.
            EntryKind::Normal if entry.data.is_empty() => {
                effects.replies.extend(request.map(|request| Reply::Busy { request }));
            }
            EntryKind::Normal => match self.machine.apply(index, &entry.data) {
                Ok(outcome) => {
                    let command = entry.data.clone();
                    effects.applied.push(Applied { index, term, request, command, outcome });
                }
                Err(source) => {
                    effects.replies.extend(request.map(|request| Reply::Lost { request }));
                    return Err(Stopped::CorruptEntry { index, source });
                }
            },
            EntryKind::ConfChange | EntryKind::ConfChangeV2 => {
                self.consensus.apply_members(entry);
                self.fail_commands_if_suspended(effects);
                effects.replies.extend(request.map(|request| Reply::MembersChanged { request }));
            }
        }
        self.advance(entry.position());
        Ok(())
    }

    fn advance(&mut self, to: LogPosition) {
        hold(Invariant::ProgressNeverGoesBack, self.applied <= to);
        self.applied = to;
    }

    /// Detects and reports a role change. If a new term has begun, pending commands keep waiting,
    /// because the log will reveal their fate. If the leader stepped down for lack of a quorum, it
    /// may stay partitioned for a long time, so they fail at once.
    fn announce(&mut self, effects: &mut Effects<M::Outcome>) -> RoleChange {
        let now = self.consensus.role();
        if now == self.announced {
            return now;
        }
        let led_on = now.role == Role::Leader && now.term == self.announced.term;
        hold(Invariant::ProgressNeverGoesBack, self.announced.term <= now.term);
        if !led_on {
            if self.announced.role == Role::Leader && now.term == self.announced.term {
                self.pending.lose_all(&mut effects.replies);
            }
            self.pending.lose(Purpose::Members, &mut effects.replies);
            self.reads.refuse_all(now.leader, &mut effects.replies);
        }
        self.announced = now;
        effects.role_changed = Some(now);
        now
    }

    fn stop(&mut self, stopped: Stopped, effects: &mut Effects<M::Outcome>) {
        self.pending.lose_all(&mut effects.replies);
        self.reads.refuse_all(None, &mut effects.replies);
        effects.sends.clear();
        effects.writes = None;
        effects.held = Held::default();
        self.announced = RoleChange { role: Role::Follower, leader: None, ..self.announced };
        effects.role_changed = Some(self.announced);
        effects.stopped = Some(stopped.clone());
        self.stopped = Some(stopped);
    }

    fn envelope(&self, to: NodeId, message: &PeerMessage) -> Envelope {
        let bytes = self.with_hibernation_mark(message).as_ref().unwrap_or(message).encode();
        Envelope { group: self.group, from: self.node, to, bytes }
    }
}
