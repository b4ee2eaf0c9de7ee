//! Builds a new index of a stream for the segments that this node has already.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use alluvium_base::clock::Stopwatch;
use alluvium_store::{PartitionLog, Segment};

use crate::node::Node;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The pause after a failure, such as a full disk.
const RETRY_DELAY: Duration = Duration::from_secs(30);

/// Rewrites one segment at a time, until the node stops.
pub async fn run(node: Arc<Node>) {
    // The segments that need nothing, each with the schema version for which that holds.
    let mut complete = BTreeSet::new();
    while node.pause(CHECK_INTERVAL).await {
        let before = std::mem::take(&mut complete);
        for log in indexed_logs(&node) {
            let version = log.layout().version();
            // Only ids are kept, because holding a segment would keep its file from being deleted.
            let ids = Vec::from_iter(log.view().segments.iter().rev().map(|segment| segment.id));
            for id in ids {
                let find = || log.view().segments.iter().find(|it| it.id == id).cloned();
                if before.contains(&(id, version)) || add_filters(&node, &log, find()).await {
                    complete.insert((id, version));
                }
            }
        }
    }
}

fn indexed_logs(node: &Node) -> Vec<Arc<PartitionLog>> {
    let streams = node.streams.all();
    let indexed = streams
        .values()
        .filter(|it| !it.stream.definition.schema.declarations().indexes.is_empty());
    let partitions = indexed.flat_map(|served| &served.partitions);
    partitions.filter_map(|partition| partition.log().cloned()).collect()
}

/// Returns true if a segment needs nothing. A rewrite is followed by a pause of its own length.
async fn add_filters(node: &Node, log: &Arc<PartitionLog>, segment: Option<Arc<Segment>>) -> bool {
    let Some(segment) = segment.filter(|_| !node.is_stopping()) else { return false };
    let watch = Stopwatch::start();
    let of = Arc::clone(log);
    let pause = match tokio::task::spawn_blocking(move || of.add_filters(&segment)).await {
        Ok(Ok(true)) => return true,
        Ok(Ok(false)) => watch.elapsed(),
        Ok(Err(error)) => {
            tracing::warn!(group = %log.group(), %error, "cannot index a segment; will retry");
            RETRY_DELAY
        }
        Err(_) => RETRY_DELAY,
    };
    node.pause(pause).await;
    false
}
