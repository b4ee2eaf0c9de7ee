//! Bounds the staleness of a replica without a round trip.
//!
//! A query may accept a slightly stale result. It can skip the owner if this node knows that a
//! replica (its own, or else the nearest) lacks only events within that bound.
//!
//! **Claim.** Let [`Recency::end_within`] return `end` at time `now` for a staleness `d`. A
//! snapshot that includes everything before `end` includes every event acknowledged before `now -
//! d`.
//!
//! **Proof.** `end` is the owner's response to a request that started on this node at `asked`, with
//! `now - asked <= d`. The response is linearizable: every event acknowledged before the request
//! started precedes `end`. An event acknowledged before `now - d` was acknowledged before `asked`,
//! so it precedes `end` and the snapshot includes it.
//!
//! Both times come from this node's clocks, so neither remote clocks nor message delays matter.
//! Elapsed time is the larger of the monotonic and wall-clock readings, because the monotonic clock
//! stops while a machine is suspended and the wall clock can be set back.
//!
//! Leader heartbeats cannot replace a response. They carry the commit index but not when it was
//! current, since a message can be delayed arbitrarily, and a deposed leader keeps sending them
//! while its successor acknowledges more. Only a response proves both freshness and leadership. Any
//! response does, so every linearizable read refreshes this state.

use std::time::Duration;

use alluvium_base::clock::Moment;
use alluvium_core::ids::Offset;
use alluvium_core::time::Time;
use parking_lot::Mutex;

use crate::peer::convert::RemoteEnds;

/// The owner's latest responses, with the start times of their requests.
#[derive(Debug, Default)]
pub struct Recency {
    end: Latest<Offset>,
    /// The latest response from a remote owner.
    remote: Latest<RemoteEnds>,
    /// The highest time that this node had closed, and the offset after the releases up to it.
    closed: Mutex<(Time, Offset)>,
}

/// The response to the most recently started request, and that request's start time.
#[derive(Debug)]
struct Latest<T>(Mutex<Option<(Moment, T)>>);

impl<T> Default for Latest<T> {
    fn default() -> Latest<T> {
        Latest(Mutex::new(None))
    }
}

impl<T: Copy> Latest<T> {
    fn heard(&self, asked: Moment, answer: T) {
        let mut latest = self.0.lock();
        // Responses can arrive out of order. Both are valid, but the later request gives the
        // tighter bound.
        if latest.is_none_or(|(before, _)| before.steady <= asked.steady) {
            *latest = Some((asked, answer));
        }
    }

    fn within(&self, now: Moment, staleness: Duration) -> Option<T> {
        let (asked, answer) = (*self.0.lock())?;
        (now.since(asked) <= staleness).then_some(answer)
    }
}

impl Recency {
    /// Records the response to a request that started at `asked`: every event acknowledged before
    /// then precedes `end`.
    pub fn heard(&self, asked: Moment, end: Offset) {
        self.end.heard(asked, end);
    }

    /// Like [`Recency::heard`], for a response from a remote owner.
    pub fn record_remote(&self, asked: Moment, ends: RemoteEnds) {
        self.end.heard(asked, ends.end);
        self.remote.heard(asked, ends);
    }

    /// Records that the releases up to a time end at an offset.
    pub fn record_closed(&self, time: Time, end: Offset) {
        let mut closed = self.closed.lock();
        *closed = (time, end).max(*closed);
    }

    /// Returns the first offset from `floor` on that follows all releases up to a time, if known.
    pub fn end_at(&self, time: Time, floor: Offset) -> Option<Offset> {
        let (closed, end) = *self.closed.lock();
        (time == closed || (time < closed && end <= floor)).then_some(end.max(floor))
    }

    /// Returns the offset that a snapshot must reach to be within `staleness` at `now`, if known.
    pub fn end_within(&self, now: Moment, staleness: Duration) -> Option<Offset> {
        self.end.within(now, staleness)
    }

    /// Like [`Recency::end_within`], with the details needed to read the events on another node.
    pub fn remote_within(&self, now: Moment, staleness: Duration) -> Option<RemoteEnds> {
        self.remote.within(now, staleness)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(steady: u64, wall: i64) -> Moment {
        Moment { steady: Duration::from_secs(steady), wall: Time(wall * 1_000_000) }
    }

    #[test]
    fn staleness_counts_from_the_start_of_the_request() {
        let recency = Recency::default();
        let within = |now, seconds| recency.end_within(now, Duration::from_secs(seconds));
        assert_eq!(within(at(1, 1), 1_000), None, "there is no response yet");
        recency.heard(at(10, 10), Offset(7));
        assert_eq!(within(at(15, 15), 5), Some(Offset(7)));
        assert_eq!(within(at(16, 16), 5), None);
        recency.heard(at(14, 14), Offset(9));
        assert_eq!(within(at(16, 16), 5), Some(Offset(9)));
        recency.heard(at(11, 11), Offset(8));
        assert_eq!(within(at(19, 19), 5), Some(Offset(9)), "an older response is ignored");
    }

    #[test]
    fn the_clock_that_went_further_counts() {
        let recency = Recency::default();
        recency.heard(at(10, 1_000), Offset(7));
        let within = |now| recency.end_within(now, Duration::from_secs(5));
        assert_eq!(within(at(11, 4_600)), None, "the machine slept for an hour");
        assert_eq!(within(at(16, 400)), None, "the clock was set back");
        assert_eq!(within(at(11, 400)), Some(Offset(7)));
    }
}
