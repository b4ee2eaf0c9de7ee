//! Retention by time and by size.
//!
//! As in Kafka, retention deletes whole segments from the front of the partition once their newest
//! event is older than the retention period. It stops at the first segment that has not expired, so
//! offsets stay dense even if one recent event keeps an old segment alive.
//!
//! Event times come from producers, so the append times that the log records bound them. An event
//! without a time counts as happening when it was appended. So does one dated far ahead, apart from
//! an allowance for clocks and time zones; it would otherwise keep every later segment too.
//!
//! Releases before cluster version 4 had no such bound. The events that they stored are [`Exempt`].

use std::time::Duration;

use crate::ids::Offset;
use crate::schema::OffsetSet;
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

/// The events at the front of a partition whose times count in full, however far ahead they are.
///
/// They are identified by offset, so the exemption does not depend on which file holds them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Exempt {
    /// The offset after the last of them.
    pub end: Offset,
    /// Their highest event time. A later event in the same segment counts no further than this.
    pub newest_event: Time,
}

impl Exempt {
    /// No event is exempt.
    pub const NONE: Exempt = Exempt { end: Offset(0), newest_event: Time(i64::MIN) };

    /// Every event is exempt.
    pub const ALL: Exempt = Exempt { end: Offset(u64::MAX), newest_event: Time(i64::MAX) };
}

impl Sealed {
    /// Returns the time from which the segment's retention period runs. An event time counts in
    /// full up to `trusted`.
    fn newest(&self, retention: Duration, trusted: Time) -> Time {
        let latest = self.newest_append.after(AHEAD_MAX.min(retention)).max(trusted);
        let dated = self.newest_event.map(|newest| newest.min(latest));
        let undated = self.has_undated.then_some(self.newest_append);
        dated.max(undated).unwrap_or(self.newest_append)
    }
}

/// Returns the new log start offset for [`super::Command::Retain`], which is never below `start`.
/// `segments` must be in offset order. A segment loses its exemption once all its exempt events are
/// `deleted`, which lets the stream's owner undo a mistaken date.
#[must_use]
pub fn start_after(
    start: Offset,
    segments: impl IntoIterator<Item = Sealed>,
    retention: Option<Duration>,
    exempt: Exempt,
    deleted: &OffsetSet,
    now: Time,
) -> Offset {
    let Some(retention) = retention else {
        return start;
    };
    let oldest_kept = now.before(retention);
    let mut kept_from = start;
    for segment in segments {
        // The segment's retained events begin at `kept_from`.
        let has_exempt = !deleted.others(kept_from..segment.end.min(exempt.end)).is_empty();
        let trusted = if has_exempt { exempt } else { Exempt::NONE }.newest_event;
        if oldest_kept <= segment.newest(retention, trusted) {
            break;
        }
        kept_from = kept_from.max(segment.end);
    }
    kept_from
}

/// Returns how many leading segments can go while `kept_bytes` remain in the others.
#[must_use]
pub fn count_beyond(sizes: impl DoubleEndedIterator<Item = u64>, kept_bytes: u64) -> usize {
    let mut later_bytes = 0;
    let is_kept = |bytes: &u64| {
        let is_needed = later_bytes < kept_bytes;
        later_bytes += bytes;
        is_needed
    };
    sizes.rev().skip_while(is_kept).count()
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
            let kept =
                start_after(Offset(start), segments, retention, Exempt::NONE, &none(), Time(now));
            assert_eq!(kept, Offset(expected), "start {start}, {retention:?}, now {now}");
        }
    }

    #[test]
    fn a_segment_whose_exempt_events_are_all_deleted_is_bounded() {
        let exempt = Exempt { end: Offset(5), newest_event: Time(9_000) };
        let segment = Sealed { end: Offset(8), ..sealed(Some(9_000), false, 0) };
        for (deleted_end, expected) in [(4, 0), (5, 8)] {
            let deleted = std::iter::once(Offset(0)..Offset(deleted_end)).collect();
            let period = Some(Duration::from_micros(50));
            let start = start_after(Offset(0), [segment], period, exempt, &deleted, Time(101));
            assert_eq!(start, Offset(expected));
        }
    }

    fn none() -> OffsetSet {
        OffsetSet::default()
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
            let start =
                |now| start_after(Offset(0), [segment], period, Exempt::NONE, &none(), Time(now)).0;
            assert_eq!(
                [start(from + retention), start(from + retention + 1)],
                [0, 1],
                "{segment:?}"
            );
        }
    }

    #[test]
    fn exempt_events_are_kept_by_their_own_times() {
        let exempt = Exempt { end: Offset(15), newest_event: Time(500) };
        // Segments as (end, newest event), all appended at time 0, and when each one expires.
        let cases = [
            (Exempt::NONE, &[(15, 500)][..], &[101][..]),
            (Exempt::ALL, &[(15, 500), (20, 9_000)], &[551, 9_051]),
            // An outlier after the exempt events is bounded, in its own segment or in theirs.
            (exempt, &[(10, 300), (15, 500), (20, 9_000)], &[351, 551, 551]),
            (exempt, &[(10, 300), (20, 9_000)], &[351, 551]),
            (exempt, &[(20, 9_000)], &[551]),
            // The exemption does not prolong events that are not dated ahead.
            (exempt, &[(15, 7), (20, 9_000)], &[58, 101]),
        ];
        for (exempt, segments, expiries) in cases {
            let start = |now| {
                let segments = segments.iter().map(|(end, newest)| Sealed {
                    end: Offset(*end),
                    ..sealed(Some(*newest), false, 0)
                });
                let period = Some(Duration::from_micros(50));
                start_after(Offset(0), segments, period, exempt, &none(), Time(now)).0
            };
            for ((end, _), expiry) in segments.iter().zip(expiries) {
                assert!(start(expiry - 1) < *end && *end <= start(*expiry), "{end}: {segments:?}");
            }
        }
    }
}
