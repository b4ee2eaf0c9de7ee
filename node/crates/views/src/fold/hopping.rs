//! Merges panes into hopping windows, with a few merges for each window however many panes it has.
//!
//! A window is the end of one [block](Panes) followed by the beginning of the next. The windows of
//! a group share those parts: each suffix of a block extends the next shorter one, as does each
//! prefix.
//!
//! Invariant: panes are merged earliest first, and in a way that depends only on the panes of the
//! window. Its result thus has the same bits whichever other windows are read with it.

use std::ops::Range;

use super::assemble::{Panes, panes};
use super::error::FoldError;
use super::layout::Layout;
use super::merge::{Merged, Wanted};

/// The most panes that a window merges one by one. Shared parts cost about as much.
const SINGLE_PANES_MAX: usize = 4;

/// A stored pane.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Pane<'a> {
    /// The other columns of its key.
    group: &'a [u8],
    start: i64,
    slot: u32,
}

/// A window that is made of shared parts.
struct Window {
    slot: u32,
    /// Its panes in the block in which it starts, as positions among those of its group.
    suffix: Range<usize>,
    /// Its panes in the next block.
    prefix: Range<usize>,
}

struct Assembly<'a> {
    panes: Panes<'a>,
    stored: &'a Merged,
    wanted: &'a Wanted,
    whole: Merged,
    /// The shared part, in slot 0.
    part: Merged,
    /// The place in which the next longer suffix is merged.
    spare: Merged,
}

/// Returns the wanted windows of some panes, or `None` if the definition has no panes.
pub(super) fn windows(
    layout: &Layout,
    stored: &Merged,
    wanted: &Wanted,
) -> Result<Option<Merged>, FoldError> {
    let Some(panes) = panes(layout) else { return Ok(None) };
    let empty = || Merged::new(layout, &stored.kept);
    let mut assembly =
        Assembly { panes, stored, wanted, whole: empty()?, part: empty()?, spare: empty()? };

    let keys = Vec::from_iter(stored.slots().into_iter().map(|slot| (stored.key(slot), slot)));
    let mut all = Vec::with_capacity(keys.len());
    for (key, slot) in &keys {
        match assembly.panes.split(key) {
            Some((start, group)) => all.push(Pane { group, start, slot: *slot }),
            // The events without a time have one window, which is null.
            None if wanted.contains(key) => {
                let window = assembly.whole.slot(key);
                assembly.whole.merge(&[window], &stored.states, &[*slot])?;
            }
            None => {}
        }
    }
    all.sort_unstable();
    for group in all.chunk_by(|one, next| one.group == next.group) {
        let long = assembly.add_short_windows(group)?;
        assembly.add_suffixes(group, &long)?;
        assembly.add_prefixes(group, &long)?;
    }
    Ok(Some(assembly.whole))
}

impl Assembly<'_> {
    /// Gives each wanted window of a group a slot, and merges those with few panes. Returns the
    /// others in order.
    fn add_short_windows(&mut self, group: &[Pane<'_>]) -> Result<Vec<Window>, FoldError> {
        let panes = &self.panes;
        let mut long = Vec::new();
        for start in panes.windows_over(group.iter().map(|pane| pane.start)) {
            let key = panes.key(start, group[0].group);
            if !self.wanted.contains(&key) {
                continue;
            }
            let slot = self.whole.slot(&key);
            let first = group.partition_point(|pane| pane.start < start);
            let end = group.partition_point(|pane| !panes.ends_by(start, pane.start));
            if end - first <= SINGLE_PANES_MAX {
                for pane in &group[first..end] {
                    self.whole.merge(&[slot], &self.stored.states, &[pane.slot])?;
                }
            } else {
                let block = panes.block(start);
                let split = group[..end].partition_point(|pane| panes.block(pane.start) <= block);
                long.push(Window { slot, suffix: first..split, prefix: split..end });
            }
        }
        Ok(long)
    }

    /// Merges the suffix of each window into it, from the shortest of a block to the longest.
    fn add_suffixes(&mut self, group: &[Pane<'_>], windows: &[Window]) -> Result<(), FoldError> {
        for block in windows.chunk_by(|one, next| one.suffix.end == next.suffix.end) {
            self.part.reset_to_one_slot();
            let mut first = block[0].suffix.end;
            for window in block.iter().rev().filter(|window| !window.suffix.is_empty()) {
                for pane in group[window.suffix.start..first].iter().rev() {
                    self.spare.reset_to_one_slot();
                    self.spare.merge(&[0], &self.stored.states, &[pane.slot])?;
                    self.spare.merge(&[0], &self.part.states, &[0])?;
                    std::mem::swap(&mut self.part, &mut self.spare);
                }
                first = window.suffix.start;
                self.whole.merge(&[window.slot], &self.part.states, &[0])?;
            }
        }
        Ok(())
    }

    /// Merges the prefix of each window into it, from the shortest of a block to the longest.
    fn add_prefixes(&mut self, group: &[Pane<'_>], windows: &[Window]) -> Result<(), FoldError> {
        for block in windows.chunk_by(|one, next| one.prefix.start == next.prefix.start) {
            self.part.reset_to_one_slot();
            let mut end = block[0].prefix.start;
            for window in block.iter().filter(|window| !window.prefix.is_empty()) {
                for pane in &group[end..window.prefix.end] {
                    self.part.merge(&[0], &self.stored.states, &[pane.slot])?;
                }
                end = window.prefix.end;
                self.whole.merge(&[window.slot], &self.part.states, &[0])?;
            }
        }
        Ok(())
    }
}
