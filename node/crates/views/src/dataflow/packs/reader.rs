//! Reads the packed entries of a store in key order.

use std::ops::ControlFlow;

use super::format::{Entry, PACKS_END, Pack, pack_key};
use crate::dataflow::state::{Scan, StorageError, Stored};

/// A position among the packed entries, which only moves forward.
pub(super) struct PackReader<'a> {
    cursor: Box<Scan<'a>>,
    position: Position,
}

enum Position {
    Start,
    /// A pack, and the index of an entry in it.
    At(Pack, usize),
    End,
}

impl<'a> PackReader<'a> {
    pub fn new(stored: &'a dyn Stored) -> PackReader<'a> {
        PackReader { cursor: stored.cursor(Some(PACKS_END)), position: Position::Start }
    }

    /// Moves to the first entry whose key is not before `key`, unless it has passed that.
    pub fn seek(&mut self, key: &[u8]) -> Result<(), StorageError> {
        match &mut self.position {
            Position::End => return Ok(()),
            Position::At(pack, index) if key <= pack.last_key() => {
                if pack.entry(*index).is_some_and(|(found, _)| found < key) {
                    *index = pack.position(key);
                }
                return Ok(());
            }
            Position::Start | Position::At(..) => {}
        }

        // A pack has the key of its last entry, so the first from here on is the one.
        let mut found = None;
        (self.cursor)(&pack_key(key), Some(PACKS_END), &mut |_, value| {
            found = Some(Pack::decode(value));
            ControlFlow::Break(())
        })?;
        let malformed = |error| StorageError(format!("a pack of rows is malformed: {error}"));
        self.position = found.transpose().map_err(malformed)?.map_or(Position::End, |pack| {
            let index = pack.position(key);
            Position::At(pack, index)
        });
        Ok(())
    }

    /// Moves to the next entry.
    pub fn advance(&mut self) -> Result<(), StorageError> {
        let Position::At(pack, index) = &mut self.position else { return Ok(()) };
        *index += 1;
        if pack.entry(*index).is_some() {
            return Ok(());
        }
        let successor = [pack.last_key(), &[0]].concat();
        self.seek(&successor)
    }

    /// Returns the pack of the present entry.
    pub fn pack(&self) -> Option<&Pack> {
        if let Position::At(pack, _) = &self.position { Some(pack) } else { None }
    }

    pub fn entry(&self) -> Option<Entry<'_>> {
        if let Position::At(pack, index) = &self.position { pack.entry(*index) } else { None }
    }
}
