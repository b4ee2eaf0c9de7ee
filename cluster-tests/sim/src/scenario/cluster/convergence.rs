//! The convergence condition of a cluster: all batches are acknowledged, every group has the
//! members and owner that the planner wants, all replicas are equal, and no node holds a stray one.

use alluvium_core::ids::GroupId;
use alluvium_core::meta::{MemberState, Meta, plan};
use alluvium_core::replica::{Members, Replica};

use super::ClusterScenario;
use super::placement::target_learners;
use crate::harness::World;
use crate::harness::machine::StateMachine;

/// Cluster size at which the meta group gets five voters.
const MEMBERS_FOR_FIVE_VOTERS: usize = 5;

impl World<ClusterScenario> {
    /// Returns the first unmet condition, or `None` if the cluster has converged.
    pub(super) fn unconverged(&self) -> Option<String> {
        if let Some(producer) = self.producers.iter().find(|it| !it.unacked.is_empty()) {
            return Some(format!("producer {} waits for {}", producer.id, producer.group));
        }
        if let Some((group, _)) = self.scenario.damage.first_key_value() {
            return Some(format!("a replica of {group} is still damaged"));
        }
        if !self.all_streams_created() {
            return Some("not all streams have been created".into());
        }
        let leader = self.leader(GroupId::META);
        let Some((leader, meta)) = leader.and_then(|node| Some((node, node.catalog()?))) else {
            return Some("the meta group has no leader".into());
        };
        let (dead_after, now) = (self.scenario.config.dead_after, self.clock(leader.id));
        if let Some(next) = plan(meta, dead_after, now, &leader.state.meta_leader.reports).first() {
            return Some(format!("the planner still wants {next:?}"));
        }
        self.unconverged_member(meta).or_else(|| {
            meta.placements().keys().find_map(|&group| self.unconverged_group(meta, group))
        })
    }

    /// Requires every member to be a running, active node, and every live node to be a member.
    fn unconverged_member(&self, meta: &Meta) -> Option<String> {
        for member in meta.members().values().filter(|member| member.is_member()) {
            if !self.is_up(member.node) || !member.alive || member.state != MemberState::Active {
                return Some(format!("a member is not active: {member:?}"));
            }
        }
        let mut nodes = self.live_nodes().into_iter();
        let removed = nodes.find(|id| meta.member(*id).is_none_or(|member| !member.is_member()));
        removed.map(|id| format!("{id} has not noticed that it was removed"))
    }

    fn unconverged_group(&self, meta: &Meta, group: GroupId) -> Option<String> {
        let placement = meta.placement(group)?;
        let member_count = meta.members().values().filter(|member| member.is_member()).count();
        let voter_count = match (group == GroupId::META, member_count) {
            (_, ..3) => 1,
            (true, MEMBERS_FOR_FIVE_VOTERS..) => 5,
            (_, _) => 3,
        };
        let settled = placement.is_settled() && placement.given_up.is_empty();
        if !settled || placement.wanted.len() != voter_count {
            return Some(format!("{group} should have {voter_count} replicas: {placement:?}"));
        }
        let Some(leader) = self.leader(group) else {
            return Some(format!("{group} has no leader"));
        };
        if group != GroupId::META && leader.id != placement.leader {
            return Some(format!("{} leads {group} instead of {}", leader.id, placement.leader));
        }
        let expected = Members::new(placement.wanted.iter().copied(), target_learners(meta, group));
        let replica = leader.replica(group)?;
        if replica.members() != expected {
            return Some(format!("{group} has {:?} instead of {expected:?}", replica.members()));
        }
        self.unconverged_replica(group, replica)
    }

    /// Requires every member of a group to be in sync with the leader, and no other node to have a
    /// replica.
    fn unconverged_replica(
        &self,
        group: GroupId,
        leader: &Replica<StateMachine>,
    ) -> Option<String> {
        let (members, status) = (leader.members(), leader.status());
        if status.applied != status.last_index {
            return Some(format!("the leader of {group} has not applied its whole log"));
        }
        self.nodes.values().filter(|node| !node.gone).find_map(|node| {
            let id = node.id;
            match (node.replica(group), members.contains(id)) {
                (None, false) => None,
                (None, true) => Some(format!("{id} has no replica of {group}")),
                (Some(_), false) => Some(format!("{id} still has a replica of {group}")),
                (Some(_), true) if node.is_in_sync(group, leader) => None,
                (Some(_), true) => Some(format!("{id} is behind the leader of {group}")),
            }
        })
    }
}
