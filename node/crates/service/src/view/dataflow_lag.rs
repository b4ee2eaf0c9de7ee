//! Measures how far the copy of a dataflow is behind its sources.

use std::time::Duration;

use alluvium_core::ids::{PartitionNumber, StreamId};
use alluvium_core::time::Time;
use alluvium_dataflow::copies::CopyStatus;
use alluvium_runtime::ingest::streams::Streams;

/// The [`Lag::delay`] beyond which a copy counts as lagging. A healthy one needs milliseconds.
pub(crate) const DELAY_TOLERATED: Duration = Duration::from_secs(10);

/// The events that a copy has yet to read.
#[derive(Debug, Default)]
pub(crate) struct Lag {
    /// Their number. A partition without a replica here counts as the copy last saw it.
    pub events: u64,
    /// The age of the oldest. For a remote partition, the time for which the copy has been behind.
    pub age: Duration,
    /// True if some partition has no replica here, so that only its owner knows its end.
    pub has_remote: bool,
}

impl Lag {
    pub fn of(streams: &Streams, status: &CopyStatus, now: Time) -> Lag {
        let progress = &status.progress;
        let mut lag = Lag::default();
        for served in progress.frontiers.keys().filter_map(|id| streams.with_id(*id)) {
            for partition in served.partitions.iter().filter(|it| status.reads(it.number)) {
                let Some(log) = partition.log().filter(|_| partition.is_here()) else {
                    lag.add_remote(status, served.stream.id, partition.number);
                    continue;
                };
                let events = log.view();
                // A new copy of a compacted table begins at the start of the log.
                let next = progress.next(served.stream.id, partition.number).max(events.start);
                lag.events += events.end.0.saturating_sub(next.0);
                let waiting = events.appended_at(next).map(|since| now.since(since));
                lag.age = lag.age.max(waiting.unwrap_or_default());
            }
        }
        // The events whose work is deferred are read but not applied. Their number is not known.
        if !progress.deferred.is_empty() || progress.round.iter().any(|round| round.is_changing) {
            lag.events = lag.events.max(1);
            lag.age = lag.age.max(status.behind_for);
        }
        lag
    }

    fn add_remote(&mut self, status: &CopyStatus, stream: StreamId, partition: PartitionNumber) {
        self.has_remote = true;
        let Some(offsets) = status.pinned.get(&(stream, partition)) else { return };
        let next = status.progress.next(stream, partition).max(offsets.start);
        if next < offsets.end {
            self.events += offsets.end.since(next);
            self.age = self.age.max(status.behind_for);
        }
    }

    /// Returns the time for which the copy has had these events to read. One that is built again
    /// reads old events, so their age alone would say too much.
    pub fn delay(&self, status: &CopyStatus) -> Duration {
        self.age.min(status.behind_for)
    }
}
