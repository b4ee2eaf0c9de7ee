//! Named invariants and their runtime check.
//!
//! Invariants are checked in release builds too, so that a bug cannot spread corrupt data. A
//! condition that a disk, a network or a user can cause is an error value, never an invariant.
//!
//! Some invariants are visible only to an observer of the whole cluster, such as one leader per
//! term, or every later leader retaining an acknowledged event. The simulator checks those under
//! the same names.

use std::fmt;
use std::sync::OnceLock;

/// A named invariant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Invariant {
    /// I1: a group has at most one leader per term (Election Safety).
    OneLeaderPerTerm,
    /// I2: two logs with the same term at an index are identical up to that index (Log Matching).
    LogsMatch,
    /// I3: a new leader's log contains every committed entry (Leader Completeness).
    LeaderComplete,
    /// I4: the command committed at an index never changes (State Machine Safety).
    OneCommandPerIndex,
    /// I5: a node votes at most once per term, even across crashes.
    OneVotePerTerm,
    /// I6: an entry is synced on a majority of the voters before it is applied anywhere.
    CommittedIsDurable,
    /// I7: term, commit index and applied index never decrease, and applied <= commit <= last.
    ProgressNeverGoesBack,
    /// I8: voters change one configuration at a time, and a non-member neither votes nor
    /// acknowledges.
    OneChangeOfVoters,
    /// I9: a checkpoint and the log after it give the same state as the whole log.
    CheckpointEqualsReplay,
    /// I11: an acknowledged batch is present exactly once, in the producer's order.
    AckedExactlyOnce,
    /// I12: offsets of a partition are dense from 0.
    OffsetsDense,
    /// I17: replicas with the same applied index have the same state.
    ReplicasAgree,
    /// With a zone or region survival goal, an event is synced in two sites before it is
    /// acknowledged.
    AckedSurvivesSite,
    /// I18: a linearizable read sees everything acknowledged before it began.
    ReadsSeeAcked,
    /// The replica set in the catalog is one that the group really had, and never reverts to an
    /// older one.
    PlacementFollowsGroup,
    /// A replica is deleted only after its group has committed its removal.
    RemovedWhenAgreed,
    /// I21: once faults stop, the cluster becomes available and every pending request completes.
    Converges,
    /// R4: entries are applied in order, without gaps.
    AppliedInOrder,
    /// R5: the log is truncated only up to a durable checkpoint.
    TruncatedBelowCheckpoint,
    /// Held messages are released only by the durability token of their own writes.
    ProofMatchesWrites,
    /// A producer's applied sequence numbers increase by exactly one.
    SequencesDense,
    /// A payload has exactly as many rows as its sub-batches declare.
    PayloadMatchesParts,
    /// An id is never assigned twice.
    IdsNeverReused,
    /// The append times of a partition never decrease.
    TimeNeverGoesBack,
    /// One wrong clock does not advance the cluster's time.
    TimeFollowsMajority,
    /// A partition gets no event at or before a time that it has closed.
    ClosedTimeIsFinal,
    /// A transaction takes effect everywhere at one time or nowhere, as its client is told.
    TransactionsAtomic,
    /// A transaction replaces only the versions of rows that it has read.
    NoLostUpdate,
}

impl fmt::Display for Invariant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// A hook that is called with the violated invariant just before the panic.
type ViolationHook = fn(Invariant);

static ON_VIOLATION: OnceLock<ViolationHook> = OnceLock::new();

/// Registers a hook that counts or logs a violation before the panic. Only the first call has an
/// effect.
pub fn on_violation(hook: ViolationHook) {
    let _already_set = ON_VIOLATION.set(hook);
}

/// Asserts an invariant.
///
/// # Panics
/// Panics if `holds` is false. That indicates a bug, and continuing could spread corrupt data.
#[track_caller]
pub fn hold(invariant: Invariant, holds: bool) {
    if holds {
        return;
    }
    if let Some(hook) = ON_VIOLATION.get() {
        hook(invariant);
    }
    panic!("invariant broken: {invariant}");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_satisfied_invariant_does_not_panic() {
        hold(Invariant::OffsetsDense, true);
    }

    #[test]
    #[should_panic(expected = "invariant broken: OffsetsDense")]
    fn a_violated_invariant_panics_with_its_name() {
        hold(Invariant::OffsetsDense, false);
    }
}
