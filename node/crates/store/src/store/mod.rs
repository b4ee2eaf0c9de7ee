//! The [`Store`] handle, which opens a data directory and creates, loads and removes its groups.

mod ceiling;
mod corruption;
mod leftovers;
mod partitions;
mod recovery;
mod snapshots;
mod syncs;
mod tier;

use std::collections::BTreeSet;
use std::fmt;
use std::path::Path;
use std::sync::Arc;

use alluvium_core::ids::ViewId;
use alluvium_core::ids::{GroupId, Index};
use alluvium_core::meta::version::ENTRY_FILES;
use alluvium_core::replica::{HardState, LogEntry, Members, Restored};
use bytes::Bytes;
use rocksdb::WriteBatch;

use crate::databases::Sync;
use crate::error::StoreError;
use crate::identity::{self, Identity};
use crate::keys::replica::ReplicaRow;
use crate::log_writer::{LogWriter, LogWriterThread};
use crate::metrics::StoreMetrics;
use crate::open_logs::OpenLogs;
use crate::options::StoreOptions;
use crate::scrub::Scrubber;
use crate::sealing::{SegmentThreads, SegmentWriter};
use crate::segment::{Segment, manifest};
use crate::shared::Shared;
use crate::snapshot::staging;
use crate::views::ViewStates;
use crate::{checkpoints, decommission, directory, files, keys, tombstone};

/// An open data directory. Cheap to clone. The directory is closed when the last handle,
/// [`crate::PartitionLog`] and [`ViewStates`] are dropped.
#[derive(Clone)]
pub struct Store {
    // Dropped first, so that the threads finish their queued work while the databases are open.
    threads: Arc<Threads>,
    shared: Arc<Shared>,
    logs: Arc<OpenLogs>,
}

struct Threads {
    scrubber: parking_lot::Mutex<Scrubber>,
    log_writer: parking_lot::Mutex<LogWriterThread>,
    segments: parking_lot::Mutex<SegmentThreads>,
    writer: LogWriter,
    segment_writer: SegmentWriter,
}

/// The persisted state of one Raft group.
#[derive(Debug)]
pub struct StoredGroup {
    /// The Raft state from which the replica starts.
    pub restored: Restored,
    /// The state machine at `restored.truncated`, or `None` for the initial state.
    pub checkpoint: Option<Bytes>,
    /// The segments in offset order. One that is missing, or has a wrong length or footer, is
    /// marked as damaged. Those of a load come last, after the end of the checkpoint.
    pub segments: Vec<Arc<Segment>>,
}

impl Store {
    /// Opens a data directory, creating it if necessary, and cleans up after a crash. A directory
    /// marked by [`Store::mark_decommissioned`] is wiped first.
    ///
    /// # Errors
    /// [`StoreError::InUse`] if another process has locked the directory. Any other error means
    /// that the directory is unusable in its current state.
    pub fn open(dir: &Path, options: StoreOptions) -> Result<Store, StoreError> {
        if !dir.exists() {
            std::fs::create_dir_all(dir).map_err(StoreError::io("create", dir))?;
            let parent = dir.parent().filter(|parent| !parent.as_os_str().is_empty());
            files::sync_dir(parent.unwrap_or(Path::new(".")))?;
        }
        decommission::clear(dir)?;
        let shared = Arc::new(Shared::open(dir, options)?);
        leftovers::clear(&shared)?;
        let logs = Arc::new(OpenLogs::default());
        let (log_writer, writer) = LogWriterThread::start(Arc::clone(&shared), Arc::clone(&logs))?;
        let (segments, segment_writer) = SegmentThreads::start(&shared)?;
        let log_writer = parking_lot::Mutex::new(log_writer);
        let segments = parking_lot::Mutex::new(segments);
        let scrubber = parking_lot::Mutex::new(Scrubber::start(&shared, &logs)?);
        let threads = Arc::new(Threads { scrubber, log_writer, segments, writer, segment_writer });
        Ok(Store { threads, shared, logs })
    }

    /// Returns the path of the data directory.
    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.shared.dir
    }

    /// Returns the directory's identity, if it has been set.
    ///
    /// # Errors
    /// If the file is unreadable or corrupt, or [`StoreError::Unfinished`] after an incomplete
    /// restore.
    pub fn identity(&self) -> Result<Option<Identity>, StoreError> {
        directory::identity(&self.shared.dir)
    }

    /// Sets the directory's identity.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn set_identity(&self, identity: &Identity) -> Result<(), StoreError> {
        identity::write(&self.shared.dir, identity)
    }

    /// Records that the node was removed from its cluster, so that the next open wipes the
    /// directory.
    ///
    /// # Errors
    /// If the marker cannot be written.
    pub fn mark_decommissioned(&self) -> Result<(), StoreError> {
        decommission::mark(&self.shared.dir)
    }

    /// Records that only releases with this cluster version may open the directory. From version 11
    /// on, the store then writes large entries to files.
    ///
    /// # Errors
    /// If the marker cannot be written.
    pub fn require_version(&self, version: u32) -> Result<(), StoreError> {
        identity::require_version(&self.shared.dir, version)?;
        if version < ENTRY_FILES { Ok(()) } else { self.shared.entry_files.enable() }
    }

    /// Returns true if [`Store::mark_views_checked`] was ever called for this directory.
    #[must_use]
    pub fn has_checked_views(&self) -> bool {
        crate::view_check::is_marked(&self.shared.dir)
    }

    /// Records that the views need no further check for the faults of older releases.
    ///
    /// # Errors
    /// If the marker cannot be written.
    pub fn mark_views_checked(&self) -> Result<(), StoreError> {
        crate::view_check::mark(&self.shared.dir)
    }

    /// Returns the generations that [`Store::mark_view_suspect`] has recorded.
    ///
    /// # Errors
    /// If the directory cannot be listed.
    pub fn suspect_views(&self) -> Result<BTreeSet<ViewId>, StoreError> {
        crate::view_check::suspects(&self.shared.dir)
    }

    /// Records that an operator should check the query of a generation.
    ///
    /// # Errors
    /// If the marker cannot be written.
    pub fn mark_view_suspect(&self, view: ViewId) -> Result<(), StoreError> {
        crate::view_check::mark_suspect(&self.shared.dir, view)
    }

    /// Returns the directory's random token. If it has none yet, `candidate` is stored permanently.
    ///
    /// # Errors
    /// If the file cannot be read or written, or is corrupt.
    pub fn token(&self, candidate: u128) -> Result<u128, StoreError> {
        identity::token(&self.shared.dir, candidate)
    }

    /// Returns the free bytes of the disk and the sum of its free and used bytes, or zeros if they
    /// are unavailable.
    #[must_use]
    pub fn disk_space(&self) -> (u64, u64) {
        self.shared.disk_space.space()
    }

    /// Returns the groups on this node, ordered by id.
    ///
    /// # Errors
    /// If the database cannot be read.
    pub fn groups(&self) -> Result<Vec<GroupId>, StoreError> {
        groups(&self.shared)
    }

    /// Creates empty groups with their initial members in a single write. Existing groups are left
    /// unchanged. A previously removed group resumes with its last term and vote.
    ///
    /// # Errors
    /// If the database cannot be read or written.
    pub fn create_groups(&self, groups: &[(GroupId, Members)]) -> Result<(), StoreError> {
        let shared = &self.shared;
        let _manifest = shared.manifest.lock();
        let mut batch = WriteBatch::default();
        for (group, members) in groups {
            let key = keys::replica::key(*group);
            if shared.databases.get_meta(&key)?.is_none() {
                let row = ReplicaRow { members: members.clone(), ..Default::default() };
                batch.put_cf(shared.databases.meta(), key, keys::replica::encode(&row));
            }
        }
        if batch.is_empty() { Ok(()) } else { shared.databases.write(batch, Sync::Yes) }
    }

    /// Creates one group. See [`Store::create_groups`].
    ///
    /// # Errors
    /// If the database cannot be read or written.
    pub fn create_group(&self, group: GroupId, members: &Members) -> Result<(), StoreError> {
        self.create_groups(&[(group, members.clone())])
    }

    /// Removes a group and its data. Its term and vote are kept, so that a recreated replica never
    /// votes twice in a term. Blocks.
    ///
    /// The replica must have stopped. This call first waits for its queued writes, which would
    /// otherwise land after the removal. Readers keep the segments that they have pinned.
    ///
    /// # Errors
    /// If the database cannot be read or written.
    pub fn remove_group(&self, group: GroupId) -> Result<(), StoreError> {
        let shared = &self.shared;
        self.threads.writer.wait();
        let log = self.logs.remove(group);
        {
            let _manifest = shared.manifest.lock();
            if let Some(log) = &log {
                log.condemn();
            }
            remove_rows(shared, group)?;
        }
        shared.entry_files.sweep(&shared.databases, group, Index(0));
        self.unstage(group);
        checkpoints::clear(shared, group, &[])?;
        let dir = shared.segment_dir(group);
        staging::clear_group(&dir)?;
        if log.is_none() && dir.exists() {
            std::fs::remove_dir_all(&dir).map_err(StoreError::io("remove", &dir))?;
        }
        Ok(())
    }

    /// Loads the persisted state of a group, verifying the checksum of every entry.
    ///
    /// # Errors
    /// [`StoreError::Corrupt`] if the group is corrupt and must not be served. Other groups are
    /// unaffected.
    pub fn load(&self, group: GroupId) -> Result<StoredGroup, StoreError> {
        load(&self.shared, group).map_err(|error| error.of_group(group))
    }

    /// Returns a handle to the log writer.
    #[must_use]
    pub fn log_writer(&self) -> LogWriter {
        self.threads.writer.clone()
    }

    /// Returns a handle to the threads that seal and merge segments.
    #[must_use]
    pub fn segment_writer(&self) -> SegmentWriter {
        self.threads.segment_writer.clone()
    }

    /// Returns a handle to the stored state of views. Cheap.
    #[must_use]
    pub fn views(&self) -> ViewStates {
        ViewStates::new(Arc::clone(&self.shared))
    }

    /// Rewrites the databases without truncated entries, the statistics of removed segments, the
    /// state of removed views, and the rows that were deleted from the state of `views`. Blocks for
    /// about as long as it takes to copy the Raft logs and the state of `views`.
    ///
    /// # Errors
    /// If a database cannot be written.
    pub fn erase_deleted(&self, views: &[ViewId]) -> Result<(), StoreError> {
        self.shared.drain_views()?;
        let stored = self.views().partitions()?.into_iter().map(|place| place.view);
        let untouched = stored.filter(|view| !views.contains(view)).map(|view| view.0);
        // All ids between two untouched views are those of `views` or of removed ones.
        let mut ranges = Vec::new();
        let mut first = 0;
        for next in untouched.chain([u64::MAX]) {
            for tag in keys::VIEW_FAMILIES.into_iter().filter(|_| first < next) {
                let prefix = |id| keys::view_prefix(tag, ViewId(id)).to_vec();
                ranges.push(prefix(first)..prefix(next));
            }
            first = next.saturating_add(1);
        }
        self.shared.views.snapshots.await_or_postpone(&ranges);
        self.shared.databases.erase_state(&ranges)?;
        self.shared.databases.erase_truncated()
    }

    /// Erases what [`Store::erase_deleted`] had to leave for snapshots that have closed since.
    ///
    /// # Errors
    /// If the state database cannot be written.
    pub fn erase_postponed(&self) -> Result<(), StoreError> {
        self.shared.views.snapshots.erase_due(|ranges| self.shared.databases.erase_state(ranges))
    }

    /// Returns the bytes that the log takes, including truncated entries that are still on disk.
    #[must_use]
    pub fn log_bytes(&self) -> u64 {
        self.shared.databases.log_bytes() + self.shared.entry_files.bytes()
    }

    /// Rewrites the log without its truncated entries. Returns false if the disk lacks the space
    /// for the others. Blocks.
    ///
    /// # Errors
    /// Fails if the database cannot be written.
    pub fn reclaim_log(&self) -> Result<bool, StoreError> {
        // This frees space, so it goes on while appends are rejected.
        if !self.has_space_to_follow() {
            return Ok(false);
        }
        self.shared.databases.erase_truncated().map(|()| true)
    }

    /// Deletes the log's files that have only truncated entries. This copies no large entry, so it
    /// needs little space. Returns false if even that is missing. Blocks.
    ///
    /// # Errors
    /// Fails if the database cannot be written.
    pub fn drop_truncated_files(&self) -> Result<bool, StoreError> {
        let databases = &self.shared.databases;
        let copied = databases.log_table_bytes().min(self.shared.metrics.tail_bytes.get());
        if !self.shared.has_space_to_free(copied) {
            return Ok(false);
        }
        databases.drop_truncated_files().map(|()| true)
    }

    /// True if the disk has room for a second copy of the entries that the log still needs.
    #[must_use]
    pub fn has_space_to_rewrite_log(&self) -> bool {
        // The copy is temporary, so it can use the space that is kept for sealing those entries.
        self.shared.has_space_for(0)
    }

    /// True if appends may be accepted, which requires the reserve to be free. Cheap enough to call
    /// before each append.
    #[must_use]
    pub fn has_space(&self) -> bool {
        self.shared.disk_space.is_enough(self.shared.promised_bytes())
    }

    /// True if this node may accept events as a follower, which remains so for a while after it
    /// starts to reject appends as an owner. Cheap enough to call for each message with entries.
    #[must_use]
    pub fn has_space_to_follow(&self) -> bool {
        self.shared.disk_space.is_enough_to_follow(self.shared.promised_bytes())
    }

    /// Returns the total size of the databases and segments.
    #[must_use]
    pub fn disk_bytes(&self) -> u64 {
        let databases =
            ["raft", "state"].map(|name| files::tree_bytes(&self.shared.dir.join(name)));
        databases.iter().sum::<u64>() + self.shared.metrics.segment_bytes.get()
    }

    /// Returns the total size of the databases' memtables.
    #[must_use]
    pub fn memtable_bytes(&self) -> u64 {
        self.shared.databases.memtable_bytes()
    }

    /// Returns the store's metrics.
    #[must_use]
    pub fn metrics(&self) -> Arc<StoreMetrics> {
        Arc::clone(&self.shared.metrics)
    }

    /// Finishes the submitted writes, stops the threads and flushes the state database. Later
    /// submissions are rejected.
    ///
    /// # Errors
    /// If the flush fails. No acknowledged write depends on it.
    pub fn close(&self) -> Result<(), StoreError> {
        self.threads.scrubber.lock().stop();
        self.threads.log_writer.lock().stop();
        self.threads.segments.lock().stop();
        self.shared.flush_state()
    }
}

impl fmt::Debug for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Store").field("dir", &self.shared.dir).finish_non_exhaustive()
    }
}

fn groups(shared: &Shared) -> Result<Vec<GroupId>, StoreError> {
    let mut groups = Vec::new();
    let mut rows = shared.databases.meta_rows(&keys::replica::FIRST, &keys::replica::AFTER);
    while let Some((key, _)) = rows.next()? {
        groups.extend(keys::replica::decode_key(key));
    }
    Ok(groups)
}

fn load(shared: &Shared, group: GroupId) -> Result<StoredGroup, StoreError> {
    let row = shared.replica_row(group)?;
    let entries = load_entries(shared, group, row.truncated.index)?;
    let last = entries.last().map_or(row.truncated.index, |entry| entry.index);
    let mut hard_state = match shared.databases.get_meta(&keys::hard_state::key(group))? {
        Some(state) => keys::hard_state::decode(&state)
            .map_err(StoreError::malformed(group, "the hard state"))?,
        None => HardState::default(),
    };
    // Truncated entries were applied and hence committed. The stored commit index may be lower,
    // because updates of the commit index alone are not synced.
    hard_state.commit = hard_state.commit.max(row.truncated.index);
    hard_state.term = hard_state.term.max(row.truncated.term);
    if last < hard_state.commit {
        let detail = format!("it ends at {last}, but {} is committed", hard_state.commit);
        return Err(StoreError::corrupt(group, "the log", detail));
    }
    let checkpoint = match row.checkpoint {
        Some(digest) => Some(checkpoints::read(shared, group, row.truncated, digest)?),
        None => None,
    };
    let segments = load_segments(shared, group, &row)?;
    let (members, truncated) = (row.members, row.truncated);
    let forgotten = tombstone::last_position(shared, group)?;
    let restored = Restored { hard_state, members, truncated, entries, forgotten };
    Ok(StoredGroup { restored, checkpoint, segments })
}

fn load_entries(
    shared: &Shared,
    group: GroupId,
    truncated: Index,
) -> Result<Vec<LogEntry>, StoreError> {
    let mut entries = Vec::new();
    let mut expected = truncated.next();
    let mut rows = shared.databases.log_rows(group, expected);
    while let Some((key, value)) = rows.next()? {
        let Some((_, index)) = keys::log::decode(key) else {
            return Err(StoreError::corrupt(group, "the log", format!("key {key:02x?}")));
        };
        if index != expected {
            let detail = format!("entry {expected} is missing, {index} follows");
            return Err(StoreError::corrupt(group, "the log", detail));
        }
        entries.push(shared.entry_files.read(group, index, value)?);
        expected = index.next();
    }
    Ok(entries)
}

fn load_segments(
    shared: &Shared,
    group: GroupId,
    row: &ReplicaRow,
) -> Result<Vec<Arc<Segment>>, StoreError> {
    let dir = shared.segment_dir(group);
    let mut segments = Vec::new();
    for (id, encoded) in shared.manifest_rows(group)? {
        let segment = manifest::decode(group, id, &dir, &encoded)
            .map_err(StoreError::malformed(group, "the manifest"))?;
        segment.join(shared.options.tier.as_ref());
        match segment.check_ends() {
            // The segment has recorded its damage, and the rest of the partition is usable.
            Ok(()) | Err(StoreError::Corrupt { .. }) => {}
            Err(error) => return Err(error),
        }
        segments.push(Arc::new(segment));
    }
    segments.sort_by_key(|segment| segment.first);
    for pair in segments.windows(2) {
        if pair[0].end != pair[1].first {
            let detail = format!("{} and {} are not contiguous", pair[0].id, pair[1].id);
            return Err(StoreError::corrupt(group, "the manifest", detail));
        }
    }
    // Only the segments of a load follow the sealed events.
    let borders = |segment: &Arc<Segment>| [segment.first, segment.end].contains(&row.sealed_end);
    if let Some(last) = segments.last()
        && !segments.iter().any(borders)
    {
        let detail = format!("{} ends at {}, not at {}", last.id, last.end, row.sealed_end);
        return Err(StoreError::corrupt(group, "the manifest", detail));
    }
    Ok(segments)
}

fn remove_rows(shared: &Shared, group: GroupId) -> Result<(), StoreError> {
    let (log, meta) = (shared.databases.log(), shared.databases.meta());
    let mut batch = WriteBatch::default();
    for (id, _) in shared.manifest_rows(group)? {
        batch.delete_cf(meta, keys::segment::encode(group, id));
    }
    let mut rows = shared.databases.log_rows(group, Index(0));
    while let Some((key, _)) = rows.next()? {
        batch.delete_cf(log, key);
    }
    tombstone::add(shared, group, &mut batch)?;
    batch.delete_cf(meta, keys::replica::key(group));
    shared.write_manifest(batch)
}
