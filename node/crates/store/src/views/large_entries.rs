//! Bounds the memory that RocksDB takes to read entries of megabytes.
//!
//! Every scan and compaction keeps a block and a key of each file of level 0, beyond the capacity
//! of the cache. A block has at least one entry, and RocksDB lets up to 36 such files gather.
//! Writers of large entries therefore wait for compactions sooner.

use std::time::Duration;

use super::{GroupWrites, ViewStates};

/// The size from which an entry is large.
const LARGE_ENTRY_BYTES: usize = 1 << 20;

/// The number of files in level 0 at which RocksDB starts a compaction.
const COMPACTED_FILES: usize = 4;

/// One entry of each file may together take as much as this many memtables.
const MEMTABLES: usize = 2;

/// A writer waits for a second at most, because compactions have the lowest priority.
const PAUSE: Duration = Duration::from_millis(10);
const PAUSES_MAX: usize = 100;

impl ViewStates {
    /// Blocks for a while if a write has large entries, and compactions are behind.
    pub fn pace_large_entries(&self, writes: GroupWrites<'_>) {
        let sizes = writes.changes().map(|(key, value)| key.len() + value.map_or(0, <[u8]>::len));
        let largest = sizes.max().unwrap_or(0);
        let Some(limit) = files_max(largest, self.shared.options.state_memtable_bytes) else {
            return;
        };
        for _ in 0..PAUSES_MAX {
            if self.shared.databases.uncompacted_state_files() < limit as u64 {
                return;
            }
            std::thread::sleep(PAUSE);
        }
    }
}

/// Returns the number of files in level 0 at which the writer of an entry waits, if it ever does.
fn files_max(entry_bytes: usize, memtable_bytes: usize) -> Option<usize> {
    (LARGE_ENTRY_BYTES <= entry_bytes)
        .then(|| (MEMTABLES * memtable_bytes / entry_bytes).max(COMPACTED_FILES))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_large_entries_wait_and_only_for_a_compaction_that_is_due() {
        let limits = [0, 400_000, 3_000_000, 30_000_000].map(|bytes| files_max(bytes, 8 << 20));
        assert_eq!(limits, [None, None, Some(5), Some(4)]);
        assert_eq!(files_max(3_000_000, 64 << 20), Some(44));
    }
}
