//! Errors of appends, partition reads and catalog changes.

use std::time::Duration;

use alluvium_core::ids::{Epoch, NodeId, PartitionNumber, Sequence};
use alluvium_core::meta::{ClusterVersionTooLow, NotAdmitted};
use alluvium_formats::rows::InvalidRows;

/// The reason a batch was not acknowledged.
#[derive(Clone, Debug, thiserror::Error)]
pub enum AppendError {
    /// The stream does not exist.
    #[error("stream \"{name}\" does not exist; create it with CREATE STREAM or CREATE TABLE")]
    UnknownStream {
        /// The requested stream name.
        name: String,
    },
    /// The rows do not match the stream's schema. Nothing was appended.
    #[error("{0}{remedy}", remedy = .0.remedy())]
    Invalid(#[from] InvalidRows),
    /// The caller's privileges or row policies forbid one of the rows.
    #[error("{reason}")]
    Denied {
        /// The privilege or policy.
        reason: String,
    },
    /// Backpressure: a queue or budget is full. Safe to retry later, because either nothing was
    /// appended or the batch has a producer sequence.
    #[error("{reason}; try again in {} ms", RETRY_AFTER.as_millis())]
    Busy {
        /// A description of the exhausted resource.
        reason: &'static str,
    },
    /// The caller exceeded its append quota. Nothing was appended.
    #[error("append quota exceeded; try again in {} ms", retry_after.as_millis())]
    OverQuota {
        /// The time until the caller may append again.
        retry_after: Duration,
    },
    /// The disk is full. Queries are still served.
    #[error("the disk is full; free some space or drop a stream, then try again")]
    DiskFull,
    /// The partition cannot be served.
    #[error("partition {partition} of stream \"{stream}\" is damaged and not served: {reason}")]
    Damaged {
        /// Stream name.
        stream: String,
        /// The damaged partition.
        partition: PartitionNumber,
        /// A description of the damage.
        reason: String,
    },
    /// A newer epoch of this producer has fenced the batch's epoch.
    #[error("producer epoch {found} is fenced by epoch {current}; open the producer again")]
    Fenced {
        /// The batch's epoch.
        found: Epoch,
        /// The producer's current epoch.
        current: Epoch,
    },
    /// An earlier batch of this producer is missing.
    #[error(
        "sequence {found} is out of order: partition {partition} expects {expected}; send the \
         missing batches first"
    )]
    OutOfSequence {
        /// The partition that detected the gap.
        partition: PartitionNumber,
        /// The next sequence that the partition accepts.
        expected: Sequence,
        /// The batch's sequence.
        found: Sequence,
    },
    /// No owner of the partition could be reached in time. Nothing was appended.
    #[error("a partition has no reachable owner; try again")]
    NotOwner {
        /// The owner, if known.
        owner: Option<NodeId>,
    },
    /// Like `NotOwner`, but the cause is known: this node cannot reach a majority of the
    /// partition's replicas.
    #[error("a partition has no owner: {missing}; try again")]
    NoMajority {
        /// The required quorum and the unreachable replicas.
        missing: String,
    },
    /// Too few zones or regions are reachable to meet the stream's survival goal. Nothing was
    /// appended.
    #[error("{reason}; try again")]
    Suspended {
        /// A description of the missing sites.
        reason: String,
    },
    /// The partition's owner rejected the batch. Nothing was appended.
    #[error("the owner of a partition refused: {reason}")]
    Refused {
        /// The reason that the owner gave.
        reason: String,
    },
    /// The outcome is unknown, or only some partitions appended the batch. The batch has a producer
    /// sequence, so a retry is deduplicated.
    #[error("the outcome is not known; send the batch again with the same sequence")]
    Lost,
    /// Like `Lost`, for a batch without a producer sequence: a retry may duplicate its events.
    #[error(
        "it is not known whether the events were appended, in full or in part; check before you \
         send them again, or they may be duplicated"
    )]
    InDoubt,
    /// A partition has split since the batch was routed, and has appended nothing of it.
    #[error("the stream is gaining partitions; try again")]
    Split,
    /// The node is stopping.
    #[error("the node is stopping; try again")]
    Stopping,
}

/// The reason a partition could not be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// This node is not the owner, or the partition currently has none.
    #[error("partition {partition} has no reachable owner; try again")]
    NoOwner {
        /// The requested partition.
        partition: PartitionNumber,
        /// The owner, if known.
        owner: Option<NodeId>,
    },
    /// The replica is leaving this node or has just arrived. A retry resolves its location again.
    #[error("partition {partition} is moving between nodes; try again")]
    Moved {
        /// The requested partition.
        partition: PartitionNumber,
    },
    /// Too many reads are pending.
    #[error("partition {partition} has too many pending reads; try again")]
    Busy {
        /// The requested partition.
        partition: PartitionNumber,
    },
    /// The partition stopped or cannot be served.
    #[error("partition {partition} is not served: {reason}")]
    NotServed {
        /// The requested partition.
        partition: PartitionNumber,
        /// The cause.
        reason: String,
    },
}

/// The reason a catalog change failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// Another node leads the meta group, or it has no leader.
    #[error(
        "the meta group has no leader that can be reached: most of its members are down or cut \
         off; try again"
    )]
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// The other nodes reject requests from this node.
    #[error("the cluster refuses this node: {reason}")]
    Refused {
        /// The reason that they gave.
        reason: String,
    },
    /// The request came from a node that was removed from the cluster.
    #[error("this node was removed from the cluster")]
    Removed,
    /// Too many changes are pending, or the log is behind.
    #[error("too many catalog changes are in progress; try again")]
    Busy,
    /// The meta group lost its leader during the change, so the outcome is unknown.
    #[error("the meta group lost its leader; check whether the change was made, then try again")]
    Lost,
    /// The change exceeds a limit or is malformed, and was not proposed.
    #[error("{reason}")]
    Invalid {
        /// The violated rule.
        reason: String,
    },
    /// Some member may not support this change yet.
    #[error(transparent)]
    ClusterVersionTooLow(#[from] ClusterVersionTooLow),
    /// A partition could not be started.
    #[error("{reason}")]
    NotStarted {
        /// The cause.
        reason: String,
    },
    /// The node is stopping.
    #[error("the node is stopping")]
    Stopping,
}

/// The retry delay suggested to an append that hit backpressure: about two group commits on a busy
/// disk.
pub const RETRY_AFTER: Duration = Duration::from_millis(50);

impl From<NotAdmitted> for ChangeError {
    fn from(refused: NotAdmitted) -> ChangeError {
        match refused {
            NotAdmitted::Invalid { reason } => ChangeError::Invalid { reason },
            NotAdmitted::ClusterVersionTooLow(error) => error.into(),
        }
    }
}
