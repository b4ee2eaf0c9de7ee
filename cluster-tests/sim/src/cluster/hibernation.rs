//! What a node does for its groups that hibernate, and that none of them sleeps through the loss of
//! its leader.

use alluvium_core::ids::{GroupId, NodeId};
use alluvium_core::invariant::Invariant;
use alluvium_core::replica::{Input, ReplicaConfig, SLOW_TICK_TICKS, Silence};

use super::{Cluster, Twist};
use crate::coverage::Event;
use crate::violation::{Violation, ensure};

/// Ticks for which a follower may hibernate under a leader that is down: its last words may be held
/// up for 4 s, and then it has to be missed.
const ORPHANED_TICKS_MAX: u32 = 45 + Silence::TICKS_MAX;

/// After how many idle ticks partitions hibernate in a run. Clients leave short pauses only, so in
/// most runs it is far sooner than on a real node.
pub(super) fn idle_ticks_max(seed: u64) -> u32 {
    match seed % 3 {
        0 => ReplicaConfig::IDLE_TICKS_MAX,
        1 => 1,
        _ => 2,
    }
}

impl Cluster {
    /// With each tick: lets the others hear from this node, and misses those that it does not hear.
    pub(super) fn listen(&mut self, id: NodeId) -> Result<(), Violation> {
        self.node(id).ticks += 1;
        if self.node(id).ticks.is_multiple_of(Silence::PING_TICKS) {
            for other in self.living() {
                if other != id && !self.blocked.contains(&(id, other)) {
                    self.node(other).silence.heard(id);
                }
            }
        }
        if self.twist == Some(Twist::SilenceOverlooked) {
            return Ok(());
        }
        self.node(id).silence.tick().into_iter().try_for_each(|node| self.cut_off(id, node))
    }

    /// Gives a replica the tick that is due, if any.
    pub(super) fn tick_replica(&mut self, id: NodeId, group: GroupId) -> Result<(), Violation> {
        let Some(replica) = self.node(id).replica(group) else { return Ok(()) };
        let (hibernates, leader) = (replica.hibernates(), replica.status().leader);
        let is_orphaned = hibernates && leader.is_some_and(|leader| !self.nodes[&leader].up);
        let slot = self.node(id).slots.get_mut(&group).expect("it has a replica");
        slot.orphaned = if is_orphaned { slot.orphaned + 1 } else { 0 };
        ensure(Invariant::Converges, slot.orphaned <= ORPHANED_TICKS_MAX, || {
            format!("{id} {group} hibernates under a leader that is long gone")
        })?;
        if slot.orphaned == 1 {
            self.coverage.count(Event::LeaderLostInHibernation);
        }
        if !hibernates {
            return self.feed(id, group, Input::Tick);
        }
        if self.node(id).ticks.is_multiple_of(SLOW_TICK_TICKS) {
            self.coverage.count(Event::SlowTick);
            return self.feed(id, group, Input::SlowTick);
        }
        Ok(())
    }
}
