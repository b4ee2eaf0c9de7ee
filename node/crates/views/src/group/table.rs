//! A hash table from keys to slots.
//!
//! It uses open addressing with eight-byte buckets, each holding half of the key's hash and the
//! slot. Keys are stored in one arena, or in an integer array if they fit in eight bytes, which
//! keeps the overhead per group small.
//!
//! Invariants: slots are dense, each key has one slot, and the table is at most half full. Removal
//! shifts entries back immediately, so there are no tombstones.

use xxhash_rust::xxh3::xxh3_64;

use super::codec::{Encoded, KeyCodec};

/// Marks an empty bucket.
const FREE: u64 = u64::MAX;
/// The initial number of buckets.
const TABLE_SIZE_MIN: usize = 64;

/// Assigns consecutive slots to the keys of one codec.
#[derive(Debug)]
pub(crate) struct GroupTable {
    /// `hash << 32 | slot`, or [`FREE`].
    buckets: Vec<u64>,
    keys: Keys,
    /// The number of slots that have a key.
    live: usize,
}

#[derive(Debug)]
enum Keys {
    Small { values: Vec<u64>, width: usize, null: Option<u32> },
    Bytes { arena: Vec<u8>, spans: Vec<Span> },
}

#[derive(Clone, Copy, Debug)]
struct Span {
    start: usize,
    len: u32,
}

impl GroupTable {
    /// Creates an empty table for the keys of `codec`.
    pub(crate) fn new(codec: &KeyCodec) -> GroupTable {
        let Some(width) = codec.small_width() else { return GroupTable::of_bytes() };
        let keys = Keys::Small { values: Vec::new(), width, null: None };
        GroupTable { buckets: vec![FREE; TABLE_SIZE_MIN], keys, live: 0 }
    }

    /// Creates an empty table for arbitrary byte strings.
    pub(crate) fn of_bytes() -> GroupTable {
        let keys = Keys::Bytes { arena: Vec::new(), spans: Vec::new() };
        GroupTable { buckets: vec![FREE; TABLE_SIZE_MIN], keys, live: 0 }
    }

    /// Returns the number of slots assigned so far, including removed ones.
    pub(crate) fn len(&self) -> usize {
        match &self.keys {
            Keys::Small { values, .. } => values.len(),
            Keys::Bytes { spans, .. } => spans.len(),
        }
    }

    /// Returns the number of keys.
    pub(crate) fn live(&self) -> usize {
        self.live
    }

    /// Returns the approximate memory usage in bytes.
    pub(crate) fn bytes(&self) -> usize {
        let keys = match &self.keys {
            Keys::Small { values, .. } => values.capacity() * size_of::<u64>(),
            Keys::Bytes { arena, spans } => arena.capacity() + spans.capacity() * size_of::<Span>(),
        };
        keys + self.buckets.capacity() * size_of::<u64>()
    }

    /// Appends the slot of each key to `slots`, assigning new slots to new keys.
    pub(crate) fn intern(&mut self, keys: &Encoded, slots: &mut Vec<u32>) {
        match keys {
            Encoded::Small { values, nulls } => {
                slots.reserve(values.len());
                for (row, &value) in values.iter().enumerate() {
                    let slot = if nulls.as_ref().is_some_and(|nulls| nulls.is_null(row)) {
                        self.intern_null()
                    } else {
                        self.intern_small(value)
                    };
                    slots.push(slot);
                }
            }
            Encoded::Bytes { bytes, ends } => {
                slots.reserve(ends.len());
                let mut start = 0;
                for &end in ends {
                    slots.push(self.intern_bytes(&bytes[start..end]));
                    start = end;
                }
            }
        }
    }

    /// Returns the slot of a key, assigning one if the key is new.
    pub(crate) fn intern_key(&mut self, key: &[u8]) -> u32 {
        match &self.keys {
            Keys::Small { .. } => match small_of(key) {
                Some(value) => self.intern_small(value),
                None => self.intern_null(),
            },
            Keys::Bytes { .. } => self.intern_bytes(key),
        }
    }

    /// Like [`GroupTable::intern_key`] for each key, in a table that stores its keys as bytes.
    ///
    /// A lookup reads a bucket, a span and a key, each of which may miss the CPU's caches. Doing
    /// one of these reads for all keys before the next lets the CPU overlap them.
    pub(crate) fn intern_each(&mut self, keys: &[&[u8]]) -> Vec<u32> {
        let Keys::Bytes { arena, spans } = &self.keys else {
            unreachable!("bytes are interned where keys are bytes")
        };
        // Guess that each key is in its first bucket. A free one names a slot that has no span.
        let mask = self.buckets.len() - 1;
        let hashes = Vec::from_iter(keys.iter().map(|key| xxh3_64(key)));
        let first_slot = |hash: &u64| self.buckets[*hash as usize & mask] as u32;
        let mut slots = Vec::from_iter(hashes.iter().map(first_slot));
        let guessed = Vec::from_iter(slots.iter().map(|slot| spans.get(*slot as usize).copied()));
        let is_right = |(span, key): (&Option<Span>, &&[u8])| {
            span.is_some_and(|Span { start, len }| arena[start..start + len as usize] == **key)
        };
        let are_right = Vec::from_iter(guessed.iter().zip(keys).map(is_right));

        // Probe for the others.
        for (row, _) in are_right.iter().enumerate().filter(|(_, is_right)| !**is_right) {
            slots[row] = self.intern_hashed(hashes[row], keys[row]);
        }
        slots
    }

    /// Like [`GroupTable::intern`], for the keys in the slots `from` of a table with the same
    /// codec.
    pub(crate) fn intern_from(&mut self, other: &GroupTable, from: &[u32], slots: &mut Vec<u32>) {
        if self.len() == 0 {
            let buckets = (from.len() * 2).next_power_of_two().max(TABLE_SIZE_MIN);
            self.buckets = vec![FREE; buckets];
        }
        slots.reserve(from.len());
        match &other.keys {
            Keys::Small { values, null, .. } => {
                for &number in from {
                    slots.push(match null {
                        Some(null) if *null == number => self.intern_null(),
                        Some(_) | None => self.intern_small(values[number as usize]),
                    });
                }
            }
            Keys::Bytes { .. } => {
                let slot = |&number: &u32| self.intern_bytes(other.key_bytes(number));
                slots.extend(from.iter().map(slot));
            }
        }
    }

    /// Returns the slot of a key, if present.
    pub(crate) fn find(&self, key: &[u8]) -> Option<u32> {
        match &self.keys {
            Keys::Small { null, .. } if key == [0] => *null,
            Keys::Small { width, .. } if key.len() == 1 + width => {
                small_of(key).and_then(|value| self.find_small(value))
            }
            Keys::Small { .. } => None,
            Keys::Bytes { .. } => self.probe_bytes(xxh3_64(key), key).ok(),
        }
    }

    /// Appends the key of a slot to `out`.
    pub(crate) fn key(&self, slot: u32, out: &mut Vec<u8>) {
        match &self.keys {
            Keys::Small { null, .. } if *null == Some(slot) => out.push(0),
            Keys::Small { values, width, .. } => {
                out.push(1);
                out.extend_from_slice(&values[slot as usize].to_be_bytes()[8 - width..]);
            }
            Keys::Bytes { .. } => out.extend_from_slice(self.key_bytes(slot)),
        }
    }

    /// Returns the key of a slot, using `buffer` if it is not stored as bytes.
    pub(crate) fn key_in<'a>(&'a self, slot: u32, buffer: &'a mut Vec<u8>) -> &'a [u8] {
        match &self.keys {
            Keys::Bytes { .. } => self.key_bytes(slot),
            Keys::Small { .. } => {
                buffer.clear();
                self.key(slot, buffer);
                buffer
            }
        }
    }

    /// Removes a slot's key. The empty slot remains until [`GroupTable::keep`].
    pub(crate) fn remove(&mut self, slot: u32) {
        if let Keys::Small { null, .. } = &mut self.keys
            && *null == Some(slot)
        {
            *null = None;
            self.live -= 1;
            return;
        }
        let mask = self.buckets.len() - 1;
        let mut gap = self.hash_of(slot) as usize & mask;
        while self.buckets[gap] == FREE || self.buckets[gap] as u32 != slot {
            gap = (gap + 1) & mask;
        }
        // Shift later entries back, unless that would move them before their home bucket.
        let mut next = (gap + 1) & mask;
        while self.buckets[next] != FREE {
            let home = self.hash_of(self.buckets[next] as u32) as usize & mask;
            if (next.wrapping_sub(home) & mask) >= (next.wrapping_sub(gap) & mask) {
                self.buckets[gap] = self.buckets[next];
                gap = next;
            }
            next = (next + 1) & mask;
        }
        self.buckets[gap] = FREE;
        self.live -= 1;
    }

    /// Changes a slot's key to one that is not in the table.
    pub(crate) fn rename(&mut self, slot: u32, key: &[u8]) {
        self.remove(slot);
        match &mut self.keys {
            Keys::Small { values, null, .. } => match small_of(key) {
                Some(value) => values[slot as usize] = value,
                None => {
                    *null = Some(slot);
                    self.live += 1;
                    return;
                }
            },
            Keys::Bytes { arena, spans } => spans[slot as usize] = append(arena, key),
        }
        self.place(slot);
        self.live += 1;
    }

    /// Retains only these slots, which must have keys, and renumbers them from 0 in the given
    /// order.
    pub(crate) fn keep(&mut self, slots: &[u32]) {
        match &mut self.keys {
            Keys::Small { values, null, .. } => {
                *values = slots.iter().map(|&slot| values[slot as usize]).collect();
                *null =
                    null.and_then(|null| slots.iter().position(|&slot| slot == null)).map(number);
            }
            Keys::Bytes { arena, spans } => {
                let mut kept = Vec::new();
                *spans = slots
                    .iter()
                    .map(|&slot| {
                        let Span { start, len } = spans[slot as usize];
                        append(&mut kept, &arena[start..start + len as usize])
                    })
                    .collect();
                *arena = kept;
            }
        }
        self.live = slots.len();
        self.rebuild((slots.len() * 2).next_power_of_two().max(TABLE_SIZE_MIN));
    }

    fn intern_small(&mut self, value: u64) -> u32 {
        let hash = mix(value);
        let Keys::Small { values, .. } = &mut self.keys else {
            unreachable!("numbers are interned where keys are numbers")
        };
        let mask = self.buckets.len() - 1;
        let mut at = hash as usize & mask;
        loop {
            let place = self.buckets[at];
            if place == FREE {
                break;
            }
            let slot = place as u32;
            if place >> 32 == hash >> 32 && values[slot as usize] == value {
                return slot;
            }
            at = (at + 1) & mask;
        }
        let slot = number(values.len());
        values.push(value);
        self.occupy(at, hash, slot);
        slot
    }

    fn intern_bytes(&mut self, key: &[u8]) -> u32 {
        self.intern_hashed(xxh3_64(key), key)
    }

    #[inline]
    fn intern_hashed(&mut self, hash: u64, key: &[u8]) -> u32 {
        match self.probe_bytes(hash, key) {
            Ok(slot) => slot,
            Err(at) => {
                let Keys::Bytes { arena, spans } = &mut self.keys else {
                    unreachable!("bytes are interned where keys are bytes")
                };
                let slot = number(spans.len());
                spans.push(append(arena, key));
                self.occupy(at, hash, slot);
                slot
            }
        }
    }

    fn intern_null(&mut self) -> u32 {
        let Keys::Small { values, null, .. } = &mut self.keys else {
            unreachable!("a lone null is interned where keys are numbers")
        };
        *null.get_or_insert_with(|| {
            values.push(0);
            self.live += 1;
            number(values.len() - 1)
        })
    }

    fn find_small(&self, value: u64) -> Option<u32> {
        let Keys::Small { values, .. } = &self.keys else { return None };
        let hash = mix(value);
        let mask = self.buckets.len() - 1;
        let mut at = hash as usize & mask;
        loop {
            let place = self.buckets[at];
            if place == FREE {
                return None;
            }
            if place >> 32 == hash >> 32 && values[place as u32 as usize] == value {
                return Some(place as u32);
            }
            at = (at + 1) & mask;
        }
    }

    /// Returns the key's slot, or the free bucket in which to insert it.
    #[inline]
    fn probe_bytes(&self, hash: u64, key: &[u8]) -> Result<u32, usize> {
        let mask = self.buckets.len() - 1;
        let mut at = hash as usize & mask;
        loop {
            let place = self.buckets[at];
            if place == FREE {
                return Err(at);
            }
            if place >> 32 == hash >> 32 && self.key_bytes(place as u32) == key {
                return Ok(place as u32);
            }
            at = (at + 1) & mask;
        }
    }

    fn occupy(&mut self, at: usize, hash: u64, slot: u32) {
        self.buckets[at] = bucket_entry(hash, slot);
        self.live += 1;
        if self.buckets.len() < self.live * 2 {
            self.grow();
        }
    }

    #[cold]
    fn grow(&mut self) {
        let old = std::mem::take(&mut self.buckets);
        self.buckets = vec![FREE; old.len() * 2];
        let mask = self.buckets.len() - 1;
        for place in old.into_iter().filter(|&place| place != FREE) {
            let mut at = self.hash_of(place as u32) as usize & mask;
            while self.buckets[at] != FREE {
                at = (at + 1) & mask;
            }
            self.buckets[at] = place;
        }
    }

    fn rebuild(&mut self, buckets: usize) {
        self.buckets.clear();
        self.buckets.resize(buckets, FREE);
        self.buckets.shrink_to(buckets);
        for slot in 0..number(self.len()) {
            let is_null = matches!(&self.keys, Keys::Small { null, .. } if *null == Some(slot));
            if !is_null {
                self.place(slot);
            }
        }
    }

    /// Inserts a slot whose key is not in the table.
    fn place(&mut self, slot: u32) {
        let hash = self.hash_of(slot);
        let mask = self.buckets.len() - 1;
        let mut at = hash as usize & mask;
        while self.buckets[at] != FREE {
            at = (at + 1) & mask;
        }
        self.buckets[at] = bucket_entry(hash, slot);
    }

    /// Returns the key of a slot. The table must store its keys as bytes.
    #[inline]
    pub(crate) fn key_bytes(&self, slot: u32) -> &[u8] {
        match &self.keys {
            Keys::Bytes { arena, spans } => {
                let Span { start, len } = spans[slot as usize];
                &arena[start..start + len as usize]
            }
            Keys::Small { .. } => unreachable!("keys that are numbers have no bytes"),
        }
    }

    fn hash_of(&self, slot: u32) -> u64 {
        match &self.keys {
            Keys::Small { values, .. } => mix(values[slot as usize]),
            Keys::Bytes { .. } => xxh3_64(self.key_bytes(slot)),
        }
    }
}

fn bucket_entry(hash: u64, slot: u32) -> u64 {
    (hash >> 32 << 32) | u64::from(slot)
}

fn append(arena: &mut Vec<u8>, key: &[u8]) -> Span {
    let start = arena.len();
    arena.extend_from_slice(key);
    Span { start, len: u32::try_from(key.len()).expect("a key is shorter than 4 GiB") }
}

/// Returns the integer in a single-column, fixed-width key, or `None` for null.
fn small_of(key: &[u8]) -> Option<u64> {
    match key {
        [1, value @ ..] if value.len() <= 8 => {
            let mut bytes = [0; 8];
            bytes[8 - value.len()..].copy_from_slice(value);
            Some(u64::from_be_bytes(bytes))
        }
        _ => None,
    }
}

/// Hashes an integer with the MurmurHash3 finalizer.
#[inline]
fn mix(value: u64) -> u64 {
    let value = (value ^ (value >> 33)).wrapping_mul(0xFF51_AFD7_ED55_8CCD);
    let value = (value ^ (value >> 33)).wrapping_mul(0xC4CE_B9FE_1A85_EC53);
    value ^ (value >> 33)
}

fn number(slot: usize) -> u32 {
    u32::try_from(slot).ok().filter(|&slot| slot != u32::MAX).expect("fewer than 2^32 groups")
}
