//! Who of the group is heard, and who is close behind.

use raft::{ProgressState, StateRole};

use super::super::config::LAG_ENTRIES_MAX;
use super::Consensus;

impl Consensus {
    pub(super) fn is_alive(&self, id: u64) -> bool {
        let ticks = self.silent.get(&id).copied().unwrap_or_default();
        id == self.node.raft.id || ticks < self.silent_ticks_max
    }

    /// Whether a voter to be is alive and so close behind that it has the rest at once.
    pub(super) fn is_near(&self, id: u64) -> bool {
        let members = &self.node.store().members;
        members.voters.contains(&id) && self.is_alive(id) && self.keeps_up(id)
    }

    /// Whether it has the log, but for what is sent within a message or two.
    pub(super) fn keeps_up(&self, id: u64) -> bool {
        let raft = &self.node.raft;
        let last = raft.raft_log.last_index();
        let progress = raft.prs().get(id);
        progress.is_some_and(|it| it.matched != 0 && last <= it.matched + LAG_ENTRIES_MAX)
    }

    /// See [`super::Progress::in_step`].
    pub(super) fn is_in_step(&self, id: u64) -> bool {
        let raft = &self.node.raft;
        // The library goes on probing a member that lacks nothing.
        let lacks_nothing = |matched| matched == raft.raft_log.last_index();
        let progress = raft.prs().get(id).filter(|_| !self.cut_off.contains(&id));
        progress.is_some_and(|it| it.state == ProgressState::Replicate || lacks_nothing(it.matched))
    }

    /// Who leads out of a joint configuration in place of this node: it must know that it is a
    /// voter, which it does once it knows that the change is committed.
    pub(super) fn successor(&self) -> Option<u64> {
        let raft = &self.node.raft;
        let knows = |id: u64, change: u64| {
            raft.prs().get(id).is_some_and(|progress| change <= progress.committed_index)
        };
        let voters = raft.store().members.voters.iter().copied();
        let ready = voters.filter(|&id| self.is_near(id) && knows(id, raft.pending_conf_index));
        ready.min()
    }

    /// Whether this node leads and has told another one to take over.
    pub(in crate::replica) fn hands_over(&self) -> bool {
        self.node.raft.lead_transferee.is_some()
    }

    /// Whether this node leads, nothing about that is changing, and every member is alive and has
    /// the whole log.
    pub(in crate::replica) fn leads_all_caught_up(&self) -> bool {
        let raft = &self.node.raft;
        let last = raft.raft_log.last_index();
        let is_there = |id| self.is_alive(id) && self.is_in_step(id);
        self.may_read()
            && self.acknowledges()
            && !self.is_changing()
            && !self.hands_over()
            && raft.prs().iter().all(|(&id, it)| it.matched == last && is_there(id))
    }

    /// Without waiting for their tick.
    pub(in crate::replica) fn send_heartbeats(&mut self) {
        self.node.ping();
    }

    /// Where this replica follows a leader and may stand after it: when its turn comes.
    pub(super) fn timeout_in_line(&self) -> Option<usize> {
        let raft = &self.node.raft;
        if raft.state != StateRole::Follower || raft.leader_id == raft::INVALID_ID {
            return None;
        }
        let voters = raft.store().members.voters.iter().copied();
        self.timeouts.in_line(raft.id, voters.filter(|id| *id != raft.leader_id))
    }

    /// Brings the election of a follower nearer.
    pub(in crate::replica) fn skip_ticks(&mut self, ticks: usize) {
        self.node.raft.election_elapsed += ticks;
    }

    /// A voter gives its leader up by standing for election. Who cannot stand would name it for
    /// ever, and its node would never ask another one whether it still belongs.
    pub(super) fn forget_silent_leader(&mut self) {
        let raft = &mut self.node.raft;
        if !raft.promotable() && self.silent_ticks_max as usize <= raft.election_elapsed {
            raft.leader_id = raft::INVALID_ID;
        }
    }

    pub(super) fn count_silence(&mut self) {
        let members = self.node.raft.prs();
        self.silent.retain(|&id, _| members.get(id).is_some());
        for (&id, _) in members.iter() {
            *self.silent.entry(id).or_default() += 1;
        }
    }
}
