//! The transactions of one partition, as a part of its replicated state.

use std::collections::BTreeMap;

use super::{Status, Step, TransactionId, Write};
use crate::ids::GroupId;
use crate::time::Time;

/// The staged rows and the recent outcomes of a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Participant {
    /// The highest [`super::Entry::horizon`].
    pub(super) horizon: Time,
    pub(super) staged: BTreeMap<TransactionId, Staged>,
    /// The transaction that holds each key of the staged writes.
    pub(super) locks: BTreeMap<u64, TransactionId>,
    /// The released transactions that another participant may still ask about. They do not expire.
    pub(super) unsettled: BTreeMap<TransactionId, Unsettled>,
    /// The commit time of each settled transaction, and `None` for each aborted one.
    pub(super) outcomes: BTreeMap<TransactionId, Option<Time>>,
}

/// A write that has no offsets yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Staged {
    pub bid: Time,
    pub committed_at: Option<Time>,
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
        matches!(
            (self.status(id), step),
            (Status::Unknown, Step::Prepare(_) | Step::Refuse | Step::Abort)
                | (Status::Prepared(_), Step::Commit(_) | Step::Abort)
                | (Status::Released(_), Step::Settle)
        )
    }

    /// Returns the lowest bid of an undecided transaction. No event may have a later time yet,
    /// because that transaction's rows might have to come before it.
    #[must_use]
    pub fn lowest_bid(&self) -> Option<Time> {
        let undecided = self.staged.values().filter(|staged| staged.committed_at.is_none());
        undecided.map(|staged| staged.bid).min()
    }

    /// Returns the transactions that still need a coordinator, with their participants.
    pub fn unfinished(&self) -> impl Iterator<Item = (TransactionId, &[GroupId])> {
        let staged = self.staged.iter().map(|(id, staged)| (*id, &staged.write.participants[..]));
        staged.chain(self.unsettled.iter().map(|(id, released)| (*id, &released.participants[..])))
    }

    /// Returns true if the partition keeps nothing of any transaction.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.staged.is_empty() && self.unsettled.is_empty() && self.outcomes.is_empty()
    }

    /// Applies a step at the partition's time. Returns the commit time if the step commits.
    pub(crate) fn apply(&mut self, id: TransactionId, step: Step, now: Time) -> Option<Time> {
        if !self.needs(id, &step) {
            return None;
        }
        match step {
            Step::Prepare(write) => self.prepare(id, write, now),
            Step::Commit(time) => self.staged.get_mut(&id)?.committed_at = Some(time),
            Step::Refuse | Step::Abort => {
                self.unstage(id);
                self.outcomes.insert(id, None);
            }
            Step::Settle => {
                let released = self.unsettled.remove(&id)?;
                self.outcomes.insert(id, Some(released.committed_at));
            }
        }
        self.staged.get(&id)?.committed_at
    }

    fn prepare(&mut self, id: TransactionId, write: Write, bid: Time) {
        let is_alone = write.participants.len() == 1;
        match write.keys.iter().filter_map(|key| self.locks.get(key)).min() {
            None => {
                let committed_at = is_alone.then_some(bid);
                self.stage(id, Staged { bid, committed_at, write });
            }
            // Wait-die: a transaction that may hold keys elsewhere never waits for an older one, so
            // no two wait for each other.
            Some(holder) if *holder < id && !is_alone => {
                self.outcomes.insert(id, None);
            }
            // The status stays unknown, so the coordinator sends the write again.
            Some(_) => {}
        }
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
    pub(crate) fn release(&mut self) -> Vec<(Time, Write)> {
        let lowest_bid = self.lowest_bid();
        let committed =
            self.staged.iter().filter_map(|(id, staged)| Some((staged.committed_at?, *id)));
        let mut due: Vec<(Time, TransactionId)> =
            committed.filter(|(time, _)| lowest_bid.is_none_or(|bid| *time <= bid)).collect();
        due.sort_unstable();

        let mut released = Vec::with_capacity(due.len());
        for (committed_at, id) in due {
            let write = self.unstage(id).expect("the write is staged");
            if write.participants.len() == 1 {
                self.outcomes.insert(id, Some(committed_at));
            } else {
                let participants = write.participants.clone();
                self.unsettled.insert(id, Unsettled { committed_at, participants });
            }
            released.push((committed_at, write));
        }
        released
    }

    /// Advances the horizon, and forgets the outcomes before it.
    pub(crate) fn expire(&mut self, horizon: Time) {
        self.horizon = self.horizon.max(horizon);
        let first_kept = TransactionId { started: self.horizon, nonce: 0 };
        self.outcomes = self.outcomes.split_off(&first_kept);
    }
}
