//! Finds the frame of each row. Each of its two ends is sought from where it was for the last row.

use std::ops::Range;

use alluvium_views::dataflow::{ColumnReader, PartitionRows, StreamError};
use arrow::compute::SortOptions;
use datafusion::common::ScalarValue;
use datafusion::common::utils::compare_rows;
use datafusion::logical_expr::{WindowFrameBound, WindowFrameUnits};

use super::{OverPartition, failed, scalars};

/// The frames of one function.
pub(super) struct FrameBounds {
    units: WindowFrameUnits,
    current: Peers,
    start: End,
    end: End,
}

/// Passes the rows of a partition, and numbers their groups of peers from zero.
pub(super) struct Peers {
    reader: ColumnReader,
    row: u64,
    /// The sort keys of that row, once they are read. There are none after the last row.
    keys: Option<Vec<ScalarValue>>,
    /// The number of its group.
    pub group: u64,
    /// The first row of that group.
    pub first: u64,
}

/// One end of the frames.
struct End {
    bound: WindowFrameBound,
    /// True if the position is the one after the frame.
    is_exclusive: bool,
    order: Vec<SortOptions>,
    peers: Peers,
}

impl FrameBounds {
    pub fn new(function: &OverPartition) -> FrameBounds {
        let frame = function.function.get_window_frame();
        let end = |bound: &WindowFrameBound, is_exclusive| End {
            bound: bound.clone(),
            is_exclusive,
            order: function.function.order_by().iter().map(|key| key.options).collect(),
            peers: Peers::new(function),
        };
        FrameBounds {
            units: frame.units,
            current: Peers::new(function),
            start: end(&frame.start_bound, false),
            end: end(&frame.end_bound, true),
        }
    }

    /// Returns the positions of the frame of a row.
    pub fn of(
        &mut self,
        rows: &mut PartitionRows<'_>,
        row: u64,
    ) -> Result<Range<u64>, StreamError> {
        let FrameBounds { units, current, start, end } = self;
        if *units != WindowFrameUnits::Rows {
            current.move_to(rows, row)?;
        }
        let mut seek = |end: &mut End| match (*units, &end.bound) {
            (_, WindowFrameBound::Preceding(offset)) if offset.is_null() => Ok(0),
            (_, WindowFrameBound::Following(offset)) if offset.is_null() => {
                end.peers.reader.limit(rows, u64::MAX)
            }
            (WindowFrameUnits::Rows, _) => end.peers.reader.limit(rows, end.counted_from(row)),
            (WindowFrameUnits::Groups, _) => {
                end.peers.start_of(rows, end.counted_from(current.group))
            }
            (WindowFrameUnits::Range, _) => {
                end.measured_from(rows, current.keys.as_deref().unwrap_or_default())
            }
        };
        Ok(seek(start)?..seek(end)?)
    }
}

impl Peers {
    pub fn new(function: &OverPartition) -> Peers {
        Peers { reader: function.read_sort_keys(), row: 0, keys: None, group: 0, first: 0 }
    }

    pub fn move_to(&mut self, rows: &mut PartitionRows<'_>, row: u64) -> Result<u64, StreamError> {
        self.pass_while(rows, |peers, _| Ok(peers.row < row))
    }

    /// Returns the first row of a group, or the number of rows if there is no such group.
    pub fn start_of(
        &mut self,
        rows: &mut PartitionRows<'_>,
        group: u64,
    ) -> Result<u64, StreamError> {
        self.pass_while(rows, |peers, _| Ok(peers.group < group))
    }

    /// Passes rows while a condition on them and their keys holds. Returns the position after them.
    fn pass_while(
        &mut self,
        rows: &mut PartitionRows<'_>,
        passes: impl Fn(&Peers, &[ScalarValue]) -> Result<bool, StreamError>,
    ) -> Result<u64, StreamError> {
        if self.keys.is_none() {
            self.keys = scalars(&mut self.reader, rows, self.row)?;
        }
        while let Some(keys) = &self.keys
            && passes(self, keys)?
        {
            self.row += 1;
            let keys = scalars(&mut self.reader, rows, self.row)?;
            if keys != self.keys {
                self.keys = keys;
                self.group += 1;
                self.first = self.row;
            }
        }
        Ok(self.row)
    }
}

impl End {
    /// Returns the number of the row or group at this end, given that of the current one.
    fn counted_from(&self, current: u64) -> u64 {
        let current = current + u64::from(self.is_exclusive);
        match self.bound {
            WindowFrameBound::Preceding(ScalarValue::UInt64(Some(n))) => current.saturating_sub(n),
            WindowFrameBound::Following(ScalarValue::UInt64(Some(n))) => current.saturating_add(n),
            _ => current,
        }
    }

    /// Returns the position of this end of a `RANGE` frame, given the keys of the current row.
    fn measured_from(
        &mut self,
        rows: &mut PartitionRows<'_>,
        current: &[ScalarValue],
    ) -> Result<u64, StreamError> {
        let is_ahead = matches!(self.bound, WindowFrameBound::Following(_));
        let moved;
        let target = match (&self.bound, current) {
            (WindowFrameBound::Preceding(offset) | WindowFrameBound::Following(offset), [key])
                if !key.is_null() =>
            {
                let key = if is_ahead != self.order[0].descending {
                    key.add_checked(offset)
                } else if key.is_unsigned() && key < offset {
                    ScalarValue::new_zero(&key.data_type())
                } else {
                    key.sub_checked(offset)
                };

                // After an overflow, an end ahead passes all rows, and one behind stays.
                let Ok(key) = key else { return self.peers.pass_while(rows, |_, _| Ok(is_ahead)) };
                moved = [key];
                &moved
            }
            _ => current,
        };
        self.peers.pass_while(rows, |_, keys| {
            let order = compare_rows(keys, target, &self.order).map_err(failed)?;
            Ok(order.is_lt() || (self.is_exclusive && order.is_eq()))
        })
    }
}
