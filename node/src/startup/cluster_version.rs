//! This node's part in raising the cluster version.
//!
//! The cluster goes no further than every member has announced. A node therefore holds the version
//! back by announcing less than it supports, which a leader of an older release respects too.

use std::sync::Arc;

use alluvium_base::config::Config;
use alluvium_core::meta::version::{FIRST_VERSION, NEWEST_VERSION};
use alluvium_runtime::cluster::Cluster;
use alluvium_store::Store;

/// Returns the oldest and newest cluster versions that this node announces.
pub(super) fn announced(config: &Config) -> (u32, u32) {
    let held = config.hold_cluster_version.unwrap_or(NEWEST_VERSION);
    (FIRST_VERSION, held.min(NEWEST_VERSION))
}

/// Adds the remedy to the cluster's reason for refusing this node, if its hold is the cause.
pub(super) fn with_remedy(reason: String, (_, announced): (u32, u32)) -> String {
    if announced < NEWEST_VERSION && reason.contains("the cluster version is") {
        format!("{reason}; a raised version cannot be lowered, so remove hold_cluster_version")
    } else {
        reason
    }
}

/// Waits until the cluster has the newest version, and marks the data directory. An older release
/// then refuses the directory, instead of taking the newer formats in it for damage.
pub(super) async fn mark_when_raised(cluster: Arc<Cluster>, store: Arc<Store>) {
    let mut changes = cluster.changes();
    if changes.wait_for(|_| NEWEST_VERSION <= cluster.known().version).await.is_err() {
        return;
    }
    let marked = tokio::task::spawn_blocking(move || store.require_version(NEWEST_VERSION)).await;
    if let Ok(Err(error)) = marked {
        tracing::warn!(%error, "cannot record the cluster version in the data directory");
    }
}
