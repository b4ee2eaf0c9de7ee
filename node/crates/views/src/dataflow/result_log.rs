//! The log in which a result keeps its rows while they are only added, and only scanned (ADR 0028).
//!
//! A step then writes a few large entries instead of sorting its rows and writing each. The entries
//! have the layout of a [journal's](super::journal), with the token 0, and are numbered from 0.
//!
//! Invariant: the result is the rows that are stored in order, plus those in the log. Only reads
//! may run while the log has entries. Indexes, erasures and heirs need it
//! [drained](ResultLog::drain).

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use alluvium_core::codec::{Malformed, Reader, Writer};

use super::changes::Changes;
use super::context::StepError;
use super::journal::JournalEntry;
use super::output::{KeyRange, LOG_PART, OUTPUT_NODE, Output, ROWS_PART};
use super::progress::Usage;
use super::state::{Copies, Space, StorageError, Stored, Writes, prefix_of};

/// The size of the entries that are drained at once, unless one is larger.
const DRAINED_BYTES: usize = 256 << 10;

/// The extent of the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ResultLog {
    /// The number of the first entry.
    pub start: u64,
    /// The number after the last.
    pub end: u64,
    /// True once the rows are needed in order. The log then gets no more, and is drained.
    pub is_closed: bool,
}

impl ResultLog {
    /// Returns true if some rows are not stored in order.
    #[must_use]
    pub fn has_rows(self) -> bool {
        self.start < self.end
    }

    /// Adds the rows of a step, and returns the size of their entries.
    pub(super) fn append(
        &mut self,
        output: &Output,
        changes: &Changes,
        writes: &mut Writes,
        usage: &mut Usage,
    ) -> Result<usize, StepError> {
        if changes.weights.iter().any(|weight| *weight < 0) {
            return Err(StorageError("an append-only result has lost a row".into()).into());
        }
        let mut bytes = 0;
        for entry in output.entries_of(changes, 0, 0)? {
            let key = key_of(self.end);
            usage.add(key.len() + entry.len());
            bytes += entry.len();
            writes.puts.push(&key, &entry);
            self.end += 1;
        }
        Ok(bytes)
    }

    /// Closes the log, and moves the rows of its first entries to those that are stored in order.
    ///
    /// # Errors
    /// Fails if the state cannot be read.
    pub fn drain(&mut self, stored: &dyn Stored, usage: &mut Usage) -> Result<Writes, StepError> {
        self.is_closed = true;
        let mut writes = Writes::default();
        let mut counts: BTreeMap<Vec<u8>, i64> = BTreeMap::new();
        let mut bytes = 0;
        while self.has_rows() && bytes < DRAINED_BYTES {
            let key = key_of(self.start);
            let entry = stored.get(&[&key])?.pop().flatten().unwrap_or_default();
            for (copies, row) in decode(&entry)?.rows {
                *counts.entry(row.to_vec()).or_default() += copies;
            }
            bytes += entry.len();
            usage.remove(key.len() + entry.len());
            writes.deletes.push(&key);
            self.start += 1;
        }
        let mut rows = Space::new(stored, OUTPUT_NODE, ROWS_PART);
        rows.add(counts.into_iter().map(|(row, count)| (row, Copies::of(count))).collect())?;
        rows.finish(&mut writes, usage);
        Ok(writes)
    }

    pub(super) fn encode(self, writer: &mut Writer) {
        writer.u64(self.start);
        writer.u64(self.end);
        writer.flag(self.is_closed);
    }

    pub(super) fn decode(reader: &mut Reader<'_>) -> Result<ResultLog, Malformed> {
        Ok(ResultLog { start: reader.u64()?, end: reader.u64()?, is_closed: reader.flag()? })
    }
}

impl Output {
    /// Visits each copy of the logged rows that lie in one of some sorted ranges, encoded.
    pub(super) fn visit_logged<B>(
        &self,
        stored: &dyn Stored,
        ranges: &[KeyRange],
        mut visit: impl FnMut(&[u8]) -> ControlFlow<B>,
    ) -> Result<ControlFlow<B>, StorageError> {
        let mut outcome = Ok(ControlFlow::Continue(()));
        if !self.may_log {
            return outcome;
        }
        let mut key = self.prefix.clone();
        let mut visit_row = |(copies, row): (i64, &[u8])| {
            key.truncate(self.prefix.len());
            key.extend_from_slice(row);
            let copies = if KeyRange::any_has(ranges, &key) { copies } else { 0 };
            (0..copies).try_for_each(|_| visit(row))
        };
        stored.scan(&key_of(0), Some(&key_of(u64::MAX)), &mut |_, entry| {
            outcome =
                decode(entry).map(|entry| entry.rows.into_iter().try_for_each(&mut visit_row));
            match outcome {
                Ok(ControlFlow::Continue(())) => ControlFlow::Continue(()),
                Ok(ControlFlow::Break(_)) | Err(_) => ControlFlow::Break(()),
            }
        })?;
        outcome
    }
}

fn decode(entry: &[u8]) -> Result<JournalEntry<'_>, StorageError> {
    JournalEntry::decode(entry)
        .map_err(|error| StorageError(format!("the log of a result: {error}")))
}

fn key_of(number: u64) -> Vec<u8> {
    [&prefix_of(OUTPUT_NODE, LOG_PART)[..], &number.to_be_bytes()].concat()
}
