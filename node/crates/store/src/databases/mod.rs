//! The two RocksDB databases and all their settings.
//!
//! The log database (`raft`) has a WAL, which is synced before anything is acknowledged. The state
//! database (`state`) has none: its contents can be rebuilt from the event log, and callers that
//! need durability flush it.
//! Any corruption that RocksDB reports is recorded as [`crate::Corruption`], whichever caller meets
//! it.

mod block_cache;
mod erase;
pub(crate) mod log_tail;
pub(crate) mod salvage;

use std::path::Path;

use alluvium_core::ids::{GroupId, Index};
use rocksdb::{
    BlockBasedIndexType, BlockBasedOptions, Cache, ColumnFamily, ColumnFamilyDescriptor, DB,
    DBCompressionType, DBPinnableSlice, DBRawIterator, DBRecoveryMode, Env, FlushOptions, Options,
    ReadOptions, ReadTier, WriteBatch, WriteBufferManager, WriteOptions,
};

use self::log_tail::Access;
use crate::corruption::{Database, Findings};
use crate::error::StoreError;
use crate::options::StoreOptions;
use crate::{keys, nice, page_cache};

const LOG: &str = "log";
const META: &str = "meta";

const LOG_BLOCK_BYTES: usize = 16 << 10;

/// Smaller values stay in SST files, since a blob reference costs about as much as a small entry.
const BLOB_BYTES_MIN: u64 = 4_096;

/// A log compaction rewrites the live entries in the oldest 1/N of the blob files.
const BLOB_GC_DIVISOR: u64 = 4;

/// Minimum size of the log memtable, however small the disk is.
const LOG_MEMTABLE_BYTES_MIN: usize = 1 << 20;

/// Memtable size for hard states and manifest rows, which are a few hundred bytes each and are
/// overwritten constantly.
const META_MEMTABLE_BYTES: usize = 4 << 20;

/// The only column family of the state database. Its memtables are flushed in order, so a crash
/// preserves a prefix of the writes.
const STATE: &str = "default";

/// View groups are read by random point lookups, so the state database uses smaller blocks than the
/// log database: there is less to decompress per read.
const STATE_BLOCK_BYTES: usize = 8 << 10;

/// One in this many keys of a state index is stored whole.
const STATE_INDEX_RESTART_INTERVAL: i32 = 16;

/// A scan that skips this many deleted or overwritten entries of a state memtable in a row has it
/// flushed. Each change of a dataflow's row leaves a tombstone, which every read of the view would
/// otherwise pass until the memtable is full.
const SKIPPED_ENTRIES_MAX: u32 = 20_000;

/// The most entries that one step of [`Databases::live_state_rows`] skips.
const DEAD_RUN_MAX: u64 = 64;

/// Refill period of the flush rate limiter. A WAL sync waits for at most one period's worth of
/// flushed bytes.
const FLUSH_REFILL_MICROS: i64 = 5_000;

/// The initial rate of a log flush is the state flush rate divided by this.
const LOG_FLUSH_RATE_DIVISOR: u64 = 3;

/// RocksDB's auto-tuned rate limiter varies between its configured rate and 1/N of it.
const TUNED_RANGE: u64 = 20;

/// Bytes that a flush submits for writeback at a time.
const WRITEBACK_BYTES: u64 = 256 << 10;

/// Rate limiter fairness: one in this many grants goes to a compaction ahead of flushes.
const FLUSHES_BEFORE_COMPACTION: i32 = 10;

/// The durability of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sync {
    /// The write is synced, and survives a machine crash.
    Yes,
    /// The write survives only a process crash.
    No,
}

/// The open log and state databases.
pub(crate) struct Databases {
    raft: DB,
    state: DB,
    /// The log memtable size, after adjusting it to the disk's reserve.
    log_memtable_bytes: u64,
    /// Held while the log database is rewritten.
    erasing: parking_lot::Mutex<()>,
    pub(crate) findings: Findings,
    /// The number of synced writes that were missing when the log was opened.
    pub(crate) lost_writes: u64,
    // Dropped last: the databases charge their memory to it until they are closed.
    memtables: WriteBufferManager,
}

/// A key and its value.
pub(crate) type Row<'a> = (&'a [u8], &'a [u8]);

/// An iterator over a key range of one column family.
pub(crate) struct Rows<'a> {
    rows: DBRawIterator<'a>,
    started: bool,
    database: Database,
    findings: &'a Findings,
}

/// A column family of either database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Family {
    Log,
    Meta,
    State,
}

impl Databases {
    /// Opens both databases. `reserve_bytes` is the disk space that the store keeps free.
    pub(crate) fn open(
        dir: &Path,
        options: &StoreOptions,
        reserve_bytes: u64,
    ) -> Result<Databases, StoreError> {
        // Flushes continue while writes are rejected, so a memtable must fit into the reserve.
        let fits = usize::try_from(reserve_bytes / 2).unwrap_or(usize::MAX);
        let log_memtable_bytes = options.log_memtable_bytes.min(fits.max(LOG_MEMTABLE_BYTES_MIN));
        let options = &StoreOptions { log_memtable_bytes, ..options.clone() };
        let cache = block_cache::new(options.cache_bytes);
        // Allow three log memtables: one active, and two being flushed to a slow disk. Above this
        // budget RocksDB flushes early instead of growing.
        let memtable_bytes = 3 * options.log_memtable_bytes + 2 * options.state_memtable_bytes;
        let memtables = WriteBufferManager::new_write_buffer_manager(memtable_bytes, false);
        let env = environment()?;
        let tables = table_options(&cache, LOG_BLOCK_BYTES);
        let common = |base| common_options(base, &env, &memtables, options.flush_bytes_per_second);
        let open = |mode, access| {
            open_raft(
                &dir.join("raft"),
                options,
                common(Options::default()),
                &tables,
                (mode, access),
            )
        };
        let (raft, lost_writes) = log_tail::recover(dir, options.lost_writes_max, open)?;
        let findings = Findings::new(dir);
        let database = common(erase::without_key_history());
        let open = |path: &Path| open_state(path, &database, &cache, options.state_memtable_bytes);
        salvage::run(dir, &findings, open)?;
        let state = open(&dir.join("state"))?;
        let log_memtable_bytes = log_memtable_bytes as u64;
        let erasing = parking_lot::Mutex::new(());
        Ok(Databases { raft, state, log_memtable_bytes, erasing, findings, lost_writes, memtables })
    }

    fn failed(
        &self,
        database: Database,
        action: &'static str,
    ) -> impl FnOnce(rocksdb::Error) -> StoreError {
        move |error| self.findings.convert(database, action, error)
    }

    fn rows<'a>(&'a self, database: Database, rows: DBRawIterator<'a>) -> Rows<'a> {
        Rows { rows, started: false, database, findings: &self.findings }
    }

    /// Reads about `bytes_max` of rows from `first` on, without caching them. Returns the bytes
    /// read and the next key, if there is one.
    pub(crate) fn read_through(
        &self,
        family: Family,
        first: &[u8],
        bytes_max: usize,
    ) -> Result<(usize, Option<Vec<u8>>), StoreError> {
        let mut options = ReadOptions::default();
        options.set_iterate_lower_bound(first);
        options.fill_cache(false);
        let mut rows = match family {
            Family::Log => {
                self.rows(Database::Log, self.raft.raw_iterator_cf_opt(self.log(), options))
            }
            Family::Meta => {
                self.rows(Database::Log, self.raft.raw_iterator_cf_opt(self.meta(), options))
            }
            Family::State => self.rows(Database::State, self.state.raw_iterator_opt(options)),
        };
        let mut bytes = 0;
        while let Some((key, value)) = rows.next()? {
            if bytes_max <= bytes {
                return Ok((bytes, Some(key.to_vec())));
            }
            bytes += key.len() + value.len();
        }
        Ok((bytes, None))
    }

    /// Returns the column family of log entries.
    pub(crate) fn log(&self) -> &ColumnFamily {
        self.raft.cf_handle(LOG).expect("the column family was opened")
    }

    /// Returns the column family of hard states, replica rows and the manifest.
    pub(crate) fn meta(&self) -> &ColumnFamily {
        self.raft.cf_handle(META).expect("the column family was opened")
    }

    pub(crate) fn write(&self, batch: WriteBatch, sync: Sync) -> Result<(), StoreError> {
        let mut options = WriteOptions::default();
        options.set_sync(sync == Sync::Yes);
        let written = self
            .raft
            .write_opt(batch, &options)
            .map_err(self.failed(Database::Log, "write the log database"));
        // A failed write ends the process, so the next one must find out about any corruption.
        written.inspect_err(|_| self.findings.persist())
    }

    pub(crate) fn get_meta(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        self.raft
            .get_cf(self.meta(), key)
            .map_err(self.failed(Database::Log, "read the log database"))
    }

    /// Scans `[first, after)` in the `meta` column family.
    pub(crate) fn meta_rows(&self, first: &[u8], after: &[u8]) -> Rows<'_> {
        let options = range(first, after);
        self.rows(Database::Log, self.raft.raw_iterator_cf_opt(self.meta(), options))
    }

    /// Returns the stored form of one log entry.
    pub(crate) fn log_row(
        &self,
        group: GroupId,
        index: Index,
    ) -> Result<Option<Vec<u8>>, StoreError> {
        self.raft
            .get_cf(self.log(), keys::log::encode(group, index))
            .map_err(self.failed(Database::Log, "read the log"))
    }

    /// Scans the log entries of a group, starting at `first`.
    pub(crate) fn log_rows(&self, group: GroupId, first: Index) -> Rows<'_> {
        let first = keys::log::encode(group, first);
        let mut options = range(&first, &after_group(group));
        // A restart reads the group's entire log once, sequentially.
        options.set_readahead_size(2 << 20);
        options.fill_cache(false);
        self.rows(Database::Log, self.raft.raw_iterator_cf_opt(self.log(), options))
    }

    /// Returns the index of a group's last stored entry.
    pub(crate) fn last_entry(&self, group: GroupId) -> Result<Option<Index>, StoreError> {
        let first = keys::log::encode(group, Index(0));
        let mut rows =
            self.raft.raw_iterator_cf_opt(self.log(), range(&first, &after_group(group)));
        rows.seek_to_last();
        rows.status().map_err(self.failed(Database::Log, "read the log"))?;
        Ok(rows.key().and_then(keys::log::decode).map(|(_, index)| index))
    }

    pub(crate) fn get_state(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        self.get_state_with(key, &ReadOptions::default())
    }

    pub(crate) fn get_state_with(
        &self,
        key: &[u8],
        options: &ReadOptions,
    ) -> Result<Option<Vec<u8>>, StoreError> {
        self.state
            .get_opt(key, options)
            .map_err(self.failed(Database::State, "read the state database"))
    }

    pub(crate) fn state_snapshot(&self) -> rocksdb::Snapshot<'_> {
        self.state.snapshot()
    }

    /// Reads a key from flushed data only, returning the value that would survive a crash.
    pub(crate) fn get_durable_state(&self, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        let mut options = ReadOptions::default();
        options.set_read_tier(ReadTier::Persisted);
        self.get_state_with(key, &options)
    }

    /// Reads several keys from the state database in one batch, which is faster than separate
    /// reads.
    pub(crate) fn get_states(
        &self,
        keys: &[Vec<u8>],
        options: &ReadOptions,
    ) -> Vec<Result<Option<DBPinnableSlice<'_>>, rocksdb::Error>> {
        let family = self.state.cf_handle(STATE).expect("the column family was opened");
        let found = self.state.batched_multi_get_cf_opt(family, keys, keys.is_sorted(), options);
        found
            .iter()
            .filter_map(|it| it.as_ref().err())
            .for_each(|error| self.findings.note(Database::State, error));
        found
    }

    /// Scans `[first, after)` in the state database.
    pub(crate) fn state_rows(&self, first: &[u8], after: &[u8]) -> Rows<'_> {
        self.state_rows_with(first, after, ReadOptions::default())
    }

    pub(crate) fn state_rows_with(
        &self,
        first: &[u8],
        after: &[u8],
        mut options: ReadOptions,
    ) -> Rows<'_> {
        options.set_iterate_range(first..after);
        self.rows(Database::State, self.state.raw_iterator_opt(options))
    }

    /// Like [`Databases::state_rows`], but does not fill the block cache, so that a large scan does
    /// not evict hot blocks.
    pub(crate) fn state_rows_once(
        &self,
        first: &[u8],
        after: &[u8],
        mut options: ReadOptions,
    ) -> Rows<'_> {
        options.fill_cache(false);
        self.state_rows_with(first, after, options)
    }

    /// Like [`Databases::state_rows`], but a step fails instead of passing a long run of deleted or
    /// overwritten entries. A seek clears the failure.
    pub(crate) fn live_state_rows(
        &self,
        first: &[u8],
        after: &[u8],
        mut options: ReadOptions,
    ) -> Rows<'_> {
        options.set_max_skippable_internal_keys(DEAD_RUN_MAX);
        self.state_rows_with(first, after, options)
    }

    /// Writes to the state database. The write is durable after [`Databases::flush_state`].
    pub(crate) fn write_state(&self, batch: WriteBatch) -> Result<(), StoreError> {
        let mut options = WriteOptions::default();
        options.disable_wal(true);
        self.state
            .write_opt(batch, &options)
            .map_err(self.failed(Database::State, "write the state database"))
    }

    pub(crate) fn flush_state(&self) -> Result<(), StoreError> {
        self.state.flush().map_err(self.failed(Database::State, "flush the state database"))
    }

    /// Starts a flush of the state database without waiting for it.
    pub(crate) fn begin_flush_state(&self) -> Result<(), StoreError> {
        let mut options = FlushOptions::default();
        options.set_wait(false);
        self.state
            .flush_opt(&options)
            .map_err(self.failed(Database::State, "flush the state database"))
    }

    /// Deletes the state database's files that contain only keys in `[first, after)`. This ignores
    /// RocksDB snapshots, so no reader may still need these keys.
    pub(crate) fn drop_state_files(&self, first: &[u8], after: &[u8]) -> Result<(), StoreError> {
        self.state
            .delete_file_in_range(first, after)
            .map_err(self.failed(Database::State, "drop files of the state database"))
    }

    /// Returns the number of files in level 0 of the state database.
    pub(crate) fn uncompacted_state_files(&self) -> u64 {
        self.state.property_int_value("rocksdb.num-files-at-level0").ok().flatten().unwrap_or(0)
    }

    /// Returns the size of the state memtable that takes the writes.
    pub(crate) fn active_state_bytes(&self) -> u64 {
        let size = self.state.property_int_value("rocksdb.cur-size-active-mem-table");
        size.ok().flatten().unwrap_or(0)
    }

    /// Returns the total size of all memtables.
    pub(crate) fn memtable_bytes(&self) -> u64 {
        self.memtables.get_usage() as u64
    }

    /// Returns the maximum size of one log flush.
    pub(crate) fn log_flush_bytes(&self) -> u64 {
        self.log_memtable_bytes
    }

    /// Estimates the disk space that the databases will use without a space check, given that the
    /// log holds `unsealed_bytes` of unsealed entries.
    pub(crate) fn pending_bytes(&self, unsealed_bytes: u64) -> u64 {
        let flushed = self.memtable_bytes();
        // Before it flushes a full memtable, RocksDB preallocates the next WAL file at 110% of the
        // memtable size.
        let next_file = flushed.min(self.log_memtable_bytes) / 10 * 11;
        flushed + next_file + unsealed_bytes / BLOB_GC_DIVISOR
    }
}

impl Rows<'_> {
    /// Seeks to the first key at or after `key` and returns its row. The iterator keeps reading
    /// from the same snapshot across seeks.
    pub(crate) fn skip_to(&mut self, key: &[u8]) -> Result<Option<Row<'_>>, StoreError> {
        self.rows.seek(key);
        self.started = true;
        self.rows
            .status()
            .map_err(|error| self.findings.convert(self.database, "read a range", error))?;
        Ok(self.rows.item())
    }

    /// Returns the row that the last call has returned.
    pub(crate) fn current(&self) -> Option<Row<'_>> {
        self.rows.item()
    }

    /// Returns the next row, or `None` at the end of the range.
    pub(crate) fn next(&mut self) -> Result<Option<Row<'_>>, StoreError> {
        if self.started {
            self.rows.next();
        } else {
            self.rows.seek_to_first();
            self.started = true;
        }
        // Only the status distinguishes a corrupt iterator from an exhausted one.
        self.rows
            .status()
            .map_err(|error| self.findings.convert(self.database, "read a range", error))?;
        Ok(self.rows.item())
    }

    /// Returns the previous row, beginning with the last, or `None` at the start of the range.
    pub(crate) fn previous(&mut self) -> Result<Option<Row<'_>>, StoreError> {
        if self.started {
            self.rows.prev();
        } else {
            self.rows.seek_to_last();
            self.started = true;
        }
        self.rows
            .status()
            .map_err(|error| self.findings.convert(self.database, "read a range", error))?;
        Ok(self.rows.item())
    }
}

fn after_group(group: GroupId) -> Vec<u8> {
    match group.0.checked_add(1) {
        Some(next) => next.to_be_bytes().to_vec(),
        None => vec![0xff; keys::log::KEY_BYTES + 1],
    }
}

fn range(first: &[u8], after: &[u8]) -> ReadOptions {
    let mut options = ReadOptions::default();
    options.set_iterate_lower_bound(first);
    options.set_iterate_upper_bound(after);
    options
}

/// Creates the flush and compaction threads that both databases share. They run at a lower priority
/// than foreground work, and compactions at a lower priority than flushes.
fn environment() -> Result<Env, StoreError> {
    // RocksDB can only leave a thread's nice value alone or set it to the maximum. But it spawns
    // its threads here, and a thread inherits the nice value of its creator.
    let made = std::thread::spawn(|| {
        nice::set(nice::FLUSH);
        let mut env = Env::new()?;
        // One flush thread per database: a seal waits for its checkpoint to be flushed, and log
        // flushes are slow.
        env.set_high_priority_background_threads(2);
        env.set_low_priority_background_threads(1);
        env.lower_thread_pool_cpu_priority();
        Ok(env)
    });
    let made = made.join().expect("the thread only calls RocksDB");
    made.map_err(StoreError::database("open the environment"))
}

fn table_options(cache: &Cache, block_bytes: usize) -> BlockBasedOptions {
    let mut tables = BlockBasedOptions::default();
    tables.set_block_cache(cache);
    tables.set_block_size(block_bytes);
    tables.set_bloom_filter(10.0, false);
    tables.set_whole_key_filtering(true);
    tables.set_optimize_filters_for_memory(true);
    tables.set_cache_index_and_filter_blocks(true);
    tables.set_pin_l0_filter_and_index_blocks_in_cache(true);
    tables
}

fn common_options(
    mut base: Options,
    env: &Env,
    memtables: &WriteBufferManager,
    bytes_per_second: u64,
) -> Options {
    // Wait for the writeback of one range before starting the next, so that no queue builds up
    // ahead of WAL syncs on a disk that is slower than the rate limit below. The Rust bindings have
    // no setter for this option.
    let options = base.get_options_from_string("strict_bytes_per_sync=true");
    let mut options = options.expect("a valid RocksDB option");
    options.set_env(env);
    options.create_if_missing(true);
    options.create_missing_column_families(true);
    options.set_paranoid_checks(true);
    options.set_write_buffer_manager(memtables);
    options.set_max_background_jobs(2);
    // Flush incrementally and at a limited rate. Writing a whole memtable at once fills the queue
    // of even a fast disk, and delays the syncs that producers wait for by tens of milliseconds.
    options.set_bytes_per_sync(WRITEBACK_BYTES);
    let bytes_per_second = i64::try_from(bytes_per_second).unwrap_or(i64::MAX);
    options.set_ratelimiter(bytes_per_second, FLUSH_REFILL_MICROS, FLUSHES_BEFORE_COMPACTION);
    // On a busy machine, a thread that yields its core gets it back only after milliseconds.
    options.set_enable_write_thread_adaptive_yield(false);
    options.set_stats_dump_period_sec(0);
    options.set_keep_log_file_num(2);
    options.set_max_log_file_size(1 << 20);
    // There are normally a few dozen SST files. The limit matters only on a node with thousands of
    // groups.
    options.set_max_open_files(256);
    options
}

fn open_raft(
    path: &Path,
    options: &StoreOptions,
    mut database: Options,
    tables: &BlockBasedOptions,
    (mode, access): (DBRecoveryMode, Access),
) -> Result<DB, StoreError> {
    database.set_wal_recovery_mode(mode);
    database.set_track_and_verify_wals_in_manifest(true);
    // Bounds WAL replay at restart: RocksDB flushes any memtable that pins an old WAL file.
    let log_files_bytes = 2 * options.log_memtable_bytes as u64;
    database.set_max_total_wal_size(log_files_bytes);
    database.set_use_direct_io_for_flush_and_compaction(page_cache::supports_direct_io(path));
    database.set_writable_file_max_buffer_size(WRITEBACK_BYTES);
    // A flush may take as long as the next memtable takes to fill. So it starts slowly, and RocksDB
    // raises the rate while the limiter is saturated.
    let least = options.flush_bytes_per_second / LOG_FLUSH_RATE_DIVISOR;
    let most = i64::try_from(least.saturating_mul(TUNED_RANGE)).unwrap_or(i64::MAX);
    database.set_auto_tuned_ratelimiter(most, FLUSH_REFILL_MICROS, FLUSHES_BEFORE_COMPACTION);

    // An entry is inserted right after the last entry of its group. An insert hint per group prefix
    // avoids the skip list search.
    let hinted =
        format!("memtable_insert_with_hint_prefix_extractor=fixed:{}", size_of::<GroupId>());
    let mut log =
        Options::default().get_options_from_string(hinted).expect("a valid RocksDB option");
    log.set_block_based_table_factory(tables);
    log.set_write_buffer_size(options.log_memtable_bytes);
    log.set_max_write_buffer_number(4);
    // Payloads are either compressed by the client already, or left uncompressed for fast reads.
    log.set_compression_type(DBCompressionType::None);
    if options.blob_files {
        log.set_enable_blob_files(true);
        log.set_min_blob_size(BLOB_BYTES_MIN);
        log.set_blob_file_size(256 << 20);
        log.set_blob_compression_type(DBCompressionType::None);
        log.set_enable_blob_gc(true);
        log.set_blob_gc_age_cutoff(1.0 / BLOB_GC_DIVISOR as f64);
    }

    let mut meta = Options::default();
    meta.set_block_based_table_factory(tables);
    meta.set_write_buffer_size(META_MEMTABLE_BYTES);
    meta.set_compression_type(DBCompressionType::Lz4);

    let families = [ColumnFamilyDescriptor::new(LOG, log), ColumnFamilyDescriptor::new(META, meta)];
    let opened = match access {
        Access::Write => DB::open_cf_descriptors(&database, path, families),
        Access::Inspect => DB::open_cf_descriptors_read_only(&database, path, families, false),
    };
    opened.map_err(StoreError::opening("open the log database"))
}

fn open_state(
    path: &Path,
    database: &Options,
    cache: &Cache,
    memtable_bytes: usize,
) -> Result<DB, StoreError> {
    let mut tables = table_options(cache, STATE_BLOCK_BYTES);
    // The whole index or filter of a large file would not stay in a shard of the cache, and every
    // lookup would then read it again.
    tables.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
    tables.set_partition_filters(true);
    // Long keys with a common prefix make an index as large as the data. The top level is therefore
    // cached like any block, and most of its keys omit what they share with the one before.
    tables.set_pin_top_level_index_and_filter(false);
    tables.set_index_block_restart_interval(STATE_INDEX_RESTART_INTERVAL);
    // A checkpoint writes its keys in order, so an insert hint per view partition shortens the skip
    // list search. A compaction has the index of a file in memory, so that counts towards the size
    // of the file. The Rust bindings have no setters for these options.
    let state = Options::default().get_options_from_string(format!(
        "memtable_insert_with_hint_prefix_extractor=fixed:{};\
         target_file_size_is_upper_bound=true;\
         memtable_op_scan_flush_trigger={SKIPPED_ENTRIES_MAX}",
        keys::VIEW_KEY_BYTES
    ));
    let mut state = state.expect("valid RocksDB options");
    state.set_block_based_table_factory(&tables);
    // A key can hold a whole row, so hashing it is costly. The memtables therefore have no Bloom
    // filter, and the blocks no hash index.
    state.set_write_buffer_size(memtable_bytes);
    state.set_max_write_buffer_number(3);
    state.set_compression_type(DBCompressionType::Lz4);
    let families = [ColumnFamilyDescriptor::new(STATE, state)];
    DB::open_cf_descriptors(database, path, families)
        .map_err(StoreError::opening("open the state database"))
}

#[cfg(all(test, target_arch = "x86_64", target_feature = "sse4.2"))]
mod tests {
    use super::*;

    /// RocksDB selects its CRC32C implementation at compile time. If the C++ build misses the
    /// target's features, it silently checksums every WAL record in software.
    #[test]
    fn rocksdb_uses_hardware_crc32c() {
        let dir = tempfile::tempdir().unwrap();
        // Closing the database flushes its info log.
        drop(DB::open_default(dir.path()).unwrap());
        let info_log = std::fs::read_to_string(dir.path().join("LOG")).unwrap();
        let support = info_log.lines().find_map(|line| line.split_once("Fast CRC32 supported: "));
        assert_eq!(support.map(|(_, status)| status), Some("Supported on x86"));
    }
}
