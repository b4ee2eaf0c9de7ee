//! Formats numbers by patterns in PostgreSQL's syntax, with the symbols of the C locale.

use alluvium_sql::error::SqlError;

use super::template::{self, Case};
use crate::scalar::call::Computed;

/// The digits that a `DOUBLE PRECISION` is sure to have.
const DOUBLE_DIGITS: usize = 15;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Item {
    /// `9`, or `0`, which is shown even where it is not significant.
    Digit {
        is_kept: bool,
    },
    Point,
    Group,
    /// `S`: a sign next to the digits.
    Sign,
    /// `MI`, `PL` and `SG`: what is shown here for a negative and for another number.
    Placed(char, char),
    Brackets,
    Ordinal(Case),
    Literal(char),
}

/// A parsed pattern for numbers.
pub struct NumberPattern {
    items: Vec<Item>,
    /// False with `FM`.
    is_padded: bool,
    whole_digits: usize,
    fraction_digits: usize,
}

impl NumberPattern {
    /// Parses a pattern.
    pub fn parse(mut rest: &str) -> Computed<NumberPattern> {
        let (mut items, mut is_padded) = (Vec::new(), true);
        while !rest.is_empty() {
            let start: Vec<u8> = rest.bytes().take(4).map(|it| it.to_ascii_uppercase()).collect();
            let (item, length) = match start.as_slice() {
                [b'F', b'M', ..] => {
                    (is_padded, rest) = (false, &rest[2..]);
                    continue;
                }
                b"EEEE" | [b'R', b'N', ..] | [b'V', ..] => {
                    return Err(SqlError::unsupported(
                        "to_char does not support EEEE, RN and V: use 9, 0, '.', ',' and a sign",
                    ));
                }
                [b'M', b'I', ..] => (Item::Placed('-', ' '), 2),
                [b'P', b'L', ..] => (Item::Placed(' ', '+'), 2),
                [b'S', b'G', ..] => (Item::Placed('-', '+'), 2),
                [b'P', b'R', ..] => (Item::Brackets, 2),
                [b'T', b'H', ..] if rest.starts_with('T') => (Item::Ordinal(Case::Upper), 2),
                [b'T', b'H', ..] => (Item::Ordinal(Case::Lower), 2),
                [digit @ (b'9' | b'0'), ..] => (Item::Digit { is_kept: *digit == b'0' }, 1),
                [b'.' | b'D', ..] => (Item::Point, 1),
                [b',' | b'G', ..] => (Item::Group, 1),
                [b'S', ..] => (Item::Sign, 1),
                [b'L', ..] => (Item::Literal(' '), 1),
                _ => {
                    rest = template::take_literal(rest, |letter| items.push(Item::Literal(letter)));
                    continue;
                }
            };
            items.push(item);
            rest = &rest[length..];
        }
        let mut parts = items.split(|item| *item == Item::Point).map(|part| digits(part).count());
        let (whole_digits, fraction_digits) =
            (parts.next().unwrap_or(0), parts.next().unwrap_or(0));
        if parts.next().is_some() {
            return Err(SqlError::invalid("the pattern of to_char has multiple decimal points"));
        }
        Ok(NumberPattern { items, is_padded, whole_digits, fraction_digits })
    }

    /// Appends a number that is given as decimal digits, rounding halves away from zero.
    pub fn write_exact(&self, number: &str, text: &mut String) {
        let unsigned = number.trim_start_matches('-');
        let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
        let mut fraction = fraction.bytes().chain(std::iter::repeat(b'0'));
        let mut all: Vec<u8> = std::iter::once(b'0').chain(whole.bytes()).collect();
        all.extend(fraction.by_ref().take(self.fraction_digits));
        if fraction.next() >= Some(b'5') {
            let last = all.iter().rposition(|digit| *digit != b'9').unwrap_or(0);
            all[last] += 1;
            all[last + 1..].fill(b'0');
        }
        let is_negative = number.starts_with('-') && all.iter().any(|digit| *digit != b'0');
        let (whole, fraction) = all.split_at(all.len() - self.fraction_digits);
        let zeros = whole.iter().take_while(|digit| **digit == b'0').count();
        self.write(is_negative, &whole[zeros.min(whole.len() - 1)..], fraction, text);
    }

    /// Appends a float, without the digits that it cannot have.
    pub fn write_double(&self, number: f64, text: &mut String) {
        if !number.is_finite() {
            return self.write(number < 0.0, &vec![b'#'; self.whole_digits + 1], &[], text);
        }
        let known = DOUBLE_DIGITS.saturating_sub(format!("{:.0}", number.abs()).len());
        let digits = format!("{:.*}", self.fraction_digits.min(known), number.abs());
        let (whole, fraction) = digits.split_once('.').unwrap_or((&digits, ""));
        self.write(number.is_sign_negative(), whole.as_bytes(), fraction.as_bytes(), text);
    }

    /// Returns what each digit of the pattern shows: `None` for a leading or trailing zero.
    fn places(&self, whole: &[u8], fraction: &[u8]) -> Vec<Option<u8>> {
        let kept: Vec<bool> = digits(&self.items).collect();
        let Some(zeros) = self.whole_digits.checked_sub(whole.len()) else {
            return vec![Some(b'#'); kept.len()];
        };
        let all = [&vec![b'0'; zeros], whole, fraction].concat();
        let significant = fraction.iter().rposition(|digit| *digit != b'0').map_or(0, |at| at + 1);
        let end = kept.iter().rposition(|kept| *kept).map_or(0, |at| at + 1);
        let end = if self.is_padded { all.len() } else { end.max(self.whole_digits + significant) };
        let first = zeros + usize::from(whole == b"0" && self.whole_digits < end);
        let first = kept.iter().position(|kept| *kept).map_or(first, |at| at.min(first));
        (0..).zip(all).map(|(at, digit)| (first..end).contains(&at).then_some(digit)).collect()
    }

    /// Returns the signs directly before and after the digits.
    fn signs(&self, is_negative: bool) -> (Option<char>, Option<char>) {
        let sign = if is_negative { '-' } else { '+' };
        let blank = self.is_padded.then_some(' ');
        match self.items.iter().position(|item| *item == Item::Sign) {
            Some(at) if digits(&self.items[at..]).next().is_some() => (Some(sign), None),
            Some(_) => (None, Some(sign)),
            None if self.items.contains(&Item::Brackets) && is_negative => (Some('<'), Some('>')),
            None if self.items.contains(&Item::Brackets) => (blank, blank),
            None if self.items.iter().any(|item| matches!(item, Item::Placed('-', _))) => {
                (None, None)
            }
            None => (if is_negative { Some(sign) } else { blank }, None),
        }
    }

    fn write(&self, is_negative: bool, whole: &[u8], fraction: &[u8], text: &mut String) {
        let (mut before, after) = self.signs(is_negative);
        let mut places = self.places(whole, fraction).into_iter();
        let is_numeric = |item: &Item| matches!(item, Item::Digit { .. } | Item::Point);
        let last = self.items.iter().rposition(is_numeric);
        let blank = self.is_padded.then_some(' ');
        let mut has_begun = false;
        for (index, item) in self.items.iter().enumerate() {
            let shown = match *item {
                Item::Digit { .. } => places.next().flatten().map(char::from),
                Item::Point => Some('.'),
                _ => None,
            };
            match *item {
                _ if shown.is_some() => {
                    text.extend(before.take().into_iter().chain(shown));
                    has_begun = true;
                }
                Item::Digit { .. } | Item::Group if !has_begun => text.extend(blank),
                Item::Group => text.push(','),
                Item::Placed(negative, other) => {
                    let sign = if is_negative { negative } else { other };
                    text.extend(if sign == ' ' { blank } else { Some(sign) });
                }
                Item::Ordinal(case) if !is_negative && self.fraction_digits == 0 => {
                    case.write(template::ordinal_suffix(&String::from_utf8_lossy(whole)), text);
                }
                Item::Literal(letter) => text.push(letter),
                _ => {}
            }
            text.extend(after.filter(|_| Some(index) == last));
        }
    }
}

/// Returns, for each digit among the items, whether it is a `0`.
fn digits(items: &[Item]) -> impl Iterator<Item = bool> {
    items.iter().filter_map(|item| match item {
        Item::Digit { is_kept } => Some(*is_kept),
        _ => None,
    })
}
