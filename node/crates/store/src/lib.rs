//! The storage engine of a node.
//!
//! Data lives in two RocksDB databases (`raft` with a synced WAL, `state` without one), in Parquet
//! segments, and in an in-memory Arrow tail of unsealed events. This crate makes no replication
//! decisions. It persists the writes of replicas in order, and after a crash either returns exactly
//! those writes or reports the corruption.
//!
//! Suggested reading order:
//!
//! - [`Store`]: opens a data directory and loads its groups.
//! - [`LogWriter`]: group commit for all Raft logs on one thread.
//! - [`PartitionLog`]: the events of a partition, as readers see them.
//! - [`EventReader`]: sequential reads for views.
//! - [`ViewStates`]: view checkpoints.
//! - [`Segment`]: an immutable file of sealed events.
//! - [`SegmentWriter`]: sealing, merging and retention.
//! - [`Tier`]: segments whose events are in an object store.
//! - [`GroupSnapshot`], [`Staging`] and [`Staged`]: snapshot transfer between nodes.
//! - [`Restoring`]: restore from a backup.
//! - `scrub`, `corruption` and [`Replacement`]: finding and repairing corruption.
//! - `shared`: the state that all handles and threads share.
//! - `databases`: all RocksDB settings, and opening them after a crash or corruption.
//! - `keys`: the key layout, one file per key family.
//! - `entry_files`: the data of large log entries.
//! - `removal`: incremental file deletion.
//!
//! The modules form layers. Formats and files (`keys`, `databases`, `segment`, `staged`) are at the
//! bottom, followed by `shared`, then `partition_log` and `views`, then the code that changes logs
//! and manifests (`sealing`, `snapshot`, `log_writer`). `store` and `restore` are at the top.
//!
//! Invariants:
//!
//! - Nothing is acknowledged before it is synced.
//! - An event is either in the log or in a segment listed in the manifest, never both.
//! - A corrupt entry, checkpoint or segment is reported, never skipped.
//! - A failed sync is fatal.

mod checkpoints;
mod corruption;
mod databases;
mod decommission;
mod directory;
mod disk_space;
mod entry;
mod entry_files;
mod error;
mod events;
mod files;
#[cfg(test)]
mod fuzz;
mod identity;
mod keys;
mod lock;

mod log_batch;
mod log_writer;
mod metrics;
pub mod nice;
mod open_logs;
mod open_snapshots;
mod options;
mod page_cache;
mod partition_log;
mod plug;
mod removal;
mod replacement;
mod restore;

mod scrub;
mod sealing;
mod segment;
mod shared;
mod snapshot;
mod staged;
mod store;
mod syncs;
mod tail;

mod tier_lease;
mod tombstone;
mod view_check;
mod view_partition;
mod views;
mod volume;
mod write_buffer;

// Linked for the RocksDB archive that it carries.

pub use corruption::{Corruption, Database};
pub use error::StoreError;
pub use events::{EventBatch, EventReader};
pub use identity::Identity;
pub use log_writer::{LogWriter, SubmitError, WriteTask};
pub use metrics::{Counter, Gauge, Histogram, StoreMetrics};
pub use options::{Clock, FatalHook, SealStep, StepHook, StoreOptions};
pub use partition_log::{PartitionLog, PartitionView};
pub use plug::Plug;
pub use replacement::Replacement;
pub use restore::Restoring;
pub use sealing::tiering::{TierStub, Upload};
pub use sealing::{SealDone, SealTask, SegmentBusy, SegmentWriter};
pub use segment::tier::{RemoteFile, Tier, TierReader};
pub use segment::{ColumnStatistics, EncodedRows, Segment, SegmentFile, SegmentRows};
pub use snapshot::{GroupSnapshot, SegmentOffer, SnapshotOffer, Staging};
pub use staged::Staged;
pub use store::{Store, StoredGroup};
pub use tail::{Tail, TailBatch};
pub use tier_lease::LocalLease;
pub use view_partition::{QuarantinedEvent, ViewPartitionId};
pub use views::{
    ChunkState, GroupCursor, GroupWrites, QuarantineRow, ViewCheckpoint, ViewChunk, ViewContents,
    ViewImport, ViewStates, VisitGroup,
};
