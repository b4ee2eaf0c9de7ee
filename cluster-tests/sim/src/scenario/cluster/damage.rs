//! Bit rot. A replica with damaged segments gives up leadership until it is repaired, and a node
//! with a corrupt log discards its disk and joins again under a new id.

use alluvium_core::ids::{GroupId, NodeId};
use alluvium_core::invariant::Invariant;
use alluvium_core::meta::{MemberState, MetaCommand};
use alluvium_core::replica::{Step, intact_successor};

use super::catalog::Requester;
use super::{ClusterEvent, ClusterScenario};
use crate::harness::{Counter, Mutant, Result, SECOND, World, ensure};

/// The time after which other nodes have heard of a damaged replica.
const KNOWN_AFTER: u64 = SECOND;

/// Ticks for which a damaged replica may lead while an intact one is ready. This allows for a few
/// transfers that time out because a message is lost or a sync is slow.
const DAMAGED_TICKS_MAX: u32 = 50;

/// A replica whose segments are damaged.
#[derive(Clone, Copy, Debug)]
pub struct Damage {
    node: NodeId,
    found_at: u64,
}

impl World<ClusterScenario> {
    /// Damages one replica of a partition for a while, half of the time that of the owner.
    pub(super) fn damage_segments(&mut self) {
        self.schedule_fault(self.scenario.config.damage_every, ClusterEvent::DamageSegments.into());
        let partitions = self.partitions();
        if self.faults_ended || partitions.is_empty() {
            return;
        }
        let (group, any) = (*self.rng.pick(&partitions), self.random_node());
        let owner = self.leader(group).map(|node| node.id);
        let node = owner.filter(|_| self.rng.coin()).unwrap_or(any);
        if self.replica(node, group).is_none() || self.scenario.damage.contains_key(&group) {
            return;
        }
        self.scenario.damage.insert(group, Damage { node, found_at: self.now });
        self.coverage.count(Counter::SegmentsDamaged);
        self.log(format_args!("{node} {group} has damaged segments"));
        let duration = self.rng.between(SECOND, 15 * SECOND);
        self.schedule(duration, ClusterEvent::SegmentsRepaired(group).into());
    }

    /// Ends the damage of a partition's replica.
    pub(super) fn repair_segments(&mut self, group: GroupId) {
        self.scenario.damage.remove(&group);
        self.log(format_args!("the segments of {group} are repaired"));
    }

    /// Returns the replicas of a group that the node knows to be damaged.
    pub(super) fn known_damage(&self, id: NodeId, group: GroupId) -> Vec<NodeId> {
        let damage =
            self.scenario.damage.get(&group).filter(|_| !self.has_mutant(Mutant::DamageIgnored));
        let known = damage.filter(|it| it.node == id || it.found_at + KNOWN_AFTER <= self.now);
        known.map(|it| it.node).into_iter().collect()
    }

    /// Transfers the leadership of a damaged replica. Returns true if it has an intact successor.
    pub(super) fn hand_over_if_damaged(
        &mut self,
        id: NodeId,
        group: GroupId,
        damaged: &[NodeId],
    ) -> Result<bool> {
        let Some(replica) = self.replica(id, group) else { return Ok(false) };
        let Some(to) = intact_successor(id, damaged, &replica.members(), &replica.progress())
        else {
            return Ok(false);
        };
        self.coverage.count(Counter::DamagedLeaderHandedOver);
        self.take_move_step(id, group, Step::Transfer(to))?;
        Ok(true)
    }

    /// Checks at each tick that a damaged replica does not go on leading while another could.
    pub(super) fn check_damaged_leader(&mut self, id: NodeId, group: GroupId) -> Result {
        let is_damaged = self.scenario.damage.get(&group).is_some_and(|it| it.node == id);
        let leader = self.replica(id, group).filter(|_| is_damaged && self.node(id).leads(group));
        let Some(leader) = leader else { return Ok(()) };
        let is_ready = |other: NodeId| {
            other != id
                && self.is_up(other)
                && self.paused_until(other).is_none()
                && self.node(other).is_in_sync(group, leader)
        };
        if !self.links.all_open() || !leader.members().voters.iter().copied().any(is_ready) {
            return Ok(());
        }
        let state = &mut self.hosted_mut(id, group).expect("the replica leads").state;
        state.damaged_ticks += 1;
        ensure(Invariant::Converges, state.damaged_ticks <= DAMAGED_TICKS_MAX, || {
            format!("{id} still leads {group} long after its segments were damaged")
        })
    }

    /// Makes a node find its log corrupt, if no other loss is still being repaired. It has
    /// forgotten its votes and acknowledgements, so it must not come back under the same id.
    pub(super) fn corrupt_log(&mut self) {
        self.schedule_fault(self.scenario.config.corrupt_every, ClusterEvent::CorruptLog.into());
        let id = self.random_node();
        if self.faults_ended || !self.may_lose(id) {
            return;
        }
        self.log(format_args!("{id} sets its corrupt log aside"));
        self.coverage.count(Counter::LogCorrupted);
        let node = self.node_mut(id);
        node.stop();
        node.gone = true;
        let delay = self.rng.between(0, SECOND);
        self.add_successor(id, delay);
    }

    /// Sets the node's former id to leaving, until the node's catalog shows that.
    pub(super) fn decommission_former(&mut self, id: NodeId) -> Result {
        let node = self.node(id);
        let former = node.state.former.and_then(|former| node.catalog()?.member(former));
        let former = former.filter(|it| it.is_member() && it.state != MemberState::Leaving);
        let Some(node) = former.map(|it| it.node) else { return Ok(()) };
        self.coverage.count(Counter::FormerIdDecommissioned);
        let command =
            MetaCommand::SetMemberState { node, state: MemberState::Leaving, at: self.clock(id) };
        self.submit_change(id, command, Requester::None)
    }
}
