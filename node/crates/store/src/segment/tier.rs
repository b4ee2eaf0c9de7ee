//! Segments whose events are in an object store.
//!
//! Such a segment keeps a small local file, its [stub](super::stub). That is what the manifest's
//! checksums, the scrub, snapshots and repair deal with, so a new replica copies only stubs.
//! Reading the events goes through the node's [`Tier`], and checks every block against the stub.
//! A file that is missing or fails that check is recorded as lost, whichever reader finds it.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use moka::policy::EvictionPolicy;
use moka::sync::Cache;
use parking_lot::Mutex;

use super::Checksums;
use super::blocks::{BLOCK_BYTES, BlockChecksums};
use crate::error::StoreError;

/// The blocks that one request of a verification fetches: 8 MiB.
const VERIFIED_BLOCKS: usize = 256;

const MISSING: &str = "the store does not have it";

/// The client of the object store.
pub trait TierReader: std::fmt::Debug + Send + Sync {
    /// Returns what an object has of a range, `None` if the store answers that there is no such
    /// object, or the reason why it does not answer. Blocks.
    fn read(&self, key: &str, range: Range<u64>) -> Result<Option<Bytes>, String>;
}

/// A node's access to tiered storage, with a cache of verified blocks.
#[derive(Debug)]
pub struct Tier {
    reader: Arc<dyn TierReader>,
    /// The most recently used blocks, by upload and number.
    cache: Cache<(u64, usize), Bytes>,
    /// The files that this process has found missing or damaged, by upload.
    losses: Mutex<BTreeMap<u64, Loss>>,
}

#[derive(Clone, Debug)]
struct Loss {
    reason: String,
    /// A block that cannot be read.
    block: usize,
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
        let cache = Cache::builder()
            .eviction_policy(EvictionPolicy::lru())
            .max_capacity((cache_bytes / BLOCK_BYTES) as u64)
            .build();
        Tier { reader, cache, losses: Mutex::default() }
    }

    /// Returns what is wrong with the file of an upload, if it is known to be lost.
    pub fn loss(&self, upload: u64) -> Option<String> {
        self.losses.lock().get(&upload).map(|loss| loss.reason.clone())
    }

    /// Returns true if any file is known to be lost.
    pub fn has_losses(&self) -> bool {
        !self.losses.lock().is_empty()
    }

    /// Records that the store does not have the file of an upload.
    pub fn note_missing(&self, upload: u64) {
        self.losses.lock().insert(upload, Loss { reason: MISSING.into(), block: 0 });
    }

    /// Forgets the losses of the uploads that are not needed.
    pub fn retain_losses(&self, is_needed: impl Fn(u64) -> bool) {
        self.losses.lock().retain(|upload, _| is_needed(*upload));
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
        let tier = self.joined()?;
        let mut blocks: Vec<Option<Bytes>> =
            wanted.clone().map(|number| tier.cache.get(&(self.upload, number))).collect();
        if let (Some(first), Some(last)) =
            (blocks.iter().position(Option::is_none), blocks.iter().rposition(Option::is_none))
        {
            let numbers =
                wanted.start + first..checksums.len().min(wanted.start + last + 1 + ahead);
            let bytes = self.fetch(numbers.clone(), checksums)?;
            for (number, block) in
                numbers.zip(bytes.chunks(BLOCK_BYTES).map(Bytes::copy_from_slice))
            {
                if let Some(place) = blocks.get_mut(number - wanted.start) {
                    *place = Some(block.clone());
                }
                tier.cache.insert((self.upload, number), block);
            }
            // The cache would otherwise exceed its capacity until a later access.
            tier.cache.run_pending_tasks();
        }
        Ok(Vec::from_iter(blocks.into_iter().flatten()).concat())
    }

    /// Reads the whole file from the store, past the cache, and compares it with its checksums.
    /// Success ends a recorded loss.
    pub(crate) fn verify(&self, checksums: &BlockChecksums) -> Result<(), StoreError> {
        let tier = self.joined()?;
        // A file that is still damaged is recognised without reading all of it.
        let suspect = tier.losses.lock().get(&self.upload).map(|loss| loss.block);
        if let Some(block) = suspect.filter(|block| *block < checksums.len()) {
            self.fetch(block..block + 1, checksums)?;
        }
        for first in (0..checksums.len()).step_by(VERIFIED_BLOCKS) {
            self.fetch(first..checksums.len().min(first + VERIFIED_BLOCKS), checksums)?;
        }
        tier.losses.lock().remove(&self.upload);
        Ok(())
    }

    /// Returns the error for a failed read. It says nothing about the health of this replica.
    pub(crate) fn failed(&self, reason: &str) -> StoreError {
        let key = self.key.clone();
        // The Parquet reader passes on only the text of an error, so a loss is looked up again.
        match self.tier.get().and_then(|tier| tier.loss(self.upload)) {
            Some(reason) => StoreError::TierLost { key, reason },
            None => StoreError::Tier { key, reason: reason.to_owned() },
        }
    }

    fn joined(&self) -> Result<&Arc<Tier>, StoreError> {
        self.tier.get().ok_or_else(|| self.failed("this node has no --tier-url"))
    }

    /// Returns consecutive verified blocks from the store.
    fn fetch(
        &self,
        numbers: Range<usize>,
        checksums: &BlockChecksums,
    ) -> Result<Bytes, StoreError> {
        let tier = self.joined()?;
        let lost = |block: usize, reason: String| {
            tier.losses.lock().insert(self.upload, Loss { reason: reason.clone(), block });
            StoreError::TierLost { key: self.key.clone(), reason }
        };
        let byte_of = |number: usize| self.file_bytes.min((number * BLOCK_BYTES) as u64);
        let read = tier.reader.read(&self.key, byte_of(numbers.start)..byte_of(numbers.end));
        let Some(bytes) = read.map_err(|reason| self.failed(&reason))? else {
            return Err(lost(0, MISSING.into()));
        };
        let mut found = bytes.chunks(BLOCK_BYTES).map(crc32fast::hash);
        for number in numbers {
            if found.next() != Some(checksums[number]) {
                let range = byte_of(number)..byte_of(number + 1);
                return Err(lost(number, format!("bytes {range:?} do not match their checksums")));
            }
        }
        Ok(bytes)
    }
}
