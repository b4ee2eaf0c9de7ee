//! How much a view folds at a time, and when it writes down what has changed.
//!
//! Views share threads. Each folds for about a millisecond and then lets the others have theirs, so
//! that a slow view delays the others by that much and no more. While it reads history and events
//! come in, it also rests between slices, so that ingest keeps the cores.
//!
//! What has changed is given out in one piece, for which the thread stands still. So views take
//! turns with it, and one whose groups are mostly new ones, where waiting saves no writing, does it
//! while they are few.

use std::time::Duration;

/// A slice is meant to take this long.
const SLICE: Duration = Duration::from_millis(1);

/// Rows of the first slice: little enough for a view a hundred times as slow as most.
const ROWS_FIRST: usize = 256;

/// Rows of the largest slice: beyond, nothing is gained.
const ROWS_MAX: usize = 65_536;

/// The share of its thread that a view takes for history while events come in: one part in this
/// many.
const HISTORY_SHARE: u32 = 4;

/// Ticks between two checkpoints: what a crash makes the view fold again.
pub const CHECKPOINT_TICKS: u32 = 20;

/// Changed groups that can be given out in about a slice.
const GROUPS_SLICE: usize = 1_000;

/// Whether it is time for a checkpoint, so many ticks and events after the last one.
pub fn is_checkpoint_due(ticks: u32, events: u64, groups_changed: usize) -> bool {
    let mostly_new = events <= 2 * groups_changed as u64;
    CHECKPOINT_TICKS <= ticks || (GROUPS_SLICE <= groups_changed && mostly_new)
}

/// See the module.
#[derive(Debug)]
pub struct Pace {
    rows: usize,
}

impl Default for Pace {
    fn default() -> Pace {
        Pace { rows: ROWS_FIRST }
    }
}

impl Pace {
    /// Rows of the next slice.
    pub fn rows(&self) -> usize {
        self.rows
    }

    /// Learns from a slice of so many rows; says how long to rest before the next when it must.
    pub fn took(&mut self, rows: usize, elapsed: Duration, rests: bool) -> Option<Duration> {
        let nanos = elapsed.as_nanos().max(1);
        let fitting = (rows as u128).saturating_mul(SLICE.as_nanos()) / nanos;
        let fitting = usize::try_from(fitting).unwrap_or(ROWS_MAX);
        // Down at once, up by doubling: one slice too long is felt by everyone.
        self.rows = fitting.min(self.rows * 2).clamp(1, ROWS_MAX);
        rests.then(|| elapsed * (HISTORY_SHARE - 1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slices_grow_to_a_millisecond_and_shrink_at_once() {
        let mut pace = Pace::default();
        assert_eq!(pace.took(256, Duration::from_micros(50), false), None);
        assert_eq!(pace.rows(), 512);
        for _ in 0..20 {
            let rows = pace.rows();
            pace.took(rows, Duration::from_nanos(100 * rows as u64), false);
        }
        assert_eq!(pace.rows(), 10_000);
        let rest = pace.took(10_000, Duration::from_millis(100), true);
        assert_eq!(rest, Some(Duration::from_millis(300)));
        assert_eq!(pace.rows(), 100);
        pace.took(1, Duration::from_secs(1), false);
        assert_eq!(pace.rows(), 1);
    }

    #[test]
    fn groups_that_are_all_new_are_written_down_while_they_are_few() {
        assert!(!is_checkpoint_due(3, 500, 500));
        assert!(is_checkpoint_due(4, 1_200, 1_000));
        // Changed ten times each: later is cheaper.
        assert!(!is_checkpoint_due(19, 100_000, 10_000));
        assert!(is_checkpoint_due(20, 100_000, 10_000));
    }
}
