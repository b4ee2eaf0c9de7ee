//! Finds the parts of the windows that are assembled at read time: the panes of hopping windows,
//! which [`super::hopping`] merges, and the adjacent sessions of several partitions.

use std::collections::{BTreeMap, BTreeSet};

use super::definition::WindowKind;
use super::error::FoldError;
use super::layout::{Layout, WindowLayout};
use super::merge::Merged;
use super::stored::KeyRange;

/// The most panes that a read looks up by their keys. It scans for more.
const LOOKED_UP_PANES_MAX: u64 = 1_024;

/// The panes of a definition with hopping windows.
///
/// A *block* is a span of one window's size that starts at a multiple of that size. A window thus
/// lies in at most two blocks.
pub(crate) struct Panes<'a> {
    window: &'a WindowLayout,
    slide: i64,
    size: i64,
}

pub(super) fn panes(layout: &Layout) -> Option<Panes<'_>> {
    let window = layout.window.as_ref()?;
    match window.kind {
        WindowKind::Hop { slide, size } => Some(Panes { window, slide, size }),
        WindowKind::Tumble { .. } | WindowKind::Zoned { .. } | WindowKind::Session { .. } => None,
    }
}

impl Panes<'_> {
    /// Returns the starts of the windows that contain a pane, latest first.
    fn windows(&self, pane: i64) -> impl Iterator<Item = i64> + use<> {
        let (slide, size) = (self.slide, self.size);
        let last = pane.div_euclid(slide).saturating_mul(slide);
        let starts = std::iter::successors(Some(last), move |start| start.checked_sub(slide));
        starts.take_while(move |start| pane < start.saturating_add(size))
    }

    /// Splits a key into its start and its other columns, unless the start is null.
    pub(super) fn split<'k>(&self, key: &'k [u8]) -> Option<(i64, &'k [u8])> {
        let start = self.window.start_in(key)?;
        Some((start, &key[self.window.key_of_start(start).len()..]))
    }

    pub(super) fn key(&self, start: i64, rest: &[u8]) -> Vec<u8> {
        [&self.window.key_of_start(start), rest].concat()
    }

    /// Returns true if the window that begins at `start` ends at or before `time`.
    pub(super) fn ends_by(&self, start: i64, time: i64) -> bool {
        start.saturating_add(self.size) <= time
    }

    /// Returns the number of the block that contains a time.
    pub(super) fn block(&self, time: i64) -> i64 {
        time.div_euclid(self.size)
    }

    /// Returns the keys of the first and the last pane in the block of a key. The windows that
    /// contain the first or the last are all that overlap the block, and those that contain the
    /// last are all that start in it.
    pub fn block_ends(&self, key: &[u8]) -> [Vec<u8>; 2] {
        let length = pane_length(self.slide, self.size);
        match self.split_at_block(key) {
            Some((first, _, rest)) => {
                [first, first.saturating_add(self.size - length)].map(|pane| self.key(pane, rest))
            }
            None => [key.to_vec(), key.to_vec()],
        }
    }

    /// Returns the keys that the same group can have earlier in the block of a key, latest first.
    pub fn earlier_in_block(&self, key: &[u8]) -> impl Iterator<Item = Vec<u8>> {
        let length = pane_length(self.slide, self.size).unsigned_abs() as usize;
        self.split_at_block(key).into_iter().flat_map(move |(first, start, rest)| {
            (first..=start).rev().step_by(length).skip(1).map(move |pane| self.key(pane, rest))
        })
    }

    /// Returns the start of a key's block, its own start and its other columns. A null start, or
    /// one whose block would begin before all time, has no block.
    fn split_at_block<'k>(&self, key: &'k [u8]) -> Option<(i64, i64, &'k [u8])> {
        let (start, rest) = self.split(key)?;
        Some((self.block(start).checked_mul(self.size)?, start, rest))
    }

    /// Returns a key that sorts the panes of one group together, and those by their time.
    pub fn by_group(&self, key: &[u8]) -> Vec<u8> {
        match self.split(key) {
            Some((_, rest)) => [&[1], rest, &key[..key.len() - rest.len()]].concat(),
            None => [&[0], key].concat(),
        }
    }

    /// Returns about how many windows contain a pane, but not an earlier one.
    pub fn count_added_windows(&self, earlier: &[u8], key: &[u8]) -> usize {
        let Some((pane, rest)) = self.split(key) else { return 1 };
        let earlier = self.split(earlier).filter(|(_, group)| *group == rest);
        let gap = earlier.map_or(u64::MAX, |(earlier, _)| pane.abs_diff(earlier));
        gap.min(self.size.unsigned_abs()).div_ceil(self.slide.unsigned_abs()) as usize
    }

    /// Divides the keys of windows by their group and the block in which they start.
    pub fn by_block(&self, windows: &[Vec<u8>]) -> Vec<Vec<Vec<u8>>> {
        let mut blocks: BTreeMap<_, Vec<Vec<u8>>> = BTreeMap::new();
        for key in windows {
            let place = match self.split(key) {
                Some((start, rest)) => (rest, Some(self.block(start))),
                None => (key.as_slice(), None),
            };
            blocks.entry(place).or_default().push(key.clone());
        }
        blocks.into_values().collect()
    }

    /// Returns the starts of the windows that contain any of some ascending panes, in order.
    pub(super) fn windows_over(&self, panes: impl Iterator<Item = i64>) -> Vec<i64> {
        let mut starts = Vec::new();
        for pane in panes {
            let (count, known) = (starts.len(), starts.last().copied());
            starts.extend(self.windows(pane).take_while(|start| known < Some(*start)));
            starts[count..].reverse();
        }
        starts
    }

    /// Returns the keys of the windows that contain any of some panes.
    pub(super) fn windows_with(&self, panes: &BTreeSet<Vec<u8>>) -> BTreeSet<Vec<u8>> {
        let mut keys = Vec::new();
        let mut groups: BTreeMap<&[u8], Vec<i64>> = BTreeMap::new();
        for key in panes {
            match self.split(key) {
                Some((pane, rest)) => groups.entry(rest).or_default().push(pane),
                None => keys.push(key.clone()),
            }
        }
        for (rest, panes) in groups {
            let starts = self.windows_over(panes.into_iter());
            keys.extend(starts.into_iter().map(|start| self.key(start, rest)));
        }
        keys.into_iter().collect()
    }

    /// Returns true if this many windows have so few panes that a read looks each one up.
    pub(super) fn are_looked_up(&self, window_count: usize) -> bool {
        let each = (self.size / pane_length(self.slide, self.size)).unsigned_abs();
        each.saturating_mul(window_count as u64) <= LOOKED_UP_PANES_MAX
    }

    /// Returns the keys of all panes that some windows can have, each once.
    pub(super) fn within<'k>(&self, windows: impl Iterator<Item = &'k Vec<u8>>) -> Vec<Vec<u8>> {
        let mut keys = Vec::new();
        let mut starts = BTreeSet::new();
        for key in windows {
            match self.split(key) {
                Some((start, rest)) => starts.extend([(rest, start)]),
                None => keys.push(key.clone()),
            }
        }

        // The windows of a group ascend, so each adds the panes after the end of the one before.
        let length = pane_length(self.slide, self.size).unsigned_abs() as usize;
        let mut previous: Option<(&[u8], i64)> = None;
        for (rest, start) in starts {
            let covered = previous.filter(|(group, _)| *group == rest);
            let first = covered.map_or(start, |(_, end)| end.max(start));
            let end = start.saturating_add(self.size);
            keys.extend((first..end).step_by(length).map(|pane| self.key(pane, rest)));
            previous = Some((rest, end));
        }
        keys
    }
}

/// Returns the greatest common divisor of the slide and the size of hopping windows.
#[must_use]
pub fn pane_length(slide: i64, size: i64) -> i64 {
    if size == 0 { slide } else { pane_length(size, slide % size) }
}

/// Returns a key range that covers the panes of all windows in `range`, and possibly more.
pub(super) fn pane_range(layout: &Layout, range: &KeyRange) -> KeyRange {
    let Some(panes) = panes(layout) else { return range.clone() };
    let start = match panes.window.start_in(&range.start) {
        Some(start) => panes.window.key_of_start(start),
        None => Vec::new(),
    };
    let end = range.end.as_ref().and_then(|end| {
        let last = panes.window.start_in(end)?;
        Some(panes.window.key_of_start(last.saturating_add(panes.size)))
    });
    KeyRange { start, end }
}

/// Returns disjoint key ranges that cover the panes of these windows, and possibly more.
pub(super) fn pane_ranges(layout: &Layout, keys: &[Vec<u8>]) -> Vec<KeyRange> {
    let Some(panes) = panes(layout) else { return Vec::new() };
    let mut starts: Vec<i64> = keys.iter().filter_map(|key| panes.window.start_in(key)).collect();
    starts.sort_unstable();
    starts.dedup();
    let mut ranges: Vec<KeyRange> = Vec::new();
    if starts.len() < keys.len() {
        // Groups whose window is null.
        ranges.push(KeyRange { start: vec![0], end: Some(vec![1]) });
    }
    for start in starts {
        let end = panes.window.key_of_start(start.saturating_add(panes.size));
        let start = panes.window.key_of_start(start);
        match ranges.last_mut() {
            Some(last) if last.end.as_ref().is_some_and(|end| start <= *end) => {
                last.end = Some(end);
            }
            Some(_) | None => ranges.push(KeyRange { start, end: Some(end) }),
        }
    }
    ranges
}

/// Merges sessions that are less than the gap apart and returns the remaining slots.
pub(super) fn sessions(layout: &Layout, groups: &mut Merged) -> Result<Vec<u32>, FoldError> {
    let Some(gap) = layout.session_gap() else { return Ok(groups.slots()) };
    // Key order puts the newest session of each group first.
    let mut keys: Vec<(Vec<u8>, u32)> =
        groups.slots().into_iter().map(|slot| (groups.key(slot), slot)).collect();
    keys.sort_unstable();
    let mut kept = Vec::new();
    let mut earlier: Option<(Vec<u8>, u32)> = None;
    for (key, slot) in keys.into_iter().rev() {
        let (prefix, start) = layout.session_in(&key)?;
        let prefix = prefix.to_vec();
        if let (Some((group, first)), Some(start)) = (&earlier, start)
            && *group == prefix
            && start.saturating_sub(groups.lasts[*first as usize]) < gap
        {
            let (first, mut bytes) = (*first, Vec::new());
            for states in groups.kept() {
                bytes.clear();
                states.encode(slot, &mut bytes);
                states.merge(first, &mut bytes.as_slice())?;
            }
            let last = groups.lasts[slot as usize];
            let merged = &mut groups.lasts[first as usize];
            *merged = (*merged).max(last);
            continue;
        }
        kept.push(slot);
        earlier = start.map(|_| (prefix, slot));
    }
    Ok(kept)
}
