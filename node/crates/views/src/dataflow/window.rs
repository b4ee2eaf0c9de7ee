//! Window functions, top-N and deduplication.
//!
//! The input is stored by partition, in sort order, and ties are broken by the whole row. When a
//! partition changes, its rows within the [`Bound`] are evaluated before and after, and only the
//! difference goes on. A change therefore costs as much as the bound allows rows.
//!
//! One pass over the stored rows and the changes, both in order, yields both versions.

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
use super::state::{Copies, Cursor, ENTRY_OVERHEAD, Space};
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
struct Place {
    copies: u64,
    row_number: u64,
    rank: u64,
    dense_rank: u64,
}

/// The shown rows of one version of a partition, encoded.
type Shown = Vec<(Vec<u8>, Place)>;

/// The position of a pass within one version of a partition.
#[derive(Default)]
struct Position {
    rows: u64,
    rank: u64,
    dense_rank: u64,
    peers: Vec<u8>,
    is_beyond: bool,
}

/// A pass over the rows of a partition. Each pair holds the version before and after the changes.
struct Pass<'a> {
    window: &'a Window,
    positions: [Position; 2],
    shown: [Shown; 2],
    bytes: usize,
    /// The entries that change, each with its former count.
    updates: &'a mut Vec<(Vec<u8>, i64, Copies)>,
}

impl Window {
    /// Creates the operator. `output` has leading columns of `input`, and one for each function.
    ///
    /// # Errors
    /// Fails if a column has a type that cannot be stored.
    pub fn new(
        (input, is_append_only): (&SchemaRef, bool),
        (partition, order): (Vec<usize>, &[SortKey]),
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

    pub(super) fn apply(
        &self,
        input: &Changes,
        space: &mut Space<'_>,
        context: &mut Context<'_>,
    ) -> Result<Changes, StepError> {
        let sorted = self.rows.consolidate(input)?;
        let Changes { rows, weights } = &sorted.changes;
        let Some(last) = rows.num_rows().checked_sub(1) else {
            return Ok(Changes::none(&self.output.schema));
        };
        let (partitions, peers) = (self.partition.encode(rows)?, self.peers.encode(rows)?);
        // The note of an entry is the length of the prefix that its peers share.
        let change = |row: usize| {
            (sorted.bytes(row), Copies { count: weights[row], note: peers.get(row).len() as i64 })
        };
        let (mut updates, mut unseen, mut versions) = (Vec::new(), Vec::new(), Vec::new());
        let mut cursor = space.cursor(partitions.get(last));
        for run in partitions.runs(rows.num_rows()) {
            let mut pass = Pass::new(self, &mut updates);
            let partition = partitions.get(run.start);
            let rest = pass.run(&mut cursor, partition, run.map(change), context)?;
            unseen.extend(rest.map(|(row, copies)| (row.to_vec(), copies)));
            let [before, after] = pass.shown;
            if after != before {
                versions.extend([(before, -1), (after, 1)]);
            }
        }
        drop(cursor);
        space.update(updates.into_iter());
        space.add(unseen)?;
        let changes = self.evaluate(&versions, context)?;
        Ok(self.output.consolidate(&changes)?.changes)
    }

    /// Evaluates the functions on versions of partitions, each of which has a weight.
    fn evaluate(
        &self,
        versions: &[(Shown, i64)],
        context: &mut Context<'_>,
    ) -> Result<Changes, StepError> {
        let copies = || {
            versions.iter().flat_map(|(shown, weight)| {
                let numbers = |place: &Place| 0..place.copies;
                shown.iter().flat_map(move |it| numbers(&it.1).map(move |copy| (it, copy, *weight)))
            })
        };
        let all = self.rows.decode(copies().map(|((row, _), ..)| &row[..]))?;
        let functions = match &self.functions {
            Functions::Others(functions) => functions,
            Functions::Ranks(ranks) => {
                let column = |rank: &Rank| {
                    let values =
                        copies().map(|((_, place), copy, _)| place.get(*rank, copy) as i64);
                    Arc::new(Int64Array::from_iter_values(values)) as ArrayRef
                };
                let weights = copies().map(|(.., weight)| weight).collect();
                return Ok(self.extended(&all, ranks.iter().map(column).collect(), weights)?);
            }
        };
        let (mut parts, mut end) = (Vec::with_capacity(versions.len()), 0);
        for (shown, weight) in versions.iter().filter(|(shown, _)| !shown.is_empty()) {
            let rows = end..end + shown.iter().map(|(_, it)| it.copies as usize).sum::<usize>();
            end = rows.end;
            match self.with_functions(functions, (&all, rows.clone()), *weight) {
                Ok(part) => parts.push(part),
                Err(reason) => context.quarantine(&reason, weight * rows.len() as i64),
            }
        }
        Ok(Changes::concat(&self.output.schema, parts)?)
    }

    fn with_functions(
        &self,
        functions: &[Arc<dyn Evaluate>],
        (all, rows): (&RecordBatch, Range<usize>),
        weight: i64,
    ) -> Result<Changes, String> {
        let partition = all.slice(rows.start, rows.len());
        let values = functions.iter().map(|it| it.evaluate(&partition).map_err(|error| error.0));
        self.extended(&partition, values.collect::<Result<_, _>>()?, vec![weight; rows.len()])
            .map_err(|error| error.to_string())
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
    fn new(window: &'a Window, updates: &'a mut Vec<(Vec<u8>, i64, Copies)>) -> Pass<'a> {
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
        let (mut changes, left, mut has_ended_early) =
            (changes.peekable(), context.bytes_left(), false);
        stored.scan(partition, &mut |row, value| {
            while let Some((new, copies)) = changes.next_if(|(new, _)| *new < row) {
                self.visit(new, 0, copies);
            }
            let known = Copies::decode(value);
            let gained = changes.next_if(|(new, _)| *new == row).map_or(0, |(_, it)| it.count);
            self.visit(row, known.count, Copies { count: known.count + gained, ..known });
            has_ended_early = left < self.bytes || self.positions.iter().all(|it| it.is_beyond);
            if has_ended_early { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })?;
        if !has_ended_early {
            changes.by_ref().for_each(|(new, copies)| self.visit(new, 0, copies));
        }
        context.spend(self.bytes)?;
        Ok(changes)
    }

    /// Passes a row that had the count `before`.
    fn visit(&mut self, row: &[u8], before: i64, mut after: Copies) {
        let Window { bound, functions, forgets, .. } = self.window;
        let [old, new] = &mut self.positions;
        let peers = &row[..after.note as usize];
        let places = [old.advance(peers, before, *bound), new.advance(peers, after.count, *bound)];
        if *forgets && new.is_beyond {
            after.count = 0;
        }
        if after.count != before {
            self.updates.push((row.to_vec(), before, after));
        }
        if let (Functions::Ranks(ranks), [old, new]) = (functions, places)
            && old.copies == new.copies
            && ranks.iter().all(|rank| old.get(*rank, 0) == new.get(*rank, 0))
        {
            return;
        }
        for (shown, place) in self.shown.iter_mut().zip(places).filter(|it| it.1.copies != 0) {
            let more = (ENTRY_OVERHEAD + 2 * row.len()).saturating_mul(place.copies as usize);
            self.bytes = self.bytes.saturating_add(more);
            shown.push((row.to_vec(), place));
        }
    }
}

impl Place {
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
    fn advance(&mut self, peers: &[u8], count: i64, bound: Bound) -> Place {
        if count == 0 || self.is_beyond {
            return Place::default();
        }
        let (first, count) = (self.rows, count.unsigned_abs());
        self.rows += count;
        if first == 0 || self.peers != peers {
            (self.rank, self.dense_rank) = (first + 1, self.dense_rank + 1);
            peers.clone_into(&mut self.peers);
        }
        let shown = match bound {
            Bound::Rows { start, end } => {
                (first < end).then(|| first.max(start)..self.rows.min(end))
            }
            Bound::Rank(last) => (self.rank <= last).then_some(first..self.rows),
            Bound::DenseRank(last) => (self.dense_rank <= last).then_some(first..self.rows),
        };
        self.is_beyond = shown.is_none();
        let Range { start, end } = shown.unwrap_or_default();
        let (rank, dense_rank) = (self.rank, self.dense_rank);
        Place { copies: end.saturating_sub(start), row_number: start + 1, rank, dense_rank }
    }
}
