//! The conventions in which a file writes its numbers and dates.

use std::borrow::Cow;

pub use crate::time_fields::DateOrder;
use crate::zone::Zone;

/// The characters that separate groups of digits whatever the decimal mark: spaces and apostrophes.
const GROUP_MARKS: [char; 5] = [' ', '\u{a0}', '\u{202f}', '\'', '’'];

/// The character between the whole part of a number and its fraction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DecimalMark {
    /// `1.5`
    #[default]
    Point,
    /// `1,5`
    Comma,
}

/// What a reader must know beyond the text of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ValueStyle {
    /// The decimal mark of numbers.
    pub decimal_mark: DecimalMark,
    /// True if numbers may have groups of three digits, as in `1,234.5` or `1.234,5`.
    pub grouping: bool,
    /// The order in dates such as `03/04/2024`. Without one, they are refused.
    pub date_order: Option<DateOrder>,
    /// The zone of `TIMESTAMPTZ` values that name none.
    pub zone: Zone,
}

impl Default for ValueStyle {
    fn default() -> ValueStyle {
        ValueStyle::STANDARD
    }
}

impl ValueStyle {
    /// The style of JSON and of PostgreSQL's output, which is the default.
    pub const STANDARD: ValueStyle = ValueStyle {
        decimal_mark: DecimalMark::Point,
        grouping: false,
        date_order: None,
        zone: Zone::UTC,
    };

    /// Rewrites a number to have a decimal point and no groups. Other text stays as it is, except
    /// that the result is `None` if a point in it would be mistaken for the decimal mark.
    #[inline]
    pub(super) fn plain_number<'a>(&self, text: &'a str) -> Option<Cow<'a, str>> {
        if self.decimal_mark == DecimalMark::Point && !self.grouping {
            return Some(Cow::Borrowed(text));
        }
        self.rewritten(text)
    }

    fn rewritten<'a>(&self, text: &'a str) -> Option<Cow<'a, str>> {
        let (mark, group_mark) = match self.decimal_mark {
            DecimalMark::Point => ('.', ','),
            DecimalMark::Comma => (',', '.'),
        };
        let (whole, fraction) = text.split_at(text.find(mark).unwrap_or(text.len()));
        let is_group_mark = |letter: char| letter == group_mark || GROUP_MARKS.contains(&letter);
        let text = match self.grouping && is_grouped(whole, is_group_mark) {
            true => Cow::Owned(whole.replace(is_group_mark, "") + fraction),
            false => Cow::Borrowed(text),
        };
        match self.decimal_mark {
            DecimalMark::Comma if text.contains('.') => None,
            DecimalMark::Comma if !fraction.is_empty() => Some(text.replacen(',', ".", 1).into()),
            DecimalMark::Comma | DecimalMark::Point => Some(text),
        }
    }
}

/// Returns true if `whole` is up to three digits, followed by at least one group of three.
fn is_grouped(whole: &str, is_group_mark: impl Fn(char) -> bool + Copy) -> bool {
    let is_digits = |group: &str| group.bytes().all(|digit| digit.is_ascii_digit());
    let unsigned = whole.strip_prefix(['-', '+']).unwrap_or(whole);
    unsigned.split_once(is_group_mark).is_some_and(|(first, rest)| {
        (1..=3).contains(&first.len())
            && is_digits(first)
            && !first.starts_with('0')
            && rest.split(is_group_mark).all(|group| group.len() == 3 && is_digits(group))
    })
}
