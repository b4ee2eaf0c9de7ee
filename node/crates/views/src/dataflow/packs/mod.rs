//! Stores adjacent rows of an append-only join input as one entry, which is called a *pack*.
//!
//! A database spends most of its time for each entry, and little for each byte. Operators know
//! nothing of packs: [`Packs`] turns their writes into those of the store, and shows them their
//! entries again. The state that they see is thus a function of the events, although the packs
//! depend on the steps.
//!
//! - The ranges of the packs do not overlap. Other entries are *loose*, and may lie within those.
//! - A loose entry hides a packed one with its key, so a write that changes a value reads nothing.
//! - A write that deletes a key also removes it from its pack.
//! - No entry that a write leaves alone becomes loose or packed. A read beside a write therefore
//!   finds it, whether it sees the packs from before or after that write.
//!
//! `format` has the stored form, `reader` reads it, and `writing` decides what is packed.

mod format;
mod reader;
#[cfg(test)]
mod tests;
mod writing;

use std::collections::BTreeSet;
use std::ops::ControlFlow;

pub use self::format::Pack;
use self::format::{PACKS_END, PACKS_START, pack_key};
use self::reader::PackReader;
pub(super) use self::writing::OFFERED_ENTRIES_MIN;
use super::state::{Scan, StorageError, Stored, Visit, after};

/// The node and the part with which the keys of a space begin.
type SpacePrefix = [u8; 4];

/// The spaces that may have packs in some store. The others are read as if there were none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Packs {
    spaces: BTreeSet<SpacePrefix>,
}

/// Scans the loose and the packed entries together.
struct MergingCursor<'a> {
    stored: &'a dyn Stored,
    loose: Box<Scan<'a>>,
    /// It is opened for the first range that needs it.
    packed: Option<PackReader<'a>>,
}

impl Packs {
    /// Finds the spaces of a store that have packs.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn of(stored: &dyn Stored) -> Result<Packs, StorageError> {
        let mut packs = Packs::default();
        let mut cursor = stored.cursor(Some(PACKS_END));
        let mut next = Some(PACKS_START.to_vec());
        while let Some(start) = next.take() {
            cursor(&start, Some(PACKS_END), &mut |key, _| {
                if let Some(space) = key[PACKS_START.len()..].first_chunk() {
                    packs.spaces.insert(*space);
                    next = after(&pack_key(space));
                }
                ControlFlow::Break(())
            })?;
        }
        Ok(packs)
    }

    /// Returns true if no space has packs.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.spaces.is_empty()
    }

    /// Does what [`Stored::get`] does.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn get(
        &self,
        stored: &dyn Stored,
        keys: &[&[u8]],
    ) -> Result<Vec<Option<Vec<u8>>>, StorageError> {
        let mut values = stored.get(keys)?;
        let is_open = |index: &usize| values[*index].is_none() && self.covers(keys[*index]);
        let mut open = Vec::from_iter((0..keys.len()).filter(is_open));
        if open.is_empty() {
            return Ok(values);
        }
        open.sort_by_key(|index| keys[*index]);
        let mut packed = PackReader::new(stored);
        for index in open {
            packed.seek(keys[index])?;
            let found = packed.entry().filter(|(key, _)| *key == keys[index]);
            values[index] = found.map(|(_, value)| value.to_vec());
        }
        Ok(values)
    }

    /// Does what [`Stored::scan`] does.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn scan(
        &self,
        stored: &dyn Stored,
        start: &[u8],
        end: Option<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), StorageError> {
        if self.affects(start, end) {
            MergingCursor::new(stored, end).scan(self, start, end, visit)
        } else {
            stored.scan(start, end, visit)
        }
    }

    /// Does what [`Stored::scan_back`] does. No join needs that, so a range with packs is read
    /// whole.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn scan_back(
        &self,
        stored: &dyn Stored,
        start: &[u8],
        end: Option<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), StorageError> {
        if !self.affects(start, end) {
            return stored.scan_back(start, end, visit);
        }
        let mut entries = Vec::new();
        self.scan(stored, start, end, &mut |key, value| {
            entries.push((key.to_vec(), value.to_vec()));
            ControlFlow::Continue(())
        })?;
        let _ended_early = entries.iter().rev().try_for_each(|(key, value)| visit(key, value));
        Ok(())
    }

    /// Does what [`Stored::cursor`] does.
    pub fn cursor<'a>(&self, stored: &'a dyn Stored, end: Option<&[u8]>) -> Box<Scan<'a>> {
        if self.is_empty() {
            return stored.cursor(end);
        }
        let (packs, mut cursor) = (self.clone(), MergingCursor::new(stored, end));
        Box::new(move |start, end, visit| cursor.scan(&packs, start, end, visit))
    }

    /// Returns true if a key may be packed.
    fn covers(&self, key: &[u8]) -> bool {
        key.first_chunk().is_some_and(|space: &SpacePrefix| self.spaces.contains(space))
    }

    /// Returns true if a range may have packed entries, or the packs themselves.
    fn affects(&self, start: &[u8], end: Option<&[u8]>) -> bool {
        let overlaps = |prefix: &[u8]| {
            (start <= prefix || start.starts_with(prefix)) && end.is_none_or(|end| prefix < end)
        };
        overlaps(PACKS_START) || self.spaces.iter().any(|space| overlaps(space))
    }
}

impl<'a> MergingCursor<'a> {
    fn new(stored: &'a dyn Stored, end: Option<&[u8]>) -> MergingCursor<'a> {
        MergingCursor { stored, loose: stored.cursor(end), packed: None }
    }

    fn scan(
        &mut self,
        packs: &Packs,
        start: &[u8],
        end: Option<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), StorageError> {
        if !packs.affects(start, end) {
            return (self.loose)(start, end, visit);
        }

        // The spaces of operators come before the packs, which the scan then skips.
        let before_packs = end.map_or(PACKS_START, |end| end.min(PACKS_START));
        if start < before_packs && self.merge(start, before_packs, visit)?.is_break() {
            return Ok(());
        }
        let rest = start.max(PACKS_END);
        if end.is_none_or(|end| rest < end) { (self.loose)(rest, end, visit) } else { Ok(()) }
    }

    /// Visits the loose and the packed entries in `[start, end)`.
    fn merge(
        &mut self,
        start: &[u8],
        end: &[u8],
        visit: &mut Visit<'_>,
    ) -> Result<ControlFlow<()>, StorageError> {
        let packed = self.packed.get_or_insert_with(|| PackReader::new(self.stored));
        packed.seek(start)?;

        // Each loose entry follows the packed ones before it, and hides one with its key.
        let mut visit_loose = |key: &[u8], value: &[u8]| -> Result<_, StorageError> {
            if visit_packed(packed, key, visit)?.is_break() || visit(key, value).is_break() {
                return Ok(ControlFlow::Break(()));
            }
            if packed.entry().is_some_and(|(hidden, _)| hidden == key) {
                packed.advance()?;
            }
            Ok(ControlFlow::Continue(()))
        };
        let mut outcome = Ok(ControlFlow::Continue(()));
        (self.loose)(start, Some(end), &mut |key, value| {
            outcome = visit_loose(key, value);
            *outcome.as_ref().unwrap_or(&ControlFlow::Break(()))
        })?;
        match outcome? {
            ControlFlow::Continue(()) => visit_packed(packed, end, visit),
            ControlFlow::Break(()) => Ok(ControlFlow::Break(())),
        }
    }
}

/// Visits the packed entries from the reader's position up to `end`.
fn visit_packed(
    packed: &mut PackReader<'_>,
    end: &[u8],
    visit: &mut Visit<'_>,
) -> Result<ControlFlow<()>, StorageError> {
    while let Some((key, value)) = packed.entry().filter(|(key, _)| *key < end) {
        if visit(key, value).is_break() {
            return Ok(ControlFlow::Break(()));
        }
        packed.advance()?;
    }
    Ok(ControlFlow::Continue(()))
}
