//! Availability zones. A group that must survive the loss of a zone may acknowledge an entry only
//! once the entry is synced in two zones.
//!
//! One run in three spreads its nodes over two or three zones. The replacement of a lost node is in
//! the same zone as the lost node.

use std::collections::BTreeSet;

use alluvium_core::ids::{GroupId, NodeId};
use alluvium_core::invariant::Invariant;
use alluvium_core::replica::LogPosition;
use alluvium_core::stream::Survive;

use super::{Counter, Event, Result, Rng, Scenario, World, ensure};

/// A group's latest acknowledged entry. It must survive a zone outage as long as the group has not
/// been reconfigured and no disk has been lost since.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ZoneAck {
    at: LogPosition,
    configuration_count: usize,
    nodes_lost: u64,
}

/// Draws the number of zones for a seed, or 0 for a run that ignores zones. A separate generator
/// keeps the runs without zones independent of this draw.
pub fn draw_zone_count(seed: u64) -> u64 {
    let mut rng = Rng::new(seed ^ u64::from_be_bytes(*b"zone run"));
    if rng.once_in(3) { rng.between(2, 4) } else { 0 }
}

impl<S: Scenario> World<S> {
    /// Returns the zone of the `n`th node, counting both from 1. The first two nodes share a zone,
    /// so the third is the only one of the first three in its zone.
    pub fn zone_of_nth_node(&self, n: u64) -> u32 {
        let zone = n.saturating_sub(2) % self.config.zone_count.max(1);
        u32::try_from(zone + 1).expect("there are few zones")
    }

    /// Returns true if the nodes span at least two zones, or if the run ignores zones.
    pub fn spans_two_zones(&self, nodes: &[NodeId]) -> bool {
        let nodes = nodes.iter().filter_map(|id| self.nodes.get(id));
        self.config.zone_count == 0
            || 1 < nodes.map(|node| node.zone).collect::<BTreeSet<_>>().len()
    }

    /// Checks that an entry about to be acknowledged is synced in two zones, if its group requires
    /// that. The disk of a lost node counts, because its response may have been in flight.
    pub(super) fn check_durable_in_two_zones(
        &mut self,
        id: NodeId,
        group: GroupId,
        at: LogPosition,
    ) -> Result {
        if self.groups[&group].survive == Survive::Node {
            return Ok(());
        }
        let mut holders = self.holders(group, at);
        self.coverage.count(Counter::AckedInTwoZones);
        ensure(Invariant::AckedSurvivesSite, self.spans_two_zones(&holders), || {
            format!("{id} {group} acknowledges {at}, which is in only one zone, on {holders:?}")
        })?;
        // If one of the disks that counted is already lost, an outage may take the last copy.
        holders.retain(|id| !self.node(*id).gone);
        let is_redundant = self.spans_two_zones(&holders);
        let nodes_lost = self.disks_lost();
        let view = self.group_mut(group);
        let configuration_count = view.configurations.len();
        view.last_zone_ack =
            is_redundant.then_some(ZoneAck { at, configuration_count, nodes_lost });
        Ok(())
    }

    /// Returns the nodes on which an entry is synced.
    fn holders(&self, group: GroupId, at: LogPosition) -> Vec<NodeId> {
        let nodes = self.nodes.values().filter(|node| node.disk.contains(group, at));
        nodes.map(|node| node.id).collect()
    }

    /// Returns the number of disks that were lost with their node or discarded as corrupt.
    fn disks_lost(&self) -> u64 {
        self.coverage.get(Counter::NodeLost) + self.coverage.get(Counter::LogCorrupted)
    }

    /// Crashes all nodes of a random zone, and checks that every [`ZoneAck`] survives elsewhere.
    pub(super) fn inject_zone_outage(&mut self) -> Result {
        self.schedule_fault(self.config.zone_outage_every, Event::ZoneOutage);
        if self.faults_ended {
            return Ok(());
        }
        let zone = self.rng.between(1, self.config.zone_count + 1);
        self.log(format_args!("zone {zone} loses power"));
        self.coverage.count(Counter::ZoneLost);
        let (inside, outside): (Vec<NodeId>, Vec<NodeId>) =
            self.live_nodes().into_iter().partition(|id| u64::from(self.node(*id).zone) == zone);
        for id in inside {
            self.crash(id)?;
        }
        let nodes_lost = self.disks_lost();
        for (&group, view) in &self.groups {
            let still_applies = |ack: &ZoneAck| {
                ack.configuration_count == view.configurations.len() && ack.nodes_lost == nodes_lost
            };
            let Some(ZoneAck { at, .. }) = view.last_zone_ack.filter(still_applies) else {
                continue;
            };
            let survives = self.holders(group, at).iter().any(|id| outside.contains(id));
            ensure(Invariant::AckedSurvivesSite, survives, || {
                format!("{group} acknowledged {at}, which was lost with zone {zone}")
            })?;
        }
        Ok(())
    }
}
