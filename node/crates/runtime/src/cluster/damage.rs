//! Tracks which replicas are damaged, on this node and on the others.
//!
//! Each node lists its damaged replicas in every message batch. The list is not in the catalog,
//! because it must reach the others even while the meta group cannot commit.

use std::collections::BTreeSet;

use alluvium_core::ids::{GroupId, NodeId};

use super::Cluster;

impl Cluster {
    /// Records all the groups whose replica on `node` is damaged.
    pub fn set_damaged(&self, node: NodeId, groups: BTreeSet<GroupId>) {
        // Called for every message batch, so avoid the write lock when nothing changes.
        if self.damaged_on(node) != groups {
            self.damaged.write().insert(node, groups);
            self.changed.send_modify(|count| *count += 1);
        }
    }

    /// Returns the groups whose replica on `node` is damaged.
    pub fn damaged_on(&self, node: NodeId) -> BTreeSet<GroupId> {
        self.damaged.read().get(&node).cloned().unwrap_or_default()
    }

    /// True if the replica of `group` on `node` is damaged.
    pub fn is_damaged(&self, group: GroupId, node: NodeId) -> bool {
        self.damaged.read().get(&node).is_some_and(|groups| groups.contains(&group))
    }

    /// Returns the nodes whose replica of `group` is damaged.
    pub fn damaged_replicas(&self, group: GroupId) -> Vec<NodeId> {
        let known = self.known();
        let replicas = known.placements.get(&group).into_iter().flat_map(|it| &it.replicas);
        replicas.copied().filter(|node| self.is_damaged(group, *node)).collect()
    }

    /// True if another live node has an intact replica of `group`.
    pub fn has_intact_copy(&self, group: GroupId) -> bool {
        let (known, alive) = (self.known(), self.alive());
        let mut replicas = known.placements.get(&group).into_iter().flat_map(|it| &it.replicas);
        replicas
            .any(|node| *node != self.me && alive.contains(node) && !self.is_damaged(group, *node))
    }
}
