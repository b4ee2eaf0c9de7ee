//! Bounds the memory that RocksDB takes for long keys, such as the large rows of a dataflow.
//!
//! A key that fills a block gets an entry of its own in the index and in the index of the filter.
//! If it differs from its neighbour only at its end, those entries have nearly the whole key, and a
//! flush keeps several copies of each until its file is complete. Long keys are therefore flushed
//! long before the memtable is full.

use std::sync::atomic::Ordering;

use super::ViewStates;
use crate::error::StoreError;

/// The length from which a key is long.
const LONG_KEY_BYTES: usize = 4 << 10;

/// The copies of a long key that a flush may keep.
const FLUSH_COPIES: usize = 8;

/// Returns the length of a key, if it is long.
pub(super) fn long_key_bytes(key: &[u8]) -> Option<usize> {
    (LONG_KEY_BYTES <= key.len()).then_some(key.len())
}

impl ViewStates {
    /// Counts long keys that were written, and flushes if their copies would fill a memtable.
    pub(super) fn flush_long_keys(&self, bytes: usize) -> Result<(), StoreError> {
        let written = &self.shared.views.long_key_bytes;
        let total = written.fetch_add(bytes, Ordering::Relaxed) + bytes;
        if total < self.shared.options.state_memtable_bytes / FLUSH_COPIES {
            return Ok(());
        }
        written.store(0, Ordering::Relaxed);
        self.shared.databases.flush_state()
    }
}
