//! Rewrites the files of the databases without their deleted entries.
//!
//! The values of events are in more places than the rows that hold them:
//!
//! | place | how they leave it |
//! |---|---|
//! | the WAL | both column families are flushed |
//! | log entries, in tables and blob files | a compaction that rewrites every blob file |
//! | the statistics in the manifest rows of segments | a compaction of `meta` |
//! | the keys and values of views | a compaction of their ranges |
//! | the first and last key of each file, in `state/MANIFEST` | each change writes a new one |
//! | the keys at which a compaction pauses, in `state/LOG` | only warnings are logged |

use std::ops::Range;

use rocksdb::{BottommostLevelCompaction, CompactOptions, LogLevel, Options, WriteBatch};

use super::{BLOB_GC_DIVISOR, Databases};
use crate::corruption::Database;
use crate::error::StoreError;
use crate::{directory, files, keys};

/// The start of the names that RocksDB gives the info logs of earlier processes.
const OLD_INFO_LOG: &str = "LOG.old.";

/// Returns options with which a database keeps no deleted keys outside of its tables.
pub(super) fn without_key_history() -> Options {
    // The Rust bindings have no setter for the second option.
    let changes = "max_manifest_file_size=1;max_manifest_space_amp_pct=0";
    let options = Options::default().get_options_from_string(changes);
    let mut options = options.expect("valid RocksDB options");
    options.set_manifest_preallocation_size(0);
    options.set_log_level(LogLevel::Warn);
    options
}

impl Databases {
    /// Removes truncated entries and deleted manifest rows from the WAL, the tables and the blob
    /// files of the log database.
    pub(crate) fn erase_truncated(&self) -> Result<(), StoreError> {
        self.compact_log(1.0)
    }

    /// Like [`Databases::erase_truncated`], but keeps the blob files that have live entries.
    pub(crate) fn drop_truncated_files(&self) -> Result<(), StoreError> {
        self.compact_log(0.0)
    }

    /// Compacts the log database, and copies the live entries out of this share of its blob files.
    fn compact_log(&self, blob_share: f64) -> Result<(), StoreError> {
        // Another caller must not restore the cutoff below while this one compacts.
        let _erasing = self.erasing.lock();
        let failed = || self.failed(Database::Log, "compact the log database");
        // A WAL file goes once both of its column families are flushed.
        self.raft.flush_cf(self.log()).map_err(failed())?;
        self.raft.flush_cf(self.meta()).map_err(failed())?;
        self.raft.compact_range_cf_opt(self.meta(), None::<&[u8]>, None::<&[u8]>, &thorough());
        let collect = |share: f64| {
            let option = ("blob_garbage_collection_age_cutoff", share.to_string());
            self.raft.set_options_cf(self.log(), &[(option.0, &option.1)]).map_err(failed())
        };
        collect(blob_share)?;
        self.raft.compact_range_cf_opt(self.log(), None::<&[u8]>, None::<&[u8]>, &thorough());
        collect(1.0 / BLOB_GC_DIVISOR as f64)
    }

    /// Returns the size of the log's entries in files and memtables, truncated ones included.
    pub(crate) fn log_bytes(&self) -> u64 {
        let sizes = ["total-sst-files-size", "total-blob-file-size", "cur-size-all-mem-tables"];
        sizes.into_iter().map(|name| self.log_property(name)).sum()
    }

    /// Returns the size of the log's tables, which have the entries that are too small for blobs.
    pub(crate) fn log_table_bytes(&self) -> u64 {
        self.log_property("total-sst-files-size")
    }

    fn log_property(&self, name: &str) -> u64 {
        let value = self.raft.property_int_value_cf(self.log(), format!("rocksdb.{name}").as_str());
        value.ok().flatten().unwrap_or(0)
    }

    /// Removes the deleted and overwritten entries in ranges of keys from the state database.
    pub(crate) fn erase_state(&self, ranges: &[Range<Vec<u8>>]) -> Result<(), StoreError> {
        self.flush_state()?;
        for range in ranges {
            self.state.compact_range_opt(Some(&range.start), Some(&range.end), &thorough());
        }
        // A new MANIFEST starts with the files from before its change, so one more change must
        // follow. No row has this key.
        let mut change = WriteBatch::default();
        change.delete(keys::checkpoint::FIRST);
        self.write_state(change)?;
        self.flush_state()?;
        // An earlier release logged keys.
        for path in files::list(self.state.path())? {
            let name = path.file_name().and_then(|name| name.to_str());
            if name.is_some_and(|name| name.starts_with(OLD_INFO_LOG)) {
                // A concurrent caller may have removed it, and a later one tries again.
                let _ = directory::remove(&path);
            }
        }
        Ok(())
    }
}

fn thorough() -> CompactOptions {
    let mut options = CompactOptions::default();
    options.set_exclusive_manual_compaction(false);
    options.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
    options
}
