//! Bounds the memory that RocksDB takes for long keys, such as the large rows of a dataflow.
//!
//! A key that fills a block gets an entry of its own in the index and in the index of the filter.
//! If it differs from its neighbour only at its end, those entries have nearly the whole key, and a
//! flush keeps several copies of each until its file is complete. Long keys that begin alike are
//! therefore flushed long before the memtable is full. Others are not, because
//! [each file takes memory](super::large_entries) too.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;

use super::ViewStates;
use crate::error::StoreError;

/// The length from which a key is long.
pub(super) const LONG_KEY_BYTES: usize = 4 << 10;

/// The length of the head of a key. Keys with different heads get short entries in an index.
const HEAD_BYTES: usize = 256;

/// The copies of a long key that a flush may keep.
const FLUSH_COPIES: usize = 8;

impl ViewStates {
    /// Notes the long ones among written keys, and returns the memory that they add to a flush.
    pub(super) fn note_long_keys<'a>(&self, keys: impl Iterator<Item = &'a [u8]>) -> usize {
        let long = keys.filter(|key| LONG_KEY_BYTES <= key.len());
        long.map(|key| flush_bytes(&mut self.shared.views.long_key_heads.lock(), key)).sum()
    }

    /// Counts the memory of long keys that were written, and flushes if it would fill a memtable.
    pub(super) fn flush_long_keys(&self, bytes: usize) -> Result<(), StoreError> {
        let written = &self.shared.views.long_key_bytes;
        let total = written.fetch_add(bytes, Ordering::Relaxed) + bytes;
        if total < self.shared.options.state_memtable_bytes {
            return Ok(());
        }
        written.store(0, Ordering::Relaxed);
        self.shared.views.long_key_heads.lock().clear();
        self.shared.flush_state()
    }
}

/// Adds the head of a long key to those of a flush, and returns the memory that the key takes.
fn flush_bytes(heads: &mut BTreeSet<u32>, key: &[u8]) -> usize {
    let is_new = heads.insert(crc32fast::hash(&key[..HEAD_BYTES]));
    if is_new { key.len() } else { FLUSH_COPIES * key.len() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_keys_that_begin_alike_count_with_their_copies() {
        let mut heads = BTreeSet::new();
        let bytes = [(1, 1), (2, 1), (1, 2)].map(|(first, last)| {
            let mut key = vec![0; 5_000];
            key[0] = first;
            key[4_999] = last;
            flush_bytes(&mut heads, &key)
        });
        assert_eq!(bytes, [5_000, 5_000, 40_000]);
    }
}
