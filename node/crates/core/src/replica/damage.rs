//! Keeps leadership away from replicas whose segments are damaged.
//!
//! Such a replica's Raft log is intact, so it still votes and acknowledges entries while it is
//! being repaired. But an owner serves reads, snapshots and backups from its segments.

use super::{Goal, Members, Progress};
use crate::ids::NodeId;

impl Goal<'_> {
    /// Returns the goal that the leader `me` pursues while the replicas on `damaged` are damaged:
    /// it does not hand leadership to one of them.
    #[must_use]
    pub fn avoiding(self, damaged: &[NodeId], me: NodeId) -> Self {
        let leader = if damaged.contains(&self.leader) { me } else { self.leader };
        Goal { leader, ..self }
    }
}

/// Returns the voter to which the leader `me` must hand over because its replica is damaged. With
/// no intact voter in reach it stays, because most events can still be read and appends still work.
#[must_use]
pub fn intact_successor(
    me: NodeId,
    damaged: &[NodeId],
    members: &Members,
    progress: &[Progress],
) -> Option<NodeId> {
    if !damaged.contains(&me) {
        return None;
    }
    let is_fit = |it: &&Progress| {
        it.active && members.voters.contains(&it.node) && !damaged.contains(&it.node)
    };
    progress.iter().filter(is_fit).max_by_key(|it| it.matched).map(|it| it.node)
}
