//! Digests of rows, by ranges of the hashes of their keys.

use std::collections::HashSet;

use alluvium_connectors::postgres::replication::CopyColumns;
use alluvium_formats::columns::log_type;
use alluvium_views::dataflow::canonical;
use arrow::array::RecordBatch;
use arrow::compute::cast;
use arrow::row::{RowConverter, SortField};
use xxhash_rust::xxh3::xxh3_64;

use crate::connector::task::Result;

pub(super) const RANGES: usize = 4_096;

/// The size of a [`KeyFilter`]. With a million keys, it errs about once in a million.
const FILTER_BYTES: usize = 16 << 20;

/// Hashes some columns of each row. They are found by name.
pub(super) fn hashes(
    columns: &CopyColumns,
    rows: &RecordBatch,
    indices: &[usize],
) -> Result<Vec<u64>> {
    let mut fields = Vec::new();
    let mut arrays = Vec::new();
    for column in indices.iter().map(|at| &columns.all[*at]) {
        let data_type = log_type(&column.column_type);
        let values = rows.column(rows.schema_ref().index_of(&column.name)?);
        arrays.push(canonical(&cast(values, &data_type)?));
        fields.push(SortField::new(data_type));
    }
    let encoded = RowConverter::new(fields)?.convert_columns(&arrays)?;
    Ok(encoded.iter().map(|row| xxh3_64(row.data())).collect())
}

/// Returns the hashes of the identity and of the content of each row.
pub(super) fn row_hashes(columns: &CopyColumns, rows: &RecordBatch) -> Result<Vec<(u64, u64)>> {
    let identities = hashes(columns, rows, &columns.identity)?;
    Ok(identities.into_iter().zip(hashes(columns, rows, &columns.content())?).collect())
}

pub(super) fn range_of(identity: u64) -> usize {
    identity as usize % RANGES
}

/// The number of rows in each range, and the sum of their hashes.
pub(super) struct Digests(Vec<(u64, u64)>);

impl Digests {
    pub fn new() -> Digests {
        Digests(vec![(0, 0); RANGES])
    }

    pub fn add(&mut self, rows: Vec<(u64, u64)>, skipped: &HashSet<u64>) {
        for (identity, content) in rows.into_iter().filter(|row| !skipped.contains(&row.0)) {
            let (count, sum) = &mut self.0[range_of(identity)];
            *count += 1;
            *sum = sum.wrapping_add(content);
        }
    }

    /// Returns the ranges that differ, in groups that have about `rows_max` rows on this side.
    pub fn differing(&self, other: &Digests, rows_max: u64) -> Vec<HashSet<usize>> {
        let mut groups = Vec::new();
        let mut group = HashSet::new();
        let mut rows = 0;
        for range in (0..RANGES).filter(|range| self.0[*range] != other.0[*range]) {
            group.insert(range);
            rows += self.0[range].0;
            if rows_max <= rows {
                groups.push(std::mem::take(&mut group));
                rows = 0;
            }
        }
        groups.extend((!group.is_empty()).then_some(group));
        groups
    }
}

/// A Bloom filter of hashes.
pub(super) struct KeyFilter(Vec<u8>);

impl KeyFilter {
    pub fn new() -> KeyFilter {
        KeyFilter(vec![0; FILTER_BYTES])
    }

    fn bits(hash: u64) -> [usize; 4] {
        [0, 16, 32, 48].map(|turn| hash.rotate_right(turn) as usize % (8 * FILTER_BYTES))
    }

    pub fn insert(&mut self, hash: u64) {
        for bit in KeyFilter::bits(hash) {
            self.0[bit / 8] |= 1 << (bit % 8);
        }
    }

    pub fn may_contain(&self, hash: u64) -> bool {
        KeyFilter::bits(hash).iter().all(|bit| self.0[bit / 8] & (1 << (bit % 8)) != 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn changed_repeated_and_missing_rows_differ_unless_skipped() {
        let of = |rows| {
            let mut digests = Digests::new();
            digests.add(rows, &HashSet::from([5]));
            digests
        };
        let own = of(vec![(1, 7), (2, 7), (3, 7), (5, 7)]);
        let other = of(vec![(4, 7), (3, 7), (3, 7), (2, 8), (1, 7)]);
        assert_eq!(own.differing(&other, 2), [HashSet::from([2, 3]), HashSet::from([4])]);
    }
}
