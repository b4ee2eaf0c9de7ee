//! The statements that are running on this node: admission, `system.queries` and `KILL QUERY`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use alluvium_base::clock::{self, Stopwatch};
use alluvium_base::config::Limits;
use alluvium_core::meta::access::caller::Caller;
use alluvium_core::time::Time;
use alluvium_formats::rows::own_bytes;
use alluvium_formats::sql::redact::redacted;
use alluvium_query::SqlError;
use arrow::record_batch::RecordBatch;
use parking_lot::Mutex;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};

use super::StatementError;
use crate::client::{ClientContext, Protocol};

/// The maximum number of concurrent statements on a node. It is far above the number of cores, but
/// low enough to leave each statement a useful share of the query memory.
pub const RUNNING_MAX: usize = 256;

/// The maximum length of the statement text in `system.queries`.
const TEXT_BYTES_MAX: usize = 1_000;

/// The statements that are running on this node.
#[derive(Debug)]
pub struct StatementRegistry {
    limits: Limits,
    permits: Arc<Semaphore>,
    running: Mutex<BTreeMap<u64, Arc<StatementInfo>>>,
    next_id: AtomicU64,
}

/// The state of a running statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StatementState {
    /// The statement is being planned or is waiting for its read snapshot.
    Planning,
    /// The result schema is known, and rows are produced as the client consumes them.
    Streaming,
    /// Cancellation has been requested.
    Stopping,
}

impl StatementState {
    /// Returns the value of the `state` column in `system.queries`.
    pub fn name(self) -> &'static str {
        match self {
            StatementState::Planning => "planning",
            StatementState::Streaming => "answering",
            StatementState::Stopping => "stopping",
        }
    }
}

/// The registry's record of a running statement.
#[derive(Debug)]
pub struct StatementInfo {
    /// The protocol over which the statement arrived.
    pub protocol: Protocol,
    /// The client that sent the statement.
    pub requester: ClientContext,
    /// The statement's text, truncated and with passwords redacted.
    pub sql: String,
    /// The time of admission.
    pub since: Time,
    /// Measures the time since admission.
    pub watch: Stopwatch,
    rows: AtomicU64,
    bytes: AtomicU64,
    doing: Mutex<StatementState>,
    stop: Notify,
}

impl StatementInfo {
    /// Returns the number of result rows produced so far.
    pub fn rows(&self) -> u64 {
        self.rows.load(Ordering::Relaxed)
    }

    /// Returns the statement's state.
    pub fn doing(&self) -> StatementState {
        *self.doing.lock()
    }
}

/// A permit to run one statement. Dropping it removes the statement from the registry.
#[derive(Debug)]
pub struct StatementPermit {
    statements: Arc<StatementRegistry>,
    id: u64,
    info: Arc<StatementInfo>,
    _permit: OwnedSemaphorePermit,
}

impl StatementPermit {
    /// Completes when cancellation is requested. Supports only one waiter.
    pub async fn stopped(&self) {
        self.info.stop.notified().await;
    }

    /// Records that planning is complete and the result schema is known.
    pub fn answers(&self) {
        let mut doing = self.info.doing.lock();
        if *doing == StatementState::Planning {
            *doing = StatementState::Streaming;
        }
    }

    /// Returns the shorter of the client's timeout and the node's.
    pub fn timeout(&self, asked: Option<Duration>) -> Duration {
        asked.unwrap_or(Duration::MAX).min(self.statements.limits.query_timeout)
    }

    /// Counts a batch of the result. Fails if the result exceeds the node's row or byte limit.
    pub fn give(&self, batch: &RecordBatch) -> Result<(), SqlError> {
        self.count(batch.num_rows(), own_bytes(batch))
    }

    /// Like [`StatementPermit::give`], for rows of this total size.
    pub(super) fn count(&self, row_count: usize, byte_count: usize) -> Result<(), SqlError> {
        let Limits { result_rows, result_bytes, .. } = self.statements.limits;
        for (given, more, max, what) in [
            (&self.info.rows, row_count as u64, result_rows, "rows"),
            (&self.info.bytes, byte_count as u64, result_bytes, "bytes"),
        ] {
            if max < given.fetch_add(more, Ordering::Relaxed) + more {
                let reason = format!(
                    "the result has more than {max} {what}; request less at a time, or raise the \
                     node's result_{what}"
                );
                return Err(SqlError::exhausted(reason));
            }
        }
        Ok(())
    }
}

impl Drop for StatementPermit {
    fn drop(&mut self) {
        self.statements.running.lock().remove(&self.id);
    }
}

impl Default for StatementRegistry {
    fn default() -> StatementRegistry {
        StatementRegistry::new(Limits::default())
    }
}

impl StatementRegistry {
    /// Creates an empty registry.
    pub fn new(limits: Limits) -> StatementRegistry {
        StatementRegistry {
            limits,
            permits: Arc::new(Semaphore::new(RUNNING_MAX)),
            running: Mutex::new(BTreeMap::new()),
            next_id: AtomicU64::new(1),
        }
    }

    /// Registers a statement, unless the node is at its limit or the user is already running
    /// `queries_max` statements.
    pub fn admit(
        self: &Arc<Self>,
        sql: &str,
        protocol: Protocol,
        requester: &ClientContext,
        queries_max: Option<u64>,
    ) -> Result<StatementPermit, StatementError> {
        let permit = self.permits.clone().try_acquire_owned().map_err(|_| StatementError::Full)?;
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let sql = redacted(sql);
        let mut end = sql.len().min(TEXT_BYTES_MAX);
        while !sql.is_char_boundary(end) {
            end -= 1;
        }
        let info = Arc::new(StatementInfo {
            protocol,
            requester: requester.clone(),
            sql: sql[..end].to_owned(),
            since: clock::now(),
            watch: Stopwatch::start(),
            rows: AtomicU64::new(0),
            bytes: AtomicU64::new(0),
            doing: Mutex::new(StatementState::Planning),
            stop: Notify::new(),
        });
        let mut running = self.running.lock();
        if let Some(queries_max) = queries_max {
            let theirs =
                running.values().filter(|one| one.requester.caller == requester.caller).count();
            if queries_max <= theirs as u64 {
                return Err(StatementError::OverQuota { queries_max });
            }
        }
        running.insert(id, info.clone());
        drop(running);
        Ok(StatementPermit { statements: self.clone(), id, info, _permit: permit })
    }

    /// Cancels a statement and returns true if it was found. If `of` is set, only that user's
    /// statements are considered.
    pub fn stop(&self, id: u64, of: Option<&Caller>) -> bool {
        let found = self.running.lock().get(&id).cloned();
        let is_theirs =
            |info: &Arc<StatementInfo>| of.is_none_or(|of| info.requester.caller == *of);
        let Some(info) = found.filter(is_theirs) else {
            return false;
        };
        *info.doing.lock() = StatementState::Stopping;
        // `notify_one` stores the notification if the statement is not waiting yet.
        info.stop.notify_one();
        true
    }

    /// Returns the running statements with their numbers, oldest first.
    pub fn running(&self) -> Vec<(u64, Arc<StatementInfo>)> {
        self.running.lock().iter().map(|(id, info)| (*id, info.clone())).collect()
    }
}
