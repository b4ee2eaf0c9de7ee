//! The values that a pattern for times can format.

use alluvium_formats::zone::Zone;
use arrow::datatypes::IntervalMonthDayNano;

/// A value to format. A date is its first instant, and a time is an interval since midnight.
#[derive(Clone, Copy)]
pub(crate) enum Value {
    Local(i64),
    Instant(i64, Zone),
    Interval(IntervalMonthDayNano),
}
