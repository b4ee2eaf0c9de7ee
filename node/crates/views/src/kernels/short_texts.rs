//! Compares strings with a few short constants, without a branch for each row.
//!
//! A short string is inline in its Arrow *view*, padded with zeros, so it equals only strings with
//! the same view. Arrow uses that only for arrays without buffers, and those of a segment have one.

use arrow::array::{Array, BooleanArray, MAX_INLINE_VIEW_LEN, StringViewArray, make_view};
use arrow::buffer::BooleanBuffer;

/// The most constants. Each takes a pass over the rows, and a hash set is faster for more.
const TEXTS_MAX: usize = 8;

/// The views of some constants.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct ShortTexts(Vec<u128>);

impl ShortTexts {
    /// Returns `None` if there are many texts, or one is long.
    #[must_use]
    pub fn new(texts: &[&str]) -> Option<ShortTexts> {
        let is_short = |text: &&str| text.len() <= MAX_INLINE_VIEW_LEN as usize;
        let views = texts.iter().map(|text| make_view(text.as_bytes(), 0, 0));
        (texts.len() <= TEXTS_MAX && texts.iter().all(is_short))
            .then(|| ShortTexts(views.collect()))
    }

    /// Tests whether each row is one of the texts. A null gives null.
    #[must_use]
    pub fn contains_each(&self, rows: &StringViewArray) -> BooleanArray {
        let mut words = vec![0_u64; rows.len().div_ceil(64)];
        for (word, views) in words.iter_mut().zip(rows.views().chunks(64)) {
            for text in &self.0 {
                *word |=
                    views.iter().rev().fold(0, |bits, view| bits << 1 | u64::from(view == text));
            }
        }
        BooleanArray::new(BooleanBuffer::new(words.into(), 0, rows.len()), rows.nulls().cloned())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn results_match_a_search_of_the_list(
            texts in prop::collection::vec("(a{10})?[a\\x00]{0,2}", 0..=TEXTS_MAX),
            rows in prop::collection::vec(prop::option::of("(a{10})?[a\\x00]{0,3}"), 1..150),
        ) {
            let expected = rows[1..].iter().map(|row| row.as_ref().map(|it| texts.contains(it)));
            let expected = BooleanArray::from_iter(expected);
            let short = ShortTexts::new(&Vec::from_iter(texts.iter().map(String::as_str))).unwrap();
            let rows = StringViewArray::from(rows).slice(1, expected.len());
            prop_assert_eq!(short.contains_each(&rows), expected);
        }
    }

    #[test]
    fn long_texts_and_long_lists_are_left_alone() {
        assert_eq!(ShortTexts::new(&["a", "thirteen long"]), None);
        assert_eq!(ShortTexts::new(&["a"; TEXTS_MAX + 1]), None);
    }
}
