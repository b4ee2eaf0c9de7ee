//! The interface between a view and its storage.

use std::ops::ControlFlow;

use alluvium_core::ids::Offset;
use arrow::array::RecordBatch;
use xxhash_rust::xxh3::xxh3_128;

use super::error::StoredError;

/// The half-open key range `[start, end)`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyRange {
    /// The inclusive lower bound.
    pub start: Vec<u8>,
    /// The exclusive upper bound, or `None` if unbounded.
    pub end: Option<Vec<u8>>,
}

impl KeyRange {
    /// Returns the range of all keys.
    #[must_use]
    pub fn all() -> KeyRange {
        KeyRange { start: Vec::new(), end: None }
    }

    /// Returns the range of the keys that start with `prefix`.
    #[must_use]
    pub fn prefix(prefix: &[u8]) -> KeyRange {
        let kept = prefix.iter().rposition(|&byte| byte != 0xFF).map_or(0, |last| last + 1);
        let mut end = prefix[..kept].to_vec();
        let end = end.last_mut().map(|last| *last += 1).map(|()| end);
        KeyRange { start: prefix.to_vec(), end }
    }

    /// Returns true if the range contains `key`.
    #[must_use]
    pub fn contains(&self, key: &[u8]) -> bool {
        self.start.as_slice() <= key && self.end.as_ref().is_none_or(|end| key < end.as_slice())
    }
}

/// A scan callback that receives a group's key and value and decides whether to continue.
pub type Visit<'a> = dyn FnMut(&[u8], &[u8]) -> ControlFlow<()> + 'a;

/// The groups of one view in one partition as of the last checkpoint.
pub trait StoredGroups {
    /// Returns the stored value of each key.
    ///
    /// # Errors
    /// Fails if the storage cannot be read.
    fn get(&self, keys: &[&[u8]]) -> Result<Vec<Option<Vec<u8>>>, StoredError>;

    /// Visits the groups in a key range in order, until `visit` breaks.
    ///
    /// # Errors
    /// Fails if the storage cannot be read.
    fn scan(&self, range: &KeyRange, visit: &mut Visit<'_>) -> Result<(), StoredError>;

    /// Visits the [`Checkpoint::values`] in a range, in any order, until `visit` breaks. Each is
    /// passed as a key with an empty value.
    ///
    /// # Errors
    /// Fails if the storage cannot be read.
    fn scan_values(&self, range: &KeyRange, visit: &mut Visit<'_>) -> Result<(), StoredError>;
}

/// The changes since the previous checkpoint, which must be stored atomically.
#[derive(Clone, Debug, Default)]
pub struct Checkpoint {
    /// The metadata row, for [`super::ViewState::open`].
    pub row: Vec<u8>,
    /// The keys and values of changed groups, in no particular order. None of them is also deleted.
    pub puts: Vec<(Vec<u8>, Vec<u8>)>,
    /// The keys of removed groups, in addition to `delete_ranges`.
    pub deletes: Vec<Vec<u8>>,
    /// The key ranges of windows past retention.
    pub delete_ranges: Vec<KeyRange>,
    /// Distinct values of large groups, sorted, to be added to a set apart from the groups. Some
    /// may be stored already. The set also has the tombstones of sessions.
    pub values: Vec<Vec<u8>>,
    /// The ranges to delete from that set. They contain none of `values`.
    pub delete_value_ranges: Vec<KeyRange>,
    /// The events quarantined since the previous checkpoint.
    pub quarantined: Vec<Quarantined>,
    /// The offset of the next event to fold.
    pub next: Offset,
}

/// An event that could not be folded.
#[derive(Clone, Debug)]
pub struct Quarantined {
    /// The offset of the event.
    pub offset: Offset,
    /// The error that the event caused.
    pub reason: String,
    /// One row with the event's columns that the view reads.
    pub event: RecordBatch,
}

/// Returns a group's contribution to the digest, which is the wrapping sum over all groups.
#[must_use]
pub fn group_hash(key: &[u8], value: &[u8]) -> u128 {
    let mut bytes = Vec::with_capacity(4 + key.len() + value.len());
    bytes.extend_from_slice(&u32::try_from(key.len()).unwrap_or(u32::MAX).to_le_bytes());
    bytes.extend_from_slice(key);
    bytes.extend_from_slice(value);
    xxh3_128(&bytes)
}
