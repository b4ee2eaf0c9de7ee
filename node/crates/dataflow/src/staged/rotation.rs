//! Chooses the node that a shard asks next for the blocks of one sender.
//!
//! A *cycle* asks each node once, in the order of preference. That order can change meanwhile, so
//! the cycle remembers the nodes and not a position. It ends with the silent nodes, but only if no
//! other has a copy: one that is still working supplies the blocks sooner than a frozen one.

use alluvium_core::ids::NodeId;

/// The search for the blocks of one sender. `None` stands for this node.
#[derive(Clone, Debug, Default)]
pub struct Rotation {
    asked: Vec<Option<NodeId>>,
    /// True if a node has had a copy in this cycle.
    is_found: bool,
    /// The number of requests since one has found a copy.
    absences: usize,
}

impl Rotation {
    /// Returns the node to ask, and counts the request as one that finds no copy.
    pub fn next(
        &mut self,
        nodes: &[Option<NodeId>],
        is_silent: impl Fn(Option<NodeId>) -> bool,
    ) -> Option<NodeId> {
        let unasked = nodes.iter().copied().filter(|node| !self.asked.contains(node));
        let allowed = unasked.filter(|node| !self.is_found || !is_silent(*node));
        let node = allowed.min_by_key(|node| is_silent(*node)).unwrap_or_else(|| {
            self.asked.clear();
            self.is_found = false;
            nodes.iter().copied().find(|node| !is_silent(*node)).flatten()
        });
        self.asked.push(node);
        self.absences += 1;
        node
    }

    /// Records that the last node has a copy, which is not ready.
    pub fn found_working(&mut self) {
        self.is_found = true;
        self.absences = 0;
    }

    /// Returns the number of requests since one has found a copy.
    #[must_use]
    pub fn absences(&self) -> usize {
        self.absences
    }
}
