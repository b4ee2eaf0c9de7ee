//! Assigns events to sessions that are known already, for a [new measure](super::measures).
//!
//! A session is a *marker* among the events of its key, at its first time. An event belongs to the
//! last marker that is not after it, if that reaches it. Any other event is a session of its own.

use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, TimestampMicrosecondArray};
use datafusion::common::{Result, exec_datafusion_err};
use datafusion::logical_expr::{LogicalPlan, WindowFunctionDefinition};

use super::sessions::gap_of;
use super::windows::function_of;

/// The window functions for the two ends of a row's session. Their arguments are the time, the
/// reach, the last time of a marker, and whether the row is an event. That is null for a marker
/// whose last time is only an upper bound.
pub(super) const MARKED_FIRST: &str = "_marked_first";
pub(super) const MARKED_LAST: &str = "_marked_last";

/// The last two arguments of those functions.
type Marks<'a> = (&'a TimestampMicrosecondArray, &'a BooleanArray);

/// Whether the last time of a marker is exact, and that time. Of several, the greatest counts.
type Marker = (bool, i64);

/// Passes the times of one key in ascending order.
pub(super) struct MarkedSessions {
    /// A session reaches this many microseconds beyond its last known event.
    reach: i64,
    current: Option<(i64, i64)>,
    known_end: i64,
}

impl MarkedSessions {
    pub fn new(reach: i64) -> MarkedSessions {
        MarkedSessions { reach, current: None, known_end: i64::MIN }
    }

    /// Returns the first and the last time of the session of all rows with one time.
    pub fn pass(&mut self, time: Option<i64>, marker: Option<Marker>) -> Option<(i64, i64)> {
        let time = time?;
        if let Some((is_exact, last)) = marker {
            self.current = Some((time, last));
            self.known_end = if is_exact { last } else { time };
        }
        self.current = self.current.filter(|_| time.saturating_sub(self.known_end) <= self.reach);
        self.known_end = self.known_end.max(time);
        Some(self.current.unwrap_or((time, time)))
    }
}

pub(super) fn marks_of(arguments: &[ArrayRef]) -> Result<Marks<'_>> {
    let marks = arguments[2].as_primitive_opt().zip(arguments[3].as_boolean_opt());
    marks.ok_or_else(|| exec_datafusion_err!("a marker has other types"))
}

/// Returns the marker in a row, unless that is an event.
pub(super) fn marker_at((lasts, is_event): Marks<'_>, row: usize) -> Option<Marker> {
    let is_marker = is_event.is_null(row) || !is_event.value(row);
    is_marker.then(|| (is_event.is_valid(row), lasts.value(row)))
}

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
    marks: Marks<'_>,
    reach: i64,
) -> Vec<Option<(i64, i64)>> {
    let rows = Vec::from_iter(times.iter().enumerate());
    let mut sessions = Vec::with_capacity(rows.len());
    let mut marked = MarkedSessions::new(reach);
    for peers in rows.chunk_by(|one, other| one.1 == other.1) {
        // A marker may come after the events that have its time.
        let marker = peers.iter().filter_map(|(row, _)| marker_at(marks, *row)).max();
        let session = marked.pass(peers[0].1, marker);
        sessions.extend(std::iter::repeat_n(session, peers.len()));
    }
    sessions
}
