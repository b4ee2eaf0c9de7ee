//! The state of operators: ordered maps of bytes, with the pending writes of a step laid over them.
//!
//! All operators of a dataflow share one map. Each [`Space`] has the keys that begin with its node
//! and its part, both as big-endian `u16`.
//!
//! A space reads its own writes, but never changes the store. [`Space::finish`] hands the writes
//! over, so a step that fails leaves the state as it was.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::ops::ControlFlow;

use super::context::StepError;
use super::progress::Usage;

/// The memory that an entry takes beyond its key and value.
pub(super) const ENTRY_OVERHEAD: usize = 96;

/// New writes are merged with up to this many times as many earlier ones, and else inserted.
const MERGED_RATIO_MAX: usize = 4;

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
    pub puts: Vec<(Vec<u8>, Vec<u8>)>,
    /// The keys of removed entries.
    pub deletes: Vec<Vec<u8>>,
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
pub(super) struct CopiesUpdate {
    pub key: Vec<u8>,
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
    pub fn encode(self) -> Option<Vec<u8>> {
        (self.count != 0).then(|| [self.count.to_le_bytes(), self.note.to_le_bytes()].concat())
    }
}

/// One ordered map of an operator, during a step.
pub(super) struct Space<'a> {
    prefix: Vec<u8>,
    stored: &'a dyn Stored,
    pending: BTreeMap<Vec<u8>, PendingWrite>,
}

/// Scans a [`Space`] by ascending prefixes.
pub(super) struct Cursor<'a> {
    space: &'a Space<'a>,
    stored: Box<Scan<'a>>,
}

/// The last write of a step to one key.
struct PendingWrite {
    /// The length of the stored value, if there is one.
    stored_bytes: Option<usize>,
    /// The new value, or `None` to remove the entry.
    value: Option<Vec<u8>>,
}

/// Returns the prefix of the keys of a space.
pub(super) fn prefix_of(node: u16, part: u16) -> Vec<u8> {
    [node.to_be_bytes(), part.to_be_bytes()].concat()
}

/// Returns the first key after all that begin with `prefix`, if there is one.
pub(super) fn after(prefix: &[u8]) -> Option<Vec<u8>> {
    into_after(prefix.to_vec())
}

fn into_after(mut prefix: Vec<u8>) -> Option<Vec<u8>> {
    // Drop the trailing bytes that cannot be incremented, and increment the last that can.
    prefix.truncate(prefix.iter().rposition(|byte| *byte != u8::MAX)? + 1);
    *prefix.last_mut()? += 1;
    Some(prefix)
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
        Space { prefix, stored, pending: BTreeMap::new() }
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
        for (key, value) in keys.iter().zip(&mut values) {
            if let Some(pending) = self.pending.get(*key) {
                value.clone_from(&pending.value);
            }
        }
        Ok(values)
    }

    /// Replaces or removes an entry whose value has `known_bytes`, or which does not exist.
    pub fn set(&mut self, key: Vec<u8>, known_bytes: Option<usize>, value: Option<Vec<u8>>) {
        // Only the first write to a key knows the stored length. A later one has seen the pending
        // value, so its `known_bytes` is ignored.
        let unchanged = PendingWrite { stored_bytes: known_bytes, value: None };
        self.pending.entry(key).or_insert(unchanged).value = value;
    }

    /// Like [`Space::set`], for distinct keys.
    pub fn set_all(
        &mut self,
        entries: impl Iterator<Item = (Vec<u8>, Option<usize>, Option<Vec<u8>>)>,
    ) {
        let writes =
            entries.map(|(key, stored_bytes, value)| (key, PendingWrite { stored_bytes, value }));
        let mut writes = Vec::from_iter(writes);
        // A map is built from sorted keys, and merged with another, without a search for each.
        if self.pending.len() <= writes.len() * MERGED_RATIO_MAX {
            writes.iter_mut().for_each(|(key, write)| {
                if let Some(earlier) = self.pending.get(key) {
                    write.stored_bytes = earlier.stored_bytes;
                }
            });
            self.pending.append(&mut BTreeMap::from_iter(writes));
        } else {
            writes.into_iter().for_each(|(key, it)| self.set(key, it.stored_bytes, it.value));
        }
    }

    /// Replaces an entry of [`Copies`] that exists. A count of zero removes it.
    pub fn replace(&mut self, key: Vec<u8>, copies: Copies) {
        self.set(key, Some(Copies::BYTES), copies.encode());
    }

    /// Adds an entry of [`Copies`] that does not exist, unless its count is zero.
    pub fn insert(&mut self, key: Vec<u8>, copies: Copies) {
        self.set(key, None, copies.encode());
    }

    /// Replaces the [`Copies`] of distinct keys without reading them.
    pub fn update(&mut self, updates: impl Iterator<Item = CopiesUpdate>) {
        self.set_all(updates.map(|CopiesUpdate { key, old_count, copies }| {
            (key, (old_count != 0).then_some(Copies::BYTES), copies.encode())
        }));
    }

    /// Adds to the counts of distinct keys and replaces their notes. Returns the former counts.
    pub fn add(&mut self, changes: Vec<(Vec<u8>, Copies)>) -> Result<Vec<i64>, StepError> {
        let known = self.get(&changes.iter().map(|(key, _)| key.as_slice()).collect::<Vec<_>>())?;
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
        let from = (std::ops::Bound::Included(first), std::ops::Bound::Unbounded);
        let pending = self.pending.range::<[u8], _>(from);
        let mut pending = pending.take_while(|(key, _)| key.starts_with(prefix)).peekable();

        // Before each stored entry, visit the pending values up to its key. A write to the key
        // itself replaces or removes the entry.
        let mut merge = |key: &[u8], value: &[u8]| {
            while let Some((found, write)) = pending.next_if(|(found, _)| found.as_slice() <= key) {
                write.value.iter().try_for_each(|value| visit(found, value))?;
                if found == key {
                    return ControlFlow::Continue(());
                }
            }
            visit(key, value)
        };

        // Scan the store, whose keys also have the prefix of the space.
        let start = [&self.prefix[..], first].concat();
        let end = into_after([&self.prefix[..], prefix].concat());
        let mut flow = ControlFlow::Continue(());
        stored(&start, end.as_deref(), &mut |key, value| {
            flow = merge(&key[self.prefix.len()..], value);
            flow
        })?;

        // Visit the pending values after the last stored entry.
        if flow.is_continue() {
            let mut rest = pending.filter_map(|(key, write)| Some((key, write.value.as_ref()?)));
            let _ended_early = rest.try_for_each(|(key, value)| visit(key, value));
        }
        Ok(())
    }

    /// Moves the pending writes to `writes` and records their effect. Returns their memory.
    pub fn finish(self, writes: &mut Writes, usage: &mut Usage) -> usize {
        let mut memory = 0;
        for (key, PendingWrite { stored_bytes, value }) in self.pending {
            let key = [&self.prefix[..], &key].concat();
            if let Some(bytes) = stored_bytes {
                usage.remove(key.len() + bytes);
            }
            memory += ENTRY_OVERHEAD + key.len() + value.as_ref().map_or(0, Vec::len);
            match value {
                Some(value) => {
                    usage.add(key.len() + value.len());
                    writes.added.extend(stored_bytes.is_none().then_some(writes.puts.len()));
                    writes.puts.push((key, value));
                }
                // A tombstone for a key that was never stored would only slow scans down.
                None => writes.deletes.extend(stored_bytes.map(|_| key)),
            }
        }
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
