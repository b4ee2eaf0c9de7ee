//! The block cache that both databases share.
//!
//! A block has at least one entry, so a row of megabytes makes a block of that size. A seek to a
//! neighbouring key reads the block too, even for another table. If it exceeds its shard of the
//! cache, each such seek reads it from disk again. RocksDB's default shards begin at 512 KiB.

use rocksdb::{Cache, LruCacheOptions};

/// The least capacity of a shard, unless the whole cache is smaller.
const SHARD_BYTES_MIN: usize = 64 << 20;

/// The number of shards beyond which RocksDB's default does not go either.
const SHARDS_MAX: usize = 64;

pub(super) fn new(capacity_bytes: usize) -> Cache {
    let shard_bits = (capacity_bytes / SHARD_BYTES_MIN).clamp(1, SHARDS_MAX).ilog2();
    let mut options = LruCacheOptions::default();
    options.set_capacity(capacity_bytes);
    options.set_num_shard_bits(shard_bits.cast_signed());
    Cache::new_lru_cache_opts(&options)
}
