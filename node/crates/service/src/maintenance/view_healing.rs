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
use alluvium_core::view::ViewCatalog;
use alluvium_store::StoreError;
use alluvium_views::fold::CorruptState;

use crate::node::Node;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The longest pause after a failure. Each attempt audits views, which reads their streams.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(600);

/// Checks the views, and keeps the suspect ones marked until the node stops.
pub async fn run(node: Arc<Node>) {
    tokio::spawn(keep_marks(Arc::clone(&node)));
    check_until_done(node).await;
}

/// Passes the mark of a suspect generation on to its successors that have the same query.
async fn keep_marks(node: Arc<Node>) {
    let mut before = node.views.catalog();
    while node.pause(CHECK_INTERVAL).await {
        let now = node.views.catalog();
        if Arc::ptr_eq(&before, &now) {
            continue;
        }
        let rebuilt = rebuilt(&before, &now);
        let store = Arc::clone(&node.store);
        let mark = move || -> Result<(), StoreError> {
            let suspects = store.suspect_views()?;
            let mut marked = rebuilt.into_iter().filter(|(old, _)| suspects.contains(old));
            marked.try_for_each(|(_, new)| store.mark_view_suspect(new))
        };
        // A failure, usually a full disk, is retried.
        if matches!(tokio::task::spawn_blocking(mark).await, Ok(Ok(()))) {
            before = now;
        }
    }
}

/// Returns the pairs of an earlier and a later generation of a view that have the same query.
fn rebuilt(before: &ViewCatalog, now: &ViewCatalog) -> Vec<(ViewId, ViewId)> {
    let mut pairs = Vec::new();
    for (name, entry) in now.iter() {
        let Some(former) = before.get(name) else { continue };
        for old in std::iter::once(&former.current).chain(&former.next) {
            let later = std::iter::once(&entry.current).chain(&entry.next);
            let same =
                later.filter(|new| old.id < new.id && old.definition.query == new.definition.query);
            pairs.extend(same.map(|new| (old.id, new.id)));
        }
    }
    pairs
}

/// Checks the views until that is done for good or the node stops.
async fn check_until_done(node: Arc<Node>) {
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
