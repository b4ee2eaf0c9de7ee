//! Counts what a shard receives through an exchange, and finds its most frequent keys.
//!
//! The keys are a Misra–Gries summary. The count of a key is never too high, and is too low by at
//! most `changes / (KEYS_MAX + 1)`.

use std::collections::{BTreeMap, HashMap};

use super::codec::EncodedRows;

/// The most keys in a summary.
const KEYS_MAX: usize = 128;

/// The length beyond which a key is not counted, so that a summary stays small.
const KEY_BYTES_MAX: usize = 256;

/// What one shard has received through one exchange.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// The number of rows.
    pub rows: u64,
    /// Their size.
    pub bytes: u64,
    /// The number of changes that were combined into those rows.
    pub changes: u64,
    /// The most frequent encoded keys, with their changes.
    pub keys: BTreeMap<Vec<u8>, u64>,
}

impl Traffic {
    pub(super) fn of(keys: &EncodedRows, weights: &[i64], bytes: usize) -> Traffic {
        let mut traffic =
            Traffic { rows: weights.len() as u64, bytes: bytes as u64, ..Traffic::default() };
        let mut counts: HashMap<&[u8], u64> = HashMap::new();
        for (row, weight) in weights.iter().enumerate() {
            // A weight can be the product of joins, which must not overflow the sums.
            let changes = weight.unsigned_abs().clamp(1, u32::MAX.into());
            traffic.changes += changes;
            if (1..=KEY_BYTES_MAX).contains(&keys.get(row).len()) {
                *counts.entry(keys.get(row)).or_default() += changes;
            }
        }
        traffic.keys = summary(counts.into_iter().collect());
        traffic
    }

    /// Adds further traffic.
    pub fn add(&mut self, other: &Traffic) {
        self.rows += other.rows;
        self.bytes += other.bytes;
        self.changes += other.changes;
        for (key, count) in &other.keys {
            *self.keys.entry(key.clone()).or_default() += count;
        }
        if KEYS_MAX < self.keys.len() {
            self.keys = summary(self.keys.iter().map(|(key, count)| (&key[..], *count)).collect());
        }
    }
}

/// Subtracts the count of the first key that does not fit from all, and keeps what is left.
fn summary(mut counts: Vec<(&[u8], u64)>) -> BTreeMap<Vec<u8>, u64> {
    let mut floor = 0;
    if let Some(place) = counts.len().checked_sub(KEYS_MAX + 1) {
        floor = counts.select_nth_unstable_by_key(place, |(_, count)| *count).1.1;
    }
    let kept = counts.into_iter().filter(|(_, count)| floor < *count);
    kept.map(|(key, count)| (key.to_vec(), count - floor)).collect()
}
