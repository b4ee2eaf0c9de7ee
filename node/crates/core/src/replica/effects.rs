//! The output of a replica step: work for the shell.
//!
//! The types enforce Raft's rule of persisting before responding. The messages in [`Held`] are
//! inaccessible until the same step's [`Writes`] have been converted into [`Durable`], which the
//! store does after fsync.

use bytes::Bytes;

use super::entry::{Checkpoint, Envelope, HardState, LogEntry, LogPosition};
use super::input::Persisted;
use super::machine::CorruptCommand;
use super::message::InvalidMessage;
use crate::ids::{GroupId, Index, NodeId, RequestId, Term};
use crate::invariant::{Invariant, hold};

/// The output of one step. `O` is the state machine's outcome type.
#[must_use]
#[derive(Debug)]
pub struct Effects<O> {
    /// Messages to send immediately. They do not depend on this step's writes.
    pub sends: Vec<Envelope>,
    /// Writes to persist, in step order.
    pub writes: Option<Writes>,
    /// Messages to send once `writes` are durable. Empty if there are no writes.
    pub held: Held,
    /// Commands that were committed and applied, in log order.
    pub applied: Vec<Applied<O>>,
    /// Responses to requests that do not complete through `applied`.
    pub replies: Vec<Reply>,
    /// Set if the step changed the role, the term or the known leader.
    pub role_changed: Option<RoleChange>,
    /// Set if a checkpoint from the leader has become durable and replaced the state machine. The
    /// shell must discard everything it derived from the previous state.
    pub installed: Option<LogPosition>,
    /// A checkpoint that the shell must fetch, stage and pass in as [`super::Input::Fetched`]. It
    /// supersedes any fetch in progress, which was for a previous leader.
    pub fetch: Option<Fetch>,
    /// True if a follower needs entries that have been truncated. The shell must take a checkpoint,
    /// persist it and pass it in as [`super::Input::OfferCheckpoint`]; during a membership change
    /// it offers the stored one. The request repeats after a while if nothing is offered.
    pub checkpoint_wanted: bool,
    /// Invalid messages, which were ignored.
    pub refused: Vec<InvalidMessage>,
    /// Set if the replica hit a fatal error. It rejects all further requests.
    pub stopped: Option<Stopped>,
}

impl<O> Default for Effects<O> {
    fn default() -> Effects<O> {
        Effects {
            sends: Vec::new(),
            writes: None,
            held: Held::default(),
            applied: Vec::new(),
            replies: Vec::new(),
            role_changed: None,
            installed: None,
            fetch: None,
            checkpoint_wanted: false,
            refused: Vec::new(),
            stopped: None,
        }
    }
}

/// A request to fetch a checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fetch {
    /// The node to fetch from.
    pub from: NodeId,
    /// The minimum position of the checkpoint. A later one is also acceptable.
    pub position: LogPosition,
}

/// The writes of one step. A group's writes must become durable in the order they were issued.
#[must_use]
#[derive(Debug, PartialEq, Eq)]
pub struct Writes {
    /// The Raft group.
    pub group: GroupId,
    /// The step number, which increases for as long as the [`super::Replica`] exists.
    pub step: u64,
    /// A checkpoint that replaces the group's stored state, log and position. Written first.
    pub install: Option<Checkpoint>,
    /// A hard state that replaces the stored one.
    pub hard_state: Option<HardState>,
    /// Entries to append. They replace all stored entries from the index of the first one onwards.
    pub entries: Vec<LogEntry>,
    /// True if the writes must survive a crash. Always true, since the replica issues no others.
    pub must_sync: bool,
}

impl Writes {
    /// Marks the writes as durable. The store calls this after fsync.
    #[must_use]
    pub fn into_durable(self) -> Durable {
        Durable { group: self.group, step: self.step }
    }

    /// Returns the total size of the entries and the checkpoint.
    #[must_use]
    pub fn size_bytes(&self) -> u64 {
        let install = self.install.as_ref().map_or(0, |install| install.state.len() as u64);
        install + self.entries.iter().map(LogEntry::size_bytes).sum::<u64>()
    }
}

/// A single-use token that proves that one step's writes have been fsynced.
#[derive(Debug)]
pub struct Durable {
    group: GroupId,
    step: u64,
}

/// Messages that must not be sent until their step's writes are durable.
#[derive(Debug, Default)]
pub struct Held {
    pub(super) group: GroupId,
    pub(super) step: u64,
    pub(super) envelopes: Vec<Envelope>,
}

impl Held {
    /// Returns the messages to send and a notification for the replica. The shell must pass the
    /// notification to the replica no later than it sends the messages.
    ///
    /// # Panics
    /// Panics if `proof` belongs to different writes.
    #[must_use]
    pub fn release(self, proof: Durable) -> (Vec<Envelope>, Persisted) {
        let same = self.group == proof.group && self.step == proof.step;
        hold(Invariant::ProofMatchesWrites, same);
        (self.envelopes, Persisted { group: self.group, step: self.step })
    }

    /// Returns the number of held messages.
    #[must_use]
    pub fn len(&self) -> usize {
        self.envelopes.len()
    }

    /// Returns true if no messages are held.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.envelopes.is_empty()
    }
}

/// A command that this replica applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applied<O> {
    /// The index of the command's entry.
    pub index: Index,
    /// The term of the command's entry.
    pub term: Term,
    /// The waiting request, if the command was proposed on this replica.
    pub request: Option<RequestId>,
    /// The encoded command.
    pub command: Bytes,
    /// The state machine's result.
    pub outcome: O,
}

/// A response to a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// The request had no effect because this replica is not, or is no longer, the leader.
    NotOwner {
        /// The request's id.
        request: RequestId,
        /// The current leader, if known.
        owner: Option<NodeId>,
    },
    /// The request had no effect and can be retried later.
    Busy {
        /// The request's id.
        request: RequestId,
    },
    /// The request had no effect because too few sites are reachable to meet the survival goal. It
    /// can be retried later.
    Suspended {
        /// The request's id.
        request: RequestId,
    },
    /// The outcome is unknown. The leader stepped down before the command was committed, did not
    /// learn its fate from the new leader in time, or lost a site. A producer should retry with the
    /// same sequence number.
    Lost {
        /// The request's id.
        request: RequestId,
    },
    /// The read may proceed: this replica has applied everything acknowledged before the request.
    ReadReady {
        /// The request's id.
        request: RequestId,
        /// The applied index, which is at least the read index.
        index: Index,
    },
    /// The membership change is committed.
    MembersChanged {
        /// The request's id.
        request: RequestId,
    },
}

impl Reply {
    /// Returns the id of the request that this reply completes.
    #[must_use]
    pub fn request(&self) -> RequestId {
        match self {
            Reply::NotOwner { request, .. }
            | Reply::Busy { request }
            | Reply::Suspended { request }
            | Reply::Lost { request }
            | Reply::ReadReady { request, .. }
            | Reply::MembersChanged { request } => *request,
        }
    }
}

/// A replica's Raft role.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Role {
    /// Follows a leader, or waits for one.
    #[default]
    Follower,
    /// Campaigns for leadership, including the pre-vote phase.
    Candidate,
    /// Leads the group, which makes its node the owner.
    Leader,
}

/// A replica's role, term and leader after a step that changed any of them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RoleChange {
    /// The new role.
    pub role: Role,
    /// The current term.
    pub term: Term,
    /// The leader of that term, if known.
    pub leader: Option<NodeId>,
}

/// A fatal replica error that needs an operator's attention.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Stopped {
    /// A committed entry cannot be decoded as a command.
    #[error("entry {index} of the log is corrupt")]
    CorruptEntry {
        /// The entry's index.
        index: Index,
        /// The decoding error.
        source: CorruptCommand,
    },
    /// A checkpoint from the leader cannot be decoded.
    #[error("the checkpoint at {index} is corrupt")]
    CorruptCheckpoint {
        /// The checkpoint's index.
        index: Index,
        /// The decoding error.
        source: super::machine::CorruptCheckpoint,
    },
}
