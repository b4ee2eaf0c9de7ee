//! Estimates how long a partition should wait for the next part of a large load.
//!
//! A load does not announce its end, so a partition ends a run when no part has come for a while.
//! A fixed time would either delay the end of fast loads, or keep the parts of slow ones apart.

use std::time::Duration;

/// The shortest wait, which is also that of a run that is already large enough to be encoded.
pub(super) const QUIET_MIN: Duration = Duration::from_millis(50);

/// The longest wait. It bounds the delay of rows whose client has paused.
const QUIET_MAX: Duration = Duration::from_secs(1);

/// The number of usual gaps after which a load is taken to have ended.
const QUIET_GAPS: u32 = 4;

/// A new gap contributes one part in this many to the average.
const GAP_WEIGHT: u32 = 4;

/// The recent gaps between the parts of loads.
#[derive(Debug, Default)]
pub(super) struct LoadPace {
    average_gap: Duration,
}

impl LoadPace {
    /// Records the time between a part that announced a successor and the next part.
    pub(super) fn record(&mut self, gap: Duration) {
        // A gap that no wait could bridge is a pause, or lies between two loads.
        if gap <= QUIET_MAX {
            self.average_gap = (self.average_gap * (GAP_WEIGHT - 1) + gap) / GAP_WEIGHT;
        }
    }

    /// Returns the time without a part after which a small run ends.
    pub(super) fn quiet_time(&self) -> Duration {
        (self.average_gap * QUIET_GAPS).clamp(QUIET_MIN, QUIET_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(gaps_ms: impl IntoIterator<Item = u64>) -> Duration {
        let mut pace = LoadPace::default();
        gaps_ms.into_iter().for_each(|gap| pace.record(Duration::from_millis(gap)));
        pace.quiet_time()
    }

    #[test]
    fn the_gaps_of_a_slow_load_are_bridged_from_its_third_part_on() {
        for gap in [60, 200, 480] {
            assert!(Duration::from_millis(gap * 3 / 2) < after([gap; 2]), "{gap}");
        }
        assert_eq!(after([900; 100]), QUIET_MAX);
    }

    #[test]
    fn a_fast_load_ends_soon_despite_a_pause_or_an_earlier_slow_load() {
        assert_eq!(after([]), QUIET_MIN);
        assert_eq!(after([2, 2, 60_000, 2]), QUIET_MIN);
        assert_eq!(after([[900; 20], [2; 20]].concat()), QUIET_MIN);
    }
}
