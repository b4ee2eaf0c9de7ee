//! The times that end windows of the calendar.
//!
//! A lag is a constant, so that of a month allows for the longest one. A [`Period`] corrects it, so
//! that February is final when it ends.

use arrow::array::{Array, ArrayRef, AsArray};
use arrow::datatypes::{Date32Type, TimestampMicrosecondType};

/// The microseconds of a day in UTC.
pub const DAY_MICROS: i64 = 86_400_000_000;

/// This many days after the start of a period, its first month has begun in every zone.
const INSIDE_DAYS: i64 = 10;

/// The kind of window whose starts a column has, with its number of months.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Period {
    /// `date_trunc('month', …)`
    Month = 1,
    /// `date_trunc('quarter', …)`
    Quarter = 3,
    /// `date_trunc('year', …)`
    Year = 12,
}

impl Period {
    /// Returns the length of the longest one, in microseconds.
    #[must_use]
    pub fn longest(self) -> i64 {
        let days = match self {
            Period::Month => 31,
            Period::Quarter => 92,
            Period::Year => 366,
        };
        days * DAY_MICROS
    }

    /// Returns by how much the one that begins at `start` is shorter than that.
    fn shortfall(self, start: i64) -> Option<i64> {
        let day = i32::try_from(start / DAY_MICROS + INSIDE_DAYS).ok()?;
        let days = Date32Type::add_year_months_opt(day, self as i32)? - day;
        Some(self.longest() - i64::from(days) * DAY_MICROS)
    }
}

/// Returns the time from which the lag of a timestamp or a date counts, unless it is null.
pub(super) fn time_at(column: &ArrayRef, row: usize, period: Option<Period>) -> Option<i64> {
    if column.is_null(row) {
        return None;
    }
    let time = match column.as_primitive_opt::<TimestampMicrosecondType>() {
        Some(times) => times.value(row),
        None => {
            i64::from(column.as_primitive::<Date32Type>().value(row)).saturating_mul(DAY_MICROS)
        }
    };
    Some(time.saturating_sub(period.and_then(|period| period.shortfall(time)).unwrap_or(0)))
}

/// See [`super::Graph::description`].
pub(super) fn lag_text(lag: i64, period: Option<Period>) -> String {
    period.map_or_else(|| lag.to_string(), |period| format!("{lag} by {} months", period as u8))
}
