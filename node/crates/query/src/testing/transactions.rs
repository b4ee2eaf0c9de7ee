//! Transactions of [`MemHost`].

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use alluvium_core::ids::{PartitionNumber, StreamId};
use alluvium_core::meta::AlterStream;
use alluvium_core::meta::access::caller::Caller;
use alluvium_core::schema::SchemaChange;
use alluvium_core::stream::{Frontier, Stream};
use alluvium_core::time::Time;
use alluvium_formats::layout::Layout;
use alluvium_formats::rows;
use alluvium_sql::error::{SqlError, SqlState};
use async_trait::async_trait;
use parking_lot::Mutex;

use super::{MemHost, MemStream, Streams, index};
use crate::host::HostError;
use crate::host::transactions::{
    Commit, LockOptions, Locked, OpenLoad, OpenTransaction, PendingWrite, StreamDeletion,
    TransactionHost,
};

/// A table, and the hash of a key.
type Key = (StreamId, u64);

/// The row locks of all tables. There is no detection of deadlocks.
#[derive(Debug, Default)]
pub(super) struct Locks {
    /// The transaction that holds each key, and the number of its first grant.
    holders: BTreeMap<Key, (u64, u64)>,
    grant_count: u64,
    /// The transactions that have lost a lock since their last attempt to commit.
    losers: Vec<u64>,
    transaction_count: u64,
    is_disabled: bool,
}

#[derive(Debug)]
struct MemTransaction {
    streams: Arc<Mutex<Streams>>,
    number: u64,
}

/// A load that takes no locks.
#[derive(Debug)]
struct MemLoad {
    transaction: MemTransaction,
    writes: Vec<PendingWrite>,
}

impl MemHost {
    /// Behaves like a cluster whose version has no transactions.
    pub fn disable_transactions(&self) {
        self.lock().locks.is_disabled = true;
    }

    /// Forgets all row locks, as a failover does.
    pub fn lose_locks(&self) {
        let locks = &mut self.lock().locks;
        locks
            .losers
            .extend(std::mem::take(&mut locks.holders).into_values().map(|(holder, _)| holder));
    }
}

impl TransactionHost for MemHost {
    fn open_transaction(&self, _: &Caller) -> Option<Arc<dyn OpenTransaction>> {
        let locks = &mut self.lock().locks;
        if locks.is_disabled {
            return None;
        }
        locks.transaction_count += 1;
        let streams = Arc::clone(&self.streams);
        Some(Arc::new(MemTransaction { streams, number: locks.transaction_count }))
    }
}

impl MemTransaction {
    fn try_lock(&self, table: &Stream, keys: &[Key]) -> Result<Option<Locked>, HostError> {
        let mut streams = self.streams.lock();
        let Locks { holders, grant_count, .. } = &mut streams.locks;
        if keys.iter().any(|key| holders.get(key).is_some_and(|(holder, _)| *holder != self.number))
        {
            return Ok(None);
        }
        for key in keys {
            holders.entry(*key).or_insert((self.number, *grant_count));
        }
        *grant_count += 1;
        let kept = by_id(&mut streams, table)?;
        let ends = kept.partitions.iter().map(|partition| partition.end);
        let frontier = Frontier((0..).map(PartitionNumber).zip(ends).collect());
        Ok(Some(Locked { frontier, schema_version: kept.stream.definition.schema.version() }))
    }
}

#[async_trait]
impl OpenTransaction for MemTransaction {
    fn check(&self) -> Result<(), SqlError> {
        Ok(())
    }

    fn on_end(&self, _: Box<dyn FnOnce() + Send>) {}

    fn set_size(&self, _: u64, _: u64) {}

    async fn lock(
        &self,
        table: &Arc<Stream>,
        hashes: Vec<u64>,
        options: LockOptions,
    ) -> Result<Locked, SqlError> {
        let keys = Vec::from_iter(hashes.into_iter().map(|hash| (table.id, hash)));
        loop {
            // A real request takes time, in which concurrent statements read and write.
            tokio::task::yield_now().await;
            if let Some(locked) = self.try_lock(table, &keys)? {
                return Ok(locked);
            }
            if options.timeout == Some(Duration::ZERO) {
                let error = SqlError::unavailable("could not obtain a lock on a row");
                return Err(error.with_state(SqlState::LockNotAvailable));
            }
        }
    }

    async fn lock_everywhere(
        &self,
        table: &Arc<Stream>,
        hashes: Vec<u64>,
        options: LockOptions,
    ) -> Result<(Frontier, Vec<u32>), SqlError> {
        let locked = self.lock(table, hashes, options).await?;
        Ok((locked.frontier, vec![locked.schema_version]))
    }

    fn lock_mark(&self) -> u64 {
        self.streams.lock().locks.grant_count
    }

    fn unlock_since(&self, mark: u64) {
        let holders = &mut self.streams.lock().locks.holders;
        holders.retain(|_, (holder, grant)| *holder != self.number || *grant < mark);
    }

    async fn await_backup(&self, _: &Stream, _: Option<Duration>) -> Result<(), SqlError> {
        Ok(())
    }

    async fn commit(
        &self,
        writes: Vec<PendingWrite>,
        deletions: &[StreamDeletion],
    ) -> Result<Commit, SqlError> {
        tokio::task::yield_now().await;
        let mut streams = self.streams.lock();
        if streams.locks.losers.contains(&self.number) {
            streams.locks.losers.retain(|loser| *loser != self.number);
            return Ok(Commit::Retry);
        }
        writes.iter().try_for_each(|write| by_id(&mut streams, &write.stream).map(drop))?;
        for StreamDeletion { stream, events } in deletions {
            let mut definition = by_id(&mut streams, stream)?.stream.definition.clone();
            let based_on = definition.schema.version();
            let all = definition.schema.deleted().union(events);
            definition.schema = definition.schema.altered(SchemaChange::Delete(all))?;
            let readers = BTreeMap::new();
            let former_queries = BTreeMap::new();
            let id = stream.id;
            streams.alter_stream(&AlterStream {
                id,
                based_on,
                definition,
                readers,
                former_queries,
            });
        }
        streams.now += 1_000_000;
        let now = Time(streams.now);
        let mut frontiers = Vec::new();
        for PendingWrite { stream, events } in writes {
            let kept = by_id(&mut streams, &stream)?;
            let layout = Layout::new(&stream.definition.schema);
            let mut frontier = Frontier::default();
            for batch in events {
                for (number, part) in rows::split(&stream.definition, &layout.to_stored(batch), 0) {
                    frontier.0.insert(number, kept.partitions[index(number)].append(now, part));
                }
            }
            frontiers.push(frontier);
        }
        Ok(Commit::Done(frontiers))
    }

    async fn begin_load(
        &self,
        _: &Arc<Stream>,
        _: u64,
        _: Option<Duration>,
    ) -> Result<Box<dyn OpenLoad>, SqlError> {
        // No other transaction has this number.
        let transaction = MemTransaction { streams: Arc::clone(&self.streams), number: 0 };
        Ok(Box::new(MemLoad { transaction, writes: Vec::new() }))
    }
}

#[async_trait]
impl OpenLoad for MemLoad {
    async fn stage(&mut self, write: PendingWrite) -> Result<(), SqlError> {
        self.writes.push(write);
        Ok(())
    }

    async fn commit(self: Box<Self>) -> Result<(), SqlError> {
        let MemLoad { transaction, writes } = *self;
        transaction.commit(writes, &[]).await?;
        Ok(())
    }
}

impl Drop for MemTransaction {
    fn drop(&mut self) {
        self.streams.lock().locks.holders.retain(|_, (holder, _)| *holder != self.number);
    }
}

fn by_id<'a>(streams: &'a mut Streams, stream: &Stream) -> Result<&'a mut MemStream, HostError> {
    let found = streams.by_name.values_mut().find(|kept| kept.stream.id == stream.id);
    found.ok_or_else(|| HostError::UnknownStream { name: stream.definition.name.clone() })
}
