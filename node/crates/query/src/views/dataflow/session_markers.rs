//! Assigns events to sessions that are known already, for a [new measure](super::measures).
//!
//! A session is a *marker* among the events of its key, at its first time. An event belongs to the
//! last marker that is not after it, if that reaches it. Any other event is a session of its own.

use arrow::array::{BooleanArray, TimestampMicrosecondArray};

/// The window functions for the two ends of a row's session. Their arguments are the time, the
/// reach, the last time of a marker, and whether the row is an event.
pub(super) const MARKED_FIRST: &str = "_marked_first";
pub(super) const MARKED_LAST: &str = "_marked_last";

/// Returns the first and the last time of the session of each row. The rows ascend by their
/// `times`, and a session reaches `reach` microseconds beyond its last time.
pub(super) fn marked_sessions(
    times: &TimestampMicrosecondArray,
    lasts: &TimestampMicrosecondArray,
    is_event: &BooleanArray,
    reach: i64,
) -> Vec<Option<(i64, i64)>> {
    let rows = Vec::from_iter(times.iter().enumerate());
    let mut sessions = Vec::with_capacity(rows.len());
    let mut current: Option<(i64, i64)> = None;
    for peers in rows.chunk_by(|one, other| one.1 == other.1) {
        // A marker may come after the events that have its time.
        let markers = peers.iter().filter(|(row, _)| !is_event.value(*row));
        let time = peers[0].1;
        current = time.zip(markers.map(|(row, _)| lasts.value(*row)).max()).or(current);
        let session = time.map(|time| {
            current.filter(|(_, last)| time.saturating_sub(*last) <= reach).unwrap_or((time, time))
        });
        sessions.extend(std::iter::repeat_n(session, peers.len()));
    }
    sessions
}
