//! Moves groups to the placement in the catalog. The owner takes one step at a time and reports to
//! the catalog when the move is complete.

use alluvium_core::ids::{GroupId, Index, NodeId};
use alluvium_core::meta::{Meta, MetaCommand};
use alluvium_core::replica::{Goal, Members, Step, next_step};

use super::ClusterScenario;
use super::catalog::Requester;
use crate::harness::{Mutant, Result, World};

/// Ticks before a placement report is repeated, in case it was lost.
const REPORT_BACKOFF_TICKS: u32 = 20;

impl World<ClusterScenario> {
    /// Moves a partition one step towards its target if this node owns it, and reports the result.
    pub(super) fn drive_partition(&mut self, id: NodeId, group: GroupId) -> Result {
        let trusts_former_owner = self.has_mutant(Mutant::FormerOwnerTrusted);
        let leads = self.node(id).leads(group);
        let Some(hosted) = self.hosted_mut(id, group) else { return Ok(()) };
        hosted.state.report_backoff = hosted.state.report_backoff.saturating_sub(1);
        let acts_as_owner = leads || trusts_former_owner && hosted.state.has_led;
        let Some(meta) = self.node(id).catalog().filter(|_| acts_as_owner) else { return Ok(()) };
        let Some(placement) = meta.placement(group).cloned() else { return Ok(()) };
        let learners = target_learners(meta, group);
        let goal =
            Goal { voters: &placement.wanted, learners: &learners, leader: placement.leader };
        let damaged = self.known_damage(id, group);
        if !self.hand_over_if_damaged(id, group, &damaged)? {
            self.step_towards(id, group, &goal.avoiding(&damaged, id))?;
        }

        let Some(hosted) = self.hosted_mut(id, group) else { return Ok(()) };
        let (members, settled) = (hosted.replica.members(), hosted.replica.can_checkpoint());
        // A leaving node must stay in the catalog's placement until it has also left the group.
        let learners_differ = members.voters == placement.wanted && members.learners != learners;
        let has_news = settled && !learners_differ && placement.lacks(&members.voters);
        if !has_news || hosted.state.report_backoff != 0 {
            return Ok(());
        }
        hosted.state.report_backoff = REPORT_BACKOFF_TICKS;
        let as_of = if trusts_former_owner { Index(0) } else { hosted.replica.status().applied };
        let (voters, by) = (members.voters, placement.placed_at);
        self.submit_change(id, MetaCommand::Moved { group, voters, as_of, by }, Requester::None)
    }

    /// Takes the next step towards a goal, if the node leads the group and a step is possible.
    pub(super) fn step_towards(&mut self, id: NodeId, group: GroupId, goal: &Goal<'_>) -> Result {
        let Some(replica) = self.replica(id, group) else { return Ok(()) };
        let (members, settled) = (replica.members(), replica.can_checkpoint());
        let skips_learners = self.has_mutant(Mutant::NoLearners)
            && group != GroupId::META
            && members.voters != goal.voters;
        let step = match next_step(goal, &members, settled, &replica.progress(), &replica.status())
        {
            None => return Ok(()),
            Some(Step::AddLearners(_)) if skips_learners => {
                Step::Promote(Members::of_voters(goal.voters.iter().copied()))
            }
            Some(step) => step,
        };
        self.take_move_step(id, group, step)
    }
}

/// Returns the target learners of a group. Every member that is not a voter of the meta group is
/// one of its learners.
pub(super) fn target_learners(meta: &Meta, group: GroupId) -> Vec<NodeId> {
    let Some(placement) = meta.placement(group) else { return Vec::new() };
    if group == GroupId::META {
        let members = meta.members().values().filter(|member| member.is_member());
        let nodes = members.map(|member| member.node);
        return nodes.filter(|node| !placement.wanted.contains(node)).collect();
    }
    let stream = meta.stored_streams().find(|stream| stream.groups.contains(&group));
    stream.map(|stream| placement.learners(&stream.definition, meta.members())).unwrap_or_default()
}

/// Returns true if the catalog places a replica of the group on the node.
pub(super) fn is_placed_on(meta: &Meta, group: GroupId, id: NodeId) -> bool {
    meta.placement(group).is_some_and(|placement| {
        group == GroupId::META || placement.hosts(id) || target_learners(meta, group).contains(&id)
    })
}
