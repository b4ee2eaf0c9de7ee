//! Frees the disk space of the log after a burst of appends.
//!
//! RocksDB drops truncated entries only when later writes trigger a compaction. Sealing lags behind
//! a bulk load, so most of the load would otherwise stay in the log until the next one.

use std::sync::Arc;
use std::time::Duration;

use crate::node::Node;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// The node is calm if it writes less than this to its log between two checks.
const CALM_BYTES_MAX: u64 = 4 << 20;

/// Fewer truncated bytes are not worth a rewrite.
const TRUNCATED_BYTES_MIN: u64 = 32 << 20;

/// Runs until the node stops.
pub async fn run(node: Arc<Node>) {
    let metrics = node.store.metrics();
    // The size that the last rewrite left, which includes the entries kept for lagging replicas.
    let (mut written, mut kept) = (0, 0);
    while node.pause(CHECK_INTERVAL).await {
        let before = std::mem::replace(&mut written, metrics.written_bytes.get());
        let size = node.store.log_bytes();
        kept = size.min(kept);
        let needed = metrics.tail_bytes.get().max(kept);
        if CALM_BYTES_MAX < written - before || size < needed + needed.max(TRUNCATED_BYTES_MIN) {
            continue;
        }
        let store = Arc::clone(&node.store);
        if let Ok(Err(error)) = tokio::task::spawn_blocking(move || store.reclaim_log()).await {
            tracing::warn!(%error, "cannot free the truncated part of the log");
        }
        kept = node.store.log_bytes().saturating_sub(metrics.tail_bytes.get());
    }
}
