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

/// The key for null. This byte never occurs in UTF-8.
const NULL: &[u8] = &[0xff];

/// Stands for the number of a string that neither cache has.
const UNKNOWN: u32 = u32::MAX;

/// The most codes for each row of a batch at which it pays to clear their array.
const CODES_PER_ROW_MAX: usize = 64;

/// A map from strings to group numbers.
#[derive(Debug)]
pub struct TextMap {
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
            slots: vec![EMPTY; 1 << SLOT_BITS],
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
            let slots = &self.slots[..1 << SLOT_BITS];
            numbers.extend(views.map(|view| slots[slot_of(*view)].number_of(*view) as usize));
        }

        if let Some(nulls) = texts.nulls().filter(|nulls| nulls.null_count() != 0) {
            let null = self.table.intern_key(NULL) as usize;
            for row in (!nulls.inner()).set_indices() {
                numbers[row] = null;
            }
        }
        if !numbers.contains(&(UNKNOWN as usize)) {
            return;
        }
        for (row, number) in numbers.iter_mut().enumerate() {
            if *number == UNKNOWN as usize {
                *number = self.learn(texts, row) as usize;
            }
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
        self.slots.fill(EMPTY);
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
            return self.slots[slot_of(view)].number_of(view);
        }
        let Some((code, tag)) = self.dictionary.code(view) else { return UNKNOWN };
        match self.codes.get(code) {
            Some(&(known, number)) if known == tag => number,
            _ => UNKNOWN,
        }
    }

    /// Returns the number of a string that no cache had when its batch began.
    fn learn(&mut self, texts: &StringViewArray, row: usize) -> u32 {
        let view = texts.views()[row];
        let known = self.cached(view);
        if known != UNKNOWN {
            return known;
        }
        let number = self.table.intern_key(texts.value(row).as_bytes());
        self.has_long |= !is_inline(view);
        if is_inline(view) {
            self.slots[slot_of(view)] = Slot { view, number };
        } else if let Some((code, tag)) = self.dictionary.code(view)
            && let Some(entry) = self.codes.get_mut(code)
        {
            *entry = (tag, number);
        }
        number
    }
}

impl Slot {
    /// Returns the number of a string, or [`UNKNOWN`] if the slot has another.
    #[inline]
    fn number_of(&self, view: u128) -> u32 {
        select_unpredictable(self.view == view, self.number, UNKNOWN)
    }
}

fn is_inline(view: u128) -> bool {
    view as u32 <= MAX_INLINE_VIEW_LEN
}

/// Hashes a view to its slot. With a single multiplication, strings that differ in a few digits
/// would collide five times as often as random ones.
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
