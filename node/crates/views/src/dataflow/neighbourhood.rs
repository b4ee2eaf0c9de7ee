//! Evaluates window functions with a bounded [`Reach`] on the rows near a change only.
//!
//! The *neighbourhood* N of some changes has the changed rows, the rows between them, and a margin
//! on each side. Let `f(N)` be its rows with the values that they would have if N were a whole
//! partition. Then
//!
//! ```text
//! Δresult = Σ (f(N + ΔN) − f(N))     over the neighbourhoods
//! ```
//!
//! A row that reads a changed row has all that it reads within N, so both of its values are right.
//! Any other row has the same value in both terms, which cancel. It does no harm that this value is
//! wrong near the edge. With `lag`, if `c` is inserted into `a, b, d, e`:
//!
//! ```text
//! old: (b, null) (d, b)      new: (b, null) (c, b) (d, c)      difference: +(c, b) −(d, b) +(d, c)
//! ```
//!
//! A change that lies within the margin of an earlier one joins its neighbourhood. No row therefore
//! reads the changes of two neighbourhoods, and each can be evaluated as if it were the only one.

use std::ops::ControlFlow;
use std::sync::Arc;

use arrow::array::Array;

use super::changes::{Changes, conform, take_all};
use super::context::{Context, StepError};
use super::footprint::Footprint;
use super::reach::Reach;
use super::spill::WindowFunction;
use super::state::{Copies, CopiesUpdate, Cursor, Space, StorageError};
use super::window::{Change, Functions, Window, by_partition};

/// Window functions that read only the rows near their own.
#[derive(Debug)]
pub struct Frames {
    /// Each value must be a function of the rows within `reach`, bit for bit, wherever evaluation
    /// begins. So must each failure, which quarantines only its own row.
    pub functions: Vec<Arc<dyn WindowFunction>>,
    /// The widest reach of the functions.
    pub reach: Reach,
    /// The columns in which the functions pass over any number of nulls.
    pub sparse_columns: Vec<usize>,
    /// True if the functions as written, evaluated on whole partitions, could give other rows.
    /// State that was computed in that way must not be continued.
    pub differs_from_whole_partitions: bool,
}

/// Consecutive rows of a partition, before and after a step.
struct Neighbourhood<'a> {
    window: &'a Window,
    reach: Reach,
    entries: Vec<Entry>,
    /// The memory that both versions will take.
    footprint: Footprint,
    /// Reading ends once that exceeds this, because the changes are going to spill.
    bytes_max: usize,
}

/// A row with its copies in both versions.
struct Entry {
    row: Vec<u8>,
    old_count: i64,
    copies: Copies,
}

/// One version of a neighbourhood, as the functions see it.
#[derive(Default)]
struct Expansion {
    /// For each copy, the index of its entry.
    indexes: Vec<u32>,
    weights: Vec<i64>,
}

impl Frames {
    /// See [`super::Graph::description`]. The reach does not show in the state.
    pub(super) fn description(&self) -> String {
        let suffix = if self.differs_from_whole_partitions { " by frame" } else { "" };
        format!("{}{suffix}", self.functions.len())
    }

    /// Stores sorted changes, and returns both versions of their neighbourhoods. Returns `None`,
    /// and stores nothing, if they must spill.
    pub(super) fn apply(
        &self,
        window: &Window,
        changes: &[Change<'_>],
        space: &mut Space<'_>,
        context: &mut Context<'_>,
    ) -> Result<Option<Changes>, StepError> {
        // Read the neighbourhoods. They ascend, so one cursor serves all forward scans.
        let mut neighbourhoods = Vec::new();
        let mut cursor = space.cursor(changes[changes.len() - 1].partition);
        for mut rest in by_partition(changes) {
            let bytes_max = window.spill_bytes(rest, context);
            while let Some(first) = rest.first() {
                let mut near = Neighbourhood::new(window, self.reach, bytes_max);
                near.read_before(space, first)?;
                let taken = near.read_onwards(&mut cursor, rest)?;
                if bytes_max < near.footprint.bytes() {
                    return Ok(None);
                }
                context.spend(near.footprint.bytes())?;
                neighbourhoods.push(near);
                rest = &rest[taken..];
            }
        }
        drop(cursor);

        // Decode all rows at once, and evaluate each version by itself.
        let entries = neighbourhoods.iter().flat_map(|near| &near.entries);
        let decoded = window.rows.decode(entries.map(|entry| entry.row.as_slice()))?;
        let mut parts = Vec::new();
        let mut start = 0;
        for near in &neighbourhoods {
            let versions = near.versions(start).into_iter();
            for Expansion { indexes, weights } in versions.filter(|it| !it.weights.is_empty()) {
                let columns = take_all(decoded.columns(), &indexes)?;
                let rows = conform(&window.rows.schema, columns, indexes.len())?;
                let Some(part) = window.with_values(&self.functions, &rows, weights, context)
                else {
                    return Ok(None);
                };
                parts.push(part);
            }
            start += near.entries.len() as u32;
        }

        // Store the changed rows, whose old counts are known.
        let entries = neighbourhoods.into_iter().flat_map(|near| near.entries);
        let changed = entries.filter(|entry| entry.copies.count != entry.old_count);
        space.update(changed.map(|Entry { row, old_count, copies }| CopiesUpdate {
            key: row,
            old_count,
            copies,
        }));
        Ok(Some(Changes::concat(&window.output.schema, parts)?))
    }
}

impl Window {
    /// Returns for each [sparse column](Frames::sparse_columns) whether an encoded row has a value.
    pub(super) fn has_values(&self, row: &[u8]) -> Vec<bool> {
        let columns = match &self.functions {
            Functions::Frames(frames) if !frames.sparse_columns.is_empty() => {
                &frames.sparse_columns
            }
            _ => return Vec::new(),
        };

        // A row that cannot be decoded fails the step when it is evaluated.
        let row = self.rows.decode([row]);
        let has_value = |at: &usize| row.as_ref().is_ok_and(|row| row.column(*at).is_valid(0));
        columns.iter().map(has_value).collect()
    }
}

impl<'a> Neighbourhood<'a> {
    fn new(window: &'a Window, reach: Reach, bytes_max: usize) -> Neighbourhood<'a> {
        Neighbourhood {
            window,
            reach,
            entries: Vec::new(),
            footprint: Footprint::new(window),
            bytes_max,
        }
    }

    /// Reads the margin before the first change.
    fn read_before(&mut self, space: &Space<'_>, first: &Change<'_>) -> Result<(), StorageError> {
        let partition = first.partition;
        let mut margin = self.reach.margin_before(sort_keys(partition, first.row, first.copies));
        space.scan_back(partition, first.row, &mut |row, value| {
            let old = Copies::decode(value);
            let keys = sort_keys(partition, row, old);
            if !margin.takes_sparse(keys, old.count.unsigned_abs(), &self.window.has_values(row)) {
                return ControlFlow::Break(());
            }
            self.push(row, old.count, old)
        })?;
        self.entries.reverse();
        Ok(())
    }

    /// Merges the stored rows with the changes of a partition, from the first change on, until a
    /// margin ends without meeting a change. Returns the number of changes that it has taken.
    fn read_onwards(
        &mut self,
        stored: &mut Cursor<'_>,
        changes: &[Change<'_>],
    ) -> Result<usize, StorageError> {
        let partition = changes[0].partition;
        let mut rest = changes.iter().peekable();
        let mut margin = None;
        let mut has_ended = false;
        let mut merge = |row: &[u8], old: Copies| {
            // The changes that sort before this row are of rows that are not stored.
            let mut last_change = None;
            while let Some(new) = rest.next_if(|change| change.row < row) {
                self.push(new.row, 0, new.copies)?;
                last_change = Some(sort_keys(partition, new.row, new.copies));
            }

            // The margin begins anew after each change.
            let keys = sort_keys(partition, row, old);
            if let Some(change) = rest.next_if(|change| change.row == row) {
                margin = Some(self.reach.margin_after(keys));
                let count = old.count + change.copies.count;
                return self.push(row, old.count, Copies { count, ..old });
            }
            if let Some(changed_keys) = last_change {
                margin = Some(self.reach.margin_after(changed_keys));
            }

            // An unchanged row is needed only within the margin.
            let margin = margin.as_mut().expect("the scan begins at a change");
            if !margin.takes_sparse(keys, old.count.unsigned_abs(), &self.window.has_values(row)) {
                return ControlFlow::Break(());
            }
            self.push(row, old.count, old)
        };
        stored.scan_from(partition, changes[0].row, &mut |row, value| {
            let flow = merge(row, Copies::decode(value));
            has_ended = flow.is_break();
            flow
        })?;

        // After a complete scan, the remaining changes sort after every stored row.
        if !has_ended {
            let _is_full = rest.try_for_each(|new| self.push(new.row, 0, new.copies));
        }
        Ok(changes.len() - rest.len())
    }

    /// Adds a row that has `old_count` copies in the old version, and `copies` in the new one.
    fn push(&mut self, row: &[u8], old_count: i64, copies: Copies) -> ControlFlow<()> {
        let expanded = self.expanded(old_count).saturating_add(self.expanded(copies.count));
        self.footprint.add(row, expanded);
        self.entries.push(Entry { row: row.to_vec(), old_count, copies });
        if self.bytes_max < self.footprint.bytes() {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    }

    /// Returns the old and the new version. The entries are numbered from `start`.
    ///
    /// Of many copies of a row, all but the first `before` and the last `after` read only copies,
    /// and so have the same values. One stands for them all, with their number as its weight.
    fn versions(&self, start: u32) -> [Expansion; 2] {
        let mut versions: [Expansion; 2] = Default::default();
        for (index, entry) in (start..).zip(&self.entries) {
            let counts = [(entry.old_count, -1), (entry.copies.count, 1)];
            for (version, (count, sign)) in versions.iter_mut().zip(counts) {
                let expanded = self.expanded(count);
                for copy in 0..expanded {
                    let stands_for_others = copy == self.reach.before.rows;
                    let others = if stands_for_others { count - expanded as i64 } else { 0 };
                    version.indexes.push(index);
                    version.weights.push(sign * (1 + others));
                }
            }
        }
        versions
    }

    /// Returns how many of `count` copies the functions must see.
    fn expanded(&self, count: i64) -> u64 {
        count.unsigned_abs().min(self.reach.rows().unwrap_or(u64::MAX))
    }
}

/// Returns the encoded sort keys of a row, which lie between its partition and its other columns.
pub(super) fn sort_keys<'a>(partition: &[u8], row: &'a [u8], copies: Copies) -> &'a [u8] {
    &row[partition.len()..copies.note as usize]
}
