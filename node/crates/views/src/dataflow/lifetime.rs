//! The time until which an operator needs an entry of its state.
//!
//! An operator stores a row under a key that begins with its group, partition or join key. A
//! [`Lifetime`] puts that prefix into a [`Schedule`], and removes all entries with the prefix once
//! it is due. The operator itself knows nothing of this.

use std::ops::{ControlFlow, Range};

use alluvium_core::time::Time;
use arrow::array::{ArrayRef, RecordBatch};
use arrow::datatypes::SchemaRef;
use arrow::error::ArrowError;

use super::band::{SPAN_BYTES, Span};
use super::calendar::{Period, lag_text, time_at};
use super::changes::Changes;
use super::codec::{KeyCodec, SortKey, ascending};
use super::context::StepError;
use super::fingerprint::keys_text;
use super::graph::{Graph, NodeId, Operator};
use super::progress::Progress;
use super::schedule::{Due, Schedule, SchedulePart};
use super::state::{ENTRY_OVERHEAD, Space, StorageError, Stored, Writes};
use super::step::spaces_of;
use super::window::Window;
use crate::floats::canonical;

/// The rule by which the state of an operator, or of one input of a join, is freed.
#[derive(Debug)]
pub struct Lifetime {
    /// The operator.
    pub node: NodeId,
    /// The node whose changes have the keys. That is an input, or the operator itself for sessions
    /// and for [`End::Match`].
    pub(super) rows_of: NodeId,
    pub(super) keys: KeyCodec,
    end: End,
    /// An entry is due this many microseconds after its end.
    lag: i64,
    /// Set if the end is the start of such a window.
    pub period: Option<Period>,
    /// For a window that is freed row by row, the lag of the time by which it is sorted.
    pub(super) order_lag: Option<i64>,
}

/// The place at which a row has the time that ends its entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// A column, for all state of an operator with one input.
    Column(usize),
    /// The column by which a window is sorted. It ends not the row's own entry, but those that the
    /// row [supersedes](super::trim).
    Order(usize),
    /// A column of the join key, for one side of a join.
    JoinKey {
        /// 0 for the left input, and 1 for the right one.
        side: usize,
        /// The column in that input.
        column: usize,
    },
    /// The high end of the span, for one side of a band join.
    Span {
        /// 0 for the left input, and 1 for the right one.
        side: usize,
    },
    /// A column of the pairs of a band join, for the left rows with the key and span of a pair.
    Match(usize),
}

impl Lifetime {
    /// Creates the rule for entries that begin with the columns `keys` of the node `rows_of`, whose
    /// schema is `schema`.
    ///
    /// # Errors
    /// Fails if a key has a type that cannot be stored.
    pub fn new(
        node: NodeId,
        rows_of: NodeId,
        schema: &SchemaRef,
        keys: Vec<usize>,
        end: End,
        lag: i64,
    ) -> Result<Lifetime, ArrowError> {
        Ok(Lifetime {
            node,
            rows_of,
            keys: KeyCodec::new(schema, ascending(keys))?,
            end,
            lag,
            period: None,
            order_lag: None,
        })
    }

    /// Like [`Lifetime::new`], for the rows of a window that is sorted by `time`.
    ///
    /// # Errors
    /// Fails if a key has a type that cannot be stored.
    pub fn of_window(
        node: NodeId,
        rows_of: NodeId,
        schema: &SchemaRef,
        partition: Vec<usize>,
        time: SortKey,
        lag: i64,
    ) -> Result<Lifetime, ArrowError> {
        let mut keys = ascending(partition);
        keys.push(time);
        let keys = KeyCodec::new(schema, keys)?;
        Ok(Lifetime {
            node,
            rows_of,
            keys,
            end: End::Order(time.0),
            lag,
            period: None,
            order_lag: Some(lag),
        })
    }

    /// Frees each row of a window `gap` microseconds after its own time, instead of when it is
    /// superseded. Returns false, and changes nothing, for any other rule.
    pub fn end_after(&mut self, gap: i64) -> bool {
        let End::Order(column) = self.end else { return false };
        self.end = End::Column(column);
        self.lag = self.lag.saturating_add(gap);
        true
    }

    /// Returns the window, if it is [trimmed](super::trim).
    pub(super) fn trimmed<'a>(&self, graph: &'a Graph) -> Option<&'a Window> {
        match (self.end, &graph.nodes[self.node].operator) {
            (End::Order(_), Operator::Window(window)) => Some(window.as_ref()),
            _ => None,
        }
    }

    /// See [`super::Graph::description`].
    pub(super) fn description(&self) -> String {
        let end = match self.end {
            End::Column(column) => format!("column {column}"),
            End::Order(column) => format!("order {column}"),
            End::JoinKey { side, column } => format!("key {column} of side {side}"),
            End::Span { side } => format!("span of side {side}"),
            End::Match(column) => format!("match {column}"),
        };
        let keys = keys_text(&self.keys.keys);
        let lag = lag_text(self.lag, self.period);
        format!("|free {} by {keys} of {} at {end} {lag}", self.node, self.rows_of)
    }

    pub(super) fn side(&self) -> Option<usize> {
        match self.end {
            End::Column(_) | End::Order(_) => None,
            End::JoinKey { side, .. } | End::Span { side } => Some(side),
            End::Match(_) => Some(0),
        }
    }

    pub(super) fn schedule_part(&self) -> SchedulePart {
        if self.side() == Some(1) { SchedulePart::RightKeys } else { SchedulePart::Keys }
    }

    /// Returns the maps of the operator that have the entries.
    pub(super) fn parts(&self, graph: &Graph) -> Range<u16> {
        match self.side() {
            Some(side) => side as u16..side as u16 + 1,
            None => 0..spaces_of(&graph.nodes[self.node]),
        }
    }

    /// Adds the prefix of each changed row to the schedule. A row without an end is never freed.
    pub(super) fn schedule(
        &self,
        graph: &Graph,
        changes: &Changes,
        horizon: Option<Time>,
        schedule: &mut Schedule<'_>,
    ) -> Result<(), ArrowError> {
        let columns =
            self.keys.keys.iter().map(|(column, _)| canonical(changes.rows.column(*column)));
        let keys = self.keys.encode_columns(&Vec::from_iter(columns))?;
        for (row, end) in self.ends(graph, &changes.rows).into_iter().enumerate() {
            let Some((end, span)) = end else { continue };
            let time = Time(end.saturating_add(self.lag));

            // One side of a join can change after its entries were freed, because the other side
            // decides that. It then stores a retraction as a negative count, which nothing matches.
            // Such a change must be freed too, so it must not cancel another with its prefix.
            let is_of_input = matches!(self.end, End::JoinKey { .. } | End::Span { .. });
            let is_over = is_of_input && Some(time) < horizon;
            let weight = if is_over { 1 } else { changes.weights[row] };
            match span {
                Some(span) => schedule.add(time, &[keys.get(row), &span.encode()].concat(), weight),
                None => schedule.add(time, keys.get(row), weight),
            }
        }
        Ok(())
    }

    /// Applies the retractions of an erasure to the schedule, unless a sweep has taken their rows.
    pub(super) fn unschedule(
        &self,
        graph: &Graph,
        erased: &Changes,
        stored: &dyn Stored,
        progress: &mut Progress,
        writes: &mut Writes,
    ) -> Result<(), StepError> {
        let waits = |end: i64| progress.marks.horizon <= Some(Time(end.saturating_add(self.lag)));
        let ends = (0..).zip(self.ends(graph, &erased.rows));
        let rows = Vec::from_iter(ends.filter_map(|(row, end)| waits(end?.0).then_some(row)));
        let mut schedule = Schedule::new(stored, self.node, self.schedule_part(), None);
        self.schedule(graph, &erased.take(&rows)?, None, &mut schedule)?;
        schedule.store()?;
        schedule.finish(writes, &mut progress.usage);
        Ok(())
    }

    /// Returns the columns of the prefixes in some items of the schedule.
    pub(super) fn decode<'a>(
        &self,
        items: impl Iterator<Item = &'a [u8]>,
    ) -> Result<Vec<ArrayRef>, ArrowError> {
        let has_span = matches!(self.end, End::Span { .. } | End::Match(_));
        let span_bytes = if has_span { SPAN_BYTES } else { 0 };
        self.keys.decode(items.map(|item| &item[..item.len() - span_bytes]))
    }

    /// Returns the end of each row, and the span that follows its key in a band join.
    fn ends(&self, graph: &Graph, rows: &RecordBatch) -> Vec<Option<(i64, Option<Span>)>> {
        let times = |column: usize| {
            (0..rows.num_rows()).map(move |row| time_at(rows.column(column), row, self.period))
        };
        match self.end {
            End::Column(column) | End::Order(column) | End::JoinKey { column, .. } => {
                times(column).map(|time| Some((time?, None))).collect()
            }
            End::Span { side } => {
                let end = |span: Span| (span.high.cast_signed() ^ i64::MIN, Some(span));
                self.spans(graph, side, rows).into_iter().map(|span| span.map(end)).collect()
            }
            End::Match(column) => {
                // A pair begins with the columns of its left row.
                let pairs = times(column).zip(self.spans(graph, 0, rows));
                pairs.map(|(time, span)| Some((time?, Some(span?)))).collect()
            }
        }
    }

    /// Returns the span that each row has on one side of the join.
    fn spans(&self, graph: &Graph, side: usize, rows: &RecordBatch) -> Vec<Option<Span>> {
        let Operator::Join(join) = &graph.nodes[self.node].operator else {
            unreachable!("only a join has spans")
        };
        let bands = join.bands.as_ref().expect("the planner has found the bands");
        bands[side].spans(rows).of_rows
    }
}

/// Removes the entries with the prefixes of `due`, which is sorted by those, until `bytes_left` has
/// run out. Returns the number of leading prefixes that have no entry left.
pub(super) fn free_all(
    due: &[Due],
    spaces: &mut [Space<'_>],
    bytes_left: &mut usize,
) -> Result<usize, StorageError> {
    let Some(last) = due.last() else { return Ok(0) };

    // One cursor for each map serves all prefixes. Opening a scan costs far more than a seek.
    let mut cursors = Vec::from_iter(spaces.iter().map(|space| space.cursor(last.item())));
    let mut found = vec![Vec::new(); spaces.len()];
    let mut freed = 0;
    for same in due.chunk_by(|left, right| left.item() == right.item()) {
        let prefix = same[0].item();
        let mut is_complete = true;
        for (cursor, entries) in cursors.iter_mut().zip(&mut found) {
            cursor.scan_from(prefix, prefix, &mut |key, value| {
                is_complete &= take(key, value, entries, bytes_left);
                if is_complete { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            })?;
        }
        if !is_complete {
            break;
        }
        freed += same.len();
    }
    drop(cursors);
    spaces.iter_mut().zip(found).for_each(|(space, entries)| remove(space, entries));
    Ok(freed)
}

/// Removes the entries with a prefix, and subtracts their memory from `bytes_left`. Returns false
/// if that has run out before the last.
pub(super) fn free(
    space: &mut Space<'_>,
    prefix: &[u8],
    bytes_left: &mut usize,
) -> Result<bool, StorageError> {
    free_between(space, prefix, prefix, None, bytes_left)
}

/// Like [`free`], for the entries from `first` on that sort before `end`.
pub(super) fn free_between(
    space: &mut Space<'_>,
    prefix: &[u8],
    first: &[u8],
    end: Option<&[u8]>,
    bytes_left: &mut usize,
) -> Result<bool, StorageError> {
    let mut entries = Vec::new();
    let mut is_complete = true;
    space.scan_from(prefix, first, &mut |key, value| {
        if end.is_some_and(|end| end <= key) {
            return ControlFlow::Break(());
        }
        is_complete = take(key, value, &mut entries, bytes_left);
        if is_complete { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    remove(space, entries);
    Ok(is_complete)
}

/// The keys of entries to remove, each with the length of its value.
type Taken = Vec<(Vec<u8>, usize)>;

/// Notes an entry for removal. Returns false instead if `bytes_left` has run out.
fn take(key: &[u8], value: &[u8], entries: &mut Taken, bytes_left: &mut usize) -> bool {
    if *bytes_left == 0 {
        return false;
    }
    *bytes_left = bytes_left.saturating_sub(ENTRY_OVERHEAD + key.len());
    entries.push((key.to_vec(), value.len()));
    true
}

fn remove(space: &mut Space<'_>, entries: Taken) {
    for (key, value_bytes) in entries {
        space.set(&key, Some(value_bytes), None);
    }
}
