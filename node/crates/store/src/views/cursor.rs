//! Scans many key ranges of a view partition with one iterator.
//!
//! An iterator that already stands at or beyond the start of a range needs no seek. Most ranges of
//! a large, sorted batch of keys are empty, and then cost one comparison.

use std::cmp::Ordering;
use std::fmt;
use std::sync::Arc;

use alluvium_core::merging::merge;

use super::{GROUP, ViewStates, VisitGroup, checked_state, key_range};
use crate::databases::Rows;
use crate::error::StoreError;
use crate::keys::{self, view_group};
use crate::view_partition::ViewPartitionId;
use crate::write_buffer::Overlay;

/// A snapshot of the groups of a view partition, which is read in key order.
pub struct GroupCursor<'a> {
    overlay: Option<Arc<Overlay>>,
    stored: StoredCursor<'a>,
}

/// The part of a cursor that reads the database.
struct StoredCursor<'a> {
    id: ViewPartitionId,
    rows: Rows<'a>,
    is_positioned: bool,
}

impl ViewStates {
    /// Returns a cursor over the groups before `end`, or over all.
    #[must_use]
    pub fn cursor(&self, id: ViewPartitionId, end: Option<&[u8]>) -> GroupCursor<'_> {
        let (first, after) = key_range(view_group::TAG, id, &[], end);
        let open = || self.shared.databases.state_rows_with(&first, &after, self.read_options());
        let (overlay, rows) = self.with_overlay(id, open);
        GroupCursor { overlay, stored: StoredCursor { id, rows, is_positioned: false } }
    }
}

impl GroupCursor<'_> {
    /// Like [`ViewStates::scan`]. The range must not include a group that an earlier one has
    /// passed. The group at which a visit breaks has not been passed.
    ///
    /// # Errors
    /// [`StoreError::CorruptView`] with the first key whose value is corrupt.
    pub fn scan(
        &mut self,
        start: &[u8],
        end: Option<&[u8]>,
        visit: &mut VisitGroup<'_>,
    ) -> Result<(), StoreError> {
        let Some(overlay) = &self.overlay else { return self.stored.scan(start, end, visit) };
        let changes = overlay.changes(start, end, Ordering::Less);
        merge(changes, Ordering::Less, |visit| self.stored.scan(start, end, visit), visit)
    }
}

impl StoredCursor<'_> {
    fn scan(
        &mut self,
        start: &[u8],
        end: Option<&[u8]>,
        visit: &mut VisitGroup<'_>,
    ) -> Result<(), StoreError> {
        let id = self.id;
        let failed = |error: StoreError| error.of_view(id, GROUP, start);
        let is_behind = |(key, _): (&[u8], _)| &key[keys::VIEW_KEY_BYTES..] < start;
        if !self.is_positioned || self.rows.current().is_some_and(is_behind) {
            self.rows.skip_to(&view_group::key(id, start)).map_err(failed)?;
            self.is_positioned = true;
        }
        while let Some((key, value)) = self.rows.current() {
            let group = &key[keys::VIEW_KEY_BYTES..];
            if end.is_some_and(|end| end <= group)
                || visit(group, checked_state(id, GROUP, key, value)?).is_break()
            {
                break;
            }
            self.rows.next().map_err(failed)?;
        }
        Ok(())
    }
}

impl fmt::Debug for GroupCursor<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("GroupCursor").field("id", &self.stored.id).finish_non_exhaustive()
    }
}
