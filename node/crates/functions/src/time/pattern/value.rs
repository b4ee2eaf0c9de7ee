//! The values that a pattern for times can format.

use alluvium_formats::zone::Zone;
use arrow::datatypes::IntervalMonthDayNano;

/// A value to format. A date is its first instant, and a time is an interval since midnight.
#[derive(Clone, Copy)]
pub enum Value {
    /// A `TIMESTAMP`, in microseconds.
    Local(i64),
    /// A `TIMESTAMPTZ`, and the zone in which it is shown.
    Instant(i64, Zone),
    /// An `INTERVAL`.
    Interval(IntervalMonthDayNano),
}
