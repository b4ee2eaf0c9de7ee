//! Decides whether this node may write and delete in its cluster's directory of the store.
//!
//! A copy of a node has the same catalog, and so the same directory. Two records there tell them
//! apart ([`TierClient::owner`] and [`TierClient::lease`]):
//!
//! - The *owner* is a cluster id. A recovered copy has another one.
//! - A node's *lease* counts its renewals, as does a file in its data directory. A copy that is
//!   started as it is has the same ids, but its count has fallen behind. While the original is
//!   stopped the counts are equal, and only that file shows that it has been copied.
//!
//! A node that has seen a sign of being a copy enters itself in the catalog as a *suspect*. While
//! the lease of a suspect lasts, its cluster deletes nothing, and no member gets its first lease.
//! That restrains the nodes that join a copy, also after the copied ones have been removed.
//!
//! A store without the directory is the wrong store, unless the cluster has no files yet.

use std::sync::Arc;
use std::time::Duration;

use alluvium_base::clock::{self, Stopwatch};
use alluvium_connectors::{TierClient, TierDirectory, TierLease};
use alluvium_core::ids::{GroupId, NodeId};
use alluvium_core::meta::version::TIER_SUSPECTS;
use alluvium_core::meta::{MetaCommand, TierCatalog, TierChange};
use alluvium_core::time::Time;
use alluvium_runtime::cluster::Cluster;
use alluvium_runtime::meta::MetaHandle;
use alluvium_store::{LocalLease, Store};
use tokio::sync::Mutex;
use tokio::task::spawn_blocking;

use super::{TierError, keys};

/// The interval at which an idle node renews its lease. An older copy of it is never accepted.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(30);

/// The longest time for which a source or sink waits for the store before it starts.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

const RECOVERED_FROM: &str = "the cluster from which this was recovered";
const COPIED_FROM: &str = "the data directory from which this was copied";

/// This node's hold on the directory.
pub(super) struct Ownership<'a> {
    cluster: &'a Cluster,
    meta: &'a MetaHandle,
    store: &'a Arc<Store>,
    client: &'a TierClient,
    tenure: Mutex<Option<Tenure>>,
    /// The time since a node that needs no lease has looked for that of an original.
    looked: Mutex<Option<Stopwatch>>,
}

/// The time for which this process has held its lease.
struct Tenure {
    since: Time,
    renewed: Stopwatch,
}

/// The state of a directory that no other cluster has a claim to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Standing {
    /// It is this cluster's, and this node has just renewed its lease.
    Held,
    /// It does not exist, and the catalog has no files.
    Vacant,
}

impl<'a> Ownership<'a> {
    pub(super) fn new(
        cluster: &'a Cluster,
        meta: &'a MetaHandle,
        store: &'a Arc<Store>,
        client: &'a TierClient,
    ) -> Ownership<'a> {
        Ownership {
            cluster,
            meta,
            store,
            client,
            tenure: Mutex::default(),
            looked: Mutex::default(),
        }
    }

    /// Renews the lease if the cluster has files and a renewal is due.
    pub(super) async fn check(&self) -> Result<(), TierError> {
        let tier = self.catalog();
        let mut tenure = self.tenure.lock().await;
        if tier.is_unused() {
            // The sweep gives the directory up.
            *tenure = None;
        }
        let is_fresh = |tenure: &Tenure| tenure.renewed.elapsed() < RENEWAL_INTERVAL;
        if tier.token == 0 || tenure.as_ref().is_some_and(is_fresh) {
            return Ok(());
        }
        let is_held = tenure.is_some();
        drop(tenure);
        if tier.has_files() || tier.suspects().next().is_some() {
            self.renew().await?;
        } else if !is_held && let Err(error) = self.look_for_original(&tier).await {
            tracing::debug!(%error, "cannot read the lease in tiered storage; will retry");
        }
        Ok(())
    }

    /// Fails if the catalog has a suspect. The cluster must not delete anything then.
    pub(super) fn check_no_suspect(&self) -> Result<(), TierError> {
        let tier = self.catalog();
        let Some(suspect) = tier.suspects().next() else { return Ok(()) };
        Err(TierError::Suspected(format!(
            "node {} may run on a copy or a snapshot of a data directory; if no other copy of this \
             cluster will run again, take the objects over with: {}",
            suspect.0,
            self.directory(&tier).claim_command(&self.client.url)
        )))
    }

    /// Confirms with the store that this node may change the directory. Precedes every change.
    pub(super) async fn renew(&self) -> Result<Standing, TierError> {
        let tier = self.catalog();
        if tier.token == 0 {
            return Ok(Standing::Vacant);
        }
        let mut tenure = self.tenure.lock().await;
        let standing = self.confirm(&tier, &mut tenure).await;
        if matches!(standing, Err(TierError::NotOwner(_))) {
            *tenure = None;
        }
        standing
    }

    /// Creates a vacant directory for an upload that has begun. Returns false if another upload
    /// goes first.
    pub(super) async fn start_directory(&self, upload: u64) -> Result<bool, TierError> {
        self.meta.catch_up().await?;
        let tier = self.catalog();
        if tier.may_start_directory(upload) {
            self.client.claim(self.directory(&tier)).await?;
        }
        Ok(self.renew().await? == Standing::Held)
    }

    /// Returns the cluster's directory.
    pub(super) fn directory(&self, tier: &TierCatalog) -> TierDirectory {
        TierDirectory { token: tier.token, cluster: self.cluster.numeric_id() }
    }

    fn catalog(&self) -> Arc<TierCatalog> {
        Arc::clone(&self.cluster.known().tier)
    }

    async fn confirm(
        &self,
        tier: &TierCatalog,
        tenure: &mut Option<Tenure>,
    ) -> Result<Standing, TierError> {
        let directory = self.directory(tier);
        let mut owner = self.client.owner(directory).await?;
        if owner.is_none() {
            // An earlier release has written the directory, or the record is lost, or the store is
            // not the right one. A process that has held the lease knows that its store is.
            if tenure.is_none() && tier.is_inherited() {
                return Err(self.refusal(directory, RECOVERED_FROM));
            }
            let is_right_store = tenure.is_some() && (tier.has_files() || tier.is_inherited())
                || self.has_uploads(directory).await?;
            if !is_right_store {
                return self.absence(directory, tier);
            }
            self.client.claim(directory).await?;
            owner = self.client.owner(directory).await?;
        }
        match owner {
            Some(owner) if owner == format!("{:032x}", directory.cluster) => {}
            Some(owner) => return Err(self.refusal(directory, &format!("cluster {owner}"))),
            // The sweep has just given it up.
            None => return self.absence(directory, tier),
        }
        self.renew_lease(directory, tenure).await?;
        Ok(Standing::Held)
    }

    async fn renew_lease(
        &self,
        directory: TierDirectory,
        tenure: &mut Option<Tenure>,
    ) -> Result<(), TierError> {
        let me = self.cluster.me();
        let found = self.client.lease(directory, me).await?;
        let own = self.local_lease().await?;
        let held_since = tenure.as_ref().map(|tenure| tenure.since);
        // A claim ends all leases, and so admits a copy.
        let may_be_of_original = held_since.is_none() && found.is_some();
        if may_be_of_original && own.is_copy {
            return self.refuse_copy(directory, COPIED_FROM).await;
        }
        let Some(renewals) = next_renewal(own.renewals, held_since, found) else {
            return self.refuse_copy(directory, "a newer copy of this node's data directory").await;
        };
        // Another volume is no proof of a copy, so the node goes on, but as a suspect.
        if may_be_of_original && own.is_on_other_volume {
            self.enter_as_suspect().await?;
        }
        // A node without a lease has no evidence of its own, and relies on that of the others.
        if found.is_none() {
            self.meta.catch_up().await?;
        }
        let suspect = self.review_suspects(directory).await?;
        if let Some(suspect) = suspect.filter(|_| found.is_none()) {
            return Err(self.refusal(directory, &original_of(suspect)));
        }
        // The disk goes first, so that a crash never leaves it behind the store.
        let store = Arc::clone(self.store);
        spawn_blocking(move || store.set_lease_renewals(renewals)).await??;
        let since = held_since.unwrap_or_else(clock::now);
        self.client.write_lease(directory, me, TierLease { renewals, since }).await?;
        *tenure = Some(Tenure { since, renewed: Stopwatch::start() });
        Ok(())
    }

    /// Returns whose the directory is, if the store shows that it is not this node's. Only reads.
    async fn other_holder(&self, tier: &TierCatalog) -> Result<Option<String>, TierError> {
        let directory = self.directory(tier);
        match self.client.owner(directory).await? {
            Some(owner) if owner != format!("{:032x}", directory.cluster) => {
                return Ok(Some(format!("cluster {owner}")));
            }
            None if tier.is_inherited() => return Ok(Some(RECOVERED_FROM.to_owned())),
            Some(_) | None => {}
        }
        // A renewal writes the disk first, so in this order a node is never behind its own lease.
        if let Some(found) = self.client.lease(directory, self.cluster.me()).await? {
            let own = self.local_lease().await?;
            let is_copy = own.is_copy || own.renewals < found.renewals;
            return Ok(is_copy.then(|| COPIED_FROM.to_owned()));
        }
        for suspect in tier.suspects() {
            if self.client.lease(directory, suspect).await?.is_some() {
                return Ok(Some(original_of(suspect)));
            }
        }
        Ok(None)
    }

    /// Enters this node as a suspect if another holds its lease. A cluster without files renews no
    /// lease, but would delete what its original uploads later.
    async fn look_for_original(&self, tier: &TierCatalog) -> Result<(), TierError> {
        let mut looked = self.looked.lock().await;
        if looked.as_ref().is_some_and(|looked| looked.elapsed() < RENEWAL_INTERVAL) {
            return Ok(());
        }
        *looked = Some(Stopwatch::start());
        if self.other_holder(tier).await?.as_deref() == Some(COPIED_FROM) {
            self.enter_as_suspect().await?;
        }
        Ok(())
    }

    /// Refuses this node, whose data directory is a copy, and tells the rest of its cluster.
    async fn refuse_copy(&self, directory: TierDirectory, holder: &str) -> Result<(), TierError> {
        if let Err(error) = self.enter_as_suspect().await {
            tracing::debug!(%error, "cannot record that this node is a copy; will retry");
        }
        Err(self.refusal(directory, holder))
    }

    async fn enter_as_suspect(&self) -> Result<(), TierError> {
        let me = self.cluster.me();
        let is_entered = self.catalog().suspects().any(|suspect| suspect == me);
        if is_entered || self.cluster.known().version < TIER_SUSPECTS {
            return Ok(());
        }
        self.change(TierChange::Suspect(me)).await
    }

    /// Clears the suspects whose leases have ended, and returns one of the others.
    async fn review_suspects(&self, directory: TierDirectory) -> Result<Option<NodeId>, TierError> {
        let mut remaining = None;
        for suspect in Vec::from_iter(self.catalog().suspects()) {
            match self.client.lease(directory, suspect).await? {
                Some(_) => remaining = Some(suspect),
                None => self.change(TierChange::Clear(suspect)).await?,
            }
        }
        Ok(remaining)
    }

    async fn change(&self, change: TierChange) -> Result<(), TierError> {
        self.meta.change(MetaCommand::Tier { group: GroupId::META, change }).await?;
        Ok(())
    }

    async fn local_lease(&self) -> Result<LocalLease, TierError> {
        let store = Arc::clone(self.store);
        Ok(spawn_blocking(move || store.local_lease()).await??)
    }

    async fn has_uploads(&self, directory: TierDirectory) -> Result<bool, TierError> {
        let objects = self.client.list(&directory.to_string()).await?;
        Ok(objects.iter().any(|key| keys::upload_of(key).is_some()))
    }

    /// Judges a store that does not have the directory.
    fn absence(&self, directory: TierDirectory, tier: &TierCatalog) -> Result<Standing, TierError> {
        if !tier.has_files() {
            return Ok(Standing::Vacant);
        }
        let url = &self.client.url;
        Err(TierError::NotOwner(format!(
            "{url} does not have directory {directory} with this cluster's files; correct \
             --tier-url, or if they are gone for good, run: {} --empty",
            directory.claim_command(url)
        )))
    }

    fn refusal(&self, directory: TierDirectory, holder: &str) -> TierError {
        TierError::NotOwner(format!(
            "directory {directory} belongs to {holder}; if that will never run again, take the \
             objects over with: {}",
            directory.claim_command(&self.client.url)
        ))
    }
}

/// Returns the evidence and the remedy if this node is a copy of one that may still run.
pub(crate) async fn copy_notice(
    cluster: &Cluster,
    meta: &MetaHandle,
    store: &Arc<Store>,
    client: Option<&TierClient>,
) -> Option<String> {
    let ownership = Ownership::new(cluster, meta, store, client?);
    let tier = ownership.catalog();
    if tier.token == 0 {
        return None;
    }
    let lookup = tokio::time::timeout(LOOKUP_TIMEOUT, ownership.other_holder(&tier)).await;
    let holder = if let Ok(Ok(holder)) = lookup {
        holder?
    } else {
        // Without the store, only the disk can show a copy.
        let own = ownership.local_lease().await.ok()?;
        (own.is_copy && tier.has_files()).then(|| COPIED_FROM.to_owned())?
    };
    Some(ownership.refusal(ownership.directory(&tier), &holder).to_string())
}

fn original_of(suspect: NodeId) -> String {
    format!("the data directory of which node {} may be a copy", suspect.0)
}

/// Returns the count for the next renewal of a lease, or `None` if another copy of the node has it.
///
/// A snapshot that starts before the original's next renewal has the same count, so both renew.
/// The process that has held the lease for longer then takes it back.
fn next_renewal(own: u64, held_since: Option<Time>, found: Option<TierLease>) -> Option<u64> {
    match found {
        Some(found) if own < found.renewals => {
            let is_senior = held_since.is_some_and(|since| since < found.since);
            is_senior.then_some(found.renewals.saturating_add(1))
        }
        Some(_) | None => Some(own.saturating_add(1)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_stays_with_the_newest_disk_or_the_senior_process() {
        let found = Some(TierLease { renewals: 5, since: Time(100) });
        for (case, own, held_since, found, expected) in [
            ("the first lease", 0, None, None, Some(1)),
            ("a restart", 5, None, found, Some(6)),
            ("a crash before the store was written", 6, None, found, Some(7)),
            ("an older copy", 4, None, found, None),
            ("the original, after a fresh copy has renewed", 4, Some(Time(99)), found, Some(6)),
            ("that copy, after the original has renewed", 4, Some(Time(101)), found, None),
        ] {
            assert_eq!(next_renewal(own, held_since, found), expected, "{case}");
        }
    }
}
