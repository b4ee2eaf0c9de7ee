//! Reads groups from memory and storage.

use std::borrow::Cow;
use std::collections::HashSet;
use std::ops::ControlFlow;

use alluvium_core::ids::Offset;

use super::ahead::Superseded;
use super::assemble::panes;
use super::error::{DefinitionError, FoldError};
use super::merge::Merge;
use super::resident::{GroupHeader, SlotStatus};
use super::selection::KeyFilter;
use super::state::ViewState;
use super::stored::{KeyRange, StoredGroups};

/// The keys to read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Keys {
    /// All groups.
    All,
    /// The groups with these keys.
    These(Vec<Vec<u8>>),
    /// The groups in a key range.
    Range(KeyRange),
}

/// The result of [`ViewState::changed`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Changes {
    /// The offset up to which changes were returned. Pass it as `since` in the next call.
    pub next: Offset,
    /// The keys of sessions that were merged into others or got an earlier start.
    pub removed: Vec<Vec<u8>>,
    /// The offset from which removed keys are known. A reader that is behind it must reread all
    /// groups.
    pub removed_from: Offset,
}

/// A callback that receives the key, value and header of a stored group.
type VisitStored<'a> = dyn FnMut(&[u8], &[u8], GroupHeader) -> Result<(), FoldError> + 'a;

/// What a read needs besides the resident groups.
#[derive(Clone, Copy)]
pub(super) struct Source<'a> {
    pub stored: &'a dyn StoredGroups,
    /// The groups to leave out.
    pub superseded: Option<&'a Superseded<'a>>,
}

impl ViewState {
    /// Adds groups to `into`, excluding those past retention. For hopping windows, `keys` refers to
    /// assembled windows rather than panes.
    ///
    /// # Errors
    /// See [`FoldError`]. The state is unchanged.
    pub fn read(
        &self,
        keys: &Keys,
        stored: &dyn StoredGroups,
        into: &mut Merge,
    ) -> Result<(), FoldError> {
        self.read_from(keys, Source { stored, superseded: None }, into)
    }

    pub(super) fn read_from(
        &self,
        keys: &Keys,
        source: Source<'_>,
        into: &mut Merge,
    ) -> Result<(), FoldError> {
        self.check()?;
        into.raise_cutoff(self.cutoff());
        match keys {
            Keys::All => self.read_range(&KeyRange::all(), source, into),
            Keys::Range(range) => {
                let range = into.restrict(range);
                self.read_range(&range, source, into)
            }
            Keys::These(keys) => {
                let ranges = into.restrict_to(keys);
                let stored = match panes(&self.layout) {
                    None => Cow::Borrowed(keys),
                    Some(panes) if panes.are_looked_up(keys.len()) => {
                        Cow::Owned(panes.within(keys.iter()))
                    }
                    // These ranges have the panes of all groups.
                    Some(_) => {
                        return ranges.iter().try_for_each(|it| self.read_range(it, source, into));
                    }
                };
                self.read_keys(&Vec::from_iter(stored.iter().map(Vec::as_slice)), source, into)
            }
        }
    }

    /// Adds at most `max` groups that were changed by events at or after `since`, taking the oldest
    /// changes first.
    ///
    /// # Errors
    /// See [`FoldError`]. The state is unchanged.
    pub fn changed(
        &self,
        since: Offset,
        max: usize,
        stored: &dyn StoredGroups,
        into: &mut Merge,
    ) -> Result<Changes, FoldError> {
        self.check()?;
        into.raise_cutoff(self.cutoff());
        let mut next = self.row.next.0;
        let mut slots = self.visible(&KeyRange::all(), &KeyFilter::default())?;
        let changed_at = |slot: u32| self.resident.slots[slot as usize].changed_at;
        slots.retain(|&slot| since.0 < changed_at(slot));
        let mut groups = Vec::new();
        if since.0 < self.non_resident_changed {
            self.scan(&KeyRange::all(), stored, &mut |key, value, header| {
                if since.0 < header.changed_at {
                    groups.push((header.changed_at, key.to_vec(), value.to_vec()));
                }
                // One more than `max` is kept, which tells that some are left for the next call.
                if max.saturating_mul(2).max(2) < groups.len() {
                    groups.select_nth_unstable_by_key(max, |(changed_at, ..)| *changed_at);
                    groups.truncate(max + 1);
                }
                Ok(())
            })?;
        }
        // An event changes one group, so no two groups have the same offset.
        let mut all: Vec<u64> = slots.iter().map(|&slot| changed_at(slot)).collect();
        all.extend(groups.iter().map(|(changed_at, ..)| changed_at));
        if max < all.len() {
            let (_, &mut last, _) = all.select_nth_unstable(max.max(1) - 1);
            next = last;
        }
        slots.retain(|&slot| changed_at(slot) <= next);
        let source = Source { stored, superseded: None };
        self.add_slots(slots, source, into)?;
        for (_, key, value) in groups.iter().filter(|(changed_at, ..)| *changed_at <= next) {
            self.add_group(key, value, source, into)?;
        }
        let (removed, removed_from) = match self.sessions.removed_between(since.0, next) {
            // Only sessions are ever removed, so any other view has forgotten nothing.
            _ if self.layout.session_gap().is_none() => (Vec::new(), self.row.start.0),
            (_, from) if since.0 < from => self.tombstones_between(since.0, next, stored)?,
            recent => recent,
        };
        Ok(Changes { next: Offset(next), removed, removed_from: Offset(removed_from) })
    }

    pub(crate) fn cutoff(&self) -> Option<i64> {
        self.layout.window.as_ref()?.cutoff(self.row.newest)
    }

    fn read_range(
        &self,
        range: &KeyRange,
        source: Source<'_>,
        into: &mut Merge,
    ) -> Result<(), FoldError> {
        self.add_slots(self.visible(range, into.filter())?, source, into)?;
        self.scan(range, source.stored, &mut |key, value, _| {
            if into.passes(key)? { self.add_group(key, value, source, into) } else { Ok(()) }
        })
    }

    /// Adds resident groups with their spilled values.
    fn add_slots(
        &self,
        mut slots: Vec<u32>,
        source: Source<'_>,
        into: &mut Merge,
    ) -> Result<(), FoldError> {
        let (resident, mut buffer) = (&self.resident, Vec::new());
        if let Some(superseded) = source.superseded {
            slots.retain(|&slot| {
                !superseded.contains(resident.table.key_in(slot, &mut buffer), resident.last(slot))
            });
        }
        let spilled: Vec<u32> =
            slots.extract_if(.., |slot| resident.slots[*slot as usize].spilled).collect();
        into.add_resident(resident, &slots)?;
        for slot in spilled {
            into.merge_resident(resident, &[slot])?;
            self.read_spilled(resident.table.key_in(slot, &mut buffer), source.stored, into)?;
        }
        Ok(())
    }

    /// Adds a stored group with its spilled values.
    fn add_group(
        &self,
        key: &[u8],
        value: &[u8],
        source: Source<'_>,
        into: &mut Merge,
    ) -> Result<(), FoldError> {
        let header = GroupHeader::take(self.layout.session_gap().is_some(), &mut &*value)?;
        if source.superseded.is_some_and(|superseded| superseded.contains(key, header.last)) {
            return Ok(());
        }
        into.add_stored(key, value)?;
        if header.spilled { self.read_spilled(key, source.stored, into) } else { Ok(()) }
    }

    pub(super) fn read_keys(
        &self,
        keys: &[&[u8]],
        source: Source<'_>,
        into: &mut Merge,
    ) -> Result<(), FoldError> {
        let mut slots = Vec::new();
        let mut missing = Vec::new();
        for &key in keys {
            match self.resident.table.find(key) {
                Some(slot) if self.is_visible(slot, key) => slots.push(slot),
                Some(_) => {}
                None => missing.push(key),
            }
        }
        slots.sort_unstable();
        slots.dedup();
        self.add_slots(slots, source, into)?;
        if self.non_resident == 0 {
            return Ok(());
        }
        missing.sort_unstable();
        missing.dedup();
        missing.retain(|key| !self.sessions.is_removed(key));
        let is_session = self.layout.session_gap().is_some();
        for (key, value) in missing.iter().zip(source.stored.get(&missing)?) {
            let Some(value) = value else { continue };
            let header = GroupHeader::take(is_session, &mut value.as_slice())?;
            if !self.layout.is_dropped(key, header.last, self.cutoff()) {
                self.add_group(key, &value, source, into)?;
            }
        }
        Ok(())
    }

    /// Returns the slots of the resident groups in `range` that pass `filter`.
    fn visible(&self, range: &KeyRange, filter: &KeyFilter) -> Result<Vec<u32>, FoldError> {
        let cutoff = self.cutoff();
        let any_key =
            range.start.is_empty() && range.end.is_none() && cutoff.is_none() && filter.is_empty();
        let (codec, mut buffer, mut found) = (&self.layout.codec, Vec::new(), Vec::new());
        for number in self.slots_around(range) {
            let slot = &self.resident.slots[number as usize];
            if slot.status == SlotStatus::Gone || slot.changed_at == 0 {
                continue;
            }
            if !any_key {
                let key = self.resident.table.key_in(number, &mut buffer);
                let passes = range.contains(key)
                    && filter.passes(codec, key).map_err(DefinitionError::from)?
                    && self.is_visible(number, key);
                if !passes {
                    continue;
                }
            }
            found.push(number);
        }
        Ok(found)
    }

    /// Returns slots in ascending order, among which are those of all resident groups in `range`.
    fn slots_around(&self, range: &KeyRange) -> impl Iterator<Item = u32> {
        // Only sessions have an index by key.
        let index = self.sessions.index.as_ref().filter(|_| !range.start.is_empty());
        let indexed = index.into_iter().flat_map(|index| index.range(range.start.clone()..));
        let indexed = indexed.take_while(|(key, _)| range.contains(key));
        let mut indexed = Vec::from_iter(indexed.map(|(_, slot)| *slot));
        indexed.sort_unstable();
        let unindexed = if index.is_some() { 0 } else { self.resident.slots.len() };
        indexed.into_iter().chain((0..).take(unindexed))
    }

    fn is_visible(&self, number: u32, key: &[u8]) -> bool {
        let last = self.resident.last(number);
        self.resident.slots[number as usize].changed_at != 0
            && !self.layout.is_dropped(key, last, self.cutoff())
    }

    /// Visits the non-resident groups in `range`.
    fn scan(
        &self,
        range: &KeyRange,
        stored: &dyn StoredGroups,
        visit: &mut VisitStored<'_>,
    ) -> Result<(), FoldError> {
        if self.non_resident == 0 {
            return Ok(());
        }
        let is_session = self.layout.session_gap().is_some();
        let cutoff = self.cutoff();
        let removed: HashSet<&[u8]> = self.sessions.removed_keys().collect();
        let mut result = Ok(());
        stored.scan(range, &mut |key, value| {
            if self.resident.table.find(key).is_some() || removed.contains(key) {
                return ControlFlow::Continue(());
            }
            let visited = GroupHeader::take(is_session, &mut &*value).and_then(|header| {
                if self.layout.is_dropped(key, header.last, cutoff) {
                    return Ok(());
                }
                visit(key, value, header)
            });
            match visited {
                Ok(()) => ControlFlow::Continue(()),
                Err(error) => {
                    result = Err(error);
                    ControlFlow::Break(())
                }
            }
        })?;
        result
    }
}
