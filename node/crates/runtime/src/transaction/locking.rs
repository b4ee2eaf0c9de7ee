//! Takes row locks for a transaction, and ends its wait if it is the victim of a deadlock.

use std::collections::BTreeMap;
use std::time::Duration;

use alluvium_base::clock::Stopwatch;
use alluvium_core::growth::Routing;
use alluvium_core::ids::{GroupId, PartitionNumber};
use alluvium_core::routing::partition_of_hash;
use alluvium_core::stream::{Frontier, Stream};
use alluvium_core::transaction::{ALL_KEYS, KEYS_MAX, LockRequest, Token, is_deadlock_victim};

use super::open::Held;
use super::{Transaction, TransactionError};
use crate::peer::transact::{Grant, Request, Response};

/// The wait of one request, and thus the time between two searches for a deadlock.
const POLL: Duration = Duration::from_millis(250);

/// The number of rows that a lock on a whole table counts as. In a deadlock with it, the writer
/// gives up, because a write can be repeated and a migration often cannot.
const TABLE_WEIGHT: u64 = 1_000_000_000;

/// A statement's wait for locks. Dropping it takes the wait out of the transaction's state.
struct Wait<'a> {
    transaction: &'a Transaction,
    table: &'a str,
    since: Stopwatch,
    timeout: Duration,
    delays_upserts: Duration,
}

impl Transaction {
    /// Locks rows by the hashes of their primary keys. Returns a frontier after all changes to
    /// them, and the newest schema version that their owners know of.
    pub async fn lock(
        &self,
        table: &Stream,
        mut keys: Vec<u64>,
        timeout: Option<Duration>,
        delays_upserts: Duration,
    ) -> Result<(Frontier, u32), TransactionError> {
        self.check()?;
        let wait = Wait {
            transaction: self,
            table: &table.definition.name,
            since: Stopwatch::start(),
            timeout: timeout.unwrap_or(Duration::MAX),
            delays_upserts,
        };
        // The table may have grown since the statement was planned.
        let served = self.node.streams.with_id(table.id);
        let table = served.as_ref().map_or(table, |served| &served.stream);
        keys.sort_unstable();
        keys.dedup();
        self.state.lock().wanted = keys.len() as u64;
        let mut routed: BTreeMap<PartitionNumber, Vec<u64>> = BTreeMap::new();
        for key in keys {
            routed
                .entry(partition_of_hash(key, table.definition.routed_partitions()))
                .or_default()
                .push(key);
        }

        // All take the partitions in the same order, so two single requests cannot deadlock.
        let mut frontier = Frontier::default();
        let mut schema_version = 0;
        for (number, keys) in routed {
            let count = keys.len() as u64;
            let grant = wait
                .lock(table.groups[number.0 as usize], table.definition.routing(), keys)
                .await?;
            frontier.0.insert(number, grant.end);
            frontier.merge(&Frontier(table.definition.ancestors(number).collect()));
            schema_version = grant.schema_version.max(schema_version);
            let mut state = self.state.lock();
            state.wanted = state.wanted.saturating_sub(count);
        }
        Ok((frontier, schema_version))
    }

    /// Locks the same hashes in every partition. Returns the ends of the partitions then, and the
    /// schema version that each of their owners knows.
    pub async fn lock_everywhere(
        &self,
        table: &Stream,
        mut hashes: Vec<u64>,
        timeout: Option<Duration>,
        delays_upserts: Duration,
    ) -> Result<(Frontier, Vec<u32>), TransactionError> {
        self.check()?;
        let wait = Wait {
            transaction: self,
            table: &table.definition.name,
            since: Stopwatch::start(),
            timeout: timeout.unwrap_or(Duration::MAX),
            delays_upserts,
        };
        let served = self.node.streams.with_id(table.id);
        let table = served.as_ref().map_or(table, |served| &served.stream);
        hashes.sort_unstable();
        hashes.dedup();
        self.state.lock().wanted =
            if hashes == [ALL_KEYS] { TABLE_WEIGHT } else { hashes.len() as u64 };

        let mut frontier = Frontier::default();
        let mut versions = Vec::new();
        for (number, group) in
            table.partitions().take(table.definition.routed_partitions() as usize)
        {
            let grant = wait.lock(group, table.definition.routing(), hashes.clone()).await?;
            frontier.0.insert(number, grant.end);
            versions.push(grant.schema_version);
        }
        Ok((frontier, versions))
    }

    /// Locks one key of a partition, which does not thereby take part in the commit.
    pub(super) async fn lock_apart(
        &self,
        stream: &Stream,
        group: GroupId,
        key: u64,
        timeout: Option<Duration>,
    ) -> Result<Token, TransactionError> {
        self.check()?;
        let delays_upserts = Duration::ZERO;
        let wait = Wait {
            transaction: self,
            table: &stream.definition.name,
            since: Stopwatch::start(),
            timeout: timeout.unwrap_or(Duration::MAX),
            delays_upserts,
        };
        let sequence = self.take_sequence();
        let request =
            LockRequest { holder: self.holder, sequence, keys: vec![key], delays_upserts };
        let grant = wait.poll(group, &request).await?;
        Ok(grant.token)
    }

    /// Returns a mark between the locks so far and later ones.
    pub fn lock_mark(&self) -> u64 {
        self.state.lock().next_sequence
    }

    /// Frees the locks that were requested since a mark, whether their grants have arrived or not.
    /// An owner that misses this keeps them until the transaction ends.
    pub fn unlock_since(&self, mark: u64) {
        let mut state = self.state.lock();
        let end = state.next_sequence;
        state.rolled_back_at = end;
        state.held.retain(|_, held| {
            if !held.rows.split_off(&mark).is_empty() {
                held.keys.retain(|_, sequence| *sequence < mark);
            }
            !held.keys.is_empty()
        });
        let asked = state.asked.iter().filter(|(_, last)| mark <= **last);
        let groups = Vec::from_iter(asked.map(|(group, _)| *group));
        drop(state);
        for group in groups {
            self.node.tell(group, Request::UnlockRequests(self.holder, mark..end));
        }
    }

    fn take_sequence(&self) -> u64 {
        let mut state = self.state.lock();
        state.next_sequence += 1;
        state.next_sequence - 1
    }
}

impl Wait<'_> {
    /// Locks keys in one partition.
    async fn lock(
        &self,
        group: GroupId,
        routing: Routing,
        mut keys: Vec<u64>,
    ) -> Result<Grant, TransactionError> {
        // Ask only for new keys.
        let mut held_count = 0;
        if let Some(held) = self.transaction.state.lock().held.get(&group) {
            keys.retain(|key| !held.keys.contains_key(key) && !held.keys.contains_key(&ALL_KEYS));
            if keys.is_empty() && self.delays_upserts.is_zero() {
                return Ok(held.grant);
            }
            held_count = held.keys.len();
        }
        let rows = keys.len() as u64;
        if KEYS_MAX < held_count + keys.len() {
            keys = vec![ALL_KEYS];
        }

        let holder = self.transaction.holder;
        let sequence = self.transaction.take_sequence();
        let request = LockRequest { holder, sequence, keys, delays_upserts: self.delays_upserts };
        let grant = self.poll(group, &request).await?;

        let mut state = self.transaction.state.lock();
        state.waits_for.clear();
        // A rollback has overtaken this cancelled statement, so the owner may free the keys.
        if sequence < state.rolled_back_at {
            drop(state);
            let next = sequence + 1;
            self.transaction.node.tell(group, Request::UnlockRequests(holder, sequence..next));
            return Err(TransactionError::Refused);
        }
        let new = Held { grant, routing, keys: BTreeMap::new(), rows: BTreeMap::new() };
        let held = state.held.entry(group).or_insert(new);
        held.grant = Grant { token: held.grant.token, ..grant };
        for key in request.keys {
            held.keys.entry(key).or_insert(sequence);
        }
        held.rows.insert(sequence, rows);
        Ok(grant)
    }

    /// Repeats a request until it is granted.
    async fn poll(&self, group: GroupId, request: &LockRequest) -> Result<Grant, TransactionError> {
        let Transaction { node, state, .. } = self.transaction;
        let mut silence = Stopwatch::start();
        loop {
            state.lock().asked.insert(group, request.sequence);
            let wait = self.timeout.saturating_sub(self.since.elapsed()).min(POLL);
            let called = node.call(group, Request::Lock(request.clone(), wait)).await;
            self.transaction.check()?;
            match called.response {
                Response::Granted(grant) => return Ok(grant),
                Response::Blocked(_) if wait.is_zero() => {
                    return Err(TransactionError::LockTimeout(self.table.into()));
                }
                Response::Blocked(blockers) => {
                    state.lock().waits_for = blockers;
                    if is_deadlock_victim(request.holder, &Box::pin(node.list()).await) {
                        node.peers.cluster().metrics().transactions.deadlocks.inc();
                        return Err(TransactionError::Deadlock(self.table.into()));
                    }
                    silence = Stopwatch::start();
                }
                _ => {
                    state.lock().waits_for.clear();
                    node.pause_after(called, silence).await?;
                }
            }
        }
    }
}

impl Drop for Wait<'_> {
    fn drop(&mut self) {
        let mut state = self.transaction.state.lock();
        state.wanted = 0;
        state.waits_for.clear();
    }
}
