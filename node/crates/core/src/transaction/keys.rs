//! Sets of keys: the [routing hashes](crate::routing) of primary keys, in ascending order.

use std::collections::BTreeMap;

/// The key that stands for all keys of a partition. A row with this hash merely locks too much.
pub const ALL_KEYS: u64 = u64::MAX;

/// The most keys that a transaction locks in one partition. Beyond that it locks [`ALL_KEYS`].
pub const KEYS_MAX: usize = 100_000;

/// Returns true if two sets have a key in common.
#[must_use]
pub fn overlap(left: &[u64], right: &[u64]) -> bool {
    let (few, many) = if left.len() < right.len() { (left, right) } else { (right, left) };
    if is_all(few) || is_all(many) {
        return !few.is_empty();
    }
    few.iter().any(|key| many.binary_search(key).is_ok())
}

/// Returns those who hold one of `keys`, possibly more than once.
pub(super) fn holders<T: Copy>(held: &BTreeMap<u64, T>, keys: &[u64]) -> impl Iterator<Item = T> {
    let of_any = is_all(keys).then(|| held.values()).into_iter().flatten();
    let of_all = held.get(&ALL_KEYS).filter(|_| !keys.is_empty());
    of_any.chain(of_all).chain(keys.iter().filter_map(move |key| held.get(key))).copied()
}

fn is_all(keys: &[u64]) -> bool {
    keys.last() == Some(&ALL_KEYS)
}
