//! The part of a graph that has the state of a former one, and where that state is found.

use std::collections::{BTreeMap, BTreeSet};

use alluvium_core::time::Time;

use super::graph::{Graph, NodeId, Operator};

/// The part of a graph that is the same in the former one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Kept {
    /// The number of leading nodes.
    pub nodes: usize,
    /// What they pass on to the other nodes.
    pub rows: KeptRows,
    /// The events of sessions, if they pass those on too.
    pub events: Option<KeptEvents>,
    /// True if the new state depends on where the former copy stands.
    pub is_positional: bool,
}

/// The events that a kept window has stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeptEvents {
    /// The node that has passed them on.
    pub input: NodeId,
    /// The window. Its rows begin with the columns of that node.
    pub window: NodeId,
}

/// The rows from which the nodes that are not kept are built.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeptRows {
    /// Those of some aggregates, each with its node in the former graph.
    Groups(BTreeMap<NodeId, NodeId>),
    /// The former result. All of the former graph is kept.
    Result,
    /// The same for sessions that a horizon frees. Each row gains the last time of its session.
    Sessions(KeptSessions),
    /// None: the graphs differ only in `idle_after`. This has the creation of the former view.
    Unchanged(Time),
}

/// The aggregate of the sessions in a former result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeptSessions {
    /// Its node. The last of its keys is the last time of the session.
    pub group: NodeId,
    /// The lag of that time, in microseconds.
    pub lag: i64,
    /// The columns of the result that have its other keys.
    pub keys: Vec<usize>,
}

impl Kept {
    /// Returns the former node of each node of `graph` that takes over the state of one.
    #[must_use]
    pub fn origins(&self, graph: &Graph, former: &Graph) -> BTreeMap<NodeId, NodeId> {
        let KeptRows::Groups(groups) = &self.rows else {
            return (0..self.nodes).map(|node| (node, node)).collect();
        };

        // Both aggregates have the same operators before them, and each node follows its inputs.
        let mut origins = groups.clone();
        for node in (0..self.nodes).rev() {
            let Some(origin) = origins.get(&node) else { continue };
            let inputs = graph.nodes[node].inputs.iter().zip(&former.nodes[*origin].inputs);
            origins.extend(inputs.map(|(own, former)| (*own, *former)));
        }
        origins
    }
}

impl Graph {
    /// Returns true if the horizon frees the state of a node.
    #[must_use]
    pub fn frees(&self, node: NodeId) -> bool {
        self.expiry.lifetimes.iter().any(|lifetime| lifetime.node == node)
    }

    /// Returns the node of the outlet that only filters and projections follow, and then those.
    #[must_use]
    pub fn path_from_outlet(&self) -> Option<Vec<NodeId>> {
        let mut path = vec![self.nodes.len() - 1];
        while self.expiry.outlets.iter().all(|outlet| outlet.node != path[0]) {
            let node = &self.nodes[path[0]];
            if !matches!(node.operator, Operator::Filter(_) | Operator::Project(_)) {
                return None;
            }
            path.insert(0, node.inputs[0]);
        }
        Some(path)
    }

    /// Returns those of the `kept` nodes that must not get replayed rows, because they have had
    /// them. A node without state still passes them on if another needs them.
    pub(super) fn idle_nodes(&self, mut kept: BTreeSet<NodeId>) -> BTreeSet<NodeId> {
        for (id, node) in self.nodes.iter().enumerate().rev() {
            if kept.contains(&id) {
                continue;
            }
            for input in node.inputs.iter().filter(|it| !self.nodes[**it].has_state()) {
                kept.remove(input);
            }
        }
        kept
    }
}
