//! The replicated state machine of one partition: offsets and idempotent producers.
//!
//! As in Kafka, a partition is an ordered sequence of events addressed by offset. Each partition is
//! its own Raft group. The leader batches concurrent appends into one log entry, and every replica
//! applies that entry here, which:
//!
//! 1. Checks each sub-batch's producer id, epoch and sequence number, and drops duplicates, fenced
//!    epochs and out-of-order batches.
//! 2. Assigns consecutive offsets to the remaining events. Offsets are independent of Raft indexes,
//!    because an entry holds any number of events.
//! 3. Returns the payload, undecoded, in [`Appended`] together with the accepted row ranges.
//!
//! The state machine does not store events; the shell does. It tracks the log start and end offsets
//! and the producers. It reads no clock, since commands carry the time.
//!
//! # Invariants
//!
//! - Offsets are dense: [`Partition::end`] after one command is the first offset of the next.
//! - A producer's batches are applied at most once, in sequence order.
//! - Append times never decrease.
//! - The state depends only on the sequence of commands.
//!
//! # Modules
//!
//! [`command`] defines the log entries, [`state`] applies them, and [`producers`] deduplicates
//! retries. [`seal`] and [`retention`] are policies for the shell: when to seal the tail into a
//! segment, and which segments to delete. [`journal`] rewinds the state for a backup.

pub mod command;
pub mod journal;
mod kafka_sequence;
pub mod mirror;
mod producers;
pub mod retention;
pub mod seal;
mod split;
pub mod state;

pub use command::{Append, Command, Part, ProducerSequence};
pub use journal::Journal;
pub use producers::{
    BatchMetadata, NO_EPOCH, PRODUCER_IDLE_MAX, ProducerState, RECENT_BATCHES_MAX, SequenceCheck,
    is_partially_expired, resume_range,
};
pub use seal::SealPolicy;
pub use split::Parent;
pub use state::{Appended, LoadChange, Outcome, PartOutcome, Partition, Release};
