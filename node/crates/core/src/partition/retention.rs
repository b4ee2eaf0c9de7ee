//! Time-based retention.
//!
//! As in Kafka, retention deletes whole segments from the front of the partition once their newest
//! event is older than the retention period. It stops at the first segment that has not expired, so
//! offsets stay dense even if one recent event keeps an old segment alive.
//!
//! Event times come from producers, so the append times that the log records bound them. An event
//! without a time counts as happening when it was appended. So does one dated far ahead, apart from
//! an allowance for clocks and time zones; it would otherwise keep every later segment too.

use std::time::Duration;

use crate::ids::Offset;
use crate::time::Time;

/// The furthest that an event time counts beyond the append time.
pub const AHEAD_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// The metadata of a sealed segment that retention needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sealed {
    /// The offset after the segment's last event.
    pub end: Offset,
    /// The highest event time, if any event has one.
    pub newest_event: Option<Time>,
    /// True if an event has no time, or the stream has no event time.
    pub has_undated: bool,
    /// The highest append time.
    pub newest_append: Time,
}

impl Sealed {
    /// Returns the time from which the segment's retention period runs.
    fn newest(&self, retention: Duration) -> Time {
        let latest = self.newest_append.after(AHEAD_MAX.min(retention));
        let dated = self.newest_event.map(|newest| newest.min(latest));
        let undated = self.has_undated.then_some(self.newest_append);
        dated.max(undated).unwrap_or(self.newest_append)
    }
}

/// Returns the new log start offset for [`super::Command::Retain`], which is never below `start`.
/// `segments` must be in offset order.
#[must_use]
pub fn start_after(
    start: Offset,
    segments: impl IntoIterator<Item = Sealed>,
    retention: Option<Duration>,
    now: Time,
) -> Offset {
    let Some(retention) = retention else {
        return start;
    };
    let oldest_kept = now.before(retention);
    let mut kept_from = start;
    for segment in segments {
        if oldest_kept <= segment.newest(retention) {
            break;
        }
        kept_from = kept_from.max(segment.end);
    }
    kept_from
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whole_segments_expire_from_the_front() {
        let segments = [(10, 100), (20, 90), (30, 300), (40, 120)].map(|(end, newest)| Sealed {
            end: Offset(end),
            ..sealed(Some(newest), false, newest)
        });
        let cases = [
            // No segment is older than 50 at time 100.
            (0, Some(50), 100, 0),
            (0, None, 1_000_000, 0),
            // The first two have expired. The third has not, which also keeps the fourth.
            (0, Some(50), 151, 20),
            (0, Some(50), 250, 20),
            // A segment exactly at the retention limit is kept.
            (0, Some(50), 150, 0),
            (0, Some(50), 1_000, 40),
            // The start offset never decreases.
            (25, Some(50), 151, 25),
        ];
        for (start, retention, now, expected) in cases {
            let retention = retention.map(Duration::from_micros);
            let kept = start_after(Offset(start), segments, retention, Time(now));
            assert_eq!(kept, Offset(expected), "start {start}, {retention:?}, now {now}");
        }
    }

    fn sealed(event: Option<i64>, has_undated: bool, append: i64) -> Sealed {
        Sealed {
            end: Offset(1),
            newest_event: event.map(Time),
            has_undated,
            newest_append: Time(append),
        }
    }

    #[test]
    fn append_times_bound_undated_and_future_events() {
        const DAY: i64 = 86_400_000_000;
        let (appended, far) = (20_000 * DAY, 50_000 * DAY);
        // The newest event, whether one is undated, the retention, and the time from which it runs.
        let cases = [
            (Some(0), false, 90 * DAY, 0),
            (Some(0), true, 90 * DAY, appended),
            (None, true, 90 * DAY, appended),
            (Some(appended + 5), true, 90 * DAY, appended + 5),
            (Some(far), false, 90 * DAY, appended + DAY),
            (Some(i64::MAX), true, 90 * DAY, appended + DAY),
            (Some(far), false, 50, appended + 50),
        ];
        for (event, has_undated, retention, from) in cases {
            let segment = sealed(event, has_undated, appended);
            let period = Some(Duration::from_micros(retention.unsigned_abs()));
            let start = |now| start_after(Offset(0), [segment], period, Time(now)).0;
            assert_eq!(
                [start(from + retention), start(from + retention + 1)],
                [0, 1],
                "{segment:?}"
            );
        }
    }
}
