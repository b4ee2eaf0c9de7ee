//! Finds points between transactions on the way to a distant cut.
//!
//! Replicas remember only their recent commits, so the next cut may be a whole history away. But
//! the events of a transaction have one append time, and append times rise within a partition. So
//! the events of a cut that precede any one time are whole transactions too.

use alluvium_core::ids::Offset;
use alluvium_formats::columns::{APPENDED_AT, OFFSET};
use alluvium_query::SqlError;
use arrow::array::{AsArray, Int64Array, RecordBatch};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Int64Type};

/// Events of one partition that have been read, and wait for the other partitions to reach their
/// append time. There is at least one.
pub(super) struct Ahead {
    rows: RecordBatch,
    times: Int64Array,
    offsets: Int64Array,
    /// The offset at which the read has ended.
    next: Offset,
}

/// How far all partitions of a cut have been read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Horizon {
    /// A partition has to be read first.
    Unknown,
    /// All events before this append time have been read, and some that have it.
    Time(i64),
    /// The whole cut has been read.
    End,
}

impl Ahead {
    /// Returns `None` if there are no rows.
    pub fn new(rows: RecordBatch, next: Offset) -> Result<Option<Ahead>, SqlError> {
        let (times, offsets) = (integers(&rows, APPENDED_AT)?, integers(&rows, OFFSET)?);
        Ok((rows.num_rows() != 0).then_some(Ahead { rows, times, offsets, next }))
    }

    /// Returns the events up to and including a time, the offset after them, and the rest.
    pub fn split(self, time: i64) -> (RecordBatch, Offset, Option<Ahead>) {
        let count = self.times.values().iter().rposition(|it| *it <= time).map_or(0, |it| it + 1);
        let left = self.rows.num_rows() - count;
        if left == 0 {
            return (self.rows, self.next, None);
        }
        let rest = Ahead {
            rows: self.rows.slice(count, left),
            times: self.times.slice(count, left),
            offsets: self.offsets.slice(count, left),
            next: self.next,
        };
        (self.rows.slice(0, count), Offset(self.offsets.value(count).unsigned_abs()), Some(rest))
    }
}

impl Horizon {
    /// Returns the horizon of a partition that is delivered up to `reached`. That of a cut is the
    /// lowest of its partitions.
    pub fn of(ahead: Option<&Ahead>, reached: Offset, end: Offset) -> Horizon {
        match ahead {
            Some(ahead) if ahead.next < end => {
                Horizon::Time(ahead.times.value(ahead.times.len() - 1))
            }
            None if reached < end => Horizon::Unknown,
            Some(_) | None => Horizon::End,
        }
    }
}

pub(super) fn integers(rows: &RecordBatch, name: &str) -> Result<Int64Array, SqlError> {
    let column = rows.column(rows.schema_ref().index_of(name)?);
    Ok(cast(column, &DataType::Int64)?.as_primitive::<Int64Type>().clone())
}
