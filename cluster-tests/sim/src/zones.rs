//! Groups that must survive the loss of a zone: what they acknowledge is in two.
//!
//! In one run of three the nodes stand in two or three zones, the first two in the same; who comes
//! for a lost node stands where that one stood. Voters are drawn
//! without a look at zones while there are faults, which the planner never does; in the end they
//! stand in two, because nothing would be acknowledged otherwise.

use std::collections::BTreeSet;

use alluvium_core::ids::NodeId;
use alluvium_core::invariant::Invariant;
use alluvium_core::replica::{Input, LogPosition, Sites};

use crate::chance::Chance;
use crate::coverage::Event;
use crate::mutant::Mutant;
use crate::violation::{Violation, ensure};
use crate::world::World;

/// How many zones there are in the run of this seed, 0 where they do not matter. Drawn from a
/// chance of its own: the other runs are what they would be without zones.
pub(crate) fn draw(seed: u64) -> u64 {
    let mut chance = Chance::new(seed ^ u64::from_be_bytes(*b"zone run"));
    if chance.once_in(3) { chance.between(2, 4) } else { 0 }
}

/// The zone of one of the first nodes, from 1 on. Of the founders the last one is alone in its own.
pub(crate) fn first(id: NodeId, zones: u64) -> u32 {
    let zone = id.0.saturating_sub(2) % zones.max(1);
    u32::try_from(zone + 1).expect("a few zones")
}

impl World {
    /// What replicas are told of zones.
    pub(crate) fn sites(&self) -> Sites {
        if self.plan.zones == 0 || self.mutant == Some(Mutant::MajorityEnough) {
            return Sites::Any;
        }
        Sites::Two(self.nodes.iter().map(|node| (node.id, node.zone)).collect())
    }

    /// A node came: every replica hears where it stands.
    pub(crate) fn tell_sites(&mut self) -> Result<(), Violation> {
        if self.plan.zones == 0 {
            return Ok(());
        }
        for id in self.living() {
            let sites = self.sites();
            self.feed(id, Input::Sites(sites))?;
        }
        Ok(())
    }

    /// Whether these voters may keep what must survive the loss of a zone.
    pub(crate) fn are_in_two_zones(&self, voters: &[NodeId]) -> bool {
        let among = self.nodes.iter().filter(|node| voters.contains(&node.id));
        let zones: BTreeSet<u32> = among.map(|node| node.zone).collect();
        self.plan.zones == 0 || 1 < zones.len()
    }

    /// A command is about to be acknowledged: it must be synced in two zones. What a node has that
    /// was lost a moment ago counts: the answer may have been on its way.
    pub(crate) fn in_two_zones(&mut self, id: NodeId, at: LogPosition) -> Result<(), Violation> {
        if self.plan.zones == 0 {
            return Ok(());
        }
        let having = self.nodes.iter().filter(|node| node.has(at)).map(|node| node.id);
        let having: Vec<NodeId> = having.collect();
        self.coverage.count(Event::AckedInTwoZones);
        ensure(Invariant::AckedSurvivesSite, self.are_in_two_zones(&having), || {
            format!("{id} acknowledges {at}, which is in one zone: on {having:?}")
        })
    }
}
