//! The sync counts of a data directory, and the mark of one that was found outdated.
//!
//! Invariant: the count that is handed out is durable, with everything it counts.

use std::sync::atomic::{AtomicU64, Ordering};

use alluvium_core::ids::GroupId;
use alluvium_core::syncs::{SyncCount, SyncCounts};
use rocksdb::WriteBatch;

use crate::databases::{Databases, Sync};
use crate::error::StoreError;
use crate::store::Store;
use crate::{files, keys};

/// Holds the reason.
const MARK: &str = "outdated";

/// The count of this log. The log writer alone raises it.
pub(crate) struct OwnCount {
    at_start: SyncCount,
    now: AtomicU64,
}

impl OwnCount {
    pub(crate) fn read(databases: &Databases) -> Result<OwnCount, StoreError> {
        let row = databases.get_meta(&keys::syncs::OWN)?;
        let at_start = row.map(|row| keys::syncs::decode_own(&row)).transpose();
        let at_start = at_start.map_err(StoreError::malformed(GroupId::META, "the sync count"))?;
        let at_start = at_start.unwrap_or_default();
        Ok(OwnCount { at_start, now: AtomicU64::new(at_start.0) })
    }

    /// Writes a batch with the next count, and waits for the disk.
    pub(crate) fn sync(
        &self,
        databases: &Databases,
        mut batch: WriteBatch,
    ) -> Result<(), StoreError> {
        let next = self.now().next();
        batch.put_cf(databases.meta(), keys::syncs::OWN, keys::syncs::encode_own(next));
        databases.write(batch, Sync::Yes)?;
        self.now.store(next.0, Ordering::Release);
        Ok(())
    }

    fn now(&self) -> SyncCount {
        SyncCount(self.now.load(Ordering::Acquire))
    }
}

impl Store {
    /// How often the log writer has synced, in all its lives: when the directory was opened, and by
    /// now. A write is counted before anybody is told of it.
    #[must_use]
    pub fn sync_counts(&self) -> (SyncCount, SyncCount) {
        let own = &self.shared().syncs;
        (own.at_start, own.now())
    }

    /// What [`Store::keep_heard`] was given last.
    ///
    /// # Errors
    /// When the database cannot be read.
    pub fn heard(&self) -> Result<SyncCounts, StoreError> {
        let row = self.shared().databases.get_meta(&keys::syncs::HEARD)?;
        let heard = row.map(|row| keys::syncs::decode_heard(&row)).transpose();
        let heard = heard.map_err(StoreError::malformed(GroupId::META, "the counts of others"))?;
        Ok(heard.unwrap_or_default())
    }

    /// Keeps the counts of other nodes: durable with the next sync of the log. Blocks.
    ///
    /// # Errors
    /// When the database cannot be written.
    pub fn keep_heard(&self, counts: &SyncCounts) -> Result<(), StoreError> {
        let (databases, mut batch) = (&self.shared().databases, WriteBatch::default());
        batch.put_cf(databases.meta(), keys::syncs::HEARD, keys::syncs::encode_heard(counts));
        databases.write(batch, Sync::No)
    }

    /// Why the directory was found outdated, if it ever was.
    ///
    /// # Errors
    /// When that cannot be read.
    pub fn outdated(&self) -> Result<Option<String>, StoreError> {
        let path = self.dir().join(MARK);
        match std::fs::read_to_string(&path) {
            Ok(reason) => Ok(Some(reason)),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(StoreError::io("read", &path)(error)),
        }
    }

    /// Says that it is, or with `None` that it counts as whole again. Blocks.
    ///
    /// # Errors
    /// When that cannot be written.
    pub fn mark_outdated(&self, reason: Option<&str>) -> Result<(), StoreError> {
        let path = self.dir().join(MARK);
        match reason {
            Some(reason) => files::write_whole(self.dir(), MARK, reason.as_bytes()),
            None if path.exists() => {
                std::fs::remove_file(&path).map_err(StoreError::io("remove", &path))
            }
            None => Ok(()),
        }
    }
}
