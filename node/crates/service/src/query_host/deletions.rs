//! Brings the catalog up to the rows that a read has seen (ADR 0016).
//!
//! A deletion is pending in the catalog before any row of its transaction prepares, and whoever can
//! read such a row has heard the deletion's number. Other reads need no request.

use std::time::Duration;

use alluvium_core::ids::StreamId;
use alluvium_query::host::HostError;
use alluvium_runtime::cluster::ClusterSnapshot;

use super::NodeHost;

/// The longest wait for the outcome of a deletion. It covers the recovery of a lost coordinator.
const WAIT_MAX: Duration = Duration::from_secs(30);

impl NodeHost {
    pub(super) async fn settle_deletions(&self, streams: &[StreamId]) -> Result<(), HostError> {
        let known = self.cluster.known();
        if self.cluster.heard_deletion() <= known.deletions.serial
            && known.deletions.pending_in(streams).is_empty()
            && self.serves_deletions(&known, streams)
        {
            return Ok(());
        }
        let waited = tokio::time::timeout(WAIT_MAX, Box::pin(self.wait_for(streams))).await;
        waited.map_err(|_| HostError::Unavailable {
            reason: "a transaction that deletes from the stream is not decided yet; try again"
                .into(),
        })?
    }

    async fn wait_for(&self, streams: &[StreamId]) -> Result<(), HostError> {
        if self.cluster.known().deletions.serial < self.cluster.heard_deletion() {
            let caught_up = self.meta.catch_up().await;
            caught_up.map_err(|error| HostError::Unavailable { reason: error.to_string() })?;
        }

        // The read has no rows of transactions that prepare from now on.
        let mut changes = self.cluster.changes();
        for id in self.cluster.known().deletions.pending_in(streams) {
            let is_resolved = |_: &u64| !self.cluster.known().deletions.pending.contains_key(&id);
            changes.wait_for(is_resolved).await.map_err(|_| stopping())?;
        }

        // Statements get the catalog only once the node has reconciled its streams and views.
        let known = self.cluster.known();
        let mut changes = self.views.changes();
        let served = changes.wait_for(|()| self.serves_deletions(&known, streams)).await;
        served.map(drop).map_err(|_| stopping())
    }

    fn serves_deletions(&self, known: &ClusterSnapshot, streams: &[StreamId]) -> bool {
        streams.iter().all(|id| {
            let Some(version) = known.versions_with_deletions.get(id) else { return true };
            let (served, _) = self.views.catalogs();
            let stream = served.values().find(|stream| stream.id == *id);
            stream.is_none_or(|stream| *version <= stream.definition.schema.version())
        })
    }
}

fn stopping() -> HostError {
    HostError::Unavailable { reason: "the node is stopping".into() }
}
