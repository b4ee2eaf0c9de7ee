//! An index: the result of a dataflow in a further order, with [`counts`] of its rows.

use std::ops::Range;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use arrow::error::ArrowError;

use super::changes::Changes;
use super::codec::{EncodedRows, SortKey};
use super::context::StepError;
use super::counts::{self, ROWS_PREFIX};
use super::output::{INDEX_PART, KeyRange, OUTPUT_NODE, Output};
use super::progress::Usage;
use super::state::{Space, Stored, Writes, prefix_of};
use crate::floats::canonical;
use crate::fold::group_hash;

/// The stored form of an index. The floats in its columns are [`canonical`].
#[derive(Debug)]
pub struct Index {
    /// Equal for two indexes of a result only if they have the same order.
    pub id: u64,
    /// The rows.
    pub rows: Output,
    /// The number of leading columns of the rows' order that the definition names.
    pub width: usize,
}

/// The number that [`Index::ranks`] gives a row.
#[derive(Clone, Copy, Debug)]
pub struct Ranking {
    /// The number of leading columns that make up a partition.
    pub partition: usize,
    /// The number of leading columns in which rows that share a rank agree. Without it, every row
    /// has a number of its own.
    pub peers: Option<usize>,
}

pub(super) fn prefix(id: u64) -> Vec<u8> {
    [prefix_of(OUTPUT_NODE, INDEX_PART), id.to_be_bytes().into()].concat()
}

impl Index {
    /// Creates the index with this order.
    ///
    /// # Errors
    /// Fails if a column has a type that cannot be stored.
    pub fn new(schema: &SchemaRef, order: &[SortKey]) -> Result<Index, ArrowError> {
        let keys = order.iter().flat_map(|(column, options)| {
            let flags = [options.descending.into(), options.nulls_first.into()];
            (*column as u32).to_le_bytes().into_iter().chain(flags)
        });
        let id = group_hash(&keys.collect::<Vec<u8>>(), &[]) as u64;
        let rows = Output::below([&prefix(id)[..], &ROWS_PREFIX].concat(), schema, order)?;
        Ok(Index { id, rows, width: order.len() })
    }

    fn space<'a>(&self, stored: &'a dyn Stored) -> Space<'a> {
        Space::below(stored, prefix(self.id))
    }

    /// Returns the space of each shard.
    fn spaces<'a>(&self, stored: &'a dyn Stored) -> Vec<Space<'a>> {
        let mut shards = stored.shards();
        if shards.is_empty() {
            shards.push(stored);
        }
        shards.into_iter().map(|shard| self.space(shard)).collect()
    }

    /// Returns rows of the result as the index holds them.
    ///
    /// # Errors
    /// Fails if the rows have other columns than the result.
    pub fn canonical(&self, rows: &RecordBatch) -> Result<RecordBatch, ArrowError> {
        let mut columns = rows.columns().to_vec();
        for (column, _) in &self.rows.order()[..self.width] {
            columns[*column] = canonical(&columns[*column]);
        }
        RecordBatch::try_new(rows.schema(), columns)
    }

    /// Adds the writes that apply changes of the result, and returns their memory.
    ///
    /// # Errors
    /// Fails if the state cannot be read.
    pub fn apply(
        &self,
        changes: &Changes,
        stored: &dyn Stored,
        writes: &mut Writes,
        usage: &mut Usage,
    ) -> Result<usize, StepError> {
        let rows = self.canonical(&changes.rows)?;
        let weights = changes.weights.clone();
        let sorted = self.rows.codec.consolidate(&Changes { rows, weights })?;
        let rows = sorted.changes.weights.iter().enumerate();
        let rows: Vec<_> = rows.map(|(row, weight)| (sorted.bytes(row), *weight)).collect();
        let mut space = self.space(stored);
        counts::apply(&mut space, &rows)?;
        Ok(space.finish(writes, usage))
    }

    /// Returns the positions of the rows in a range, counted from zero.
    ///
    /// # Errors
    /// Fails if the state cannot be read.
    pub fn positions(
        &self,
        stored: &dyn Stored,
        range: &KeyRange,
    ) -> Result<Range<i64>, StepError> {
        let spaces = self.spaces(stored);
        let position = |key: &[u8]| match key.strip_prefix(self.rows.prefix.as_slice()) {
            Some(row) => counts::position(&spaces, row),
            // The end of an unbounded range lies after all keys with the prefix.
            None => counts::total(&spaces),
        };
        let start = position(&range.start)?;
        Ok(start..position(&range.end)?.max(start))
    }

    /// Returns a range without its first `count` rows.
    ///
    /// # Errors
    /// Fails if the state cannot be read.
    pub fn skip(
        &self,
        stored: &dyn Stored,
        range: &KeyRange,
        count: i64,
    ) -> Result<KeyRange, StepError> {
        let first = self.positions(stored, range)?.start.saturating_add(count);
        let end = range.end.clone();
        Ok(match counts::row_at(&self.spaces(stored), first)? {
            Some((row, skipped)) => KeyRange { start: self.rows.key(&row), end, skipped },
            None => KeyRange { start: end.clone(), end, skipped: 0 },
        })
    }

    /// Returns a part of one partition that has all rows whose rank, counted from zero, is in
    /// `ranks`, and few others.
    ///
    /// # Errors
    /// Fails if the state cannot be read.
    pub fn with_ranks(
        &self,
        stored: &dyn Stored,
        partition: &KeyRange,
        ranking: Ranking,
        ranks: Range<i64>,
    ) -> Result<KeyRange, StepError> {
        // A rank is at most the position of its row, so no earlier row has a wanted rank.
        let mut range = KeyRange { skipped: 0, ..self.skip(stored, partition, ranks.start)? };

        // The peers of the row at the last position share its rank, so the range ends after them.
        let last = self.skip(stored, partition, (ranks.end - 1).max(0))?.start;
        if last < partition.end {
            let row = self.rows.codec.decode([&last[self.rows.prefix.len()..]])?;
            let peers = self.leading(&row, ranking.peers.unwrap_or(self.rows.order().len()))?;
            range.end = self.rows.starting_with(peers.get(0)).end;
        }
        Ok(range)
    }

    /// Returns the rank of each row of the result, counted from 1, if the row lies `within` one of
    /// the ranges. The copies of a row must be adjacent and complete.
    ///
    /// # Errors
    /// Fails if the state cannot be read.
    pub fn ranks(
        &self,
        stored: &dyn Stored,
        rows: &RecordBatch,
        ranking: Ranking,
        within: &[KeyRange],
    ) -> Result<Vec<Option<i64>>, StepError> {
        let rows = self.canonical(rows)?;
        let spaces = self.spaces(stored);
        let partitions = self.leading(&rows, ranking.partition)?;
        let peers = self.leading(&rows, ranking.peers.unwrap_or(self.rows.order().len()))?;
        let mut ranks = Vec::with_capacity(rows.num_rows());
        for run in peers.runs(rows.num_rows()) {
            let partition = partitions.get(run.start);
            let first = peers.get(run.start);
            let key = self.rows.key(first);

            // rank = 1 + rows before the first peer − rows before the partition
            let mut rank = None;
            if within.iter().any(|range| range.start <= key && key < range.end) {
                let before = counts::position(&spaces, partition)?;
                rank = Some(1 + counts::position(&spaces, first)? - before);
            }

            // Peers share that rank. Without peers, the run has the copies of one row, which are
            // numbered consecutively.
            let step = i64::from(ranking.peers.is_none());
            ranks.extend((0..run.len() as i64).map(|copy| Some(rank? + step * copy)));
        }
        Ok(ranks)
    }

    /// Encodes the first `width` columns of the order.
    fn leading(&self, rows: &RecordBatch, width: usize) -> Result<EncodedRows, ArrowError> {
        self.rows.leading(width)?.encode(rows)
    }
}
