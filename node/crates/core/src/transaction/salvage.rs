//! Ends the transactions of a cluster that is restored from a backup or recovered from one node.
//!
//! The replicas of that node may lack the ends of their logs, or be missing. A transaction can then
//! have committed in one partition and be unknown in another, which no coordinator expects.

use std::collections::BTreeMap;

use super::{Participant, Status, Step, TransactionId};
use crate::ids::GroupId;
use crate::time::Time;

/// The number of a freeze that overrides any other.
const LAST_FREEZE: u32 = u32::MAX;

/// The end of all unfinished transactions of a recovered cluster.
#[derive(Debug, Default)]
pub struct Salvage {
    /// The steps that decide the transactions of each partition.
    pub decisions: BTreeMap<GroupId, Vec<(TransactionId, Step)>>,
    /// The steps for a second entry, since rows are released at the end of the first.
    pub settlements: BTreeMap<GroupId, Vec<(TransactionId, Step)>>,
    /// The partitions that lack the rows of a committed transaction, with its commit time.
    pub torn: Vec<(GroupId, Time)>,
}

impl Salvage {
    /// Commits each transaction that has committed in any partition or prepared in all, and aborts
    /// the others.
    #[must_use]
    pub fn plan(partitions: &BTreeMap<GroupId, Participant>) -> Salvage {
        let mut salvage = Salvage::default();
        let mut unfinished: BTreeMap<TransactionId, BTreeMap<GroupId, Status>> = BTreeMap::new();
        for (holder, state) in partitions {
            for id in state.unprepared() {
                salvage.decisions.entry(*holder).or_default().push((id, Step::Refuse));
            }
            for (id, participants) in state.unfinished() {
                for group in participants {
                    let status = partitions.get(group).map_or(Status::Unknown, |it| it.status(id));
                    unfinished.entry(id).or_default().insert(*group, status);
                }
            }
        }
        for (id, statuses) in unfinished {
            let committed_at = commit_time(&statuses);
            for (group, status) in statuses {
                let steps = [Step::Freeze(LAST_FREEZE), Step::Resolve(LAST_FREEZE, committed_at)];
                salvage.decisions.entry(group).or_default().extend(steps.map(|step| (id, step)));
                salvage.settlements.entry(group).or_default().push((id, Step::Settle));
                if let (Some(time), Status::Unknown | Status::Aborted) = (committed_at, status) {
                    salvage.torn.push((group, time));
                }
            }
        }
        salvage
    }

    /// Returns true if a transaction has committed, or the plan commits it.
    #[must_use]
    pub fn commits(
        partitions: &BTreeMap<GroupId, Participant>,
        id: TransactionId,
        participants: &[GroupId],
    ) -> bool {
        let status =
            |group: &GroupId| partitions.get(group).map_or(Status::Unknown, |it| it.status(id));
        commit_time(&participants.iter().map(|group| (*group, status(group))).collect()).is_some()
    }
}

/// Returns the commit time that a participant knows, or else the first time after the bids of all.
fn commit_time(statuses: &BTreeMap<GroupId, Status>) -> Option<Time> {
    if let Some(time) = statuses.values().find_map(|status| status.committed_at()) {
        return Some(time);
    }
    let mut highest = None;
    for status in statuses.values() {
        let Status::Prepared(bid) = status else { return None };
        highest = highest.max(Some(*bid));
    }
    highest.map(Time::next)
}

impl Participant {
    /// Returns the state for a backup whose last shared release is `last_shared`. It keeps no
    /// transaction. Those that have ended are expired, so that no commit is taken for an abort.
    pub(crate) fn for_backup(&self, last_shared: Option<Time>) -> Participant {
        let newest = self.outcomes.keys().next_back().max(self.unsettled.keys().next_back());
        let horizon = newest.map_or(self.horizon, |id| self.horizon.max(id.started.next()));
        Participant { horizon, last_shared, time_floor: self.time_floor, ..Participant::default() }
    }
}
