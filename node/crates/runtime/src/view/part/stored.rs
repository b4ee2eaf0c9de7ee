//! The stored state of a view partition.

use std::ops::ControlFlow;

use alluvium_core::ids::{Offset, ViewId};
use alluvium_store::{
    QuarantinedEvent, StoreError, ViewCheckpoint, ViewChunk, ViewImport, ViewPartitionId,
    ViewStates,
};
use alluvium_views::fold::{
    Checkpoint, KeyRange, StoredError, StoredGroups, StoredProgress, Visit,
};

/// A handle to one view partition's rows in the database.
#[derive(Clone, Debug)]
pub struct StoredPart {
    pub(super) states: ViewStates,
    pub(super) place: ViewPartitionId,
}

impl StoredPart {
    /// Creates a handle for one view partition.
    pub fn new(states: ViewStates, place: ViewPartitionId) -> StoredPart {
        StoredPart { states, place }
    }

    /// Returns the offset at which folding would resume after a crash now. Retention must keep the
    /// events from there on. Returns `None` if it would start from scratch.
    ///
    /// # Errors
    /// Fails if the database cannot be read.
    pub fn durable_next(&self) -> Result<Option<Offset>, StoreError> {
        let row = self.states.durable_row(self.place)?;
        // An unreadable row retains everything. Opening the state reports the error.
        Ok(row.map(|row| StoredProgress::of(&row).map_or(Offset::ZERO, |stored| stored.next)))
    }

    /// Returns true if the checkpoint includes the events before `end`, and makes sure that it
    /// would do so after a crash. Blocks.
    ///
    /// # Errors
    /// Fails if the database cannot be read or flushed.
    pub fn flush_to(&self, end: Offset) -> Result<bool, StoreError> {
        if Some(end) <= self.durable_next()? {
            return Ok(true);
        }
        let row = self.states.row(self.place)?;
        let has_events =
            row.is_some_and(|row| StoredProgress::of(&row).is_ok_and(|it| end <= it.next));
        if has_events {
            self.states.flush()?;
        }
        Ok(has_events)
    }

    /// Begins to make the checkpoint durable, unless the store was flushed recently. May block.
    pub(crate) fn flush_if_due(&self) {
        if let Err(error) = self.states.flush_if_due() {
            tracing::warn!(%error, "failed to flush view state");
        }
    }

    /// Returns the view's generation.
    pub fn view(&self) -> ViewId {
        self.place.view
    }

    /// True if there is no checkpoint.
    ///
    /// # Errors
    /// Fails if the database cannot be read.
    pub fn is_empty(&self) -> Result<bool, StoreError> {
        Ok(self.states.row(self.place)?.is_none())
    }

    /// Visits the whole state as of the last checkpoint; see [`ViewStates::export`].
    ///
    /// # Errors
    /// Fails if any of it is damaged.
    pub fn export(
        &self,
        visit: &mut dyn FnMut(ViewChunk) -> ControlFlow<()>,
    ) -> Result<bool, StoreError> {
        self.states.export(self.place, visit)
    }

    /// Starts importing another node's state; see [`ViewStates::import`].
    ///
    /// # Errors
    /// Fails if the database cannot be written.
    pub fn import(&self) -> Result<ViewImport, StoreError> {
        self.states.import(self.place)
    }

    /// Stores a checkpoint atomically, with its quarantined events as rendered for users.
    ///
    /// # Errors
    /// Fails if the database cannot be written.
    pub fn write(
        &self,
        checkpoint: &Checkpoint,
        quarantined: &[QuarantinedEvent],
    ) -> Result<(), StoreError> {
        with_changes(checkpoint, quarantined, |changes| self.states.write(self.place, changes))
    }

    /// True if the state was lost; see [`ViewStates::is_lost`].
    ///
    /// # Errors
    /// Fails if the database cannot be read.
    pub fn is_lost(&self) -> Result<bool, StoreError> {
        self.states.is_lost(self.place)
    }

    /// Deletes the state and records the loss; see [`ViewStates::mark_lost`].
    ///
    /// # Errors
    /// Fails if the database cannot be written.
    pub fn mark_lost(&self) -> Result<(), StoreError> {
        self.states.mark_lost(self.place)
    }

    /// Replaces the state with the last checkpoint of another generation in the same partition.
    /// Returns false if that has none, or once `is_stopped`.
    ///
    /// # Errors
    /// Fails if the other state is damaged or the database cannot be written.
    pub fn copy_from(
        &self,
        view: ViewId,
        is_stopped: &dyn Fn() -> bool,
    ) -> Result<bool, StoreError> {
        self.states.copy(ViewPartitionId { view, ..self.place }, self.place, is_stopped)
    }
}

impl StoredGroups for StoredPart {
    fn get(&self, keys: &[&[u8]]) -> Result<Vec<Option<Vec<u8>>>, StoredError> {
        self.states.get(self.place, keys).map_err(stored_error)
    }

    fn scan(&self, range: &KeyRange, visit: &mut Visit<'_>) -> Result<(), StoredError> {
        let end = range.end.as_deref();
        self.states.scan(self.place, &range.start, end, visit).map_err(stored_error)
    }

    fn scan_values(&self, range: &KeyRange, visit: &mut Visit<'_>) -> Result<(), StoredError> {
        let end = range.end.as_deref();
        self.states.scan_values(self.place, &range.start, end, visit).map_err(stored_error)
    }
}

/// Passes a checkpoint to `write` in the form that the store takes.
pub(super) fn with_changes(
    checkpoint: &Checkpoint,
    quarantined: &[QuarantinedEvent],
    write: impl FnOnce(ViewCheckpoint<'_>) -> Result<(), StoreError>,
) -> Result<(), StoreError> {
    let bounds = |ranges: &[KeyRange]| -> Vec<_> {
        ranges.iter().map(|range| (range.start.clone(), range.end.clone())).collect()
    };
    let changes = ViewCheckpoint {
        row: &checkpoint.row,
        delete_ranges: &bounds(&checkpoint.delete_ranges),
        deletes: &checkpoint.deletes,
        puts: &checkpoint.puts,
        delete_value_ranges: &bounds(&checkpoint.delete_value_ranges),
        values: &checkpoint.values,
        quarantined,
    };
    write(changes)
}

fn stored_error(error: StoreError) -> StoredError {
    StoredError(error.to_string())
}
