//! The state of one view over one partition.
//!
//! Invariants: the state reflects exactly the events before `status().next`, and changes only under
//! the write lock, one slice at a time. A checkpoint is written only while the state that produced
//! it is still the one in memory. After that, the database is either the base of a newer state or
//! deleted.

mod inherit;
mod stored;
#[cfg(test)]
mod tests;
mod together;

use std::error::Error;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use alluvium_core::ids::{Offset, PartitionNumber};
use alluvium_core::schema::OffsetSet;
use alluvium_store::{EventBatch, QuarantinedEvent, StoreError};
use alluvium_views::aggregate::StateError;
use alluvium_views::fold::{
    Changes, Checkpoint, Definition, FoldError, KeyRange, Keys, Limits, Merge, Progress,
    Quarantined, StoredGroups, StoredProgress, ViewState, group_hash,
};
use parking_lot::{Mutex, RwLock, RwLockWriteGuard};
use tokio::sync::watch;

use super::memory::{Headroom, Share};

pub use self::stored::StoredPart;
pub use self::together::{PartRead, reach_together, read_together};

/// The position and condition of a view partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartStatus {
    /// Every event before this offset is folded.
    pub next: Offset,
    /// The lifecycle state.
    pub condition: Condition,
}

/// The lifecycle state of a view partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Condition {
    /// It is backfilling existing events.
    Building,
    /// It has caught up once and folds events as they arrive.
    Serving,
    /// It stopped before an event and waits to be resumed.
    Parked {
        /// The cause.
        reason: String,
    },
    /// It is importing state from another node. Reads go to other nodes.
    TakingOver,
    /// The view was dropped, or the node is stopping.
    Stopped,
}

/// A view partition, shared between its actor and readers.
#[derive(Debug)]
pub struct ViewPart {
    name: String,
    definition: Arc<Definition>,
    state: RwLock<ViewState>,
    /// Held while the database is written or scanned as a whole.
    writing: Mutex<()>,
    /// The number of discarded states, which identifies the one in memory.
    discarded: AtomicU64,
    /// The damage that a read found, until the actor takes it.
    damage: Mutex<Option<String>>,
    deleted: OffsetSet,
    stored: StoredPart,
    memory: Share,
    status: watch::Sender<PartStatus>,
}

/// The changes since the last checkpoint, ready to be written.
#[derive(Debug)]
pub struct PendingCheckpoint {
    checkpoint: Checkpoint,
    /// Identifies the state that produced it.
    of: u64,
}

/// The state of a view partition, for comparing it with the log.
#[derive(Debug)]
pub struct Audited {
    /// Its position and counters.
    pub progress: Progress,
    /// The digest of the stored groups, as recorded by the last checkpoint.
    pub digest: u128,
    /// The digest of the stored groups, as read now.
    pub digest_read: u128,
    /// A description of any unreadable state.
    pub damage: Option<String>,
}

/// The reason a view could not be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ViewReadError {
    /// The view partition is parked.
    #[error("view \"{view}\" is parked in partition {partition} at offset {next}: {reason}")]
    Parked {
        /// The view's name.
        view: String,
        /// The partition.
        partition: PartitionNumber,
        /// The offset of the first unfolded event.
        next: Offset,
        /// The cause.
        reason: String,
    },
    /// The view was dropped, or the node is stopping.
    #[error("view \"{view}\" is not maintained any more; try again")]
    Stopped {
        /// The view's name.
        view: String,
    },
    /// The view's state is damaged.
    #[error("view \"{view}\", partition {partition}: {reason}")]
    Damaged {
        /// The view's name.
        view: String,
        /// The partition.
        partition: PartitionNumber,
        /// A description of the damage.
        reason: String,
    },
    /// The state is sound, but the groups cannot be computed from it.
    #[error("view \"{view}\", partition {partition}: {reason}")]
    Failed {
        /// The view's name.
        view: String,
        /// The partition.
        partition: PartitionNumber,
        /// The cause.
        reason: String,
    },
    /// The view cannot be brought to the offset of the views that are read with it.
    #[error("view \"{view}\" is behind the other views of the statement: {reason}; try again")]
    Behind {
        /// The view's name.
        view: String,
        /// The cause.
        reason: String,
    },
}

/// Renders a quarantined event for users: the columns that the view reads, as JSON.
fn quarantined(found: &Quarantined) -> QuarantinedEvent {
    let event = alluvium_formats::rows::to_json(&found.event);
    QuarantinedEvent { offset: found.offset, reason: found.reason.clone(), event }
}

impl ViewPart {
    /// Opens the state at its last checkpoint, or at `start` if it has none.
    ///
    /// # Errors
    /// Returns a description if the stored state is unusable.
    pub fn open(
        name: &str,
        definition: &Arc<Definition>,
        stored: StoredPart,
        start: Offset,
        memory: Share,
    ) -> Result<ViewPart, String> {
        let state = open_state(name, definition, &stored, start, &memory)?;
        let next = state.progress().next;
        let (status, _) = watch::channel(PartStatus { next, condition: Condition::Building });
        Ok(ViewPart {
            name: name.into(),
            definition: Arc::clone(definition),
            state: RwLock::new(state),
            writing: Mutex::new(()),
            discarded: AtomicU64::new(0),
            damage: Mutex::new(None),
            deleted: OffsetSet::default(),
            stored,
            memory,
            status,
        })
    }

    /// Leaves out the events that were deleted from the partition.
    #[must_use]
    pub fn omitting(mut self, deleted: OffsetSet) -> ViewPart {
        self.state.get_mut().omit(deleted.clone());
        ViewPart { deleted, ..self }
    }

    /// Discards the in-memory state and reloads the last checkpoint. Blocks while a checkpoint is
    /// being written.
    ///
    /// # Errors
    /// Returns a description if the stored state is unusable.
    pub fn reopen(&self, start: Offset) -> Result<(), String> {
        self.close();
        let mut state =
            open_state(&self.name, &self.definition, &self.stored, start, &self.memory)?;
        state.omit(self.deleted.clone());
        let next = state.progress().next;
        *self.state.write() = state;
        // Any damage was found in the state that is now replaced.
        self.damage.lock().take();
        self.status.send_modify(|status| status.next = next);
        Ok(())
    }

    /// Prevents any checkpoint taken so far from being written. Blocks while one is being written.
    pub fn close(&self) {
        let _writing = self.writing.lock();
        self.discarded.fetch_add(1, Ordering::Relaxed);
    }

    /// Prepares to replace the state with another node's. No reader uses the old state after this
    /// returns. Finish with [`ViewPart::reopen`].
    pub fn begin_import(&self) {
        self.set_condition(Condition::TakingOver);
        drop(self.state.write());
        self.close();
    }

    /// Ends all use of the stored state, which may then be deleted. Blocks while it is being read.
    pub fn stop(&self) {
        self.set_condition(Condition::Stopped);
        drop(self.state.write());
        self.close();
    }

    /// True if the state is readable, which it is except during an import.
    pub fn is_whole(&self) -> bool {
        self.status.borrow().condition != Condition::TakingOver
    }

    fn check_whole(&self) -> Result<(), ViewReadError> {
        if matches!(self.status.borrow().condition, Condition::TakingOver | Condition::Stopped) {
            return Err(ViewReadError::Stopped { view: self.name.clone() });
        }
        Ok(())
    }

    /// True if `of` identifies the state in memory.
    fn has(&self, of: u64) -> bool {
        self.discarded.load(Ordering::Relaxed) == of
    }

    /// Returns the partition number.
    pub fn partition(&self) -> PartitionNumber {
        self.stored.place.partition
    }

    /// Returns the view's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the definition of the maintained state.
    pub fn definition(&self) -> &Arc<Definition> {
        &self.definition
    }

    /// Returns the position and condition.
    pub fn status(&self) -> PartStatus {
        self.status.borrow().clone()
    }

    /// Subscribes to status changes.
    pub fn watch(&self) -> watch::Receiver<PartStatus> {
        self.status.subscribe()
    }

    /// Returns the fold's position and counters.
    pub fn progress(&self) -> Progress {
        self.state.read().progress()
    }

    /// Returns the handle to the stored state.
    pub fn stored(&self) -> &StoredPart {
        &self.stored
    }

    /// Folds events and reports the remaining memory. Readers see the events when this returns.
    ///
    /// # Errors
    /// Fails if the view must be parked. Events before the failing one are folded.
    pub fn fold(&self, events: &EventBatch) -> Result<Headroom, FoldError> {
        let mut state = self.state.write();
        state.limit(limits(&self.memory));
        let result = self.fold_runs(&mut state, events);
        let progress = state.progress();
        // A view that is behind locks again at once, which could starve the waiting readers.
        RwLockWriteGuard::unlock_fair(state);
        self.status.send_modify(|status| status.next = progress.next);
        result.map(|_| self.memory.room(progress.resident_bytes))
    }

    /// Folds events and passes over their gaps. Returns true if a checkpoint is due.
    fn fold_runs(&self, state: &mut ViewState, events: &EventBatch) -> Result<bool, FoldError> {
        let mut checkpoint_due = false;
        for (first, rows) in events.runs() {
            if events.first < first {
                state.skip_to(first);
            }
            checkpoint_due = state.fold(first, &rows, &self.stored)?.checkpoint_due;
        }
        Ok(checkpoint_due)
    }

    /// Evicts groups to fit the memory share, which shrinks when other partitions start. Folding
    /// does the same while events arrive.
    pub fn shrink_to_share(&self) {
        let taken = self.progress().resident_bytes;
        if self.memory.room(taken) != Headroom::Enough {
            self.state.write().shrink(limits(&self.memory));
        }
    }

    /// Collects the changes since the last checkpoint.
    ///
    /// # Errors
    /// Fails if stored groups cannot be read.
    pub fn checkpoint(&self) -> Result<PendingCheckpoint, FoldError> {
        let checkpoint = self.state.write().checkpoint(&self.stored)?;
        Ok(PendingCheckpoint { checkpoint, of: self.discarded.load(Ordering::Relaxed) })
    }

    /// Writes a checkpoint to the database, unless its state was discarded. Blocks.
    ///
    /// # Errors
    /// Fails if the database rejects the write.
    pub fn write(&self, taken: &PendingCheckpoint) -> Result<(), StoreError> {
        let _writing = self.writing.lock();
        if !self.has(taken.of) {
            return Ok(());
        }
        let checkpoint = &taken.checkpoint;
        let quarantined: Vec<QuarantinedEvent> =
            checkpoint.quarantined.iter().map(quarantined).collect();
        self.stored.write(checkpoint, &quarantined)
    }

    /// Records that a checkpoint is stored, so groups unchanged since then can be evicted. Returns
    /// false if the checkpoint belongs to a discarded state.
    pub fn checkpointed(&self, taken: &PendingCheckpoint) -> bool {
        let is_known = self.has(taken.of);
        if is_known {
            self.state.write().stored();
        }
        is_known
    }

    /// Sets the lifecycle state.
    pub fn set_condition(&self, condition: Condition) {
        self.status.send_if_modified(|status| {
            let changed = status.condition != condition;
            status.condition = condition;
            changed
        });
    }

    /// Returns up to `max` of the newest quarantined events that may not be stored yet.
    pub fn quarantined_unstored(&self, max: usize) -> Vec<QuarantinedEvent> {
        // Render the JSON after releasing the lock, so that readers and the fold do not wait.
        let newest: Vec<Quarantined> =
            self.state.read().quarantined_unstored().rev().take(max).cloned().collect();
        newest.iter().map(quarantined).collect()
    }

    /// Returns, in order, the offsets of the events quarantined as of `progress`.
    ///
    /// # Errors
    /// Fails if the database cannot be read or no longer retains all of them.
    pub fn quarantined(&self, progress: &Progress) -> Result<Vec<Offset>, String> {
        // Read memory first: an event that leaves it meanwhile is then found in the database.
        let unstored: Vec<Offset> =
            self.state.read().quarantined_unstored().map(|event| event.offset).collect();
        let StoredPart { states, place } = &self.stored;
        let rows = states.quarantine(place.view, usize::MAX).map_err(|error| error.to_string())?;
        let here = rows.into_iter().filter(|row| row.place == *place);
        let all = here.map(|row| row.event.offset).chain(unstored);
        let mut offsets: Vec<Offset> = all.filter(|offset| *offset < progress.next).collect();
        offsets.sort_unstable();
        offsets.dedup();
        let count = progress.counts.quarantined;
        if (offsets.len() as u64) < count {
            return Err(format!(
                "view \"{}\" quarantined {count} events of partition {} and keeps the newest {}, \
                 so its groups cannot be compared with the events",
                self.name,
                self.partition(),
                offsets.len()
            ));
        }
        Ok(offsets)
    }

    /// True if every event before `end` is folded and readable.
    pub fn has_reached(&self, end: Offset) -> bool {
        let status = self.status.borrow();
        end <= status.next && status.condition != Condition::TakingOver
    }

    /// Waits until every event before `end` is folded.
    ///
    /// # Errors
    /// Fails if the view partition is parked, stopped or importing state.
    pub async fn reach(&self, end: Offset) -> Result<(), ViewReadError> {
        let mut status = self.status.subscribe();
        let reached = status.wait_for(|status| {
            end <= status.next
                || !matches!(status.condition, Condition::Building | Condition::Serving)
        });
        let Ok(status) = reached.await else {
            return Err(ViewReadError::Stopped { view: self.name.clone() });
        };
        if end <= status.next && status.condition != Condition::TakingOver {
            return Ok(());
        }
        let view = self.name.clone();
        match &status.condition {
            Condition::Parked { reason } => Err(ViewReadError::Parked {
                view,
                partition: self.partition(),
                next: status.next,
                reason: reason.clone(),
            }),
            Condition::Building
            | Condition::Serving
            | Condition::TakingOver
            | Condition::Stopped => Err(ViewReadError::Stopped { view }),
        }
    }

    /// Adds the selected groups to `into` and returns the progress that they reflect.
    ///
    /// # Errors
    /// Fails if stored groups cannot be read.
    pub fn read(&self, keys: &Keys, into: &mut Merge) -> Result<Progress, ViewReadError> {
        let state = self.state.read();
        self.check_whole()?;
        state.read(keys, &self.stored, into).map_err(|error| self.read_error(&error))?;
        Ok(state.progress())
    }

    /// Adds the groups changed by events at or after `since` to `into`.
    ///
    /// # Errors
    /// Fails if stored groups cannot be read.
    pub fn changed(
        &self,
        since: Offset,
        max: usize,
        into: &mut Merge,
    ) -> Result<Changes, ViewReadError> {
        let state = self.state.read();
        self.check_whole()?;
        state.changed(since, max, &self.stored, into).map_err(|error| self.read_error(&error))
    }

    /// Returns the current state for comparison with the log, and adds its groups to `into`.
    ///
    /// # Errors
    /// Fails if the view has stopped or is importing its state.
    pub fn audit(&self, into: &mut Merge) -> Result<Audited, ViewReadError> {
        let (progress, read) = {
            let state = self.state.read();
            self.check_whole()?;
            (state.progress(), state.read(&Keys::All, &self.stored, into))
        };
        let mut damage = read.err().map(|error| reason_of(&error));
        let (digest, digest_read) = match self.digests() {
            Ok(digests) => digests,
            Err(reason) => {
                damage.get_or_insert(reason);
                (0, 0)
            }
        };
        // The digests are read without the lock for which `stop` waits.
        self.check_whole()?;
        Ok(Audited { progress, digest, digest_read, damage })
    }

    /// Returns the digest recorded by the last checkpoint and the digest of the stored groups.
    fn digests(&self) -> Result<(u128, u128), String> {
        let _writing = self.writing.lock();
        let StoredPart { states, place } = &self.stored;
        let Some(row) = states.row(*place).map_err(|error| error.to_string())? else {
            return Ok((0, 0));
        };
        let stored = StoredProgress::of(&row).map_err(|error| error.to_string())?;
        let mut sum = 0_u128;
        self.stored
            .scan(&KeyRange::all(), &mut |key, value| {
                sum = sum.wrapping_add(group_hash(key, value));
                ControlFlow::Continue(())
            })
            .map_err(|error| error.to_string())?;
        Ok((stored.digest, sum))
    }

    /// Returns the damage that a read has found since the last call, so that it can be repaired.
    pub fn take_damage(&self) -> Option<String> {
        self.damage.lock().take()
    }

    /// Converts the failure of a read, and records it if it is damage.
    fn read_error(&self, error: &FoldError) -> ViewReadError {
        let (view, partition, reason) = (self.name.clone(), self.partition(), reason_of(error));
        match error {
            FoldError::Stored(_)
            | FoldError::Damaged { .. }
            | FoldError::State(StateError::Malformed { .. }) => {
                *self.damage.lock() = Some(reason.clone());
                ViewReadError::Damaged { view, partition, reason }
            }
            FoldError::Poisoned { offset, .. } => {
                ViewReadError::Parked { view, partition, next: *offset, reason }
            }
            FoldError::OutOfOrder { .. }
            | FoldError::State(_)
            | FoldError::Overflow(_)
            | FoldError::Definition(_)
            | FoldError::Broken => ViewReadError::Failed { view, partition, reason },
        }
    }
}

/// Formats a fold error together with its source.
pub fn reason_of(error: &FoldError) -> String {
    match error.source() {
        Some(source) => format!("{error}: {source}"),
        None => error.to_string(),
    }
}

fn limits(memory: &Share) -> Limits {
    Limits { resident_bytes_max: memory.bytes() }
}

fn open_state(
    view: &str,
    definition: &Arc<Definition>,
    stored: &StoredPart,
    start: Offset,
    memory: &Share,
) -> Result<ViewState, String> {
    let row = stored.states.row(stored.place).map_err(|error| error.to_string())?;
    tracing::debug!(target: "alluvium::view_state", view, stored = row.is_some(), "opening a fold");
    ViewState::open(Arc::clone(definition), start, row.as_deref(), limits(memory))
        .map_err(|error| error.to_string())
}
