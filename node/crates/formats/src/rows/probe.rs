//! Tells what a single text looks like, for inferring the types and the style of a file.

use super::style::{DateOrder, DecimalMark, ValueStyle};
use super::{datetime, number};
use crate::uuid::{TEXT_BYTES, Uuid};
use crate::zone::Zone;

/// The narrowest kind of value that a text plainly is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TextKind {
    /// `true` or `false`, in any case.
    Boolean,
    /// Digits that fit 64 bits.
    Integer(i64),
    /// A number with a decimal mark, or an integer beyond 64 bits.
    Decimal {
        /// The number of digits before the mark.
        whole_digits: usize,
        /// The number of digits after the mark.
        scale: usize,
    },
    /// A number with an exponent, `NaN` or an infinity.
    Float,
    /// A date with a year of four digits, in any order.
    Date,
    /// A time of day with a colon.
    Time,
    /// A date and a time.
    Timestamp,
    /// A date, a time and a zone.
    TimestampTz,
    /// A UUID with its four hyphens.
    Uuid,
    /// Anything else, including numbers with leading zeros such as postal codes.
    Text,
}

/// Returns the kind of a text. A column of that kind accepts the text in this style, given the
/// order of dates.
#[must_use]
pub fn probe(text: &str, style: &ValueStyle) -> TextKind {
    let text = text.trim_ascii();
    if text.eq_ignore_ascii_case("true") || text.eq_ignore_ascii_case("false") {
        return TextKind::Boolean;
    }
    if text.len() == TEXT_BYTES && Uuid::parse(text).is_some() {
        return TextKind::Uuid;
    }
    let number = style.plain_number(text).and_then(|plain| number_kind(&plain));
    number.or_else(|| time_kind(text)).unwrap_or(TextKind::Text)
}

/// Returns the order of the day and the month, if the text is a date in only one of them.
#[must_use]
pub fn date_order_of(text: &str) -> Option<DateOrder> {
    let fields = datetime::fields(text).ok()?;
    if !fields.depends_on_order() || fields.separator.is_none() {
        return None;
    }
    match (fields.date(DateOrder::DayFirst), fields.date(DateOrder::MonthFirst)) {
        // `24/03/04` may also begin with its year.
        (Some(_), None) if fields.year_digits() == 4 => Some(DateOrder::DayFirst),
        (None, Some(_)) => Some(DateOrder::MonthFirst),
        _ => None,
    }
}

/// Returns the decimal mark, if the text is a number with only one of them.
#[must_use]
pub fn decimal_mark_of(text: &str) -> Option<DecimalMark> {
    let is_number = |decimal_mark| {
        let style = ValueStyle { decimal_mark, grouping: true, ..ValueStyle::STANDARD };
        style.plain_number(text.trim_ascii()).is_some_and(|plain| plain.parse::<f64>().is_ok())
    };
    match (is_number(DecimalMark::Point), is_number(DecimalMark::Comma)) {
        (true, false) => Some(DecimalMark::Point),
        (false, true) => Some(DecimalMark::Comma),
        _ => None,
    }
}

/// Returns `None` if the text is no number.
fn number_kind(text: &str) -> Option<TextKind> {
    number::float::<f64>(text).ok()?;
    let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
    if matches!(unsigned.as_bytes(), [b'0', b'0'..=b'9', ..]) {
        return Some(TextKind::Text);
    }
    if unsigned.contains(|letter: char| letter.is_ascii_alphabetic()) {
        return Some(TextKind::Float);
    }
    let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
    let decimal = TextKind::Decimal { whole_digits: whole.len(), scale: fraction.len() };
    Some(text.parse().map_or(decimal, TextKind::Integer))
}

fn time_kind(text: &str) -> Option<TextKind> {
    if !text.contains(|letter: char| letter.is_ascii_digit()) {
        return None;
    }
    if text.contains(':') && datetime::time(text).is_ok() {
        return Some(TextKind::Time);
    }
    let is_timestamp = |order| {
        let style = ValueStyle { date_order: Some(order), ..ValueStyle::STANDARD };
        datetime::timestamp(text, None, Zone::UTC, &style).is_ok()
    };
    if !is_timestamp(DateOrder::DayFirst) && !is_timestamp(DateOrder::MonthFirst) {
        return None;
    }
    // Only ISO 8601 has a comma before the fraction of a second.
    let with_point = text.replace(',', ".");
    let fields = datetime::fields(text).or_else(|_| datetime::fields(&with_point)).ok()?;
    let is_spelled_out = fields.separator.is_some() || text.contains(char::is_alphabetic);
    let has_clock = text.contains([':', 'T']);
    if fields.year_digits() != 4 || !is_spelled_out || text.parse::<f64>().is_ok() {
        return None;
    }
    match (fields.clock, fields.zone) {
        (None, None) => Some(TextKind::Date),
        (Some(_), None) if has_clock => Some(TextKind::Timestamp),
        (Some(_), Some(_)) if has_clock => Some(TextKind::TimestampTz),
        // Identifiers such as `2024-03-04-01` would pass for a date with an offset.
        _ => None,
    }
}
