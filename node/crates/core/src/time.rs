//! Timestamps. The core reads no clock; the shell passes the time in.

use std::fmt;
use std::time::Duration;

/// Microseconds since 1970-01-01T00:00:00Z. The shell reads the clock, and commands carry the
/// value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Time(pub i64);

impl Time {
    /// Microseconds in one millisecond.
    pub const MICROS_PER_MILLI: i64 = 1_000;

    /// Subtracts a duration, saturating on overflow.
    #[must_use]
    pub fn before(self, duration: Duration) -> Time {
        let micros = i64::try_from(duration.as_micros()).unwrap_or(i64::MAX);
        Time(self.0.saturating_sub(micros))
    }

    /// Adds a duration, saturating on overflow.
    #[must_use]
    pub fn after(self, duration: Duration) -> Time {
        let micros = i64::try_from(duration.as_micros()).unwrap_or(i64::MAX);
        Time(self.0.saturating_add(micros))
    }

    /// Returns the next microsecond, saturating on overflow.
    #[must_use]
    pub fn next(self) -> Time {
        Time(self.0.saturating_add(1))
    }

    /// Returns the time elapsed since `earlier`, or zero if `earlier` is later.
    #[must_use]
    pub fn since(self, earlier: Time) -> Duration {
        let micros = u64::try_from(self.0.saturating_sub(earlier.0)).unwrap_or(0);
        Duration::from_micros(micros)
    }
}

impl fmt::Display for Time {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}us", self.0)
    }
}

/// A source of time for code outside the core. A node uses the system's clocks; tests advance
/// theirs by hand.
pub trait Clock: Send + Sync + 'static {
    /// Returns the wall-clock time.
    fn now(&self) -> Time;

    /// Returns monotonic time since an arbitrary start, for measuring durations.
    fn elapsed(&self) -> Duration;
}
