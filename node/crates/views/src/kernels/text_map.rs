//! Assigns group numbers to string keys without hashing most of the strings.
//!
//! Two caches stand in front of a hash table of the strings. A short string is inline in its Arrow
//! *view*, which is the key of a direct-mapped cache. A long one is found by its dictionary code.
//!
//! Invariant: rows have the same number if and only if they have the same string.

use std::hint::select_unpredictable;
use std::sync::Arc;

use arrow::array::{Array, ArrayRef, MAX_INLINE_VIEW_LEN, StringViewArray};
use arrow::buffer::Buffer;

use super::dictionary::{self, Dictionary};
use super::key_set::SCATTER;
use crate::group::GroupTable;

/// Enough slots for a few thousand strings with few collisions, while fitting in a core's L2 cache.
const SLOT_BITS: u32 = 15;

/// The first number of slots, and the factor by which it grows with each collision.
const SLOTS_MIN: usize = 1 << 9;
const GROWTH: usize = 4;

/// The key for null. This byte never occurs in UTF-8.
const NULL: &[u8] = &[0xff];

/// Stands for the number of a string that neither cache has.
const UNKNOWN: u32 = u32::MAX;

/// The most codes for each row of a batch at which it pays to clear their array.
const CODES_PER_ROW_MAX: usize = 64;

/// A map from strings to group numbers.
#[derive(Debug)]
pub struct TextMap {
    /// The length is a power of two.
    slots: Vec<Slot>,
    /// The buffers of the last batch.
    dictionary: Dictionary,
    /// The rows that have had those buffers.
    dictionary_rows: usize,
    /// The tag and the number for each of their codes. It is empty until that pays.
    codes: Vec<(u32, u32)>,
    table: GroupTable,
    /// True once a string was too long to be inline.
    has_long: bool,
}

/// A short string and its group number.
#[derive(Clone, Copy, Debug)]
struct Slot {
    view: u128,
    number: u32,
}

const EMPTY: Slot = Slot { view: 0, number: UNKNOWN };

impl Default for TextMap {
    fn default() -> TextMap {
        TextMap {
            slots: vec![EMPTY; SLOTS_MIN],
            dictionary: Dictionary::default(),
            dictionary_rows: 0,
            codes: Vec::new(),
            table: GroupTable::of_bytes(),
            has_long: false,
        }
    }
}

impl TextMap {
    /// Replaces the contents of `numbers` with the group number of each row.
    pub fn number(&mut self, texts: &StringViewArray, numbers: &mut Vec<usize>) {
        self.prepare_codes(texts);

        // This pass changes no cache and calls nothing, so the CPU can overlap the reads of rows.
        numbers.clear();
        let views = texts.views().iter();
        if self.has_long {
            numbers.extend(views.map(|view| self.cached(*view) as usize));
        } else {
            let slots = self.slots.as_slice();
            numbers.extend(views.map(|view| short_number(slots, *view) as usize));
        }

        if let Some(nulls) = texts.nulls().filter(|nulls| nulls.null_count() != 0) {
            let null = self.table.intern_key(NULL) as usize;
            for row in (!nulls.inner()).set_indices() {
                numbers[row] = null;
            }
        }
        if numbers.contains(&(UNKNOWN as usize)) {
            self.number_unknown(texts, numbers);
        }
    }

    /// Returns the number of groups.
    #[must_use]
    pub fn count(&self) -> usize {
        self.table.len()
    }

    /// Returns the memory usage in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        size_of_val(self.slots.as_slice()) + size_of_val(self.codes.as_slice()) + self.table.bytes()
    }

    /// Returns the key of each group and restarts numbering at 0.
    pub fn take(&mut self) -> ArrayRef {
        let table = std::mem::replace(&mut self.table, GroupTable::of_bytes());
        self.slots = vec![EMPTY; SLOTS_MIN];
        self.codes.clear();
        self.dictionary_rows = 0;
        let texts = (0..).take(table.len()).map(|slot| str::from_utf8(table.key_bytes(slot)).ok());
        Arc::new(texts.collect::<StringViewArray>())
    }

    fn prepare_codes(&mut self, texts: &StringViewArray) {
        let buffers = texts.data_buffers();
        if !self.dictionary.is_of(buffers) {
            self.dictionary = Dictionary::new(buffers);
            self.dictionary_rows = 0;
            self.codes.clear();
        }
        self.dictionary_rows += texts.len();
        let count = self.dictionary.code_count();
        let bytes: usize = buffers.iter().map(Buffer::len).sum();
        if bytes <= dictionary::BYTES_MAX && count <= CODES_PER_ROW_MAX * self.dictionary_rows {
            self.codes.resize(count, (0, UNKNOWN));
        }
    }

    /// Returns the number of a string, or [`UNKNOWN`].
    #[allow(clippy::inline_always, reason = "a call for each row costs as much as the lookup")]
    #[inline(always)]
    fn cached(&self, view: u128) -> u32 {
        if is_inline(view) {
            return short_number(&self.slots, view);
        }
        let Some((code, tag)) = self.dictionary.code(view) else { return UNKNOWN };
        match self.codes.get(code) {
            Some(&(known, number)) if known == tag => number,
            _ => UNKNOWN,
        }
    }

    /// Numbers the rows whose strings no cache has, by the hash table, and caches those.
    fn number_unknown(&mut self, texts: &StringViewArray, numbers: &mut [usize]) {
        let views: &[u128] = texts.views();
        let mut long_rows = Vec::new();
        for (row, number) in numbers.iter_mut().enumerate() {
            if *number != UNKNOWN as usize {
                continue;
            }
            if is_inline(views[row]) {
                *number = self.learn_short(views[row], texts.value(row)) as usize;
            } else {
                long_rows.push(row);
            }
        }

        // Each dictionary brings its long strings anew, so these are many.
        self.has_long |= !long_rows.is_empty();
        let keys = Vec::from_iter(long_rows.iter().map(|row| texts.value(*row).as_bytes()));
        for (row, number) in long_rows.into_iter().zip(self.table.intern_each(&keys)) {
            numbers[row] = number as usize;
            if let Some((code, tag)) = self.dictionary.code(views[row])
                && let Some(entry) = self.codes.get_mut(code)
            {
                *entry = (tag, number);
            }
        }
    }

    /// Returns the number of a short string that was not cached when its batch began.
    fn learn_short(&mut self, view: u128, text: &str) -> u32 {
        let mut number = short_number(&self.slots, view);
        if number == UNKNOWN {
            number = self.table.intern_key(text.as_bytes());
            self.cache_short(Slot { view, number });
        }
        number
    }

    fn cache_short(&mut self, new: Slot) {
        let place = slot_of(new.view) & (self.slots.len() - 1);
        let held = std::mem::replace(&mut self.slots[place], new);
        if held.number == UNKNOWN || self.slots.len() == 1 << SLOT_BITS {
            return;
        }
        let larger = vec![EMPTY; GROWTH * self.slots.len()];
        for slot in std::mem::replace(&mut self.slots, larger).into_iter().chain([held]) {
            if slot.number != UNKNOWN {
                self.cache_short(slot);
            }
        }
    }
}

/// Returns the number of a short string, or [`UNKNOWN`] if its slot has another.
#[inline]
fn short_number(slots: &[Slot], view: u128) -> u32 {
    let slot = &slots[slot_of(view) & (slots.len() - 1)];
    select_unpredictable(slot.view == view, slot.number, UNKNOWN)
}

fn is_inline(view: u128) -> bool {
    view as u32 <= MAX_INLINE_VIEW_LEN
}

/// Hashes a view to its slot at the full size. With a single multiplication, strings that differ in
/// a few digits would collide five times as often as random ones.
#[inline]
fn slot_of(view: u128) -> usize {
    let (low, high) = (view as u64, (view >> u64::BITS) as u64);
    let product = u128::from(low ^ 0x2436_a88f_3d1c_0b57) * u128::from(high ^ SCATTER);
    let folded = product as u64 ^ (product >> u64::BITS) as u64;
    (folded.wrapping_mul(SCATTER) >> (u64::BITS - SLOT_BITS)) as usize
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use arrow::array::{AsArray, UInt32Array};
    use arrow::compute::take;
    use proptest::prelude::*;

    use super::*;

    /// Builds rows as a segment reader does: as views into the dictionary's buffer.
    fn rows(dictionary: &StringViewArray, places: &[Option<u32>]) -> StringViewArray {
        let rows = take(dictionary, &UInt32Array::from(places.to_vec()), None).unwrap();
        rows.as_string_view().clone()
    }

    /// Checks that each string has exactly one number, which maps back to it.
    fn check(map: &mut TextMap, batches: &[StringViewArray]) {
        let (mut all, mut numbers) = (Vec::new(), Vec::new());
        for batch in batches {
            map.number(batch, &mut numbers);
            assert_eq!(numbers.len(), batch.len());
            all.extend(numbers.iter().copied().zip(batch));
        }
        let texts: BTreeSet<Option<&str>> = all.iter().map(|(_, text)| *text).collect();
        assert_eq!(map.count(), texts.len());
        let groups = map.take();
        let groups: Vec<Option<&str>> = groups.as_string_view().iter().collect();
        for (number, text) in all {
            assert_eq!(groups[number], text);
        }
    }

    #[test]
    fn the_same_view_is_another_text_in_other_buffers_and_another_number_after_taking() {
        let one = StringViewArray::from(vec!["/checkout/item-0001", "", "short"]);
        let other = StringViewArray::from(vec!["/checkout/item-0002", "", "short"]);
        assert_eq!(one.views(), other.views());
        let mut map = TextMap::default();
        check(&mut map, &[one.clone(), other.clone(), one.clone()]);
        check(&mut map, &[rows(&one, &[None, Some(2), Some(1), Some(0)]), other]);
    }

    #[test]
    fn texts_with_one_code_keep_their_own_numbers() {
        // Without length prefixes, the first two begin within 16 bytes.
        let texts = StringViewArray::from(vec!["/item-0000001", "/item-0000002", "/item-0000001"]);
        let batch = rows(&texts, &[0, 1, 0, 2, 1].map(Some));
        check(&mut TextMap::default(), &[batch.clone(), batch]);
    }

    #[test]
    fn more_texts_than_slots_have_one_number_each() {
        let texts = (0..3 << SLOT_BITS).map(|n| Some(format!("{n:0width$}", width = n % 20)));
        let texts: StringViewArray = texts.collect();
        check(&mut TextMap::default(), &[texts.clone(), texts]);
    }

    #[test]
    fn a_few_texts_take_little_memory() {
        let mut map = TextMap::default();
        map.number(&StringViewArray::from(vec!["GET", "POST", "GET"]), &mut Vec::new());
        assert!(map.bytes() < 128 << 10, "{}", map.bytes());
    }

    #[test]
    fn numbered_names_hardly_share_slots() {
        for name in ["", "host-", "server-", "/checkout/item-"] {
            let texts: StringViewArray =
                (0..2_000).map(|n| Some(format!("{name}{n:04}"))).collect();
            let places: BTreeSet<usize> = texts.views().iter().copied().map(slot_of).collect();
            // A random hash would use about 1,940 slots.
            assert!(1_900 < places.len(), "{name}: {}", places.len());
        }
    }

    proptest! {
        #[test]
        fn rows_of_any_dictionaries(
            dictionaries in prop::collection::vec(prop::array::uniform4("(0{12})?[0ä]{0,2}"), 3),
            batches in prop::collection::vec(
                (0..3_usize, prop::collection::vec(prop::option::of(0..4_u32), 0..12)),
                1..12,
            ),
        ) {
            let dictionaries: Vec<_> =
                dictionaries.iter().map(StringViewArray::from_iter_values).collect();
            let batches: Vec<_> =
                batches.iter().map(|(which, places)| rows(&dictionaries[*which], places)).collect();
            let mut map = TextMap::default();
            batches.chunks(4).for_each(|batches| check(&mut map, batches));
        }
    }
}
