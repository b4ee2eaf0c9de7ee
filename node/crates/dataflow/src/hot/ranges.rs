//! Ranges of keys of which all stored entries are in memory.

use std::collections::BTreeMap;
use std::ops::Bound;

/// The memory that an entry or a range takes beyond its two byte strings.
const OVERHEAD: usize = 128;

/// Returns the memory of an entry, or of the bounds of a range.
pub(super) fn memory(first: &[u8], second: &[u8]) -> usize {
    OVERHEAD + first.len() + second.len()
}

/// Returns the smallest key after `key`.
pub(super) fn successor(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

/// All entries in `[start, end)`.
#[derive(Debug)]
pub(super) struct Range {
    pub start: Vec<u8>,
    pub end: Vec<u8>,
    pub entries: Vec<(Vec<u8>, Vec<u8>)>,
}

/// A part of a store.
#[derive(Debug, Default)]
pub(super) struct Ranges {
    /// The end of each range, by its start. No two overlap or touch.
    ends: BTreeMap<Vec<u8>, Vec<u8>>,
    entries: BTreeMap<Vec<u8>, Vec<u8>>,
    bytes: usize,
}

/// Keys that lie in no range. It spares ascending keys a search for each.
#[derive(Default)]
pub(super) struct Gap<'a> {
    /// `None` until a key has been found in no range.
    start: Option<&'a [u8]>,
    /// The start of the next range, if there is one.
    end: Option<Vec<u8>>,
}

impl Ranges {
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the number of ranges and entries.
    pub fn count(&self) -> usize {
        self.ends.len() + self.entries.len()
    }

    /// Returns the end of the range that has a key, if there is one.
    pub fn end_of(&self, key: &[u8]) -> Option<&[u8]> {
        let (_, end) = self.last_from(key)?;
        (key < end).then_some(end)
    }

    /// Returns true if a key lies in a range. `gap` is valid until a range is added.
    pub fn has<'a>(&self, key: &'a [u8], gap: &mut Gap<'a>) -> bool {
        if gap.start.is_some_and(|start| start <= key)
            && gap.end.as_deref().is_none_or(|end| key < end)
        {
            return false;
        }
        if self.end_of(key).is_some() {
            return true;
        }
        let mut later = self.ends.range::<[u8], _>((Bound::Excluded(key), Bound::Unbounded));
        *gap = Gap { start: Some(key), end: later.next().map(|(start, _)| start.clone()) };
        false
    }

    /// Returns the value of a key that lies in a range.
    pub fn get(&self, key: &[u8]) -> Option<&Vec<u8>> {
        self.entries.get(key)
    }

    /// Returns the entries in `[start, end)`, which must not be empty.
    pub fn entries(&self, start: &[u8], end: &[u8]) -> impl Iterator<Item = (&Vec<u8>, &Vec<u8>)> {
        self.entries.range::<[u8], _>((Bound::Included(start), Bound::Excluded(end)))
    }

    /// Adds a range, and merges it with those that it overlaps or touches.
    pub fn add(&mut self, range: Range) {
        let Range { mut start, mut end, entries } = range;
        while let Some((other, _)) =
            self.last_from(&end).filter(|(_, last)| start.as_slice() <= *last)
        {
            let other_start = other.to_vec();
            let Some(other_end) = self.ends.remove(&other_start) else { break };
            self.bytes -= memory(&other_start, &other_end);
            start = start.min(other_start);
            end = end.max(other_end);
        }
        self.bytes += memory(&start, &end);
        self.ends.insert(start, end);
        for (key, value) in entries {
            self.put(key, value);
        }
    }

    /// Sets the value of a key that lies in a range.
    pub fn put(&mut self, key: Vec<u8>, value: Vec<u8>) {
        let key_bytes = memory(&key, &[]);
        self.bytes += key_bytes + value.len();
        if let Some(former) = self.entries.insert(key, value) {
            self.bytes -= key_bytes + former.len();
        }
    }

    pub fn delete(&mut self, key: &[u8]) {
        if let Some(value) = self.entries.remove(key) {
            self.bytes -= memory(key, &value);
        }
    }

    /// Returns the bounds of the last range that does not start after a key.
    fn last_from(&self, key: &[u8]) -> Option<(&[u8], &[u8])> {
        let mut earlier = self.ends.range::<[u8], _>((Bound::Unbounded, Bound::Included(key)));
        earlier.next_back().map(|(start, end)| (start.as_slice(), end.as_slice()))
    }
}
