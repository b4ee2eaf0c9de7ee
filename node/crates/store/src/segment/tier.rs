//! Segments whose events are in an object store.
//!
//! Such a segment keeps a small local file, its [stub](super::stub). That is what the manifest's
//! checksums, the scrub, snapshots and repair deal with, so a new replica copies only stubs.
//! Reading the events goes through the node's [`Tier`], and checks every block against the stub.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use parking_lot::Mutex;

use super::Checksums;
use super::blocks::{BLOCK_BYTES, BlockChecksums};
use crate::error::StoreError;

/// The client of the object store.
pub trait TierReader: std::fmt::Debug + Send + Sync {
    /// Returns a range of an object, or the reason why it cannot. Blocks.
    fn read(&self, key: &str, range: Range<u64>) -> Result<Bytes, String>;
}

/// A node's access to tiered storage, with a cache of verified blocks.
#[derive(Debug)]
pub struct Tier {
    reader: Arc<dyn TierReader>,
    cache: Mutex<Cache>,
}

/// Blocks by upload and number. When `recent` is full it replaces `older`, so a block stays only if
/// it is used again.
#[derive(Debug, Default)]
struct Cache {
    recent: HashMap<(u64, usize), Bytes>,
    older: HashMap<(u64, usize), Bytes>,
    recent_max: usize,
}

/// The file in tiered storage that has the events of a segment.
#[derive(Clone, Debug)]
pub struct RemoteFile {
    /// The id of its upload.
    pub upload: u64,
    /// Its key below the store's URL.
    pub key: String,
    /// Its size.
    pub file_bytes: u64,
    pub(crate) checksums: Checksums,
    /// Set when the segment joins a store that has a tier.
    pub(crate) tier: OnceLock<Arc<Tier>>,
}

impl Tier {
    /// Creates the tier with a cache of at most `cache_bytes`.
    pub fn new(reader: Arc<dyn TierReader>, cache_bytes: usize) -> Tier {
        let cache = Cache { recent_max: cache_bytes / BLOCK_BYTES / 2, ..Cache::default() };
        Tier { reader, cache: Mutex::new(cache) }
    }
}

impl Cache {
    fn get(&mut self, key: (u64, usize)) -> Option<Bytes> {
        self.recent
            .get(&key)
            .cloned()
            .or_else(|| self.older.remove(&key).inspect(|block| self.insert(key, block.clone())))
    }

    fn insert(&mut self, key: (u64, usize), block: Bytes) {
        if self.recent_max <= self.recent.len() {
            self.older = std::mem::take(&mut self.recent);
        }
        self.recent.insert(key, block);
    }
}

impl RemoteFile {
    /// Returns consecutive verified blocks. Whatever is missing among them takes one request, which
    /// also fetches up to `ahead` further ones for the cache.
    pub(crate) fn read_blocks(
        &self,
        wanted: Range<usize>,
        ahead: usize,
        checksums: &BlockChecksums,
    ) -> Result<Vec<u8>, StoreError> {
        let tier = self.tier.get().ok_or_else(|| self.failed("this node has no --tier-url"))?;
        let mut blocks: Vec<Option<Bytes>> = {
            let mut cache = tier.cache.lock();
            wanted.clone().map(|number| cache.get((self.upload, number))).collect()
        };
        if let (Some(first), Some(last)) =
            (blocks.iter().position(Option::is_none), blocks.iter().rposition(Option::is_none))
        {
            let numbers =
                wanted.start + first..checksums.len().min(wanted.start + last + 1 + ahead);
            let byte_of = |number: usize| self.file_bytes.min((number * BLOCK_BYTES) as u64);
            let range = byte_of(numbers.start)..byte_of(numbers.end);
            let bytes =
                tier.reader.read(&self.key, range.clone()).map_err(|it| self.failed(&it))?;
            let found = bytes.chunks(BLOCK_BYTES).map(crc32fast::hash);
            if !found.eq(checksums[numbers.clone()].iter().copied()) {
                return Err(self.failed(&format!("bytes {range:?} do not match their checksums")));
            }
            let mut cache = tier.cache.lock();
            for (number, block) in
                numbers.zip(bytes.chunks(BLOCK_BYTES).map(Bytes::copy_from_slice))
            {
                if let Some(place) = blocks.get_mut(number - wanted.start) {
                    *place = Some(block.clone());
                }
                cache.insert((self.upload, number), block);
            }
        }
        Ok(Vec::from_iter(blocks.into_iter().flatten()).concat())
    }

    /// Returns the error for a failed read. It says nothing about the health of this replica.
    pub(crate) fn failed(&self, reason: &str) -> StoreError {
        StoreError::Tier { key: self.key.clone(), reason: reason.to_owned() }
    }
}
