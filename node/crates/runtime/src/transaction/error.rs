//! The errors of transactions.

use std::time::Duration;

use super::CommitId;

/// The reason a lock or a commit failed. Nothing was written, except possibly after `InDoubt`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransactionError {
    /// An operator has ended the transaction.
    #[error("the transaction was rolled back by KILL TRANSACTION")]
    Killed,
    /// The transaction has exceeded this time limit.
    #[error("the transaction was rolled back after {0:?}; shorten it or raise transaction_timeout")]
    TimedOut(Duration),
    /// The transaction is the victim of a deadlock, in which it waited for a row of this table.
    #[error("deadlock detected while waiting for a row of \"{0}\"; run the transaction again")]
    Deadlock(String),
    /// A row of this table was not free in time.
    #[error("could not obtain lock on row in relation \"{0}\"; see system.transactions")]
    LockTimeout(String),
    /// A lock was lost, or a partition gave up waiting. The transaction may try to commit again.
    #[error("the transaction has lost a lock; run it again")]
    Refused,
    /// One of the transaction's streams no longer exists.
    #[error("a table or stream of the transaction was dropped, so nothing was written")]
    Dropped,
    /// A row of this size fits no message.
    #[error("a row of {0} bytes is too large to replicate; store smaller values")]
    RowTooLarge(usize),
    /// An owner has no space.
    #[error("the disk is full; free some space or drop a stream, then try again")]
    DiskFull,
    /// A partition could not be reached, for this reason.
    #[error("{0}; try again")]
    Unavailable(String),
    /// The outcome of this commit is not known yet.
    #[error("it is not known whether the transaction has committed; SHOW TRANSACTION '{0}' tells")]
    InDoubt(CommitId),
}
