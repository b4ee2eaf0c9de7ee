//! Describes, for error messages, a group's missing quorum or missing second zone or region.

use std::collections::{BTreeMap, BTreeSet};

use alluvium_core::ids::{GroupId, NodeId};
use alluvium_core::meta::Member;
use alluvium_core::meta::locality::{SITES_NEEDED, site};
use alluvium_core::stream::Survive;

use super::Cluster;

impl Cluster {
    /// True unless the link to a node is known to be broken.
    pub(crate) fn is_linked(&self, node: NodeId) -> bool {
        !self.unlinked.read().contains(&node)
    }

    /// Returns the [live](Cluster::alive) members whose links are neither broken nor silent. The
    /// catalog learns of a failure only seconds after the links do.
    pub fn reachable(&self) -> BTreeSet<NodeId> {
        let silent = self.silent.borrow().clone();
        self.alive().difference(&silent).copied().filter(|node| self.is_linked(*node)).collect()
    }

    /// Records whether the link to a node is delivering messages.
    pub fn set_linked(&self, node: NodeId, is_linked: bool) {
        let mut unlinked = self.unlinked.write();
        if is_linked {
            unlinked.remove(&node);
        } else {
            unlinked.insert(node);
        }
    }

    /// Describes the missing quorum if this node cannot reach a majority of the group's voters.
    /// Uses link state, because on the minority side of a network partition the catalog cannot
    /// record failures.
    pub fn missing_majority(&self, group: GroupId) -> Option<String> {
        let (known, unlinked) = (self.known(), self.unlinked.read());
        let replicas = &known.placements.get(&group)?.replicas;
        let lost = replicas.iter().filter(|node| unlinked.contains(node));
        let name = |node: &NodeId| known.members.get(node).map(|member| member.name.as_str());
        let lost: Vec<&str> = lost.filter_map(name).collect();
        let (all, needed) = (replicas.len(), replicas.len() / 2 + 1);
        (all - lost.len() < needed).then(|| {
            format!("it needs {needed} of {all} replicas; not reached: {}", lost.join(", "))
        })
    }

    /// Describes the sites that a group lacks, based on liveness in the catalog.
    pub fn missing_site(&self, group: GroupId, survive: Survive) -> Option<String> {
        let known = self.known();
        let replicas = known.placements.get(&group).map(|placement| &placement.replicas[..])?;
        let is_alive = |node| known.members.get(&node).is_some_and(|member| member.alive);
        missing(survive, replicas, &known.members, is_alive)
    }
}

/// Describes the sites that these replicas lack. Returns `None` if the reachable replicas span as
/// many sites as the survival goal requires.
pub fn missing(
    survive: Survive,
    replicas: &[NodeId],
    members: &BTreeMap<NodeId, Member>,
    is_reached: impl Fn(NodeId) -> bool,
) -> Option<String> {
    if survive == Survive::Node {
        return None;
    }
    let name = survive.name();
    let (mut sites, mut lost) = (BTreeSet::new(), Vec::new());
    for (node, member) in replicas.iter().filter_map(|node| members.get_key_value(node)) {
        let place = site(survive, &member.locality);
        if is_reached(*node) {
            sites.extend(place);
        } else {
            let tiers = place.into_iter().flatten().map(|(key, value)| format!("{key}={value}"));
            let tiers: Vec<String> = tiers.collect();
            lost.push(format!("{} ({})", member.name, tiers.join(",")));
        }
    }
    if SITES_NEEDED <= sites.len() {
        return None;
    }
    let found = sites.len();
    let why = match lost.as_slice() {
        [] => String::from("no other holds a copy"),
        lost => format!("not reached: {}", lost.join(", ")),
    };
    Some(format!(
        "survive = '{name}' needs copies in {SITES_NEEDED} {name}s, {found} can be reached; {why}"
    ))
}

#[cfg(test)]
mod tests {
    use alluvium_core::meta::{Addresses, MemberState};
    use alluvium_core::time::Time;

    use super::*;

    fn member(id: u64, zone: &str) -> (NodeId, Member) {
        let locality = match zone {
            "" => Vec::new(),
            zone => vec![("region".into(), "e".into()), ("zone".into(), zone.into())],
        };
        let (node, name) = (NodeId(id), format!("node-{id}"));
        let (addresses, state, alive) = (Addresses::default(), MemberState::Active, true);
        let (changed_at, versions, token) = (Time(0), (1, 1), u128::from(id));
        let member =
            Member { node, name, addresses, locality, state, alive, changed_at, versions, token };
        (node, member)
    }

    #[test]
    fn missing_nodes_are_named_with_their_locality() {
        let members = BTreeMap::from([member(1, "a"), member(2, "a"), member(3, "b")]);
        let nodes = [1, 2, 3].map(NodeId);
        let without =
            |lost: u64| missing(Survive::Zone, &nodes, &members, |node| node != NodeId(lost));
        assert_eq!(without(0), None);
        assert_eq!(without(1), None, "zone a has another replica");
        let said = without(3).expect("b is lost");
        assert!(
            said.ends_with("1 can be reached; not reached: node-3 (region=e,zone=b)"),
            "{said}"
        );
        let said = missing(Survive::Region, &nodes, &members, |_| true).expect("one region");
        assert!(said.ends_with("no other holds a copy"), "{said}");
        assert_eq!(missing(Survive::Node, &nodes, &members, |_| false), None);
    }
}
