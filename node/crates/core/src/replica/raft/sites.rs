//! Commit across sites, on the library's commit groups.
//!
//! The library keeps groups in memory only, gives none to members that are new, and falls back to
//! majorities when all voters are in one. So they are compared with what they shall be after every
//! change of members and on every tick, and whether a fallback could happen is looked at here, not
//! there: then the group is suspended, see [`Sites`].
//!
//! A voter without a group is safe in between: while groups differ it counts for none of them, and
//! otherwise the library waits for every voter.

use raft::StateRole;

use super::super::sites::Sites;
use super::Consensus;
use crate::ids::NodeId;

impl Consensus {
    /// Whether what this replica learns to be agreed may be acknowledged by it. A follower may not
    /// where sites count: it cannot tell whether its leader was suspended.
    pub(in crate::replica) fn acknowledges(&self) -> bool {
        let leads = self.node.raft.state == StateRole::Leader;
        self.sites == Sites::Any || leads && !self.suspended
    }

    /// The sites are others from now on.
    pub(in crate::replica) fn set_sites(&mut self, sites: Sites) {
        if self.sites != sites {
            self.sites = sites;
            self.review_sites();
        }
    }

    /// Compares what the library knows with what is so.
    pub(super) fn review_sites(&mut self) {
        self.suspended = !self.reaches_two_sites();
        let counts = self.sites != Sites::Any && !self.suspended;
        let raft = &mut self.node.raft;
        if raft.group_commit() != counts {
            raft.enable_group_commit(counts);
        }
        let Sites::Two(sites) = &self.sites else { return };
        let known = raft.prs().iter().filter_map(|(id, progress)| {
            let site = sites.get(&NodeId(*id)).copied().map_or(0, u64::from);
            (progress.commit_group_id != site).then_some((*id, site))
        });
        let mut changed: Vec<(u64, u64)> = known.collect();
        if changed.iter().any(|(_, site)| *site == 0) {
            // The library takes a group away only from all at once.
            raft.clear_commit_group();
            changed = sites.iter().map(|(node, site)| (node.0, u64::from(*site))).collect();
        }
        if !changed.is_empty() {
            raft.assign_commit_groups(&changed);
        }
    }

    /// Whether the voters stand in two sites; for a leader, those that are heard, and once it was
    /// suspended, those that have nearly everything: the others would keep everybody waiting. While
    /// voters change, both sets must.
    fn reaches_two_sites(&self) -> bool {
        let leads = self.node.raft.state == StateRole::Leader;
        let counts =
            |id: &u64| !leads || self.is_alive(*id) && (!self.suspended || self.keeps_up(*id));
        let reach = |voters: &[u64]| {
            self.sites.suffice(voters.iter().filter(|id| counts(id)).copied().map(NodeId))
        };
        let members = &self.node.store().members;
        reach(&members.voters)
            && (members.voters_outgoing.is_empty() || reach(&members.voters_outgoing))
    }
}
