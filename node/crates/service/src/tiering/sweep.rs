//! The work of the meta leader: deleting the objects of uploads that expired, were replaced or
//! never ended, or whose stream is gone.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use alluvium_base::clock::Stopwatch;
use alluvium_core::ids::GroupId;
use alluvium_core::meta::TierCatalog;

use super::ownership::Standing;
use super::{TierError, Tiering, keys};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The pause after a failure.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// The interval of listings that no change of the catalog calls for. They find what a former owner
/// wrote after its upload had been given up.
const LISTING_INTERVAL_MAX: Duration = Duration::from_secs(60 * 60);

/// The most listings within one `query_timeout`.
const LISTINGS_PER_TIMEOUT: u32 = 10;

/// The most objects that are deleted on one confirmation that the directory is this cluster's.
const DELETIONS_MAX: usize = 1_000;

#[derive(Default)]
struct Sweep {
    /// The time of the last listing, and the catalog's count of removals before it.
    listed: Option<(Stopwatch, u64)>,
    /// The objects that the catalog does not need, each with the time since that was found.
    unneeded: BTreeMap<String, Stopwatch>,
    /// True until the directory has been checked for being empty, after a listing or a deletion.
    may_be_empty: bool,
}

pub(super) async fn run(tiering: Tiering<'_>) {
    let node = tiering.node;
    let mut sweep = Sweep::default();
    let is_in_charge = || {
        node.cluster.owner(GroupId::META) == Some(node.cluster.me())
            && node.cluster.known().tier.token != 0
    };
    while node.pause(CHECK_INTERVAL).await {
        if !is_in_charge() {
            sweep = Sweep::default();
            node.wait_for_cluster(is_in_charge).await;
        } else if let Err(error) = sweep.step(tiering).await {
            tracing::debug!(%error, "cannot sweep tiered storage; will retry");
            node.pause(RETRY_DELAY).await;
        }
    }
}

impl Sweep {
    async fn step(&mut self, tiering: Tiering<'_>) -> Result<(), TierError> {
        let timeout = tiering.node.limits.query_timeout;
        let tier = Arc::clone(&tiering.node.cluster.known().tier);
        let is_due = self.listed.as_ref().is_none_or(|(since, removals)| {
            LISTING_INTERVAL_MAX <= since.elapsed()
                || *removals != tier.removals && timeout / LISTINGS_PER_TIMEOUT <= since.elapsed()
        });
        if is_due {
            self.list(tiering, &tier).await?;
        }
        // Queries that have pinned an object end within the timeout.
        let due = self.unneeded.iter().filter(|(_, since)| timeout <= since.elapsed());
        let due = Vec::from_iter(due.take(DELETIONS_MAX).map(|(key, _)| key.clone()));
        if !due.is_empty() {
            self.delete(tiering, due).await?;
        }
        if self.may_be_empty && self.unneeded.is_empty() {
            release_if_empty(tiering).await?;
            self.may_be_empty = false;
        }
        Ok(())
    }

    async fn list(&mut self, tiering: Tiering<'_>, tier: &TierCatalog) -> Result<(), TierError> {
        let objects = tiering.client.list(&keys::root(tier.token)).await?;
        // Every listed object's upload had begun by then, so this catalog knows its fate.
        tiering.node.meta.catch_up().await?;
        let live = tiering.node.cluster.known().tier.live_uploads();
        for key in objects {
            if keys::upload_of(&key).is_some_and(|upload| !live.contains(&upload)) {
                self.unneeded.entry(key).or_insert_with(Stopwatch::start);
            }
        }
        self.listed = Some((Stopwatch::start(), tier.removals));
        self.may_be_empty = true;
        Ok(())
    }

    async fn delete(&mut self, tiering: Tiering<'_>, due: Vec<String>) -> Result<(), TierError> {
        let standing = tiering.ownership.renew().await?;
        // An object of a former owner can have an id that this cluster has since given out.
        tiering.node.meta.catch_up().await?;
        tiering.ownership.check_no_suspect()?;
        let live = tiering.node.cluster.known().tier.live_uploads();
        for key in due {
            let is_unneeded = keys::upload_of(&key).is_some_and(|upload| !live.contains(&upload));
            if standing == Standing::Held && is_unneeded {
                tiering.client.delete(key.clone()).await?;
            }
            self.unneeded.remove(&key);
        }
        self.may_be_empty = true;
        Ok(())
    }
}

/// Deletes the owner's records if nothing else is left, so that an unused store is empty.
async fn release_if_empty(tiering: Tiering<'_>) -> Result<(), TierError> {
    let tier = Arc::clone(&tiering.node.cluster.known().tier);
    if !tier.is_unused() {
        return Ok(());
    }
    let objects = tiering.client.list(&keys::root(tier.token)).await?;
    if objects.is_empty() || objects.iter().any(|key| keys::upload_of(key).is_some()) {
        return Ok(());
    }
    tiering.ownership.renew().await?;
    Ok(tiering.client.release(tiering.ownership.directory(&tier)).await?)
}
