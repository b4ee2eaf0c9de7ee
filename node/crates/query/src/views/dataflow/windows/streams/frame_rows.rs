//! Reads the arguments of the rows that enter a frame and that leave it, a page at a time.

use std::ops::Range;

use alluvium_views::dataflow::{ColumnReader, PartitionRows, StreamError};
use alluvium_views::fold::EvaluateError;
use arrow::array::{ArrayRef, BooleanArray};
use arrow::compute::filter;
use arrow::row::{RowConverter, Rows, SortField};
use datafusion::common::cast::as_boolean_array;

use super::distinct::Occurrences;
use super::{OverPartition, failed};

/// Which end of a frame moves.
#[derive(Clone, Copy)]
pub(super) enum Movement {
    Entering,
    Leaving,
}

/// The rows between two ends that only move forward.
pub(super) struct FrameRows {
    /// The cursor of each [`Movement`].
    ends: [Cursor; 2],
    /// If set, only the first copy of some arguments enters, and only the last one leaves.
    occurrences: Option<Occurrences>,
}

/// Reads the arguments of the rows that pass the `FILTER`.
#[derive(Clone)]
pub(super) struct Cursor {
    reader: ColumnReader,
    has_filter: bool,
    pub position: u64,
}

impl FrameRows {
    pub fn new(function: &OverPartition, is_distinct: bool) -> FrameRows {
        let has_filter = function.filter.is_some();
        let cursor = Cursor { reader: function.read_arguments(), has_filter, position: 0 };
        FrameRows {
            ends: [cursor.clone(), cursor],
            occurrences: is_distinct.then(Occurrences::default),
        }
    }

    pub fn position(&self, movement: Movement) -> u64 {
        self.ends[movement as usize].position
    }

    /// Moves a frame without rows to other positions between which there are none.
    pub fn skip_to(&mut self, empty: Range<u64>) {
        let [entering, leaving] = &mut self.ends;
        entering.position = empty.end;
        leaving.position = empty.start;
    }

    /// Moves one end towards a position, and returns the arguments that enter or leave.
    pub fn next(
        &mut self,
        rows: &mut PartitionRows<'_>,
        movement: Movement,
        target: u64,
    ) -> Result<Option<Vec<ArrayRef>>, StreamError> {
        let Some(mut columns) = self.ends[movement as usize].peek(rows, target)? else {
            return Ok(None);
        };
        if let Some(occurrences) = &mut self.occurrences {
            let kept = occurrences.count(rows, &self.ends, movement, &encode(&columns.values)?)?;
            retain(&mut columns.values, &kept)?;
        }
        self.ends[movement as usize].position = columns.end;
        Ok(Some(columns.values))
    }
}

/// The arguments of some consecutive rows.
struct Arguments {
    values: Vec<ArrayRef>,
    /// The position after those rows.
    end: u64,
}

impl Cursor {
    /// Passes some rows before `end`, and returns their encoded arguments.
    pub fn read(
        &mut self,
        rows: &mut PartitionRows<'_>,
        end: u64,
    ) -> Result<Option<Rows>, StreamError> {
        let Some(Arguments { values, end }) = self.peek(rows, end)? else { return Ok(None) };
        self.position = end;
        Ok(Some(encode(&values)?))
    }

    fn peek(
        &mut self,
        rows: &mut PartitionRows<'_>,
        end: u64,
    ) -> Result<Option<Arguments>, StreamError> {
        if end <= self.position {
            return Ok(None);
        }
        let Some((columns, first)) = self.reader.at(rows, self.position)? else { return Ok(None) };
        let count = (columns[0].len() - first).min((end - self.position) as usize);
        let mut values = Vec::from_iter(columns.iter().map(|column| column.slice(first, count)));
        if let Some(mask) = values.pop_if(|_| self.has_filter) {
            retain(&mut values, as_boolean_array(&mask).map_err(failed)?)?;
        }
        Ok(Some(Arguments { values, end: self.position + count as u64 }))
    }
}

/// Encodes each row of some arguments.
pub(super) fn encode(columns: &[ArrayRef]) -> Result<Rows, EvaluateError> {
    let fields = columns.iter().map(|column| SortField::new(column.data_type().clone()));
    RowConverter::new(fields.collect()).and_then(|it| it.convert_columns(columns)).map_err(failed)
}

fn retain(columns: &mut [ArrayRef], mask: &BooleanArray) -> Result<(), EvaluateError> {
    for column in columns {
        *column = filter(column, mask).map_err(failed)?;
    }
    Ok(())
}
