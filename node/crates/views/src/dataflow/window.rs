//! Window functions, top-N and deduplication.
//!
//! One changed row can alter the values of every other row of its partition, but of no other
//! partition. Let `A[p]` be the rows of partition `p`, and `shown(A[p])` those within the
//! [`Bound`], with the values of the functions:
//!
//! ```text
//!  result = Σ shown(A[p])                             over all partitions p
//! Δresult = Σ (shown(A[p] + ΔA[p]) − shown(A[p]))     over the partitions in ΔA
//! ```
//!
//! A step therefore evaluates an old and a new *version* of each partition that it changes, and
//! emits the difference. If `b` is inserted into `a, c, d`, and the first two rows are numbered:
//!
//! ```text
//! old: (a, 1) (c, 2)      new: (a, 1) (b, 2)      difference: +(b, 2) −(c, 2)
//! ```
//!
//! The input is stored by partition, in sort order, and ties are broken by the whole row. One pass
//! over the stored rows and the changes, both in order, yields both versions. It stops reading once
//! both are beyond the bound, so a top-N reads about N rows besides those that are retracted.
//!
//! ```text
//! key: partition | sort keys | other columns      value: copies | length of the first two parts
//! ```

use std::iter::Peekable;
use std::ops::{ControlFlow, Range};
use std::sync::Arc;

use arrow::array::{ArrayRef, Int64Array, RecordBatch};
use arrow::datatypes::SchemaRef;
use arrow::error::ArrowError;

use super::changes::Changes;
use super::codec::{KeyCodec, RowCodec, SortKey, ascending};
use super::context::{Context, StepError};
use super::fingerprint::keys_text;
use super::state::{Copies, CopiesUpdate, Cursor, ENTRY_OVERHEAD, Space};
use crate::fingerprint::list;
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

/// A window function whose value follows from a row's position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rank {
    /// `row_number()`
    RowNumber,
    /// `rank()`
    Sparse,
    /// `dense_rank()`
    Dense,
}

/// The functions of one window.
#[derive(Debug)]
pub enum Functions {
    /// Only ranks, or no function at all. A row is reported only if its ranks change.
    Ranks(Vec<Rank>),
    /// Functions that are evaluated on all rows of a partition, in order.
    Others(Vec<Arc<dyn Evaluate>>),
}

/// Appends the values of window functions to the rows within a bound.
#[derive(Debug)]
pub struct Window {
    partition: KeyCodec,
    /// The partition and the sort keys. Rows that agree in these are peers.
    peers: KeyCodec,
    rows: RowCodec,
    functions: Functions,
    bound: Bound,
    /// True if the input is append-only, so that a row beyond the bound never returns.
    forgets: bool,
    output: RowCodec,
}

/// The copies of a row that the result shows, and the ranks of the first.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct RankedCopies {
    copies: u64,
    row_number: u64,
    rank: u64,
    dense_rank: u64,
}

/// The shown rows of one version of a partition, encoded.
type ShownRows = Vec<(Vec<u8>, RankedCopies)>;

/// A partition before or after a step.
struct Version {
    /// If all functions are ranks, this omits the rows that both versions show alike.
    rows: ShownRows,
    /// -1 for the old version, which is retracted, and 1 for the new one.
    weight: i64,
}

/// The position of a pass within one version of a partition.
#[derive(Default)]
struct Position {
    /// The number of rows passed, counting each copy.
    rows: u64,
    rank: u64,
    dense_rank: u64,
    /// The encoded partition and sort keys of the last row, to which the ranks belong.
    peers: Vec<u8>,
    /// True once all copies of a row lay after the bound. Every later row does too.
    is_beyond: bool,
}

/// A pass over the rows of a partition. Each pair holds the version before and after the changes.
struct Pass<'a> {
    window: &'a Window,
    positions: [Position; 2],
    shown: [ShownRows; 2],
    /// The memory that the shown rows will take.
    bytes: usize,
    /// The entries that change.
    updates: &'a mut Vec<CopiesUpdate>,
}

impl Window {
    /// Creates the operator. `output` has leading columns of `input`, and one for each function.
    ///
    /// # Errors
    /// Fails if a column has a type that cannot be stored.
    pub fn new(
        input: &SchemaRef,
        is_append_only: bool,
        partition: Vec<usize>,
        order: &[SortKey],
        functions: Functions,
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

    /// See [`super::Graph::description`].
    pub(super) fn description(&self) -> String {
        let bound = match self.bound {
            Bound::Rows { start, end } => format!("rows {start} {end}"),
            Bound::Rank(last) => format!("rank {last}"),
            Bound::DenseRank(last) => format!("dense rank {last}"),
        };
        let functions = match &self.functions {
            Functions::Ranks(ranks) => list(ranks.iter().map(|rank| match rank {
                Rank::RowNumber => "row number",
                Rank::Sparse => "rank",
                Rank::Dense => "dense rank",
            })),
            Functions::Others(others) => others.len().to_string(),
        };
        let keys = keys_text(&self.peers.keys);
        format!("window {} of {keys} {bound} computes {functions}", self.partition.keys.len())
    }

    /// Applies the changes of the input, and returns those of the result.
    pub(super) fn apply(
        &self,
        input: &Changes,
        space: &mut Space<'_>,
        context: &mut Context<'_>,
    ) -> Result<Changes, StepError> {
        // Sort the changes like the stored rows.
        let sorted = self.rows.consolidate(input)?;
        let Changes { rows, weights } = &sorted.changes;
        let Some(last) = rows.num_rows().checked_sub(1) else {
            return Ok(Changes::none(&self.output.schema));
        };
        let partitions = self.partition.encode(rows)?;
        let peers = self.peers.encode(rows)?;
        // The note of an entry is the length of the prefix that its peers share. With it, a pass
        // ranks stored rows without decoding them.
        let change = |row: usize| {
            (sorted.bytes(row), Copies { count: weights[row], note: peers.get(row).len() as i64 })
        };

        // Find both versions of each changed partition. The partitions ascend, so one cursor serves
        // them all.
        let mut updates = Vec::new();
        let mut unvisited = Vec::new();
        let mut versions = Vec::new();
        let mut cursor = space.cursor(partitions.get(last));
        for run in partitions.runs(rows.num_rows()) {
            let mut pass = Pass::new(self, &mut updates);
            let partition = partitions.get(run.start);
            let rest = pass.run(&mut cursor, partition, run.map(change), context)?;
            unvisited.extend(rest.map(|(row, copies)| (row.to_vec(), copies)));
            let [before, after] = pass.shown;
            if after != before {
                versions.push(Version { rows: before, weight: -1 });
                versions.push(Version { rows: after, weight: 1 });
            }
        }
        drop(cursor);

        // Store the changes. The old counts of the visited rows are known; `add` reads the others.
        space.update(updates.into_iter());
        space.add(unvisited)?;

        // Retract the old versions and insert the new ones. The rows that they share cancel.
        let changes = self.evaluate(&versions, context)?;
        Ok(self.output.consolidate(&changes)?.changes)
    }

    /// Returns each copy of the rows of some versions, with the values of the functions and the
    /// weight of its version.
    fn evaluate(
        &self,
        versions: &[Version],
        context: &mut Context<'_>,
    ) -> Result<Changes, StepError> {
        // Each copy becomes a row of its own, because copies can differ in a function's value.
        let copies = || {
            versions.iter().flat_map(|version| {
                version.rows.iter().flat_map(move |(row, ranked)| {
                    (0..ranked.copies).map(move |copy| (row, ranked, copy, version.weight))
                })
            })
        };
        let rows = self.rows.decode(copies().map(|(row, ..)| &row[..]))?;

        match &self.functions {
            // The passes have already computed the ranks.
            Functions::Ranks(ranks) => {
                let column = |rank: &Rank| {
                    let values =
                        copies().map(|(_, ranked, copy, _)| ranked.get(*rank, copy) as i64);
                    Arc::new(Int64Array::from_iter_values(values)) as ArrayRef
                };
                let weights = copies().map(|(.., weight)| weight).collect();
                Ok(self.extended(&rows, ranks.iter().map(column).collect(), weights)?)
            }
            // Other functions see one version at a time. A failure quarantines all of its rows.
            Functions::Others(functions) => {
                let mut parts = Vec::with_capacity(versions.len());
                let mut start = 0;
                for version in versions.iter().filter(|version| !version.rows.is_empty()) {
                    let count: usize =
                        version.rows.iter().map(|(_, ranked)| ranked.copies as usize).sum();
                    let partition = rows.slice(start, count);
                    start += count;
                    match self.with_functions(functions, &partition, version.weight) {
                        Ok(part) => parts.push(part),
                        Err(reason) => context.quarantine(&reason, version.weight * count as i64),
                    }
                }
                Ok(Changes::concat(&self.output.schema, parts)?)
            }
        }
    }

    /// Returns the output for one version of a partition, or the reason to quarantine it.
    fn with_functions(
        &self,
        functions: &[Arc<dyn Evaluate>],
        partition: &RecordBatch,
        weight: i64,
    ) -> Result<Changes, String> {
        let mut values = Vec::with_capacity(functions.len());
        for function in functions {
            values.push(function.evaluate(partition).map_err(|error| error.reason)?);
        }
        let weights = vec![weight; partition.num_rows()];
        self.extended(partition, values, weights).map_err(|error| error.to_string())
    }

    /// Returns the output for input rows and the values of the functions.
    fn extended(
        &self,
        rows: &RecordBatch,
        values: Vec<ArrayRef>,
        weights: Vec<i64>,
    ) -> Result<Changes, ArrowError> {
        let width = self.output.schema.fields().len() - values.len();
        Changes::of(&self.output.schema, [&rows.columns()[..width], &values].concat(), weights)
    }
}

impl<'a> Pass<'a> {
    fn new(window: &'a Window, updates: &'a mut Vec<CopiesUpdate>) -> Pass<'a> {
        Pass { window, positions: Default::default(), shown: Default::default(), bytes: 0, updates }
    }

    /// Merges the stored rows of a partition with its changes until both versions are beyond the
    /// bound. Returns the changes that lie further on.
    fn run<'c, I: Iterator<Item = (&'c [u8], Copies)>>(
        &mut self,
        stored: &mut Cursor<'_>,
        partition: &[u8],
        changes: I,
        context: &mut Context<'_>,
    ) -> Result<Peekable<I>, StepError> {
        let mut changes = changes.peekable();
        let bytes_left = context.bytes_left();
        let mut has_ended_early = false;
        stored.scan(partition, &mut |row, value| {
            // The changes that sort before this row are of rows that are not stored.
            while let Some((new, copies)) = changes.next_if(|(new, _)| *new < row) {
                self.visit(new, 0, copies);
            }

            // Visit the stored row, with its own change if it has one.
            let old = Copies::decode(value);
            let change = changes.next_if(|(changed, _)| *changed == row);
            let weight = change.map_or(0, |(_, copies)| copies.count);
            self.visit(row, old.count, Copies { count: old.count + weight, ..old });

            // Stop if no later row can be shown, or if `spend` is going to fail.
            let is_beyond = self.positions.iter().all(|position| position.is_beyond);
            has_ended_early = is_beyond || bytes_left < self.bytes;
            if has_ended_early { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;

        // After a complete scan, the remaining changes sort after every stored row.
        if !has_ended_early {
            for (new, copies) in changes.by_ref() {
                self.visit(new, 0, copies);
            }
        }
        context.spend(self.bytes)?;
        Ok(changes)
    }

    /// Passes a row that has `old_count` copies in the old version, and `copies` in the new one.
    fn visit(&mut self, row: &[u8], old_count: i64, mut copies: Copies) {
        let Window { bound, functions, forgets, .. } = self.window;

        // Rank the row in both versions.
        let [old_position, new_position] = &mut self.positions;
        let peers = &row[..copies.note as usize];
        let old = old_position.advance(peers, old_count, *bound);
        let new = new_position.advance(peers, copies.count, *bound);

        // Update its entry. Only a retraction could bring a row back within the bound, so the
        // state of an append-only input drops the rows beyond it.
        if *forgets && new_position.is_beyond {
            copies.count = 0;
        }
        if copies.count != old_count {
            self.updates.push(CopiesUpdate { key: row.to_vec(), old_count, copies });
        }

        // A row with the same copies and ranks in both versions would cancel, so leave it out.
        // Other functions need every row, because they may read it for the value of another.
        if let Functions::Ranks(ranks) = functions
            && old.copies == new.copies
            && ranks.iter().all(|rank| old.get(*rank, 0) == new.get(*rank, 0))
        {
            return;
        }

        // Add the row to each version that shows it.
        for (shown, ranked) in self.shown.iter_mut().zip([old, new]) {
            if ranked.copies == 0 {
                continue;
            }
            let bytes = (ENTRY_OVERHEAD + 2 * row.len()).saturating_mul(ranked.copies as usize);
            self.bytes = self.bytes.saturating_add(bytes);
            shown.push((row.to_vec(), ranked));
        }
    }
}

impl RankedCopies {
    /// Returns a rank of the copy with this number, counted from zero.
    fn get(&self, rank: Rank, copy: u64) -> u64 {
        match rank {
            Rank::RowNumber => self.row_number + copy,
            Rank::Sparse => self.rank,
            Rank::Dense => self.dense_rank,
        }
    }
}

impl Position {
    /// Passes `count` copies of a row that begins with `peers`, and returns those that are shown.
    fn advance(&mut self, peers: &[u8], count: i64, bound: Bound) -> RankedCopies {
        if count == 0 || self.is_beyond {
            return RankedCopies::default();
        }

        // The copies take the positions `first..self.rows`.
        let first = self.rows;
        self.rows += count.unsigned_abs();

        // Peers share their ranks. The rank is 1 plus the number of rows before the first peer,
        // and the dense rank counts the groups of peers.
        if first == 0 || self.peers != peers {
            self.rank = first + 1;
            self.dense_rank += 1;
            peers.clone_into(&mut self.peers);
        }

        // A bound on rows can divide the copies, while one on a rank shows all or none. Copies
        // before the start of the bound give an empty range, and those after its end `None`.
        let shown = match bound {
            Bound::Rows { start, end } => {
                (first < end).then(|| first.max(start)..self.rows.min(end))
            }
            Bound::Rank(last) => (self.rank <= last).then_some(first..self.rows),
            Bound::DenseRank(last) => (self.dense_rank <= last).then_some(first..self.rows),
        };
        self.is_beyond = shown.is_none();
        let Range { start, end } = shown.unwrap_or_default();
        RankedCopies {
            copies: end.saturating_sub(start),
            row_number: start + 1,
            rank: self.rank,
            dense_rank: self.dense_rank,
        }
    }
}
