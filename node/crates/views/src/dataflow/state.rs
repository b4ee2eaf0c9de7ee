//! The state of operators: ordered maps of bytes, with the pending writes of a step laid over them.
//!
//! All operators of a dataflow share one map. Each [`Space`] has the keys that begin with its node
//! and its part, both as big-endian `u16`.
//!
//! A space reads its own writes, but never changes the store. [`Space::finish`] hands the writes
//! over, so a step that fails leaves the state as it was.

use std::cmp::Ordering;
use std::fmt::Debug;
use std::ops::ControlFlow;

use alluvium_core::arena::{ByteStrings, Entries};
use alluvium_core::merging::merge;

use super::context::StepError;
use super::pending::{Pending, PendingWrite};
use super::progress::Usage;

/// The memory that an entry takes beyond its key and value.
pub(super) const ENTRY_OVERHEAD: usize = 96;

/// A callback that receives a key and its value, and decides whether the scan continues.
pub type Visit<'a> = dyn FnMut(&[u8], &[u8]) -> ControlFlow<()> + 'a;

/// A function that does what [`Stored::scan`] does.
pub type Scan<'a> =
    dyn FnMut(&[u8], Option<&[u8]>, &mut Visit<'_>) -> Result<(), StorageError> + 'a;

/// Read access to the state of a dataflow. Calls may block.
pub trait Stored: Send + Sync + Debug {
    /// Returns the value of each key.
    fn get(&self, keys: &[&[u8]]) -> Result<Vec<Option<Vec<u8>>>, StorageError>;

    /// Visits the entries in `[start, end)` in key order. Writes after the first visit do not show.
    fn scan(
        &self,
        start: &[u8],
        end: Option<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), StorageError>;

    /// Visits the entries in `[start, end)` from the last to the first. The state must not change
    /// meanwhile. The default reads the whole range first.
    fn scan_back(
        &self,
        start: &[u8],
        end: Option<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), StorageError> {
        let mut entries = Vec::new();
        self.scan(start, end, &mut |key, value| {
            entries.push((key.to_vec(), value.to_vec()));
            ControlFlow::Continue(())
        })?;
        let _ended_early = entries.iter().rev().try_for_each(|(key, value)| visit(key, value));
        Ok(())
    }

    /// Returns the state of each shard, if this is [that of several](super::Merged).
    fn shards(&self) -> Vec<&dyn Stored> {
        Vec::new()
    }

    /// Returns a scan that visits ranges below `end`. A range must not include an entry that an
    /// earlier one has passed, which lets a store serve them all from one iterator. The entry at
    /// which a visit breaks has not been passed.
    fn cursor<'a>(&'a self, _end: Option<&[u8]>) -> Box<Scan<'a>> {
        Box::new(|start, end, visit| self.scan(start, end, visit))
    }
}

/// The message of a failure to read or write the state.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct StorageError(pub String);

/// The changes of one step to the state. No key occurs twice.
#[derive(Debug, Default)]
pub struct Writes {
    /// New or changed entries.
    pub puts: Entries,
    /// The keys of removed entries.
    pub deletes: ByteStrings,
    /// The indexes of some `puts` whose keys are not stored. If such an entry is soon removed, a
    /// store can forget both changes.
    pub added: Vec<usize>,
    /// Some of those, which are unlikely ever to be removed, so that a store may
    /// [pack](super::Packs) them. Within a space their keys ascend.
    pub packable: Vec<usize>,
}

/// The value of an entry that stands for the copies of a row.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Copies {
    pub count: i64,
    /// A number whose meaning the operator defines: a join stores the degree of the row, and a
    /// window the length of the prefix that its peers share.
    pub note: i64,
}

/// A new value for an entry of [`Copies`] whose count is already known.
pub(super) struct CopiesUpdate<Key = Vec<u8>> {
    pub key: Key,
    /// Zero if the entry does not exist.
    pub old_count: i64,
    pub copies: Copies,
}

impl Copies {
    const BYTES: usize = 16;

    pub fn of(count: i64) -> Copies {
        Copies { count, note: 0 }
    }

    pub fn decode(value: &[u8]) -> Copies {
        let word = |at: usize| value.get(at..at + 8).and_then(|word| word.try_into().ok());
        let count = word(0).map_or(0, i64::from_le_bytes);
        let note = word(8).map_or(0, i64::from_le_bytes);
        Copies { count, note }
    }

    /// Returns the value to store. A row without copies has no entry.
    pub fn encode(self) -> Option<[u8; Copies::BYTES]> {
        let mut value = [0; Copies::BYTES];
        value[..8].copy_from_slice(&self.count.to_le_bytes());
        value[8..].copy_from_slice(&self.note.to_le_bytes());
        (self.count != 0).then_some(value)
    }
}

/// One ordered map of an operator, during a step.
pub(super) struct Space<'a> {
    prefix: Vec<u8>,
    stored: &'a dyn Stored,
    pending: Pending,
}

/// Scans a [`Space`] by ascending prefixes.
pub(super) struct Cursor<'a> {
    space: &'a Space<'a>,
    stored: Box<Scan<'a>>,
}

/// Returns the prefix of the keys of a space.
pub(super) fn prefix_of(node: u16, part: u16) -> Vec<u8> {
    [node.to_be_bytes(), part.to_be_bytes()].concat()
}

/// Returns the first key after all that begin with `prefix`, if there is one.
pub(super) fn after(prefix: &[u8]) -> Option<Vec<u8>> {
    let mut key = prefix.to_vec();
    let length = increment(&mut key)?;
    key.truncate(length);
    Some(key)
}

/// Makes a prefix begin with its [`after`], and returns the length of that.
fn increment(prefix: &mut [u8]) -> Option<usize> {
    // Drop the trailing bytes that cannot be incremented, and increment the last that can.
    let last = prefix.iter().rposition(|byte| *byte != u8::MAX)?;
    prefix[last] += 1;
    Some(last + 1)
}

/// Returns the shortest prefix of `key` that sorts after `lower`. As a bound between two adjacent
/// keys it spares copies of a large row.
pub(super) fn separator<'a>(lower: &[u8], key: &'a [u8]) -> &'a [u8] {
    let shared = lower.iter().zip(key).take_while(|(one, other)| one == other).count();
    &key[..key.len().min(shared + 1)]
}

impl<'a> Space<'a> {
    pub fn new(stored: &'a dyn Stored, node: u16, part: u16) -> Space<'a> {
        Space::below(stored, prefix_of(node, part))
    }

    /// Returns the space of the keys that begin with `prefix`.
    pub fn below(stored: &'a dyn Stored, prefix: Vec<u8>) -> Space<'a> {
        Space { prefix, stored, pending: Pending::default() }
    }

    /// Returns the same space without the writes of this step.
    pub fn unwritten(&self) -> Space<'a> {
        Space::below(self.stored, self.prefix.clone())
    }

    /// Returns the value of each key.
    pub fn get(&self, keys: &[&[u8]]) -> Result<Vec<Option<Vec<u8>>>, StorageError> {
        // The whole keys share one buffer.
        let length = |key: &&[u8]| self.prefix.len() + key.len();
        let mut buffer = Vec::with_capacity(keys.iter().map(length).sum());
        for key in keys {
            buffer.extend_from_slice(&self.prefix);
            buffer.extend_from_slice(key);
        }
        let mut rest = buffer.as_slice();
        let whole = keys.iter().filter_map(|key| rest.split_off(..length(key)));
        let mut values = self.stored.get(&Vec::from_iter(whole))?;

        // A pending write hides the stored value.
        for (key, value) in keys.iter().zip(&mut values).take_while(|_| self.has_writes()) {
            if let Some(pending) = self.pending.get(key) {
                *value = pending.value.map(<[u8]>::to_vec);
            }
        }
        Ok(values)
    }

    /// Replaces or removes an entry whose value has `known_bytes`, or which does not exist.
    /// Ascending keys are written fastest.
    pub fn set(&mut self, key: &[u8], known_bytes: Option<usize>, value: Option<&[u8]>) {
        self.pending.set(PendingWrite { key, stored_bytes: known_bytes, value });
    }

    /// Replaces an entry of [`Copies`] that exists. A count of zero removes it.
    pub fn replace(&mut self, key: &[u8], copies: Copies) {
        self.set_copies(key, true, copies);
    }

    /// Adds an entry of [`Copies`] that does not exist, unless its count is zero.
    pub fn insert(&mut self, key: &[u8], copies: Copies) {
        self.set_copies(key, false, copies);
    }

    fn set_copies(&mut self, key: &[u8], exists: bool, copies: Copies) {
        let value = copies.encode();
        self.set(key, exists.then_some(Copies::BYTES), value.as_ref().map(|value| &value[..]));
    }

    /// Replaces the [`Copies`] of distinct keys without reading them.
    pub fn update(&mut self, updates: impl Iterator<Item = CopiesUpdate<impl AsRef<[u8]>>>) {
        for CopiesUpdate { key, old_count, copies } in updates {
            self.set_copies(key.as_ref(), old_count != 0, copies);
        }
    }

    /// Adds to the counts of distinct keys and replaces their notes. Returns the former counts.
    pub fn add(&mut self, changes: Vec<(impl AsRef<[u8]>, Copies)>) -> Result<Vec<i64>, StepError> {
        let known = self.get(&Vec::from_iter(changes.iter().map(|(key, _)| key.as_ref())))?;
        let count = |value: &Option<Vec<u8>>| {
            value.as_deref().map_or(0, |bytes| Copies::decode(bytes).count)
        };
        let counts: Vec<i64> = known.iter().map(count).collect();
        if changes.iter().zip(&counts).any(|((_, it), old)| old.checked_add(it.count).is_none()) {
            return Err(StepError::TooManyCopies);
        }
        self.update(changes.into_iter().zip(&counts).map(|((key, change), &old_count)| {
            let copies = Copies { count: old_count + change.count, ..change };
            CopiesUpdate { key, old_count, copies }
        }));
        Ok(counts)
    }

    /// Visits the entries whose keys begin with `prefix`, in key order.
    pub fn scan(&self, prefix: &[u8], visit: &mut Visit<'_>) -> Result<(), StorageError> {
        self.scan_from(prefix, prefix, visit)
    }

    /// Like [`Space::scan`], beginning at `first`, which begins with `prefix`.
    pub fn scan_from(
        &self,
        prefix: &[u8],
        first: &[u8],
        visit: &mut Visit<'_>,
    ) -> Result<(), StorageError> {
        self.merge(
            &mut |start, end, visit| self.stored.scan(start, end, visit),
            prefix,
            first,
            visit,
        )
    }

    /// Visits the entries in `[first, end)`. The store passes no tombstone beyond `end`.
    pub fn scan_between(
        &self,
        first: &[u8],
        end: &[u8],
        visit: &mut Visit<'_>,
    ) -> Result<(), StorageError> {
        if end <= first {
            return Ok(());
        }
        let stored_end = [&self.prefix[..], end].concat();
        self.merge(
            &mut |start, _, visit| self.stored.scan(start, Some(&stored_end), visit),
            &[],
            first,
            &mut |key, value| if key < end { visit(key, value) } else { ControlFlow::Break(()) },
        )
    }

    /// Visits the stored entries with `prefix` whose keys sort before `end`, from the last to the
    /// first. It does not see pending writes, so the space must have none.
    pub fn scan_back(
        &self,
        prefix: &[u8],
        end: &[u8],
        visit: &mut Visit<'_>,
    ) -> Result<(), StorageError> {
        assert!(!self.has_writes(), "a backward scan would miss the writes of its step");
        let start = [&self.prefix[..], prefix].concat();
        let end = [&self.prefix[..], end].concat();
        let mut visit = |key: &[u8], value: &[u8]| visit(&key[self.prefix.len()..], value);
        self.stored.scan_back(&start, Some(&end), &mut visit)
    }

    /// Returns true if the step has written to the space.
    pub fn has_writes(&self) -> bool {
        !self.pending.is_empty()
    }

    /// Returns a cursor for prefixes up to `last`.
    pub fn cursor(&self, last: &[u8]) -> Cursor<'_> {
        let end = after(&[&self.prefix[..], last].concat());
        Cursor { space: self, stored: self.stored.cursor(end.as_deref()) }
    }

    /// Visits the stored entries with the pending writes laid over them.
    fn merge(
        &self,
        stored: &mut Scan<'_>,
        prefix: &[u8],
        first: &[u8],
        visit: &mut Visit<'_>,
    ) -> Result<(), StorageError> {
        let pending = self.pending.starting_at(first).map(|write| (write.key, write.value));
        let pending = pending.take_while(|(key, _)| key.starts_with(prefix));

        // The keys of the store also have the prefix of the space. Both bounds share one buffer.
        let mut bounds = Vec::with_capacity(2 * self.prefix.len() + first.len() + prefix.len());
        for part in [&self.prefix[..], first, &self.prefix[..], prefix] {
            bounds.extend_from_slice(part);
        }
        let (start, end) = bounds.split_at_mut(self.prefix.len() + first.len());
        let end = increment(end).map(|length| &end[..length]);
        let scan = |visit: &mut Visit<'_>| {
            stored(start, end, &mut |key, value| visit(&key[self.prefix.len()..], value))
        };
        merge(pending, Ordering::Less, scan, visit)
    }

    /// Moves the pending writes to `writes` and records their effect. Returns their memory.
    pub fn finish(self, writes: &mut Writes, usage: &mut Usage) -> usize {
        let mut memory = 0;
        self.pending.drain(|PendingWrite { key, stored_bytes, value }| {
            let key_bytes = self.prefix.len() + key.len();
            if let Some(bytes) = stored_bytes {
                usage.remove(key_bytes + bytes);
            }
            memory += ENTRY_OVERHEAD + key_bytes + value.map_or(0, <[u8]>::len);
            match value {
                Some(value) => {
                    usage.add(key_bytes + value.len());
                    writes.added.extend(stored_bytes.is_none().then_some(writes.puts.len()));
                    writes.puts.push_joined(&[&self.prefix, key], &[value]);
                }
                // A tombstone for a key that was never stored would only slow scans down.
                None if stored_bytes.is_none() => {}
                None => writes.deletes.push_joined(&[&self.prefix, key]),
            }
        });
        memory
    }
}

impl Cursor<'_> {
    /// Like [`Space::scan_from`]. No entry from `first` on may have been passed.
    pub fn scan_from(
        &mut self,
        prefix: &[u8],
        first: &[u8],
        visit: &mut Visit<'_>,
    ) -> Result<(), StorageError> {
        self.space.merge(&mut self.stored, prefix, first, visit)
    }
}
