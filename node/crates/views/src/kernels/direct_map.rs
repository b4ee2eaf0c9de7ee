//! Assigns group numbers to integer keys with a direct-mapped cache. Each key has one slot, and
//! adjacent keys have adjacent slots.
//!
//! The map never probes. It starts small and grows with each collision. Once it has its full size,
//! a key evicts the other and gets a new number. A key can therefore have several numbers, which is
//! harmless for partial aggregation.
//!
//! The place of a slot and the high bits of a key determine its low bits. A slot holds the number
//! in place of those, so a lookup reads one word.
//!
//! Invariant: rows with the same number have the same key.

use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Int64Array};
use arrow::buffer::{BooleanBuffer, NullBuffer};
use arrow::datatypes::{DataType, Int32Type, Int64Type};

use super::key_set::SCATTER;

/// The largest number of slots. Beyond this many groups, keys only evict each other.
pub const SLOTS: usize = 1 << 20;

/// The first number of slots, and the factor by which it grows.
const SLOTS_MIN: usize = 1 << 12;
const GROWTH: usize = 4;

/// No group has the number in which all low bits are set.
const EMPTY: u64 = u64::MAX;

/// A direct-mapped cache from integer keys to group numbers.
#[derive(Debug)]
pub struct DirectMap {
    /// The high bits of a key and its group number, or [`EMPTY`]. The length is a power of two.
    slots: Vec<u64>,
    /// The key of each group number.
    keys: Vec<i64>,
    /// The number of the group whose key is null.
    null: Option<usize>,
    is_narrow: bool,
}

impl DirectMap {
    /// Creates a map for keys of the type `Int32` or `Int64`.
    #[must_use]
    pub fn new(data_type: &DataType) -> DirectMap {
        let is_narrow = *data_type == DataType::Int32;
        DirectMap { slots: vec![EMPTY; SLOTS_MIN], keys: Vec::new(), null: None, is_narrow }
    }

    /// Replaces the contents of `numbers` with the group number of each row.
    ///
    /// # Panics
    /// Panics if the keys do not have the map's type.
    pub fn number(&mut self, keys: &dyn Array, numbers: &mut Vec<usize>) {
        numbers.clear();
        if self.is_narrow {
            self.number_all(keys.as_primitive::<Int32Type>().values(), keys.nulls(), numbers);
        } else {
            self.number_all(keys.as_primitive::<Int64Type>().values(), keys.nulls(), numbers);
        }
    }

    /// Returns the number of groups.
    #[must_use]
    pub fn count(&self) -> usize {
        self.keys.len()
    }

    /// Returns the memory usage in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        size_of_val(self.slots.as_slice()) + self.keys.capacity() * size_of::<i64>()
    }

    /// Returns the key of each group and restarts numbering at 0.
    pub fn take(&mut self) -> ArrayRef {
        self.slots = vec![EMPTY; SLOTS_MIN];
        let keys = std::mem::take(&mut self.keys);
        let valid = |null| BooleanBuffer::collect_bool(keys.len(), |number| number != null);
        let nulls = self.null.take().map(valid).map(NullBuffer::new);
        let keys = Int64Array::new(keys.into(), nulls);
        if self.is_narrow {
            return Arc::new(keys.unary::<_, Int32Type>(|key| key as i32));
        }
        Arc::new(keys)
    }

    fn number_all<T: Copy + Into<i64>>(
        &mut self,
        keys: &[T],
        nulls: Option<&NullBuffer>,
        numbers: &mut Vec<usize>,
    ) {
        // This pass does not branch on what it reads, so the CPU can overlap the reads of rows.
        let slots = self.slots.as_slice();
        let unknown_min = slots.len() - 1;
        numbers.extend(keys.iter().map(|&key| look_up(slots, key.into())));

        if let Some(nulls) = nulls.filter(|nulls| nulls.null_count() != 0) {
            for ((number, &key), is_valid) in numbers.iter_mut().zip(keys).zip(nulls) {
                if !is_valid {
                    *number = self.number_of_null();
                } else if unknown_min <= *number {
                    *number = self.number_of(key.into());
                }
            }
            return;
        }
        for (number, &key) in numbers.iter_mut().zip(keys) {
            if unknown_min <= *number {
                *number = self.number_of(key.into());
            }
        }
    }

    /// Returns the number of a key that had none when its batch began.
    #[inline]
    fn number_of(&mut self, key: i64) -> usize {
        let known = look_up(&self.slots, key);
        if known < self.slots.len() - 1 {
            return known;
        }
        let new = self.keys.len();
        self.keys.push(key);
        if !insert(&mut self.slots, key, new) && self.slots.len() < SLOTS {
            self.grow();
        }
        new
    }

    /// Enlarges the map until each key has a slot of its own, or the map has its full size.
    #[cold]
    fn grow(&mut self) {
        let mut has_collision = true;
        while has_collision && self.slots.len() < SLOTS {
            self.slots = vec![EMPTY; GROWTH * self.slots.len()];
            has_collision = false;
            for (number, &key) in self.keys.iter().enumerate() {
                has_collision |= self.null != Some(number) && !insert(&mut self.slots, key, number);
            }
        }
    }

    fn number_of_null(&mut self) -> usize {
        *self.null.get_or_insert_with(|| {
            self.keys.push(0);
            self.keys.len() - 1
        })
    }
}

/// Returns the number of a key. The result is at least `slots.len() - 1` if the key has none.
#[inline]
fn look_up(slots: &[u64], key: i64) -> usize {
    let (place, high_bits) = split(key, slots.len());
    (slots[place] ^ high_bits) as usize
}

/// Stores the number of a key. Returns false if that has evicted another, or does not fit a slot.
#[inline]
fn insert(slots: &mut [u64], key: i64, number: usize) -> bool {
    let (place, high_bits) = split(key, slots.len());
    number < slots.len() - 1
        && std::mem::replace(&mut slots[place], high_bits | number as u64) == EMPTY
}

/// Returns the place of a key among `count` slots, and the key without its low bits.
#[inline]
fn split(key: i64, count: usize) -> (usize, u64) {
    let (key, bits, mask) = (key.cast_unsigned(), count.trailing_zeros(), count as u64 - 1);
    let shift = (key >> bits).wrapping_mul(SCATTER) >> (u64::BITS - bits);
    ((key.wrapping_add(shift) & mask) as usize, key & !mask)
}

#[cfg(test)]
mod tests {
    use arrow::array::{Int32Array, UInt64Array};
    use arrow::compute::take;

    use super::*;

    /// Checks that each row's number maps back to its key, and returns the number of groups.
    fn numbered(map: &mut DirectMap, keys: &dyn Array) -> usize {
        let mut numbers = Vec::new();
        map.number(keys, &mut numbers);
        let numbers = UInt64Array::from_iter_values(numbers.into_iter().map(|it| it as u64));
        let groups = map.take();
        assert_eq!(take(&groups, &numbers, None).unwrap().as_ref(), keys);
        groups.len()
    }

    #[test]
    fn null_is_not_zero_and_nothing_is_left_of_groups_that_were_taken() {
        let mut map = DirectMap::new(&DataType::Int32);
        let keys = [None, Some(0), Some(i32::MIN), None, Some(0), Some(7)];
        for first in 0..3 {
            assert_eq!(numbered(&mut map, &Int32Array::from(keys[first..].to_vec())), 4);
        }
    }

    #[test]
    fn a_grown_map_finds_its_keys_and_takes_no_zero_for_null() {
        let mut map = DirectMap::new(&DataType::Int64);
        let first = [None].into_iter().chain((1..=SLOTS_MIN as i64).map(Some));
        let mut numbers = Vec::new();
        map.number(&Int64Array::from_iter(first), &mut numbers);
        map.number(&Int64Array::from(vec![7, 0, -1, 0, 3, -1]), &mut numbers);
        let (zero, negative) = (SLOTS_MIN + 1, SLOTS_MIN + 2);
        assert_eq!(numbers, [7, zero, negative, zero, 3, negative]);
    }

    #[test]
    fn a_few_keys_take_little_memory() {
        let mut map = DirectMap::new(&DataType::Int64);
        map.number(&Int64Array::from_iter_values(0..100), &mut Vec::new());
        assert!(map.bytes() < 64 << 10, "{}", map.bytes());
    }

    #[test]
    fn keys_that_differ_in_any_one_bit_are_told_apart() {
        let mut map = DirectMap::new(&DataType::Int64);
        for base in [0, -1, i64::MIN, 0x1234_5678_9abc_def0] {
            let keys = (0..i64::BITS).map(|bit| base ^ (1 << bit)).chain([base]);
            let keys = Int64Array::from_iter_values(keys.clone().chain(keys));
            assert!(i64::BITS < numbered(&mut map, &keys) as u32);
        }
    }

    #[test]
    fn keys_get_one_number_each_until_they_are_more_than_slots() {
        let mut map = DirectMap::new(&DataType::Int64);
        let twice = |count: i64, step: i64| {
            Int64Array::from_iter_values((0..2 * count).map(|n| n % count * step))
        };
        for step in [1, -1, 1 << 20, 1 << 32] {
            assert_eq!(numbered(&mut map, &twice(1_000, step)), 1_000, "steps of {step}");
        }
        assert!(2 * SLOTS < numbered(&mut map, &twice(2 * SLOTS as i64, 1)));
    }
}
