//! Store metrics, which the node exports at `/metrics`.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// A monotonically increasing counter.
#[derive(Debug, Default)]
pub struct Counter(AtomicU64);

/// A gauge: a value that can rise and fall.
#[derive(Debug, Default)]
pub struct Gauge(AtomicU64);

/// A histogram of durations or sizes, with power-of-two buckets.
#[derive(Debug)]
pub struct Histogram {
    buckets: [AtomicU64; Histogram::BUCKETS],
    sum: AtomicU64,
}

/// All metrics of one store. Sizes are in bytes, durations in microseconds.
#[derive(Debug, Default)]
pub struct StoreMetrics {
    /// Duration of the log writer's synced batches.
    pub sync_micros: Histogram,
    /// Write tasks per log writer batch.
    pub batch_tasks: Histogram,
    /// Batches that did not need a sync.
    pub unsynced_batches: Counter,
    /// Log entries written.
    pub entries: Counter,
    /// Total size of the batches written.
    pub written_bytes: Counter,
    /// Write tasks waiting for the log writer.
    pub queued_tasks: Gauge,
    /// Bytes waiting for the log writer.
    pub queued_bytes: Gauge,
    /// Write tasks rejected because the queue was full.
    pub rejected_tasks: Counter,
    /// Segments created by sealing a tail.
    pub segments_sealed: Counter,
    /// Events sealed into segments.
    pub events_sealed: Counter,
    /// Those of them that were logged as row groups, which the seal has only copied.
    pub events_copied: Counter,
    /// Time spent writing sealed segments.
    pub seal_micros: Counter,
    /// Failed seals. A failed seal keeps the tail.
    pub seals_failed: Counter,
    /// Completed merges.
    pub merges: Counter,
    /// Input segments replaced by merges.
    pub segments_merged: Counter,
    /// Failed merges. A failed merge keeps its inputs.
    pub merges_failed: Counter,
    /// Segments dropped by retention.
    pub segments_expired: Counter,
    /// Segments found to be corrupt.
    pub segments_corrupt: Counter,
    /// Snapshot bytes received.
    pub snapshot_bytes: Counter,
    /// Snapshots installed.
    pub snapshots_installed: Counter,
    /// Total size of all tails.
    pub tail_bytes: Gauge,
    /// Total size of the segments in the manifest.
    pub segment_bytes: Gauge,
    /// Number of segments in the manifest.
    pub segments: Gauge,
    /// Bytes that the scrub has verified.
    pub scrubbed_bytes: Counter,
    /// Partitions whose tail holds events.
    pub tails: Gauge,
}

impl Counter {
    /// Adds one.
    pub fn increment(&self) {
        self.add(1);
    }

    /// Adds `count`.
    pub fn add(&self, count: u64) {
        self.0.fetch_add(count, Ordering::Relaxed);
    }

    /// Returns the current count.
    #[must_use]
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

impl Gauge {
    /// Adds `amount`.
    pub fn raise(&self, amount: u64) {
        self.0.fetch_add(amount, Ordering::Relaxed);
    }

    /// Subtracts `amount`.
    pub fn lower(&self, amount: u64) {
        self.0.fetch_sub(amount, Ordering::Relaxed);
    }

    /// Returns the current value.
    #[must_use]
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

impl Default for Histogram {
    fn default() -> Histogram {
        Histogram { buckets: std::array::from_fn(|_| AtomicU64::new(0)), sum: AtomicU64::new(0) }
    }
}

impl Histogram {
    /// The number of buckets: one per power of two up to 2^31, and one for larger values.
    pub const BUCKETS: usize = 33;

    /// Records a value.
    pub fn observe(&self, value: u64) {
        self.buckets[Self::bucket_of(value)].fetch_add(1, Ordering::Relaxed);
        self.sum.fetch_add(value, Ordering::Relaxed);
    }

    /// Records a duration in microseconds.
    pub fn observe_duration(&self, duration: Duration) {
        self.observe(u64::try_from(duration.as_micros()).unwrap_or(u64::MAX));
    }

    /// Returns the inclusive upper bound and the non-cumulative count of each bucket. The last
    /// bound is `u64::MAX`.
    pub fn buckets(&self) -> impl Iterator<Item = (u64, u64)> + '_ {
        self.buckets.iter().enumerate().map(|(index, bucket)| {
            let last = index + 1 == Self::BUCKETS;
            let bound = if last { u64::MAX } else { 1 << index };
            (bound, bucket.load(Ordering::Relaxed))
        })
    }

    /// Returns the number of recorded values.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.buckets().map(|(_, count)| count).sum()
    }

    /// Returns the sum of the recorded values.
    #[must_use]
    pub fn sum(&self) -> u64 {
        self.sum.load(Ordering::Relaxed)
    }

    fn bucket_of(value: u64) -> usize {
        // Bucket n covers (2^(n-1), 2^n], so n is the bit length of `value - 1`.
        let digits = value.saturating_sub(1).bit_width();
        (digits as usize).min(Self::BUCKETS - 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_fall_into_the_bucket_that_ends_at_or_above_them() {
        for (value, bound) in [(0, 1), (1, 1), (2, 2), (3, 4), (4, 4), (5, 8), (u64::MAX, u64::MAX)]
        {
            let histogram = Histogram::default();
            histogram.observe(value);
            let found = histogram.buckets().find(|&(_, count)| count == 1);
            assert_eq!(found, Some((bound, 1)), "value {value}");
        }
    }
}
