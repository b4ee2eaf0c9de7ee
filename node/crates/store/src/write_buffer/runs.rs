//! Sorted runs of changes to the groups of one view partition, which the database still lacks.
//!
//! A run is immutable and has all its keys and values in one allocation. Readers therefore need no
//! lock, a snapshot only copies pointers, and merging two runs reads and writes memory in order.

use std::cmp::Ordering;
use std::ops::Range;
use std::sync::Arc;

use alluvium_core::arena::{ByteStrings, Entries};
use alluvium_core::merging::Change;

/// The effect of a change on its key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// Sets the value of a key that did not exist.
    Insert,
    /// Sets the value of a key that may have existed.
    Put,
    Delete,
}

/// The place of a change in its run. The value follows the key.
#[derive(Clone, Copy, Debug)]
struct Slot {
    start: u32,
    key_end: u32,
    end: u32,
    kind: Kind,
}

/// Changes to distinct keys, in the order of those.
#[derive(Debug, Default)]
pub(crate) struct Run {
    bytes: Vec<u8>,
    slots: Vec<Slot>,
}

/// The changes of several writes, and the progress row of the last.
#[derive(Clone, Debug, Default)]
pub(crate) struct Overlay {
    /// From the oldest to the newest.
    pub runs: Vec<Arc<Run>>,
    pub row: Arc<[u8]>,
}

/// Yields the combined change of each key in a range of some runs.
struct Merging<'a> {
    /// The slots that remain of each run that has any, from the oldest run to the newest.
    parts: Vec<(&'a Run, Range<usize>)>,
    /// The order of each key to the next.
    direction: Ordering,
}

impl Kind {
    /// Returns the effect of this change followed by another. They cancel if neither leaves a key.
    fn then(earlier: Option<Kind>, later: Kind) -> Option<Kind> {
        match (earlier, later) {
            (None, later) => Some(later),
            (Some(Kind::Insert), Kind::Delete) => None,
            (Some(Kind::Insert), Kind::Insert | Kind::Put) => Some(Kind::Insert),
            (Some(Kind::Put | Kind::Delete), Kind::Insert | Kind::Put) => Some(Kind::Put),
            (Some(Kind::Put | Kind::Delete), Kind::Delete) => Some(Kind::Delete),
        }
    }
}

impl Run {
    /// Sorts the changes of a write. `added` are the indexes of the puts whose keys are new.
    pub fn of(deletes: &ByteStrings, puts: &Entries, added: &[usize]) -> Run {
        let deleted = deletes.iter().map(|key| (key, &[][..], Kind::Delete));
        let puts = puts.iter().map(|(key, value)| (key, value, Kind::Put));
        let mut changes = Vec::from_iter(deleted.chain(puts));
        for index in added {
            changes[deletes.len() + index].2 = Kind::Insert;
        }
        // The sort is stable, so the last change of a key counts, as in a write batch.
        changes.sort_by_key(|(key, ..)| *key);
        let bytes = changes.iter().map(|(key, value, _)| key.len() + value.len()).sum();
        let mut run = Run::with_capacity(bytes, changes.len());
        for same in changes.chunk_by(|one, other| one.0 == other.0) {
            let (key, value, kind) = same[same.len() - 1];
            let is_repeated = kind == Kind::Insert && same.len() != 1;
            run.push(key, value, if is_repeated { Kind::Put } else { kind });
        }
        run
    }

    /// Combines consecutive runs.
    pub fn merged(runs: &[Arc<Run>]) -> Run {
        let bytes = runs.iter().map(|run| run.bytes.len()).sum();
        let mut merged = Run::with_capacity(bytes, runs.iter().map(|run| run.slots.len()).sum());
        for (key, value, kind) in Merging::new(runs, &[], None, Ordering::Less) {
            merged.push(key, value, kind);
        }
        merged.bytes.shrink_to_fit();
        merged.slots.shrink_to_fit();
        merged
    }

    fn with_capacity(bytes: usize, count: usize) -> Run {
        Run { bytes: Vec::with_capacity(bytes), slots: Vec::with_capacity(count) }
    }

    fn push(&mut self, key: &[u8], value: &[u8], kind: Kind) {
        let place = |bytes: &[u8]| u32::try_from(bytes.len()).expect("the buffer has megabytes");
        let start = place(&self.bytes);
        self.bytes.extend_from_slice(key);
        let key_end = place(&self.bytes);
        self.bytes.extend_from_slice(value);
        self.slots.push(Slot { start, key_end, end: place(&self.bytes), kind });
    }

    pub fn is_empty(&self) -> bool {
        self.slots.is_empty()
    }

    pub fn memory_bytes(&self) -> usize {
        size_of::<Run>() + self.bytes.len() + size_of_val(self.slots.as_slice())
    }

    fn key(&self, slot: &Slot) -> &[u8] {
        &self.bytes[slot.start as usize..slot.key_end as usize]
    }

    fn value(&self, slot: &Slot) -> &[u8] {
        &self.bytes[slot.key_end as usize..slot.end as usize]
    }

    /// Returns the number of keys before `key`.
    fn rank(&self, key: &[u8]) -> usize {
        self.slots.partition_point(|slot| self.key(slot) < key)
    }
}

impl Overlay {
    pub fn memory_bytes(&self) -> usize {
        let runs: usize = self.runs.iter().map(|run| run.memory_bytes()).sum();
        size_of::<Overlay>() + self.row.len() + runs
    }

    /// Returns the value of a key that has changed, or `Some(None)` if it is deleted.
    pub fn get(&self, key: &[u8]) -> Option<Option<&[u8]>> {
        self.runs.iter().rev().find_map(|run| {
            let slot = run.slots.get(run.rank(key)).filter(|slot| run.key(slot) == key)?;
            Some((slot.kind != Kind::Delete).then(|| run.value(slot)))
        })
    }

    /// Returns the changes in `[start, end)`. Each key compares to the next as `direction`.
    ///
    /// A key that was inserted and deleted counts as deleted, because the database may have
    /// received the first change alone.
    pub fn changes(
        &self,
        start: &[u8],
        end: Option<&[u8]>,
        direction: Ordering,
    ) -> impl Iterator<Item = Change<'_>> + use<'_> {
        let mut merging = Merging::new(&self.runs, start, end, direction);
        std::iter::from_fn(move || {
            let (key, value, kind) = merging.next_key()?;
            Some((key, matches!(kind, Some(Kind::Insert | Kind::Put)).then_some(value)))
        })
    }

    /// Returns the changes that a database needs which has none of the runs, in key order.
    pub fn net_changes(&self) -> impl Iterator<Item = Change<'_>> {
        let merging = Merging::new(&self.runs, &[], None, Ordering::Less);
        merging.map(|(key, value, kind)| (key, (kind != Kind::Delete).then_some(value)))
    }
}

impl<'a> Merging<'a> {
    fn new(
        runs: &'a [Arc<Run>],
        start: &[u8],
        end: Option<&[u8]>,
        direction: Ordering,
    ) -> Merging<'a> {
        let parts = runs.iter().filter_map(|run| {
            let first = run.rank(start);
            // Most ranges are empty, which spares the second search.
            let key = run.key(run.slots.get(first)?);
            let is_inside = end.is_none_or(|end| key < end);
            is_inside.then(|| (&**run, first..end.map_or(run.slots.len(), |end| run.rank(end))))
        });
        Merging { parts: parts.collect(), direction }
    }

    /// Returns the next key with its newest value, and the effect of its changes, if any.
    fn next_key(&mut self) -> Option<(&'a [u8], &'a [u8], Option<Kind>)> {
        let direction = self.direction;
        let head = |(run, slots): &(&'a Run, Range<usize>)| {
            &run.slots[if direction.is_lt() { slots.start } else { slots.end - 1 }]
        };
        // Find the oldest run with the next key, and note whether a later one has it too.
        let mut found = (0, self.parts.first().map(|part| part.0.key(head(part)))?);
        let mut last = 0;
        for (index, part) in self.parts.iter().enumerate().skip(1) {
            let key = part.0.key(head(part));
            match key.cmp(found.1) {
                Ordering::Equal => last = index,
                order if order == direction => (found, last) = ((index, key), index),
                Ordering::Less | Ordering::Greater => {}
            }
        }
        // Combine the changes of that key, and pass it in each run that has it.
        let (first, key) = found;
        let (mut value, mut kind, mut has_ended) = (&[][..], None, false);
        for (index, part) in (first..).zip(&mut self.parts[first..=last]) {
            let (run, slot) = (part.0, head(part));
            if index == first || index == last || run.key(slot) == key {
                (value, kind) = (run.value(slot), Kind::then(kind, slot.kind));
                let _passed = if direction.is_lt() { part.1.next() } else { part.1.next_back() };
                has_ended |= part.1.is_empty();
            }
        }
        if has_ended {
            self.parts.retain(|(_, slots)| !slots.is_empty());
        }
        Some((key, value, kind))
    }
}

impl<'a> Iterator for Merging<'a> {
    type Item = (&'a [u8], &'a [u8], Kind);

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let (key, value, Some(kind)) = self.next_key()? {
                return Some((key, value, kind));
            }
        }
    }
}
