//! Stores the state of materialized views. For each partition, a view has a progress row, its
//! aggregation groups, the distinct values of large groups, and the events that it quarantined.
//!
//! Start with [`ViewStates`]. [`transfer`] copies state between nodes, and [`buffered`] keeps the
//! writes of dataflows in memory for a while.
//!
//! This module handles keys, checksums and atomicity. Rows and group values are opaque bytes that
//! the fold defines. Everything is in the single column family of the state database, so it becomes
//! durable through flushes, in write order.
//!
//! Invariants: a checkpoint is atomic, even across a crash; a crash preserves a prefix of the
//! checkpoints; a value is returned only unchanged and under the key that it was written with.

mod buffered;
mod cursor;
mod large_entries;
mod long_keys;
mod rows;
mod snapshot;
mod sorted_keys;
mod transfer;

use std::cmp::Ordering::{Greater, Less};
use std::collections::VecDeque;
use std::fmt;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use alluvium_core::ids::{Offset, ViewId};
use alluvium_core::merging::Change;
use alluvium_core::merging::merge;
use rocksdb::WriteBatch;

use self::snapshot::ViewSnapshot;
use crate::databases::Rows;
use crate::error::StoreError;
use crate::keys::{self, view_group, view_quarantine, view_row, view_value};
use crate::shared::Shared;
use crate::view_partition::{QuarantinedEvent, ViewPartitionId};
use crate::write_buffer::add_groups;

pub use buffered::GroupWrites;
pub use cursor::GroupCursor;
pub use rows::ViewContents;
pub(crate) use transfer::clear_imports;
pub use transfer::{ChunkState, ViewChunk, ViewImport};

/// Maximum quarantined events stored per view partition. This is enough for diagnosis, and takes
/// only a few megabytes if every event of a stream fails.
const QUARANTINED_MAX: u64 = 10_000;

/// Checkpoints are flushed at this interval even if little is written. Together with the memtable
/// size, this bounds the events that are folded again after a crash.
const FLUSH_INTERVAL: Duration = Duration::from_secs(60);

const ROW: &str = "the row";
const GROUP: &str = "a group";
const VALUE: &str = "a distinct value";
const QUARANTINE: &str = "a quarantined event";

/// The changes to a view partition since its previous checkpoint.
#[derive(Clone, Copy, Debug, Default)]
pub struct ViewCheckpoint<'a> {
    /// The progress row: the fold's position and its associated state.
    pub row: &'a [u8],
    /// Key ranges of deleted groups, as start and optional end. Applied before `puts`.
    pub delete_ranges: &'a [(Vec<u8>, Option<Vec<u8>>)],
    /// Keys of deleted groups. Applied before `puts`.
    pub deletes: &'a [Vec<u8>],
    /// Keys and values of changed groups.
    pub puts: &'a [(Vec<u8>, Vec<u8>)],
    /// Ranges of deleted distinct values, as start and optional end. Applied before `values`.
    pub delete_value_ranges: &'a [(Vec<u8>, Option<Vec<u8>>)],
    /// Distinct values to add. Some may be stored already.
    pub values: &'a [Vec<u8>],
    /// Events quarantined since the previous checkpoint, in offset order.
    pub quarantined: &'a [QuarantinedEvent],
}

/// A [`QuarantinedEvent`] with its view and partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QuarantineRow {
    /// The view partition that quarantined the event.
    pub place: ViewPartitionId,
    /// The event.
    pub event: QuarantinedEvent,
}

/// A callback that receives a group's key and value and decides whether the scan continues.
pub type VisitGroup<'a> = dyn FnMut(&[u8], &[u8]) -> ControlFlow<()> + 'a;

/// A handle for reading and writing view state. Cheap to clone.
#[derive(Clone)]
pub struct ViewStates {
    shared: Arc<Shared>,
    snapshot: Option<Arc<ViewSnapshot>>,
}

impl ViewStates {
    pub(crate) fn new(shared: Arc<Shared>) -> ViewStates {
        ViewStates { shared, snapshot: None }
    }

    /// Returns the progress row of the last checkpoint. There is none during an import, or
    /// if the state is lost.
    ///
    /// # Errors
    /// [`StoreError::CorruptView`] if the row is corrupt.
    pub fn row(&self, id: ViewPartitionId) -> Result<Option<Vec<u8>>, StoreError> {
        if let Some(overlay) = self.overlay(id) {
            return Ok(Some(overlay.row.to_vec()));
        }
        checked_row(
            id,
            self.shared.databases.get_state_with(&view_row::key(id), &self.read_options()),
        )
    }

    /// Returns the progress row of the last durable checkpoint, which [`ViewStates::row`] would
    /// return after a crash.
    ///
    /// # Errors
    /// [`StoreError::CorruptView`] if the row is corrupt.
    pub fn durable_row(&self, id: ViewPartitionId) -> Result<Option<Vec<u8>>, StoreError> {
        checked_row(id, self.shared.databases.get_durable_state(&view_row::key(id)))
    }

    /// Writes a checkpoint atomically. A view partition must have only one writer at a time.
    ///
    /// # Errors
    /// If the database cannot be written. The previous checkpoint remains intact.
    pub fn write(
        &self,
        id: ViewPartitionId,
        checkpoint: ViewCheckpoint<'_>,
    ) -> Result<(), StoreError> {
        self.write_with_row(id, checkpoint, &view_row::encode(checkpoint.row))
    }

    /// Writes the changes of a checkpoint, with an encoded row or a marker in place of its own row.
    fn write_with_row(
        &self,
        id: ViewPartitionId,
        checkpoint: ViewCheckpoint<'_>,
        row: &[u8],
    ) -> Result<(), StoreError> {
        let deletes = checkpoint.deletes.iter().map(|group| (&group[..], None));
        let puts = checkpoint.puts.iter().map(|(group, state)| (&group[..], Some(&state[..])));
        self.write_changes(id, deletes.chain(puts).collect(), checkpoint, row)
    }

    /// Like [`ViewStates::write_with_row`], with `changes` in place of the deletes and puts.
    fn write_changes(
        &self,
        id: ViewPartitionId,
        mut changes: Vec<Change<'_>>,
        checkpoint: ViewCheckpoint<'_>,
        row: &[u8],
    ) -> Result<(), StoreError> {
        if self.overlay(id).is_some() {
            self.shared.drain_views()?;
        }
        let values = checkpoint.values.iter().map(|value| (&value[..], None));
        let bytes = batch_bytes(changes.iter().copied().chain(values));
        let mut batch = WriteBatch::with_capacity_bytes(bytes + row.len());
        let deleted = [
            (view_group::TAG, checkpoint.delete_ranges),
            (view_value::TAG, checkpoint.delete_value_ranges),
        ];
        for (tag, ranges) in deleted {
            for (start, end) in ranges {
                let (first, after) = key_range(tag, id, start, end.as_deref());
                if first < after {
                    batch.delete_range(first, after);
                }
            }
        }
        // The memtable inserts a key fastest just after the previous one. The sort is stable, so a
        // group that is both deleted and put stays.
        changes.sort_by_key(|(group, _)| *group);
        add_groups(id, changes.iter().copied(), &mut batch);
        let mut value = Vec::new();
        for distinct in checkpoint.values {
            let key = view_value::key(id, distinct);
            view_group::encode(&key, &[], &mut value);
            batch.put(key, &value);
        }
        let kept = self.add_quarantined(id, checkpoint.quarantined, &mut batch)?;
        batch.put(view_row::key(id), row);
        self.shared.databases.write_state(batch)?;
        if let Some(kept) = kept {
            self.shared.views.quarantined.lock().insert(id, kept);
        }
        let groups = changes.iter().map(|(group, _)| *group);
        let keys = groups.chain(checkpoint.values.iter().map(Vec::as_slice));
        self.flush_long_keys(self.note_long_keys(keys))?;
        self.flush_if_due()
    }

    /// Returns the values of the given groups, in the order of `groups`.
    ///
    /// # Errors
    /// [`StoreError::CorruptView`] with the first key whose value is corrupt.
    pub fn get(
        &self,
        id: ViewPartitionId,
        groups: &[&[u8]],
    ) -> Result<Vec<Option<Vec<u8>>>, StoreError> {
        self.get_over(id, groups, |groups| self.get_stored(id, groups))
    }

    /// Like [`ViewStates::get`], without the buffered writes.
    fn get_stored(
        &self,
        id: ViewPartitionId,
        groups: &[&[u8]],
    ) -> Result<Vec<Option<Vec<u8>>>, StoreError> {
        let keys: Vec<_> = groups.iter().map(|group| view_group::key(id, group)).collect();
        let mut values = Vec::with_capacity(keys.len());
        for (key, found) in
            keys.iter().zip(self.shared.databases.get_states(&keys, &self.read_options()))
        {
            let group = &key[keys::VIEW_KEY_BYTES..];
            let found = found
                .map_err(StoreError::database("read the state database"))
                .map_err(|error| error.of_view(id, GROUP, group))?;
            let value = match &found {
                Some(value) => Some(checked_state(id, GROUP, key, value)?.to_vec()),
                None => None,
            };
            values.push(value);
        }
        Ok(values)
    }

    /// Visits the groups in `[start, end)` in key order until `visit` breaks. Without `end`, the
    /// range is unbounded.
    ///
    /// # Errors
    /// [`StoreError::CorruptView`] with the first key whose value is corrupt.
    pub fn scan(
        &self,
        id: ViewPartitionId,
        start: &[u8],
        end: Option<&[u8]>,
        visit: &mut VisitGroup<'_>,
    ) -> Result<(), StoreError> {
        self.scan_family((view_group::TAG, GROUP), id, start, end, visit)
    }

    /// Like [`ViewStates::scan`], from the last group of the range to the first.
    ///
    /// # Errors
    /// [`StoreError::CorruptView`] with the last key whose value is corrupt.
    pub fn scan_back(
        &self,
        id: ViewPartitionId,
        start: &[u8],
        end: Option<&[u8]>,
        visit: &mut VisitGroup<'_>,
    ) -> Result<(), StoreError> {
        let (first, after) = key_range(view_group::TAG, id, start, end);
        if after <= first {
            return Ok(());
        }
        let open = || self.shared.databases.state_rows_with(&first, &after, self.read_options());
        let (overlay, mut rows) = self.with_overlay(id, open);
        let stored = |visit: &mut VisitGroup<'_>| loop {
            // Corruption that RocksDB reports is somewhere after the start of the range.
            let row = rows.previous().map_err(|error| error.of_view(id, GROUP, start))?;
            let Some((key, value)) = row else { return Ok(()) };
            let state = checked_state(id, GROUP, key, value)?;
            if visit(&key[keys::VIEW_KEY_BYTES..], state).is_break() {
                return Ok(());
            }
        };
        let changes = overlay.iter().flat_map(|overlay| overlay.changes(start, end, Greater));
        merge(changes, Greater, stored, visit)
    }

    /// Like [`ViewStates::scan`], for distinct values. Each is a key with an empty value.
    ///
    /// # Errors
    /// [`StoreError::CorruptView`] with the first value that is corrupt.
    pub fn scan_values(
        &self,
        id: ViewPartitionId,
        start: &[u8],
        end: Option<&[u8]>,
        visit: &mut VisitGroup<'_>,
    ) -> Result<(), StoreError> {
        self.scan_family((view_value::TAG, VALUE), id, start, end, visit)
    }

    fn scan_family(
        &self,
        (tag, what): (u8, &'static str),
        id: ViewPartitionId,
        start: &[u8],
        end: Option<&[u8]>,
        visit: &mut VisitGroup<'_>,
    ) -> Result<(), StoreError> {
        let (first, after) = key_range(tag, id, start, end);
        if after <= first {
            return Ok(());
        }
        let open = || self.shared.databases.state_rows_with(&first, &after, self.read_options());
        let (overlay, rows) = self.with_overlay(id, open);
        let stored = |visit: &mut VisitGroup<'_>| visit_rows(id, what, rows, start, visit);
        match overlay.filter(|_| tag == view_group::TAG) {
            Some(overlay) => merge(overlay.changes(start, end, Less), Less, stored, visit),
            None => stored(visit),
        }
    }

    /// Returns the newest `limit` quarantined events of each partition of a view, ordered by
    /// partition and offset.
    ///
    /// # Errors
    /// [`StoreError::CorruptView`] if an event is corrupt.
    pub fn quarantine(&self, view: ViewId, limit: usize) -> Result<Vec<QuarantineRow>, StoreError> {
        let prefix = keys::view_prefix(view_quarantine::TAG, view);
        let mut rows = self.shared.databases.state_rows(&prefix, &keys::after_prefix(&prefix));
        let mut found = Vec::new();
        let mut newest: VecDeque<QuarantineRow> = VecDeque::new();
        while let Some((key, value)) = rows.next()? {
            let Some((id, offset)) = view_quarantine::decode_key(key) else { continue };
            let event = view_quarantine::decode(offset, value)
                .map_err(StoreError::malformed_view(id, QUARANTINE, &[]))?;
            if newest.back().is_some_and(|last| last.place != id) {
                found.extend(newest.drain(..));
            }
            newest.push_back(QuarantineRow { place: id, event });
            if limit < newest.len() {
                newest.pop_front();
            }
        }
        found.extend(newest);
        Ok(found)
    }

    /// Lists all view partitions that have stored state, so that the caller can remove those that
    /// are no longer in the catalog.
    ///
    /// # Errors
    /// If the database cannot be read.
    pub fn partitions(&self) -> Result<Vec<ViewPartitionId>, StoreError> {
        // A view partition's state is always written and deleted together with its progress row.
        let mut places = self.shared.views.buffer.places();
        let mut rows = self.shared.databases.state_rows(&view_row::FIRST, &view_row::AFTER);
        while let Some((key, _)) = rows.next()? {
            places.extend(view_row::decode_key(key));
        }
        places.sort_unstable();
        places.dedup();
        Ok(places)
    }

    /// Durably removes all state of a view. The view must have no writers left.
    ///
    /// # Errors
    /// If the database cannot be written. The call can be retried.
    pub fn remove(&self, view: ViewId) -> Result<(), StoreError> {
        self.remove_below(|tag| keys::view_prefix(tag, view).to_vec(), |id| id.view == view)
    }

    /// Removes the state of one view partition, after the partition has moved off this node.
    ///
    /// # Errors
    /// If the database cannot be written.
    pub fn remove_partition(&self, id: ViewPartitionId) -> Result<(), StoreError> {
        self.remove_below(|tag| keys::view_key(tag, id).to_vec(), |found| found == id)
    }

    /// Durably replaces the state of a view partition with a marker that it was lost. A checkpoint,
    /// a finished import or a removal clears the marker.
    ///
    /// # Errors
    /// If the database cannot be written.
    pub fn mark_lost(&self, id: ViewPartitionId) -> Result<(), StoreError> {
        self.replace_with_marker(id, &view_row::encode_lost())?;
        self.flush()
    }

    /// Returns true if the view partition has the marker of [`ViewStates::mark_lost`].
    ///
    /// # Errors
    /// If the database cannot be read.
    pub fn is_lost(&self, id: ViewPartitionId) -> Result<bool, StoreError> {
        if self.overlay(id).is_some() {
            return Ok(false);
        }
        let row = self.shared.databases.get_state(&view_row::key(id));
        Ok(row.map_err(|error| error.of_view(id, ROW, &[]))? == Some(view_row::encode_lost()))
    }

    fn replace_with_marker(&self, id: ViewPartitionId, marker: &[u8]) -> Result<(), StoreError> {
        self.shared.drain_views()?;
        let mut batch = WriteBatch::default();
        delete_all(id, &mut batch);
        batch.put(view_row::key(id), marker);
        self.shared.databases.write_state(batch)?;
        self.shared.views.quarantined.lock().remove(&id);
        Ok(())
    }

    fn remove_below(
        &self,
        prefix: impl Fn(u8) -> Vec<u8>,
        is_gone: impl Fn(ViewPartitionId) -> bool,
    ) -> Result<(), StoreError> {
        self.shared.drain_views()?;
        let databases = &self.shared.databases;
        let mut batch = WriteBatch::default();
        for tag in keys::VIEW_FAMILIES {
            let prefix = prefix(tag);
            batch.delete_range(&prefix[..], &keys::after_prefix(&prefix)[..]);
        }
        databases.write_state(batch)?;
        self.shared.views.quarantined.lock().retain(|id, _| !is_gone(*id));
        // Flush first, because dropping files takes effect immediately. Otherwise a crash could
        // leave a progress row with some of its groups missing.
        databases.flush_state()?;
        if self.shared.views.snapshots.any(is_gone) {
            return Ok(());
        }
        for prefix in [view_value::TAG, view_group::TAG].map(prefix) {
            databases.drop_state_files(&prefix, &keys::after_prefix(&prefix))?;
        }
        Ok(())
    }

    /// Makes all written view state durable.
    ///
    /// # Errors
    /// If the database cannot be written.
    pub fn flush(&self) -> Result<(), StoreError> {
        self.note_flush();
        self.shared.flush_state()
    }

    /// Adds quarantined events to the batch and deletes the oldest ones over the limit. Returns the
    /// resulting count, or `None` if there are no new events.
    fn add_quarantined(
        &self,
        id: ViewPartitionId,
        events: &[QuarantinedEvent],
        batch: &mut WriteBatch,
    ) -> Result<Option<u64>, StoreError> {
        if events.is_empty() {
            return Ok(None);
        }
        let stored = self.count_quarantined(id)?;
        let added = events.len() as u64;
        let excess = (stored + added).saturating_sub(QUARANTINED_MAX);
        if 0 < excess {
            let first = view_quarantine::key(id, Offset::ZERO);
            batch.delete_range(&first[..], &self.quarantine_start(id, excess)?[..]);
        }
        let newest = usize::try_from(added.min(QUARANTINED_MAX)).expect("a few thousand");
        for event in &events[events.len() - newest..] {
            let key = view_quarantine::key(id, event.offset);
            batch.put(key, view_quarantine::encode(event));
        }
        Ok(Some((stored + added).min(QUARANTINED_MAX)))
    }

    fn count_quarantined(&self, id: ViewPartitionId) -> Result<u64, StoreError> {
        if let Some(&count) = self.shared.views.quarantined.lock().get(&id) {
            return Ok(count);
        }
        let prefix = keys::view_key(view_quarantine::TAG, id);
        let mut rows = self.shared.databases.state_rows(&prefix, &keys::after_prefix(&prefix));
        let mut count = 0;
        while rows.next()?.is_some() {
            count += 1;
        }
        Ok(count)
    }

    /// Returns the key that follows the oldest `excess` quarantined events.
    fn quarantine_start(&self, id: ViewPartitionId, excess: u64) -> Result<Vec<u8>, StoreError> {
        let prefix = keys::view_key(view_quarantine::TAG, id);
        let after = keys::after_prefix(&prefix);
        let mut rows = self.shared.databases.state_rows(&prefix, &after);
        let mut passed = 0;
        while let Some((key, _)) = rows.next()? {
            if passed == excess {
                return Ok(key.to_vec());
            }
            passed += 1;
        }
        Ok(after)
    }

    /// Begins a flush unless there was one within the last minute.
    ///
    /// # Errors
    /// If the database cannot be flushed.
    pub fn flush_if_due(&self) -> Result<(), StoreError> {
        if self.is_flush_due() { self.begin_flush() } else { Ok(()) }
    }

    fn is_flush_due(&self) -> bool {
        let last =
            Duration::from_micros(self.shared.views.flushed_at_micros.load(Ordering::Relaxed));
        FLUSH_INTERVAL <= self.shared.options.clock.elapsed().saturating_sub(last)
    }

    fn begin_flush(&self) -> Result<(), StoreError> {
        self.note_flush();
        self.shared.drain_views()?;
        self.shared.databases.begin_flush_state()
    }

    /// Starts a flush, unless the memtable has less than an eighth of its capacity.
    ///
    /// # Errors
    /// If the database cannot be flushed.
    pub fn flush_early(&self) -> Result<(), StoreError> {
        let least = self.shared.options.state_memtable_bytes / 8;
        if self.shared.databases.active_state_bytes() < least as u64 {
            return Ok(());
        }
        self.begin_flush()
    }

    fn note_flush(&self) {
        let now = self.shared.options.clock.elapsed().as_micros();
        let now = u64::try_from(now).expect("a process does not run for millennia");
        self.shared.views.flushed_at_micros.store(now, Ordering::Relaxed);
    }
}

/// Visits the groups or distinct values of an iterator whose range begins at `start`.
fn visit_rows(
    id: ViewPartitionId,
    what: &'static str,
    mut rows: Rows<'_>,
    start: &[u8],
    visit: &mut VisitGroup<'_>,
) -> Result<(), StoreError> {
    let mut last = start.to_vec();
    loop {
        // Corruption that RocksDB reports is somewhere after the last group read.
        let row = rows.next().map_err(|error| error.of_view(id, what, &last))?;
        let Some((key, value)) = row else { return Ok(()) };
        let state = checked_state(id, what, key, value)?;
        let group = &key[keys::VIEW_KEY_BYTES..];
        if visit(group, state).is_break() {
            return Ok(());
        }
        last.clear();
        last.extend_from_slice(group);
    }
}

/// Returns about the size of the batch that writes a checkpoint. A batch that grows by doubling
/// leaves several times its size in the C allocator's arena of each thread that has written one.
fn batch_bytes<'a>(changes: impl Iterator<Item = Change<'a>>) -> usize {
    // An entry has a type, two lengths, the prefix of its key and a checksum.
    const ENTRY_BYTES: usize = 16 + keys::VIEW_KEY_BYTES;
    let sizes = changes.map(|(key, value)| key.len() + value.map_or(0, <[u8]>::len));
    sizes.map(|bytes| ENTRY_BYTES + bytes).sum::<usize>() + 2 * ENTRY_BYTES
}

fn key_range(tag: u8, id: ViewPartitionId, start: &[u8], end: Option<&[u8]>) -> (Vec<u8>, Vec<u8>) {
    let prefix = keys::view_key(tag, id);
    let after = match end {
        Some(end) => [&prefix, end].concat(),
        None => keys::after_prefix(&prefix),
    };
    ([&prefix, start].concat(), after)
}

fn delete_all(id: ViewPartitionId, batch: &mut WriteBatch) {
    for tag in keys::VIEW_FAMILIES {
        let prefix = keys::view_key(tag, id);
        batch.delete_range(&prefix[..], &keys::after_prefix(&prefix)[..]);
    }
}

fn checked_row(
    id: ViewPartitionId,
    found: Result<Option<Vec<u8>>, StoreError>,
) -> Result<Option<Vec<u8>>, StoreError> {
    let Some(row) = found.map_err(|error| error.of_view(id, ROW, &[]))? else {
        return Ok(None);
    };
    let row = view_row::decode(&row).map_err(StoreError::malformed_view(id, ROW, &[]))?;
    Ok(row.map(<[u8]>::to_vec))
}

/// Verifies the row of a group or of a distinct value and returns its state.
fn checked_state<'a>(
    id: ViewPartitionId,
    what: &'static str,
    key: &[u8],
    value: &'a [u8],
) -> Result<&'a [u8], StoreError> {
    let group = &key[keys::VIEW_KEY_BYTES..];
    view_group::decode(key, value).map_err(StoreError::malformed_view(id, what, group))
}

impl fmt::Debug for ViewStates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ViewStates").field("dir", &self.shared.dir).finish_non_exhaustive()
    }
}
