//! Single keys whose value, or whose absence, is in memory.

use ahash::AHashMap;

use super::ranges::memory;

/// A hash table of keys. It finds one several times as fast as the ordered ranges do.
#[derive(Debug, Default)]
pub(super) struct Points {
    values: AHashMap<Vec<u8>, Option<Vec<u8>>>,
    bytes: usize,
}

/// Returns the memory of a key with its value.
pub(super) fn memory_of(key: &[u8], value: Option<&[u8]>) -> usize {
    memory(key, value.unwrap_or_default())
}

impl Points {
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn count(&self) -> usize {
        self.values.len()
    }

    /// Returns what the store has for a key, if that is known.
    pub fn get(&self, key: &[u8]) -> Option<&Option<Vec<u8>>> {
        self.values.get(key)
    }

    /// Adds a key, unless it is known.
    pub fn add(&mut self, key: Vec<u8>, value: Option<Vec<u8>>) {
        self.values.entry(key).or_insert_with_key(|key| {
            self.bytes += memory_of(key, value.as_deref());
            value
        });
    }

    /// Replaces the value of a key. Returns false if the key is not known.
    pub fn update(&mut self, key: &[u8], value: &[u8]) -> bool {
        let Some(known) = self.values.get_mut(key) else { return false };
        let known = known.get_or_insert_default();
        self.bytes = self.bytes - known.len() + value.len();
        if known.len() == value.len() {
            known.copy_from_slice(value);
        } else {
            *known = value.to_vec();
        }
        true
    }

    pub fn forget(&mut self, key: &[u8]) {
        if let Some(value) = self.values.remove(key) {
            self.bytes -= memory_of(key, value.as_deref());
        }
    }
}
