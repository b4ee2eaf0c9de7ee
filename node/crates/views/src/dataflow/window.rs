//! Window functions, top-N and deduplication.
//!
//! The input is stored by partition, in sort order, and ties are broken by the whole row. When a
//! partition changes, its rows within the [`Bound`] are evaluated before and after, and only the
//! difference goes on. A change therefore costs as much as the bound allows rows.

use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use arrow::error::ArrowError;

use super::changes::Changes;
use super::codec::{KeyCodec, RowCodec, SortKey, ascending};
use super::context::{Context, StepError};
use super::state::{Copies, ENTRY_OVERHEAD, Space};
use crate::fold::Evaluate;

/// The rows of each partition that the result shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bound {
    /// The rows whose position, counted from zero, is in `[start, end)`.
    Rows {
        /// The number of rows to skip.
        start: u64,
        /// The position after the last row.
        end: u64,
    },
    /// The rows up to this rank.
    Rank(u64),
    /// The rows up to this dense rank.
    DenseRank(u64),
}

impl Bound {
    /// Shows every row.
    pub const ALL: Bound = Bound::Rows { start: 0, end: u64::MAX };
}

/// Appends the values of window functions to the rows within a bound.
#[derive(Debug)]
pub struct Window {
    partition: KeyCodec,
    /// The partition and the sort keys. Rows that agree in these are peers.
    peers: KeyCodec,
    rows: RowCodec,
    /// Each is evaluated on the rows of one partition, in order.
    functions: Vec<Arc<dyn Evaluate>>,
    bound: Bound,
    /// True if the input is append-only, so that a row beyond the bound never returns.
    forgets: bool,
    output: RowCodec,
}

/// The shown rows of one partition, encoded, each with its number of copies.
type Shown = Vec<(Vec<u8>, u64)>;

/// The position of a scan within a partition.
#[derive(Default)]
struct Position {
    rows: u64,
    rank: u64,
    dense_rank: u64,
    peers: Option<Vec<u8>>,
}

impl Window {
    /// Creates the operator. `output` has leading columns of `input`, and one for each function.
    ///
    /// # Errors
    /// Fails if a column has a type that cannot be stored.
    pub fn new(
        (input, is_append_only): (&SchemaRef, bool),
        (partition, order): (Vec<usize>, &[SortKey]),
        functions: Vec<Arc<dyn Evaluate>>,
        bound: Bound,
        output: &SchemaRef,
    ) -> Result<Window, ArrowError> {
        let partition = ascending(partition);
        let peers = [&partition, order].concat();
        Ok(Window {
            partition: KeyCodec::new(input, partition)?,
            rows: RowCodec::new(input, &peers)?,
            peers: KeyCodec::new(input, peers)?,
            functions,
            bound,
            forgets: is_append_only && bound != Bound::ALL,
            output: RowCodec::new(output, &[])?,
        })
    }

    pub(super) fn apply(
        &self,
        input: &Changes,
        space: &mut Space<'_>,
        context: &mut Context<'_>,
    ) -> Result<Changes, StepError> {
        let sorted = self.rows.consolidate(input)?;
        let Changes { rows, weights } = &sorted.changes;
        let (partitions, peers) = (self.partition.encode(rows)?, self.peers.encode(rows)?);
        let runs = partitions.runs(rows.num_rows());
        let mut before = Vec::with_capacity(runs.len());
        for run in &runs {
            before.push(self.read(partitions.get(run.start), space, context)?);
        }
        // The note of an entry is the length of the prefix that its peers share.
        let entries = weights.iter().enumerate().map(|(row, count)| {
            let note = peers.get(row).len() as i64;
            (sorted.bytes(row).to_vec(), Copies { count: *count, note })
        });
        space.add(entries.collect())?;
        let mut versions = Vec::new();
        for (run, before) in runs.iter().zip(before) {
            let after = self.read(partitions.get(run.start), space, context)?;
            if after != before {
                versions.extend([(before, -1), (after, 1)]);
            }
        }
        let changes = self.evaluate(&versions, context)?;
        Ok(self.output.consolidate(&changes)?.changes)
    }

    /// Returns the shown rows of a partition, and removes the rows that can be forgotten.
    fn read(
        &self,
        partition: &[u8],
        space: &mut Space<'_>,
        context: &mut Context<'_>,
    ) -> Result<Shown, StepError> {
        let (mut position, mut shown, mut beyond) = (Position::default(), Vec::new(), Vec::new());
        let (left, mut bytes) = (context.bytes_left(), 0_usize);
        space.scan(partition, &mut |row, value| {
            match position.advance(row, Copies::decode(value), self.bound) {
                Some(0) => {}
                Some(copies) => {
                    let more = (ENTRY_OVERHEAD + 2 * row.len()).saturating_mul(copies as usize);
                    bytes = bytes.saturating_add(more);
                    shown.push((row.to_vec(), copies));
                }
                None if self.forgets => beyond.push(row.to_vec()),
                None => return ControlFlow::Break(()),
            }
            if left < bytes { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        context.spend(bytes)?;
        beyond.into_iter().for_each(|row| space.replace(row, Copies::default()));
        Ok(shown)
    }

    /// Evaluates the functions on versions of partitions, each of which has a weight.
    fn evaluate(
        &self,
        versions: &[(Shown, i64)],
        context: &mut Context<'_>,
    ) -> Result<Changes, StepError> {
        let copies = versions.iter().flat_map(|(shown, _)| shown);
        let copies = copies.flat_map(|(row, count)| std::iter::repeat_n(&row[..], *count as usize));
        let all = self.rows.decode(copies)?;
        let (mut parts, mut end) = (Vec::with_capacity(versions.len()), 0);
        for (shown, weight) in versions.iter().filter(|(shown, _)| !shown.is_empty()) {
            let rows = end..end + shown.iter().map(|(_, count)| *count as usize).sum::<usize>();
            end = rows.end;
            match self.with_functions(&all, rows.clone(), *weight) {
                Ok(part) => parts.push(part),
                Err(reason) => context.quarantine(&reason, weight * rows.len() as i64),
            }
        }
        Ok(Changes::concat(&self.output.schema, parts)?)
    }

    fn with_functions(
        &self,
        all: &RecordBatch,
        rows: Range<usize>,
        weight: i64,
    ) -> Result<Changes, String> {
        let partition = all.slice(rows.start, rows.len());
        let width = self.output.schema.fields().len() - self.functions.len();
        let mut columns = partition.columns()[..width].to_vec();
        for function in &self.functions {
            columns.push(function.evaluate(&partition).map_err(|error| error.0)?);
        }
        Changes::of(&self.output.schema, columns, vec![weight; rows.len()])
            .map_err(|error| error.to_string())
    }
}

impl Position {
    /// Passes the copies of a row. Returns how many of them are shown, or `None` if the row and all
    /// later ones are beyond the bound.
    fn advance(&mut self, row: &[u8], copies: Copies, bound: Bound) -> Option<u64> {
        let (first, count) = (self.rows, copies.count.unsigned_abs());
        self.rows += count;
        let peers = &row[..copies.note as usize];
        if !matches!(bound, Bound::Rows { .. }) && self.peers.as_deref() != Some(peers) {
            (self.rank, self.dense_rank) = (first + 1, self.dense_rank + 1);
            self.peers = Some(peers.to_vec());
        }
        match bound {
            Bound::Rows { start, end } => {
                (first < end).then(|| self.rows.min(end).saturating_sub(first.max(start)))
            }
            Bound::Rank(last) => (self.rank <= last).then_some(count),
            Bound::DenseRank(last) => (self.dense_rank <= last).then_some(count),
        }
    }
}
