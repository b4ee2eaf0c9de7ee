//! Clocks and random numbers. The rest of the node reads time and randomness only through here.

use std::sync::OnceLock;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use alluvium_core::time::Clock;
use alluvium_core::time::Time;
use nix::time::ClockId;
use rand::RngExt;

/// Returns the wall-clock time.
pub fn now() -> Time {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO);
    Time(i64::try_from(since.as_micros()).unwrap_or(i64::MAX))
}

/// A monotonic stopwatch for latencies and deadlines.
#[derive(Clone, Copy, Debug)]
pub struct Stopwatch(std::time::Instant);

impl Stopwatch {
    /// Starts a stopwatch.
    pub fn start() -> Stopwatch {
        Stopwatch(std::time::Instant::now())
    }

    /// Returns the time since the start.
    pub fn elapsed(&self) -> Duration {
        self.0.elapsed()
    }
}

/// The store's clock: wall-clock time, and monotonic time since the stopwatch was started.
impl Clock for Stopwatch {
    fn now(&self) -> Time {
        now()
    }

    fn elapsed(&self) -> Duration {
        self.0.elapsed()
    }
}

/// Returns the CPU time that the calling thread has used. Unlike a stopwatch, it does not advance
/// while the thread is descheduled.
pub fn thread_time() -> Duration {
    ClockId::CLOCK_THREAD_CPUTIME_ID.now().expect("Linux supports CPU-time clocks").into()
}

/// Returns the CPU time that all threads of the process have used.
pub fn process_time() -> Duration {
    ClockId::CLOCK_PROCESS_CPUTIME_ID.now().expect("Linux supports CPU-time clocks").into()
}

/// A reading of both the monotonic clock and the wall clock. Each covers a weakness of the other.
#[derive(Clone, Copy, Debug)]
pub struct Moment {
    /// Monotonic time. It never goes back, but stops while the machine is suspended.
    pub steady: Duration,
    /// Wall-clock time. It advances during a suspend, but can be set.
    pub wall: Time,
}

impl Moment {
    /// Reads both clocks.
    pub fn now() -> Moment {
        static START: OnceLock<Stopwatch> = OnceLock::new();
        Moment { steady: START.get_or_init(Stopwatch::start).elapsed(), wall: now() }
    }

    /// Returns the time since `earlier`, by the clock that advanced more.
    pub fn since(self, earlier: Moment) -> Duration {
        self.steady.saturating_sub(earlier.steady).max(self.wall.since(earlier.wall))
    }

    /// Returns the wall-clock time as it would be if the clock had not been set since `earlier`.
    pub fn wall_from(self, earlier: Moment) -> Time {
        earlier.wall.after(self.steady.saturating_sub(earlier.steady))
    }
}

/// Returns a random 64-bit number, for identifiers and seeds.
pub fn random_id() -> u64 {
    rand::rng().random()
}

/// Returns a random 128-bit number, which is wide enough to be globally unique.
pub fn random_wide() -> u128 {
    rand::rng().random()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn setting_the_wall_clock_does_not_change_elapsed_time() {
        let at = |steady, wall| Moment { steady: Duration::from_secs(steady), wall: Time(wall) };
        for set_to in [0, 7_000_000, 900_000_000] {
            assert_eq!(at(12, set_to).wall_from(at(10, 5_000_000)), Time(7_000_000));
        }
    }
}
