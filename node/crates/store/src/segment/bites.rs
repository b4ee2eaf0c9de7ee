//! Long work in small bites.
//!
//! A cut takes a tenth of a second of one processor, a merge seconds. Even a thread that gives way
//! to all others holds its processor for milliseconds at a time, and an append passes through half
//! a dozen threads: slow acks were found to come together with cuts. So these threads rest between
//! bites, and a cut goes only a little faster than events come in: partitions that fill at the same
//! rate are due at the same time, and their cuts are spread until they are due again. A cut that
//! took its time beyond that would leave larger tails than it found, and the next one too.
//!
//! Nor is there rest while sealing is behind, as after an overload: until it has caught up, the log
//! database writes every event to the disk a second time.

use std::time::Duration;

use arrow::array::RecordBatch;

use super::encode::Encoder;
use crate::error::StoreError;
use crate::shared::Shared;

/// Work between two rests.
const BITE: Duration = Duration::from_micros(400);

/// Rows encoded at once: about a bite.
const BITE_ROWS: usize = 1_024;

/// A rest is so many times as long as the work before it: until events come in, and from then on.
const REST_QUIET: u32 = 2;
const REST: u32 = 8;

/// A rest is no longer than this: a bite may have been long because others had the processor.
const REST_MAX: Duration = Duration::from_millis(10);

/// Unsealed bytes, in multiples of what a cut takes away that is not late, above which sealing is
/// behind: others wait to be cut, or memory is short.
const TAILS_MAX: u64 = 8;

/// See the module.
pub(crate) struct Bites<'a> {
    shared: &'a Shared,
    /// Of a cut.
    lead: Option<Lead>,
    since: Duration,
    /// Unsealed bytes of the node when it began.
    found_bytes: u64,
}

/// How far a cut is ahead of what comes in.
struct Lead {
    /// Unsealed bytes of the node when it began.
    found_bytes: u64,
    /// Those above which sealing is behind.
    behind_bytes: u64,
    bytes: u64,
    rows: u64,
    rows_done: u64,
}

impl Lead {
    /// Of a cut of so many bytes and rows, on a node that cuts at `segment_bytes`.
    fn new(found_bytes: u64, bytes: u64, rows: u64, segment_bytes: u64) -> Lead {
        let behind_bytes = bytes.min(segment_bytes) * TAILS_MAX;
        Lead { found_bytes, behind_bytes, bytes, rows, rows_done: 0 }
    }

    /// Whether there is time to rest, now that the node has so many unsealed bytes.
    fn has_time(&self, tail_bytes: u64) -> bool {
        let done_bytes = self.bytes.saturating_mul(self.rows_done) / self.rows.max(1);
        tail_bytes <= (self.found_bytes + done_bytes / 8 * 7).min(self.behind_bytes)
    }
}

impl<'a> Bites<'a> {
    /// Of a cut that takes away so many unsealed bytes, in so many rows.
    pub(crate) fn of_cut(shared: &'a Shared, bytes: u64, rows: u64) -> Bites<'a> {
        let found_bytes = shared.metrics.tail_bytes.get();
        let lead = Lead::new(found_bytes, bytes, rows, shared.options.segment_bytes);
        Bites { lead: Some(lead), ..Bites::of_care(shared) }
    }

    /// Of work that nobody waits for.
    pub(crate) fn of_care(shared: &'a Shared) -> Bites<'a> {
        let found_bytes = shared.metrics.tail_bytes.get();
        Bites { shared, lead: None, since: shared.options.clock.elapsed(), found_bytes }
    }

    /// Writes rows, resting in between.
    pub(crate) fn encode(
        &mut self,
        encoder: &mut Encoder,
        rows: &RecordBatch,
    ) -> Result<(), StoreError> {
        for first in (0..rows.num_rows()).step_by(BITE_ROWS) {
            let count = BITE_ROWS.min(rows.num_rows() - first);
            encoder.write(&rows.slice(first, count))?;
            if let Some(lead) = &mut self.lead {
                lead.rows_done += count as u64;
            }
            self.rest();
        }
        Ok(())
    }

    /// Rests, if a bite is done.
    pub(crate) fn rest(&mut self) {
        let clock = &self.shared.options.clock;
        let worked = clock.elapsed().saturating_sub(self.since);
        if worked < BITE {
            return;
        }
        let tail_bytes = self.shared.metrics.tail_bytes.get();
        if self.lead.as_ref().is_none_or(|lead| lead.has_time(tail_bytes)) {
            let times = if tail_bytes == self.found_bytes { REST_QUIET } else { REST };
            std::thread::sleep((worked * times).min(REST_MAX));
        }
        self.since = clock.elapsed();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Unsealed bytes after a cut of 1,000 out of 4,000, which takes away 10 in a unit of time.
    fn left(coming: u64, segment_bytes: u64) -> u64 {
        let mut lead = Lead::new(4_000, 1_000, 100, segment_bytes);
        let mut tail_bytes = lead.found_bytes;
        while lead.rows_done < lead.rows {
            (lead.rows_done, tail_bytes) = (lead.rows_done + 1, tail_bytes + coming);
            if lead.has_time(tail_bytes) {
                tail_bytes += coming * u64::from(REST);
            }
        }
        tail_bytes - lead.bytes
    }

    #[test]
    fn a_cut_that_can_keep_up_does_and_no_more() {
        for coming in 1..10 {
            let left = left(coming, 1_000);
            assert!((3_850..4_000).contains(&left), "{left} are left with {coming} coming");
        }
    }

    #[test]
    fn a_cut_of_a_tail_that_was_due_long_ago_does_not_rest() {
        for coming in 1..10 {
            assert_eq!(left(coming, 100), 3_000 + 100 * coming);
        }
    }
}
