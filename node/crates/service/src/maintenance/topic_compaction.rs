//! Compacts Kafka topics. The owner of a partition proposes each
//! [point](alluvium_core::meta::cleanup), and every replica rewrites its own segments.

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use alluvium_base::clock::Stopwatch;
use alluvium_core::ids::{GroupId, Offset, ViewId};
use alluvium_core::meta::MetaCommand;
use alluvium_core::meta::cleanup::{Cleanup, CleanupChange};
use alluvium_core::meta::holds::HoldChange;
use alluvium_query::host::HostError;
use alluvium_runtime::cluster::Cluster;
use alluvium_runtime::partition::PartitionHandle;
use alluvium_store::PartitionLog;

use crate::node::Node;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The pause of a partition after a failure.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// The shortest time between two flushes of view state, each of which writes a file.
const FLUSH_INTERVAL_MIN: Duration = Duration::from_secs(5);

/// The most keys in one pass. Their hash table takes 25 MiB.
const KEYS_MAX: usize = 900_000;

/// The longest wait of a reader for a compaction, and the interval at which it checks.
const WAIT_MAX: Duration = Duration::from_secs(30);
const WAIT_INTERVAL: Duration = Duration::from_millis(50);

/// Compacts one partition at a time, until the node stops.
pub async fn run(node: Arc<Node>) {
    let mut failures: BTreeMap<GroupId, Stopwatch> = BTreeMap::new();
    let mut flushed = Stopwatch::start();
    while node.pause(CHECK_INTERVAL).await {
        failures.retain(|_, since| since.elapsed() < RETRY_DELAY);
        let holds = Arc::clone(&node.cluster.known().holds);
        for served in node.streams.all().values() {
            let definition = &served.stream.definition;
            // A topic whose policy has changed must still reach its last point.
            if !definition.schema.topic().is_compacted()
                && holds.compactions(served.stream.id).next().is_none()
            {
                continue;
            }
            for partition in &served.partitions {
                if !failures.contains_key(&partition.group)
                    && let Err(error) = step(&node, partition, &mut flushed).await
                    && !node.is_stopping()
                {
                    let stream = &definition.name;
                    tracing::warn!(stream, %error, "cannot compact the topic; will retry");
                    failures.insert(partition.group, Stopwatch::start());
                }
            }
        }
    }
}

/// Waits until a replica has reached its point.
pub(crate) async fn wait(cluster: &Cluster, log: &PartitionLog) -> Result<(), HostError> {
    let watch = Stopwatch::start();
    while !log.view().has_reached(cleanup_of(cluster, log).point) {
        if WAIT_MAX < watch.elapsed() {
            let name = &log.stream().definition.name;
            let reason = format!("\"{name}\" is being compacted; try again");
            return Err(HostError::Unavailable { reason });
        }
        tokio::time::sleep(WAIT_INTERVAL).await;
    }
    Ok(())
}

async fn step(
    node: &Arc<Node>,
    partition: &PartitionHandle,
    flushed: &mut Stopwatch,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    let Some(log) = partition.log() else { return Ok(()) };

    // Folds store their state about once a minute, unless the topic cannot wait that long.
    let lag_max = log.stream().definition.schema.topic().duration("max.compaction.lag.ms");
    if lag_max.is_some_and(|lag| lag.max(FLUSH_INTERVAL_MIN) <= flushed.elapsed())
        && held_by_folds(node, log, |_| true) < log.view().sealed_end
    {
        *flushed = Stopwatch::start();
        let views = node.store.views();
        tokio::task::spawn_blocking(move || views.flush()).await??;
    }

    if partition.owner() == Some(node.cluster.me())
        && let Some(change) = next_point(node, log)
    {
        let change = HoldChange::Clean { stream: log.stream().id, partition: log.number(), change };
        node.meta.change(MetaCommand::Holds(change)).await?;
    }

    let cleanup = cleanup_of(&node.cluster, log);
    let point = cleanup.point;
    if log.view().has_reached(point)
        || held_by_folds(node, log, |view| cleanup.follows(view)) < point.end
    {
        return Ok(());
    }
    if log.view().sealed_end < point.end {
        return Ok(partition.seal_replica().await?);
    }
    let node = Arc::clone(node);
    let log = Arc::clone(log);
    Ok(tokio::task::spawn_blocking(move || log.compact(point, KEYS_MAX, &|| node.is_stopping()))
        .await??)
}

fn next_point(node: &Node, log: &PartitionLog) -> Option<CleanupChange> {
    let stream = log.stream();
    let topic = stream.definition.schema.topic();
    let cleanup = cleanup_of(&node.cluster, log);
    if !topic.is_compacted() || !log.view().has_reached(cleanup.point) {
        return None;
    }
    let at = node.cluster.clock().for_expiry()?;
    let segments = log.segment_summaries();
    // Most checks end here, without a look at the views.
    cleanup.next_point(topic, &segments, log.view().end, at)?;

    let newest = node.views.generations().iter().map(|served| served.view.id).max();
    let by_dataflows = node.cluster.known().holds.first_held(stream.id, log.number());
    let held = by_dataflows.into_iter().fold(held_by_folds(node, log, |_| true), Offset::min);
    let point = cleanup.next_point(topic, &segments, held, at)?;
    Some(CleanupChange::Compact { point, checked: newest.unwrap_or(ViewId(0)), at })
}

/// Returns the first offset that one of the selected folds has yet to store, or the end of the log.
fn held_by_folds(node: &Node, log: &PartitionLog, is_selected: impl Fn(ViewId) -> bool) -> Offset {
    let stream = Some(log.stream().id);
    let views = node.views.generations();
    let folds = views
        .iter()
        .map(|served| &served.view)
        .filter(|view| view.definition.folds == stream && is_selected(view.id));
    folds.map(|view| log.held_by(view.id).unwrap_or_default()).fold(log.view().end, Offset::min)
}

fn cleanup_of(cluster: &Cluster, log: &PartitionLog) -> Cleanup {
    cluster.known().holds.cleanup(log.stream().id, log.number())
}
