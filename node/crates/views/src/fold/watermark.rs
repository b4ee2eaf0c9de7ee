//! How far events move the watermark.
//!
//! A producer's clock can be wrong, while the append time comes from the log. An event therefore
//! counts with its own time only up to an allowance beyond its append time, and not at all if it is
//! far ahead. Each row is judged alone, so batch boundaries do not matter.

use std::time::Duration;

use arrow::array::{AsArray, RecordBatch, TimestampMicrosecondArray};
use arrow::compute::{max, min};
use arrow::datatypes::TimestampMicrosecondType;

use super::definition::Definition;
use super::layout::micros;

/// An event that is further ahead of its append time does not move the watermark.
const AHEAD_MAX: Duration = Duration::from_secs(24 * 60 * 60);
/// The largest allowance. It is also at most half of the retention, so that an event from a fast
/// clock cannot expire the current window.
const ALLOWANCE_MAX: Duration = Duration::from_secs(60);

/// Returns the allowance in microseconds, for a view that keeps windows open for `retention`.
pub(crate) fn allowance(retention: Duration) -> i64 {
    micros(ALLOWANCE_MAX.min(retention / 2))
}

/// Returns the time with which an event counts, if it does.
pub(crate) fn mark(time: i64, appended_at: i64, allowance: i64) -> Option<i64> {
    let counts = time <= appended_at.saturating_add(micros(AHEAD_MAX));
    counts.then(|| time.min(appended_at.saturating_add(allowance)))
}

/// The time to which each row of a batch moves the watermark, before lateness is subtracted.
#[derive(Clone, Debug)]
pub(super) struct Marks(pub Option<TimestampMicrosecondArray>);

impl Marks {
    /// Computes the mark of each row.
    pub(super) fn of(definition: &Definition, rows: &RecordBatch) -> Marks {
        let column = |index: usize| rows.column(index).as_primitive::<TimestampMicrosecondType>();
        let times = definition.event_time.map(column);
        let Some((times, appended)) = times.zip(definition.appended_at.map(column)) else {
            return Marks(times.cloned());
        };
        let retention = definition.options.retention.unwrap_or(Duration::MAX);
        let allowance = allowance(retention);
        if max(times) <= min(appended).map(|first| first.saturating_add(allowance)) {
            return Marks(Some(times.clone()));
        }
        let marks = times.iter().zip(appended.values());
        let marks = marks.map(|(time, appended)| mark(time?, *appended, allowance));
        Marks(Some(marks.collect()))
    }

    /// Returns the latest of `newest` and all marks.
    pub(super) fn after(&self, newest: Option<i64>) -> Option<i64> {
        newest.max(self.0.as_ref().and_then(max))
    }

    /// Returns, for each of the `rows`, the latest of `newest` and the marks of the earlier rows.
    pub(super) fn before_each(&self, mut newest: Option<i64>, rows: usize) -> Vec<Option<i64>> {
        let Some(marks) = &self.0 else { return vec![newest; rows] };
        let before = marks.iter().map(|mark| {
            let latest = newest.max(mark);
            std::mem::replace(&mut newest, latest)
        });
        before.collect()
    }
}
