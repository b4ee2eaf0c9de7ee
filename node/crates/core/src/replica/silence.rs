//! Which nodes have fallen silent: found out once for a node, in place of the heartbeats of all its
//! groups that hibernate.

use std::collections::BTreeMap;

use crate::ids::NodeId;

/// Ticks since each node was heard, of those that are not silent.
#[derive(Debug, Default)]
pub struct Silence(BTreeMap<NodeId, u32>);

impl Silence {
    /// A node lets each other one hear from it at least once in so many ticks.
    pub const PING_TICKS: u32 = 3;

    /// Silent is who has let two such times go by.
    pub const TICKS_MAX: u32 = 2 * Self::PING_TICKS + 1;

    /// Anything came from this node.
    pub fn heard(&mut self, node: NodeId) {
        self.0.insert(node, 0);
    }

    /// A tick went by: the nodes that are silent from now on. Each is named once, until it was
    /// heard again.
    pub fn tick(&mut self) -> Vec<NodeId> {
        self.0.values_mut().for_each(|ticks| *ticks += 1);
        self.0.extract_if(.., |_, ticks| Self::TICKS_MAX <= *ticks).map(|(node, _)| node).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_named_once_for_each_silence() {
        let (mut silence, mut named) = (Silence::default(), Vec::new());
        for tick in 0..40 {
            if tick % Silence::PING_TICKS == 0 {
                silence.heard(NodeId(1));
            }
            if tick % 20 == 0 {
                silence.heard(NodeId(2));
            }
            named.extend(silence.tick().into_iter().map(|node| (tick, node)));
        }
        assert_eq!(named, [(6, NodeId(2)), (26, NodeId(2))]);
    }
}
