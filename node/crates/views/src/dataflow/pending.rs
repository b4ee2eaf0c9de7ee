//! The writes of one step to one space, in key order.
//!
//! Operators mostly write ascending keys, so the writes are a sorted list, and most are appended.
//! The list is cut into chunks, which bounds the cost of the others. An arena has the bytes.

use alluvium_core::arena::{Arena, Span};

/// A chunk is split when it has more writes than this.
const CHUNK_WRITES_MAX: usize = 128;

/// The last write to each key.
#[derive(Default)]
pub(super) struct Pending {
    arena: Arena,
    /// None of them is empty.
    chunks: Vec<Vec<Slot>>,
}

/// The last write of a step to one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PendingWrite<'a> {
    pub key: &'a [u8],
    /// The length of the stored value, if there is one.
    pub stored_bytes: Option<usize>,
    /// The new value, or `None` to remove the entry.
    pub value: Option<&'a [u8]>,
}

/// A [`PendingWrite`] in the arena.
#[derive(Clone, Copy)]
struct Slot {
    key: Span,
    stored_bytes: Option<usize>,
    value: Option<Span>,
}

impl Pending {
    pub fn is_empty(&self) -> bool {
        self.chunks.is_empty()
    }

    pub fn get(&self, key: &[u8]) -> Option<PendingWrite<'_>> {
        self.starting_at(key).next().filter(|write| write.key == key)
    }

    /// Returns the writes to `first` and to all later keys.
    pub fn starting_at(&self, first: &[u8]) -> impl Iterator<Item = PendingWrite<'_>> + use<'_> {
        let (chunk, index) = self.place_of(first);
        let head = self.chunks.get(chunk).map_or(&[][..], |slots| &slots[index..]);
        let rest = self.chunks.get(chunk + 1..).unwrap_or_default();
        head.iter().chain(rest.iter().flatten()).map(|slot| self.read(slot))
    }

    /// Records a write. Only the first one to a key knows the stored length. A later one has seen
    /// the pending value, so its `stored_bytes` is ignored.
    pub fn set(&mut self, write: PendingWrite<'_>) {
        let (chunk, index) = self.place_of(write.key);
        let arena = &mut self.arena;

        // Change an earlier write to the key.
        let found = self.chunks.get_mut(chunk).map(|slots| &mut slots[index]);
        if let Some(slot) = found.filter(|slot| arena.get(slot.key) == write.key) {
            slot.value = match (slot.value, write.value) {
                (Some(old), Some(new)) => Some(arena.replace(old, new)),
                (Some(old), None) => {
                    arena.release(old);
                    None
                }
                (None, new) => new.map(|new| arena.add(&[new])),
            };
            return;
        }

        let key = arena.add(&[write.key]);
        let value = write.value.map(|value| arena.add(&[value]));
        let slot = Slot { key, stored_bytes: write.stored_bytes, value };
        if let Some(slots) = self.chunks.get_mut(chunk) {
            slots.insert(index, slot);
            if CHUNK_WRITES_MAX < slots.len() {
                let upper = slots.split_off(CHUNK_WRITES_MAX / 2);
                self.chunks.insert(chunk + 1, upper);
            }
            return;
        }
        match self.chunks.last_mut().filter(|slots| slots.len() < CHUNK_WRITES_MAX) {
            Some(slots) => slots.push(slot),
            None => self.chunks.push(vec![slot]),
        }
    }

    /// Visits the writes in order, and frees each large one after its visit.
    pub fn drain(mut self, mut visit: impl FnMut(PendingWrite<'_>)) {
        for slot in std::mem::take(&mut self.chunks).into_iter().flatten() {
            visit(self.read(&slot));
            slot.value.into_iter().chain([slot.key]).for_each(|span| self.arena.release(span));
        }
    }

    /// Returns the chunk and the index of the first write whose key is not below `key`. If there is
    /// none, the chunk is the one after the last.
    fn place_of(&self, key: &[u8]) -> (usize, usize) {
        let is_below = |slot: &Slot| self.arena.get(slot.key) < key;
        let ends_below = |slots: &Vec<Slot>| slots.last().is_some_and(is_below);
        if self.chunks.last().is_none_or(ends_below) {
            return (self.chunks.len(), 0);
        }
        let chunk = self.chunks.partition_point(ends_below);
        (chunk, self.chunks[chunk].partition_point(is_below))
    }

    fn read(&self, slot: &Slot) -> PendingWrite<'_> {
        let value = slot.value.map(|span| self.arena.get(span));
        PendingWrite { key: self.arena.get(slot.key), stored_bytes: slot.stored_bytes, value }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn writes_in_any_order_equal_those_to_a_map(
            ascending in 0_u16..600,
            others in prop::collection::vec((0_u16..800, prop::option::of(0_usize..2_000)), 0..900),
            first in 0_u16..900,
        ) {
            let mut pending = Pending::default();
            let mut model = BTreeMap::new();
            let writes = (0..ascending).map(|key| (key, Some(16))).chain(others);
            for (number, (key, length)) in writes.enumerate() {
                let key = key.to_be_bytes();
                let value = length.map(|it| vec![number as u8; it]);
                let stored_bytes = Some(number);
                pending.set(PendingWrite { key: &key, stored_bytes, value: value.as_deref() });
                model.entry(key).or_insert((stored_bytes, None)).1 = value;
            }
            let mut expected = model.iter().map(|(key, (stored_bytes, value))| {
                PendingWrite { key, stored_bytes: *stored_bytes, value: value.as_deref() }
            });
            let first = first.to_be_bytes();
            let later = Vec::from_iter(expected.clone().filter(|write| first[..] <= *write.key));
            let exact = later.first().copied().filter(|write| write.key == first);
            prop_assert_eq!(pending.get(&first), exact);
            prop_assert_eq!(Vec::from_iter(pending.starting_at(&first)), later);
            pending.drain(|write| assert_eq!(Some(write), expected.next()));
            prop_assert_eq!(expected.next(), None);
        }
    }
}
