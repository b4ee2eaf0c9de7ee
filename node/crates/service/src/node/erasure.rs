//! Removes the values of the events that `DELETE` has taken from streams from this node's disk.
//!
//! Nothing records what is done, so a node that has started checks the affected segments once more.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use alluvium_core::ids::{GroupId, ViewId};
use alluvium_core::schema::OffsetSet;
use alluvium_store::{PartitionLog, StoreError};

use super::Node;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The pause after a failure.
const RETRY_DELAY: Duration = Duration::from_secs(30);

/// What has been erased of one partition.
#[derive(Default)]
struct Erased {
    deleted: OffsetSet,
    is_replica: bool,
    /// The ids of the segments in which those events are blank.
    segments: BTreeSet<u64>,
    /// True if the databases have been rewritten since the last of those events was sealed.
    has_left_databases: bool,
}

/// Runs until the node stops.
pub async fn run(node: Arc<Node>) {
    let mut replicas = BTreeMap::new();
    while !node.is_stopping() {
        tokio::time::sleep(CHECK_INTERVAL).await;
        if node.streams.catalog().values().all(|it| it.definition.schema.deleted().is_empty()) {
            continue;
        }
        let node = Arc::clone(&node);
        let work = tokio::task::spawn_blocking(move || (round(&node, &mut replicas), replicas));
        let Ok((outcome, kept)) = work.await else { return };
        replicas = kept;
        if let Err(error) = outcome {
            tracing::warn!(%error, "cannot erase deleted events; will retry");
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }
}

fn round(node: &Node, replicas: &mut BTreeMap<GroupId, Erased>) -> Result<(), StoreError> {
    let (streams, mut due) = (node.streams.all(), Vec::new());
    replicas.retain(|group, _| node.streams.partition(*group).is_some());
    for (served, partition) in
        streams.values().flat_map(|it| it.partitions.iter().map(move |partition| (it, partition)))
    {
        // A node without a replica has the events in its dataflows.
        let stream = partition.log().map_or_else(|| served.stream.clone(), |log| log.stream());
        let deleted = stream.definition.schema.deleted().of(partition.number);
        if deleted == OffsetSet::default() {
            continue;
        }
        let erased = replicas.entry(partition.group).or_default();
        let is_replica = partition.log().is_some();
        if (&erased.deleted, erased.is_replica) != (&deleted, is_replica) {
            *erased = Erased { deleted, is_replica, ..Erased::default() };
        }
        let is_sealed =
            partition.log().map_or(Ok(true), |log| erase_segments(node, log, erased))?;
        due.extend((is_sealed && !erased.has_left_databases).then_some(partition.group));
    }
    if !due.is_empty() && !has_ended_generations(node)? {
        node.store.erase_removed_views()?;
        for group in due {
            replicas.entry(group).or_default().has_left_databases = true;
        }
    }
    Ok(())
}

/// Returns true if all deleted events are in segments, and so no longer in the Raft log.
fn erase_segments(
    node: &Node,
    log: &Arc<PartitionLog>,
    erased: &mut Erased,
) -> Result<bool, StoreError> {
    let view = log.view();
    let known = std::mem::take(&mut erased.segments);
    for segment in view.segments.iter().take_while(|_| !node.is_stopping()) {
        if known.contains(&segment.id.0) || log.erase_deleted(segment)? {
            erased.segments.insert(segment.id.0);
        }
    }
    Ok(erased.deleted.end() <= view.sealed_end)
}

/// Returns true if the state of a view that has left the catalog has yet to be removed.
fn has_ended_generations(node: &Node) -> Result<bool, StoreError> {
    let tables =
        BTreeSet::from_iter(node.streams.catalog().values().map(|it| ViewId::of_table(it.id)));
    let stored = node.store.views().partitions()?.into_iter().map(|place| place.view);
    Ok(stored.filter(|id| !tables.contains(id)).any(|id| node.views.generation(id).is_none()))
}
