//! What is lost together, and what a group asks of it before it acknowledges.
//!
//! A *site* is a zone or a region, as the survival goal of a stream asks. A group that must survive
//! the loss of a site acknowledges a command once a majority has it **and** voters of two sites
//! have it, both durably. The leader needs to know the sites before it can do so; the shell tells
//! every replica when it starts and when something changes, so that whoever is elected knows them
//! before it agrees on anything.
//!
//! While the voters that are heard do not stand in two sites, the group is *suspended*: it takes no
//! commands, and whoever waits for one is told that its outcome is not known. It goes on answering
//! reads and changing its members by majority alone, because only a change of members may help it
//! when a site never comes back. What was proposed before may become agreed meanwhile, and is
//! acknowledged to nobody: a producer that sends it again proposes another entry, and where that
//! one is durable, everything before it is.

use std::collections::BTreeMap;

use crate::ids::NodeId;

/// Where voters must have an entry before it is acknowledged, beside being a majority.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Sites {
    /// Anywhere.
    #[default]
    Any,
    /// In two sites. Each node has the number of its site, from 1 on; one that is not named
    /// stands in none.
    Two(BTreeMap<NodeId, u32>),
}

impl Sites {
    /// Whether these nodes stand in as many sites as there must be.
    #[must_use]
    pub fn suffice(&self, nodes: impl IntoIterator<Item = NodeId>) -> bool {
        let Sites::Two(sites) = self else { return true };
        let mut first = None;
        let mut known = nodes.into_iter().filter_map(|node| sites.get(&node));
        known.any(|site| *first.get_or_insert(site) != site)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_sites_are_two_known_ones() {
        let sites = Sites::Two([(1, 1), (2, 1), (3, 2)].map(|(id, at)| (NodeId(id), at)).into());
        let suffice = |nodes: &[u64]| sites.suffice(nodes.iter().copied().map(NodeId));
        assert!(suffice(&[1, 2, 3]) && suffice(&[1, 3]));
        assert!(!suffice(&[1, 2]) && !suffice(&[3]) && !suffice(&[]));
        assert!(!suffice(&[3, 4]), "nobody knows where n4 stands");
        assert!(Sites::Any.suffice([]));
    }
}
