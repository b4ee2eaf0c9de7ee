//! The beginning and the end of a client's transaction, for every protocol.

use std::sync::Arc;

use alluvium_core::meta::version::TRANSACTIONS;
use alluvium_core::stream::Frontier;
use alluvium_query::{Kept, SqlError, Transaction};

use super::StatementService;
use crate::client::ClientContext;

/// The maximum number of savepoints in a transaction.
pub const SAVEPOINTS_MAX: usize = 1_000;

/// What a client is told if a rollback has left rows behind.
pub const ROWS_KEPT: &str = "rows were kept that cannot be rolled back: a load above the size \
                             limit of a transaction takes effect at once, as does every write \
                             below cluster version 11";

/// A client's hold on its transaction. Dropping it rolls back, even if a statement that is still
/// stopping refers to the transaction.
#[derive(Debug)]
pub struct TransactionGuard(Arc<Transaction>);

impl TransactionGuard {
    /// Returns the transaction that the client's statements share.
    pub fn shared(&self) -> &Arc<Transaction> {
        &self.0
    }

    /// Rolls back because of `cause`. If rows remain, returns the error to report in its place,
    /// which does not invite a retry.
    pub fn abort(&self, cause: &dyn std::fmt::Display) -> Option<SqlError> {
        self.0.roll_back().rows.then(|| SqlError::in_doubt(format!("{cause}; {ROWS_KEPT}")))
    }
}

impl Drop for TransactionGuard {
    fn drop(&mut self) {
        let _ = self.0.roll_back();
    }
}

/// Returns the outcome of a rollback that a client has requested: an error if rows were kept, or a
/// warning if changes of the catalog were.
pub fn rollback_outcome(kept: Kept) -> Result<Option<&'static str>, SqlError> {
    if kept.rows {
        return Err(SqlError::unsupported(ROWS_KEPT));
    }
    Ok(kept.catalog.then_some("changes of the catalog took effect at once and are not rolled back"))
}

impl StatementService {
    /// Begins a transaction. It holds nothing until its first write or lock.
    pub fn begin(&self, by: &ClientContext) -> TransactionGuard {
        TransactionGuard(self.engine_of(by).begin())
    }

    /// Like [`Self::begin`], but fails if the cluster cannot make the transaction atomic yet.
    pub fn begin_atomic(&self, by: &ClientContext) -> Result<TransactionGuard, SqlError> {
        let version = self.engine.host().cluster_version();
        if version < TRANSACTIONS {
            return Err(SqlError::unsupported(format!(
                "transactions need cluster version {TRANSACTIONS}, and this cluster has {version}; \
                 upgrade every node and unset hold_cluster_version"
            )));
        }
        Ok(self.begin(by))
    }

    /// Commits a transaction and returns the frontier of each stream that it has written.
    ///
    /// A commit needs no permit, because all permits may belong to statements that wait for its
    /// locks. It runs to its end even if the client leaves.
    pub async fn commit(
        &self,
        by: &ClientContext,
        transaction: TransactionGuard,
    ) -> Result<Vec<(String, Frontier)>, SqlError> {
        if !transaction.0.needs_commit() {
            transaction.0.check().map_err(|error| transaction.abort(&error).unwrap_or(error))?;
            return Ok(Vec::new());
        }
        let engine = self.engine_of(by).within(Some(Arc::clone(&transaction.0)), Arc::default());
        let task = self.runtime.spawn(async move {
            let committed = engine.commit().await;
            committed.map_err(|error| transaction.abort(&error).unwrap_or(error))
        });
        let reason = "the commit ended unexpectedly and may have taken effect; see the node's log";
        task.await.unwrap_or_else(|_| Err(SqlError::in_doubt(reason)))
    }
}
