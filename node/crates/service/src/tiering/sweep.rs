//! The work of the meta leader: deleting the objects of uploads that expired, were replaced or
//! never ended, or whose stream is gone.

use std::time::Duration;

use alluvium_base::clock::Stopwatch;
use alluvium_connectors::TierClient;
use alluvium_core::ids::GroupId;

use super::{TierError, keys};
use crate::node::Node;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The interval of sweeps that no change of the catalog calls for. They find what a former owner
/// wrote after its upload had been given up.
const SWEEP_INTERVAL: Duration = Duration::from_secs(60 * 60);

pub(super) async fn run(node: &Node, client: &TierClient) {
    // The time of the last sweep, and the catalog's count of removals before it.
    let mut last: Option<(Stopwatch, u64)> = None;
    while !node.is_stopping() {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let tier = node.cluster.known().tier.clone();
        let is_done = last.as_ref().is_some_and(|(since, removals)| {
            since.elapsed() < SWEEP_INTERVAL && *removals == tier.removals
        });
        if is_done
            || tier.token == 0
            || node.cluster.owner(GroupId::META) != Some(node.cluster.me())
        {
            continue;
        }
        match sweep(node, client, tier.token).await {
            Ok(()) => last = Some((Stopwatch::start(), tier.removals)),
            Err(error) => tracing::debug!(%error, "cannot sweep tiered storage; will retry"),
        }
    }
}

async fn sweep(node: &Node, client: &TierClient, token: u64) -> Result<(), TierError> {
    let mut objects = client.list(&keys::root(token)).await?;
    // Every listed object's upload had begun by then, so this catalog knows its fate.
    node.meta.catch_up().await?;
    let live = node.cluster.known().tier.live_uploads();
    objects.retain(|key| keys::upload_of(key).is_some_and(|upload| !live.contains(&upload)));
    if !objects.is_empty() {
        // Queries that have pinned them end within this time.
        tokio::time::sleep(node.limits.query_timeout).await;
    }
    for key in objects {
        client.delete(key).await?;
    }
    Ok(())
}
