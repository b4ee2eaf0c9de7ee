//! Decides where a generation with a lineage gets its first state (ADR 0022).
//!
//! A replica imports the state if another node has it. Otherwise it derives the state from its own
//! copy of the predecessor, if the result does not depend on the replica. If it does, only the
//! partition's owner derives it, and the others go on asking. An owner that has just got its
//! replica has no such copy, and imports the state from the node that the replica has left.

use std::sync::Arc;

use alluvium_base::panic::contain;
use alluvium_core::ids::{NodeId, Offset};
use alluvium_core::lineage::{Edit, Lineage};
use alluvium_store::PartitionLog;
use alluvium_views::fold::Definition;

use super::ViewActor;
use crate::view::{Condition, ViewPart};

/// A predecessor whose state is on this node.
pub(super) struct Heritage {
    part: Arc<ViewPart>,
    lineage: Arc<Lineage>,
    former: Arc<Definition>,
    log: Arc<PartitionLog>,
}

impl Heritage {
    /// Derives and stores the state. Blocks until it is done or `is_stopped`.
    pub fn derive(self, is_stopped: &dyn Fn() -> bool) -> Result<(), String> {
        let Heritage { part, lineage, former, log } = self;
        contain(|| part.inherit(&lineage, former, log, is_stopped))?
            .map_err(|error| error.to_string())
    }
}

impl ViewActor {
    /// Returns the predecessor if this node may derive state from it. `has_asked_enough` is true
    /// once the other nodes have had time to derive theirs.
    pub(super) fn heritage(&self, has_asked_enough: bool) -> Option<Heritage> {
        let lineage = self.parts.lineage.clone()?;
        let part = Arc::clone(&self.parts.part);
        let log = Arc::clone(&self.parts.log);
        let next = part.stored_next_of(lineage.predecessor)?;
        let former = match lineage.edit {
            Edit::Delete { .. } => Arc::clone(part.definition()),
            Edit::Measures(_) => Arc::clone(self.running_predecessor()?.definition()),
        };
        let is_reproducible = part.is_reproducible(&lineage.edit, next, log.view().start);

        // No other node derives a new aggregate, so the owner need not wait for one.
        let cluster = self.parts.peers.cluster();
        let is_owner = cluster.owner(log.group()) == Some(cluster.me());
        let decides = match lineage.edit {
            Edit::Delete { .. } => has_asked_enough && (is_owner || !cluster.hosts(log.group())),
            Edit::Measures(_) => is_owner,
        };
        (is_reproducible || decides).then_some(Heritage { part, lineage, former, log })
    }

    /// Returns the further nodes to ask, if this owner has no ended predecessor to derive from.
    pub(super) fn former_replicas(&self) -> Vec<NodeId> {
        let cluster = self.parts.peers.cluster();
        let group = self.parts.log.group();
        let predecessor = self.parts.lineage.as_deref().and_then(Lineage::ended_predecessor);
        let lacks_it = predecessor.is_some_and(|id| self.parts.part.stored_next_of(id).is_none());
        if !lacks_it || self.parts.is_built || cluster.owner(group) != Some(cluster.me()) {
            return Vec::new();
        }
        let replicas = cluster.candidates(group);
        let known = cluster.known();
        let live = known.members.values().filter(|member| member.alive).map(|member| member.node);
        live.filter(|node| *node != cluster.me() && !replicas.contains(node)).collect()
    }

    /// Returns true if there is no history to inherit, so that the view may start from the retained
    /// events. `is_nowhere` is true if all other nodes have repeatedly had no state.
    pub(super) fn has_nothing_to_inherit(&self, lineage: &Lineage, is_nowhere: bool) -> bool {
        if self.parts.part.stored_next_of(lineage.predecessor).is_some() {
            return false;
        }
        // A predecessor that serves without a checkpoint still holds all its events in the log.
        let holds_its_events = self.running_predecessor().is_some_and(|part| {
            part.status().condition == Condition::Serving
                && part.stored().is_empty().unwrap_or(false)
        });
        let has_all_events = self.parts.log.view().start == Offset::ZERO;
        holds_its_events || is_nowhere && (has_all_events || self.parts.is_built)
    }

    /// Returns true if the generation whose state this one copies is an heir that lacks it yet.
    pub(super) fn copies_unfinished_heir(&self) -> bool {
        let served = self.parts.predecessor.and_then(|id| self.parts.views.generation(id));
        served.is_some_and(|it| it.view.lineage.is_some() && !it.running().all(|it| it.is_whole()))
    }

    /// Removes the state of a predecessor that has ended, which still has the erased values.
    pub(super) fn remove_predecessor(&self) {
        let lineage = self.parts.lineage.as_deref();
        let Some(predecessor) = lineage.and_then(Lineage::ended_predecessor) else { return };
        let part = Arc::clone(&self.parts.part);
        tokio::task::spawn_blocking(move || {
            if let Err(error) = part.remove_state_of(predecessor) {
                let view = part.name();
                tracing::warn!(view, %error, "failed to remove the previous generation");
            }
        });
    }

    fn running_predecessor(&self) -> Option<Arc<ViewPart>> {
        let served = self.parts.views.generation(self.parts.lineage.as_ref()?.predecessor)?;
        served.parts.get(self.parts.part.partition().0 as usize)?.clone().ok()
    }
}
