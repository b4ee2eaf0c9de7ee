//! The changes of a shard's result that the views over it have yet to read (ADR 0026).
//!
//! All copies of a shard make the same changes in a round. Unlike a place in a
//! [journal](super::journal) without shards, a round therefore means the same on every node. The
//! copies divide those changes into other entries, so a reader takes whole rounds from one of them.
//!
//! ```text
//! key:     JOURNAL_NODE u16 | 3 u16 | round u64 | number u64, all big-endian
//! value:   as in `super::journal`, with tokens of 0
//! journal: trimmed u64 | complete after u64 | bytes u64
//! ```

use std::ops::ControlFlow;

use alluvium_core::codec::{Malformed, Reader, Writer};

use super::changes::Changes;
use super::context::StepError;
use super::journal::{JOURNAL_NODE, JournalEntry};
use super::mailbox::RoundPosition;
use super::output::{KeyRange, Output};
use super::state::{StorageError, Stored, Writes, prefix_of};

/// The most rounds whose entries one write deletes.
const TRIMMED_MAX: u64 = 8_192;

/// The extent of a shard's journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RoundJournal {
    /// No entry of a round up to this one is stored.
    pub trimmed: u64,
    /// The entries of the later rounds lead from the rows after this one to the present rows.
    pub complete_after: u64,
    /// The size of the stored entries.
    pub bytes: u64,
}

impl RoundJournal {
    /// Returns an empty journal that begins after a round.
    #[must_use]
    pub fn new(round: u64) -> RoundJournal {
        RoundJournal { trimmed: round, complete_after: round, bytes: 0 }
    }

    /// Returns the keys of the entries that lead from the rows after one round to those after
    /// another.
    #[must_use]
    pub fn range(after: u64, until: u64) -> KeyRange {
        let [start, end] = [after, until].map(|round| key_of(round.saturating_add(1), 0));
        KeyRange { end: end.max(start.clone()), start, skipped: 0 }
    }

    /// Deletes the entries of some of the rounds up to `end`, from the first on.
    ///
    /// # Errors
    /// Fails if the state cannot be read.
    pub fn trim(&mut self, stored: &dyn Stored, end: u64) -> Result<Writes, StorageError> {
        let end = end.clamp(self.trimmed, self.trimmed + TRIMMED_MAX);
        let range = RoundJournal::range(self.trimmed, end);
        let mut writes = Writes::default();
        stored.scan(&range.start, Some(&range.end), &mut |key, entry| {
            self.bytes = self.bytes.saturating_sub(entry.len() as u64);
            writes.deletes.push(key);
            ControlFlow::Continue(())
        })?;
        self.trimmed = end;
        self.complete_after = self.complete_after.max(end);
        Ok(writes)
    }

    pub(super) fn encode(self, writer: &mut Writer) {
        writer.u64(self.trimmed);
        writer.u64(self.complete_after);
        writer.u64(self.bytes);
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<RoundJournal, Malformed> {
        Ok(RoundJournal {
            trimmed: reader.u64()?,
            complete_after: reader.u64()?,
            bytes: reader.u64()?,
        })
    }
}

impl RoundPosition {
    /// Adds the changes of a step to the journal, if the shard has one.
    ///
    /// # Errors
    /// Fails if the rows have other columns than `output`.
    pub fn add_to_journal(
        &mut self,
        output: &Output,
        changes: &Changes,
        writes: &mut Writes,
    ) -> Result<(), StepError> {
        let Some(journal) = &mut self.journal else { return Ok(()) };
        for entry in output.entries_of(changes, 0, 0)? {
            journal.bytes += entry.len() as u64;
            writes.puts.push(&key_of(self.round + 1, self.sent), &entry);
            self.sent += 1;
        }
        Ok(())
    }

    /// Returns the last round whose changes can go, if the readers need those after `needed`.
    #[must_use]
    pub fn last_spare_round(&self, needed: Option<u64>) -> u64 {
        let complete_after = self.journal.map_or(0, |journal| journal.complete_after);
        needed.unwrap_or(u64::MAX).max(complete_after).min(self.round)
    }

    /// Returns true if the journal has entries that can go, or has no reader.
    #[must_use]
    pub fn has_spare_changes(&self, needed: Option<u64>) -> bool {
        let last = self.last_spare_round(needed);
        self.journal.is_some_and(|journal| needed.is_none() || journal.trimmed < last)
    }
}

impl Output {
    /// Returns the changes in some entries of a journal.
    ///
    /// # Errors
    /// Fails if an entry is malformed.
    pub fn changes_in<'a>(
        &self,
        entries: impl Iterator<Item = &'a [u8]>,
    ) -> Result<Changes, StepError> {
        let mut changes = Vec::new();
        for entry in entries {
            let entry = JournalEntry::decode(entry).map_err(|it| StorageError(it.to_string()))?;
            changes.extend(entry.rows);
        }
        let rows = self.codec.decode(changes.iter().map(|(_, row)| *row))?;
        Ok(Changes { rows, weights: changes.iter().map(|(weight, _)| *weight).collect() })
    }
}

fn key_of(round: u64, number: u64) -> Vec<u8> {
    [&prefix_of(JOURNAL_NODE, 3)[..], &round.to_be_bytes(), &number.to_be_bytes()].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_keys_of_some_rounds_keep_their_stored_form() {
        let key =
            |round| [0xfffd_u16, 3, 0, 0, 0, round, 0, 0, 0, 0].map(u16::to_be_bytes).concat();
        let range = RoundJournal::range(4, 6);
        assert_eq!((range.start, range.end), (key(5), key(7)));
    }

    #[test]
    fn only_the_rounds_that_no_reader_can_use_are_spare() {
        let journal = Some(RoundJournal { trimmed: 3, complete_after: 5, bytes: 1 });
        let position = RoundPosition { round: 9, journal, ..RoundPosition::default() };
        let needs = [Some(2), Some(7), Some(12), None];
        assert_eq!(needs.map(|needed| position.last_spare_round(needed)), [5, 7, 9, 9]);

        let position = RoundPosition { journal: Some(RoundJournal::new(9)), ..position };
        assert_eq!(needs.map(|it| position.has_spare_changes(it)), [false, false, false, true]);
    }
}
