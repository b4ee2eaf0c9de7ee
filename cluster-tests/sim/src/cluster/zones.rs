//! Streams that must survive the loss of a zone, in whole clusters: what they acknowledge is in two
//! zones, and still there when one of them has lost its power.
//!
//! In one run of three the nodes stand in two or three zones, and the first stream must survive
//! one. Who comes for a lost node stands where that one stood, and nobody is told to leave without
//! whom all others would stand in one zone: the planner would keep that node for ever. The other
//! runs are what they would be without zones.

use std::collections::BTreeSet;

use alluvium_core::ids::{GroupId, NodeId};
use alluvium_core::invariant::Invariant;
use alluvium_core::meta::locality::sites;
use alluvium_core::meta::{Locality, Meta};
use alluvium_core::replica::{Input, LogPosition, Sites};
use alluvium_core::stream::Survive;

use super::node::Node;
use super::plan::{Plan, Zones};
use super::{Cluster, Happening, Twist};
use crate::chance::Chance;
use crate::coverage::Event;
use crate::plan::SECOND;
use crate::violation::{Violation, ensure};
use crate::zones;

/// What was acknowledged last of a group that must survive the loss of a zone, and what has not
/// changed since as long as it must be where it was then.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Acked {
    at: LogPosition,
    configurations: usize,
    nodes_lost: u64,
}

/// Adds zones to the plan of a seed, drawn from a chance of their own.
pub(super) fn draw(seed: u64, plan: Plan) -> Plan {
    let count = zones::draw(seed);
    let mut chance = Chance::new(seed ^ u64::from_be_bytes(*b"zonelost"));
    let lost_every = if count == 0 { 0 } else { chance.between(5 * SECOND, 20 * SECOND) };
    Plan { zones: Zones { count, lost_every }, ..plan }
}

/// What a group's events survive, as a catalogue has it.
pub(super) fn survive(meta: Option<&Meta>, group: GroupId) -> Survive {
    let stream =
        meta.and_then(|meta| meta.streams().values().find(|it| it.groups.contains(&group)));
    stream.map_or(Survive::Node, |stream| stream.definition.survive)
}

impl Cluster {
    /// The zone of a directory, by its place among those that ever wanted to join.
    pub(super) fn zone_of(&self, place: usize) -> u32 {
        zones::first(NodeId(place as u64 + 1), self.plan.zones.count)
    }

    /// Where a node says that it stands.
    pub(super) fn locality(&self, zone: u32) -> Locality {
        match self.plan.zones.count {
            0 => Locality::new(),
            _ => vec![("zone".into(), format!("z{zone}"))],
        }
    }

    /// What a stream must survive.
    pub(super) fn goal(&self, number: usize) -> Survive {
        if self.plan.zones.count != 0 && number == 0 { Survive::Zone } else { Survive::Node }
    }

    /// Whether these nodes stand in two zones, where that matters.
    pub(super) fn are_in_two_zones(&self, mut nodes: impl Iterator<Item = NodeId>) -> bool {
        let mut zones = BTreeSet::new();
        self.plan.zones.count == 0
            || nodes.any(|node| zones.insert(self.nodes[&node].zone) && 1 < zones.len())
    }

    /// What a replica must know of zones, as its node's catalogue has it.
    pub(super) fn sites(&self, id: NodeId, group: GroupId) -> Sites {
        let meta = self.nodes.get(&id).and_then(Node::meta);
        let untold = self.plan.zones.count == 0 || self.twist == Some(Twist::ZonesUntold);
        match meta.filter(|_| !untold) {
            Some(meta) => sites(survive(Some(meta), group), meta.members()),
            None => Sites::Any,
        }
    }

    /// Tells a replica where nodes stand when that is not what it knows.
    pub(super) fn tell_sites(&mut self, id: NodeId, group: GroupId) -> Result<(), Violation> {
        let sites = self.sites(id, group);
        match self.node(id).slots.get_mut(&group) {
            Some(slot) if slot.sites != sites => {
                slot.sites = sites.clone();
                self.feed(id, group, Input::Sites(sites))
            }
            Some(_) | None => Ok(()),
        }
    }

    /// A command is about to be acknowledged: where it must survive the loss of a zone it is synced
    /// in two. What a node has that was lost a moment ago counts: the answer may have been on its
    /// way.
    pub(super) fn acknowledged(
        &mut self,
        id: NodeId,
        group: GroupId,
        at: LogPosition,
    ) -> Result<(), Violation> {
        if self.groups[&group].survive == Survive::Node {
            return Ok(());
        }
        let having: Vec<NodeId> = self.having(group, at).map(|node| node.id).collect();
        self.coverage.count(Event::AckedInTwoZones);
        ensure(
            Invariant::AckedSurvivesSite,
            self.are_in_two_zones(having.iter().copied()),
            || format!("{id} {group} acknowledges {at}, which is in one zone: on {having:?}"),
        )?;
        // Where a disk that counted is lost already, the next zone may take the last one with it.
        let is_kept = self.are_in_two_zones(having.into_iter().filter(|id| !self.nodes[id].gone));
        let nodes_lost = self.coverage.of(Event::NodeLost);
        let of = self.group(group);
        let configurations = of.configurations.len();
        of.acked = is_kept.then_some(Acked { at, configurations, nodes_lost });
        Ok(())
    }

    fn having(&self, group: GroupId, at: LogPosition) -> impl Iterator<Item = &Node> {
        let has = move |node: &&Node| node.disk.groups.get(&group).is_some_and(|it| it.has(at));
        self.nodes.values().filter(has)
    }

    /// A zone loses its power: all its nodes die at once. The others must have what was
    /// acknowledged, as long as no other disk was lost and no replica moved since.
    pub(super) fn lose_zone(&mut self) -> Result<(), Violation> {
        self.sometime(self.plan.zones.lost_every, Happening::ZoneLost);
        if self.calm {
            return Ok(());
        }
        let zone = self.chance.between(1, self.plan.zones.count + 1);
        let zone = u32::try_from(zone).expect("a few zones");
        self.trace.line(self.now, format_args!("zone {zone} loses its power"));
        self.coverage.count(Event::ZoneLost);
        let (inside, outside): (Vec<NodeId>, Vec<NodeId>) =
            self.living().into_iter().partition(|id| self.nodes[id].zone == zone);
        for id in inside {
            self.crash(id)?;
        }
        let nodes_lost = self.coverage.of(Event::NodeLost);
        for (group, of) in &self.groups {
            let unchanged = |acked: &Acked| {
                acked.configurations == of.configurations.len() && acked.nodes_lost == nodes_lost
            };
            let Some(Acked { at, .. }) = of.acked.filter(unchanged) else { continue };
            let kept = self.having(*group, at).any(|node| outside.contains(&node.id));
            ensure(Invariant::AckedSurvivesSite, kept, || {
                format!("{group} has acknowledged {at}, which is gone with zone {zone}")
            })?;
        }
        Ok(())
    }
}
