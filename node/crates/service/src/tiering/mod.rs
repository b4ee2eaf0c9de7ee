//! Moves sealed events to tiered storage. The catalog is the only record of what is there.
//!
//! - `upload`: the owner of a partition writes its files, and forgets those that have expired.
//! - `evict`: every replica replaces its old segments with the stubs of those files.
//! - `sweep`: the meta leader deletes the objects that the catalog does not list.
//!
//! Nothing waits for these steps, so while the store is unreachable events just stay on disk.

mod evict;
mod keys;
mod sweep;
mod upload;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use alluvium_connectors::{ConnectorError, TierClient};
use alluvium_core::meta::FEDERATION;
use alluvium_runtime::error::ChangeError;
use alluvium_store::{PartitionLog, StoreError, TierReader};
use bytes::Bytes;

use crate::node::Node;

const ROUND_INTERVAL: Duration = Duration::from_millis(250);

/// The pause after a round in which something failed and nothing succeeded.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// Lets the store read from tiered storage.
#[derive(Debug)]
pub struct Reader(pub Arc<TierClient>);

impl TierReader for Reader {
    fn read(&self, key: &str, range: Range<u64>) -> Result<Bytes, String> {
        self.0.read_blocking(key, range).map_err(|error| error.to_string())
    }
}

#[derive(Debug, thiserror::Error)]
enum TierError {
    #[error(transparent)]
    Remote(#[from] ConnectorError),
    #[error(transparent)]
    Local(#[from] StoreError),
    #[error(transparent)]
    Catalog(#[from] ChangeError),
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
}

/// Runs until the node stops.
pub async fn run(node: Arc<Node>, client: Arc<TierClient>) {
    tokio::join!(move_segments(&node, &client), sweep::run(&node, &client));
}

async fn move_segments(node: &Node, client: &TierClient) {
    let gauges = node.metrics.gauges();
    while !node.is_stopping() {
        let (mut has_moved, mut failure, mut waiting_bytes) = (false, None, 0);
        for (log, is_owner) in tiered_logs(node) {
            let uploaded =
                if is_owner { upload::step(node, client, &log).await } else { Ok(false) };
            for outcome in [uploaded, evict::step(node, client, &log).await] {
                match outcome {
                    Ok(is_done) => has_moved |= is_done,
                    Err(error) => failure = Some(error),
                }
            }
            waiting_bytes += upload::waiting_bytes(node, &log);
        }
        gauges.tier_waiting_bytes.set(waiting_bytes.cast_signed());
        let was_failing = gauges.tier_failing.set(i64::from(failure.is_some())) != 0;
        if let Some(error) = failure.as_ref().filter(|_| !was_failing) {
            tracing::warn!(%error, "cannot move segments to tiered storage; will retry");
        }
        if !has_moved {
            tokio::time::sleep(if failure.is_some() { RETRY_DELAY } else { ROUND_INTERVAL }).await;
        }
    }
}

/// Returns the local replicas that are tiered, each with true if this node owns its partition.
fn tiered_logs(node: &Node) -> Vec<(Arc<PartitionLog>, bool)> {
    let (streams, mut logs) = (node.streams.all(), Vec::new());
    for served in streams.values().filter(|_| FEDERATION <= node.cluster.known().version) {
        let definition = &served.stream.definition;
        // The store may be anywhere, so events that are bound to a place leave it only on request.
        let is_bound = !definition.locality.is_empty() && definition.local_retention.is_none();
        for partition in served.partitions.iter().filter(|_| !definition.schema.is_table()) {
            let has_files = !node.cluster.known().tier.files(partition.group).is_empty();
            let log = partition.log().filter(|_| !is_bound || has_files);
            logs.extend(
                log.map(|log| (Arc::clone(log), partition.owner() == Some(node.cluster.me()))),
            );
        }
    }
    logs
}
