//! Assembles windows at read time: hopping windows from their panes, and sessions from the adjacent
//! sessions of several partitions.

use std::collections::BTreeSet;

use super::definition::WindowKind;
use super::error::FoldError;
use super::layout::{Layout, WindowLayout};
use super::merge::{Merged, Wanted};
use super::stored::KeyRange;

/// The panes of a definition with hopping windows.
pub(super) struct Panes<'a> {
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
    fn split<'k>(&self, key: &'k [u8]) -> Option<(i64, &'k [u8])> {
        let start = self.window.start_in(key)?;
        Some((start, &key[self.window.key_of_start(start).len()..]))
    }

    fn key(&self, start: i64, rest: &[u8]) -> Vec<u8> {
        [&self.window.key_of_start(start), rest].concat()
    }

    /// Returns the keys of the windows that contain a pane.
    pub fn windows_with(&self, key: Vec<u8>) -> Vec<Vec<u8>> {
        let Some((pane, rest)) = self.split(&key) else { return vec![key] };
        self.windows(pane).map(|start| self.key(start, rest)).collect()
    }

    /// Returns the keys of all panes that some windows can have, each once.
    pub fn within(&self, windows: &[Vec<u8>]) -> Vec<Vec<u8>> {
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

/// Builds the wanted windows in the empty table `whole` by merging their panes, earliest first.
pub(super) fn windows(
    layout: &Layout,
    groups: &Merged,
    wanted: &Wanted,
    mut whole: Merged,
) -> Result<Merged, FoldError> {
    let Some(panes) = panes(layout) else { return Ok(whole) };
    let mut slots: Vec<(Vec<u8>, u32)> =
        groups.slots().into_iter().map(|slot| (groups.key(slot), slot)).collect();
    slots.sort_unstable();
    for (key, number) in slots {
        let Some((pane, rest)) = panes.split(&key) else {
            if wanted.contains(&key) {
                let slot = whole.slot(&key);
                whole.merge(&[slot], &groups.states, &[number])?;
            }
            continue;
        };
        for start in panes.windows(pane) {
            let window = panes.key(start, rest);
            if wanted.contains(&window) {
                let slot = whole.slot(&window);
                whole.merge(&[slot], &groups.states, &[number])?;
            }
        }
    }
    Ok(whole)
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
