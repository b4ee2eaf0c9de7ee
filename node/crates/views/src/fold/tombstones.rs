//! Stores the keys that sessions have lost, so that a subscriber resumes after a restart or a move.
//!
//! The rows are among the [`Checkpoint::values`], under a first byte that no key has. Releases
//! without tombstones copy them and never read them. Numbers are big-endian.
//!
//! ```text
//! coverage:  0x80 | version u8 = 1 | 0 | next u64 | from u64
//! tombstone: 0x80 | version u8 = 1 | 1 | end i64, with the sign bit flipped | at u64 | key
//! ```
//!
//! `at` is the offset after the event that removed the key. A tombstone goes when retention would
//! have dropped its session, which ends at `end`.
//!
//! The one coverage row says that the events in `[from, next)` have their tombstones. If `next` is
//! not that of the checkpoint, a release without tombstones has folded events since.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use super::error::FoldError;
use super::spill::scan_values;
use super::state::ViewState;
use super::stored::{Checkpoint, KeyRange, StoredGroups};

/// The first byte of all these rows.
pub(super) const TAG: u8 = 0x80;
const VERSION: u8 = 1;
const COVERAGE: [u8; 3] = [TAG, VERSION, 0];
const TOMBSTONE: [u8; 3] = [TAG, VERSION, 1];

/// Returns the row of a tombstone.
pub(super) fn tombstone(end: i64, at: u64, key: &[u8]) -> Vec<u8> {
    [&TOMBSTONE, &(end ^ i64::MIN).to_be_bytes()[..], &at.to_be_bytes(), key].concat()
}

/// Returns the two numbers of a row of either kind, and the rest.
fn fields(row: &[u8]) -> Option<(u64, u64, &[u8])> {
    let (first, rest) = row.get(TOMBSTONE.len()..)?.split_first_chunk()?;
    let (second, rest) = rest.split_first_chunk()?;
    Some((u64::from_be_bytes(*first), u64::from_be_bytes(*second), rest))
}

impl ViewState {
    /// Returns the keys that the events in `[since, next)` have removed, and the offset from which
    /// removals are known. It reads all tombstones.
    pub(super) fn tombstones_between(
        &self,
        since: u64,
        next: u64,
        stored: &dyn StoredGroups,
    ) -> Result<(Vec<Vec<u8>>, u64), FoldError> {
        let mut keys = BTreeSet::new();
        let mut add = |row: &[u8]| {
            let wanted = fields(row).filter(|(_, at, _)| since < *at && *at <= next);
            keys.extend(wanted.map(|(.., key)| key.to_vec()));
        };
        for row in &self.sessions.tombstones {
            add(row);
        }
        self.each_value(&KeyRange::prefix(&TOMBSTONE), stored, add)?;
        Ok((keys.into_iter().collect(), self.covered_from(stored)?))
    }

    /// Adds the new tombstones and their coverage to a checkpoint, and deletes the outdated ones.
    pub(super) fn store_tombstones(
        &mut self,
        stored: &dyn StoredGroups,
        checkpoint: &mut Checkpoint,
    ) -> Result<(), FoldError> {
        let numbers = [self.row.next.0, self.covered_from(stored)?].map(u64::to_be_bytes);
        let coverage = [&COVERAGE, numbers.as_flattened()].concat();
        self.each_value(&KeyRange::prefix(&COVERAGE), stored, |row| {
            if row != coverage {
                checkpoint.delete_value_ranges.push(KeyRange::prefix(row));
            }
        })?;
        checkpoint.values.push(coverage);
        self.sessions.checkpointed = self.row.next.0;

        let mut added = std::mem::take(&mut self.sessions.tombstones);
        if let Some(cutoff) = self.cutoff() {
            let end = Some(tombstone(cutoff, u64::MAX, &[]));
            let expired = KeyRange { start: TOMBSTONE.to_vec(), end };
            added.retain(|row| !expired.contains(row));

            // Deleted ranges that overlap slow the store down, so this one begins at its first row.
            let mut first: Option<Vec<u8>> = None;
            self.each_value(&expired, stored, |row| {
                if first.as_deref().is_none_or(|first| row < first) {
                    first = Some(row.to_vec());
                }
            })?;
            checkpoint.delete_value_ranges.extend(first.map(|start| KeyRange { start, ..expired }));
        }
        checkpoint.values.append(&mut added);
        Ok(())
    }

    /// Returns the offset from which every removal has a tombstone.
    fn covered_from(&self, stored: &dyn StoredGroups) -> Result<u64, FoldError> {
        let checkpointed = self.sessions.checkpointed;
        let current = KeyRange::prefix(&[&COVERAGE, &checkpointed.to_be_bytes()[..]].concat());
        let mut from = None;
        self.each_value(&current, stored, |row| from = fields(row).map(|(_, from, _)| from))?;
        Ok(from.unwrap_or(checkpointed))
    }

    fn each_value(
        &self,
        range: &KeyRange,
        stored: &dyn StoredGroups,
        mut visit: impl FnMut(&[u8]),
    ) -> Result<(), FoldError> {
        Ok(scan_values(&self.leaving_values, stored, range, &mut |row, _| {
            visit(row);
            ControlFlow::Continue(())
        })?)
    }
}
