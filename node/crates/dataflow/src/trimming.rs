//! Deletes the journal entries and the replaced rows that the copies of this node have read.
//!
//! Deleting too much costs time, but no result: a reader that lacks entries is built again, and a
//! view that lacks rows replays its table.

use std::sync::{Arc, Weak};

use alluvium_core::ids::{StreamId, ViewId};
use alluvium_core::meta::rounds::Runs;
use alluvium_core::stream::Frontier;
use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::{InputPosition, Journal, Place, Progress, Writes, trim_replaced};

use crate::copies::{CopyStatus, Dataflows, State, blocking};

/// The size by which a journal may exceed twice the rows of its view. A reader that is further
/// behind is sooner built again.
const JOURNAL_SLACK_BYTES: u64 = 256 << 20;

/// Returns true if a copy with this progress may keep a journal of this size for its readers.
pub(crate) fn has_room(progress: &Progress, journal_bytes: u64) -> bool {
    let own_bytes = progress.usage.last().map_or(0, |usage| usage.bytes);
    journal_bytes <= JOURNAL_SLACK_BYTES + 2 * own_bytes
}

impl CopyStatus {
    /// Returns true if the copy has entries or rows that only other copies read.
    #[must_use]
    pub fn has_untrimmed(&self) -> bool {
        let Progress { links, frontiers, .. } = &self.progress;
        links.journal.is_some_and(|journal| journal.start < journal.end.number)
            || links.replaced_from.iter().any(|from| frontiers.values().ne([from]))
    }
}

impl Dataflows {
    /// Returns true unless the journal has lost the entries after a position.
    #[must_use]
    pub fn has_entries(&self, position: &InputPosition) -> bool {
        let journal = self.inspect(position.view, |status| status.progress.links.journal);
        journal.flatten().is_some_and(|Journal { first_readable, end, .. }| {
            position.place == end || (first_readable..end.number).contains(&position.place.number)
        })
    }

    /// Returns true if a copy has not read all that its inputs have logged.
    #[must_use]
    pub fn has_unread(&self, status: &CopyStatus, runs: &Runs) -> bool {
        status.progress.links.inputs.values().any(|position| {
            let end = match runs.of(position.view) {
                Some(run) => Some(Place { number: run.newest(), token: run.readers.token }),
                None => {
                    let journal = self.inspect(position.view, |it| it.progress.links.journal);
                    journal.flatten().map(|journal| journal.end)
                }
            };
            position.is_loading || end != Some(position.place)
        })
    }

    /// Returns the first entry of a view's journal that some copy needs, if any reads it. For a
    /// view with stages, that is the round after which the copy needs the changes.
    #[must_use]
    pub fn first_needed(&self, view: ViewId) -> Option<u64> {
        let each = self.inspect_all(|status| {
            let positions = status.progress.links.inputs.values().filter(|it| it.view == view);
            positions.map(|it| it.place.number).chain(status.awaited.get(&view).copied()).min()
        });
        each.into_iter().min()
    }

    /// Deletes what no reader of a copy needs any more. Without readers, it stops keeping that.
    ///
    /// # Errors
    /// Fails if the state cannot be written.
    pub async fn trim(self: &Arc<Self>, view: ViewId) -> Result<(), SqlError> {
        while self.inspect(view, CopyStatus::has_untrimmed) == Some(true)
            && let Some(copy) = self.existing_copy(view)
        {
            // A new reader announces itself while it holds this lock.
            let mut state = Arc::clone(&copy.state).write_owned().await;
            let dataflows = Arc::clone(self);
            let slice = move || {
                let Some(progress) = state.progress.clone() else { return Ok(true) };
                match (progress.links.journal, progress.frontiers.first_key_value()) {
                    (Some(journal), _) => dataflows.trim_journal(view, journal, &mut state),
                    (None, Some((table, end))) => dataflows.trim_table(*table, end, &mut state),
                    (None, None) => Ok(true),
                }
            };
            if blocking(slice).await?? {
                break;
            }
        }
        Ok(())
    }

    /// Deletes one slice, and returns true if that was the last.
    fn trim_journal(
        &self,
        view: ViewId,
        mut journal: Journal,
        state: &mut State,
    ) -> Result<bool, SqlError> {
        let needed = self.first_needed(view);
        let kept = needed.filter(|_| has_room(&state.status().progress, journal.bytes));
        let end = kept.unwrap_or(u64::MAX).clamp(journal.first_readable, journal.end.number);

        // The entries before an interruption may have rows that were erased.
        let has_erased = journal.start < journal.first_readable;
        state.amend(|stored, progress| {
            let mut writes = Writes::default();
            journal.trim(stored, end, &mut writes)?;
            progress.links.journal = (needed.is_some() || journal.start < end).then_some(journal);
            Ok(writes)
        })?;
        state.status().has_leftovers |= has_erased;
        Ok(journal.start == end)
    }

    /// Like [`Dataflows::trim_journal`], for a table whose copy stands at `present`.
    fn trim_table(
        &self,
        table: StreamId,
        present: &Frontier,
        state: &mut State,
    ) -> Result<bool, SqlError> {
        let mut readers = self.inspect_all(|status| {
            let frontier = status.progress.frontiers.get(&table);
            frontier.filter(|_| status.tables.values().any(|id| *id == table)).cloned()
        });
        let bookmarks = Vec::from_iter(self.bookmarked.lock().iter().filter_map(Weak::upgrade));
        readers.extend(bookmarks.iter().filter_map(|frontiers| frontiers.get(&table)).cloned());
        let pinned = state.status().pinned.clone();
        let mut is_done = true;
        state.amend(|stored, progress| {
            let mut writes = Writes::default();
            progress
                .links
                .replaced_from
                .iter_mut()
                .for_each(|from| from.include(present.0.keys().copied()));
            for (partition, from) in
                progress.links.replaced_from.iter_mut().flat_map(|it| &mut it.0)
            {
                // No reader can go on from before the start of the log.
                let last = present.0[partition];
                let read = readers
                    .iter()
                    .map(|reader| reader.0.get(partition).copied().unwrap_or_default())
                    .min();
                let start = pinned.get(&(table, *partition)).map(|offsets| offsets.start);
                let end = read.unwrap_or(last).max(start.unwrap_or_default()).clamp(*from, last);
                *from = trim_replaced(stored, *partition, *from..end, &mut writes)?;
                is_done &= *from == end;
            }
            progress.links.replaced_from.take_if(|_| is_done && readers.is_empty());
            Ok(writes)
        })?;
        Ok(is_done)
    }
}
