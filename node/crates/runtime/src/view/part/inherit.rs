//! Writes the first state of a generation that inherits its predecessor's (ADR 0022).
//!
//! It is written as an import, so no reader, peer or restart sees it before it is complete.

use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use alluvium_base::crypto::sha256;
use alluvium_core::ids::{Offset, ViewId};
use alluvium_core::lineage::{Edit, Lineage};
use alluvium_store::{
    EventReader, PartitionLog, StoreError, ViewCheckpoint, ViewContents, ViewImport,
    ViewPartitionId,
};
use alluvium_views::fold::{
    Conversion, CorruptState, Definition, FoldError, Replay, StoredProgress,
};

use super::stored::with_changes;
use super::{ViewPart, limits, quarantined};

/// The most events that a replay folds at once.
const REPLAY_ROWS_MAX: u64 = 8_192;

/// The reason that takes the place of a quarantined event's own, which may quote its values.
const ERASED: &str = "a later DELETE on the stream has erased the event and the reason";

/// The reason why state could not be inherited.
#[derive(Debug, thiserror::Error)]
pub(crate) enum InheritError {
    #[error("the state of the previous generation is gone")]
    NoState,
    #[error("the log lacks events that the previous generation has folded")]
    NoEvents,
    #[error("the view is stopping")]
    Stopped,
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error(transparent)]
    State(#[from] CorruptState),
    #[error(transparent)]
    Fold(#[from] FoldError),
}

/// What a conversion keeps of the predecessor's rows that are not groups.
#[derive(Default)]
struct Remainder {
    row: Option<Vec<u8>>,
    quarantined: Vec<Range<Offset>>,
}

impl ViewPart {
    /// Returns the offset of another generation's checkpoint in this partition, if it is readable.
    pub(crate) fn stored_next_of(&self, view: ViewId) -> Option<Offset> {
        let row = self.stored.states.row(self.place_of(view)).ok()??;
        StoredProgress::of(&row).ok().map(|stored| stored.next)
    }

    /// Durably removes another generation's state in this partition, if there is any. Blocks.
    pub(crate) fn remove_state_of(&self, view: ViewId) -> Result<(), StoreError> {
        let place = self.place_of(view);
        if self.stored.states.partitions()?.contains(&place) {
            self.stored.states.remove_partition(place)?;
        }
        Ok(())
    }

    fn place_of(&self, view: ViewId) -> ViewPartitionId {
        ViewPartitionId { view, ..self.stored.place }
    }

    /// Returns true if a replica whose predecessor stands at `next`, and whose log begins at
    /// `start`, arrives at the same groups as every other for which this is true.
    pub(crate) fn is_reproducible(&self, edit: &Edit, next: Offset, start: Offset) -> bool {
        match edit {
            // What takes the place of an erased value depends on where the log begins.
            Edit::Delete { cut, .. } if cut.0.is_empty() => false,
            // The values of deleted events may be gone, so they must have been folded before.
            Edit::Delete { .. } => {
                let cut = self.cut(edit);
                cut.max(self.deleted.end()) <= next && start <= cut
            }
            // A new aggregate depends on where the log begins.
            Edit::Measures(_) => !edit.needs_events() && start <= next,
        }
    }

    /// Returns the offset from which a replay needs the events.
    fn cut(&self, edit: &Edit) -> Offset {
        match edit {
            Edit::Delete { cut, .. } => cut.0.get(&self.partition()).copied().unwrap_or_default(),
            Edit::Measures(_) => Offset::ZERO,
        }
    }

    /// Durably replaces the stored state with one that is derived from the predecessor's, whose
    /// definition is `former`. The state in memory must then be reopened. Blocks until it is done
    /// or `is_stopped`.
    pub(crate) fn inherit(
        &self,
        lineage: &Lineage,
        former: Arc<Definition>,
        log: Arc<PartitionLog>,
        is_stopped: &dyn Fn() -> bool,
    ) -> Result<(), InheritError> {
        let edit = &lineage.edit;
        let mut conversion = Conversion::new(former, Arc::clone(&self.definition), edit, sha256)?;
        let mut import = self.stored.import()?;

        // Convert a snapshot of the predecessor's state.
        let place = self.place_of(lineage.predecessor);
        let mut remainder = Remainder::default();
        let mut outcome = Ok(());
        self.stored.states.export(place, &mut |chunk| {
            outcome = chunk.contents(place).map_err(InheritError::from).and_then(|contents| {
                if is_stopped() {
                    return Err(InheritError::Stopped);
                }
                convert(contents, edit, &mut conversion, &mut import, &mut remainder)
            });
            if outcome.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        })?;
        outcome?;
        let row = remainder.row.ok_or(InheritError::NoState)?;

        // Replay the events that the predecessor has folded and the log still has.
        let StoredProgress { start, next, .. } = StoredProgress::of(&row)?;
        let first = start.max(log.view().start).max(self.cut(edit));
        let from = if edit.needs_events() { first } else { next };
        let mut replay = conversion.replay(&row, from, limits(&self.memory))?;
        let deleted = self.deleted.within(Offset::ZERO..next);
        replay.state.omit(deleted.chain(remainder.quarantined).collect());
        self.replay(&mut replay, log, &mut import, is_stopped)?;
        Ok(import.finish_with(&replay.finish())?)
    }

    fn replay(
        &self,
        replay: &mut Replay,
        log: Arc<PartitionLog>,
        import: &mut ViewImport,
        is_stopped: &dyn Fn() -> bool,
    ) -> Result<(), InheritError> {
        let mut next = replay.state.progress().next;
        if next == replay.end() {
            return Ok(());
        }
        let mut reader = EventReader::new(log, Arc::clone(&self.definition.input), next)?;
        while next < replay.end() {
            if is_stopped() {
                return Err(InheritError::Stopped);
            }
            let rows_max = replay.end().since(next).min(REPLAY_ROWS_MAX) as usize;
            let events =
                reader.next_before(replay.end(), rows_max)?.ok_or(InheritError::NoEvents)?;
            let checkpoint_due = self.fold_runs(&mut replay.state, &events)?;
            next = replay.state.progress().next;
            if checkpoint_due || replay.end() <= next {
                let checkpoint = replay.state.checkpoint(&self.stored)?;
                let failed = Vec::from_iter(checkpoint.quarantined.iter().map(quarantined));
                with_changes(&checkpoint, &failed, |changes| import.apply(changes))?;
                replay.state.stored();
            }
        }
        Ok(())
    }
}

/// Converts and writes one chunk of the predecessor's state.
fn convert(
    contents: ViewContents,
    edit: &Edit,
    conversion: &mut Conversion,
    import: &mut ViewImport,
    remainder: &mut Remainder,
) -> Result<(), InheritError> {
    let ViewContents { groups, values: former_values, mut quarantined, row } = contents;
    remainder.row = row;
    let mut puts = Vec::with_capacity(groups.len());
    for (key, value) in groups {
        if let Some(value) = conversion.group(&key, &value)? {
            puts.push((key, value));
        }
    }
    let mut values = Vec::with_capacity(former_values.len());
    for value in &former_values {
        values.extend(conversion.distinct_value(value)?);
    }
    for event in &mut quarantined {
        remainder.quarantined.push(event.offset..event.offset.advance(1));
        // Once an event has expired, nothing tells whether the statement would have deleted it.
        if matches!(edit, Edit::Delete { .. }) {
            event.reason = ERASED.into();
            event.event = b"{}".to_vec();
        }
    }
    let changes = ViewCheckpoint {
        puts: &puts,
        values: &values,
        quarantined: &quarantined,
        ..ViewCheckpoint::default()
    };
    Ok(import.apply(changes)?)
}
