//! Lets a backup take turns with the transactions that delete events and write rows.
//!
//! A backup must start again if such a transaction commits meanwhile. To be sure of its turn, it
//! locks all keys of each stream's first partition, where each of those transactions locks a key of
//! its own. Both take the streams in the order of their ids. A lock that is lost only costs the
//! backup another attempt.

use std::sync::Arc;
use std::time::Duration;

use alluvium_core::meta::access::caller::Caller;
use alluvium_core::stream::Stream;
use alluvium_core::transaction::ALL_KEYS;

use super::{Transaction, TransactionError, Transactions};

/// The time for which a backup waits for the commits on one stream. It outlasts a commit in doubt.
const COMMIT_WAIT_MAX: Duration = Duration::from_secs(30);

impl Transactions {
    /// Waits for the transactions that delete events and write rows. Later ones wait until the
    /// result is dropped. Returns `None` if the cluster version has no transactions.
    pub async fn hold_deletions(self: &Arc<Self>) -> Option<Arc<Transaction>> {
        let backup = self.open(&Caller::Unrestricted)?;
        let mut streams = Vec::from_iter(self.streams.catalog().values().cloned());
        streams.retain(|stream| !stream.definition.schema.is_table());
        streams.sort_by_key(|stream| stream.id);
        for stream in streams {
            let group = stream.groups[0];
            let locked = backup.lock_apart(&stream, group, ALL_KEYS, Some(COMMIT_WAIT_MAX)).await;
            if let Err(error) = locked {
                tracing::warn!(%error, "a backup cannot hold up the deletions from a stream");
            }
        }
        Some(backup)
    }
}

impl Transaction {
    /// Waits for a backup that holds the deletions from a stream. Later backups wait in turn, until
    /// the transaction ends.
    pub async fn await_backup(
        &self,
        stream: &Stream,
        timeout: Option<Duration>,
    ) -> Result<(), TransactionError> {
        match self.lock_apart(stream, stream.groups[0], self.holder.number, timeout).await {
            // The commit itself may not need this partition.
            Ok(_) | Err(TransactionError::Unavailable(_) | TransactionError::Dropped) => Ok(()),
            Err(error) => Err(error),
        }
    }
}
