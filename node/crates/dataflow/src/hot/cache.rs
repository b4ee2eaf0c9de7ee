//! The cache of one copy, and the reads of a step through it.
//!
//! The cache does not change while a step reads it. What the step gets from the store is noted, and
//! is added together with its writes.
//!
//! A full cache takes nothing more, and is emptied once it has turned away several times what it
//! holds. State that is never used twice thus costs little, and a new hot set still gets in.

use std::collections::BTreeSet;

use alluvium_core::arena::ByteStrings;
use alluvium_views::dataflow::{Progress, Scan, StorageError, Stored, Visit};
use parking_lot::Mutex;

use super::filter::KeyFilter;
use super::points::{Points, memory_of};
use super::ranges::{Gap, Range, Ranges, memory, successor};

/// A full cache is emptied after this many reads of the store for each range and entry that it has.
const REFUSALS_PER_ENTRY: usize = 8;

/// The most that one scan adds to the cache.
const SCAN_BYTES_MAX: usize = 256 << 10;

/// The entries that the filter may scan for each lookup that it could have saved. They cost about
/// as much as two lookups.
const SCANNED_PER_LOOKUP: usize = 8;

/// The entries that a new filter scans at once. This completes it in a store that is nearly empty.
const SCANNED_FIRST: usize = 64;

/// The length of the node and the part with which a key begins.
const SPACE_BYTES: usize = 4;

/// The memory of a cache without contents.
const EMPTY_BYTES: usize = 256;

/// The hot state of one copy.
#[derive(Debug, Default)]
pub(crate) struct Cache {
    /// The memory of the points and ranges together, and also that of the filter.
    half_bytes: usize,
    points: Points,
    ranges: Ranges,
    filter: Option<KeyFilter>,
    notes: Mutex<Notes>,
}

/// The outcome of the reads that went to the store.
#[derive(Debug, Default)]
struct Notes {
    /// The keys and ranges that were read since the last write, and their memory.
    points: Vec<(Vec<u8>, Option<Vec<u8>>)>,
    ranges: Vec<Range>,
    bytes: usize,
    /// The reads for which there was no room, since the cache was last emptied.
    refusals: usize,
    /// The lookups that found nothing, since the filter last scanned.
    absences: usize,
}

/// A store with its cache in front.
#[derive(Debug)]
pub(crate) struct Cached<'a> {
    cache: &'a Cache,
    store: &'a dyn Stored,
}

impl Cache {
    pub(super) fn new(bytes_max: usize) -> Cache {
        Cache { half_bytes: bytes_max.saturating_sub(EMPTY_BYTES) / 2, ..Cache::default() }
    }

    pub(super) fn bytes(&self) -> usize {
        let filter_bytes = self.filter.as_ref().map_or(0, KeyFilter::bytes);
        EMPTY_BYTES + self.entry_bytes() + self.notes.lock().bytes + filter_bytes
    }

    /// Returns the state for a step to read. `progress` has the size of the store.
    pub fn over<'a>(
        &'a mut self,
        store: &'a dyn Stored,
        progress: &Progress,
    ) -> Result<Cached<'a>, StorageError> {
        let mut scanned = SCANNED_PER_LOOKUP * std::mem::take(&mut self.notes.get_mut().absences);
        let key_count = progress.usage.iter().map(|usage| usage.entries).sum::<u64>() as usize;
        if self.filter.as_ref().is_none_or(|filter| filter.is_worn(key_count)) {
            self.filter = KeyFilter::new(key_count, self.half_bytes);
            scanned += SCANNED_FIRST;
        }
        if let Some(filter) = &mut self.filter {
            filter.scan(store, scanned)?;
        }
        Ok(Cached { cache: self, store })
    }

    /// Applies the writes of a step.
    pub fn write<'a>(
        &mut self,
        deletes: &'a ByteStrings,
        puts: impl ExactSizeIterator<Item = (&'a [u8], &'a [u8])> + Clone,
    ) {
        // What the step has read is from before its writes.
        let notes = self.notes.get_mut();
        notes.bytes = 0;
        for (key, value) in std::mem::take(&mut notes.points) {
            self.points.add(key, value);
        }
        for range in std::mem::take(&mut notes.ranges) {
            self.ranges.add(range);
        }
        if REFUSALS_PER_ENTRY * (self.points.count() + self.ranges.count()) < notes.refusals {
            notes.refusals = 0;
            self.empty();
        }

        // An operator that replaces entries is likely to replace the new ones in a later step.
        let mut replacing = BTreeSet::new();
        let mut gap = Gap::default();
        for key in deletes.iter() {
            replacing.insert(key.first_chunk::<SPACE_BYTES>());
            self.points.forget(key);
            if self.ranges.has(key, &mut gap) {
                self.ranges.delete(key);
            }
        }
        if let Some(filter) = &mut self.filter {
            filter.reserve(puts.len());
            filter.add(puts.clone().map(|(key, _)| key));
        }
        for (key, value) in puts {
            let is_point = self.points.update(key, value);
            if self.ranges.has(key, &mut gap) {
                self.ranges.put(key.to_vec(), value.to_vec());
            } else if !is_point
                && replacing.contains(&key.first_chunk())
                && memory_of(key, Some(value)) <= self.room()
            {
                self.points.add(key.to_vec(), Some(value.to_vec()));
            }
            if self.half_bytes < self.entry_bytes() {
                self.empty();
            }
        }
    }

    fn empty(&mut self) {
        self.points = Points::default();
        self.ranges = Ranges::default();
    }

    fn entry_bytes(&self) -> usize {
        self.points.bytes() + self.ranges.bytes()
    }

    /// Returns the memory for further entries. A quarter is left for writes into the ranges.
    fn room(&self) -> usize {
        (self.half_bytes / 4 * 3).saturating_sub(self.entry_bytes())
    }

    /// Keeps a read that takes `bytes` for the next write, if there is room.
    fn note(&self, bytes: usize, keep: impl FnOnce(&mut Notes)) {
        let mut notes = self.notes.lock();
        if notes.bytes + bytes <= self.room() {
            notes.bytes += bytes;
            keep(&mut notes);
        } else {
            notes.refusals += 1;
        }
    }
}

impl Cached<'_> {
    /// Visits as much of a range as is cached, and then the rest with `stored`.
    fn scan_with(
        &self,
        stored: &mut Scan<'_>,
        start: &[u8],
        end: Option<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), StorageError> {
        let Some(end) = end else { return stored(start, None, visit) };
        let ranges = &self.cache.ranges;
        let rest = ranges.end_of(start).unwrap_or(start).min(end);
        if start < rest
            && ranges.entries(start, rest).any(|(key, value)| visit(key, value).is_break())
        {
            return Ok(());
        }
        if rest == end {
            return Ok(());
        }

        // Copy the entries while there is room. The range ends with the last one that is copied.
        let room = self.cache.room().saturating_sub(self.cache.notes.lock().bytes);
        let room = room.min(SCAN_BYTES_MAX);
        let mut entries = Vec::new();
        let mut bytes = 0;
        let mut is_whole = true;
        stored(rest, Some(end), &mut |key, value| {
            is_whole &= bytes + memory(key, value) <= room;
            if is_whole {
                bytes += memory(key, value);
                entries.push((key.to_vec(), value.to_vec()));
            }
            let flow = visit(key, value);
            is_whole &= flow.is_continue();
            flow
        })?;
        let end = match entries.last() {
            _ if is_whole => end.to_vec(),
            Some((last, _)) => successor(last),
            None => {
                self.cache.notes.lock().refusals += 1;
                return Ok(());
            }
        };
        bytes += memory(rest, &end);
        self.cache
            .note(bytes, |notes| notes.ranges.push(Range { start: rest.to_vec(), end, entries }));
        Ok(())
    }
}

impl Stored for Cached<'_> {
    fn get(&self, keys: &[&[u8]]) -> Result<Vec<Option<Vec<u8>>>, StorageError> {
        // Answer what the filter, the points and the ranges know.
        let Cache { points, ranges, filter, notes, .. } = self.cache;
        let mut values = vec![None; keys.len()];
        let mut unknown = Vec::new();
        let mut gap = Gap::default();
        let candidates = filter.as_ref().map(|filter| filter.candidates(keys));
        for index in candidates.unwrap_or_else(|| (0..keys.len()).collect()) {
            let key = keys[index];
            match points.get(key) {
                Some(value) => values[index].clone_from(value),
                None if ranges.has(key, &mut gap) => values[index] = ranges.get(key).cloned(),
                None => unknown.push(index),
            }
        }
        if unknown.is_empty() {
            return Ok(values);
        }

        // Look the others up.
        let found = self.store.get(&Vec::from_iter(unknown.iter().map(|index| keys[*index])))?;
        notes.lock().absences += found.iter().filter(|value| value.is_none()).count();
        for (index, value) in unknown.into_iter().zip(found) {
            let bytes = memory_of(keys[index], value.as_deref());
            self.cache
                .note(bytes, |notes| notes.points.push((keys[index].to_vec(), value.clone())));
            values[index] = value;
        }
        Ok(values)
    }

    fn scan(
        &self,
        start: &[u8],
        end: Option<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), StorageError> {
        self.scan_with(
            &mut |start, end, visit| self.store.scan(start, end, visit),
            start,
            end,
            visit,
        )
    }

    fn scan_back(
        &self,
        start: &[u8],
        end: Option<&[u8]>,
        visit: &mut Visit<'_>,
    ) -> Result<(), StorageError> {
        self.store.scan_back(start, end, visit)
    }

    fn cursor<'a>(&'a self, end: Option<&[u8]>) -> Box<Scan<'a>> {
        let mut stored = self.store.cursor(end);
        Box::new(move |start, end, visit| self.scan_with(&mut *stored, start, end, visit))
    }
}
