//! A statement's access to what its session holds in the cluster.

use std::fmt::Debug;
use std::pin::Pin;
use std::time::Duration;

use alluvium_core::meta::sessions::{AdvisoryLock, SessionId};

use crate::error::SqlError;

/// The result of a request to the cluster.
pub type Reply<'a, T> = Pin<Box<dyn Future<Output = Result<T, SqlError>> + Send + 'a>>;

/// That whose end frees an advisory lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum LockScope {
    /// The session, which can also free the lock earlier.
    Session,
    /// The current transaction.
    Transaction,
}

/// The response to a lock that another session holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LockWait {
    /// Return false.
    Never,
    /// Wait, and fail after the timeout if there is one.
    UpTo(Option<Duration>),
}

/// The advisory locks and the temporary schema of a session.
pub trait SessionResources: Debug + Send + Sync {
    /// Returns the session's id.
    fn id(&self) -> SessionId;

    /// Takes a lock, which the session may hold already. Returns true if it was granted.
    fn lock(&self, lock: AdvisoryLock, scope: LockScope, wait: LockWait) -> Reply<'_, bool>;

    /// Undoes one grant of a lock for the session. Returns false if there was none.
    fn unlock(&self, lock: AdvisoryLock) -> bool;

    /// Frees all locks except those of the transaction.
    fn unlock_all(&self);

    /// Registers the session, so that its temporary schema can be created.
    fn claim_schema(&self) -> Reply<'_, ()>;

    /// Returns true once the session has claimed its schema.
    fn has_schema(&self) -> bool;

    /// Has a temporary table dropped at the end of the transaction.
    fn drop_with_transaction(&self, table: String);
}
