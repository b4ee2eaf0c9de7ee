//! The transactions of one partition, as a part of its replicated state.

use std::collections::BTreeMap;
use std::time::Duration;

use super::keys::holders;
use super::{Piece, Status, Step, TransactionId, Write};
use crate::ids::{GroupId, ProducerId};
use crate::time::Time;

/// The time for which every outcome is kept.
const OUTCOME_AGE_MIN: Duration = Duration::from_secs(60);
/// The time for which the newest outcomes of a partition are kept.
pub const OUTCOME_AGE_MAX: Duration = Duration::from_secs(24 * 60 * 60);
/// The number of outcomes that are kept for that long.
const OUTCOMES_KEPT: usize = 16_384;

/// The staged rows and the recent outcomes of a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Participant {
    /// The highest [`super::Entry::horizon`].
    pub(super) horizon: Time,
    pub(super) last_shared: Option<Time>,
    pub(super) staged: BTreeMap<TransactionId, Staged>,
    /// The transaction that holds each key of the staged writes.
    pub(super) locks: BTreeMap<u64, TransactionId>,
    /// The released transactions that another participant may still ask about. They do not expire.
    pub(super) unsettled: BTreeMap<TransactionId, Unsettled>,
    /// The commit time of each settled transaction, and `None` for each aborted one.
    pub(super) outcomes: BTreeMap<TransactionId, Option<Time>>,
    /// The pieces of the writes that are staged or have yet to prepare.
    pub(super) pieces: BTreeMap<TransactionId, Vec<Piece>>,
    /// See [`crate::partition::Partition::time_floor`].
    pub(crate) time_floor: Option<Time>,
    pub(super) heard_deletion: u64,
    pub(super) load: Option<Load>,
}

/// A transaction whose pieces the shell keeps, so that they can exceed the memory. No other events
/// get offsets until it is released or aborted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Load {
    /// The transaction.
    pub id: TransactionId,
    /// The number of its pieces so far.
    pub piece_count: u32,
    /// The number of their events.
    pub event_count: u64,
}

/// A write that has no offsets yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Staged {
    pub bid: Time,
    pub committed_at: Option<Time>,
    /// The highest number of a [`Step::Freeze`], or 0.
    pub frozen: u32,
    pub write: Write,
}

/// A released transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Unsettled {
    pub committed_at: Time,
    pub participants: Vec<GroupId>,
}

impl Participant {
    /// Returns what the partition knows of a transaction.
    #[must_use]
    pub fn status(&self, id: TransactionId) -> Status {
        if let Some(staged) = self.staged.get(&id) {
            staged.committed_at.map_or(Status::Prepared(staged.bid), Status::Committed)
        } else if let Some(unsettled) = self.unsettled.get(&id) {
            Status::Released(unsettled.committed_at)
        } else if let Some(outcome) = self.outcomes.get(&id) {
            outcome.map_or(Status::Aborted, Status::Settled)
        } else if id.started < self.horizon {
            Status::Expired
        } else {
            Status::Unknown
        }
    }

    /// Returns true if a step can have an effect. The owner replies to others without an entry.
    #[must_use]
    pub fn needs(&self, id: TransactionId, step: &Step) -> bool {
        let frozen = || self.staged[&id].frozen;
        match (self.status(id), step) {
            (Status::Unknown, Step::Prepare(_) | Step::Refuse | Step::Abort | Step::Freeze(_))
            | (Status::Released(_), Step::Settle) => true,
            (Status::Unknown, Step::Stage(number, _)) => self.piece_count(id) <= *number as usize,
            (Status::Unknown, Step::Announce(serial)) => self.heard_deletion < *serial,
            (Status::Unknown, Step::BeginLoad) => self.load.is_none_or(|load| load.id != id),
            (Status::Prepared(_), Step::Commit(_) | Step::Abort) => frozen() == 0,
            (Status::Prepared(_), Step::Freeze(purged)) => frozen() < *purged,
            (Status::Prepared(_), Step::Resolve(purged, _)) => frozen() == *purged,
            _ => false,
        }
    }

    fn piece_count(&self, id: TransactionId) -> usize {
        match self.load {
            Some(load) if load.id == id => load.piece_count as usize,
            Some(_) | None => self.pieces.get(&id).map_or(0, Vec::len),
        }
    }

    /// Returns the load that has begun, and is neither released nor aborted.
    #[must_use]
    pub fn load(&self) -> Option<Load> {
        self.load
    }

    /// Returns true if a staged write has one of these keys. A load has all keys.
    #[must_use]
    pub fn has_staged(&self, keys: &[u64]) -> bool {
        (self.load.is_some() && !keys.is_empty()) || holders(&self.locks, keys).next().is_some()
    }

    /// Returns true if a staged write is a batch of this producer.
    pub(crate) fn has_batch_of(&self, producer: ProducerId) -> bool {
        let mut stamps = self.staged.values().filter_map(|staged| staged.write.stamp);
        stamps.any(|stamp| stamp.producer == producer)
    }

    /// Returns the size of the staged events, without those of a load.
    #[must_use]
    pub fn staged_bytes(&self) -> u64 {
        let pieces = self.pieces.values().flatten().map(|piece| &piece.payload);
        let writes = self.staged.values().map(|staged| &staged.write.payload);
        pieces.chain(writes).map(|payload| payload.len() as u64).sum()
    }

    /// Returns the transactions that have staged pieces or begun a load, and have not prepared.
    pub fn unprepared(&self) -> impl Iterator<Item = TransactionId> {
        let begun = self.pieces.keys().copied().chain(self.load.map(|load| load.id));
        begun.filter(move |id| !self.staged.contains_key(id))
    }

    /// Returns the horizon for an entry that is proposed at `now`.
    #[must_use]
    pub fn next_horizon(&self, now: Time) -> Time {
        let excess = self.outcomes.len().saturating_sub(OUTCOMES_KEPT);
        let oldest = self.outcomes.keys().take(excess).map(|id| id.started.next());
        let due = oldest.take_while(|time| *time <= now.before(OUTCOME_AGE_MIN));
        let horizon = due.fold(now.before(OUTCOME_AGE_MAX), Time::max);
        // A large write may take longer than outcomes are kept.
        self.unprepared().min().map_or(horizon, |id| horizon.min(id.started))
    }

    /// Returns the lowest bid of an undecided transaction. No event may have a later time yet,
    /// because that transaction's rows might have to come before it.
    #[must_use]
    pub fn lowest_bid(&self) -> Option<Time> {
        let undecided = self.staged.values().filter(|staged| staged.committed_at.is_none());
        undecided.map(|staged| staged.bid).min()
    }

    /// Returns the commit time of the last released transaction that had other participants.
    #[must_use]
    pub fn last_shared(&self) -> Option<Time> {
        self.last_shared
    }

    /// Returns the highest number of a [`Step::Announce`], or 0.
    #[must_use]
    pub fn heard_deletion(&self) -> u64 {
        self.heard_deletion
    }

    /// Returns the transactions that still need a coordinator, with their participants.
    pub fn unfinished(&self) -> impl Iterator<Item = (TransactionId, &[GroupId])> {
        let staged = self.staged.iter().map(|(id, staged)| (*id, &staged.write.participants[..]));
        staged.chain(self.unsettled.iter().map(|(id, released)| (*id, &released.participants[..])))
    }

    /// Returns true if the partition keeps nothing of any transaction.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.staged.is_empty()
            && self.unsettled.is_empty()
            && self.outcomes.is_empty()
            && self.pieces.is_empty()
            && self.load.is_none()
    }

    /// Applies a step at the partition's time. Returns the commit time if the step commits.
    pub(crate) fn apply(&mut self, id: TransactionId, step: Step, now: Time) -> Option<Time> {
        if !self.needs(id, &step) {
            return None;
        }
        match step {
            Step::Prepare(write) => self.prepare(id, write, now),
            Step::Stage(number, piece) => {
                if self.piece_count(id) == number as usize {
                    self.add_piece(id, piece);
                }
            }
            Step::BeginLoad if self.load.is_none() && self.staged.is_empty() => {
                self.load = Some(Load { id, piece_count: 0, event_count: 0 });
            }
            Step::Commit(time) | Step::Resolve(_, Some(time)) => {
                self.staged.get_mut(&id)?.committed_at = Some(time);
            }
            Step::Freeze(purged) => match self.staged.get_mut(&id) {
                Some(staged) => staged.frozen = purged,
                None => self.abort(id),
            },
            Step::Refuse | Step::Abort | Step::Resolve(_, None) | Step::BeginLoad => self.abort(id),
            Step::Announce(serial) => self.heard_deletion = serial,
            Step::Settle => {
                let released = self.unsettled.remove(&id)?;
                self.outcomes.insert(id, Some(released.committed_at));
            }
        }
        self.staged.get(&id)?.committed_at
    }

    fn add_piece(&mut self, id: TransactionId, piece: Piece) {
        if let Some(load) = self.load.as_mut().filter(|load| load.id == id) {
            load.piece_count = load.piece_count.saturating_add(1);
            load.event_count = load.event_count.saturating_add(u64::from(piece.event_count));
        } else {
            self.pieces.entry(id).or_default().push(piece);
        }
    }

    fn prepare(&mut self, id: TransactionId, write: Write, bid: Time) {
        let is_alone = write.participants.len() == 1;
        // Even a write without keys would take the offsets of a load.
        let other_load = self.load.map(|load| load.id).filter(|loading| *loading != id);
        let oldest = holders(&self.locks, &write.keys).chain(other_load).min();
        match oldest {
            None => {
                let committed_at = is_alone.then_some(bid);
                self.stage(id, Staged { bid, committed_at, frozen: 0, write });
            }
            // Wait-die: a transaction that may hold keys elsewhere never waits for an older one, so
            // no two wait for each other.
            Some(holder) if holder < id && !is_alone => self.abort(id),
            // The status stays unknown, so the coordinator sends the write again.
            Some(_) => {}
        }
    }

    fn abort(&mut self, id: TransactionId) {
        self.unstage(id);
        self.pieces.remove(&id);
        self.load.take_if(|load| load.id == id);
        self.outcomes.insert(id, None);
    }

    pub(super) fn stage(&mut self, id: TransactionId, staged: Staged) {
        self.locks.extend(staged.write.keys.iter().map(|key| (*key, id)));
        self.staged.insert(id, staged);
    }

    fn unstage(&mut self, id: TransactionId) -> Option<Write> {
        let write = self.staged.remove(&id)?.write;
        for key in &write.keys {
            self.locks.remove(key);
        }
        Some(write)
    }

    /// Takes the committed writes that no undecided one can precede, in the order of time and id.
    /// That order is the same in all partitions.
    pub(crate) fn release(&mut self) -> Vec<(Time, Vec<Piece>, Write)> {
        let lowest_bid = self.lowest_bid();
        let committed =
            self.staged.iter().filter_map(|(id, staged)| Some((staged.committed_at?, *id)));
        let mut due: Vec<(Time, TransactionId)> =
            committed.filter(|(time, _)| lowest_bid.is_none_or(|bid| *time <= bid)).collect();
        due.sort_unstable();

        let mut released = Vec::with_capacity(due.len());
        for (committed_at, id) in due {
            let write = self.unstage(id).expect("the write is staged");
            self.load.take_if(|load| load.id == id);
            if write.participants.len() == 1 {
                self.outcomes.insert(id, Some(committed_at));
            } else {
                self.last_shared = Some(committed_at);
                let participants = write.participants.clone();
                self.unsettled.insert(id, Unsettled { committed_at, participants });
            }
            released.push((committed_at, self.pieces.remove(&id).unwrap_or_default(), write));
        }
        released
    }

    /// Advances the horizon, and forgets the outcomes before it.
    pub(crate) fn expire(&mut self, horizon: Time) {
        self.horizon = self.horizon.max(horizon);
        while self.outcomes.first_key_value().is_some_and(|(id, _)| id.started < self.horizon) {
            self.outcomes.pop_first();
        }
        let is_kept =
            |id: &TransactionId| self.horizon <= id.started || self.staged.contains_key(id);
        self.pieces.retain(|id, _| is_kept(id));
        self.load.take_if(|load| !is_kept(&load.id));
    }
}
