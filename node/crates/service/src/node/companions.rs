//! Chooses the [companions](View::companion) that this node maintains.
//!
//! An index, a change log and a ranking of many rows need one at all times. Any other exists from
//! when something asks for it until nothing has for a while.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use alluvium_base::clock::Stopwatch;
use alluvium_core::ids::ViewId;
use alluvium_core::meta::access::caller::Caller;
use alluvium_core::meta::holds::Inputs;
use alluvium_core::meta::version::SHARED_STATE;
use alluvium_core::view::{Companion, View};
use alluvium_dataflow::copies::Dataflows;
use alluvium_query::COMPANION_ROWS_MIN;

use super::Node;

/// The time for which a companion stays without being needed or read.
const UNUSED_KEPT: Duration = Duration::from_secs(3_600);

/// The companions of one node, each with the time since it was last found to be needed.
pub(super) struct Companions(BTreeMap<ViewId, Stopwatch>);

impl Companions {
    /// Takes over the companions that a former process has stored.
    pub fn open(node: &Node, dataflows: &Dataflows) -> Companions {
        for place in node.store.views().partitions().unwrap_or_default() {
            if place.view.companion().is_some() {
                dataflows.request(place.view);
            }
        }
        Companions(BTreeMap::new())
    }

    /// Returns the companions to maintain from now on.
    pub fn choose(&mut self, node: &Node, dataflows: &Dataflows) -> Vec<Arc<View>> {
        let mut chosen = Vec::new();
        if node.cluster.known().version < SHARED_STATE {
            return chosen;
        }
        let (streams, views) = node.views.catalogs();
        let mut former = std::mem::take(&mut self.0);
        let current = views.values().map(|entry| &entry.current);
        for view in current.filter(|view| !view.definition.options.dataflow) {
            let below = Inputs::of(&view.definition.reads, &streams, &views).views;
            let mut read = below.iter().map(|entry| entry.current.id).chain([view.id]);
            let is_large = read.any(|id| COMPANION_ROWS_MIN as u64 <= size(node, dataflows, id));
            if !is_large && !may_have_companion(view, dataflows) {
                continue;
            }
            let engine = node.statements.engine(&Caller::Unrestricted);
            for (companion, is_needed) in engine.companions(view, is_large) {
                let id = companion.id;
                let is_used = is_needed
                    || dataflows.has_subscribers(id, 0) == Some(true)
                    || dataflows.first_needed(id).is_some();
                let used = former.remove(&id).filter(|_| !is_used).unwrap_or_else(Stopwatch::start);
                if used.elapsed() < UNUSED_KEPT || dataflows.was_read_within(id, 0, UNUSED_KEPT) {
                    self.0.insert(id, used);
                    chosen.push(companion);
                }
            }
        }
        chosen
    }
}

/// Returns false for a small view that need not even be planned.
fn may_have_companion(view: &View, dataflows: &Dataflows) -> bool {
    let options = &view.definition.options;
    let exists = |kind| dataflows.existing_copy(view.id.with_companion(kind)).is_some();
    options.needs_rows() || [Companion::Rows, Companion::Ranked].into_iter().any(exists)
}

/// Returns the number of a view's rows or groups on this node.
fn size(node: &Node, dataflows: &Dataflows, view: ViewId) -> u64 {
    dataflows.inspect(view, |status| status.progress.rows.unsigned_abs()).unwrap_or_else(|| {
        let served = node.views.generation(view);
        let parts = served.iter().flat_map(|served| &served.parts).flatten();
        parts.map(|part| part.progress().groups).sum()
    })
}
