//! The work that an operator has put off to later steps.
//!
//! One changed row can change any number of rows of a join, an `unnest` or a window. An operator
//! whose output would exceed a *slice* of the step's memory stores its input here instead. Later
//! steps take no events, and let it go on one slice at a time. This is correct because a result
//! does not depend on how changes are divided into steps.
//!
//! The last operator with deferred work always goes first. An operator therefore gets no input
//! until it has finished, and the work that waits is at most one slice for each operator.
//! Only a window that [spills](super::spill) collects further input before it begins.
//!
//! Retractions go before insertions, so a subscriber sees a row leave before its successor comes.
//!
//! ```text
//! key: 0                       value: the operator's position within the first rows
//! key: phase u8 | row          value: weight | a note of the operator
//! phase = 1 + 2 · input + (1 for an insertion)
//! ```

use std::ops::ControlFlow;

use alluvium_core::codec::Malformed;

use super::codec::SortedChanges;
use super::progress::Usage;
use super::state::{Copies, ENTRY_OVERHEAD, Space, StorageError, Stored, Writes};

/// The part of a node's state that holds its deferred work. No operator has this many parts.
const PART: u16 = u16::MAX;

const POSITION_KEY: [u8; 1] = [0];
const FIRST_PHASE: u8 = 1;

/// The deferred work of one operator, during a step.
pub(super) struct Deferred<'a> {
    space: Space<'a>,
}

/// Deferred changes of one input, in the order of their encoding. All have the same sign.
pub(super) struct Batch {
    phase: u8,
    /// Each encoded row, with its weight as the count.
    pub rows: Vec<(Vec<u8>, Copies)>,
}

impl<'a> Deferred<'a> {
    pub fn new(stored: &'a dyn Stored, node: u16) -> Deferred<'a> {
        Deferred { space: Space::new(stored, node, PART) }
    }

    /// Returns the entries, for an operator that has another layout after the position.
    pub fn space(&mut self) -> &mut Space<'a> {
        &mut self.space
    }

    /// Stores the changes of an input that has no deferred ones.
    pub fn add(&mut self, input: usize, changes: &SortedChanges) {
        for (row, weight) in changes.changes.weights.iter().enumerate() {
            let phase = FIRST_PHASE + 2 * input as u8 + u8::from(0 < *weight);
            self.space.insert(&key(phase, changes.bytes(row)), Copies::of(*weight));
        }
    }

    /// Returns the first changes: at least one, up to `rows_max`, and about `bytes_max`.
    pub fn first(&self, rows_max: usize, bytes_max: usize) -> Result<Batch, StorageError> {
        let mut batch = Batch { phase: 0, rows: Vec::new() };
        let mut bytes = 0;
        self.space.scan_from(&[], &[FIRST_PHASE], &mut |key, value| {
            if !batch.rows.is_empty() && key[0] != batch.phase {
                return ControlFlow::Break(());
            }
            batch.phase = key[0];
            batch.rows.push((key[1..].to_vec(), Copies::decode(value)));
            bytes += ENTRY_OVERHEAD + key.len();
            let is_full = batch.rows.len() == rows_max || bytes_max <= bytes;
            if is_full { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        if batch.rows.is_empty() {
            return Err(StorageError("the deferred changes of an operator are missing".into()));
        }
        Ok(batch)
    }

    /// Replaces the note of a row of a batch.
    pub fn set_note(&mut self, batch: &Batch, row: usize, note: i64) {
        let (encoded, copies) = &batch.rows[row];
        if copies.note != note {
            self.space.replace(&key(batch.phase, encoded), Copies { note, ..*copies });
        }
    }

    /// Removes the first `count` rows of a batch, which are finished.
    pub fn remove(&mut self, batch: &Batch, count: usize) {
        for (encoded, _) in &batch.rows[..count] {
            self.space.replace(&key(batch.phase, encoded), Copies::default());
        }
    }

    /// Returns what the operator last passed to [`Deferred::set_position`].
    pub fn position(&self) -> Result<Option<Vec<u8>>, StorageError> {
        Ok(self.space.get(&[&POSITION_KEY])?.pop().flatten())
    }

    /// Records where the operator goes on. It has deferred work for as long as it has a position.
    pub fn set_position(&mut self, position: Option<Vec<u8>>) -> Result<(), StorageError> {
        let known = self.position()?;
        if known != position {
            self.space.set(&POSITION_KEY, known.as_ref().map(Vec::len), position.as_deref());
        }
        Ok(())
    }

    /// Returns whether work remains, or `None` if the step has not changed that.
    pub fn remains(&self) -> Result<Option<bool>, StorageError> {
        if !self.space.has_writes() {
            return Ok(None);
        }
        let mut has_entry = false;
        self.space.scan(&[], &mut |_, _| {
            has_entry = true;
            ControlFlow::Break(())
        })?;
        Ok(Some(has_entry))
    }

    /// See [`Space::finish`].
    pub fn finish(self, writes: &mut Writes, usage: &mut Usage) -> usize {
        self.space.finish(writes, usage)
    }
}

impl Batch {
    /// Returns the number of the input to which the changes belong.
    pub fn input(&self) -> usize {
        usize::from((self.phase - FIRST_PHASE) / 2)
    }

    /// Returns the encoded rows.
    pub fn encoded(&self) -> impl Iterator<Item = &[u8]> {
        self.rows.iter().map(|(row, _)| row.as_slice())
    }

    /// Returns the weight of each row.
    pub fn weights(&self) -> Vec<i64> {
        self.rows.iter().map(|(_, copies)| copies.count).collect()
    }
}

/// Converts the failure to decode a position.
pub(super) fn malformed_position(error: Malformed) -> StorageError {
    StorageError(format!("the position of an operator is malformed: {error}"))
}

fn key(phase: u8, row: &[u8]) -> Vec<u8> {
    [&[phase], row].concat()
}
