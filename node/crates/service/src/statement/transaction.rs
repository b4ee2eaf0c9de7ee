//! The beginning and the end of a client's transaction, for every protocol.

use std::sync::Arc;

use alluvium_core::meta::version::TRANSACTIONS;
use alluvium_core::stream::Frontier;
use alluvium_query::{ErrorKind, Kept, KeptCause, SqlError, Transaction};

use super::{StatementError, StatementService};
use crate::client::ClientContext;

/// The maximum number of savepoints in a transaction.
pub const SAVEPOINTS_MAX: usize = 1_000;

const CATALOG_KEPT: &str = "changes of the catalog took effect at once and are not rolled back";
const FILES_KEPT: &str = "files that COPY has written are not rolled back";
const BOTH_KEPT: &str =
    "changes of the catalog and files that COPY has written are not rolled back";

/// A client's hold on its transaction. Dropping it rolls back, even if a statement that is still
/// stopping refers to the transaction.
#[derive(Debug)]
pub struct TransactionGuard(Arc<Transaction>);

impl TransactionGuard {
    /// Returns the transaction that the client's statements share.
    pub fn shared(&self) -> &Arc<Transaction> {
        &self.0
    }

    /// Rolls back because of an error, and adds to it what was kept. If that includes rows, the
    /// result does not invite a retry.
    pub fn abort(&self, error: StatementError) -> StatementError {
        if let StatementError::Sql(error) = error {
            return self.abort_sql(error).into();
        }
        let kept = self.0.roll_back();
        if kept.rows.is_none() {
            return error;
        }
        if matches!(error, StatementError::Cancelled) {
            return self.abort_sql(SqlError::cancelled()).into();
        }
        SqlError::in_doubt(format!("{error}{}", kept_suffix(kept))).into()
    }

    fn abort_sql(&self, error: SqlError) -> SqlError {
        let kept = self.0.roll_back();
        let error = error.with_suffix(&kept_suffix(kept));
        let invites_retry =
            matches!(error.kind(), ErrorKind::Unavailable | ErrorKind::ResourceExhausted);
        if invites_retry && kept.rows.is_some() {
            SqlError::in_doubt(error.to_string())
        } else {
            error
        }
    }
}

impl Drop for TransactionGuard {
    fn drop(&mut self) {
        let _ = self.0.roll_back();
    }
}

/// Returns the outcome of a rollback that a client has requested: an error if rows were kept, or a
/// warning if changes of the catalog or files were.
pub fn rollback_outcome(kept: Kept) -> Result<Option<&'static str>, SqlError> {
    if let Some(cause) = kept.rows {
        return Err(SqlError::unsupported(rows_kept(cause)));
    }
    Ok(warning(kept))
}

/// Returns what to add to the message of an error that has rolled a transaction back.
#[must_use]
pub fn kept_suffix(kept: Kept) -> String {
    let rows = kept.rows.map(|cause| format!("; {}", rows_kept(cause))).unwrap_or_default();
    rows + &warning(kept).map(|warning| format!("; {warning}")).unwrap_or_default()
}

fn warning(kept: Kept) -> Option<&'static str> {
    match (kept.catalog, kept.files) {
        (true, true) => Some(BOTH_KEPT),
        (true, false) => Some(CATALOG_KEPT),
        (false, true) => Some(FILES_KEPT),
        (false, false) => None,
    }
}

fn rows_kept(cause: KeptCause) -> String {
    format!("rows were kept that cannot be rolled back: {}", cause.reason())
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
            transaction.0.check().map_err(|error| transaction.abort_sql(error))?;
            return Ok(Vec::new());
        }
        let engine = self.engine_of(by).within(Some(Arc::clone(&transaction.0)), Arc::default());
        let task = self.runtime.spawn(async move {
            let committed = engine.commit().await;
            committed.map_err(|error| transaction.abort_sql(error))
        });
        let reason = "the commit ended unexpectedly and may have taken effect; see the node's log";
        task.await.unwrap_or_else(|_| Err(SqlError::in_doubt(reason)))
    }
}
