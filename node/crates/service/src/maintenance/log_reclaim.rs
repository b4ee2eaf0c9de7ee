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

/// The same on a full disk, where no writes arrive that would trigger a compaction.
const FULL_DISK_TRUNCATED_BYTES_MIN: u64 = 4 << 20;

/// Runs until the node stops.
pub async fn run(node: Arc<Node>) {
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
        let store = Arc::clone(&node.store);
        match tokio::task::spawn_blocking(move || store.reclaim_log()).await {
            Ok(Ok(true)) => {}
            Ok(Ok(false)) | Err(_) => continue,
            Ok(Err(error)) => tracing::warn!(%error, "cannot free the truncated part of the log"),
        }
        kept = node.store.log_bytes().saturating_sub(metrics.tail_bytes.get());
    }
}
