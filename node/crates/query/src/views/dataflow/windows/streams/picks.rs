//! The functions that return the argument of another row.
//!
//! They count *candidates*: all rows, or with `IGNORE NULLS` those whose argument is not null.

use alluvium_views::dataflow::{ColumnReader, PartitionRows, StreamError};
use arrow::array::Array;
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::expr::NullTreatment;

use super::bounds::FrameBounds;
use super::{OverPartition, RowFunction, failed};

/// `lag` and `lead`.
pub(super) struct Shift {
    /// Positive towards the end of the partition.
    offset: i64,
    default: ScalarValue,
    current: Candidates,
    picked: Candidates,
}

/// `first_value`, `last_value` and `nth_value`.
pub(super) struct Nth {
    /// Counted from 1 at the start of the frame, or from -1 at its end.
    place: i64,
    null: ScalarValue,
    bounds: FrameBounds,
    start: Candidates,
    end: Candidates,
    picked: Candidates,
}

/// Passes the rows of a partition.
struct Candidates {
    reader: ColumnReader,
    ignores_nulls: bool,
    row: u64,
    /// The number of candidates before that row.
    count: u64,
}

impl Shift {
    pub fn new(function: &OverPartition, offset: i64) -> Result<Shift> {
        let null = function.null()?;
        let default = match function.constant(2) {
            Some(default) => default.cast_to(&null.data_type())?,
            None => null,
        };

        // With an offset of zero, a row picks itself even if it has a null.
        let [current, picked] = [(); 2].map(|()| {
            let all = Candidates::new(function);
            Candidates { ignores_nulls: all.ignores_nulls && offset != 0, ..all }
        });
        Ok(Shift { offset, default, current, picked })
    }
}

impl RowFunction for Shift {
    fn value(
        &mut self,
        rows: &mut PartitionRows<'_>,
        row: u64,
    ) -> Result<ScalarValue, StreamError> {
        let index = if 0 < self.offset {
            self.current.before(rows, row + 1)?.checked_add_signed(self.offset - 1)
        } else {
            self.current.before(rows, row)?.checked_add_signed(self.offset)
        };
        Ok(self.picked.get(rows, index)?.unwrap_or_else(|| self.default.clone()))
    }
}

impl Nth {
    pub fn new(function: &OverPartition, place: i64) -> Result<Nth> {
        let [start, end, picked] = [(); 3].map(|()| Candidates::new(function));
        let bounds = FrameBounds::new(function);
        Ok(Nth { place, null: function.null()?, bounds, start, end, picked })
    }
}

impl RowFunction for Nth {
    fn value(
        &mut self,
        rows: &mut PartitionRows<'_>,
        row: u64,
    ) -> Result<ScalarValue, StreamError> {
        let frame = self.bounds.of(rows, row)?;
        let frame = self.start.before(rows, frame.start)?..self.end.before(rows, frame.end)?;
        let index = if 0 < self.place {
            frame.start.checked_add_signed(self.place - 1)
        } else {
            frame.end.checked_add_signed(self.place)
        };
        let index = index.filter(|index| frame.contains(index));
        Ok(self.picked.get(rows, index)?.unwrap_or_else(|| self.null.clone()))
    }
}

impl Candidates {
    fn new(function: &OverPartition) -> Candidates {
        let ignores_nulls = function.call.params.null_treatment == Some(NullTreatment::IgnoreNulls);
        Candidates { reader: function.read_arguments(), ignores_nulls, row: 0, count: 0 }
    }

    /// Returns the number of candidates before a position.
    fn before(&mut self, rows: &mut PartitionRows<'_>, end: u64) -> Result<u64, StreamError> {
        if !self.ignores_nulls {
            return Ok(end);
        }
        while self.row < end
            && let Some((columns, index)) = self.reader.at(rows, self.row)?
        {
            self.count += u64::from(columns[0].is_valid(index));
            self.row += 1;
        }
        Ok(self.count)
    }

    /// Returns the argument of the candidate with this number, if there is one.
    fn get(
        &mut self,
        rows: &mut PartitionRows<'_>,
        number: Option<u64>,
    ) -> Result<Option<ScalarValue>, StreamError> {
        let Some(number) = number else { return Ok(None) };
        while let Some((columns, index)) = self.reader.at(rows, self.row)? {
            let is_candidate = !self.ignores_nulls || columns[0].is_valid(index);
            if is_candidate && self.count == number {
                return Ok(Some(ScalarValue::try_from_array(&columns[0], index).map_err(failed)?));
            }
            self.count += u64::from(is_candidate);
            self.row += 1;
        }
        Ok(None)
    }
}
