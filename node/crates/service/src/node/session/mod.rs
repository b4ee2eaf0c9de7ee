//! The advisory locks and the temporary schema of a client's session.
//!
//! The catalog [grants the locks](alluvium_core::meta::sessions). A session enters it when it first
//! needs to, and [`leases`] keeps it there.
//!
//! Invariant: a session gives up before the leader may close it, so that no statement begins under
//! a lock that another session has been granted.

pub mod leases;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use alluvium_base::clock::{self, Stopwatch};
use alluvium_core::meta::MetaCommand;
use alluvium_core::meta::access::caller::Caller;
use alluvium_core::meta::sessions::{
    AdvisoryLock, LOCKS_MAX, LockRequest, SessionChange, SessionId,
};
use alluvium_core::meta::version::SESSIONS;
use alluvium_formats::sql::ddl;
use alluvium_query::host::Freshness;
use alluvium_query::settings::resources::{LockScope, LockWait, Reply, SessionResources};
use alluvium_query::{SqlError, SqlState};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use crate::node::Node;

/// The time after the start of a renewal for which a session relies on it.
const LEASE: Duration = Duration::from_secs(15);

/// The sessions of a node that may be in the catalog.
#[derive(Debug, Default)]
pub struct Registry(Mutex<BTreeMap<SessionId, Arc<ClientSession>>>);

/// What one session holds.
#[derive(Debug)]
pub struct ClientSession {
    id: SessionId,
    /// Cached plans refer to their session, and the node refers to them.
    node: Weak<Node>,
    this: Weak<ClientSession>,
    registry: Arc<Registry>,
    state: Mutex<State>,
    /// Makes the parallel parts of a statement request one lock at a time.
    turn: tokio::sync::Mutex<()>,
    ended: CancellationToken,
}

#[derive(Debug, Default)]
struct State {
    /// The time since the start of the last renewal, or `None` before the session is registered.
    lease: Option<Stopwatch>,
    /// How often each lock was granted for the session.
    counts: BTreeMap<AdvisoryLock, u64>,
    /// The locks of the transaction, oldest first.
    transaction_locks: Vec<AdvisoryLock>,
    wanted: Option<(AdvisoryLock, LockWait)>,
    /// Counts the changes of the locks that the catalog must learn of.
    sequence: u64,
    /// The newest of them that it has applied.
    applied: u64,
    has_schema: bool,
    /// The tables that end with the current transaction.
    transaction_tables: Vec<String>,
    /// The statements that drop the tables which have ended.
    due_drops: Vec<String>,
}

/// A request for a lock. Dropping it before the grant withdraws it.
struct PendingLock<'a>(&'a Mutex<State>);

impl ClientSession {
    /// Creates a session that holds nothing. The caller must [`close`](Self::close) it.
    pub fn new(node: &Arc<Node>) -> Arc<ClientSession> {
        Arc::new_cyclic(|this| ClientSession {
            id: SessionId(clock::random_id()),
            node: Arc::downgrade(node),
            this: this.clone(),
            registry: Arc::clone(&node.sessions),
            state: Mutex::default(),
            turn: tokio::sync::Mutex::default(),
            ended: CancellationToken::new(),
        })
    }

    /// Fails if the session may have lost a lock or its tables. Its connection must then end.
    pub fn check(&self) -> Result<(), SqlError> {
        let mut state = self.state.lock();
        let has_expired = state.lease.take_if(|lease| LEASE < lease.elapsed()).is_some();
        if has_expired && (state.has_schema || state.wanted.is_some() || !state.held().is_empty()) {
            self.ended.cancel();
        }
        if self.ended.is_cancelled() { Err(expired()) } else { Ok(()) }
    }

    /// Completes with the error of [`Self::check`], once there is one.
    pub async fn expiry(&self) -> SqlError {
        self.ended.cancelled().await;
        expired()
    }

    /// Returns a mark between the transaction's locks so far and later ones.
    pub fn lock_mark(&self) -> usize {
        self.state.lock().transaction_locks.len()
    }

    /// Gives up the locks that the transaction has taken since a mark.
    pub fn unlock_since(&self, mark: usize) {
        let mut state = self.state.lock();
        state.sequence += u64::from(mark < state.transaction_locks.len());
        state.transaction_locks.truncate(mark);
    }

    /// Gives up the locks and tables of the transaction.
    pub fn end_transaction(&self) {
        self.unlock_since(0);
        let mut state = self.state.lock();
        for table in std::mem::take(&mut state.transaction_tables) {
            state
                .due_drops
                .push(format!("DROP TABLE IF EXISTS {} CASCADE", ddl::qualified(&table)));
        }
    }

    /// Gives up all temporary tables.
    pub fn discard_tables(&self) {
        let mut state = self.state.lock();
        if state.has_schema {
            state.due_drops.push(drop_schema(self.id));
        }
    }

    /// Tells the catalog what the session has given up. After a failure, a later call goes on.
    pub async fn settle(&self) -> Result<(), SqlError> {
        self.send_locks().await?;
        loop {
            let Some(statement) = self.state.lock().due_drops.last().cloned() else {
                return Ok(());
            };
            Box::pin(run(&*self.node()?, &statement)).await?;
            self.state.lock().due_drops.pop();
        }
    }

    /// Frees all that the session holds, in the background.
    pub fn close(&self) {
        self.ended.cancel();
        let id = self.id;
        if self.registry.0.lock().remove(&id).is_some()
            && let Some(node) = self.node.upgrade()
        {
            // If this fails, `leases` closes the session.
            let close = SessionChange::Close(id, u64::MAX);
            node.query_runtime.clone().spawn(async move { propose(&node, close).await });
        }
    }

    fn node(&self) -> Result<Arc<Node>, SqlError> {
        self.node.upgrade().ok_or_else(|| SqlError::unavailable("the node is stopping"))
    }

    async fn register(&self) -> Result<(), SqlError> {
        self.check()?;
        if self.state.lock().lease.is_some() {
            return Ok(());
        }
        let node = self.node()?;
        if node.cluster.known().version < SESSIONS {
            return Err(SqlError::unsupported(format!(
                "advisory locks and temporary tables need cluster version {SESSIONS}; upgrade \
                 every node and unset hold_cluster_version"
            )));
        }
        self.registry.0.lock().extend(self.this.upgrade().map(|this| (self.id, this)));
        let lease = Stopwatch::start();
        propose(&node, SessionChange::Open(self.id, node.cluster.me())).await?;
        self.state.lock().lease = Some(lease);
        Ok(())
    }

    async fn send_locks(&self) -> Result<(), SqlError> {
        let Some(request) = self.state.lock().due_request() else { return Ok(()) };
        let sequence = request.sequence;
        propose(&*self.node()?, SessionChange::Lock(self.id, request)).await?;
        let mut state = self.state.lock();
        state.applied = state.applied.max(sequence);
        Ok(())
    }

    async fn take(
        &self,
        lock: AdvisoryLock,
        scope: LockScope,
        wait: LockWait,
    ) -> Result<bool, SqlError> {
        let _turn = self.turn.lock().await;
        self.register().await?;
        let _pending = PendingLock(&self.state);
        let is_held = self.state.lock().want(lock, wait)?;
        let is_granted = is_held || self.await_grant(lock, wait).await?;
        self.check()?;

        let mut state = self.state.lock();
        state.wanted = None;
        if is_granted && scope == LockScope::Session {
            *state.counts.entry(lock).or_default() += 1;
        } else if is_granted && !state.transaction_locks.contains(&lock) {
            state.transaction_locks.push(lock);
        }
        Ok(is_granted)
    }

    async fn await_grant(&self, lock: AdvisoryLock, wait: LockWait) -> Result<bool, SqlError> {
        let node = self.node()?;
        self.send_locks().await?;
        let is_decided = || node.cluster.known().sessions.awaited(self.id).is_none();
        if let LockWait::UpTo(timeout) = wait {
            let decision = node.wait_for_cluster(is_decided);
            let timed = tokio::time::timeout(timeout.unwrap_or(Duration::MAX), decision).await;
            timed.map_err(|_| {
                SqlError::unavailable("another session held the advisory lock beyond lock_timeout")
                    .with_state(SqlState::LockNotAvailable)
            })?;
        }
        if node.is_stopping() {
            return Err(SqlError::unavailable("the node is stopping"));
        }
        let known = node.cluster.known();
        let entry = known.sessions.entries().get(&self.id).ok_or_else(expired)?;
        let is_granted = entry.locks.contains(&lock);
        if !is_granted && wait != LockWait::Never {
            let reason = "deadlock detected: the holder of the advisory lock waits for this \
                          session; take locks in the same order";
            return Err(SqlError::unavailable(reason).with_state(SqlState::DeadlockDetected));
        }
        Ok(is_granted)
    }
}

impl SessionResources for ClientSession {
    fn id(&self) -> SessionId {
        self.id
    }

    fn lock(&self, lock: AdvisoryLock, scope: LockScope, wait: LockWait) -> Reply<'_, bool> {
        Box::pin(self.take(lock, scope, wait))
    }

    fn unlock(&self, lock: AdvisoryLock) -> bool {
        let mut state = self.state.lock();
        let Some(count) = state.counts.get_mut(&lock) else { return false };
        *count -= 1;
        if *count == 0 {
            state.counts.remove(&lock);
            state.sequence += 1;
        }
        true
    }

    fn unlock_all(&self) {
        let mut state = self.state.lock();
        state.sequence += u64::from(!state.counts.is_empty());
        state.counts.clear();
    }

    fn claim_schema(&self) -> Reply<'_, ()> {
        Box::pin(async move {
            self.register().await?;
            self.state.lock().has_schema = true;
            Ok(())
        })
    }

    fn has_schema(&self) -> bool {
        self.state.lock().has_schema
    }

    fn drop_with_transaction(&self, table: String) {
        self.state.lock().transaction_tables.push(table);
    }
}

impl State {
    fn held(&self) -> BTreeSet<AdvisoryLock> {
        self.counts.keys().chain(&self.transaction_locks).copied().collect()
    }

    /// Returns true if the session holds a lock, and otherwise adds it to the next request.
    fn want(&mut self, lock: AdvisoryLock, wait: LockWait) -> Result<bool, SqlError> {
        let held = self.held();
        if held.contains(&lock) {
            return Ok(true);
        }
        if LOCKS_MAX <= held.len() {
            let reason = format!("a session may hold {LOCKS_MAX} advisory locks; free some first");
            return Err(SqlError::invalid(reason).with_state(SqlState::LimitExceeded));
        }
        self.wanted = Some((lock, wait));
        self.sequence += 1;
        Ok(false)
    }

    fn due_request(&self) -> Option<LockRequest> {
        (self.applied < self.sequence).then(|| {
            let wanted = self.wanted.map(|(lock, _)| lock);
            // The catalog may have granted the wanted lock to an earlier request.
            let mut kept = self.held();
            kept.extend(wanted);
            let waits = self.wanted.is_some_and(|(_, wait)| wait != LockWait::Never);
            LockRequest { sequence: self.sequence, kept, wanted, waits }
        })
    }
}

impl Drop for PendingLock<'_> {
    fn drop(&mut self) {
        let mut state = self.0.lock();
        if state.wanted.take().is_some() {
            state.sequence += 1;
        }
    }
}

async fn propose(node: &Node, change: SessionChange) -> Result<(), SqlError> {
    let outcome = Box::pin(node.meta.change(MetaCommand::Session(change))).await;
    outcome.map(drop).map_err(|error| SqlError::unavailable(error.to_string()))
}

async fn run(node: &Node, statement: &str) -> Result<(), SqlError> {
    let engine = node.statements.engine(&Caller::Unrestricted);
    engine.run(statement, Freshness::Linearizable).await.map(drop)
}

fn drop_schema(session: SessionId) -> String {
    format!("DROP SCHEMA IF EXISTS {} CASCADE", session.schema())
}

fn expired() -> SqlError {
    SqlError::unavailable(
        "the session has lost its advisory locks and temporary tables, because its node could not \
         reach the cluster; connect again",
    )
}
