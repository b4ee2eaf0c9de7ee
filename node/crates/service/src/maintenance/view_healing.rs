//! Heals, once for each data directory, the views that an older release has bound to the wrong
//! column. See [`alluvium_query::Engine::heal_views`].
//!
//! Every node checks, because only the copies that are older than the `ALTER` show it. Until the
//! cluster version rises, a node of the older release can still run such an `ALTER`, so the check
//! is repeated at each start and once more at that point.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use alluvium_core::ids::ViewId;
use alluvium_core::meta::access::caller::Caller;
use alluvium_core::meta::version::VIEW_BINDINGS;
use alluvium_views::fold::CorruptState;

use crate::node::Node;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The longest pause after a failure. Each attempt audits views, which reads their streams.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(600);

/// Checks the views until that is done for good or the node stops.
pub async fn run(node: Arc<Node>) {
    if node.store.has_checked_views() {
        return;
    }
    let mut delay = CHECK_INTERVAL;
    let has_version = || VIEW_BINDINGS <= node.cluster.known().version;
    while node.pause(delay).await {
        let is_final = has_version();
        if let Err(error) = check(&node).await {
            tracing::debug!(%error, "the views cannot be checked yet");
            delay = (2 * delay).min(RETRY_DELAY_MAX);
            continue;
        }
        if is_final {
            let store = Arc::clone(&node.store);
            let marked = tokio::task::spawn_blocking(move || store.mark_views_checked()).await;
            if let Ok(Err(error)) = marked {
                tracing::warn!(%error, "the views will be checked again at the next start");
            }
            return;
        }
        node.wait_for_cluster(has_version).await;
        delay = CHECK_INTERVAL;
    }
}

/// Heals the views, and records for `system.views` those that an operator should check.
async fn check(node: &Node) -> Result<(), String> {
    let engine = node.statements.engine(&Caller::Unrestricted);
    let mut to_review = BTreeSet::new();
    let healed = engine.heal_views(&unreadable(node), &mut to_review).await;
    let store = Arc::clone(&node.store);
    let mark = move || to_review.into_iter().try_for_each(|view| store.mark_view_suspect(view));
    let marked = tokio::task::spawn_blocking(mark).await.map_err(|error| error.to_string())?;
    marked.map_err(|error| error.to_string())?;
    healed.map_err(|error| error.to_string())
}

/// Returns the folds whose stored groups have other types than their query gives.
fn unreadable(node: &Node) -> BTreeSet<ViewId> {
    let reason = CorruptState::OTHER_DEFINITION.to_string();
    let views = node.views.all();
    let current = views.values().map(|served| &served.current);
    current
        .filter(|served| served.parts.iter().any(|part| part.as_ref().err() == Some(&reason)))
        .map(|served| served.view.id)
        .collect()
}
