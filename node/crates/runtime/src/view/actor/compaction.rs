//! Keeps the replicas of a fold equal while its topic is [compacted](alluvium_core::meta::cleanup).

use actix::Context;

use super::ViewActor;

impl ViewActor {
    /// Returns true if the local log does not have the records that the other replicas fold next.
    /// The actor then waits for the next tick, or imports their state.
    pub(super) fn waits_for_compaction(&mut self, ctx: &mut Context<Self>) -> bool {
        let log = &self.parts.log;
        let cleanup =
            self.parts.peers.cluster().known().holds.cleanup(log.stream().id, log.number());
        let next = self.reader.as_ref().map(|reader| reader.offset());
        let Some(next) = next.filter(|next| *next < cleanup.point.end) else { return false };
        if !cleanup.follows(self.parts.view) {
            self.is_held = !log.view().has_reached(cleanup.point);
            return self.is_held;
        }

        // A fold that merely lags holds up the compaction of its own replica, and goes on.
        let imports = self.history.compaction != cleanup.point
            && (log.view().is_compacted_beyond(next) || self.is_new());
        if imports {
            self.history.compaction = cleanup.point;
            self.history.is_optional = true;
            self.import_history(ctx);
        }
        imports
    }
}
