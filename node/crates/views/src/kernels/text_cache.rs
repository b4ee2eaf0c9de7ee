//! Caches the results of a predicate over dictionary-encoded strings.
//!
//! The cache stores the predicate's result for each code of a dictionary, for as long as rows
//! come from that. It detects columns with few repeats after a few batches.
//!
//! Invariant: the result for a row is the predicate's result for its string.

use std::hint::select_unpredictable;
use std::sync::atomic::{AtomicUsize, Ordering};

use arrow::array::{Array, ArrayRef, BooleanArray, StringViewArray, UInt32Array};
use arrow::buffer::{BooleanBuffer, Buffer, NullBuffer};
use arrow::compute::take;
use arrow::error::ArrowError;
use parking_lot::Mutex;

use super::dictionary::{self, Dictionary};

/// The number of dictionaries to cache in addition to those in use.
const IDLE_MAX: usize = 8;

/// The number of rows after which the hit rate decides whether to keep caching.
const TRIAL_ROWS: usize = 1 << 18;

/// A thread-safe cache of one predicate's results for one column.
#[derive(Debug, Default)]
pub struct PredicateCache {
    /// The caches that are not in use, least recently used first.
    idle: Mutex<Vec<BufferCache>>,
    rows: AtomicUsize,
    missed_rows: AtomicUsize,
}

/// The predicate's result for one string.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Unknown = 0,
    No = 1,
    Yes = 2,
    Null = 3,
}

/// The mask of the result in a slot.
const OUTCOME_BITS: u32 = 3;

/// The cached results for one set of buffers.
#[derive(Debug)]
struct BufferCache {
    dictionary: Dictionary,
    /// For each code, the tag of its string and the result.
    slots: Vec<u32>,
}

/// The outcome of looking up a batch in the cache.
struct Lookup {
    outcomes: Vec<Outcome>,
    /// The rows to evaluate.
    misses: Vec<u32>,
    /// The rows that repeat a string in `misses`.
    repeats: Vec<u32>,
}

impl PredicateCache {
    /// Returns true if caching is likely to pay off: the column has been repetitive so far, and the
    /// buffers are small enough to be a dictionary.
    #[must_use]
    pub fn is_worth_it(&self, texts: &StringViewArray) -> bool {
        let rows = self.rows.load(Ordering::Relaxed);
        let repeats = rows < TRIAL_ROWS || self.missed_rows.load(Ordering::Relaxed) <= rows / 4;
        let bytes: usize = texts.data_buffers().iter().map(Buffer::len).sum();
        repeats && bytes <= dictionary::BYTES_MAX
    }

    /// Returns the predicate's result for each row, and null for null strings. `predicate`
    /// evaluates the uncached strings and must be deterministic.
    ///
    /// # Errors
    /// Propagates errors from `predicate`.
    pub fn evaluate<E: From<ArrowError>>(
        &self,
        texts: &StringViewArray,
        predicate: impl FnOnce(ArrayRef) -> Result<BooleanArray, E>,
    ) -> Result<BooleanArray, E> {
        let mut cache = self.take(texts.data_buffers());
        let Lookup { mut outcomes, misses, repeats } = cache.look_up(texts);
        self.rows.fetch_add(texts.len(), Ordering::Relaxed);
        self.missed_rows.fetch_add(misses.len(), Ordering::Relaxed);
        if !misses.is_empty() {
            let rows = UInt32Array::from(misses);
            let results = predicate(take(texts, &rows, None)?)?;
            for (&row, answer) in rows.values().iter().zip(&results) {
                let outcome = Outcome::of(answer);
                outcomes[row as usize] = outcome;
                cache.learn(texts.views()[row as usize], outcome);
            }
            for row in repeats {
                outcomes[row as usize] = cache.outcome(texts.views()[row as usize]);
            }
        }
        self.give_back(cache);
        let yes = mask_of(&outcomes, |outcome| outcome == Outcome::Yes);
        let known = NullBuffer::new(mask_of(&outcomes, |outcome| outcome != Outcome::Null));
        let nulls = (known.null_count() != 0).then_some(known);
        Ok(BooleanArray::new(yes, nulls))
    }

    fn take(&self, buffers: &[Buffer]) -> BufferCache {
        let mut idle = self.idle.lock();
        match idle.iter().rposition(|cache| cache.dictionary.is_of(buffers)) {
            Some(place) => idle.remove(place),
            None => BufferCache::new(buffers),
        }
    }

    fn give_back(&self, cache: BufferCache) {
        let mut idle = self.idle.lock();
        if idle.len() == IDLE_MAX {
            idle.remove(0);
        }
        idle.push(cache);
    }
}

fn mask_of(outcomes: &[Outcome], is_set: impl Fn(Outcome) -> bool) -> BooleanBuffer {
    BooleanBuffer::collect_bool(outcomes.len(), |row| is_set(outcomes[row]))
}

impl Outcome {
    fn of(answer: Option<bool>) -> Outcome {
        match answer {
            None => Outcome::Null,
            Some(false) => Outcome::No,
            Some(true) => Outcome::Yes,
        }
    }

    fn from_bits(bits: u32) -> Outcome {
        match bits & OUTCOME_BITS {
            0 => Outcome::Unknown,
            1 => Outcome::No,
            2 => Outcome::Yes,
            _ => Outcome::Null,
        }
    }
}

impl BufferCache {
    /// Creates an empty cache for these buffers.
    fn new(buffers: &[Buffer]) -> BufferCache {
        let dictionary = Dictionary::new(buffers);
        BufferCache { slots: vec![0; dictionary.code_count()], dictionary }
    }

    fn look_up(&mut self, texts: &StringViewArray) -> Lookup {
        // This pass does not branch on what a slot holds, which the CPU could not predict.
        let views: &[u128] = texts.views();
        let mut outcomes = Vec::from_iter(views.iter().map(|view| self.outcome(*view)));
        if let Some(nulls) = texts.nulls() {
            (!nulls.inner()).set_indices().for_each(|row| outcomes[row] = Outcome::Null);
        }

        // Each new string claims its slot, so that it is evaluated once.
        let (mut misses, mut repeats) = (Vec::new(), Vec::new());
        let unknown = mask_of(&outcomes, |outcome| outcome == Outcome::Unknown);
        for row in unknown.set_indices_u32() {
            let view = views[row as usize];
            let Some((slot, text)) = self.slot(view) else {
                misses.push(row);
                continue;
            };
            let held = self.slots[slot];
            if held == text {
                repeats.push(row);
                continue;
            }
            misses.push(row);
            // Never evict a string that awaits evaluation: later rows rely on its slot.
            if held == 0 || Outcome::from_bits(held) != Outcome::Unknown {
                self.slots[slot] = text;
            }
        }
        Lookup { outcomes, misses, repeats }
    }

    fn learn(&mut self, view: u128, outcome: Outcome) {
        if let Some((slot, text)) = self.slot(view)
            && self.slots[slot] & !OUTCOME_BITS == text
        {
            self.slots[slot] = text | outcome as u32;
        }
    }

    #[inline]
    fn outcome(&self, view: u128) -> Outcome {
        let Some((slot, text)) = self.slot(view) else { return Outcome::Unknown };
        let bits = self.slots[slot] ^ text;
        Outcome::from_bits(select_unpredictable(bits <= OUTCOME_BITS, bits, 0))
    }

    /// Returns the slot index and tag of a string, or `None` if it has no code.
    #[inline]
    fn slot(&self, view: u128) -> Option<(usize, u32)> {
        self.dictionary.code(view).map(|(code, tag)| (code, tag << OUTCOME_BITS.count_ones()))
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use arrow::array::{AsArray, ByteView, MAX_INLINE_VIEW_LEN, StringArray};
    use arrow::compute::cast;
    use arrow::datatypes::DataType;

    use super::*;

    const TEXTS: [&str; 6] = [
        "/checkout/item-0001",
        "/checkout/item-0002",
        "/basket/item-00010",
        "/höllo/item-0001",
        "",
        "item-0001",
    ];

    /// Evaluates `contain` through the cache. Also returns the number of cache misses.
    fn results(texts: &PredicateCache, rows: &StringViewArray) -> (BooleanArray, usize) {
        let misses = Cell::new(0);
        let answer = texts.evaluate::<ArrowError>(rows, |texts| {
            misses.set(texts.len());
            Ok(contain(texts.as_string_view()))
        });
        (answer.unwrap(), misses.get())
    }

    fn contain(texts: &StringViewArray) -> BooleanArray {
        texts.iter().map(|text| text.map(|text| text.contains("item-0001"))).collect()
    }

    fn dictionary(texts: &[&str]) -> StringViewArray {
        let texts = StringArray::from(texts.to_vec());
        cast(&texts, &DataType::Utf8View).unwrap().as_string_view().clone()
    }

    /// Builds rows as a segment reader does: as views into the dictionary's buffer.
    fn rows(dictionary: &StringViewArray, places: Vec<Option<u32>>) -> StringViewArray {
        let rows = take(dictionary, &UInt32Array::from(places), None).unwrap();
        rows.as_string_view().clone()
    }

    #[test]
    fn long_texts_are_evaluated_once() {
        let texts = PredicateCache::default();
        let dictionary = dictionary(&TEXTS);
        let places = (0..1_000_u32).map(|row| (row % 7 != 6).then_some(row % 6)).collect();
        let rows = rows(&dictionary, places);
        let is_short = |text: &&str| text.len() <= MAX_INLINE_VIEW_LEN as usize;
        let short = rows.iter().flatten().filter(is_short).count();
        for long in [4, 0, 0] {
            assert_eq!(results(&texts, &rows), (contain(&rows), short + long));
        }
    }

    #[test]
    fn results_are_not_shared_between_buffers() {
        let texts = PredicateCache::default();
        for order in [[0, 1], [1, 0]] {
            let dictionary = dictionary(&order.map(|place: usize| TEXTS[place]));
            let rows = rows(&dictionary, vec![Some(0), Some(1), Some(0), None]);
            assert_eq!(results(&texts, &rows), (contain(&rows), 2));
        }
    }

    /// Views may overlap, although those of a dictionary never do. Several strings then share a
    /// slot.
    #[test]
    fn texts_that_share_a_slot_keep_their_own_results() {
        let texts = PredicateCache::default();
        let buffer = Buffer::from(b"/item-0001-/item-0002-/item-0001-".to_vec());
        let view = |offset: u32| {
            let start = &buffer[offset as usize..][..4];
            ByteView::new(16, start).with_offset(offset).as_u128()
        };
        let views = [0, 1, 0, 2, 1, 9, 0, 2, 9, 16, 15, 16].map(view).to_vec();
        let rows = StringViewArray::try_new(views.into(), vec![buffer.clone()], None).unwrap();
        for _ in 0..3 {
            assert_eq!(results(&texts, &rows).0, contain(&rows));
        }
    }

    #[test]
    fn caching_stops_for_columns_without_repeats() {
        let texts = PredicateCache::default();
        let all: Vec<String> = (0..8_192).map(|n| format!("/checkout/item-{n:08}")).collect();
        let all: Vec<&str> = all.iter().map(String::as_str).collect();
        for _ in 0..TRIAL_ROWS / all.len() {
            let rows = dictionary(&all);
            assert!(texts.is_worth_it(&rows));
            assert_eq!(results(&texts, &rows).1, all.len());
        }
        assert!(!texts.is_worth_it(&dictionary(&all)));
    }
}
