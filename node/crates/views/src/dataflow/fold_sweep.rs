//! Chooses the groups that the operator of a fold merges in one slice of a sweep.
//!
//! A sweep visits the keys of the folded groups and of the rows that were passed on, in order.
//! Hopping windows share their panes, so they are merged a [block](Panes) at a time: the first key
//! that a group has in a block stands for all, and the others are skipped.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use super::state::{ENTRY_OVERHEAD, Space, StorageError};
use crate::fold::{Panes, ViewState};

/// The prefix of the deferred panes, in the map of the cursor.
const DEFERRED: &[u8] = &[0];

/// The key at which a sweep goes on, unless it has ended.
type Next = Option<Vec<u8>>;

/// The state that a sweep visits.
pub(super) struct Sweep<'a> {
    /// The state of each partition.
    pub states: &'a [ViewState],
    pub folded: &'a Space<'a>,
    /// The prefix of each partition's groups in `folded`.
    pub prefixes: Vec<Vec<u8>>,
    pub passed: &'a Space<'a>,
    /// The number of panes in a hopping window, and otherwise 1.
    pub panes: usize,
}

/// The maps that have a key.
#[derive(Clone, Copy, Default)]
struct Found {
    is_folded: bool,
    is_passed: bool,
}

impl Sweep<'_> {
    /// Adds the next groups of a sweep over all of them, as if events had changed them.
    pub fn add_changed(
        &self,
        from: &[u8],
        bytes_max: usize,
        changed: &mut BTreeSet<Vec<u8>>,
    ) -> Result<Next, StorageError> {
        let (keys, next) = self.slice(from, bytes_max)?;
        let Some(panes) = self.states[0].panes() else {
            changed.extend(keys.into_keys());
            return Ok(next);
        };
        let mut bytes = 0;
        for (key, found) in keys {
            if bytes_max < bytes {
                return Ok(Some(key));
            }
            if found.is_folded && is_first(&panes, &key, self.folded, &self.prefixes)? {
                changed.extend(panes.block_ends(&key));
                bytes += bytes_of(&key, 2 * self.panes);
            } else if found.is_passed && is_first(&panes, &key, self.passed, &[Vec::new()])? {
                // The windows that start in the block may have lost all their panes.
                let [_, last] = panes.block_ends(&key);
                changed.insert(last);
                bytes += bytes_of(&key, self.panes);
            }
        }
        Ok(next)
    }

    /// Adds the next rows of a sweep over those that retention may have dropped.
    pub fn add_oldest(
        &self,
        from: &[u8],
        bytes_max: usize,
        oldest: &mut Vec<Vec<u8>>,
    ) -> Result<Next, StorageError> {
        let (keys, next) = self.slice(from, bytes_max)?;
        if self.states[0].panes().is_none() {
            oldest.extend(keys.into_keys());
            return Ok(next);
        }

        // The first window that remains ends the sweep, and is the only one whose panes are read.
        let mut keys = keys.into_iter().filter(|(_, found)| found.is_passed).map(|(key, _)| key);
        for key in keys.by_ref() {
            let is_dropped = self.states.iter().any(|state| state.has_dropped_hop(&key));
            oldest.push(key);
            if !is_dropped {
                break;
            }
        }
        Ok(keys.next().or(next))
    }

    /// Estimates the memory for the hopping windows that contain some panes.
    pub fn window_bytes(&self, changed: &BTreeSet<Vec<u8>>) -> usize {
        let Some(panes) = self.states[0].panes() else { return 0 };
        let mut keys = Vec::from_iter(changed.iter().map(Vec::as_slice));
        keys.sort_by_cached_key(|key| panes.by_group(key));
        let earlier = std::iter::once(&[][..]).chain(keys.iter().copied());
        let each = earlier.zip(&keys);
        each.map(|(earlier, key)| bytes_of(key, panes.count_added_windows(earlier, key))).sum()
    }

    /// Stores changed panes for [`Sweep::add_deferred`]. None of them may be stored already.
    pub fn defer(&self, deferred: &mut Space<'_>, changed: &BTreeSet<Vec<u8>>) {
        let Some(panes) = self.states[0].panes() else { return };
        let sorted = BTreeMap::from_iter(changed.iter().map(|key| (panes.by_group(key), key)));
        for (place, key) in sorted {
            deferred.set(&[DEFERRED, &place].concat(), None, Some(key));
        }
    }

    /// Moves the next deferred panes to `changed`, a group at a time.
    pub fn add_deferred(
        &self,
        deferred: &mut Space<'_>,
        from: &[u8],
        bytes_max: usize,
        changed: &mut BTreeSet<Vec<u8>>,
    ) -> Result<Next, StorageError> {
        let Some(panes) = self.states[0].panes() else { return Ok(None) };
        let mut taken: Vec<(Vec<u8>, Vec<u8>)> = Vec::new();
        let mut next = None;
        let mut bytes = 0;
        deferred.scan_from(DEFERRED, &[DEFERRED, from].concat(), &mut |place, key| {
            // The panes of a block share most of their windows, so a slice has all or none.
            let earlier = taken.last().map_or(&[][..], |(_, earlier)| earlier);
            if bytes_max < bytes && panes.block_ends(earlier) != panes.block_ends(key) {
                next = Some(place[DEFERRED.len()..].to_vec());
                return ControlFlow::Break(());
            }
            bytes += bytes_of(key, panes.count_added_windows(earlier, key));
            taken.push((place.to_vec(), key.to_vec()));
            ControlFlow::Continue(())
        })?;
        for (place, key) in taken {
            deferred.set(&place, Some(key.len()), None);
            changed.insert(key);
        }
        Ok(next)
    }

    /// Returns the keys from `from` on whose entries take about `bytes_max`.
    fn slice(
        &self,
        from: &[u8],
        bytes_max: usize,
    ) -> Result<(BTreeMap<Vec<u8>, Found>, Next), StorageError> {
        let share = bytes_max / (self.prefixes.len() + 1);
        let mut keys: BTreeMap<Vec<u8>, Found> = BTreeMap::new();
        let (passed, mut end) = first_keys(self.passed, &[], from, share)?;
        for key in passed {
            keys.entry(key).or_default().is_passed = true;
        }
        for prefix in &self.prefixes {
            let (folded, next) = first_keys(self.folded, prefix, from, share)?;
            for key in folded {
                keys.entry(key).or_default().is_folded = true;
            }
            end = end.into_iter().chain(next).min();
        }
        keys.retain(|key, _| end.as_ref().is_none_or(|end| key < end));
        Ok((keys, end))
    }
}

/// Estimates the memory for some rows of hopping windows, or for as many panes.
fn bytes_of(key: &[u8], count: usize) -> usize {
    2 * (ENTRY_OVERHEAD + key.len()) * count
}

/// Returns true if the group of a key has no earlier entry in its block, below any of `prefixes`.
fn is_first(
    panes: &Panes<'_>,
    key: &[u8],
    space: &Space<'_>,
    prefixes: &[Vec<u8>],
) -> Result<bool, StorageError> {
    // Each round looks twice as far back, so the search costs about as much as the gap is long.
    let mut earlier = panes.earlier_in_block(key);
    let mut count = 1;
    loop {
        let nearest = Vec::from_iter(earlier.by_ref().take(count));
        if nearest.is_empty() {
            return Ok(true);
        }
        for prefix in prefixes {
            let keys = Vec::from_iter(nearest.iter().rev().map(|key| [&prefix[..], key].concat()));
            let found = space.get(&Vec::from_iter(keys.iter().map(Vec::as_slice)))?;
            if found.iter().any(Option::is_some) {
                return Ok(false);
            }
        }
        count *= 2;
    }
}

/// Returns the keys below `prefix` from `from` on, until their entries exceed `bytes_max`.
pub(super) fn first_keys(
    space: &Space<'_>,
    prefix: &[u8],
    from: &[u8],
    bytes_max: usize,
) -> Result<(Vec<Vec<u8>>, Next), StorageError> {
    let mut keys = Vec::new();
    let mut next = None;
    let mut bytes = 0;
    space.scan_from(prefix, &[prefix, from].concat(), &mut |key, value| {
        let key = key[prefix.len()..].to_vec();
        if bytes_max < bytes {
            next = Some(key);
            return ControlFlow::Break(());
        }
        bytes += 2 * (ENTRY_OVERHEAD + key.len() + value.len());
        keys.push(key);
        ControlFlow::Continue(())
    })?;
    Ok((keys, next))
}
