//! Turns the writes of a step into those of a store with packs.
//!
//! Only a *run* is packed: new entries between which nothing is stored. Keys that grow, such as ids
//! and times, form long runs, also behind each of many join keys. Random keys form none, so their
//! space gets no packs, and its reads need no second cursor.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use alluvium_core::arena::ByteStrings;

use super::format::{self, ENTRY_BYTES_MAX, Entry, pack_key};
use super::reader::PackReader;
use super::{Packs, SpacePrefix};
use crate::dataflow::state::{StorageError, Stored, Writes, after};

/// A step offers the new entries of a space for packing if it has this many. A smaller step would
/// spend more on the search for runs.
pub const OFFERED_ENTRIES_MIN: usize = 1_024;

/// The fewest entries of a run.
const RUN_ENTRIES_MIN: usize = 32;

/// A space gets its first pack once it stores at least one in this many of the offered entries. In
/// a space that is nearly empty, any keys form runs.
const STORED_RATIO_MAX: usize = 4;

type Entries = BTreeMap<Vec<u8>, Vec<u8>>;

/// The entries of each pack that a write changes, as it leaves them, by the pack's former key.
type Edits = BTreeMap<Vec<u8>, Entries>;

impl Packs {
    /// Returns what the store must write in place of `writes`, unless that is the same, and the
    /// spaces that have packs afterwards.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn translate(
        &self,
        stored: &dyn Stored,
        writes: &Writes,
    ) -> Result<Option<(Writes, Packs)>, StorageError> {
        let entry = |index: &usize| writes.puts.at(*index);
        let is_small = |(key, value): Entry<'_>| key.len() + value.len() <= ENTRY_BYTES_MAX;

        // Find the runs among the offered entries of each space.
        let mut offered = writes.packable.clone();
        offered.retain(|index| is_small(entry(index)));
        let space_of = |index: &usize| entry(index).0.first_chunk().copied();
        let mut runs = Vec::new();
        let mut spaces = Vec::new();
        for indexes in offered.chunk_by(|one, other| space_of(one) == space_of(other)) {
            let Some(space) = space_of(&indexes[0]) else { continue };
            let found = self.runs(stored, space, indexes, |index| entry(index).0)?;
            spaces.extend(found.first().map(|_| space));
            runs.extend(found);
        }
        runs.sort_by_key(|run| entry(&run[0]).0);

        // Take the deleted entries out of their packs.
        let mut edits = Edits::new();
        self.remove(stored, &writes.deletes, &mut edits)?;
        if runs.is_empty() && edits.is_empty() {
            return Ok(None);
        }

        // A run lies either between two entries of one pack, or between two packs.
        let mut translated = Writes { deletes: writes.deletes.clone(), ..Writes::default() };
        let mut is_packed = vec![false; writes.puts.len()];
        let mut packed = PackReader::new(stored);
        for run in runs {
            run.iter().for_each(|index| is_packed[*index] = true);
            let entries = run.iter().map(entry);
            match edited(&mut packed, entry(&run[0]).0, &mut edits)? {
                Some(pack) => pack.extend(entries.map(|(key, value)| (key.into(), value.into()))),
                None => format::encode(entries, &mut translated.puts),
            }
        }
        for (last, entries) in edits {
            translated.deletes.extend((!entries.contains_key(&last)).then(|| pack_key(&last)));
            let entries = entries.iter().map(|(key, value)| (&key[..], &value[..]));
            format::encode(entries, &mut translated.puts);
        }
        let loose = writes.puts.iter().zip(is_packed).filter(|(_, is_packed)| !is_packed);
        translated.puts.extend(loose.map(|(put, _)| put));
        let spaces = BTreeSet::from_iter(self.spaces.iter().copied().chain(spaces));
        Ok(Some((translated, Packs { spaces })))
    }

    /// Returns the runs among the new entries of a space, whose keys ascend.
    fn runs<'a, 'k>(
        &self,
        stored: &dyn Stored,
        space: SpacePrefix,
        offered: &'a [usize],
        key_of: impl Fn(&usize) -> &'k [u8],
    ) -> Result<Vec<&'a [usize]>, StorageError> {
        let end = after(&space);
        let mut cursor = self.cursor(stored, end.as_deref());
        let mut runs = Vec::new();
        let mut rest = offered;
        let mut skipped = 0;
        while RUN_ENTRIES_MIN <= rest.len() {
            // Count the new entries before the next stored one.
            let mut count = rest.len();
            cursor(key_of(&rest[0]), end.as_deref(), &mut |next, _| {
                count = rest.partition_point(|index| key_of(index) < next);
                ControlFlow::Break(())
            })?;

            // After each miss, the search skips twice as far, so random keys cost few seeks.
            if RUN_ENTRIES_MIN <= count {
                runs.push(&rest[..count]);
                skipped = 0;
            } else {
                skipped = (2 * skipped).max(count).max(1);
                count = skipped.min(rest.len());
            }
            rest = &rest[count..];
        }

        // The first packs of a space must be worth the second cursor of all later reads.
        let packed_count: usize = runs.iter().map(|run| run.len()).sum();
        let is_worthwhile = self.spaces.contains(&space)
            || (offered.len() <= 2 * packed_count
                && has_entries(stored, space, offered.len() / STORED_RATIO_MAX)?);
        Ok(if is_worthwhile { runs } else { Vec::new() })
    }

    fn remove(
        &self,
        stored: &dyn Stored,
        deletes: &ByteStrings,
        edits: &mut Edits,
    ) -> Result<(), StorageError> {
        let mut keys = Vec::from_iter(deletes.iter().filter(|key| self.covers(key)));
        if keys.is_empty() {
            return Ok(());
        }
        keys.sort();
        let mut packed = PackReader::new(stored);
        for key in keys {
            packed.seek(key)?;
            if packed.entry().is_some_and(|(found, _)| found == key)
                && let Some(pack) = edited(&mut packed, key, edits)?
            {
                pack.remove(key);
            }
        }
        Ok(())
    }
}

/// Returns the entries of the pack in whose range a key lies, for the caller to change.
fn edited<'a>(
    packed: &mut PackReader<'_>,
    key: &[u8],
    edits: &'a mut Edits,
) -> Result<Option<&'a mut Entries>, StorageError> {
    packed.seek(key)?;
    let Some(pack) = packed.pack().filter(|pack| pack.first_key() <= key) else { return Ok(None) };
    let copy = || pack.entries().map(|(key, value)| (key.to_vec(), value.to_vec())).collect();
    Ok(Some(edits.entry(pack.last_key().to_vec()).or_insert_with(copy)))
}

/// Returns true if a space has at least this many loose entries.
fn has_entries(
    stored: &dyn Stored,
    space: SpacePrefix,
    count: usize,
) -> Result<bool, StorageError> {
    let mut found = 0;
    stored.scan(&space, after(&space).as_deref(), &mut |_, _| {
        found += 1;
        if found < count { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    Ok(count <= found)
}
