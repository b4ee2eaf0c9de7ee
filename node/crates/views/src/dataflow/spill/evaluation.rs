//! Evaluates both versions of a span side by side, and finds the rows in which they differ.

use std::cmp::Ordering;
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use arrow::array::{ArrayRef, Int64Array};
use arrow::error::ArrowError;

use super::bookmark::{Bookmark, Failure};
use super::pages::{Page, Pages, PartitionRows, RowKey, Source, StreamError};
use super::work::Revision;
use super::{NEW, OLD};
use crate::dataflow::context::{StepError, bisect};
use crate::dataflow::erasure_frames::is_up_to;
use crate::dataflow::footprint::copy_bytes;
use crate::dataflow::pass::Position;
use crate::dataflow::running::{SPACING, Subtotal};
use crate::dataflow::window::{Functions, Rank, Window};
use crate::fold::{Evaluate, EvaluateError};

/// A window function. [`Evaluate::evaluate`] gets all rows of a partition, in order. If that
/// fails, the rows spill, and the stream decides which of them have a value.
pub trait WindowFunction: Evaluate {
    /// Begins to evaluate it on rows that are not in memory.
    ///
    /// # Errors
    /// Fails if the function fails on any rows.
    fn stream(&self) -> Result<Box<dyn ValueStream>, EvaluateError>;

    /// Returns its arguments.
    fn arguments(&self) -> Vec<&dyn Evaluate>;

    /// Returns true if the value of each row can be as large as all the rows that it reads.
    fn has_large_values(&self) -> bool;

    /// Returns the argument whose values the result lists, and true if it gives each a count.
    fn listed_argument(&self) -> Option<(&dyn Evaluate, bool)>;

    /// Returns true if cluster version 10 can compute other bits on the same rows.
    fn is_revised(&self) -> bool;
}

/// The values of a window function for one row after the other. They must equal those of an
/// evaluation in memory bit for bit, because either can retract the other's.
pub trait ValueStream: Send {
    /// Returns the values of the next rows: at least one, and at most `count`, all of which exist.
    ///
    /// # Errors
    /// Fails if the first of them has no value. A function with a reach goes on after that row.
    fn next(&mut self, rows: &mut PartitionRows<'_>, count: usize)
    -> Result<ArrayRef, StreamError>;

    /// Returns the state of a running total after the last value, as one row.
    ///
    /// # Errors
    /// Fails if the state cannot be computed.
    fn state(&mut self) -> Result<Vec<ArrayRef>, EvaluateError>;
}

/// The evaluation of both versions of a span.
pub(super) struct Comparison {
    versions: [Evaluation; 2],
    revision: Revision,
}

/// The reason for which a comparison cannot go on.
pub(super) enum Interruption {
    Step(StepError),
    /// A function fails on this version, from the peers of some row on.
    Failed(usize, Failure),
}

/// One copy of a row in one version.
pub(super) struct Evaluated {
    input: RowKey,
    pub outcome: Outcome,
    /// The subtotal after it, if one is due.
    pub subtotal: Option<Subtotal>,
    /// What it counts towards a slice.
    pub bytes: usize,
}

#[derive(PartialEq, Eq)]
pub(super) enum Outcome {
    /// The encoded row of the output.
    Row(Vec<u8>),
    /// The row alone is quarantined for this reason.
    Failed(String),
    /// The row is quarantined by the [`Failure`] of its version.
    AfterFailure,
    /// The row changes nothing in the result.
    Unreported,
}

/// The evaluation of one version.
struct Evaluation {
    version: usize,
    pages: Pages,
    page: Option<Arc<Page>>,
    /// The number of rows that have been evaluated.
    position: u64,
    /// The position after the last subtotal.
    subtotal_position: u64,
    /// The subtotal from which running totals go on.
    start: Option<Subtotal>,
    streams: Vec<Stream>,
    ranks: Position,
    /// The last row of which a copy lay before the end of the bound.
    last_within: Option<Arc<[u8]>>,
    /// The first row after the bound, at which the evaluation ends.
    beyond: Option<RowKey>,
    /// See [`Failure::first`].
    first_failed: Option<Vec<u8>>,
    ready: VecDeque<Evaluated>,
}

/// One function.
struct Stream {
    values: Box<dyn ValueStream>,
    /// The values that it has returned ahead of the other functions.
    ahead: Option<ArrayRef>,
}

impl From<StepError> for Interruption {
    fn from(error: StepError) -> Interruption {
        Interruption::Step(error)
    }
}

impl Comparison {
    /// Evaluates the span of a bookmark up to its position.
    pub fn at(
        bookmark: &Bookmark,
        revision: Revision,
        source: &Source<'_>,
    ) -> Result<Comparison, Interruption> {
        let evaluation = |version| Evaluation::new(version, bookmark, &revision, source);
        let versions = [evaluation(OLD)?, evaluation(NEW)?];
        let mut comparison = Comparison { versions, revision };
        for _ in 0..bookmark.rows {
            comparison.next(source)?;
        }
        Ok(comparison)
    }

    /// Returns the next row in each version that has it.
    pub fn next(
        &mut self,
        source: &Source<'_>,
    ) -> Result<Option<[Option<Evaluated>; 2]>, Interruption> {
        let [old, new] = &mut self.versions;
        let order = match (old.peek(source)?, new.peek(source)?) {
            (None, None) => return Ok(None),
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
            (Some(old), Some(new)) => old.input.bytes.cmp(&new.input.bytes),
        };
        let mut pair = [(old, order.is_le()), (new, order.is_ge())]
            .map(|(version, has_row)| if has_row { version.ready.pop_front() } else { None });

        // The failures of two versions can have different reasons, so those do not cancel.
        let cancels = matches!(&pair, [Some(old), Some(new)]
            if old.outcome == new.outcome && old.outcome != Outcome::AfterFailure);
        for row in pair.iter_mut().flatten() {
            let is_frozen = matches!(&self.revision, Revision::Frozen(last)
                if is_up_to(&row.input.bytes, last, source.window.descends()));
            if cancels || is_frozen {
                row.outcome = Outcome::Unreported;
            }
        }
        Ok(Some(pair))
    }

    /// Returns true if it keeps megabytes.
    pub fn is_large(&self) -> bool {
        self.versions.iter().any(|version| version.pages.is_large)
    }

    /// Returns the first row of the new version all of whose copies lie after the bound.
    pub fn first_beyond_bound(&self) -> Option<Vec<u8>> {
        self.versions[NEW].beyond.as_ref().map(|row| row.bytes.to_vec())
    }
}

impl Evaluation {
    fn new(
        version: usize,
        bookmark: &Bookmark,
        revision: &Revision,
        source: &Source<'_>,
    ) -> Result<Evaluation, StepError> {
        let span = &bookmark.span;
        let start = match (&source.window.functions, revision) {
            (Functions::Running(totals), Revision::Sealed { key, former }) if version == OLD => {
                Some(totals.subtotal(key.clone(), former)?)
            }
            (Functions::Running(totals), _) if span.first != span.partition => totals
                .subtotal_before(&source.subtotals.unwritten(), &span.partition, &span.first)?,
            _ => None,
        };
        Ok(Evaluation {
            version,
            pages: Pages::new(span.clone(), version),
            page: None,
            position: 0,
            subtotal_position: 0,
            start,
            streams: Vec::new(),
            ranks: Position::default(),
            last_within: None,
            beyond: None,
            first_failed: bookmark.failures[version].as_ref().map(|it| it.first.clone()),
            ready: VecDeque::new(),
        })
    }

    /// Returns the next row, after evaluating some if none is ready.
    fn peek(&mut self, source: &Source<'_>) -> Result<Option<&Evaluated>, Interruption> {
        if self.ready.is_empty() && self.beyond.is_none() {
            let mut rows = PartitionRows { source, pages: &mut self.pages };
            let page = Arc::clone(rows.turn(&mut self.page, self.position)?);
            match self.evaluate(source, &page) {
                Ok(()) => {}
                Err(StreamError::Step(error)) => return Err(error.into()),
                Err(StreamError::Function(EvaluateError { reason, .. })) => {
                    let first = page.keys[(self.position - page.start) as usize].peers().to_vec();
                    let failure = Failure { first, reason, rows: 0 };
                    return Err(Interruption::Failed(self.version, failure));
                }
            }
        }
        Ok(self.ready.front())
    }

    /// Evaluates the next rows of a page. If a function fails, the position is that of its row.
    fn evaluate(&mut self, source: &Source<'_>, page: &Page) -> Result<(), StreamError> {
        let window = source.window;
        let first = (self.position - page.start) as usize;
        if let Functions::Ranks(ranks) = &window.functions {
            return Ok(self.rank(window, ranks, page, first).map_err(StepError::from)?);
        }

        // The functions do not see the rows that a known failure quarantines.
        let is_sound = |row: &RowKey| self.first_failed.iter().all(|it| *row.bytes < **it);
        let end = page.keys.partition_point(is_sound);
        if end <= first {
            page.keys[first..].iter().for_each(|row| self.push(row, Outcome::AfterFailure));
            return Ok(());
        }

        // Evaluate the rows up to the next subtotal.
        let has_subtotals =
            self.version == NEW && matches!(window.functions, Functions::Running(_));
        let due = (self.subtotal_position + SPACING as u64).saturating_sub(page.start) as usize;
        let subtotal_end =
            (due.max(first + 1)..=end).find(|end| has_subtotals && page.ends_peers(end - 1));
        let values = match self.values(source, subtotal_end.unwrap_or(end) - first) {
            Err(StreamError::Function(error))
                if matches!(window.functions, Functions::Frames(_)) =>
            {
                self.push(&page.keys[first], Outcome::Failed(error.reason));
                return Ok(());
            }
            values => values?,
        };
        let end = first + values[0].len();

        // Convert the values to the types of their columns, which can fail for single rows.
        let convert = |range: Range<usize>| {
            let values = values.iter().map(|it| it.slice(range.start - first, range.len()));
            encode(window, page, range.clone(), values.collect())
        };
        for (range, outcome) in bisect(first..end, convert) {
            let inputs = &page.keys[range];
            match outcome {
                Ok(rows) => inputs.iter().zip(rows).for_each(|(input, row)| self.push(input, row)),
                Err(error) if matches!(window.functions, Functions::Frames(_)) => {
                    self.push(&inputs[0], Outcome::Failed(error.to_string()));
                }
                Err(error) => return Err(EvaluateError::new(error.to_string()).into()),
            }
        }
        if subtotal_end == Some(end) {
            self.add_subtotal()?;
        }
        Ok(())
    }

    /// Returns the values of all functions for equally many rows, from one up to `count`. If a
    /// function fails on the first row, all pass over that row.
    fn values(
        &mut self,
        source: &Source<'_>,
        mut count: usize,
    ) -> Result<Vec<ArrayRef>, StreamError> {
        if self.streams.is_empty() {
            let streams = source.window.functions.streams(self.start.as_ref())?;
            self.streams =
                streams.into_iter().map(|values| Stream { values, ahead: None }).collect();
        }
        let mut rows = PartitionRows { source, pages: &mut self.pages };
        let mut columns = Vec::with_capacity(self.streams.len());
        for Stream { values, ahead } in &mut self.streams {
            let column = match ahead.take().map_or_else(|| values.next(&mut rows, count), Ok) {
                Err(StreamError::Step(error)) => return Err(error.into()),
                column => column,
            };
            count = count.min(column.as_ref().map_or(1, |values| values.len()));
            columns.push(column);
        }
        for (stream, column) in self.streams.iter_mut().zip(&mut columns) {
            let Ok(values) = column else { continue };
            stream.ahead =
                (count < values.len()).then(|| values.slice(count, values.len() - count));
            *values = values.slice(0, count);
        }
        columns.into_iter().collect()
    }

    /// Ranks the rows of a page from the index `first` on.
    fn rank(
        &mut self,
        window: &Window,
        ranks: &[Rank],
        page: &Page,
        first: usize,
    ) -> Result<(), ArrowError> {
        let mut ranked = Vec::new();
        for row in &page.keys[first..] {
            let copy = self.ranks.advance(row.peers(), 1, window.bound);
            if !self.ranks.is_beyond {
                self.last_within = Some(Arc::clone(&row.bytes));
            } else if self.last_within.as_ref() != Some(&row.bytes) {
                self.beyond = Some(row.clone());
                break;
            }
            ranked.push(copy);
        }
        let column = |rank: &Rank| {
            let values = ranked.iter().map(|copy| copy.get(*rank, 0) as i64);
            Arc::new(Int64Array::from_iter_values(values)) as ArrayRef
        };
        let range = first..first + ranked.len();
        let rows = encode(window, page, range.clone(), ranks.iter().map(column).collect())?;
        for ((input, row), copy) in page.keys[range].iter().zip(rows).zip(&ranked) {
            self.push(input, if copy.copies == 0 { Outcome::Unreported } else { row });
        }
        Ok(())
    }

    fn push(&mut self, input: &RowKey, outcome: Outcome) {
        let bytes = copy_bytes(if let Outcome::Row(row) = &outcome { row } else { &input.bytes });
        self.ready.push_back(Evaluated { input: input.clone(), outcome, subtotal: None, bytes });
        self.position += 1;
    }

    /// Attaches the state of the functions to the last row.
    fn add_subtotal(&mut self) -> Result<(), StepError> {
        let mut state = Vec::new();
        for Stream { values, .. } in &mut self.streams {
            state.extend(values.state().map_err(|error| ArrowError::ComputeError(error.reason))?);
        }
        if let Some(last) = self.ready.back_mut() {
            last.subtotal = Some(Subtotal { key: last.input.peers().to_vec(), state });
        }
        self.subtotal_position = self.position;
        Ok(())
    }
}

impl Functions {
    /// Begins to evaluate each function. A ranking needs no streams.
    fn streams(
        &self,
        start: Option<&Subtotal>,
    ) -> Result<Vec<Box<dyn ValueStream>>, EvaluateError> {
        match self {
            Functions::Ranks(_) => Ok(Vec::new()),
            Functions::Others(functions) => functions.iter().map(|it| it.stream()).collect(),
            Functions::Frames(frames) => frames.functions.iter().map(|it| it.stream()).collect(),
            Functions::Running(totals) => {
                let mut state = start.map(|start| start.state.as_slice());
                let streams = totals.functions.iter().map(|function| {
                    let width = function.state_fields().len();
                    function.stream(state.as_mut().and_then(|state| state.split_off(..width)))
                });
                streams.collect()
            }
        }
    }
}

/// Returns the output for some rows of a page and the values of the functions.
fn encode(
    window: &Window,
    page: &Page,
    range: Range<usize>,
    values: Vec<ArrayRef>,
) -> Result<Vec<Outcome>, ArrowError> {
    let rows = page.rows.slice(range.start, range.len());
    let output = window.extended(&rows, values, vec![1; range.len()])?;
    let encoded = window.output.all.encode(&output.rows)?;
    Ok((0..range.len()).map(|row| Outcome::Row(encoded.get(row).to_vec())).collect())
}
