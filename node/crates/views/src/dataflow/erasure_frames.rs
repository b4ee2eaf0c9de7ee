//! Erases rows from a window with [frames](super::neighbourhood) that a horizon frees row by row.
//!
//! No later change precedes the *edge*, which is the horizon less the lag of the window's input.
//! A stored row is *open* if such a change can alter its values. The others are *frozen*: they are
//! stored only for open rows to read, and the rows that they have read may be freed.
//!
//! The erased rows all leave the state, but only the changes of open rows are emitted. Later state
//! finds the frozen ones by their key. With `lag`, if `b` and `d` are erased:
//!
//! ```text
//! stored: b | c d e        emitted: −(c, b) +(c, null) −(d, c) −(e, d) +(e, c)
//! ```
//!
//! Invariant: the values of an open row are those that the stored rows give it. A later change
//! therefore retracts exactly what was emitted.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use alluvium_core::time::Time;
use arrow::array::{ArrayRef, TimestampMicrosecondArray};
use arrow::error::ArrowError;

use super::changes::Changes;
use super::codec::KeyCodec;
use super::context::StepError;
use super::deferred::Deferred;
use super::erasure::Entry;
use super::erasure_values::null_columns;
use super::neighbourhood::{Frames, sort_keys};
use super::reach::{Extent, Reach};
use super::spill::{Revision, Work};
use super::state::{Copies, Space, StorageError, after};
use super::window::{Window, by_partition};

/// The edge of a window.
pub(super) struct Edge {
    /// The time, encoded as the first sort key.
    pub time: Vec<u8>,
    is_descending: bool,
}

impl Edge {
    pub fn new(window: &Window, time: Time) -> Result<Edge, ArrowError> {
        let key = window.peers.keys[window.partition.keys.len()];
        let data_type = window.rows.schema.field(key.0).data_type().clone();
        let time: ArrayRef =
            Arc::new(TimestampMicrosecondArray::from(vec![time.0]).with_data_type(data_type));
        let time = KeyCodec::new(&window.rows.schema, vec![key])?.encode_columns(&[time])?;
        Ok(Edge { time: time.get(0).to_vec(), is_descending: key.1.descending })
    }

    /// Returns true if an encoded row or subtotal of a partition is earlier than the edge.
    pub fn has_passed(&self, partition: &[u8], row: &[u8]) -> bool {
        let time = &row[partition.len()..][..self.time.len()];
        if self.is_descending { *self.time < *time } else { *time < *self.time }
    }

    /// Returns true if a row is no later than the rows that begin with `last`.
    fn is_up_to(&self, row: &[u8], last: &[u8]) -> bool {
        is_up_to(row, last, self.is_descending)
    }
}

/// See [`Edge::is_up_to`].
pub(super) fn is_up_to(row: &[u8], last: &[u8], is_descending: bool) -> bool {
    row.starts_with(last) || (last < row) == is_descending
}

impl Window {
    /// Returns true if the first sort key descends.
    pub(super) fn descends(&self) -> bool {
        self.peers.keys.get(self.partition.keys.len()).is_some_and(|key| key.1.descending)
    }

    /// Returns a row with only the partition and the time for each retraction before the edge.
    pub(super) fn placeholders(&self, edge: &Edge, gone: &Changes) -> Result<Changes, ArrowError> {
        let partitions = self.partition.encode(&gone.rows)?;
        let peers = self.peers.encode(&gone.rows)?;
        let passed =
            (0..gone.len()).filter(|it| edge.has_passed(partitions.get(*it), peers.get(*it)));
        let gone = gone.take(&Vec::from_iter(passed.map(|row| row as u32)))?;

        let mut columns = null_columns(&self.rows.schema, gone.len());
        for (column, _) in &self.peers.keys[..=self.partition.keys.len()] {
            columns[*column] = Arc::clone(gone.rows.column(*column));
        }
        Changes::of(&self.rows.schema, columns, vec![1; gone.len()])
    }
}

impl Frames {
    /// Returns how far back in time a change alters rows.
    pub(super) fn altered(&self, window: &Window) -> Extent {
        if window.descends() { self.reach.before } else { self.reach.after }
    }

    /// Returns the frozen rows of the partitions that change before the edge, if a number of rows
    /// there are open.
    pub(super) fn frozen_near(
        &self,
        window: &Window,
        edge: &Edge,
        input: &Changes,
        space: &Space<'_>,
    ) -> Result<Vec<Entry>, StepError> {
        let sorted = window.rows.consolidate(input)?;
        let keys = window.keys_of(&sorted.changes.rows)?;
        let altered = self.altered(window);
        let mut frozen = Vec::new();
        for run in by_partition(&keys.changes(&sorted)) {
            let partition = run[0].partition;
            if altered.rows != 0
                && run.iter().any(|change| edge.has_passed(partition, change.row))
                && let Some(last) = find_frozen(altered, edge, partition, space)?
            {
                frozen.extend(frozen_rows(edge, partition, &last, space)?);
            }
        }
        Ok(frozen)
    }

    /// Defers changes on both sides of the edge to a spill, which reports only the open rows.
    pub(super) fn erase(
        &self,
        window: &Window,
        edge: &Edge,
        input: &Changes,
        space: &Space<'_>,
        deferred: &mut Deferred<'_>,
    ) -> Result<(), StepError> {
        let sorted = window.rows.consolidate(input)?;
        let keys = window.keys_of(&sorted.changes.rows)?;
        let altered = self.altered(window);

        // Find the frozen rows of each partition.
        let mut weights = BTreeMap::new();
        let mut last_frozen = BTreeMap::new();
        for run in by_partition(&keys.changes(&sorted)) {
            let partition = run[0].partition;
            weights.extend(run.iter().map(|it| (it.row.to_vec(), it.copies.count)));
            let Some(last) = find_frozen(altered, edge, partition, space)? else { continue };

            // If a number of rows before the edge are open, a frozen row would move up into the
            // place of an erased one. Its values cannot be retracted, so the frozen rows go too.
            let thaws = |row| edge.has_passed(partition, row) && !edge.is_up_to(row, &last);
            if altered.rows != 0 && run.iter().any(|change| thaws(change.row)) {
                for (row, value) in frozen_rows(edge, partition, &last, space)? {
                    weights.insert(row, -Copies::decode(&value).count);
                }
            }
            last_frozen.insert(partition, last);
        }
        if weights.is_empty() {
            return Ok(());
        }

        let all = window.keys_of(&window.rows.decode(weights.keys().map(Vec::as_slice))?)?;
        let each = weights.iter().enumerate();
        let changes = Vec::from_iter(each.map(|(at, (row, weight))| all.change(at, row, *weight)));
        let mut work = Work::collecting(deferred)?;
        work.add(&changes)?;
        for (partition, last) in last_frozen {
            work.revise(partition, &Revision::Frozen(last))?;
        }
        Ok(())
    }
}

/// Returns the rows of a partition up to the `last` frozen one.
fn frozen_rows(
    edge: &Edge,
    partition: &[u8],
    last: &[u8],
    rows: &Space<'_>,
) -> Result<Vec<Entry>, StorageError> {
    let mut frozen = Vec::new();
    let first = if edge.is_descending { last } else { partition };
    rows.scan_from(partition, first, &mut |row, value| {
        if !edge.is_up_to(row, last) {
            return ControlFlow::Break(());
        }
        frozen.push((row.to_vec(), value.to_vec()));
        ControlFlow::Continue(())
    })?;
    Ok(frozen)
}

/// Returns the latest frozen row of a partition. If the time alone decides, it ends after that.
fn find_frozen(
    altered: Extent,
    edge: &Edge,
    partition: &[u8],
    rows: &Space<'_>,
) -> Result<Option<Vec<u8>>, StorageError> {
    let place = [partition, &edge.time].concat();
    let mut margin = Reach { after: altered, ..Reach::default() }.margin_before(&edge.time);
    let mut found = None;
    let mut visit = |row: &[u8], value: &[u8]| {
        let copies = Copies::decode(value);
        if margin.takes(sort_keys(partition, row, copies), copies.count.unsigned_abs()) {
            return ControlFlow::Continue(());
        }
        found = Some(if altered.rows == 0 { &row[..place.len()] } else { row }.to_vec());
        ControlFlow::Break(())
    };

    // Go back in time from the edge.
    if edge.is_descending {
        let first = after(&place).expect("a time begins with the byte 1");
        rows.scan_from(partition, &first, &mut visit)?;
    } else {
        rows.scan_back(partition, &place, &mut visit)?;
    }
    Ok(found)
}
