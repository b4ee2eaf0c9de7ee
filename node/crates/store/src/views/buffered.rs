//! Writes and reads view state through the [write buffer](crate::write_buffer).

use std::sync::Arc;

use alluvium_core::arena::{ByteStrings, Entries};
use alluvium_core::merging::Change;

use super::long_keys::LONG_KEY_BYTES;
use super::{ViewCheckpoint, ViewStates, batch_bytes};
use crate::error::StoreError;
use crate::keys::view_row;
use crate::view_partition::ViewPartitionId;
use crate::write_buffer::{Overlay, Run};

/// A drain is due when the buffer has this part of a memtable's size. At twice that, writers wait.
const MEMTABLE_DIVISOR: usize = 8;

/// A write of more than this part of the buffer is sorted well enough to go to the database.
const WRITE_DIVISOR: usize = 8;

/// A checkpoint that only puts and deletes groups.
#[derive(Clone, Copy, Debug)]
pub struct GroupWrites<'a> {
    /// The progress row.
    pub row: &'a [u8],
    /// Keys of deleted groups. Applied before `puts`.
    pub deletes: &'a ByteStrings,
    /// Keys and values of changed groups.
    pub puts: &'a Entries,
    /// The indexes of some puts whose groups do not exist.
    pub added: &'a [usize],
}

impl<'a> GroupWrites<'a> {
    /// Returns the deletes, and then the puts.
    pub(super) fn changes(self) -> impl Iterator<Item = Change<'a>> + Clone {
        let puts = self.puts.iter().map(|(group, state)| (group, Some(state)));
        self.deletes.iter().map(|group| (group, None)).chain(puts)
    }
}

impl ViewStates {
    /// Like [`ViewStates::write`], but the write is likely to stay in memory for a while.
    ///
    /// Returns true if the caller should have another thread [drain](ViewStates::drain) the buffer.
    /// A later write does that otherwise.
    ///
    /// # Errors
    /// If the database cannot be written.
    pub fn write_buffered(
        &self,
        id: ViewPartitionId,
        writes: GroupWrites<'_>,
    ) -> Result<bool, StoreError> {
        let due_bytes = self.shared.options.state_memtable_bytes / MEMTABLE_DIVISOR;
        if due_bytes / WRITE_DIVISOR < batch_bytes(writes.changes())
            || writes.changes().any(|(group, _)| LONG_KEY_BYTES <= group.len())
        {
            self.drain()?;
            let row = view_row::encode(writes.row);
            let changes = writes.changes().collect();
            return self
                .write_changes(id, changes, ViewCheckpoint::default(), &row)
                .map(|()| false);
        }
        let buffer = &self.shared.views.buffer;
        let bytes = buffer.add(id, Run::of(writes.deletes, writes.puts, writes.added), writes.row);
        if 2 * due_bytes <= bytes {
            return self.drain().map(|()| false);
        }
        let is_due = due_bytes <= bytes || self.is_flush_due();
        Ok(is_due && buffer.claim_drain())
    }

    /// Moves the buffered writes of all views into the database, and begins a flush if one is due.
    ///
    /// # Errors
    /// If the database cannot be written. The writes then stay in the buffer.
    pub fn drain(&self) -> Result<(), StoreError> {
        self.shared.drain_views()?;
        self.flush_if_due()
    }

    /// Returns the buffered writes that reads of a view partition must lay over the database.
    pub(super) fn overlay(&self, id: ViewPartitionId) -> Option<Arc<Overlay>> {
        match &self.snapshot {
            Some(snapshot) if snapshot.id == id => snapshot.overlay.clone(),
            Some(_) | None => self.shared.views.buffer.overlay(id),
        }
    }

    /// Like [`ViewStates::overlay`], together with an iterator or a snapshot of the same moment.
    pub(super) fn with_overlay<T>(
        &self,
        id: ViewPartitionId,
        open: impl Fn() -> T,
    ) -> (Option<Arc<Overlay>>, T) {
        loop {
            let (overlay, opened) = (self.overlay(id), open());
            // The database can have later writes than an overlay only once that is replaced.
            if overlay.as_ref().map(Arc::as_ptr) == self.overlay(id).as_ref().map(Arc::as_ptr) {
                return (overlay, opened);
            }
        }
    }

    /// Returns the value of each group. `stored` reads those that the buffer lacks.
    pub(super) fn get_over(
        &self,
        id: ViewPartitionId,
        groups: &[&[u8]],
        stored: impl FnOnce(&[&[u8]]) -> Result<Vec<Option<Vec<u8>>>, StoreError>,
    ) -> Result<Vec<Option<Vec<u8>>>, StoreError> {
        let Some(overlay) = self.overlay(id) else { return stored(groups) };
        let known = Vec::from_iter(groups.iter().map(|group| overlay.get(group)));
        let others = groups.iter().zip(&known).filter(|(_, known)| known.is_none());
        let others = Vec::from_iter(others.map(|(group, _)| *group));
        let mut found = if others.is_empty() { Vec::new() } else { stored(&others)? }.into_iter();
        let value = |known: Option<Option<&[u8]>>| match known {
            Some(value) => value.map(<[u8]>::to_vec),
            None => found.next().flatten(),
        };
        Ok(known.into_iter().map(value).collect())
    }
}
