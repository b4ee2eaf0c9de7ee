//! A Bloom filter of the keys in a store, which is filled by a scan in slices.
//!
//! It has every key that was written since it was created, and every stored key before the position
//! of its scan. It grows by further *layers*, so a store that grows is not scanned again. Removed
//! keys stay in it until they are the most, or its memory is used up. It is then replaced.

use std::ops::ControlFlow;

use ahash::RandomState;
use alluvium_views::dataflow::{StorageError, Stored};

/// Each key sets this many bits of one word.
const BITS_PER_KEY: u32 = 6;

/// The most keys for each word. Under one in a hundred absent keys then seems to be present.
const KEYS_PER_WORD: usize = 4;

/// A new layer has room for this many times the stored keys, if its memory allows.
const GROWTH: usize = 4;

/// The size of the smallest layer that the memory does not limit.
const WORDS_MIN: usize = 256;

/// An entry counts once more in a slice for each this many bytes.
const BYTES_PER_ENTRY: usize = 128;

#[derive(Debug)]
pub(super) struct KeyFilter {
    /// The layers that take no more keys.
    closed: Vec<Layer>,
    open: Layer,
    bytes_max: usize,
    hasher: RandomState,
    /// The first key that the scan has not reached, or `None` once it has ended.
    unscanned: Option<Vec<u8>>,
}

#[derive(Debug)]
struct Layer {
    words: Vec<u64>,
    key_count: usize,
}

impl Layer {
    /// Returns an empty layer for several times `key_count` keys, unless it would soon be full.
    fn new(key_count: usize, bytes_max: usize) -> Option<Layer> {
        let wanted = (GROWTH * key_count / KEYS_PER_WORD).max(WORDS_MIN);
        let word_count = wanted.min(bytes_max / size_of::<u64>());
        (key_count + key_count / 2 < word_count * KEYS_PER_WORD)
            .then(|| Layer { words: vec![0; word_count], key_count: 0 })
    }

    fn has_room(&self, key_count: usize) -> bool {
        self.key_count + key_count <= self.words.len() * KEYS_PER_WORD
    }

    /// The high end of a hash chooses its word.
    fn word_of(&self, hash: u64) -> usize {
        ((u128::from(hash) * self.words.len() as u128) >> u64::BITS) as usize
    }
}

/// The low end of a hash chooses its bits in a word.
fn bits_of(hash: u64) -> u64 {
    (0..BITS_PER_KEY).fold(0, |bits, number| bits | 1 << ((hash >> (6 * number)) & 63))
}

impl KeyFilter {
    /// Returns an empty filter for a store of `key_count` keys, unless it would soon be full.
    pub fn new(key_count: usize, bytes_max: usize) -> Option<KeyFilter> {
        Some(KeyFilter {
            closed: Vec::new(),
            open: Layer::new(key_count, bytes_max)?,
            bytes_max,
            hasher: RandomState::new(),
            unscanned: Some(Vec::new()),
        })
    }

    pub fn bytes(&self) -> usize {
        let words: usize = self.layers().map(|layer| size_of_val(layer.words.as_slice())).sum();
        words + self.unscanned.as_ref().map_or(0, Vec::len)
    }

    /// Returns true if a new filter would serve a store of `key_count` keys better.
    pub fn is_worn(&self, key_count: usize) -> bool {
        let has_grown_in_vain = !self.closed.is_empty() && GROWTH * key_count < self.key_count();
        has_grown_in_vain || !self.open.has_room(0)
    }

    /// Makes room for this many further keys, if the memory allows.
    pub fn reserve(&mut self, key_count: usize) {
        if !self.open.has_room(key_count)
            && let Some(layer) = Layer::new(
                self.key_count() + key_count,
                self.bytes_max.saturating_sub(self.bytes()),
            )
        {
            let full = std::mem::replace(&mut self.open, layer);
            self.closed.extend((full.key_count != 0).then_some(full));
        }
    }

    /// Returns the indexes of the keys that may be stored.
    pub fn candidates(&self, keys: &[&[u8]]) -> Vec<usize> {
        let hashes = self.hashes(keys.iter().copied());
        let is_unscanned = |key: &[u8]| self.unscanned.as_deref().is_some_and(|first| first <= key);
        let mut found = Vec::from_iter(keys.iter().map(|key| is_unscanned(key)));
        for layer in self.layers() {
            for (found, (hash, bits)) in found.iter_mut().zip(&hashes) {
                *found |= layer.words[layer.word_of(*hash)] & bits == *bits;
            }
        }
        (0..keys.len()).filter(|index| found[*index]).collect()
    }

    pub fn add<'a>(&mut self, keys: impl Iterator<Item = &'a [u8]>) {
        for (hash, bits) in self.hashes(keys) {
            let word = self.open.word_of(hash);
            self.open.key_count += usize::from(self.open.words[word] & bits != bits);
            self.open.words[word] |= bits;
        }
    }

    /// Returns the hash and the bits of each key. Nearly every access to a word misses the
    /// processor's cache, and the misses overlap only in a loop that does nothing else.
    fn hashes<'a>(&self, keys: impl Iterator<Item = &'a [u8]>) -> Vec<(u64, u64)> {
        keys.map(|key| self.hasher.hash_one(key)).map(|hash| (hash, bits_of(hash))).collect()
    }

    /// Adds the keys of about the next `entry_count` stored entries.
    pub fn scan(&mut self, store: &dyn Stored, entry_count: usize) -> Result<(), StorageError> {
        let Some(first) = self.unscanned.clone().filter(|_| entry_count != 0) else {
            return Ok(());
        };
        let mut left = entry_count;
        let mut next = None;
        store.scan(&first, None, &mut |key, value| {
            if left == 0 {
                next = Some(key.to_vec());
                return ControlFlow::Break(());
            }
            self.add(std::iter::once(key));
            left = left.saturating_sub(1 + (key.len() + value.len()) / BYTES_PER_ENTRY);
            ControlFlow::Continue(())
        })?;
        self.unscanned = next;
        Ok(())
    }

    fn layers(&self) -> impl Iterator<Item = &Layer> {
        self.closed.iter().chain([&self.open])
    }

    fn key_count(&self) -> usize {
        self.layers().map(|layer| layer.key_count).sum()
    }
}
