//! Assigns group numbers to integer keys with a direct-mapped cache. Each key has one slot, and
//! adjacent keys have adjacent slots.
//!
//! On a collision the key gets a new number, so the map never probes or moves entries. A key can
//! therefore have several numbers, which is harmless for partial aggregation.
//!
//! Invariant: rows with the same number have the same key.

use std::hint::select_unpredictable;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, AsArray, Int64Array};
use arrow::buffer::{BooleanBuffer, NullBuffer};
use arrow::datatypes::{DataType, Int32Type, Int64Type};

use super::key_set::SCATTER;

const SLOT_BITS: u32 = 20;

/// The number of slots. Beyond this many groups, keys only evict each other.
pub const SLOTS: usize = 1 << SLOT_BITS;

/// From this many groups on, the map no longer fits into a core's own cache.
const LARGE_MIN: usize = 1 << 14;

/// Stands for the number of a key that has none yet.
const UNKNOWN: usize = usize::MAX;

/// A direct-mapped cache from integer keys to group numbers.
#[derive(Debug)]
pub struct DirectMap {
    /// The group number in each slot. It is verified against `keys`, so slots never need clearing.
    slots: Vec<u32>,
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
        DirectMap { slots: vec![0; SLOTS], keys: Vec::new(), null: None, is_narrow }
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
        let keys = std::mem::take(&mut self.keys);
        let valid = |null| BooleanBuffer::collect_bool(keys.len(), |number| number != null);
        let nulls = self.null.take().map(valid).map(NullBuffer::new);
        let keys = Int64Array::new(keys.into(), nulls);
        if self.is_narrow {
            return Arc::new(keys.unary::<_, Int32Type>(|key| key as i32));
        }
        Arc::new(keys)
    }

    fn number_all<T: Copy + Ord + Into<i64>>(
        &mut self,
        keys: &[T],
        nulls: Option<&NullBuffer>,
        numbers: &mut Vec<usize>,
    ) {
        match nulls.filter(|nulls| nulls.null_count() != 0) {
            None if LARGE_MIN <= self.count() && !keys.is_sorted() => {
                self.number_scattered(keys, numbers);
            }
            None => numbers.extend(keys.iter().map(|&key| self.number_of(key.into()))),
            Some(nulls) => numbers.extend(keys.iter().zip(nulls).map(|(&key, is_valid)| {
                if is_valid { self.number_of(key.into()) } else { self.number_of_null() }
            })),
        }
    }

    /// Numbers keys whose slots are far apart. The first two passes do not branch on what they
    /// read, so the CPU waits for the memory of many rows at once.
    fn number_scattered<T: Copy + Into<i64>>(&mut self, keys: &[T], numbers: &mut Vec<usize>) {
        numbers.extend(keys.iter().map(|&key| self.slots[slot_of(key.into())] as usize));
        let null = self.null.unwrap_or(UNKNOWN);
        for (number, &key) in numbers.iter_mut().zip(keys) {
            let is_known = (self.keys.get(*number) == Some(&key.into())) & (*number != null);
            *number = select_unpredictable(is_known, *number, UNKNOWN);
        }
        for (number, &key) in numbers.iter_mut().zip(keys) {
            if *number == UNKNOWN {
                *number = self.number_of(key.into());
            }
        }
    }

    #[inline]
    fn number_of(&mut self, key: i64) -> usize {
        let slot = &mut self.slots[slot_of(key)];
        let known = *slot as usize;
        if self.keys.get(known) == Some(&key) && self.null != Some(known) {
            return known;
        }
        let new = self.keys.len();
        *slot = new as u32;
        self.keys.push(key);
        new
    }

    fn number_of_null(&mut self) -> usize {
        *self.null.get_or_insert_with(|| {
            self.keys.push(0);
            self.keys.len() - 1
        })
    }
}

#[inline]
fn slot_of(key: i64) -> usize {
    let bits = key.cast_unsigned();
    let shift = (bits >> SLOT_BITS).wrapping_mul(SCATTER) >> (u64::BITS - SLOT_BITS);
    bits.wrapping_add(shift) as usize % SLOTS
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
    fn a_large_map_finds_its_keys_and_takes_no_zero_for_null() {
        let mut map = DirectMap::new(&DataType::Int64);
        let first = [None].into_iter().chain((1..=LARGE_MIN as i64).map(Some));
        let mut numbers = Vec::new();
        map.number(&Int64Array::from_iter(first), &mut numbers);
        map.number(&Int64Array::from(vec![7, 0, -1, 0, 3, -1]), &mut numbers);
        let (zero, negative) = (LARGE_MIN + 1, LARGE_MIN + 2);
        assert_eq!(numbers, [7, zero, negative, zero, 3, negative]);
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
        assert!(2 * SLOTS < numbered(&mut map, &twice(2 << SLOT_BITS, 1)));
    }
}
