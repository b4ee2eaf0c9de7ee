//! The recent releases of a replica, from which readers choose a *cut*: one offset in each
//! partition, such that every transaction is wholly before the offsets or wholly after them.
//!
//! All partitions release transactions in the order of their commit times. A reader therefore:
//!
//! 1. Takes the offsets that its freshness requires, and the [`Boundary`] of each.
//! 2. Takes the [`cut_time`] of those.
//! 3. Extends each partition that may lack a release up to that time to [`Timeline::end_at`]. If
//!    that is not known yet, the owner first [closes](crate::transaction::Closing) the time.
//!
//! A fold cannot go back to a cut that it has passed, so a reader can *hold* the folds of a replica
//! at a time. It waits only for releases up to that time. The reader with the lowest time is thus
//! never blocked by another, and readers cannot deadlock.
//!
//! The default [`Time`] precedes all commits, and stands for "none".

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use crate::growth::Routing;
use crate::ids::Offset;
use crate::partition::{Outcome, Partition, Release};
use crate::replica::{EntryKind, LogEntry, Machine};
use crate::time::Time;
use crate::transaction::Participant;

/// The number of releases that are remembered, apart from those that a hold keeps back.
pub const RELEASES_MAX: usize = 4_096;

/// A point between two releases of a partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Boundary {
    /// The first offset that is known to be at this point. Plain appends may follow it.
    pub offset: Offset,
    /// The commit time of the last release before it.
    pub latest: Time,
    /// The commit time of the last release before it that had other participants.
    pub shared: Time,
    /// Every release after it that has other participants is later than this time.
    pub complete: Time,
    /// The [`Participant::heard_deletion`] of the replica, at this point or later.
    pub heard_deletion: u64,
    /// The [`Partition::routing`] of the replica, at this point or later.
    pub routing: Routing,
}

/// Returns the time up to which a cut that includes these boundaries must have all releases.
pub fn cut_time(boundaries: impl Iterator<Item = Boundary>) -> Time {
    boundaries.map(|boundary| boundary.shared).max().unwrap_or_default()
}

/// A step in the life of a hold.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HoldStep {
    /// Stops the folds after the releases so far.
    Place,
    /// Lets the folds go on through the releases up to a time.
    Move(Time),
    /// Ends the hold.
    End,
}

/// The recent releases of a replica, and the holds on its folds.
#[derive(Clone, Debug, Default)]
pub struct Timeline {
    /// Stands for all forgotten releases.
    base: Mark,
    marks: VecDeque<Mark>,
    /// The offset up to which all releases were recorded.
    end: Offset,
    /// Every future release that has other participants is later than this time.
    complete: Time,
    heard_deletion: u64,
    routing: Routing,
    holds: BTreeMap<u64, Hold>,
    /// The result of [`Timeline::preview`], until the replica has reached its end.
    preview: Option<Box<Timeline>>,
}

/// A release that has events.
#[derive(Clone, Copy, Debug, Default)]
struct Mark {
    first: Offset,
    end: Offset,
    committed_at: Time,
    /// The [`Boundary::shared`] after it.
    shared: Time,
}

#[derive(Clone, Debug)]
struct Hold {
    time: Time,
    /// The end of its lease, on the node's monotonic clock.
    expires: Duration,
}

impl Timeline {
    /// Catches up with a partition whose outcomes have all been recorded. If the partition is still
    /// ahead, it was restored from a checkpoint.
    pub fn follow(&mut self, partition: &Partition) {
        let transactions = partition.transactions();
        let is_restored = self.end < partition.end();
        self.end = partition.end();
        self.preview.take_if(|preview| preview.end <= partition.end());
        if *transactions == Participant::default() {
            return;
        }
        self.hear_deletion(transactions.heard_deletion());
        if is_restored {
            self.forget();
            self.base.shared = transactions.last_shared().unwrap_or_default();
            self.base.committed_at = self.base.committed_at.max(self.base.shared);
        }
        // A transaction commits after all its bids, and no new bid precedes the partition's time.
        self.close(transactions.lowest_bid().unwrap_or(partition.time()));
    }

    /// Returns the timeline that a restarted replica will have if all its stored entries commit.
    ///
    /// The stored commit index lags, so a fold may have events that the replica applies again only
    /// once it has a leader. Their entries are among these.
    #[must_use]
    pub fn preview(mut partition: Partition, entries: &[LogEntry]) -> Timeline {
        let mut timeline = Timeline::default();
        timeline.follow(&partition);
        for entry in entries.iter().filter(|it| it.kind == EntryKind::Normal && !it.data.is_empty())
        {
            // The replica reports a corrupt command when it gets there.
            let Ok(outcome) = partition.apply(entry.index, &entry.data) else { break };
            timeline.record(&outcome, &partition);
        }
        timeline
    }

    /// Sets or discards the preview. It is valid only for folds that have read this replica's log.
    pub fn set_preview(&mut self, preview: Option<Timeline>) {
        self.preview = preview.map(Box::new);
    }

    /// Records the outcome of the last command that a partition has applied.
    pub fn record(&mut self, outcome: &Outcome, partition: &Partition) {
        match outcome {
            Outcome::Appended(appended) => self.append(appended.end),
            Outcome::Transacted { releases, .. } => self.release(releases),
            Outcome::Locked
            | Outcome::Retained { .. }
            | Outcome::Clock
            | Outcome::Fenced { .. } => {}
        }
        self.follow(partition);
    }

    /// Records the number of a deletion. This must precede the releases that follow it in the log.
    pub fn hear_deletion(&mut self, serial: u64) {
        self.heard_deletion = self.heard_deletion.max(serial);
    }

    /// Records the routing of the partition, before readers can see an event that has it.
    pub fn hear_routing(&mut self, routing: Routing) {
        self.routing = routing;
    }

    /// Records a plain append.
    pub fn append(&mut self, end: Offset) {
        self.end = end;
    }

    /// Records all releases of one entry.
    pub fn release(&mut self, releases: &[Release]) {
        for Release { committed_at, is_shared, pieces, .. } in releases {
            self.close(*committed_at);
            let first = self.end;
            self.end = pieces.last().map_or(first, |piece| piece.end);
            if first < self.end {
                let shared = if *is_shared { *committed_at } else { self.last().shared };
                let mark = Mark { first, end: self.end, committed_at: *committed_at, shared };
                self.marks.push_back(mark);
            }
        }
        let excess = self.marks.len().saturating_sub(RELEASES_MAX).min(self.count_unheld());
        if let Some(last) = self.marks.drain(..excess).next_back() {
            self.base = last;
        }
    }

    /// Records that all releases up to a time have been recorded.
    pub fn close(&mut self, time: Time) {
        self.complete = self.complete.max(time);
    }

    /// Forgets the releases, so that no later cut is before the present end.
    pub fn forget(&mut self) {
        self.base = Mark { end: self.end, ..self.last() };
        self.marks.clear();
    }

    /// Returns the boundary at an offset, or the next known one if the offset is inside a release
    /// or forgotten. Returns `None` if the replica has not reached the offset.
    #[must_use]
    pub fn boundary(&self, offset: Offset) -> Option<Boundary> {
        let count = self.marks.partition_point(|mark| mark.first < offset);
        let last = self.last_of(count);
        let next = self.marks.get(count);
        let complete = next.map_or(self.complete, |next| Time(next.committed_at.0 - 1));
        let boundary = Boundary {
            offset: last.end,
            latest: last.committed_at,
            shared: last.shared,
            complete,
            heard_deletion: self.heard_deletion,
            routing: self.routing,
        };
        (offset <= self.end).then_some(boundary)
    }

    /// Like [`Timeline::boundary`], for the offset of a local fold, which may be in the preview.
    #[must_use]
    pub fn fold_boundary(&self, offset: Offset) -> Option<Boundary> {
        self.boundary(offset).or_else(|| {
            let boundary = self.preview.as_ref()?.boundary(offset)?;
            // The entries after the offset may never commit, so they close no time.
            let complete = boundary.complete.min(self.complete.max(boundary.latest));
            Some(Boundary { complete, ..boundary })
        })
    }

    /// Returns true if all releases up to a time have been recorded.
    #[must_use]
    pub fn is_complete(&self, time: Time) -> bool {
        time <= self.complete
    }

    /// Returns the offset after the releases up to a time, unless it is not final or is forgotten.
    #[must_use]
    pub fn end_at(&self, time: Time) -> Option<Offset> {
        let is_known = self.is_complete(time) && self.base.shared <= time;
        is_known.then(|| self.last_of(self.count_until(time)).end)
    }

    /// Applies a step of the hold `id`. Returns the commit time of the last release.
    pub fn hold(&mut self, id: u64, step: HoldStep, expires: Duration) -> Time {
        let latest = self.last().committed_at;
        match step {
            HoldStep::Place => {
                self.holds.insert(id, Hold { time: latest, expires });
            }
            HoldStep::Move(time) => {
                self.holds.entry(id).and_modify(|hold| *hold = Hold { time, expires });
            }
            HoldStep::End => {
                self.holds.remove(&id);
            }
        }
        latest
    }

    /// Ends the holds whose leases have run out.
    pub fn expire_holds(&mut self, now: Duration) {
        self.holds.retain(|_, hold| now < hold.expires);
    }

    /// Returns the offset up to which folds may go. No hold that is placed later is before it.
    #[must_use]
    pub fn fold_limit(&self) -> Offset {
        self.marks.get(self.count_unheld()).map_or(self.end, |mark| mark.first)
    }

    fn count_unheld(&self) -> usize {
        let lowest = self.holds.values().map(|hold| hold.time).min();
        lowest.map_or(self.marks.len(), |time| self.count_until(time))
    }

    fn count_until(&self, time: Time) -> usize {
        self.marks.partition_point(|mark| mark.committed_at <= time)
    }

    fn last(&self) -> Mark {
        self.last_of(self.marks.len())
    }

    /// Returns the last of the first `count` releases.
    fn last_of(&self, count: usize) -> Mark {
        count.checked_sub(1).map_or(self.base, |index| self.marks[index])
    }
}
