//! A Bloom filter of the keys in a store, which is filled by a scan in slices.
//!
//! It has every key that was written since it was created, and every stored key before the position
//! of its scan. Removed keys stay in it, until it is full and is replaced.

use std::ops::ControlFlow;

use ahash::RandomState;
use alluvium_views::dataflow::{StorageError, Stored};

/// Each key sets this many bits of one word.
const BITS_PER_KEY: u32 = 6;

/// The most keys for each word. Under one in a hundred absent keys then seems to be present.
const KEYS_PER_WORD: usize = 4;

/// A new filter has room for this many times the stored keys, if its memory allows.
const GROWTH: usize = 4;

/// The size of the smallest filter that the memory does not limit.
const WORDS_MIN: usize = 256;

/// An entry counts once more in a slice for each this many bytes.
const BYTES_PER_ENTRY: usize = 128;

#[derive(Debug)]
pub(super) struct KeyFilter {
    words: Vec<u64>,
    hasher: RandomState,
    key_count: usize,
    /// The first key that the scan has not reached, or `None` once it has ended.
    unscanned: Option<Vec<u8>>,
}

impl KeyFilter {
    /// Returns an empty filter for a store of `key_count` keys, unless it would soon be full.
    pub fn new(key_count: usize, bytes_max: usize) -> Option<KeyFilter> {
        let wanted = (GROWTH * key_count / KEYS_PER_WORD).max(WORDS_MIN);
        let word_count = wanted.min(bytes_max / size_of::<u64>());
        if word_count * KEYS_PER_WORD <= key_count + key_count / 2 {
            return None;
        }
        Some(KeyFilter {
            words: vec![0; word_count],
            hasher: RandomState::new(),
            key_count: 0,
            unscanned: Some(Vec::new()),
        })
    }

    pub fn bytes(&self) -> usize {
        size_of_val(self.words.as_slice()) + self.unscanned.as_ref().map_or(0, Vec::len)
    }

    pub fn is_full(&self) -> bool {
        self.words.len() * KEYS_PER_WORD < self.key_count
    }

    /// Returns true if the key is certainly not stored.
    pub fn excludes(&self, key: &[u8]) -> bool {
        if self.unscanned.as_deref().is_some_and(|unscanned| unscanned <= key) {
            return false;
        }
        let (word, bits) = self.place(key);
        self.words[word] & bits != bits
    }

    pub fn add(&mut self, key: &[u8]) {
        let (word, bits) = self.place(key);
        self.key_count += usize::from(self.words[word] & bits != bits);
        self.words[word] |= bits;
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
            self.add(key);
            left = left.saturating_sub(1 + (key.len() + value.len()) / BYTES_PER_ENTRY);
            ControlFlow::Continue(())
        })?;
        self.unscanned = next;
        Ok(())
    }

    /// Returns the index of a key's word, and its bits there.
    fn place(&self, key: &[u8]) -> (usize, u64) {
        let hash = self.hasher.hash_one(key);

        // The low end of the hash chooses the bits, and the high end the word.
        let mut bits = 0_u64;
        for number in 0..BITS_PER_KEY {
            bits |= 1 << ((hash >> (6 * number)) & 63);
        }
        let word = (u128::from(hash) * self.words.len() as u128) >> u64::BITS;
        (word as usize, bits)
    }
}
