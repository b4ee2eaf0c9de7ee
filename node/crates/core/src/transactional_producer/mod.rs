//! The state of one of Kafka's transactional ids (ADR 0035).
//!
//! ```text
//! Ready ─▶ Open ─▶ Ended ─▶ Open ─▶ …      a new epoch leads back to Ready
//! ```
//!
//! The shell stores the records of an open transaction in numbered *chunks*, and changes them
//! together with this state.
//!
//! Invariants:
//!
//! - Only the newest epoch adds to a transaction or ends it.
//! - Within an epoch, each sequence number of a partition is accepted once, and in order.

mod codec;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

pub use self::codec::StagedBatch;
use crate::ids::{Offset, PartitionNumber, StreamId};
use crate::time::Time;

/// The longest timeout that a producer may ask for. An open transaction holds up no reader.
pub const TIMEOUT_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// The most bytes of records in a transaction. Its commit has them all in memory.
pub const BYTES_MAX: u64 = 256 << 20;

/// The most chunks in a transaction. Its commit locks the row of each.
const CHUNKS_MAX: u32 = 90_000;

/// The largest encoded state. Each request of the producer writes it again.
const STATE_BYTES_MAX: usize = 1 << 20;

/// The time after which an unused id is forgotten, as in Kafka.
const IDLE_MAX: Duration = Duration::from_secs(7 * 24 * 60 * 60);

/// The mask of sequence numbers, which wrap after 31 bits.
const NUMBERS: u32 = (1 << 31) - 1;

/// The reason why a producer's request is refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProducerError {
    /// The id has expired, or was never initialized.
    #[error("the transactional id is unknown; initialize the producer again")]
    Unknown,
    /// The request has an old epoch.
    #[error("a newer producer has the transactional id, or the transaction has timed out")]
    Fenced,
    /// The request needs an open transaction.
    #[error("the producer has no open transaction")]
    NotOpen,
    /// A batch does not follow the one before.
    #[error("an earlier batch of the producer is missing")]
    OutOfSequence,
    /// The timeout is zero or above [`TIMEOUT_MAX`].
    #[error("transaction.timeout.ms must be between 1 ms and 24 hours")]
    InvalidTimeout,
    /// A limit of size is exceeded.
    #[error("the transaction has over 256 MiB, or too many requests or partitions; commit earlier")]
    TooLarge,
}

/// One run of a producer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Identity {
    /// Kafka's producer id.
    pub id: i64,
    /// The epoch.
    pub epoch: i16,
}

/// The end of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Its records and offsets take effect.
    Commit,
    /// They are discarded.
    Abort,
}

/// A partition as one consumer group reads it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct GroupPartition {
    /// The names of the group's owner and of the group.
    pub group: [String; 2],
    /// The stream.
    pub stream: StreamId,
    /// The partition.
    pub partition: PartitionNumber,
}

/// A transaction that has not ended.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OpenTransaction {
    /// The number of stored chunks.
    pub chunk_count: u32,
    /// Their size.
    pub byte_count: u64,
    /// The offsets that the commit stores, each with its metadata.
    pub offsets: BTreeMap<GroupPartition, (Offset, String)>,
}

/// The place of a batch among the records that its transaction has for the partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Placement {
    /// The batch is new, and follows this many records.
    New(u32),
    /// The batch was sent before, and follows this many records.
    Duplicate(u32),
}

/// The state of a transactional id. The default is that of an unknown id.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Producer {
    /// The id of the cluster in which the producer was initialized.
    cluster: String,
    identity: Option<Identity>,
    /// The run that may take over `identity`, because no other producer has replaced it.
    predecessor: Option<Identity>,
    timeout: Duration,
    /// The start of the epoch or of its latest transaction.
    since: Time,
    phase: Phase,
    /// The progress by topic and partition. A client goes on counting if a topic is created again.
    sequences: BTreeMap<(String, PartitionNumber), Progress>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Ready,
    Open(OpenTransaction),
    Ended(Outcome),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Progress {
    next: u32,
    /// The number of records in the latest transaction.
    record_count: u32,
}

impl Producer {
    /// Returns the state as it counts in a cluster. A restored cluster knows no earlier producer,
    /// because the backup may have only a part of its transaction.
    #[must_use]
    pub fn in_cluster(self, cluster: &str) -> Producer {
        if self.cluster == cluster { self } else { Producer::default() }
    }

    /// Returns the open transaction.
    #[must_use]
    pub fn open(&self) -> Option<&OpenTransaction> {
        if let Phase::Open(open) = &self.phase { Some(open) } else { None }
    }

    /// Starts an epoch, which aborts the open transaction. A producer that recovers from an error
    /// names its `former` identity (KIP-360). `random_id` is used if a new id is needed.
    pub fn initialize(
        &mut self,
        cluster: &str,
        former: Option<Identity>,
        timeout: Duration,
        random_id: i64,
        now: Time,
    ) -> Result<Identity, ProducerError> {
        if timeout.is_zero() || TIMEOUT_MAX < timeout {
            return Err(ProducerError::InvalidTimeout);
        }
        let identity = match self.identity {
            Some(present) if former.is_some() && former == self.predecessor => return Ok(present),
            Some(present) if former.is_some_and(|former| former != present) => {
                return Err(ProducerError::Fenced);
            }
            Some(present) => present.successor(),
            None => Identity { id: random_id, epoch: 0 },
        };
        cluster.clone_into(&mut self.cluster);
        self.timeout = timeout;
        self.start_epoch(identity, former, now);
        Ok(identity)
    }

    /// Opens a transaction unless one is open.
    pub fn begin(&mut self, sender: Identity, now: Time) -> Result<(), ProducerError> {
        self.check(sender)?;
        if self.open().is_none() {
            self.phase = Phase::Open(OpenTransaction::default());
            self.since = now;
            self.sequences.values_mut().for_each(|progress| progress.record_count = 0);
        }
        Ok(())
    }

    /// Counts a batch of `count` records, whose sequence numbers start at `first`.
    pub fn add_batch(
        &mut self,
        sender: Identity,
        topic: &str,
        partition: PartitionNumber,
        first: u32,
        count: u32,
    ) -> Result<Placement, ProducerError> {
        self.open_for(sender)?;
        let progress = self.sequences.entry((topic.to_owned(), partition)).or_default();
        let behind = progress.next.wrapping_sub(first) & NUMBERS;
        let before = progress.record_count;
        if behind == 0 {
            progress.next = first.wrapping_add(count) & NUMBERS;
            progress.record_count = before.saturating_add(count);
            return Ok(Placement::New(before));
        }
        // Only records of this transaction are acknowledged again. Earlier ones may be aborted.
        if (count..=before).contains(&behind) {
            return Ok(Placement::Duplicate(before - behind));
        }
        Err(ProducerError::OutOfSequence)
    }

    /// Counts a chunk of the batches that were added, and returns its number.
    pub fn add_chunk(&mut self, byte_count: usize) -> Result<u32, ProducerError> {
        let Phase::Open(open) = &mut self.phase else { return Err(ProducerError::NotOpen) };
        open.byte_count += byte_count as u64;
        open.chunk_count += 1;
        Ok(open.chunk_count - 1)
    }

    /// Adds offsets to the open transaction.
    pub fn add_offsets(
        &mut self,
        sender: Identity,
        offsets: impl IntoIterator<Item = (GroupPartition, (Offset, String))>,
    ) -> Result<(), ProducerError> {
        self.open_for(sender)?.offsets.extend(offsets);
        Ok(())
    }

    /// Checks the limits of size. A state that exceeds them must not be stored.
    pub fn check_size(&self) -> Result<(), ProducerError> {
        let Some(open) = self.open() else { return Ok(()) };
        let fits = open.byte_count <= BYTES_MAX
            && open.chunk_count <= CHUNKS_MAX
            && self.encode().len() <= STATE_BYTES_MAX;
        if fits { Ok(()) } else { Err(ProducerError::TooLarge) }
    }

    /// Ends the open transaction. The request may be repeated.
    pub fn end(&mut self, sender: Identity, outcome: Outcome) -> Result<(), ProducerError> {
        self.check(sender)?;
        if self.open().is_none() && self.phase != Phase::Ended(outcome) {
            return Err(ProducerError::NotOpen);
        }
        self.phase = Phase::Ended(outcome);
        Ok(())
    }

    /// Returns true if the latest transaction has committed.
    #[must_use]
    pub fn has_committed(&self) -> bool {
        self.phase == Phase::Ended(Outcome::Commit)
    }

    /// Returns true if [`Producer::expire`] would change the state.
    #[must_use]
    pub fn is_overdue(&self, now: Time) -> bool {
        let limit = if self.open().is_some() { self.timeout } else { IDLE_MAX };
        self.since.after(limit) < now
    }

    /// Aborts a transaction that has timed out, or forgets an unused id.
    pub fn expire(&mut self, now: Time) {
        let Some(present) = self.identity.filter(|_| self.is_overdue(now)) else { return };
        if self.open().is_some() {
            // With its old epoch, the producer could commit the rest of the transaction.
            self.start_epoch(present.successor(), Some(present), now);
        } else {
            *self = Producer::default();
        }
    }

    fn start_epoch(&mut self, identity: Identity, predecessor: Option<Identity>, now: Time) {
        self.identity = Some(identity);
        self.predecessor = predecessor;
        self.since = now;
        self.phase = Phase::Ready;
        self.sequences.clear();
    }

    fn open_for(&mut self, sender: Identity) -> Result<&mut OpenTransaction, ProducerError> {
        self.check(sender)?;
        if let Phase::Open(open) = &mut self.phase { Ok(open) } else { Err(ProducerError::NotOpen) }
    }

    fn check(&self, sender: Identity) -> Result<(), ProducerError> {
        let present = self.identity.ok_or(ProducerError::Unknown)?;
        if present == sender { Ok(()) } else { Err(ProducerError::Fenced) }
    }
}

impl Identity {
    /// Returns the next epoch, or the next id once the epochs are used up.
    fn successor(self) -> Identity {
        match self.epoch.checked_add(1) {
            Some(epoch) => Identity { epoch, ..self },
            None => Identity { id: self.id.checked_add(1).unwrap_or(0), epoch: 0 },
        }
    }
}
