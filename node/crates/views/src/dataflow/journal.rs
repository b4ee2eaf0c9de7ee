//! The changes of a result that the views over it have yet to read.
//!
//! A step writes its entries together with its state, so the rows are always the sum of the journal
//! and of the rows before it. The entries are numbered, but each node divides the events into other
//! steps, and state can be imported or restored. A place therefore also has a random token, and
//! each entry has the tokens before and after it.
//!
//! ```text
//! key:   JOURNAL_NODE u16 | 0 u16 | number u64, all big-endian
//! value: token before u64 | token after u64 | list of (weight i64 | row bytes)
//! ```

use std::ops::ControlFlow;

use alluvium_core::codec::{Malformed, Reader, Writer};

use super::changes::Changes;
use super::context::StepError;
use super::output::{OUTPUT_NODE, Output};
use super::state::{StorageError, Stored, Writes, prefix_of};

/// The node under which a copy stores what it supplies to others. A graph has fewer nodes.
pub(super) const JOURNAL_NODE: u16 = OUTPUT_NODE - 2;

/// The size at which an entry ends.
const ENTRY_BYTES: usize = 64 << 10;

/// The size at which a read ends.
const READ_BYTES: usize = 1 << 20;

/// The most entries that one write deletes.
const TRIMMED_MAX: usize = 8_192;

/// A point between two entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Place {
    /// The number of the entry after it.
    pub number: u64,
    /// Tells it from the places with that number in other journals.
    pub token: u64,
}

/// The extent of a journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Journal {
    /// No earlier entry is stored.
    pub start: u64,
    /// The entries from this one on lead to the present rows.
    pub first_readable: u64,
    /// The size of the stored entries.
    pub bytes: u64,
    /// The place after the last entry.
    pub end: Place,
}

/// Changes from a journal, and the position after them.
#[derive(Debug)]
pub struct JournalRead {
    /// The changes, with all columns of the result.
    pub changes: Changes,
    /// The first entry that has not been read completely.
    pub place: Place,
    /// The number of its rows that have been read.
    pub rows: u64,
}

impl Journal {
    /// Returns an empty journal. Each `token` in this module must be random.
    #[must_use]
    pub fn new(token: u64) -> Journal {
        Journal { start: 0, first_readable: 0, bytes: 0, end: Place { number: 0, token } }
    }

    /// Adds the changes of a step.
    ///
    /// # Errors
    /// Fails if the rows have other columns than `output`.
    pub fn append(
        &mut self,
        output: &Output,
        changes: &Changes,
        token: u64,
        writes: &mut Writes,
    ) -> Result<(), StepError> {
        for entry in output.entries_of(changes, self.end.token, token)? {
            self.bytes += entry.len() as u64;
            writes.puts.push(&key_of(self.end.number), &entry);
            self.end = Place { number: self.end.number + 1, token };
        }
        Ok(())
    }

    /// Records that the rows have changed in a way that no entry shows.
    pub fn interrupt(&mut self, token: u64) {
        self.end = Place { number: self.end.number + 1, token };
        self.first_readable = self.end.number;
    }

    /// Returns true if the entries from `place` on lead to the present rows.
    ///
    /// # Errors
    /// Fails if the state cannot be read.
    pub fn continues(&self, stored: &dyn Stored, place: Place) -> Result<bool, StorageError> {
        if !(self.first_readable..self.end.number).contains(&place.number) {
            return Ok(place == self.end);
        }
        let entry = stored.get(&[&key_of(place.number)])?.pop().flatten();
        Ok(entry.is_some_and(|entry| entry.starts_with(&place.token.to_le_bytes())))
    }

    /// Deletes some of the entries before the number `end`, from the first on.
    ///
    /// # Errors
    /// Fails if the state cannot be read.
    pub fn trim(
        &mut self,
        stored: &dyn Stored,
        end: u64,
        writes: &mut Writes,
    ) -> Result<(), StorageError> {
        let end = end.min(self.start + TRIMMED_MAX as u64).clamp(self.start, self.end.number);
        stored.scan(&key_of(self.start), Some(&key_of(end)), &mut |key, entry| {
            self.bytes = self.bytes.saturating_sub(entry.len() as u64);
            writes.deletes.push(key);
            ControlFlow::Continue(())
        })?;
        self.start = end;
        self.first_readable = self.first_readable.max(end);
        Ok(())
    }
}

impl Output {
    /// Encodes changes as entries. The first follows `token_before`, and all lead to `token`.
    pub(super) fn entries_of(
        &self,
        changes: &Changes,
        token_before: u64,
        token: u64,
    ) -> Result<Vec<Vec<u8>>, StepError> {
        let encoded = self.codec.all.encode(&changes.rows)?;
        let mut entries = Vec::new();
        let mut first = 0;
        let mut bytes = 0;
        for last in 0..changes.len() {
            bytes += 12 + encoded.get(last).len();
            if bytes < ENTRY_BYTES && last + 1 < changes.len() {
                continue;
            }
            let mut writer = Writer::default();
            writer.u64(if first == 0 { token_before } else { token });
            writer.u64(token);
            writer.count(last + 1 - first);
            for (row, weight) in (first..).zip(&changes.weights[first..=last]) {
                writer.i64(*weight);
                writer.bytes(encoded.get(row));
            }
            entries.push(writer.finish().into());
            first = last + 1;
            bytes = 0;
        }
        Ok(entries)
    }

    /// Reads up to `rows_max` changes between two places of the journal, after the `skipped` first.
    /// Returns `None` if an entry is gone.
    ///
    /// # Errors
    /// Fails if the state cannot be read.
    pub fn read_journal(
        &self,
        stored: &dyn Stored,
        places: std::ops::Range<Place>,
        mut skipped: u64,
        rows_max: usize,
    ) -> Result<Option<JournalRead>, StepError> {
        let mut place = places.start;
        let mut rows = Vec::new();
        let mut weights = Vec::new();
        let mut bytes = 0;
        while place != places.end && rows.len() < rows_max && bytes < READ_BYTES {
            let Some(entry) = stored.get(&[&key_of(place.number)])?.pop().flatten() else {
                return Ok(None);
            };
            bytes += entry.len();
            let entry = JournalEntry::decode(&entry).map_err(|it| StorageError(it.to_string()))?;
            if entry.token_before != place.token || places.end.number <= place.number {
                return Ok(None);
            }
            let unread = entry.rows.iter().skip(skipped as usize);
            for (weight, row) in unread.take(rows_max - rows.len()) {
                weights.push(*weight);
                rows.push(row.to_vec());
                skipped += 1;
            }
            if entry.rows.len() as u64 <= skipped {
                place = Place { number: place.number + 1, token: entry.token_after };
                skipped = 0;
            }
        }
        let rows = self.codec.decode(rows.iter().map(Vec::as_slice))?;
        Ok(Some(JournalRead { changes: Changes { rows, weights }, place, rows: skipped }))
    }
}

/// One entry of a journal.
#[derive(Debug)]
pub struct JournalEntry<'a> {
    token_before: u64,
    token_after: u64,
    /// Each encoded row after its weight.
    pub rows: Vec<(i64, &'a [u8])>,
}

impl JournalEntry<'_> {
    /// Reads the stored form.
    ///
    /// # Errors
    /// Fails if the bytes are malformed.
    pub fn decode(bytes: &[u8]) -> Result<JournalEntry<'_>, Malformed> {
        let mut reader = Reader::new(bytes);
        let token_before = reader.u64()?;
        let token_after = reader.u64()?;
        let mut rows = Vec::new();
        for _ in 0..reader.count(12)? {
            rows.push((reader.i64()?, reader.bytes()?));
        }
        reader.end()?;
        Ok(JournalEntry { token_before, token_after, rows })
    }
}

fn key_of(number: u64) -> Vec<u8> {
    [&prefix_of(JOURNAL_NODE, 0)[..], &number.to_be_bytes()].concat()
}
