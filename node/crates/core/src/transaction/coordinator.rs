//! The coordinator of one transaction.
//!
//! It lives in memory, and several can work on a transaction at once: that of the client, and those
//! of participants that have waited too long. They all reach the same decision. The shell sends
//! [`Coordinator::steps`] to the owners, reports their replies, and repeats until none is left.

use std::collections::BTreeMap;

use super::{Status, Step, Write};
use crate::ids::GroupId;
use crate::time::Time;

/// The result of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The transaction has committed at this time.
    Committed(Time),
    /// The transaction has no effect.
    Aborted,
    /// The transaction is over, but so old that a partition no longer knows how it ended.
    Forgotten,
}

/// Drives one transaction to its end.
#[derive(Clone, Debug)]
pub struct Coordinator {
    /// The rows to prepare. Without them, the coordinator asks the partitions to refuse.
    writes: BTreeMap<GroupId, Write>,
    /// The most advanced status that each participant has reported.
    statuses: BTreeMap<GroupId, Status>,
    decision: Option<Verdict>,
}

impl Coordinator {
    /// Begins to commit. There must be a write for each participant.
    #[must_use]
    pub fn commit(writes: BTreeMap<GroupId, Write>) -> Coordinator {
        let participants = Vec::from_iter(writes.keys().copied());
        Coordinator { writes, ..Coordinator::recover(&participants) }
    }

    /// Takes over a transaction. It commits if all have prepared, and otherwise aborts.
    #[must_use]
    pub fn recover(participants: &[GroupId]) -> Coordinator {
        let statuses = participants.iter().map(|group| (*group, Status::Unknown)).collect();
        Coordinator { writes: BTreeMap::new(), statuses, decision: None }
    }

    /// Tries to abort, as after a timeout. The transaction still commits if all have prepared.
    pub fn cancel(&mut self) {
        self.writes.clear();
    }

    /// Records a participant's reply.
    pub fn observe(&mut self, group: GroupId, status: Status) {
        let Some(known) = self.statuses.get_mut(&group) else { return };
        *known = status.max(*known);
        if matches!(self.decision, Some(Verdict::Committed(_) | Verdict::Aborted)) {
            return;
        }
        self.decision = match status {
            Status::Committed(time) | Status::Released(time) | Status::Settled(time) => {
                Some(Verdict::Committed(time))
            }
            Status::Aborted => Some(Verdict::Aborted),
            Status::Expired => Some(Verdict::Forgotten),
            Status::Prepared(_) => self.commit_time().map(Verdict::Committed).or(self.decision),
            Status::Unknown => self.decision,
        };
    }

    /// Returns the first time after all bids, if all participants have prepared.
    fn commit_time(&self) -> Option<Time> {
        let mut highest = None;
        for status in self.statuses.values() {
            let Status::Prepared(bid) = status else { return None };
            highest = highest.max(Some(*bid));
        }
        highest.map(Time::next)
    }

    /// Returns the result for the client, once there is one. A commit waits for the last release,
    /// so that every later read sees it.
    #[must_use]
    pub fn verdict(&self) -> Option<Verdict> {
        self.decision.filter(|decision| *decision == Verdict::Aborted || self.is_over())
    }

    /// Returns true if no participant has staged rows, or will have.
    fn is_over(&self) -> bool {
        let is_open = |status: &Status| {
            matches!(status, Status::Unknown | Status::Prepared(_) | Status::Committed(_))
        };
        !self.statuses.values().any(is_open)
    }

    /// Returns the step that each participant needs next. None is left when the work is done.
    #[must_use]
    pub fn steps(&self) -> Vec<(GroupId, Step)> {
        let is_over = self.is_over();
        let mut steps = Vec::new();
        for (&group, status) in &self.statuses {
            let step = match (self.decision, status) {
                (_, Status::Settled(_) | Status::Aborted | Status::Expired) => continue,
                (None, Status::Unknown) => {
                    self.writes.get(&group).cloned().map_or(Step::Refuse, Step::Prepare)
                }
                (_, Status::Released(_)) if is_over => Step::Settle,
                (None, _) | (_, Status::Released(_)) => continue,
                (Some(Verdict::Committed(time)), _) => Step::Commit(time),
                // A commit is forgotten only after all have released it. If a participant is still
                // undecided, the transaction has therefore not committed. Others ignore the step.
                (Some(Verdict::Aborted | Verdict::Forgotten), _) => Step::Abort,
            };
            steps.push((group, step));
        }
        steps
    }
}
