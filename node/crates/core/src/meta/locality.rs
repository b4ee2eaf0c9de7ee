//! How far from each other nodes stand.
//!
//! Tiers are compared place by place, the widest first, key and value together: two nodes share
//! as many tiers as are equal before the first that differs. Nodes that say nothing share nothing.
//!
//! A *site* is what is lost together: the zone or the region of a node, by the survival goal of a
//! stream. A node that does not name its own counts for none, because it may stand in any.
//!
//! A stream may have a locality too: its replicas stay on nodes that have all of its tiers.

use std::collections::{BTreeMap, BTreeSet};

use super::member_form::LOCALITY_TIERS_MAX;
use super::members::{Locality, Member};
use crate::ids::NodeId;
use crate::replica::Sites;
use crate::stream::Survive;

/// Sites that must have an event before it is acknowledged.
pub const SITES_NEEDED: usize = 2;

/// How close nodes are to each other: of each tier, how many pairs share it and all wider ones. A
/// lesser one is better, the widest tier deciding first: another region before another zone.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Closeness([u32; LOCALITY_TIERS_MAX]);

impl Closeness {
    /// Of all pairs of these nodes.
    #[must_use]
    pub fn among(members: &[&Member]) -> Closeness {
        let mut closeness = Closeness::default();
        for (place, member) in members.iter().enumerate() {
            closeness.add(&Closeness::to_others(member, &members[..place]));
        }
        closeness
    }

    /// Of the pairs that one node forms with others.
    #[must_use]
    pub fn to_others(member: &Member, others: &[&Member]) -> Closeness {
        let mut closeness = Closeness::default();
        for other in others {
            for pairs in &mut closeness.0[..tiers_shared(member, other)] {
                *pairs += 1;
            }
        }
        closeness
    }

    fn add(&mut self, other: &Closeness) {
        for (pairs, more) in self.0.iter_mut().zip(other.0) {
            *pairs += more;
        }
    }
}

/// The site of a node, as the survival goal sees it: its tiers down to the zone or region, so that
/// zones of one name in two regions are two. None where the node does not say.
#[must_use]
pub fn site(survive: Survive, locality: &Locality) -> Option<&[(String, String)]> {
    let place = locality.iter().position(|(key, _)| key == survive.name())?;
    Some(&locality[..=place])
}

/// What replicas of a stream with this goal must know of where nodes stand.
#[must_use]
pub fn sites(survive: Survive, members: &BTreeMap<NodeId, Member>) -> Sites {
    if survive == Survive::Node {
        return Sites::Any;
    }
    let mut numbers = BTreeMap::new();
    let mut sites = BTreeMap::new();
    for (&node, member) in members.iter().filter(|(_, member)| member.stands()) {
        if let Some(site) = site(survive, &member.locality) {
            let next = u32::try_from(numbers.len() + 1).expect("a few hundred members");
            sites.insert(node, *numbers.entry(site).or_insert(next));
        }
    }
    Sites::Two(sites)
}

/// How many sites are missing until the members stand in as many as the goal asks for.
pub(super) fn sites_lacking<'a>(
    survive: Survive,
    members: impl IntoIterator<Item = &'a Member>,
) -> usize {
    if survive == Survive::Node {
        return 0;
    }
    let known = members.into_iter().filter_map(|member| site(survive, &member.locality));
    SITES_NEEDED.saturating_sub(known.collect::<BTreeSet<_>>().len())
}

/// Whether the member stands where a stream with this locality stays.
#[must_use]
pub fn is_within(member: &Member, locality: &[(String, String)]) -> bool {
    locality.iter().all(|tier| member.locality.contains(tier))
}

fn tiers_shared(one: &Member, other: &Member) -> usize {
    let tiers = one.locality.iter().zip(&other.locality).take(LOCALITY_TIERS_MAX);
    tiers.take_while(|(mine, theirs)| mine == theirs).count()
}
