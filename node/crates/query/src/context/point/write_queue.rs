//! The executions of one point plan that wait to commit together.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use alluvium_formats::value::Value;
use alluvium_sql::error::SqlError;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::context::keyed_values::Key;
use crate::context::{Context, QueryResult};

/// The number of concurrent executions from which they queue. Fewer would rarely share a partition.
const CROWD_MIN: usize = 8;

/// The result of a statement, or `None` if nothing was written and it must run alone.
pub(crate) type Outcome = Result<Option<QueryResult>, SqlError>;

#[derive(Debug, Default)]
pub(crate) struct WriteQueue {
    /// The executions outside transactions, whether they have queued or not.
    running: AtomicUsize,
    waiting: Mutex<Vec<QueuedWrite>>,
    /// Is held while a batch is written.
    pub turn: tokio::sync::Mutex<()>,
}

/// The values of a statement that writes one row.
#[derive(Debug)]
pub(crate) struct RowWrite {
    pub key: Key,
    /// The row of an `INSERT`, to which the table's rules have been applied.
    pub proposed: Vec<Value>,
    /// The constants and parameters of its assignments.
    pub cells: Vec<Value>,
}

/// A statement that waits for its group.
#[derive(Debug)]
pub(crate) struct QueuedWrite {
    pub context: Context,
    pub write: Arc<RowWrite>,
    pub reply: oneshot::Sender<Outcome>,
}

/// Counts an execution until it is dropped.
pub(crate) struct Running<'a>(&'a AtomicUsize);

impl WriteQueue {
    pub fn enter(&self) -> Running<'_> {
        self.running.fetch_add(1, Ordering::Relaxed);
        Running(&self.running)
    }

    pub fn is_crowded(&self) -> bool {
        CROWD_MIN <= self.running.load(Ordering::Relaxed)
    }

    /// Adds a write. Returns true if it is the first of a batch.
    pub fn push(&self, write: QueuedWrite) -> bool {
        let mut waiting = self.waiting.lock();
        waiting.push(write);
        waiting.len() == 1
    }

    /// Ends the batch, and returns its writes.
    pub fn take(&self) -> Vec<QueuedWrite> {
        std::mem::take(&mut *self.waiting.lock())
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}
