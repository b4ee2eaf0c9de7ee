//! Assigns events to sessions that are known already, for a [new measure](super::measures).
//!
//! A session is a *marker* among the events of its key, at its first time. An event belongs to the
//! last marker that is not after it, if that reaches it. Any other event is a session of its own.

use arrow::array::{Array, BooleanArray, TimestampMicrosecondArray};
use datafusion::logical_expr::{LogicalPlan, WindowFunctionDefinition};

use super::sessions::gap_of;
use super::windows::function_of;

/// The window functions for the two ends of a row's session. Their arguments are the time, the
/// reach, the last time of a marker, and whether the row is an event. That is null for a marker
/// whose last time is only an upper bound.
pub(super) const MARKED_FIRST: &str = "_marked_first";
pub(super) const MARKED_LAST: &str = "_marked_last";

/// Returns the reach of a window over markers.
pub(super) fn reach_of(plan: &LogicalPlan) -> Option<i64> {
    let LogicalPlan::Window(window) = plan else { return None };
    let call = function_of(window.window_expr.first()?)?;
    let WindowFunctionDefinition::WindowUDF(function) = &call.fun else { return None };
    gap_of(function).filter(|_| matches!(function.name(), MARKED_FIRST | MARKED_LAST))
}

/// Returns the first and the last time of the session of each row. The rows ascend by their
/// `times`, and a session reaches `reach` microseconds beyond its last known event.
pub(super) fn marked_sessions(
    times: &TimestampMicrosecondArray,
    lasts: &TimestampMicrosecondArray,
    is_event: &BooleanArray,
    reach: i64,
) -> Vec<Option<(i64, i64)>> {
    let rows = Vec::from_iter(times.iter().enumerate());
    let mut sessions = Vec::with_capacity(rows.len());
    let mut current: Option<(i64, i64)> = None;
    let mut known_end = i64::MIN;
    for peers in rows.chunk_by(|one, other| one.1 == other.1) {
        // A marker may come after the events that have its time.
        let markers =
            peers.iter().filter(|(row, _)| is_event.is_null(*row) || !is_event.value(*row));
        let time = peers[0].1;
        let marker = markers.map(|(row, _)| (is_event.is_valid(*row), lasts.value(*row))).max();
        if let Some((first, (is_exact, last))) = time.zip(marker) {
            current = Some((first, last));
            known_end = if is_exact { last } else { first };
        }
        let session = time.map(|time| {
            current = current.filter(|_| time.saturating_sub(known_end) <= reach);
            known_end = known_end.max(time);
            current.unwrap_or((time, time))
        });
        sessions.extend(std::iter::repeat_n(session, peers.len()));
    }
    sessions
}
