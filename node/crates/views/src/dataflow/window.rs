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
//! The input is stored by partition, in sort order, and ties are broken by the whole row. A `pass`
//! yields both versions. There are three refinements:
//!
//! - If every function has a bounded `reach`, the versions are those of the `neighbourhood` of a
//!   change, and not of its whole partition.
//! - If all are `running` totals, the versions begin at the last subtotal before a change.
//! - Versions that exceed a slice `spill`, and are evaluated in later steps. So do those on which a
//!   function fails, so that one piece of code decides what is quarantined, and for which reason.
//!
//! ```text
//! key: partition | sort keys | other columns      value: copies | length of the first two parts
//! ```

use std::sync::Arc;

use arrow::array::{ArrayRef, Int64Array, RecordBatch};
use arrow::datatypes::SchemaRef;
use arrow::error::ArrowError;

use super::changes::Changes;
use super::codec::{EncodedRows, KeyCodec, RowCodec, SortKey, SortedChanges, ascending};
use super::computed::estimated_bytes;
use super::context::{Context, StepError};
use super::deferred::Deferred;
use super::fingerprint::keys_text;
use super::neighbourhood::Frames;
use super::pass::{Pass, ShownRows};
use super::running::RunningTotals;
use super::spill::{WindowFunction, Work};
use super::state::{Copies, Space};
use crate::fingerprint::list;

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
    Others(Vec<Arc<dyn WindowFunction>>),
    /// Functions that read only the rows near their own. The bound must be [`Bound::ALL`].
    Frames(Frames),
    /// Aggregates of all rows up to their own. The bound must be [`Bound::ALL`].
    Running(RunningTotals),
}

/// Appends the values of window functions to the rows within a bound.
#[derive(Debug)]
pub struct Window {
    pub(super) partition: KeyCodec,
    /// The partition and the sort keys. Rows that agree in these are peers.
    pub(super) peers: KeyCodec,
    pub(super) rows: RowCodec,
    pub(super) functions: Functions,
    pub(super) bound: Bound,
    /// True if the input is append-only, so that a row beyond the bound never returns.
    pub(super) forgets: bool,
    pub(super) output: RowCodec,
}

/// The change of one row of the input.
pub(super) struct Change<'a> {
    /// The prefix of `row` that its partition shares.
    pub partition: &'a [u8],
    /// The encoded row.
    pub row: &'a [u8],
    /// The weight, and the note of the row's entry. That is the length of the prefix that its peers
    /// share, with which stored rows are ranked without decoding them.
    pub copies: Copies,
}

/// The encoded keys of some rows of the input.
pub(super) struct Keys {
    partitions: EncodedRows,
    peers: EncodedRows,
}

/// Rows of a partition before or after a step.
pub(super) struct Version {
    pub rows: ShownRows,
    /// -1 for the old version, which is retracted, and 1 for the new one.
    pub weight: i64,
}

impl Functions {
    /// Returns the functions, unless they are all ranks or all running totals.
    pub(super) fn general(&self) -> &[Arc<dyn WindowFunction>] {
        match self {
            Functions::Others(functions) => functions,
            Functions::Frames(frames) => &frames.functions,
            Functions::Ranks(_) | Functions::Running(_) => &[],
        }
    }

    /// Returns the number of functions, each of which adds a column.
    #[must_use]
    pub fn count(&self) -> usize {
        match self {
            Functions::Ranks(ranks) => ranks.len(),
            Functions::Others(others) => others.len(),
            Functions::Frames(frames) => frames.functions.len(),
            Functions::Running(running) => running.functions.len(),
        }
    }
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

    /// Returns true if the result can differ from the one that cluster version 10 computes.
    #[must_use]
    pub fn is_revised(&self) -> bool {
        match &self.functions {
            Functions::Frames(frames) => frames.differs_from_whole_partitions,
            Functions::Others(functions) => functions.iter().any(|it| it.is_revised()),
            Functions::Ranks(_) | Functions::Running(_) => false,
        }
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
            Functions::Others(others) if self.is_revised() => format!("{} revised", others.len()),
            Functions::Others(others) => others.len().to_string(),
            Functions::Frames(frames) => frames.description(),
            Functions::Running(running) => running.functions.len().to_string(),
        };
        let keys = keys_text(&self.peers.keys);
        format!("window {} of {keys} {bound} computes {functions}", self.partition.keys.len())
    }

    /// Applies the changes of the input, and returns those of the result.
    pub(super) fn apply(
        &self,
        input: &Changes,
        spaces: &mut [Space<'_>],
        deferred: &mut Deferred<'_>,
        context: &mut Context<'_>,
    ) -> Result<Changes, StepError> {
        // Sort the changes like the stored rows.
        let sorted = self.rows.consolidate(input)?;
        if sorted.changes.is_empty() {
            return Ok(Changes::none(&self.output.schema));
        }
        let keys = self.keys_of(&sorted.changes.rows)?;
        let changes = keys.changes(&sorted);

        // Retract the old versions and insert the new ones.
        let before = context.clone();
        let output = match &self.functions {
            Functions::Frames(frames) => frames.apply(self, &changes, &mut spaces[0], context)?,
            Functions::Running(running) => running.apply(self, &changes, spaces, context)?,
            Functions::Others(functions) => {
                match self.versions(&changes, &mut spaces[0], context)? {
                    Some(versions) => self.evaluate(functions, &versions, context)?,
                    None => None,
                }
            }
            Functions::Ranks(ranks) => {
                let versions = self.versions(&changes, &mut spaces[0], context)?;
                versions.map(|versions| self.ranked(ranks, &versions)).transpose()?
            }
        };

        // Undo an attempt that must spill.
        let Some(output) = output else {
            *context = before;
            spaces[0] = spaces[0].unwritten();
            Work::collecting(deferred)?.add(&changes)?;
            return Ok(Changes::none(&self.output.schema));
        };

        // The rows that the versions share cancel.
        Ok(self.output.consolidate(&output)?.changes)
    }

    /// Encodes the keys of rows of the input.
    pub(super) fn keys_of(&self, rows: &RecordBatch) -> Result<Keys, ArrowError> {
        Ok(Keys { partitions: self.partition.encode(rows)?, peers: self.peers.encode(rows)? })
    }

    /// Stores changes, and returns both versions of each partition that they alter. Returns `None`,
    /// and stores nothing, if they must spill.
    fn versions(
        &self,
        changes: &[Change<'_>],
        space: &mut Space<'_>,
        context: &mut Context<'_>,
    ) -> Result<Option<Vec<Version>>, StepError> {
        // The partitions ascend, so one cursor serves them all.
        let mut versions = Vec::new();
        let mut pass = Pass::new(self);
        let mut cursor = space.cursor(changes[changes.len() - 1].partition);
        for run in by_partition(changes) {
            if !pass.run(&mut cursor, run[0].partition, run, self.spill_bytes(run, context))? {
                return Ok(None);
            }
            let [before, after] = std::mem::take(&mut pass.shown);
            if after != before {
                context.spend(pass.footprint.bytes())?;
                versions.push(Version { rows: before, weight: -1 });
                versions.push(Version { rows: after, weight: 1 });
            }
        }
        drop(cursor);

        // Store the changes. The old counts of the visited rows are known; `add` reads the others.
        space.update(pass.updates());
        space.add(pass.unvisited())?;
        Ok(Some(versions))
    }

    /// Returns each copy of the rows of some versions, with the ranks that the pass has computed
    /// and the weight of its version.
    fn ranked(&self, ranks: &[Rank], versions: &[Version]) -> Result<Changes, StepError> {
        let copies = || {
            versions.iter().flat_map(|version| {
                version.rows.iter().flat_map(move |(_, ranked)| {
                    (0..ranked.copies).map(move |copy| (ranked, copy, version.weight))
                })
            })
        };
        let column = |rank: &Rank| {
            let values = copies().map(|(ranked, copy, _)| ranked.get(*rank, copy) as i64);
            Arc::new(Int64Array::from_iter_values(values)) as ArrayRef
        };
        let weights = copies().map(|(.., weight)| weight).collect();
        Ok(self.extended(&self.decode(versions)?, ranks.iter().map(column).collect(), weights)?)
    }

    /// Returns each copy of the rows of some versions, with the values of the functions and the
    /// weight of its version. Returns `None` if they must spill.
    fn evaluate(
        &self,
        functions: &[Arc<dyn WindowFunction>],
        versions: &[Version],
        context: &Context<'_>,
    ) -> Result<Option<Changes>, StepError> {
        // The functions see one version at a time.
        let rows = self.decode(versions)?;
        let mut parts = Vec::with_capacity(versions.len());
        let mut start = 0;
        for version in versions.iter().filter(|version| !version.rows.is_empty()) {
            let count: usize = version.rows.iter().map(|(_, ranked)| ranked.copies as usize).sum();
            let partition = rows.slice(start, count);
            start += count;
            let weights = vec![version.weight; count];
            let Some(part) = self.with_values(functions, &partition, weights, context) else {
                return Ok(None);
            };
            parts.push(part);
        }
        Ok(Some(Changes::concat(&self.output.schema, parts)?))
    }

    /// Returns the output for consecutive rows of a partition, or `None` if a function fails or
    /// its arguments are too large.
    pub(super) fn with_values(
        &self,
        functions: &[Arc<dyn WindowFunction>],
        rows: &RecordBatch,
        weights: Vec<i64>,
        context: &Context<'_>,
    ) -> Option<Changes> {
        let arguments = functions.iter().flat_map(|function| function.arguments());
        if context.partition_bytes() < estimated_bytes(arguments, rows) {
            return None;
        }
        let values = functions.iter().map(|function| function.evaluate(rows).ok());
        self.extended(rows, values.collect::<Option<_>>()?, weights).ok()
    }

    /// Returns a row for each copy, because copies can differ in a function's value.
    pub(super) fn decode(&self, versions: &[Version]) -> Result<RecordBatch, ArrowError> {
        let rows = versions.iter().flat_map(|version| &version.rows);
        let copies = rows.flat_map(|(row, ranked)| (0..ranked.copies).map(move |_| row.as_slice()));
        self.rows.decode(copies)
    }

    /// Returns the output for input rows and the values of the functions.
    pub(super) fn extended(
        &self,
        rows: &RecordBatch,
        values: Vec<ArrayRef>,
        weights: Vec<i64>,
    ) -> Result<Changes, ArrowError> {
        let width = self.output.schema.fields().len() - values.len();
        Changes::of(&self.output.schema, [&rows.columns()[..width], &values].concat(), weights)
    }
}

impl Keys {
    /// Returns the change of the row with this index, whose encoding is `row`.
    pub fn change<'a>(&'a self, index: usize, row: &'a [u8], weight: i64) -> Change<'a> {
        let copies = Copies { count: weight, note: self.peers.get(index).len() as i64 };
        Change { partition: self.partitions.get(index), row, copies }
    }

    pub fn changes<'a>(&'a self, sorted: &'a SortedChanges) -> Vec<Change<'a>> {
        let weights = sorted.changes.weights.iter().enumerate();
        weights.map(|(index, weight)| self.change(index, sorted.bytes(index), *weight)).collect()
    }
}

/// Splits sorted changes into those of each partition.
pub(super) fn by_partition<'a, 'b>(
    changes: &'a [Change<'b>],
) -> impl Iterator<Item = &'a [Change<'b>]> {
    changes.chunk_by(|one, other| one.partition == other.partition)
}
