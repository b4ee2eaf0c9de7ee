//! Gives stages to the views that have the shards of cluster version 10, one view at a time. The
//! leader of the meta group does so, and each view serves until its replacement is built.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use alluvium_core::ids::GroupId;
use alluvium_core::meta::access::caller::Caller;
use alluvium_core::meta::version::STAGES;
use alluvium_core::view::ViewEntry;

use crate::node::Node;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Runs until the node stops.
pub async fn run(node: Arc<Node>) {
    let mut tried = BTreeSet::new();
    while node.pause(CHECK_INTERVAL).await {
        let is_leader = node.cluster.owner(GroupId::META) == Some(node.cluster.me());
        if !is_leader || node.cluster.known().version < STAGES {
            continue;
        }
        let views = node.views.catalog();
        let is_former = |entry: &&ViewEntry| entry.current.definition.options.has_filtered_shards();
        let former = Vec::from_iter(views.values().filter(is_former));
        if former.iter().any(|entry| entry.next.is_some()) {
            continue;
        }
        for ViewEntry { current, built, .. } in former {
            if !built || current.plan.is_none() || tried.contains(&current.id) {
                continue;
            }
            let engine = node.statements.engine(&Caller::Unrestricted);
            let Err(error) = engine.upgrade_shards(current).await else {
                tried.insert(current.id);
                break;
            };
            let view = current.definition.name.as_str();
            tracing::debug!(view, %error, "cannot upgrade the shards of a view; will retry");
        }
    }
}
