//! State shared by the handles and threads of an open store.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{SyncSender, sync_channel};

use alluvium_core::ids::{GroupId, SegmentId};
use parking_lot::Mutex;
use rocksdb::WriteBatch;

use crate::databases::{Databases, Sync};
use crate::disk_space::DiskSpace;
use crate::entry_files::EntryFiles;
use crate::error::StoreError;
use crate::files;
use crate::keys;
use crate::keys::replica::ReplicaRow;
use crate::lock::DirectoryLock;
use crate::metrics::StoreMetrics;
use crate::open_snapshots::OpenSnapshots;
use crate::options::{SealStep, StoreOptions};
use crate::removal::Remover;
use crate::staged::StagedSnapshots;
use crate::syncs::SyncCounter;
use crate::view_partition::ViewPartitionId;
use crate::write_buffer::WriteBuffer;

/// The databases and bookkeeping of an open store, which closes when the last reference is dropped.
pub(crate) struct Shared {
    pub(crate) dir: PathBuf,
    pub(crate) options: StoreOptions,
    pub(crate) databases: Databases,
    pub(crate) entry_files: EntryFiles,
    pub(crate) metrics: Arc<StoreMetrics>,
    pub(crate) disk_space: DiskSpace,
    pub(crate) syncs: SyncCounter,
    /// Held across every read-modify-write of replica rows and manifest rows. The log writer may
    /// wait for it, so low-priority threads must take it only through [`Shared::with_manifest`].
    pub(crate) manifest: Mutex<()>,
    /// The channel to the manifest thread, while that is running.
    pub(crate) manifest_thread: Mutex<Option<SyncSender<ManifestWork>>>,
    /// The groups that are receiving a snapshot.
    pub(crate) stagings: Mutex<BTreeSet<GroupId>>,
    /// Fully received snapshots that await installation.
    pub(crate) staged: StagedSnapshots,
    /// Bookkeeping for view checkpoints.
    pub(crate) views: ViewWrites,
    next_segment: AtomicU64,
    // Dropped after the databases are closed.
    _remover: Remover,
    // Released last.
    _lock: DirectoryLock,
}

/// In-memory bookkeeping between view checkpoints.
#[derive(Default)]
pub(crate) struct ViewWrites {
    /// The number of stored quarantined events, for the view partitions counted since startup.
    pub(crate) quarantined: Mutex<BTreeMap<ViewPartitionId, u64>>,
    /// The start time of the last flush, from [`crate::Clock::elapsed`].
    pub(crate) flushed_at_micros: AtomicU64,
    /// The memory of the long keys that were written since the last flush for their sake.
    pub(crate) long_key_bytes: AtomicUsize,
    /// The checksums of the first bytes of those keys.
    pub(crate) long_key_heads: Mutex<BTreeSet<u32>>,
    pub(crate) snapshots: OpenSnapshots,
    pub(crate) buffer: WriteBuffer,
}

/// A closure that the manifest thread runs for another thread.
pub(crate) type ManifestWork = Box<dyn FnOnce(&Shared) + Send>;

impl Shared {
    /// Moves the buffered writes of all views into the state database.
    pub(crate) fn drain_views(&self) -> Result<(), StoreError> {
        self.views.buffer.drain(|batch| self.databases.write_state(batch))
    }

    /// Makes everything durable that was written to the state database or its buffer.
    pub(crate) fn flush_state(&self) -> Result<(), StoreError> {
        self.drain_views()?;
        self.databases.flush_state()
    }

    pub(crate) fn open(dir: &Path, options: StoreOptions) -> Result<Shared, StoreError> {
        let lock = DirectoryLock::acquire(dir)?;
        crate::identity::check_format(dir)?;
        let segments = dir.join("segments");
        std::fs::create_dir_all(&segments).map_err(StoreError::io("create", &segments))?;
        crate::databases::salvage::finish_swap(dir)?;
        let remover = Remover::start(dir)?;
        let disk_space = DiskSpace::new(dir, options.reserve_bytes, Arc::clone(&options.clock))?;
        let databases = Databases::open(dir, &options, disk_space.reserve_bytes())?;
        // A file is durable only if the entries of its parent directories are.
        files::sync_dir(&segments)?;
        files::sync_dir(dir)?;
        Ok(Shared {
            dir: dir.to_path_buf(),
            options,
            syncs: SyncCounter::read(dir, &databases)?,
            entry_files: EntryFiles::open(dir, &databases)?,
            databases,
            metrics: Arc::default(),
            disk_space,
            manifest: Mutex::new(()),
            manifest_thread: Mutex::default(),
            stagings: Mutex::default(),
            staged: StagedSnapshots::default(),
            views: ViewWrites::default(),
            next_segment: AtomicU64::new(1),
            _remover: remover,
            _lock: lock,
        })
    }

    /// Estimates the bytes that will be written without a space check.
    pub(crate) fn pending_bytes(&self) -> u64 {
        self.databases.pending_bytes(self.metrics.tail_bytes.get())
            + self.metrics.queued_bytes.get()
    }

    /// Estimates the bytes that the events accepted so far still need, with their segments. The log
    /// is truncated only after a seal, so a disk without that space would never free any.
    pub(crate) fn promised_bytes(&self) -> u64 {
        self.pending_bytes() + self.metrics.tail_bytes.get() + self.metrics.queued_bytes.get()
    }

    /// True if there is space for `bytes` of deferrable writes, such as a merge or a snapshot.
    pub(crate) fn has_space_for(&self, bytes: u64) -> bool {
        self.disk_space.is_enough_for(bytes, self.promised_bytes())
    }

    /// True if there is space for a seal to write `bytes`.
    pub(crate) fn has_space_to_seal(&self, bytes: u64) -> bool {
        self.disk_space.is_enough_to_seal(
            bytes,
            self.databases.log_flush_bytes(),
            self.pending_bytes(),
        )
    }

    /// True if there is space for `bytes` that let the log shrink. They may use the reserve.
    pub(crate) fn has_space_to_free(&self, bytes: u64) -> bool {
        let pending = self.databases.pending_bytes(0) + self.metrics.queued_bytes.get();
        self.disk_space.is_enough_to_seal(bytes, 0, pending)
    }

    /// Returns the directory of a group's segments.
    pub(crate) fn segment_dir(&self, group: GroupId) -> PathBuf {
        self.dir.join("segments").join(group.0.to_string())
    }

    /// Allocates a segment id that this node has never used.
    pub(crate) fn take_segment_id(&self) -> SegmentId {
        SegmentId(self.next_segment.fetch_add(1, Ordering::Relaxed))
    }

    /// Marks all ids up to and including `used` as allocated.
    pub(crate) fn skip_segment_ids(&self, used: SegmentId) {
        self.next_segment.fetch_max(used.0 + 1, Ordering::Relaxed);
    }

    /// Reads the replica row of a group on this node.
    pub(crate) fn replica_row(&self, group: GroupId) -> Result<ReplicaRow, StoreError> {
        match self.databases.get_meta(&keys::replica::key(group))? {
            Some(row) => {
                keys::replica::decode(&row).map_err(StoreError::malformed(group, "the replica row"))
            }
            None => Err(StoreError::UnknownGroup { group }),
        }
    }

    /// Returns the encoded manifest rows of a group.
    pub(crate) fn manifest_rows(
        &self,
        group: GroupId,
    ) -> Result<Vec<(SegmentId, Vec<u8>)>, StoreError> {
        let first = keys::segment::encode(group, SegmentId(0));
        let last = keys::segment::encode(group, SegmentId(u64::MAX));
        let after = [&last[..], &[0]].concat();
        let mut found = Vec::new();
        let mut rows = self.databases.meta_rows(&first, &after);
        while let Some((key, value)) = rows.next()? {
            if let Some((_, id)) = keys::segment::decode(key) {
                found.push((id, value.to_vec()));
            }
        }
        Ok(found)
    }

    /// Writes and syncs a manifest batch together with the segment id counter. As in the log
    /// writer, a failure is fatal, because it leaves the database in an unknown state.
    pub(crate) fn write_manifest(&self, mut batch: WriteBatch) -> Result<(), StoreError> {
        self.add_counter(&mut batch);
        self.databases.write(batch, Sync::Yes).inspect_err(|error| {
            (self.options.on_fatal)(&error.to_string());
        })
    }

    /// Runs `work` under the manifest lock on behalf of a segment thread, and waits for the result.
    ///
    /// Segment threads have a low priority. If one held the lock itself, the log writer could be
    /// blocked until a core is idle. Running `work` on the manifest thread avoids this priority
    /// inversion.
    pub(crate) fn with_manifest<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Shared) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let Some(thread) = self.manifest_thread.lock().clone() else {
            let _manifest = self.manifest.lock();
            return work(self);
        };
        let (done, finished) = sync_channel(1);
        let work = Box::new(move |shared: &Shared| {
            let _manifest = shared.manifest.lock();
            // The caller is waiting for the result, unless it panicked.
            let _ = done.send(work(shared));
        });
        thread.send(work).map_err(|_| StoreError::Closing)?;
        finished.recv().map_err(|_| StoreError::Closing)?
    }

    /// Adds the next unallocated segment id to a batch.
    pub(crate) fn add_counter(&self, batch: &mut WriteBatch) {
        let next = SegmentId(self.next_segment.load(Ordering::Relaxed));
        let meta = self.databases.meta();
        batch.put_cf(meta, keys::counter::NEXT_SEGMENT, keys::counter::encode(next));
    }

    /// Treats a failed sync as fatal unless the disk is full, since the disk can no longer be
    /// trusted.
    pub(crate) fn abort_if_sync_failed(&self, error: &StoreError) {
        if let StoreError::Io { action: "sync" | "sync directory", .. } = error
            && !error.is_full()
        {
            (self.options.on_fatal)(&error.to_string());
        }
    }

    /// Reports a crash point to the test hook, if one is set.
    pub(crate) fn reach(&self, step: SealStep) {
        if let Some(hook) = &self.options.on_step {
            hook(step);
        }
    }
}
