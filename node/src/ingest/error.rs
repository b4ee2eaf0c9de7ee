//! What becomes of a batch that is not acknowledged.

use std::time::Duration;

use alluvium_core::ids::{Epoch, NodeId, PartitionNumber, Sequence};
use alluvium_views::rows::InvalidRows;

use super::RETRY_AFTER;

/// Why a batch was not acknowledged.
#[derive(Clone, Debug, thiserror::Error)]
pub enum AppendError {
    /// No such stream.
    #[error("stream \"{name}\" does not exist; create it with CREATE STREAM")]
    UnknownStream {
        /// As asked.
        name: String,
    },
    /// The rows are not rows of this stream. Nothing was appended.
    #[error(transparent)]
    Invalid(#[from] InvalidRows),
    /// Too much is waiting. Nothing was appended, or the batch has a stamp; try it again later.
    #[error("{reason}; try again in {} ms", RETRY_AFTER.as_millis())]
    Busy {
        /// What is full.
        reason: &'static str,
    },
    /// Its sender appends more than they may. Nothing was appended.
    #[error("you append more than your quota allows; try again in {} ms", retry_after.as_millis())]
    OverQuota {
        /// When they may append again.
        retry_after: Duration,
    },
    /// The disk has no room. Queries go on.
    #[error("the disk is full; free some space or drop a stream, then try again")]
    DiskFull,
    /// The partition cannot be served.
    #[error("partition {partition} of stream \"{stream}\" is damaged and not served: {reason}")]
    Damaged {
        /// Stream name.
        stream: String,
        /// Which partition.
        partition: PartitionNumber,
        /// What was found.
        reason: String,
    },
    /// A later life of this producer has begun.
    #[error(
        "epoch {found} of the producer is over, epoch {current} has begun; open the producer again"
    )]
    Fenced {
        /// As sent.
        found: Epoch,
        /// The epoch in force.
        current: Epoch,
    },
    /// A batch before this one is missing.
    #[error(
        "sequence {found} does not follow: partition {partition} expects {expected}; send the \
         missing batches first"
    )]
    OutOfSequence {
        /// Which partition.
        partition: PartitionNumber,
        /// The next sequence it takes.
        expected: Sequence,
        /// As sent.
        found: Sequence,
    },
    /// No owner of the partition could be reached in time. Nothing was appended.
    #[error("a partition has no owner that can be reached; try again")]
    NotOwner {
        /// The owner, where somebody knows it.
        owner: Option<NodeId>,
    },
    /// The same, because this node does not reach most of its replicas.
    #[error("a partition has no owner: {missing}; try again")]
    NoMajority {
        /// Which are needed, and which are not reached.
        missing: String,
    },
    /// Too few zones or regions are reached for what must survive the loss of one. Nothing was
    /// appended.
    #[error("{reason}; try again")]
    Suspended {
        /// What is missing.
        reason: String,
    },
    /// The owner of the partition cannot take it. Nothing was appended.
    #[error("the owner of a partition refused: {reason}")]
    Refused {
        /// As it says.
        reason: String,
    },
    /// Nobody knows whether the batch was appended, or some of its partitions have it and some not.
    /// It has a stamp, by which a second try is recognised.
    #[error("the outcome is not known; send the batch again with the same sequence")]
    Lost,
    /// The same of a batch without a stamp: a second try may append its events twice.
    #[error(
        "it is not known whether the events were appended, all or some of them; look before you \
         send them again, or they may be there twice"
    )]
    InDoubt,
    /// The node is stopping.
    #[error("the node is stopping; try again")]
    Stopping,
}
