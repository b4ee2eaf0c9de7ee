//! `min` and `max` over a frame whose start moves.
//!
//! The usual queue has each row that beats all later ones, which can be the whole frame. Here one
//! such queue covers only the first [`RUN_ROWS`] rows of the frame. A second has the best value of
//! each run of that many rows that begins in the frame. Together they cover it.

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
        for row in self.next_row.max(frame.start)..frame.end {
            let mut columns = scalars(&mut self.reader, rows, row)?.into_iter().flatten();
            let Some(value) = columns.next().filter(|value| !value.is_null()) else { continue };
            if columns.any(|filter| filter != ScalarValue::from(true)) {
                continue;
            }
            let beats =
                |known: &ScalarValue| known.partial_cmp(&value).is_none_or(|it| it == self.wanted);
            while self.runs.back().is_some_and(|(_, known)| !beats(known)) {
                self.runs.pop_back();
            }
            let run = row - row % self.run_rows;
            if self.runs.back().is_none_or(|(last, _)| *last != run) {
                self.runs.push_back((run, value));
            }
        }
        self.next_row = frame.end;
        while self.runs.front().is_some_and(|(run, _)| *run < frame.start) {
            self.runs.pop_front();
        }
        Ok(self.runs.front().map(|(_, value)| value))
    }
}
