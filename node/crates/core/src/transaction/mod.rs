//! The protocol that commits rows to several partitions at one time (ADR 0016).
//!
//! A commit takes two rounds, and the coordinator stores nothing:
//!
//! 1. Each partition logs [`Step::Prepare`], which stages its rows without offsets. The time of
//!    that entry is the partition's *bid*.
//! 2. The transaction has committed once all have prepared, at the first time after all bids.
//!    [`Step::Commit`] tells each partition, which *releases* the rows into its log of events.
//!
//! A transaction aborts only if one partition logs that it will never prepare. Anyone can therefore
//! work out the decision from the partitions, and a participant does so if the coordinator is lost.
//!
//! A purged partition takes its vote with it. The others then get [`Step::Freeze`], which shuts out
//! the coordinators that may have seen that vote. The transaction commits if one of them knows that
//! it has, and otherwise aborts.
//!
//! Staged rows are in memory, except those of a [`Load`]. It has its partitions to itself from
//! [`Step::BeginLoad`] on, so the shell can write its pieces to disk with their future offsets.
//!
//! | type | role |
//! |---|---|
//! | [`Entry`] | a batch of steps in a partition's log |
//! | [`Participant`] | the replicated state of a partition: staged rows and outcomes |
//! | [`Coordinator`] | decides one transaction, and chooses the next step for each partition |
//! | [`Closing`] | decides when the events of a partition up to a time are final |
//! | [`Locks`] | the row locks of a partition, in its owner's memory |

mod activity;
mod closing;
mod codec;
mod coordinator;
mod keys;
mod locks;
mod participant;
mod salvage;

pub use activity::{Activity, is_deadlock_victim};
use bytes::Bytes;
pub use closing::Closing;
pub use coordinator::{Coordinator, Verdict};
pub use keys::{ALL_KEYS, KEYS_MAX, overlap};
pub use locks::{Holder, LockRequest, Locks, Token};
pub use participant::{Load, OUTCOME_AGE_MAX, Participant};
pub use salvage::Salvage;

use crate::growth::Routing;
use crate::ids::{GroupId, Offset};
use crate::producer_sequence::ProducerSequence;
use crate::time::Time;
pub use crate::transaction_id::TransactionId;

/// The share of a transaction that goes to one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Write {
    /// All partitions of the transaction, with this one.
    pub participants: Vec<GroupId>,
    /// The earliest routing of its events and locks.
    pub routing: Routing,
    /// The hashes of the keys that are written or locked, ascending. A stream has none.
    pub keys: Vec<u64>,
    /// The stamp of the producer's batch that the transaction writes, if it is one.
    pub stamp: Option<ProducerSequence>,
    /// The number of events.
    pub event_count: u32,
    /// The events, encoded by the shell.
    pub payload: Bytes,
}

/// Events that precede those of a [`Write`], when one entry cannot hold them all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Piece {
    /// The number of events.
    pub event_count: u32,
    /// The events, encoded by the shell.
    pub payload: Bytes,
}

/// A step of a transaction in one partition. A step that is repeated or late has no effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Stages rows. If this is the only participant, it also commits them.
    Prepare(Write),
    /// Aborts the transaction unless it has prepared here.
    Refuse,
    /// Reports that all participants have prepared, and the commit time.
    Commit(Time),
    /// Reports that a participant has refused.
    Abort,
    /// Reports that all participants have released their rows, so the outcome may expire.
    Settle,
    /// Stages the piece with this number, from 0. The sender waits until it is applied before it
    /// sends the next one or prepares.
    Stage(u32, Piece),
    /// Like `Refuse`, after this many participants were purged. From now on, only a `Resolve` with
    /// the same number decides the transaction here.
    Freeze(u32),
    /// Commits a frozen transaction at this time, or aborts it.
    Resolve(u32, Option<Time>),
    /// Reports that the catalog has the deletions up to this number. A
    /// transaction that deletes events sends it before it prepares.
    Announce(u64),
    /// Makes the transaction the partition's [`Load`], before its first piece. Aborts it if another
    /// has staged a write or begun a load.
    BeginLoad,
}

impl Step {
    /// Returns the keys that the step stages.
    #[must_use]
    pub fn keys(&self) -> &[u64] {
        if let Step::Prepare(write) = self { &write.keys } else { &[] }
    }

    /// Returns the number and the payload of the events that the step stages.
    #[must_use]
    pub fn events(&self) -> Option<(u32, &Bytes)> {
        match self {
            Step::Prepare(write) => Some((write.event_count, &write.payload)),
            Step::Stage(_, piece) => Some((piece.event_count, &piece.payload)),
            _ => None,
        }
    }
}

/// Steps of several transactions, logged as one entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The owner's reading of the cluster's time.
    pub now: Time,
    /// The partition's end offset when the owner checked that no written key had changed since it
    /// was read. If events came in between, the writes that have keys are ignored.
    pub checked_at: Offset,
    /// Transactions that started before this time can no longer prepare, and their outcomes expire.
    pub horizon: Time,
    /// The steps in order.
    pub steps: Vec<(TransactionId, Step)>,
}

/// What a partition knows of a transaction. A status only moves on to a greater one, so it is safe
/// to act on that of a replica that is behind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Status {
    /// The transaction has not prepared here, and still may.
    Unknown,
    /// Its rows are staged, with this bid.
    Prepared(Time),
    /// It has committed at this time, and its rows wait for a transaction with a lower bid.
    Committed(Time),
    /// Its rows have offsets, and this append time.
    Released(Time),
    /// All participants have released their rows, with this append time.
    Settled(Time),
    /// It has no effect.
    Aborted,
    /// It is too old to prepare. If it has committed, it has also settled.
    Expired,
}

impl Status {
    /// Returns the commit time, if the status shows a commit.
    #[must_use]
    pub fn committed_at(self) -> Option<Time> {
        match self {
            Status::Committed(time) | Status::Released(time) | Status::Settled(time) => Some(time),
            Status::Unknown | Status::Prepared(_) | Status::Aborted | Status::Expired => None,
        }
    }
}
