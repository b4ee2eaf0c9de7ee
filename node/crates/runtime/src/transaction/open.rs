//! The state of an open transaction, and its end.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use alluvium_base::clock::{self, Stopwatch};
use alluvium_core::growth::Routing;
use alluvium_core::ids::GroupId;
use alluvium_core::meta::access::caller::Caller;
use alluvium_core::time::Time;
use alluvium_core::transaction::{Activity, Holder, TransactionId};
use parking_lot::Mutex;

use super::{TransactionError, Transactions};
use crate::peer::transact::{Grant, Request};

/// An open transaction. Dropping it frees its locks.
pub struct Transaction {
    pub(super) node: Arc<Transactions>,
    pub(super) holder: Holder,
    user: Caller,
    started_at: Time,
    age: Stopwatch,
    pub(super) state: Mutex<State>,
}

#[derive(Default)]
pub(super) struct State {
    /// The partitions in which the transaction may hold locks, each with its last request.
    pub asked: BTreeMap<GroupId, u64>,
    /// The sequence number of the next request for locks.
    pub next_sequence: u64,
    /// The value of `next_sequence` at the last rollback to a savepoint.
    pub rolled_back_at: u64,
    /// The locks that were granted since the last attempt to commit.
    pub held: BTreeMap<GroupId, Held>,
    /// The number of rows in the current request for locks.
    pub wanted: u64,
    pub waits_for: Vec<Holder>,
    pub is_committing: bool,
    /// The start of the last attempt to commit.
    pub attempted_at: Time,
    pub ended: Option<TransactionError>,
    on_end: Option<Box<dyn FnOnce() + Send>>,
    rows: u64,
    bytes: u64,
    /// The number of events that the transaction's load has staged.
    pub loaded_rows: u64,
    /// Their encoded size.
    pub loaded_bytes: u64,
}

/// A transaction's locks in one partition.
pub(super) struct Held {
    /// The last grant, with the token of the first.
    pub grant: Grant,
    /// The routing of the first request. A split since then has moved some of its keys.
    pub routing: Routing,
    /// Each key with the sequence number of its first request.
    pub keys: BTreeMap<u64, u64>,
    /// For each request, the number of rows for which its keys stand.
    pub rows: BTreeMap<u64, u64>,
}

impl State {
    /// Shields the transaction from operators and the time limit, unless they have ended it.
    pub(super) fn begin_commit(&mut self) -> Result<(), TransactionError> {
        if let Some(cause) = &self.ended {
            return Err(cause.clone());
        }
        self.is_committing = true;
        Ok(())
    }
}

impl Transaction {
    pub(super) fn new(node: Arc<Transactions>, user: Caller) -> Transaction {
        let cluster = node.peers.cluster();
        let holder = Holder { node: cluster.me(), number: clock::random_id() };
        let started_at = cluster.clock().now();
        cluster.metrics().transactions.open.inc();
        Transaction {
            node,
            holder,
            user,
            started_at,
            age: Stopwatch::start(),
            state: Mutex::default(),
        }
    }

    /// Fails if an operator or the time limit has ended the transaction.
    pub fn check(&self) -> Result<(), TransactionError> {
        let ended = self.state.lock().ended.clone();
        ended.or_else(|| self.overdue()).map_or(Ok(()), Err)
    }

    /// Returns the error of a transaction that has exceeded the time limit.
    pub(super) fn overdue(&self) -> Option<TransactionError> {
        let limit = self.node.timeout;
        (limit < self.age.elapsed()).then_some(TransactionError::TimedOut(limit))
    }

    /// Returns the id of a new attempt to commit, which is later than those before it.
    pub(super) fn next_attempt(&self, state: &mut State) -> TransactionId {
        let now = self.node.peers.cluster().clock().now();
        state.attempted_at = now.max(state.attempted_at.next());
        TransactionId { started: state.attempted_at, nonce: self.holder.number }
    }

    /// Sets what to do when an operator or the time limit ends the transaction.
    pub fn on_end(&self, free: Box<dyn FnOnce() + Send>) {
        self.state.lock().on_end = Some(free);
    }

    /// Records the size of the uncommitted rows.
    pub fn set_size(&self, rows: u64, bytes: u64) {
        let mut state = self.state.lock();
        state.rows = rows;
        state.bytes = bytes;
    }

    pub(super) fn activity(&self) -> Activity {
        let state = self.state.lock();
        Activity {
            holder: self.holder,
            user: self.user.clone(),
            started_at: self.started_at,
            is_committing: state.is_committing,
            rows: state.rows + state.loaded_rows,
            bytes: state.bytes + state.loaded_bytes,
            locks: state.wanted
                + state.held.values().flat_map(|held| held.rows.values()).sum::<u64>(),
            waits_for: state.waits_for.clone(),
        }
    }

    /// Rolls the transaction back and returns true, unless it is committing.
    pub(super) fn end(&self, cause: TransactionError) -> bool {
        let mut state = self.state.lock();
        if state.is_committing {
            return false;
        }
        state.ended = Some(cause);
        state.held.clear();
        let free = state.on_end.take();
        drop(state);

        self.close();
        if let Some(free) = free {
            free();
        }
        true
    }

    /// Leaves the registry and frees the locks. An owner that misses the request finds out later
    /// that the holder is gone.
    fn close(&self) {
        if self.node.open.lock().remove(&self.holder.number).is_some() {
            self.node.peers.cluster().metrics().transactions.open.dec();
        }
        let asked = std::mem::take(&mut self.state.lock().asked);
        for group in asked.into_keys() {
            self.node.tell(group, Request::Unlock(self.holder));
        }
    }
}

impl Drop for Transaction {
    fn drop(&mut self) {
        self.close();
    }
}

impl fmt::Debug for Transaction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Transaction").field("holder", &self.holder).finish_non_exhaustive()
    }
}
