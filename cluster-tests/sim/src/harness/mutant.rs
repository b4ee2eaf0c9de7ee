//! Mutants: deliberate bugs that the simulator must catch.
//!
//! They are injected in the simulated node, disk, state machine and network. The core has no switch
//! for incorrect behaviour.

/// A deliberate bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutant {
    /// Held messages are released when a write is issued instead of when it is synced.
    AckBeforeSync,
    /// Votes and terms are written but not synced.
    VoteNotSynced,
    /// Partitions ignore producer sequences, so a retried batch is appended again.
    DuplicateNotRecognised,
    /// The log is truncated before the checkpoint that replaces it is synced.
    TruncateTooEarly,
    /// A learner's acknowledgement counts as a voter's.
    LearnerCounted,
    /// A leader uses one context for all its read-index rounds, so a late response to an earlier
    /// round confirms the current one.
    ReadContextReused,
    /// A checkpoint's state and position are stored in two separate writes.
    CheckpointNotAtomic,
    /// Checkpoints do not record the group's current members.
    CheckpointWithoutMembers,
    /// Followers skip empty entries regardless of their kind, and so never leave a joint
    /// configuration.
    LeaveJointSkipped,
    /// A removed replica keeps its vote but forgets how much of the log it acknowledged.
    RemovedLogForgotten,
    /// Any majority commits an entry, even if the group must survive the loss of a zone.
    MajorityEnough,
    /// A node removes a replica as soon as the catalog drops it, before the group has agreed.
    RemovedWithoutRelease,
    /// Groups move without a learner phase, so new voters start empty.
    NoLearners,
    /// Placement reports carry no log index, so the catalog accepts a former owner's stale report.
    FormerOwnerTrusted,
    /// A node serves reads from its local replica without querying the owner.
    ReadIndexSkipped,
    /// A joining node uses a new token for each retry.
    JoinTokenRedrawn,
    /// The placement planner never runs.
    PlannerDisabled,
    /// Some nodes' catalogs ignore the reports of completed moves.
    MovesIgnored,
    /// A node with an empty disk takes over the id of a lost node.
    IdentityReused,
    /// Replicas are not told the zones of the nodes.
    ZonesWithheld,
    /// Hibernating replicas are not woken when a node falls silent.
    SilenceIgnored,
    /// A replica with damaged segments goes on leading.
    DamageIgnored,
    /// A node takes its own wall clock for the cluster's time.
    OwnClockTrusted,
    /// Raft messages do not carry the closed time, so a new owner does not know it.
    ClosedTimeNotSent,
    /// A node restarts without the ceiling of its clock.
    CeilingForgotten,
    /// An owner closes a time without confirming its leadership.
    CloseUnconfirmed,
    /// A read does not wait for the entries that were proposed before its time was closed.
    CloseIgnoresProposals,
    /// A read does not wait for undecided transactions.
    CloseIgnoresBids,
    /// Plain appends get the partition's time while a transaction is undecided.
    AppendsIgnoreBids,
    /// A transaction commits at the time of its start.
    BidsIgnored,
    /// A coordinator commits as soon as one participant has prepared.
    CommitAtFirstPrepare,
    /// A commit is acknowledged while some of its rows have no offsets.
    AckBeforeRelease,
    /// An owner does not check that the written rows are still as they were read.
    RowsNotChecked,
    /// A write is staged although events came between the owner's check and its entry.
    StaleCheckAccepted,
    /// Staged writes do not lock their keys.
    KeysNotLocked,
    /// An owner reports a refusal without logging it, so the transaction can still prepare.
    RefusalNotLogged,
    /// A partition lets a commit expire without waiting for the other participants.
    SettledAlone,
    /// A client is told that its transaction aborted when the outcome has expired.
    ExpiredMeansAborted,
    /// Participants do not take over from a lost coordinator.
    RecoveryDisabled,
    /// An owner accepts a write that has lost its locks.
    TokenNotChecked,
    /// An owner grants the lock of a row that a staged write changes.
    StagedKeysGranted,
    /// An owner grants the lock of a row that a proposed write changes.
    ProposedKeysGranted,
    /// A client prepares without waiting for its last piece.
    PieceNotAwaited,
    /// A reader does not extend its offsets to the time of their latest shared commit.
    CutNotExtended,
    /// A reader keeps an offset between two pieces of a write.
    CutInsideRelease,
    /// A load begins without the lock of all keys.
    LoadNotLocked,
    /// A load stages its pieces without beginning in the log, so nothing keeps other writes out.
    LoadNotBegun,
    /// An owner grants locks while a load is open.
    LoadedKeysGranted,
    /// A node keeps the pieces of a load that has aborted.
    AbortedLoadKept,
    /// An owner does not abort the load of a lost client.
    LostLoadKept,
    /// A client prepares its rows before its deletion is pending.
    DeletionNotAwaited,
    /// The participants do not log a deletion's number.
    DeletionNotAnnounced,
    /// A reader does not wait for its catalog to reach the number that came with its rows.
    HeardDeletionIgnored,
    /// A reader does not wait for pending deletions.
    PendingDeletionIgnored,
    /// A reader does not start again when its catalog has got a deletion meanwhile.
    OvertakenReadKept,
    /// A stale read ends before the rows of its catalog's deletions.
    FloorsIgnored,
    /// A partition forgets an outcome whose deletion is still pending.
    PendingOutcomeExpires,
    /// The meta leader does not take over a pending deletion.
    LostDeletionKept,
}

impl Mutant {
    /// The mutants of the group scenario.
    pub const GROUP: [Mutant; 11] = [
        Mutant::AckBeforeSync,
        Mutant::VoteNotSynced,
        Mutant::DuplicateNotRecognised,
        Mutant::TruncateTooEarly,
        Mutant::LearnerCounted,
        Mutant::ReadContextReused,
        Mutant::CheckpointNotAtomic,
        Mutant::CheckpointWithoutMembers,
        Mutant::LeaveJointSkipped,
        Mutant::RemovedLogForgotten,
        Mutant::MajorityEnough,
    ];

    /// The mutants of the cluster scenario.
    pub const CLUSTER: [Mutant; 13] = [
        Mutant::RemovedWithoutRelease,
        Mutant::NoLearners,
        Mutant::FormerOwnerTrusted,
        Mutant::ReadIndexSkipped,
        Mutant::JoinTokenRedrawn,
        Mutant::PlannerDisabled,
        Mutant::MovesIgnored,
        Mutant::AckBeforeSync,
        Mutant::DuplicateNotRecognised,
        Mutant::IdentityReused,
        Mutant::ZonesWithheld,
        Mutant::SilenceIgnored,
        Mutant::DamageIgnored,
    ];

    /// The mutants of transactions and the clock.
    pub const TRANSACTIONS: [Mutant; 23] = [
        Mutant::OwnClockTrusted,
        Mutant::ClosedTimeNotSent,
        Mutant::CeilingForgotten,
        Mutant::CloseUnconfirmed,
        Mutant::CloseIgnoresProposals,
        Mutant::CloseIgnoresBids,
        Mutant::AppendsIgnoreBids,
        Mutant::BidsIgnored,
        Mutant::CommitAtFirstPrepare,
        Mutant::AckBeforeRelease,
        Mutant::RowsNotChecked,
        Mutant::StaleCheckAccepted,
        Mutant::KeysNotLocked,
        Mutant::RefusalNotLogged,
        Mutant::SettledAlone,
        Mutant::ExpiredMeansAborted,
        Mutant::RecoveryDisabled,
        Mutant::TokenNotChecked,
        Mutant::StagedKeysGranted,
        Mutant::ProposedKeysGranted,
        Mutant::PieceNotAwaited,
        Mutant::CutNotExtended,
        Mutant::CutInsideRelease,
    ];

    /// The mutants of loads.
    pub const LOADS: [Mutant; 5] = [
        Mutant::LoadNotLocked,
        Mutant::LoadNotBegun,
        Mutant::LoadedKeysGranted,
        Mutant::AbortedLoadKept,
        Mutant::LostLoadKept,
    ];

    /// The mutants of transactions that delete events.
    pub const DELETIONS: [Mutant; 8] = [
        Mutant::DeletionNotAwaited,
        Mutant::DeletionNotAnnounced,
        Mutant::HeardDeletionIgnored,
        Mutant::PendingDeletionIgnored,
        Mutant::OvertakenReadKept,
        Mutant::FloorsIgnored,
        Mutant::PendingOutcomeExpires,
        Mutant::LostDeletionKept,
    ];

    /// Returns the name used on the command line.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Mutant::AckBeforeSync => "ack-before-sync",
            Mutant::VoteNotSynced => "vote-not-synced",
            Mutant::DuplicateNotRecognised => "duplicate-not-recognised",
            Mutant::TruncateTooEarly => "truncate-too-early",
            Mutant::LearnerCounted => "learner-counted",
            Mutant::ReadContextReused => "read-context-reused",
            Mutant::CheckpointNotAtomic => "position-apart",
            Mutant::CheckpointWithoutMembers => "checkpoint-without-members",
            Mutant::LeaveJointSkipped => "leave-joint-skipped",
            Mutant::RemovedLogForgotten => "removed-log-forgotten",
            Mutant::MajorityEnough => "majority-enough",
            Mutant::RemovedWithoutRelease => "catalogue-alone-removes",
            Mutant::NoLearners => "no-learners",
            Mutant::FormerOwnerTrusted => "former-owner-believed",
            Mutant::ReadIndexSkipped => "owner-not-asked",
            Mutant::JoinTokenRedrawn => "token-drawn-again",
            Mutant::PlannerDisabled => "nobody-plans",
            Mutant::MovesIgnored => "moved-overlooked",
            Mutant::IdentityReused => "identity-reused",
            Mutant::ZonesWithheld => "zones-untold",
            Mutant::SilenceIgnored => "silence-overlooked",
            Mutant::DamageIgnored => "damage-ignored",
            Mutant::OwnClockTrusted => "own-clock-trusted",
            Mutant::ClosedTimeNotSent => "closed-time-not-sent",
            Mutant::CeilingForgotten => "ceiling-forgotten",
            Mutant::CloseUnconfirmed => "close-unconfirmed",
            Mutant::CloseIgnoresProposals => "close-ignores-proposals",
            Mutant::CloseIgnoresBids => "close-ignores-bids",
            Mutant::AppendsIgnoreBids => "appends-ignore-bids",
            Mutant::BidsIgnored => "bids-ignored",
            Mutant::CommitAtFirstPrepare => "commit-at-first-prepare",
            Mutant::AckBeforeRelease => "ack-before-release",
            Mutant::RowsNotChecked => "rows-not-checked",
            Mutant::StaleCheckAccepted => "stale-check-accepted",
            Mutant::KeysNotLocked => "keys-not-locked",
            Mutant::RefusalNotLogged => "refusal-not-logged",
            Mutant::SettledAlone => "settled-alone",
            Mutant::ExpiredMeansAborted => "expired-means-aborted",
            Mutant::RecoveryDisabled => "recovery-disabled",
            Mutant::TokenNotChecked => "token-not-checked",
            Mutant::StagedKeysGranted => "staged-keys-granted",
            Mutant::ProposedKeysGranted => "proposed-keys-granted",
            Mutant::PieceNotAwaited => "piece-not-awaited",
            Mutant::CutNotExtended => "cut-not-extended",
            Mutant::CutInsideRelease => "cut-inside-release",
            Mutant::LoadNotLocked => "load-not-locked",
            Mutant::LoadNotBegun => "load-not-begun",
            Mutant::LoadedKeysGranted => "loaded-keys-granted",
            Mutant::AbortedLoadKept => "aborted-load-kept",
            Mutant::LostLoadKept => "lost-load-kept",
            Mutant::DeletionNotAwaited => "deletion-not-awaited",
            Mutant::DeletionNotAnnounced => "deletion-not-announced",
            Mutant::HeardDeletionIgnored => "heard-deletion-ignored",
            Mutant::PendingDeletionIgnored => "pending-deletion-ignored",
            Mutant::OvertakenReadKept => "overtaken-read-kept",
            Mutant::FloorsIgnored => "floors-ignored",
            Mutant::PendingOutcomeExpires => "pending-outcome-expires",
            Mutant::LostDeletionKept => "lost-deletion-kept",
        }
    }
}
