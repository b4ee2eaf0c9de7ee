//! Store configuration, and the clock and hooks that the node injects.

use std::sync::Arc;

use crate::segment::tier::Tier;

pub use alluvium_core::time::Clock;

/// Called when a write that durability depends on fails. The default logs the error and aborts the
/// process. If a hook returns, the store rejects all further writes.
pub type FatalHook = Arc<dyn Fn(&str) + Send + Sync>;

/// Called at each [`SealStep`], so that tests can simulate a crash there.
pub type StepHook = Arc<dyn Fn(SealStep) + Send + Sync>;

/// A crash point between two durable steps of a seal, a merge or a snapshot install.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SealStep {
    /// The temporary file is written and synced, but not yet renamed.
    FileWritten,
    /// The file is renamed, but not yet in the manifest.
    FileNamed,
    /// The checkpoint is durable, but not yet referenced.
    CheckpointWritten,
    /// The manifest, the checkpoint reference and the log truncation are durable. Readers still see
    /// the previous view.
    ManifestWritten,
    /// Readers see the new view. The previous checkpoint is not yet deleted.
    Published,
    /// The merged file is renamed, but not yet in the manifest.
    MergeNamed,
    /// The manifest lists the merged file. Readers still see the inputs.
    MergeManifestWritten,
    /// All files of a snapshot are received, verified and synced, but have no ids yet.
    StagedChecked,
    /// The files of a snapshot have their ids and final names, but are not yet in the manifest.
    StagedNamed,
    /// The snapshot's checkpoint, manifest and log are durable. Readers still see the previous
    /// view.
    Installed,
}

/// The configuration of a [`crate::Store`].
#[derive(Clone)]
pub struct StoreOptions {
    /// The time source.
    pub clock: Arc<dyn Clock>,
    /// Writes are rejected while less disk space than this is free. `None` means 512 MiB or 5% of
    /// the disk, whichever is smaller.
    pub reserve_bytes: Option<u64>,
    /// Size of the block cache that both databases share.
    pub cache_bytes: usize,
    /// Size of the log memtable.
    pub log_memtable_bytes: usize,
    /// Size of the state memtable. With the periodic flush of view state, it bounds the events that
    /// a node must fold again after a crash.
    pub state_memtable_bytes: usize,
    /// The tail size at which a partition is sealed. Seals are not paced while far more than this
    /// is unsealed.
    pub segment_bytes: u64,
    /// Rate limit for flushes and compactions of the state database. The log database starts at a
    /// third of this rate and speeds up while it is behind.
    pub flush_bytes_per_second: u64,
    /// True if flushes move log values of 4 KiB or more to blob files.
    pub blob_files: bool,
    /// True if every segment is fully verified once after opening, at low priority.
    pub verify_after_open: bool,
    /// The read rate of the scrub, which verifies all stored data repeatedly. 0 disables it.
    pub scrub_bytes_per_second: u64,
    /// The number of synced writes that may be missing from the end of the log when it is opened.
    pub lost_writes_max: u64,
    /// True if small adjacent segments are merged in the background.
    pub merge: bool,
    /// The tiered storage, if the node has any.
    pub tier: Option<Arc<Tier>>,
    /// Called on a fatal write error.
    pub on_fatal: FatalHook,
    /// Called at each crash point. Only tests set it.
    pub on_step: Option<StepHook>,
}

impl StoreOptions {
    /// Returns the default options with the given clock.
    #[must_use]
    pub fn new(clock: Arc<dyn Clock>) -> StoreOptions {
        StoreOptions {
            clock,
            reserve_bytes: None,

            cache_bytes: 32 << 20,
            log_memtable_bytes: 64 << 20,
            state_memtable_bytes: 64 << 20,
            segment_bytes: 12 << 20,
            flush_bytes_per_second: 256 << 20,
            blob_files: true,
            verify_after_open: true,
            scrub_bytes_per_second: 0,
            lost_writes_max: 0,
            merge: true,
            tier: None,
            on_fatal: Arc::new(abort),
            on_step: None,
        }
    }
}

/// Aborts the process. Continuing after a failed sync could acknowledge data that is not on disk,
/// because a later sync may succeed without the pages that the failed one lost.
fn abort(reason: &str) {
    tracing::error!(reason, "cannot make writes durable; aborting");
    std::process::abort();
}
