//! The work of every replica: replacing local segments with the stubs of tiered files.

use std::sync::Arc;

use alluvium_base::clock;
use alluvium_connectors::TierClient;
use alluvium_core::meta::TieredFile;
use alluvium_store::{PartitionLog, PartitionView, Segment};
use tokio::task::spawn_blocking;

use super::{TierError, keys};
use crate::node::Node;

/// The most files that one step takes.
const FILES_MAX: usize = 64;

/// Replaces the first run of segments that is due, and returns true if there was one.
pub(super) async fn step(
    node: &Node,
    client: &TierClient,
    log: &Arc<PartitionLog>,
) -> Result<bool, TierError> {
    let (tier, view, local) = (Arc::clone(&node.cluster.known().tier), log.view(), Arc::clone(log));
    let files = tier.files(log.group());
    let is_forgotten = |it: &Arc<Segment>| {
        it.tiered().is_some() && files.first().is_none_or(|file| it.end <= file.first)
    };
    if let Some(end) = view.segments.first().filter(|it| is_forgotten(it)).map(|it| it.end) {
        spawn_blocking(move || local.abandon_before(end)).await??;
        return Ok(false);
    }
    let oldest_kept = log.stream().definition.local_retention.map(|kept| clock::now().before(kept));
    let is_due = |file: &&TieredFile| {
        let is_stale = |it: &Arc<Segment>| {
            it.damage().is_some() || it.tiered().is_some_and(|it| it.upload < file.id)
        };
        let is_old =
            |it: &Arc<Segment>| it.tiered().is_none() && Some(it.newest_appended_at) <= oldest_kept;
        let covering = covering(&view, file);
        covering.iter().any(is_stale) || !covering.is_empty() && covering.iter().all(is_old)
    };
    let mut stubs = Vec::new();
    for file in files.iter().skip_while(|it| !is_due(it)).take_while(is_due).take(FILES_MAX) {
        stubs.push(client.read(&keys::stub(tier.token, file.id), None).await?);
    }
    drop(view);
    Ok(!stubs.is_empty() && spawn_blocking(move || local.evict(&stubs)).await??)
}

/// Returns the segments that have events of a file, or none until all of those are sealed here.
fn covering<'a>(view: &'a PartitionView, file: &TieredFile) -> &'a [Arc<Segment>] {
    let first = view.segments.partition_point(|segment| segment.end <= file.first);
    let end = view.segments.partition_point(|segment| segment.first < file.end);
    if file.end <= view.sealed_end { &view.segments[first..end] } else { &[] }
}
