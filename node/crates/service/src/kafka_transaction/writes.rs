//! The locks and events of the one transaction that serves a request.

use std::sync::Arc;
use std::time::Duration;

use alluvium_core::ids::PartitionNumber;
use alluvium_core::meta::access::caller::Caller;
use alluvium_core::stream::{Frontier, Stream};
use alluvium_formats::rows;
use alluvium_runtime::transaction::{PIECE_BYTES, Pieces, Transaction};
use arrow::array::RecordBatch;

use super::{Error, Result};
use crate::node::Node;

/// The longest wait for a lock. It is well below the time for which clients wait for a response.
const LOCK_TIMEOUT: Duration = Duration::from_secs(10);

/// The time for which upserts wait instead of breaking a lock.
const UPSERT_DELAY: Duration = Duration::from_secs(5);

/// An open transaction of this node. Dropping it frees its locks.
pub(super) struct Writes<'a> {
    node: &'a Node,
    transaction: Arc<Transaction>,
    pieces: Pieces,
    byte_count: usize,
}

impl<'a> Writes<'a> {
    pub fn begin(node: &'a Node, user: &Caller) -> Result<Writes<'a>> {
        let transaction = node.transactions.open(user).ok_or(Error::Unsupported)?;
        Ok(Writes { node, transaction, pieces: Pieces::default(), byte_count: 0 })
    }

    /// Locks the rows of some events. Returns a frontier after all changes to them.
    pub async fn lock(&self, table: &Stream, events: &RecordBatch) -> Result<Frontier> {
        let key = &table.definition.partition_by;
        let keys = Vec::from_iter(key.iter().map(|index| Arc::clone(events.column(*index))));
        let hashes = rows::key_hashes(&keys);
        Ok(self.transaction.lock(table, hashes, Some(LOCK_TIMEOUT), UPSERT_DELAY).await?.0)
    }

    /// Adds events. Those of a table must be locked.
    pub fn add(
        &mut self,
        stream: &Stream,
        events: Vec<RecordBatch>,
        chosen: Option<PartitionNumber>,
    ) -> Result<()> {
        self.byte_count += events.iter().map(rows::own_bytes).sum::<usize>();
        Ok(self.transaction.encode_at(&mut self.pieces, stream, events, chosen)?)
    }

    pub async fn commit(self) -> Result<()> {
        // A large commit must leave budget for plain appends.
        let byte_count = self.byte_count.min(PIECE_BYTES);
        let _permit = self.node.appends.admit_patiently(&Caller::Unrestricted, byte_count).await?;
        self.transaction.commit(self.pieces).await?;
        Ok(())
    }
}
