//! Counts the syncs of the log. The count reveals a data directory that was rolled back.
//!
//! Invariant: a reported count is durable, and so are all the writes that it counts.

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use alluvium_core::ids::GroupId;
use alluvium_core::syncs::SyncCount;
use rocksdb::WriteBatch;

use crate::databases::log_tail::Witness;
use crate::databases::{Databases, Sync};
use crate::error::StoreError;
use crate::keys;

/// The sync count of this node's log. Only the log writer increments it.
pub(crate) struct SyncCounter {
    at_start: SyncCount,
    now: AtomicU64,
    witness: Witness,
}

impl SyncCounter {
    pub(crate) fn read(dir: &Path, databases: &Databases) -> Result<SyncCounter, StoreError> {
        let row = databases.get_meta(&keys::syncs::OWN)?;
        let at_start = row.map(|row| keys::syncs::decode_own(&row)).transpose();
        let at_start = at_start.map_err(StoreError::malformed(GroupId::META, "the sync count"))?;
        let at_start = at_start.unwrap_or_default();
        Ok(SyncCounter { at_start, now: AtomicU64::new(at_start.0), witness: Witness::open(dir)? })
    }

    /// Writes and syncs a batch together with the incremented count.
    pub(crate) fn sync(
        &self,
        databases: &Databases,
        mut batch: WriteBatch,
    ) -> Result<(), StoreError> {
        let next = self.now().next();
        batch.put_cf(databases.meta(), keys::syncs::OWN, keys::syncs::encode_own(next));
        databases.write(batch, Sync::Yes)?;
        self.witness.record(next);
        self.now.store(next.0, Ordering::Release);
        Ok(())
    }

    /// Accepts the writes that the log has lost, so that the next open does not report them again.
    pub(crate) fn accept_loss(&self) {
        self.witness.record(self.now());
    }

    /// Returns the count at the time when the directory was opened.
    pub(crate) fn at_start(&self) -> SyncCount {
        self.at_start
    }

    /// Returns the current count.
    pub(crate) fn now(&self) -> SyncCount {
        SyncCount(self.now.load(Ordering::Acquire))
    }
}
