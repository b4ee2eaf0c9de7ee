//! Locks rows and commits transactions for the SQL engine.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use alluvium_core::meta::access::caller::Caller;
use alluvium_core::partition::ProducerSequence;
use alluvium_core::stream::{Frontier, Stream};
use alluvium_formats::rows;
use alluvium_query::host::transactions::{
    Commit, LockOptions, Locked, OpenLoad, OpenTransaction, PendingWrite, StreamDeletion,
    TransactionHost,
};
use alluvium_query::{ErrorKind, SqlError, SqlState};
use alluvium_runtime::transaction::{
    PIECE_BYTES, Pieces, TableLoad, Transaction, TransactionError, Transactions,
};
use async_trait::async_trait;

use super::NodeHost;
use super::streams::append_error;
use crate::append::AppendService;

#[derive(Debug)]
struct NodeTransaction {
    transaction: Arc<Transaction>,
    appends: Arc<AppendService>,
    stamp: OnceLock<ProducerSequence>,
}

#[derive(Debug)]
struct NodeLoad(TableLoad);

impl TransactionHost for NodeHost {
    fn open_transaction(&self, user: &Caller) -> Option<Arc<dyn OpenTransaction>> {
        let transaction = self.transactions.as_ref()?.open(user)?;
        Some(Arc::new(NodeTransaction {
            transaction,
            appends: Arc::clone(&self.appends),
            stamp: OnceLock::new(),
        }))
    }
}

#[async_trait]
impl OpenTransaction for NodeTransaction {
    fn check(&self) -> Result<(), SqlError> {
        self.transaction.check().map_err(sql_error)
    }

    fn on_end(&self, free: Box<dyn FnOnce() + Send>) {
        self.transaction.on_end(free);
    }

    fn set_size(&self, rows: u64, bytes: u64) {
        self.transaction.set_size(rows, bytes);
    }

    fn set_stamp(&self, stamp: ProducerSequence) {
        self.stamp.get_or_init(|| stamp);
    }

    async fn lock(
        &self,
        table: &Arc<Stream>,
        hashes: Vec<u64>,
        options: LockOptions,
    ) -> Result<Locked, SqlError> {
        let locked = self.transaction.lock(table, hashes, options.timeout, options.delays_upserts);
        let (frontier, schema_version) = locked.await.map_err(sql_error)?;
        Ok(Locked { frontier, schema_version })
    }

    async fn lock_everywhere(
        &self,
        table: &Arc<Stream>,
        hashes: Vec<u64>,
        options: LockOptions,
    ) -> Result<(Frontier, Vec<u32>), SqlError> {
        let LockOptions { timeout, delays_upserts } = options;
        self.transaction
            .lock_everywhere(table, hashes, timeout, delays_upserts)
            .await
            .map_err(sql_error)
    }

    fn lock_mark(&self) -> u64 {
        self.transaction.lock_mark()
    }

    fn unlock_since(&self, mark: u64) {
        self.transaction.unlock_since(mark);
    }

    async fn await_backup(
        &self,
        stream: &Stream,
        timeout: Option<Duration>,
    ) -> Result<(), SqlError> {
        self.transaction.await_backup(stream, timeout).await.map_err(sql_error)
    }

    async fn commit(
        &self,
        writes: Vec<PendingWrite>,
        deletions: &[StreamDeletion],
    ) -> Result<Commit, SqlError> {
        // The engine has charged the quota. A large commit must leave budget for plain appends.
        let bytes: usize = writes.iter().flat_map(|write| &write.events).map(rows::own_bytes).sum();
        let admitted =
            self.appends.admit_patiently(&Caller::Unrestricted, bytes.min(PIECE_BYTES)).await;
        let _permit = admitted.map_err(append_error)?;

        let mut pieces = Pieces::default();
        let mut streams = Vec::with_capacity(writes.len());
        for PendingWrite { stream, events } in writes {
            self.transaction.encode(&mut pieces, &stream, events).map_err(sql_error)?;
            if let Some(stamp) = self.stamp.get() {
                pieces.stamp(&stream, *stamp);
            }
            streams.push(stream);
        }
        for StreamDeletion { stream, events } in deletions {
            pieces.delete(stream, events.clone());
        }

        let ends = match self.transaction.commit(pieces).await {
            Err(TransactionError::Refused) => return Ok(Commit::Retry),
            outcome => outcome.map_err(sql_error)?,
        };
        let frontier = |stream: &Arc<Stream>| {
            let partitions = stream.partitions();
            Frontier(partitions.filter_map(|(at, group)| Some((at, *ends.get(&group)?))).collect())
        };
        Ok(Commit::Done(streams.iter().map(frontier).collect()))
    }

    async fn begin_load(
        &self,
        table: &Arc<Stream>,
        row_count: u64,
        timeout: Option<Duration>,
    ) -> Result<Box<dyn OpenLoad>, SqlError> {
        let load = self.transaction.begin_load(table, row_count, timeout).await;
        Ok(Box::new(NodeLoad(load.map_err(sql_error)?)))
    }
}

#[async_trait]
impl OpenLoad for NodeLoad {
    async fn stage(&mut self, write: PendingWrite) -> Result<(), SqlError> {
        // A load takes no append budget, because the upserts that wait for it may have all of that.
        self.0.stage(&write.stream, write.events).await.map_err(sql_error)
    }

    async fn commit(self: Box<Self>) -> Result<(), SqlError> {
        let NodeLoad(load) = *self;
        load.commit().await.map_err(sql_error)
    }
}

impl NodeHost {
    pub(super) fn registry(&self) -> Result<&Transactions, SqlError> {
        self.transactions
            .as_deref()
            .ok_or_else(|| SqlError::internal("this host has no transactions"))
    }
}

pub(super) fn sql_error(error: TransactionError) -> SqlError {
    let reason = error.to_string();
    let (kind, state) = match error {
        TransactionError::Killed => (ErrorKind::Cancelled, SqlState::TransactionRollback),
        TransactionError::TimedOut(_) => (ErrorKind::Cancelled, SqlState::TransactionTimeout),
        TransactionError::Deadlock(_) => (ErrorKind::Unavailable, SqlState::DeadlockDetected),
        TransactionError::LockTimeout(_) => (ErrorKind::Unavailable, SqlState::LockNotAvailable),
        TransactionError::RowTooLarge(_) => (ErrorKind::InvalidArgument, SqlState::LimitExceeded),
        TransactionError::Refused => return SqlError::conflict(reason),
        TransactionError::Dropped => return SqlError::not_found(reason),
        TransactionError::DiskFull => return SqlError::exhausted(reason),
        TransactionError::Unavailable(_) => return SqlError::unavailable(reason),
        TransactionError::InDoubt(_) => return SqlError::in_doubt(reason),
    };
    SqlError::new(kind, reason).with_state(state)
}
