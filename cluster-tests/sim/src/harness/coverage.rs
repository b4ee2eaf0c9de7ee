//! Coverage counters. A run that never elects a leader, crashes a node or retries a batch proves
//! little, so the tests require every counter of a scenario to be hit.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// A situation that the simulation should reach.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Counter {
    /// A replica became leader.
    LeaderElected,
    /// A node crashed.
    Crash,
    /// A node crashed right after issuing a write.
    CrashAtWrite,
    /// All nodes crashed at once.
    CrashOfAll,
    /// A node restarted.
    Restart,
    /// An unsynced write was lost in a crash.
    WriteLost,
    /// A write reached the disk only in part.
    WriteTorn,
    /// An unsynced write survived a crash.
    WriteSurvived,
    /// A sync was very slow.
    SlowSync,
    /// A log entry was overwritten by another leader's.
    EntryOverwritten,
    /// A log was truncated up to a checkpoint.
    Truncation,
    /// A follower installed a leader's checkpoint.
    CheckpointInstalled,
    /// The network split in both directions.
    Split,
    /// The network split in one direction.
    OneWaySplit,
    /// A message was dropped.
    MessageLost,
    /// A message was duplicated.
    MessageDuplicated,
    /// A message was delayed until long after its link was blocked.
    MessageDelayed,
    /// A node learned that a peer is unreachable.
    Unreachable,
    /// A node paused.
    Pause,
    /// A replica processed several inputs in one step.
    InputsBatched,
    /// A batch was acknowledged.
    BatchAcked,
    /// A batch was resent.
    BatchRetried,
    /// A batch was recognised as a duplicate.
    DuplicateRecognised,
    /// A batch arrived ahead of an earlier one.
    OutOfSequence,
    /// A batch from an old producer epoch was rejected.
    Fenced,
    /// A producer restarted with a new epoch.
    ProducerReopened,
    /// The outcome of a proposal was lost with its leader.
    ProposalLost,
    /// A request reached a replica that is not the leader.
    NotOwner,
    /// A linearizable read was served.
    ReadServed,
    /// A linearizable read was refused.
    ReadRefused,
    /// A membership change completed.
    MembersChanged,
    /// A group entered a new configuration.
    ConfigurationEntered,
    /// Learners were promoted to voters.
    LearnerPromoted,
    /// A group reached its target placement.
    MoveFinished,
    /// A leadership transfer completed.
    TransferDone,
    /// A checkpoint was fetched.
    Fetched,
    /// A checkpoint fetch failed.
    FetchFailed,
    /// A node started its first replica of a group.
    ReplicaAdded,
    /// A node removed a replica.
    ReplicaRemoved,
    /// A node started a replica of a group that it had removed before.
    ReplicaReadded,
    /// A node was lost with its disk and replaced.
    NodeLost,
    /// A node lost power, and with it writes that its disk had reported as synced.
    SyncLied,
    /// A disk became full.
    DiskFull,
    /// A request was refused because the disk was full.
    RefusedDiskFull,
    /// A leader paused for longer than an election timeout.
    LeaderPaused,
    /// A leader was cut off from all other nodes, but not from clients.
    LeaderIsolated,
    /// The network split into two halves connected by one node.
    Bridge,
    /// The meta leader was cut off from some nodes that all others could reach.
    MetaLeaderCutOff,
    /// Each node could reach only its two neighbours.
    Ring,
    /// Some links flapped.
    Flapping,
    /// A read was refused that would have missed an acknowledged write.
    StaleReadRefused,
    /// Retention removed old events.
    Retained,
    /// A command that had to be in two zones was acknowledged.
    AckedInTwoZones,
    /// A proposal was refused because all reachable voters were in one zone.
    ZoneMissing,
    /// A hibernating replica received a slow tick.
    SlowTick,
    /// The leader of a hibernating replica went down.
    LeaderLostInHibernation,
    /// A group entered a configuration with all voters in one zone.
    VotersInOneZone,
    /// A zone lost power, which crashed all its nodes at once.
    ZoneLost,
    /// A node joined the cluster.
    NodeJoined,
    /// A node was told to transfer its partitions to other owners.
    NodeDrained,
    /// A leaving node gave up all its replicas and was removed.
    NodeRemoved,
    /// A node missed its heartbeats for too long.
    NodeSilent,
    /// A group that started with one replica reached three or more.
    ReplicasRaised,
    /// A producer's request was forwarded to the owner.
    AppendForwarded,
    /// A read queried the owner on another node.
    ReadForwarded,
    /// A follower served a read.
    ReadAtFollower,
    /// A node installed the catalog from a checkpoint.
    CatalogInstalled,
    /// A node crashed during a checkpoint fetch.
    FetchInterrupted,
    /// A node kept a replica that the catalog had dropped, until the group released it.
    RemovalWaited,
    /// The segments of a replica were damaged.
    SegmentsDamaged,
    /// A leader with damaged segments asked an intact voter to take over.
    DamagedLeaderHandedOver,
    /// A node discarded its disk because its log was corrupt.
    LogCorrupted,
    /// A node that joined again asked for its former id to leave.
    FormerIdDecommissioned,
    /// A wall clock jumped.
    ClockJumped,
    /// A message waited for the sync of a ceiling.
    CeilingAwaited,
    /// A coordinator reported a commit.
    TransactionCommitted,
    /// A coordinator reported an abort.
    TransactionAborted,
    /// A coordinator found that the outcome had expired.
    TransactionForgotten,
    /// A participant started a coordinator.
    TransactionRecovered,
    /// An owner refused a write whose row had changed.
    WriteConflict,
    /// An owner refused a write whose token was no longer valid.
    LockLost,
    /// A client learned that a piece was staged.
    PieceStaged,
    /// Committed rows waited for a transaction with a lower bid.
    ReleaseDelayed,
    /// A plain append went before an undecided transaction.
    AppendPassedTransaction,
    /// A read of all partitions at one time was checked.
    CutRead,
    /// The pieces of a load got their offsets.
    LoadReleased,
    /// A load was aborted after it had begun.
    LoadDiscarded,
    /// A plain append was refused because of a load.
    AppendLocked,
    /// A coordinator reported the commit of a deletion to the catalog.
    DeletionCommitted,
    /// The meta leader started a coordinator for a pending deletion.
    DeletionRecovered,
    /// A read was checked against the deletions of its catalog.
    DeletionRead,
    /// A read could not end yet, because of a deletion.
    DeletionAwaited,
}

impl Counter {
    /// The counters that runs with loads must hit as well.
    pub const LOADS: [Counter; 3] =
        [Counter::LoadReleased, Counter::LoadDiscarded, Counter::AppendLocked];

    /// The counters that runs with deletions must hit as well.
    pub const DELETIONS: [Counter; 4] = [
        Counter::DeletionCommitted,
        Counter::DeletionRecovered,
        Counter::DeletionRead,
        Counter::DeletionAwaited,
    ];

    /// The counters that runs with transactions must hit as well.
    pub const TRANSACTIONS: [Counter; 12] = [
        Counter::ClockJumped,
        Counter::CeilingAwaited,
        Counter::TransactionCommitted,
        Counter::TransactionAborted,
        Counter::TransactionForgotten,
        Counter::TransactionRecovered,
        Counter::WriteConflict,
        Counter::LockLost,
        Counter::PieceStaged,
        Counter::ReleaseDelayed,
        Counter::AppendPassedTransaction,
        Counter::CutRead,
    ];

    /// The counters that every scenario must hit.
    pub const COMMON: [Counter; 50] = [
        Counter::LeaderElected,
        Counter::Crash,
        Counter::CrashAtWrite,
        Counter::CrashOfAll,
        Counter::Restart,
        Counter::WriteLost,
        Counter::WriteTorn,
        Counter::WriteSurvived,
        Counter::SlowSync,
        Counter::EntryOverwritten,
        Counter::Truncation,
        Counter::CheckpointInstalled,
        Counter::Split,
        Counter::OneWaySplit,
        Counter::MessageLost,
        Counter::MessageDuplicated,
        Counter::MessageDelayed,
        Counter::Unreachable,
        Counter::Pause,
        Counter::BatchAcked,
        Counter::BatchRetried,
        Counter::DuplicateRecognised,
        Counter::OutOfSequence,
        Counter::ProducerReopened,
        Counter::ProposalLost,
        Counter::NotOwner,
        Counter::ReadServed,
        Counter::ReadRefused,
        Counter::MembersChanged,
        Counter::ConfigurationEntered,
        Counter::LearnerPromoted,
        Counter::MoveFinished,
        Counter::TransferDone,
        Counter::Fetched,
        Counter::FetchFailed,
        Counter::ReplicaAdded,
        Counter::ReplicaRemoved,
        Counter::ReplicaReadded,
        Counter::NodeLost,
        Counter::SyncLied,
        Counter::DiskFull,
        Counter::RefusedDiskFull,
        Counter::LeaderPaused,
        Counter::LeaderIsolated,
        Counter::Bridge,
        Counter::Ring,
        Counter::Flapping,
        Counter::StaleReadRefused,
        Counter::AckedInTwoZones,
        Counter::ZoneMissing,
    ];
}

/// The counter values of one or more runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Coverage {
    /// The counters that the scenario must hit in addition to [`Counter::COMMON`].
    extra: BTreeSet<Counter>,
    counts: BTreeMap<Counter, u64>,
}

impl Coverage {
    pub(crate) fn new(extra: &'static [Counter]) -> Coverage {
        Coverage { extra: extra.iter().copied().collect(), counts: BTreeMap::new() }
    }

    /// Adds counters that must be hit.
    pub(crate) fn require(&mut self, counters: &[Counter]) {
        self.extra.extend(counters);
    }

    pub(crate) fn count(&mut self, counter: Counter) {
        self.add(counter, 1);
    }

    pub(crate) fn add(&mut self, counter: Counter, count: u64) {
        *self.counts.entry(counter).or_default() += count;
    }

    pub(crate) fn merge(&mut self, other: &Coverage) {
        self.extra.extend(&other.extra);
        for (&counter, &count) in &other.counts {
            self.add(counter, count);
        }
    }

    /// Returns the value of a counter.
    #[must_use]
    pub fn get(&self, counter: Counter) -> u64 {
        self.counts.get(&counter).copied().unwrap_or_default()
    }

    /// Returns the expected counters that were never hit.
    #[must_use]
    pub fn missing(&self) -> Vec<Counter> {
        self.expected().filter(|&counter| self.get(counter) == 0).collect()
    }

    fn expected(&self) -> impl Iterator<Item = Counter> {
        Counter::COMMON.iter().chain(&self.extra).copied()
    }
}

impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut separator = "";
        for counter in self.expected() {
            write!(f, "{separator}{counter:?}={}", self.get(counter))?;
            separator = " ";
        }
        Ok(())
    }
}
