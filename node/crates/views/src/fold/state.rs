//! The state of one view in one partition, and the fold that applies events to it.
//!
//! Events arrive in offset order, in arbitrary batches. A batch is evaluated as a whole. If that
//! fails, it is bisected until the failing events are isolated, and those are quarantined. The same
//! happens if an aggregate state exceeds its size limit, after the affected groups have been rolled
//! back.
//!
//! Invariants:
//!
//! - The state stored by a checkpoint depends only on the events before it.
//! - Every event since the view's start is counted once in [`Counts`].
//! - Quarantined events do not move the watermark. Nor do filtered ones, if the view has retention.
//! - A dirty group is never evicted.

use std::sync::Arc;

use alluvium_core::ids::Offset;
use alluvium_core::schema::OffsetSet;
use alluvium_core::view::OnError;
use arrow::array::{BooleanArray, RecordBatch, UInt32Array};
use arrow::compute::take_record_batch;

use super::definition::Definition;
use super::error::{CorruptState, DefinitionError, FoldError};
use super::evaluate::EvaluatedBatch;
use super::layout::Layout;
use super::resident::{Resident, SlotStatus};
use super::row::{Counts, MetadataRow};
use super::session::Sessions;
use super::stored::{Quarantined, StoredGroups};

/// The maximum number of quarantined events to buffer until the next checkpoint. Further ones are
/// only counted, so that a view that fails on every event cannot exhaust memory.
pub const QUARANTINED_MAX: usize = 10_000;

/// The resource limits of one view in one partition.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The memory limit for resident groups. Dirty groups can exceed it between checkpoints, so the
    /// caller should act on [`Folded::checkpoint_due`].
    pub resident_bytes_max: usize,
}

/// The outcome of a call to [`ViewState::fold`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Folded {
    /// The events of this call, by outcome.
    pub counts: Counts,
    /// True if memory is above the limit and cannot shrink before a checkpoint.
    pub checkpoint_due: bool,
}

/// The progress of a view in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    /// The offset of the view's first event.
    pub start: Offset,
    /// The offset of the next event to fold.
    pub next: Offset,
    /// The watermark of the events before `next`, in microseconds. No earlier event is expected.
    pub watermark: Option<i64>,
    /// The latest event time that moved the watermark, in microseconds.
    pub newest: Option<i64>,
    /// The events by outcome. The total is `next - start`.
    pub counts: Counts,
    /// The number of groups in memory or storage. Expired groups count until the next checkpoint.
    pub groups: u64,
    /// The number of groups in memory.
    pub resident_groups: usize,
    /// The approximate memory usage of the resident groups.
    pub resident_bytes: usize,
    /// The number of groups that the next checkpoint will store.
    pub dirty_groups: usize,
    /// The digest of all groups as of the last checkpoint.
    pub digest: u128,
}

/// The state of one view in one partition.
#[derive(Debug)]
pub struct ViewState {
    pub(super) layout: Arc<Layout>,
    pub(super) limits: Limits,
    /// The current metadata, except that the digest is that of the last checkpoint.
    pub(super) row: MetadataRow,
    pub(super) resident: Resident,
    /// The number of groups that are stored but not in memory.
    pub(super) non_resident: u64,
    /// No non-resident group was changed at or after this offset.
    pub(super) non_resident_changed: u64,
    pub(super) dirty: Vec<u32>,
    /// True if a checkpoint was emitted and is not yet known to be stored.
    pub(super) in_flight: bool,
    pub(super) quarantined: Vec<Quarantined>,
    /// The quarantined events of the in-flight checkpoint.
    pub(super) leaving: Vec<Quarantined>,
    /// The distinct values of the in-flight checkpoint, sorted.
    pub(super) leaving_values: Vec<Vec<u8>>,
    pub(super) sessions: Sessions,
    /// The events that were deleted from the partition. They count as filtered.
    pub(super) deleted: OffsetSet,
    /// The number of `fold` calls, used as the LRU clock.
    pub(super) clock: u32,
    /// True if an error left the state inconsistent.
    pub(super) broken: bool,
    #[cfg(test)]
    pub(super) fault: Option<super::tests::Fault>,
}

impl ViewState {
    /// Opens the state from a checkpoint's row or, without one, creates an empty state that starts
    /// at `start`.
    ///
    /// # Errors
    /// Fails if `row` is not from a checkpoint of this definition.
    pub fn open(
        definition: Arc<Definition>,
        start: Offset,
        row: Option<&[u8]>,
        limits: Limits,
    ) -> Result<ViewState, CorruptState> {
        let fingerprint = definition.fingerprint;
        let layout = Layout::new(definition)?;
        let row = match row {
            Some(row) => MetadataRow::decode(row, fingerprint)?,
            None => MetadataRow::new(fingerprint, start),
        };
        Ok(ViewState::at(Arc::new(layout), row, limits)?)
    }

    /// Creates the state at `row`, with no group in memory.
    pub(super) fn at(
        layout: Arc<Layout>,
        row: MetadataRow,
        limits: Limits,
    ) -> Result<ViewState, DefinitionError> {
        let resident = Resident::new(&layout, layout.states()?);
        let first = row.next.0;
        Ok(ViewState {
            layout,
            limits,
            non_resident: row.groups,
            non_resident_changed: row.next.0,
            row,
            resident,
            dirty: Vec::new(),
            in_flight: false,
            quarantined: Vec::new(),
            leaving: Vec::new(),
            leaving_values: Vec::new(),
            sessions: Sessions::new(first),
            deleted: OffsetSet::default(),
            clock: 0,
            broken: false,
            #[cfg(test)]
            fault: None,
        })
    }

    /// Returns the current progress.
    #[must_use]
    pub fn progress(&self) -> Progress {
        let lateness = self.layout.definition.options.lateness.as_micros();
        let lateness = i64::try_from(lateness).unwrap_or(i64::MAX);
        Progress {
            start: self.row.start,
            next: self.row.next,
            watermark: self.row.newest.map(|newest| newest.saturating_sub(lateness)),
            newest: self.row.newest,
            counts: self.row.counts,
            groups: self.row.groups,
            resident_groups: self.resident.table.live(),
            resident_bytes: self.bytes(),
            dirty_groups: self.dirty.len(),
            digest: self.row.digest,
        }
    }

    /// Returns the quarantined events that are not yet known to be stored, in order. Only the first
    /// [`QUARANTINED_MAX`] between two checkpoints are retained.
    pub fn quarantined_unstored(&self) -> impl DoubleEndedIterator<Item = &Quarantined> {
        self.leaving.iter().chain(&self.quarantined)
    }

    /// Sets the limits, effective from the next fold.
    pub fn limit(&mut self, limits: Limits) {
        self.limits = limits;
    }

    /// Sets the limits and evicts groups immediately.
    pub fn shrink(&mut self, limits: Limits) {
        self.limits = limits;
        self.evict();
    }

    /// Returns the definition.
    #[must_use]
    pub fn definition(&self) -> &Arc<Definition> {
        &self.layout.definition
    }

    /// Folds events that have the schema [`Definition::input`]. `first` must be the next offset.
    ///
    /// # Errors
    /// Returns [`FoldError::Poisoned`] if an event fails and the view is configured to stop; the
    /// earlier events are folded. See [`FoldError`] for other errors.
    pub fn fold(
        &mut self,
        first: Offset,
        rows: &RecordBatch,
        stored: &dyn StoredGroups,
    ) -> Result<Folded, FoldError> {
        self.check()?;
        if first != self.row.next {
            return Err(FoldError::OutOfOrder { expected: self.row.next, found: first });
        }
        self.clock = self.clock.saturating_add(1);
        self.evict();
        let before = self.row.counts;
        let result = self.fold_undeleted(rows, stored);
        self.guard(result)?;
        Ok(Folded {
            counts: self.row.counts.since(before),
            checkpoint_due: self.limits.resident_bytes_max < self.bytes(),
        })
    }

    /// Sets the events that were deleted from the partition. All states of one generation of a view
    /// must have the same.
    pub fn omit(&mut self, deleted: OffsetSet) {
        self.deleted = deleted;
    }

    /// Passes over the events before `offset`, as if they were deleted.
    pub fn skip_to(&mut self, offset: Offset) {
        self.row.counts.filtered += offset.0.saturating_sub(self.row.next.0);
        self.row.next = self.row.next.max(offset);
    }

    /// Returns the key of each of some rows of [`Definition::group_schema`].
    pub(crate) fn keys_of(&self, groups: &RecordBatch) -> Result<Vec<Vec<u8>>, FoldError> {
        let columns = self.layout.order.iter().map(|group| Arc::clone(groups.column(*group)));
        let (bytes, ends) =
            self.layout.codec.encode_rows(&Vec::from_iter(columns), groups.num_rows())?;
        let starts = std::iter::once(&0).chain(&ends);
        Ok(starts.zip(&ends).map(|(start, end)| bytes[*start..*end].to_vec()).collect())
    }

    fn fold_undeleted(
        &mut self,
        rows: &RecordBatch,
        stored: &dyn StoredGroups,
    ) -> Result<(), FoldError> {
        let first = self.row.next;
        let end = first.advance(rows.num_rows() as u64);
        for kept in self.deleted.others(first..end).into_iter().chain(std::iter::once(end..end)) {
            self.row.counts.filtered += kept.start.since(self.row.next);
            self.row.next = kept.start;
            let [skipped, count] = [kept.start.since(first), kept.end.since(kept.start)];
            self.fold_rows(&rows.slice(skipped as usize, count as usize), stored, false)?;
        }
        Ok(())
    }

    pub(super) fn bytes(&self) -> usize {
        self.resident.bytes() + self.sessions.bytes()
    }

    pub(super) fn check(&self) -> Result<(), FoldError> {
        if self.broken { Err(FoldError::Broken) } else { Ok(()) }
    }

    /// Marks the state as broken if `result` is an error that leaves it inconsistent.
    pub(super) fn guard<T>(&mut self, result: Result<T, FoldError>) -> Result<T, FoldError> {
        let harmless = matches!(
            &result,
            Ok(_) | Err(FoldError::Poisoned { .. } | FoldError::OutOfOrder { .. })
        );
        self.broken |= !harmless;
        result
    }

    /// Folds rows that start at the next offset. `careful` is true if a batch that contains these
    /// rows exceeded a size limit.
    fn fold_rows(
        &mut self,
        rows: &RecordBatch,
        stored: &dyn StoredGroups,
        careful: bool,
    ) -> Result<(), FoldError> {
        if rows.num_rows() == 0 {
            return Ok(());
        }
        let (reason, careful) = match EvaluatedBatch::evaluate(&self.layout, rows) {
            Ok(batch) => match self.apply(rows, batch, stored, careful)? {
                None => return Ok(()),
                Some(error) => (error.to_string(), true),
            },
            Err(error) => (error.reason, careful),
        };
        if rows.num_rows() == 1 {
            return self.quarantine(rows, reason);
        }
        let half = rows.num_rows() / 2;
        self.fold_rows(&rows.slice(0, half), stored, careful)?;
        self.fold_rows(&rows.slice(half, rows.num_rows() - half), stored, careful)
    }

    fn quarantine(&mut self, row: &RecordBatch, reason: String) -> Result<(), FoldError> {
        let offset = self.row.next;
        match self.layout.definition.options.on_error {
            OnError::Park => return Err(FoldError::Poisoned { offset, reason }),
            OnError::Quarantine => {}
        }
        if self.quarantined.len() < QUARANTINED_MAX {
            // Copy the row, because a slice would keep the whole batch in memory.
            let event = row
                .project(&self.layout.definition.shown_columns())
                .and_then(|row| take_record_batch(&row, &UInt32Array::from(vec![0])))
                .expect("the row is there to be copied");
            self.quarantined.push(Quarantined { offset, reason, event });
        }
        self.row.counts.quarantined += 1;

        self.row.next = offset.advance(1);
        Ok(())
    }

    /// Removes the rows whose window was past retention when they arrived. `newest` is the
    /// latest event time after the batch.
    pub(super) fn without_expired(
        &self,
        batch: EvaluatedBatch,
        newest: Option<i64>,
    ) -> Result<EvaluatedBatch, FoldError> {
        let Some(window) = &self.layout.window else { return Ok(batch) };
        let Some(expired_to) = window.expired_to(newest) else { return Ok(batch) };
        let times = window.micros(&batch.groups[self.layout.window_position()])?;
        let is_after = |time: &Option<i64>, expired_to: i64| {
            time.is_none_or(|time| expired_to < window.end(time))
        };
        // Fast path: usually no row is expired, even against the batch's latest event time.
        if times.iter().all(|time| is_after(time, expired_to)) {
            return Ok(batch);
        }
        let before = batch.marks.before_each(self.row.newest, batch.rows);
        let keep = times.iter().enumerate().map(|(row, time)| {
            let expired_to = window.expired_to(before[row]);
            Some(expired_to.is_none_or(|expired_to| is_after(time, expired_to)))
        });
        Ok(batch.keep(&keep.collect::<BooleanArray>()))
    }

    /// Records that the event at `offset` changed a group.
    #[inline]
    pub(super) fn touch(&mut self, number: u32, offset: u64) {
        let slot = &mut self.resident.slots[number as usize];
        if slot.changed_at == 0 {
            self.row.groups += 1;
        }
        slot.changed_at = offset + 1;
        slot.used = self.clock;
        if slot.status == SlotStatus::Clean {
            slot.status = SlotStatus::Dirty;
            self.dirty.push(number);
        }
    }
}
