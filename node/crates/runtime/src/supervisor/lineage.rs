//! Keeps the state and the events of a generation that has ended until its heir has taken them over
//! (ADR 0022). The heir's actor then removes that state.

use std::collections::BTreeSet;

use alluvium_core::ids::{GroupId, ViewId};
use alluvium_core::view::{View, ViewEntry};
use alluvium_store::ViewPartitionId;

use super::Supervisor;
use super::removal::Removal;

pub(super) fn ended_predecessor(view: &View) -> Option<ViewId> {
    view.lineage.as_ref()?.ended_predecessor()
}

/// Returns the generations that have left the catalog, and whose state these views may still need.
pub(super) fn ended_predecessors(entries: &[ViewEntry]) -> BTreeSet<ViewId> {
    entries.iter().filter_map(|entry| ended_predecessor(&entry.current)).collect()
}

impl Supervisor {
    /// Returns true if a fold of the group's stream is following a `DELETE`. A replica that has
    /// moved away may then have the only state, and must stay.
    pub(super) fn has_unbuilt_heir(&self, group: GroupId) -> bool {
        let stream = self.held.streams.iter().find(|stream| stream.groups.contains(&group));
        let Some(stream) = stream else { return false };
        let mut heirs = self.held.views.iter().filter(|entry| entry.is_inheriting());
        heirs.any(|entry| entry.current.definition.folds == Some(stream.id))
    }

    /// Prepares the heirs among the `wanted` views. Call it before their predecessors stop.
    pub(super) fn provide_for_heirs(&self, wanted: &[ViewEntry], removal: &mut Removal) {
        // An heir that goes takes with it what is left of its own predecessor.
        let former = |id: ViewId| ended_predecessor(&self.views.served.generation(id)?.view);
        let views = Vec::from_iter(removal.views.iter().filter_map(|id| former(*id)));
        removal.views.extend(views);
        let parts = removal.parts.iter().filter_map(|place| {
            Some(ViewPartitionId { view: former(place.view)?, partition: place.partition })
        });
        let parts = Vec::from_iter(parts);
        removal.parts.extend(parts);

        let needed = ended_predecessors(wanted);
        removal.views.retain(|view| !needed.contains(view));

        // A generation that a `DELETE` ends releases its events when it stops. That is before the
        // next one starts, which needs them whether it inherits or starts over.
        let streams = self.streams.stored();
        for view in wanted.iter().map(|entry| &entry.current) {
            let former = self.views.served.get(&view.definition.name);
            let follows = view.lineage.is_some()
                || former.is_some_and(|former| former.current.compiled.is_ok());
            if !follows || self.views.served.generation(view.id).is_some() {
                continue;
            }
            let folded = streams.values().filter(|it| Some(it.stream.id) == view.definition.folds);
            for partition in folded.flat_map(|served| &served.partitions) {
                if let Some(log) = partition.log() {
                    log.hold(view.id, log.view().start);
                }
            }
        }
    }
}
