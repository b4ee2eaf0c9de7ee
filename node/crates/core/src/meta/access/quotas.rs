//! How much of a node one user may take at a time: what a quota is, how quotas are stored, and the
//! account behind those that count by the second.
//!
//! Layout: count u32 | each: quota u8: 1 queries, 2 append bytes per second, 3 query memory
//! | optional u64, where none is as much as there is

use std::collections::BTreeMap;
use std::time::Duration;

use crate::codec::{Malformed, Reader, Writer};

const CHANGE_BYTES_MIN: usize = 2;

/// What nobody gets ahead of a rate by more than: enough for who sends now and then.
const AHEAD_MAX: Duration = Duration::from_secs(1);

/// What of each node a user may take only so much of.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Quota {
    /// Statements that run at the same time.
    Queries,
    /// Bytes of events appended in a second.
    AppendBytesPerSecond,
    /// Bytes of memory that all their statements hold together.
    QueryMemory,
}

/// Quotas as they shall be from now on; `None` is as much as there is. What is not named stays.
pub type QuotaChanges = BTreeMap<Quota, Option<u64>>;

impl Quota {
    /// All of them, in order.
    pub const ALL: [Quota; 3] = [Quota::Queries, Quota::AppendBytesPerSecond, Quota::QueryMemory];

    /// As SQL has it.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Quota::Queries => "max_queries",
            Quota::AppendBytesPerSecond => "max_append_bytes_per_second",
            Quota::QueryMemory => "max_query_memory",
        }
    }
}

/// How far somebody is ahead of what they may take in a second. One batch may be of any size: who
/// took much waits the longer before the next. With another rate they begin anew: the one before
/// may have been a slip that would have them wait for days.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Pace {
    per_second: u64,
    /// When they will have taken as much as they may.
    even_at: Duration,
}

impl Pace {
    /// Takes so much at a moment, or says after what time it may be tried again.
    pub fn take(&mut self, now: Duration, taken: u64, per_second: u64) -> Result<(), Duration> {
        self.check(now, per_second)?;
        let nanos = u128::from(taken) * 1_000_000_000 / u128::from(per_second.max(1));
        let lasts = Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX));
        self.even_at = self.even_at.max(now).saturating_add(lasts);
        Ok(())
    }

    /// Whether anything may be taken at a moment, or after what time.
    pub fn check(&mut self, now: Duration, per_second: u64) -> Result<(), Duration> {
        if self.per_second != per_second {
            *self = Pace { per_second, even_at: now };
        }
        let wait = self.even_at.saturating_sub(now.saturating_add(AHEAD_MAX));
        if wait.is_zero() { Ok(()) } else { Err(wait) }
    }

    /// Whether nothing is to be remembered: they are not ahead.
    #[must_use]
    pub fn is_even(&self, now: Duration) -> bool {
        self.even_at <= now
    }
}

pub(super) fn encode_changes(writer: &mut Writer, changes: &QuotaChanges) {
    writer.count(changes.len());
    for (quota, most) in changes {
        writer.u8(match quota {
            Quota::Queries => 1,
            Quota::AppendBytesPerSecond => 2,
            Quota::QueryMemory => 3,
        });
        writer.flag(most.is_some());
        if let Some(most) = most {
            writer.u64(*most);
        }
    }
}

pub(super) fn decode_changes(reader: &mut Reader<'_>) -> Result<QuotaChanges, Malformed> {
    let mut changes = QuotaChanges::new();
    for _ in 0..reader.count(CHANGE_BYTES_MIN)? {
        let at = reader.position();
        let found = reader.u8()?;
        let place = usize::from(found).checked_sub(1);
        let Some(quota) = place.and_then(|place| Quota::ALL.get(place)) else {
            return Err(Malformed::Unknown { what: "quota", found: u64::from(found), at });
        };
        let most = match reader.flag()? {
            true => Some(reader.u64()?),
            false => None,
        };
        changes.insert(*quota, most);
    }
    Ok(changes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nobody_gets_ahead_of_a_rate_by_more_than_a_second_and_one_batch() {
        let at = Duration::from_millis;
        let mut pace = Pace::default();
        // After a long silence as after a short one.
        for _ in 0..3 {
            assert_eq!(pace.take(at(100_000), 500, 1_000), Ok(()));
        }
        assert_eq!(pace.take(at(100_000), 1, 1_000), Err(at(500)));
        assert_eq!(pace.check(at(100_499), 1_000), Err(at(1)));
        // One of ten seconds is taken, and then nothing for about as long.
        assert_eq!(pace.take(at(100_500), 10_000, 1_000), Ok(()));
        assert_eq!(pace.take(at(100_500), 0, 1_000), Err(at(10_000)));
        assert!(!pace.is_even(at(111_499)) && pace.is_even(at(111_500)));
        assert_eq!(pace.take(at(110_500), u64::MAX, 0), Ok(()));
        assert!(pace.check(at(110_500), 0).is_err());
    }

    #[test]
    fn who_gets_another_rate_does_not_wait_by_the_one_before() {
        let at = Duration::from_secs;
        let mut pace = Pace::default();
        assert_eq!(pace.take(at(5), 1_000_000, 10), Ok(()));
        assert_eq!(pace.check(at(5), 10), Err(at(99_999)));
        assert_eq!(pace.check(at(6), 10_000_000), Ok(()));
        assert_eq!(pace.take(at(6), 30_000_000, 10_000_000), Ok(()));
        assert_eq!(pace.check(at(6), 10_000_000), Err(at(2)));
    }
}
