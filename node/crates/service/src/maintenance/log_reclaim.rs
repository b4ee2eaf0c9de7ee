//! Frees the disk space of the log after a burst of appends.
//!
//! RocksDB drops truncated entries only when later writes trigger a compaction. Sealing lags behind
//! a bulk load, so most of the load would otherwise stay in the log until the next one.

use std::sync::Arc;
use std::time::Duration;

use alluvium_store::{Store, StoreError};

use crate::node::Node;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The node is calm if it writes less than this to its log between two checks.
const CALM_BYTES_MAX: u64 = 4 << 20;

/// Fewer truncated bytes are not worth a rewrite.
const TRUNCATED_BYTES_MIN: u64 = 32 << 20;

/// The same on a full disk, where no writes arrive that would trigger a compaction.
const FULL_DISK_TRUNCATED_BYTES_MIN: u64 = 4 << 20;

/// With less free space, the truncated entries of a single burst could fill the disk.
const SCARCE_BYTES: u64 = 256 << 20;

/// The interval of the checks while space is that scarce.
const SCARCE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Runs until the node stops.
pub async fn run(node: Arc<Node>) {
    tokio::join!(rewrite_when_calm(&node), drop_files_when_scarce(&node));
}

/// Deletes the files that have only truncated entries, also during a burst.
async fn drop_files_when_scarce(node: &Node) {
    let beyond_tails =
        || node.store.log_bytes().saturating_sub(node.store.metrics().tail_bytes.get());
    let is_scarce = || node.store.disk_space().0 < SCARCE_BYTES || !node.store.has_space();
    // `kept` is what the last attempt left beyond the tails.
    let mut kept = 0;
    while node.pause(if is_scarce() { SCARCE_CHECK_INTERVAL } else { CHECK_INTERVAL }).await {
        kept = node.store.log_bytes().min(kept);
        if kept + FULL_DISK_TRUNCATED_BYTES_MIN <= beyond_tails()
            && is_scarce()
            && attempt(node, Store::drop_truncated_files).await
        {
            kept = beyond_tails();
        }
    }
}

/// Rewrites the log, which also frees the files that have some live entries.
async fn rewrite_when_calm(node: &Node) {
    let metrics = node.store.metrics();
    // `kept` is what the last rewrite left beyond the tails, such as the log of the catalog.
    let (mut written, mut kept) = (0, 0);
    while node.pause(CHECK_INTERVAL).await {
        let before = std::mem::replace(&mut written, metrics.written_bytes.get());
        let size = node.store.log_bytes();
        kept = size.min(kept);
        let needed = metrics.tail_bytes.get().max(kept);
        let size_min = if node.store.has_space() {
            needed + needed.max(TRUNCATED_BYTES_MIN)
        } else {
            metrics.tail_bytes.get() + kept + FULL_DISK_TRUNCATED_BYTES_MIN
        };
        if CALM_BYTES_MAX < written - before || size < size_min {
            continue;
        }
        if attempt(node, Store::reclaim_log).await {
            kept = node.store.log_bytes().saturating_sub(metrics.tail_bytes.get());
        }
    }
}

/// Runs a step that frees space. Returns false if it could not start.
async fn attempt(node: &Node, step: fn(&Store) -> Result<bool, StoreError>) -> bool {
    let store = Arc::clone(&node.store);
    match tokio::task::spawn_blocking(move || step(&store)).await {
        Ok(Ok(has_started)) => has_started,
        Ok(Err(error)) => {
            tracing::warn!(%error, "cannot free the truncated part of the log");
            true
        }
        Err(_) => false,
    }
}
