//! The rows that an outer, semi or anti join shows by themselves, during an erasure.

use std::collections::BTreeSet;

use arrow::array::{Array, make_comparator};
use arrow::compute::SortOptions;
use arrow::datatypes::SchemaRef;
use arrow::error::ArrowError;

use super::candidates::ChangedRows;
use super::changes::Changes;
use super::context::StepError;
use super::erasure::Entry;
use super::join::{Join, UnpairedChange};
use super::state::{Copies, Space};

impl Join {
    /// Returns the rows of an input that are not stored, because they cannot match.
    pub(super) fn unstored(&self, side: usize, rows: &Changes) -> Result<Changes, ArrowError> {
        let changed = self.changed_rows(side, rows)?;
        let stored = BTreeSet::from_iter(changed.entry_keys().map(|(row, _)| row));
        let all = &changed.sorted.changes;
        let others = (0..all.len()).filter(|row| !stored.contains(row));
        all.take(&Vec::from_iter(others.map(|row| row as u32)))
    }

    /// Returns what the result shows by themselves of the stored `rows` with these entries.
    pub(super) fn unpaired(
        &self,
        schema: &SchemaRef,
        side: usize,
        rows: &Changes,
        entries: &[Entry],
    ) -> Result<Changes, ArrowError> {
        let changes = entries.iter().zip(0..).map(|((_, value), row)| {
            let copies = Copies::decode(value);
            UnpairedChange { row, weight: copies.count, has_match: copies.note != 0 }
        });
        self.show_unpaired(schema, side, &rows.rows, changes.collect())
    }
}

/// Adds the matches that a horizon has freed to the degrees of some changed rows.
pub(super) fn stored_degrees(
    changed: &ChangedRows,
    degrees: &[i64],
    space: &Space<'_>,
) -> Result<Vec<i64>, StepError> {
    // A row that is retracted has them in its stored degree.
    let Changes { rows, weights } = &changed.sorted.changes;
    let mut degrees = degrees.to_vec();
    let mut freed = Vec::new();
    for (row, key) in changed.entry_keys().filter(|(row, _)| weights[*row] < 0) {
        if let Some(value) = &space.get(&[&key])?[0] {
            let stored = Copies::decode(value).note;
            freed.extend((stored != degrees[row]).then(|| (row, stored - degrees[row])));
            degrees[row] = stored;
        }
    }

    // The same row with nulls for an erased key takes them over.
    let mut columns = Vec::new();
    for column in rows.columns() {
        columns.push((column, make_comparator(column, column, SortOptions::default())?));
    }
    for row in (0..weights.len()).filter(|row| 0 < weights[*row]) {
        let replaced = freed.iter().find(|(former, _)| {
            columns.iter().all(|(column, order)| column.is_null(row) || order(row, *former).is_eq())
        });
        degrees[row] += replaced.map_or(0, |(_, matches)| *matches);
    }
    Ok(degrees)
}
