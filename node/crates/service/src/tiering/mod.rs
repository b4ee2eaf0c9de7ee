//! Moves sealed events to tiered storage. The catalog is the only record of what is there.
//!
//! - `ownership`: a node writes and deletes only in a directory that is its cluster's own.
//! - `upload`: the owner of a partition writes its files, and forgets those that have expired.
//! - `evict`: every replica replaces its old segments with the stubs of those files.
//! - `losses`: every replica looks for lost objects, which `upload` then replaces if it can.
//! - `sweep`: the meta leader deletes the objects that the catalog does not list.
//!
//! Nothing waits for these steps, so while the store is unreachable events just stay on disk.

mod evict;
mod keys;
mod losses;
mod ownership;
mod sweep;
mod upload;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use alluvium_connectors::{ConnectorError, TierClient};
use alluvium_core::meta::{FEDERATION, TieredFile};
use alluvium_runtime::error::ChangeError;
use alluvium_store::{PartitionLog, PartitionView, Segment, StoreError, TierReader};
use bytes::Bytes;

use self::losses::Losses;
use self::ownership::Ownership;
use self::upload::Uploader;
use crate::node::Node;

pub(crate) use self::ownership::copy_notice;

const ROUND_INTERVAL: Duration = Duration::from_millis(250);

/// The pause after a round in which something failed and nothing succeeded.
const RETRY_DELAY: Duration = Duration::from_secs(2);

/// Lets the store read from tiered storage.
#[derive(Debug)]
pub struct Reader(pub Arc<TierClient>);

impl TierReader for Reader {
    fn read(&self, key: &str, range: Range<u64>) -> Result<Option<Bytes>, String> {
        match self.0.read_blocking(key, range) {
            Err(ConnectorError::NotFound(_)) => Ok(None),
            read => read.map(Some).map_err(|error| error.to_string()),
        }
    }
}

#[derive(Debug, thiserror::Error)]
enum TierError {
    /// The directory is not this node's to change. The text has the reason and the remedy.
    #[error("{0}")]
    NotOwner(String),
    /// The cluster may be a copy, and deletes nothing. The text has the reason and the remedy.
    #[error("{0}")]
    Suspected(String),
    #[error(transparent)]
    Remote(#[from] ConnectorError),
    #[error(transparent)]
    Local(#[from] StoreError),
    #[error(transparent)]
    Catalog(#[from] ChangeError),
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
}

/// What the tasks of tiering share.
#[derive(Clone, Copy)]
struct Tiering<'a> {
    node: &'a Node,
    client: &'a TierClient,
    ownership: &'a Ownership<'a>,
    losses: &'a Losses,
}

/// A tiered replica on this node.
struct TieredLog {
    log: Arc<PartitionLog>,
    /// True if this node owns the partition.
    is_owner: bool,
}

/// What a round may do with the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Access {
    ReadWrite,
    /// The directory is not known to be this cluster's, so nothing is entrusted to it.
    ReadOnly,
}

/// Runs until the node stops.
pub async fn run(node: Arc<Node>, client: Arc<TierClient>) {
    let tier = node.store.tier().expect("a node with a tier_url opens its store with a tier");
    let losses = Losses::new(Arc::clone(tier));
    let ownership = Ownership::new(&node.cluster, &node.meta, &node.store, &client);
    let tiering = Tiering { node: &node, client: &client, ownership: &ownership, losses: &losses };
    tokio::join!(move_segments(tiering), losses::watch(tiering), sweep::run(tiering));
}

async fn move_segments(tiering: Tiering<'_>) {
    let node = tiering.node;
    let gauges = node.metrics.gauges();
    let mut uploader = Uploader::new(tiering);
    let mut last_failure = None;
    while !node.is_stopping() {
        let logs = tiered_logs(node);
        tiering.losses.report(node, &logs);
        let mut failure = tiering.ownership.check().await.err();
        let access = if failure.is_none() { Access::ReadWrite } else { Access::ReadOnly };
        let mut has_moved = false;
        let mut waiting_bytes = 0;
        for replica in &logs {
            let uploaded = uploader.step(replica, access).await;
            for outcome in [uploaded, evict::step(tiering, &replica.log, access).await] {
                match outcome {
                    Ok(is_done) => has_moved |= is_done,
                    // The next round reports it, and uploads the events again.
                    Err(TierError::Local(StoreError::TierLost { .. })) => {}
                    Err(error) => failure = failure.or(Some(error)),
                }
            }
            waiting_bytes += upload::waiting_bytes(node, &replica.log);
        }
        let failure = failure.or_else(|| tiering.ownership.check_no_suspect().err());
        gauges.tier_waiting_bytes.set(waiting_bytes.cast_signed());
        gauges.tier_failing.set(i64::from(failure.is_some()));
        let kind = failure.as_ref().map(std::mem::discriminant);
        match failure.as_ref().filter(|_| kind != last_failure) {
            Some(error @ TierError::NotOwner(_)) => {
                tracing::error!(%error, "this node only reads from tiered storage");
            }
            Some(error @ TierError::Suspected(_)) => {
                tracing::error!(%error, "this cluster deletes nothing in tiered storage");
            }
            Some(error) => {
                tracing::warn!(%error, "cannot move segments to tiered storage; will retry");
            }
            None => {}
        }
        last_failure = kind;
        if !has_moved {
            node.pause(if failure.is_some() { RETRY_DELAY } else { ROUND_INTERVAL }).await;
        }
    }
}

/// Returns the local replicas that are tiered. Those of dropped streams are among them, because
/// the streams can come back, and their deleted events must leave the store.
fn tiered_logs(node: &Node) -> Vec<TieredLog> {
    let streams = node.streams.stored();
    let mut logs = Vec::new();
    for served in streams.values().filter(|_| FEDERATION <= node.cluster.known().version) {
        let definition = &served.stream.definition;
        // The store may be anywhere, so events that are bound to a place leave it only on request.
        let is_bound = !definition.locality.is_empty() && definition.kept_locally().is_none();
        for partition in served.partitions.iter().filter(|_| !definition.schema.is_table()) {
            let has_files = !node.cluster.known().tier.files(partition.group).is_empty();
            let log =
                partition.log().filter(|log| !is_bound && !stays_local(node, log) || has_files);
            let is_owner = partition.owner() == Some(node.cluster.me());
            logs.extend(log.map(|log| TieredLog { log: Arc::clone(log), is_owner }));
        }
    }
    logs
}

/// Returns true if no further events of a replica move to the store. Files from before a compaction
/// would bring removed records back.
fn stays_local(node: &Node, log: &PartitionLog) -> bool {
    let stream = log.stream();
    !stream.definition.schema.topic().is_tiered()
        || node.cluster.known().holds.compactions(stream.id).next().is_some()
}

/// Returns the segments that have events of a file, or none until all of those are sealed here.
fn covering<'a>(view: &'a PartitionView, file: &TieredFile) -> &'a [Arc<Segment>] {
    let first = view.segments.partition_point(|segment| segment.end <= file.first);
    let end = view.segments.partition_point(|segment| segment.first < file.end);
    if file.end <= view.sealed_end { &view.segments[first..end] } else { &[] }
}
