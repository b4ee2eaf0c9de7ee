//! The part of the host interface that locks rows and commits transactions.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use alluvium_core::meta::access::caller::Caller;
use alluvium_core::partition::ProducerSequence;
use alluvium_core::schema::DeletedEvents;
use alluvium_core::stream::{Frontier, Stream};
use alluvium_sql::error::SqlError;
use arrow::array::RecordBatch;
use async_trait::async_trait;

/// Opens transactions.
pub trait TransactionHost: Send + Sync {
    /// Opens a transaction of `user`, without contacting another node. Returns `None` if the
    /// cluster version has no transactions.
    fn open_transaction(&self, user: &Caller) -> Option<Arc<dyn OpenTransaction>>;
}

/// The cluster's side of a transaction. Dropping it releases its locks.
///
/// An owner keeps locks only in memory, so a transaction can lose them: to a failover, or to an
/// upsert of a locked row. A commit succeeds only if none was lost.
#[async_trait]
pub trait OpenTransaction: Debug + Send + Sync {
    /// Fails if an operator or the time limit has ended the transaction.
    fn check(&self) -> Result<(), SqlError>;

    /// Sets what to do when an operator or the time limit ends the transaction.
    fn on_end(&self, free: Box<dyn FnOnce() + Send>);

    /// Records the size of the uncommitted rows, for `system.transactions`.
    fn set_size(&self, rows: u64, bytes: u64);

    /// Makes the transaction a producer's batch, which commits only if it is next in sequence.
    /// A host without producers ignores this.
    fn set_stamp(&self, _stamp: ProducerSequence) {}

    /// Locks the rows whose primary keys have these [hashes](alluvium_formats::rows::key_hashes),
    /// whether they exist or not. A key may be locked already.
    async fn lock(
        &self,
        table: &Arc<Stream>,
        hashes: Vec<u64>,
        options: LockOptions,
    ) -> Result<Locked, SqlError>;

    /// Locks the same hashes in every partition. Returns a frontier after the writes of all who
    /// held them, and the schema version that each owner knows.
    async fn lock_everywhere(
        &self,
        table: &Arc<Stream>,
        hashes: Vec<u64>,
        options: LockOptions,
    ) -> Result<(Frontier, Vec<u32>), SqlError>;

    /// Returns a mark between the locks so far and later ones. All locks are after the mark 0.
    fn lock_mark(&self) -> u64;

    /// Frees the rows that were first locked after a mark.
    fn unlock_since(&self, mark: u64);

    /// Waits for a backup that a deletion from a stream, together with rows, would make start
    /// again. Call it before the commit, for the streams in the order of their ids.
    async fn await_backup(
        &self,
        stream: &Stream,
        timeout: Option<Duration>,
    ) -> Result<(), SqlError>;

    /// Commits events, which have the log schema of the definition that they come with. All keys
    /// in the events of a table must be locked. The deletions take effect with them. The commit
    /// goes on if the future is dropped.
    ///
    /// After an error of the kind `InDoubt` the outcome is unknown. After any other, nothing has
    /// changed.
    async fn commit(
        &self,
        writes: Vec<PendingWrite>,
        deletions: &[StreamDeletion],
    ) -> Result<Commit, SqlError>;

    /// Locks a whole table, for a load that commits apart from the transaction's other writes.
    /// `row_count` is its weight in a deadlock.
    async fn begin_load(
        &self,
        table: &Arc<Stream>,
        row_count: u64,
        timeout: Option<Duration>,
    ) -> Result<Box<dyn OpenLoad>, SqlError>;
}

/// Any number of events for one table, which the cluster keeps unseen until they commit together.
/// Dropping it discards them.
#[async_trait]
pub trait OpenLoad: Debug + Send + Sync {
    /// Adds events. After an error, the load must be dropped.
    async fn stage(&mut self, write: PendingWrite) -> Result<(), SqlError>;

    /// Commits all events. After an error of the kind `InDoubt` the outcome is unknown. After any
    /// other, nothing has changed.
    async fn commit(self: Box<Self>) -> Result<(), SqlError>;
}

/// How a lock is taken.
#[derive(Clone, Copy, Debug, Default)]
pub struct LockOptions {
    /// The longest wait for other transactions, after which the request fails with SQLSTATE 55P03.
    pub timeout: Option<Duration>,
    /// The time for which upserts of the rows wait for the transaction. Later ones break the lock.
    pub delays_upserts: Duration,
}

/// The state of a table when some of its rows were locked.
#[derive(Clone, Debug, Default)]
pub struct Locked {
    /// For each partition of the keys, an offset after all changes to their rows. The owner has
    /// confirmed its leadership for it.
    pub frontier: Frontier,
    /// The newest version of the schema under which one of the rows may have been written.
    pub schema_version: u32,
}

/// The events of a transaction for one stream or table.
#[derive(Clone, Debug)]
pub struct PendingWrite {
    /// The definition for which the events were built.
    pub stream: Arc<Stream>,
    /// The events in order. A batch can have any size.
    pub events: Vec<RecordBatch>,
}

/// The committed events that a transaction deletes from one stream.
#[derive(Clone, Debug)]
pub struct StreamDeletion {
    /// The stream.
    pub stream: Arc<Stream>,
    /// At least one event.
    pub events: DeletedEvents,
}

/// The result of an attempt to commit.
#[derive(Clone, Debug)]
pub enum Commit {
    /// The transaction has committed. Each write has a frontier that includes its events.
    Done(Vec<Frontier>),
    /// Nothing was written, because a lock was lost or a partition gave up waiting. The transaction
    /// keeps the locks that it still has. It may lock all its rows again, check them, and retry.
    Retry,
}
