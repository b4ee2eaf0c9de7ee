//! `min` and `max` over a frame whose start moves.
//!
//! The usual queue has each row that beats all later ones, which can be the whole frame. Here one
//! such queue covers only the first [`RUN_ROWS`] rows of the frame. A second has the best value of
//! each run of that many rows that begins in the frame. Together they cover it.
//!
//! A queue that outgrows its memory, as with long texts, leaves out its worst values. It reads the
//! frame again once all the better ones have left.

use std::cmp::Ordering;
use std::collections::VecDeque;
use std::ops::Range;

use alluvium_views::dataflow::{ColumnReader, PartitionRows, StreamError};
use datafusion::common::{Result, ScalarValue};

use super::bounds::FrameBounds;
use super::{OverPartition, RowFunction, scalars};

const RUN_ROWS: u64 = 1_024;

pub(super) struct Extreme {
    null: ScalarValue,
    bounds: FrameBounds,
    near: Queue,
    far: Queue,
}

/// The runs whose best value beats those of all later ones.
struct Queue {
    /// How the result compares with the other values.
    wanted: Ordering,
    run_rows: u64,
    reader: ColumnReader,
    next_row: u64,
    /// The first row of each run, and its best value.
    runs: VecDeque<(u64, ScalarValue)>,
    /// The memory of those values.
    bytes: usize,
    /// True if it lacks runs after the last.
    is_truncated: bool,
    /// A reader that has not passed the start of the frame.
    trailing: ColumnReader,
}

impl Extreme {
    pub fn new(function: &OverPartition) -> Result<Extreme> {
        let is_max = function.call.fun.name() == "max";
        let [near, far] = [1, RUN_ROWS].map(|run_rows| Queue {
            wanted: if is_max { Ordering::Greater } else { Ordering::Less },
            run_rows,
            reader: function.read_arguments(),
            next_row: 0,
            runs: VecDeque::new(),
            bytes: 0,
            is_truncated: false,
            trailing: function.read_arguments(),
        });
        Ok(Extreme { null: function.null()?, bounds: FrameBounds::new(function), near, far })
    }
}

impl RowFunction for Extreme {
    fn value(
        &mut self,
        rows: &mut PartitionRows<'_>,
        row: u64,
    ) -> Result<ScalarValue, StreamError> {
        let frame = self.bounds.of(rows, row)?;
        let wanted = Some(self.near.wanted);
        let near = self.near.best(rows, frame.start..frame.end.min(frame.start + RUN_ROWS))?;
        let far = self.far.best(rows, frame)?;
        let far = far.filter(|far| near.is_none_or(|near| (*far).partial_cmp(near) == wanted));
        Ok(far.or(near).unwrap_or(&self.null).clone())
    }
}

impl Queue {
    /// Returns the best value up to the end of some rows, of the runs that begin among them.
    fn best(
        &mut self,
        rows: &mut PartitionRows<'_>,
        frame: Range<u64>,
    ) -> Result<Option<&ScalarValue>, StreamError> {
        self.add(rows, self.next_row.max(frame.start)..frame.end)?;
        self.next_row = frame.end;
        while let Some((_, left)) = self.runs.pop_front_if(|(run, _)| *run < frame.start) {
            self.bytes -= left.size();
        }
        if self.runs.is_empty() && std::mem::take(&mut self.is_truncated) {
            self.trailing.limit(rows, frame.start)?;
            self.reader.clone_from(&self.trailing);
            self.add(rows, frame.start.next_multiple_of(self.run_rows)..frame.end)?;
        }
        rows.note_state(self.bytes);
        Ok(self.runs.front().map(|(_, value)| value))
    }

    fn add(&mut self, rows: &mut PartitionRows<'_>, added: Range<u64>) -> Result<(), StreamError> {
        for row in added {
            let mut columns = scalars(&mut self.reader, rows, row)?.into_iter().flatten();
            let Some(value) = columns.next().filter(|value| !value.is_null()) else { continue };
            if columns.any(|filter| filter != ScalarValue::from(true)) {
                continue;
            }

            // A value that displaces the last one would also displace those that are left out.
            let beats =
                |known: &ScalarValue| known.partial_cmp(&value).is_none_or(|it| it == self.wanted);
            while let Some((_, displaced)) = self.runs.pop_back_if(|(_, known)| !beats(known)) {
                self.bytes -= displaced.size();
                self.is_truncated = false;
            }
            let run = row - row % self.run_rows;
            if self.runs.back().is_some_and(|(last, _)| *last == run) {
                continue;
            }
            self.is_truncated |= rows.cache_bytes() / 2 < self.bytes;
            if !self.is_truncated {
                self.bytes += value.size();
                self.runs.push_back((run, value));
            }
        }
        Ok(())
    }
}
