//! Takes the catalog through a commit that deletes events of streams.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use alluvium_base::clock::Stopwatch;
use alluvium_core::ids::GroupId;
use alluvium_core::meta::{Deletion, DeletionStep, MetaCommand, MetaOutcome};
use alluvium_core::transaction::{Status, Step, TransactionId};

use super::owners::{OWNER_WAIT_MAX, join_all};
use super::{TransactionError, Transactions};

/// The age from which the meta leader asks whether a pending deletion still has its coordinator.
const STALLED_AFTER: Duration = Duration::from_secs(1);

impl Transactions {
    /// Makes a deletion pending, and has its participants log that. No row may prepare before.
    pub(super) async fn prepare_deletion(
        &self,
        id: TransactionId,
        deletion: Arc<Deletion>,
    ) -> Result<(), TransactionError> {
        let step = DeletionStep::Prepare(Arc::clone(&deletion));
        let outcome = self.meta.change(MetaCommand::Deletion { id, step }).await;
        let outcome = outcome.map_err(|error| {
            TransactionError::Unavailable(format!("the catalog did not take the DELETE: {error}"))
        })?;
        if let MetaOutcome::AlterOutdated { name } = outcome {
            return Err(TransactionError::Unavailable(format!(
                "other transactions delete too many runs of events from \"{name}\""
            )));
        }
        if let MetaOutcome::WouldLoseHistory { view } = outcome {
            return Err(TransactionError::Unavailable(format!(
                "retention has just deleted events of view \"{view}\", which the DELETE would \
                 build again"
            )));
        }

        // Whoever reads the rows thereby learns that the catalog has this deletion.
        let serial = self.peers.cluster().known().deletions.serial;
        let mut calls = Vec::new();
        for &group in &deletion.participants {
            calls.push(self.log_step(group, id, Step::Announce(serial)));
        }
        for status in join_all(calls).await {
            if status? != Status::Unknown {
                return Err(TransactionError::Refused);
            }
        }
        Ok(())
    }

    /// Records the outcome of a deletion. If that fails, readers wait until the meta leader has.
    pub(super) async fn resolve_deletion(&self, id: TransactionId, step: DeletionStep) {
        if let Err(error) = self.meta.change(MetaCommand::Deletion { id, step }).await {
            tracing::warn!(%error, "the outcome of a DELETE is left to the meta leader");
        }
    }

    /// On the meta leader, takes over the deletions that stay pending. `ages` has the time since
    /// each was first seen.
    pub(super) async fn recover_deletions(
        self: &Arc<Self>,
        ages: &mut BTreeMap<TransactionId, Stopwatch>,
    ) {
        let cluster = self.peers.cluster();
        let known = cluster.known();
        let pending = &known.deletions.pending;
        ages.retain(|id, _| pending.contains_key(id));
        if cluster.owner(GroupId::META) != Some(cluster.me()) {
            return;
        }
        for (&id, deletion) in pending {
            let age = ages.entry(id).or_insert_with(Stopwatch::start).elapsed();
            if age < STALLED_AFTER || self.recovering.lock().contains(&id) {
                continue;
            }
            let open = self.list().await;
            let is_driven = open.iter().any(|it| it.holder.number == id.nonce && it.is_committing);
            if !is_driven || OWNER_WAIT_MAX < age {
                self.recover(id, deletion.participants.clone());
            }
        }
    }
}
