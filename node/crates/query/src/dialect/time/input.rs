//! Parses dates, times and intervals as PostgreSQL's casts from text do.
//!
//! | part | forms |
//! |---|---|
//! | date | `2024-03-09`, `2024/3/9`, `3/9/2024`, `20240309`, `Mar 9, 2024`, `9-March-2024 BC` |
//! | time | `14:05`, `14:05:09.123`, `2:05 pm`, `140509`, after a space or a `T` |
//! | zone | `Z`, `+02`, `-0330`, `+05:30`, `PST`, `Europe/Berlin` |

use alluvium_formats::calendar::MICROS_PER_SECOND;
use alluvium_formats::rows;
use alluvium_formats::zone::Zone;
use arrow::compute::kernels::cast_utils::parse_interval_month_day_nano;
use arrow::datatypes::{DataType, IntervalMonthDayNano};
use datafusion::common::ScalarValue;

use super::civil::{self, MICROS_PER_HOUR, MONTHS, WEEKDAYS};
use super::types::Type;
use crate::error::SqlError;

/// Parses a date into days since 1970. A time and a zone are ignored.
pub(super) fn date(text: &str) -> Result<i32, SqlError> {
    let day = Fields::of(text).and_then(|fields| fields.day()?.try_into().ok());
    day.ok_or_else(|| invalid(Type::Date, text, "2024-03-09"))
}

/// Parses a time into microseconds since midnight. A date and a zone are ignored.
pub(super) fn time(text: &str) -> Result<i64, SqlError> {
    let fields = Fields::of(text).filter(|it| it.parts.is_empty() || it.day().is_some());
    let time = fields.and_then(|fields| fields.time).filter(|time| *time < 24 * MICROS_PER_HOUR);
    time.ok_or_else(|| invalid(Type::Time, text, "14:05:09"))
}

/// Parses a `TIMESTAMP`. A zone is ignored.
pub(super) fn local(text: &str) -> Result<i64, SqlError> {
    let local = Fields::of(text).and_then(|fields| fields.local());
    local.ok_or_else(|| invalid(Type::Local, text, "2024-03-09 14:05:09"))
}

/// Parses a `TIMESTAMPTZ`, which is a local time of `zone` unless it names its own zone.
pub(super) fn instant(text: &str, zone: Zone) -> Result<i64, SqlError> {
    let instant = Fields::of(text).and_then(|it| Some(it.zone.unwrap_or(zone).to_utc(it.local()?)));
    instant.ok_or_else(|| invalid(Type::Instant, text, "2024-03-09 14:05:09+01"))
}

/// Parses an interval. A number without a unit counts seconds.
pub(super) fn interval(text: &str) -> Result<IntervalMonthDayNano, SqlError> {
    rows::interval(text)
        .or_else(|| rows::interval(&format!("{text} seconds")))
        .or_else(|| parse_interval_month_day_nano(text).ok())
        .ok_or_else(|| invalid(Type::Interval, text, "1 day 02:30:00"))
}

/// Returns what a cast of `text` to a date or timestamp type gives, unless the cast fails or
/// depends on the session's zone.
pub(crate) fn value_in_any_zone(text: &str, data_type: &DataType) -> Option<ScalarValue> {
    let fields = Fields::of(text)?;
    match Type::of(data_type)? {
        Type::Date => Some(ScalarValue::Date32(Some(fields.day()?.try_into().ok()?))),
        Type::Local => Some(ScalarValue::TimestampMicrosecond(Some(fields.local()?), None)),
        Type::Instant => {
            let instant = fields.zone?.to_utc(fields.local()?);
            ScalarValue::TimestampMicrosecond(Some(instant), None).cast_to(data_type).ok()
        }
        _ => None,
    }
}

fn invalid(target: Type, text: &str, example: &str) -> SqlError {
    let text: String = text.chars().take(64).collect();
    SqlError::invalid(format!(
        "invalid input syntax for type {}: \"{text}\"; write a valid value such as '{example}'",
        target.name()
    ))
}

/// What a text says about a time.
#[derive(Default)]
struct Fields<'a> {
    /// The numbers of the date, in the order of the text.
    parts: Vec<&'a str>,
    /// The month, if it is given by name.
    month: Option<i64>,
    is_bc: bool,
    time: Option<i64>,
    zone: Option<Zone>,
}

impl<'a> Fields<'a> {
    fn of(text: &'a str) -> Option<Fields<'a>> {
        let is_epoch = text.trim().eq_ignore_ascii_case("epoch");
        let text = if is_epoch { "1970-01-01 Z" } else { text };
        let mut fields = Fields::default();
        for mut word in text.split(|letter: char| letter.is_whitespace() || letter == ',') {
            while !word.is_empty() {
                word = fields.take(word)?;
            }
        }
        Some(fields)
    }

    /// Reads the field at the start of a word and returns the rest.
    fn take(&mut self, word: &'a str) -> Option<&'a str> {
        let has_date = self.parts.len() + usize::from(self.month.is_some()) == 3;
        let (digits, rest) = split_while(word, |letter| letter.is_ascii_digit());
        if rest.starts_with(':') || (has_date && !digits.is_empty()) {
            let (clock, rest) = split_while(word, |it| it.is_ascii_digit() || ":.".contains(it));
            return set(&mut self.time, clock_time(clock)?).map(|()| rest);
        }
        if word.starts_with(['+', '-']) {
            return set(&mut self.zone, offset(word)?).map(|()| "");
        }
        let (letters, after) = split_while(word, |letter| letter.is_ascii_alphabetic());
        let rest = if digits.len() == 8 && self.parts.is_empty() {
            self.parts = vec![&digits[..4], &digits[4..6], &digits[6..]];
            rest
        } else if !digits.is_empty() {
            self.parts.push(digits);
            rest
        } else if let Some(index) = position(&MONTHS, letters).filter(|_| !has_date) {
            set(&mut self.month, index + 1)?;
            after
        } else {
            return self.take_name(word, letters, after);
        };
        let is_complete = 3 <= self.parts.len() + usize::from(self.month.is_some());
        Some(rest.strip_prefix(['-', '/', '.']).filter(|_| !is_complete).unwrap_or(rest))
    }

    /// Reads a word that begins with `letters` and is not a month.
    fn take_name(&mut self, word: &'a str, letters: &str, after: &'a str) -> Option<&'a str> {
        match letters.to_ascii_lowercase().as_str() {
            "t" if after.starts_with(|letter: char| letter.is_ascii_digit()) => {}
            "ad" => {}
            "bc" => self.is_bc = true,
            half @ ("am" | "pm") => {
                let time = self.time.filter(|time| *time < 13 * MICROS_PER_HOUR)?;
                let noon = 12 * MICROS_PER_HOUR;
                self.time = Some(time % noon + if half == "pm" { noon } else { 0 });
            }
            _ if position(&WEEKDAYS, letters).is_some() => {}
            _ => return set(&mut self.zone, Zone::parse_argument(word).ok()?).map(|()| ""),
        }
        Some(after)
    }

    fn day(&self) -> Option<i64> {
        let number = |digits: &str| digits.parse::<i64>().ok();
        let (year, month, day) = match (self.parts.as_slice(), self.month) {
            (&[year, month, day], None) if 2 < year.len() => (year, number(month)?, day),
            (&[month, day, year], None) => (year, number(month)?, day),
            (&[year, day], Some(month)) if 2 < year.len() => (year, month, day),
            (&[day, year], Some(month)) => (year, month, day),
            _ => return None,
        };
        let year = match number(year)? {
            short if year.len() <= 2 && !self.is_bc => short + if short < 70 { 2000 } else { 1900 },
            0 => return None,
            year if self.is_bc => 1 - year,
            year => year,
        };
        civil::day_of(year, month, number(day)?)
    }

    fn local(&self) -> Option<i64> {
        civil::join(self.day()?, self.time.unwrap_or(0)).ok()
    }
}

/// Sets a field that a text may give only once.
fn set<T>(field: &mut Option<T>, value: T) -> Option<()> {
    field.replace(value).is_none().then_some(())
}

fn split_while(text: &str, is_part: impl Fn(char) -> bool) -> (&str, &str) {
    text.split_at(text.find(|letter| !is_part(letter)).unwrap_or(text.len()))
}

/// Returns the index of the name that `letters` spells out or abbreviates to three or more letters.
fn position(names: &[&str], letters: &str) -> Option<i64> {
    let is_it =
        |name: &str| name.get(..letters.len()).is_some_and(|it| it.eq_ignore_ascii_case(letters));
    (0..).zip(names).find(|(_, name)| 3 <= letters.len() && is_it(name)).map(|(index, _)| index)
}

/// Splits `h[:m[:s]]` or `hh[mm[ss]]` into three numbers.
fn sexagesimal(text: &str) -> Option<[i64; 3]> {
    if !text.bytes().all(|byte| byte.is_ascii_digit() || byte == b':') {
        return None;
    }
    let parts: Vec<&str> = match text.len() {
        _ if text.contains(':') => text.split(':').collect(),
        3 | 4 => vec![&text[..text.len() - 2], &text[text.len() - 2..]],
        6 => vec![&text[..2], &text[2..4], &text[4..]],
        _ => vec![text],
    };
    let mut numbers = [0; 3];
    for (index, part) in parts.into_iter().enumerate() {
        *numbers.get_mut(index)? = part.parse::<u8>().ok()?.into();
    }
    Some(numbers)
}

fn clock_time(text: &str) -> Option<i64> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let has_seconds = whole.matches(':').count() == 2 || whole.len() == 6;
    if whole.len() < 3 || (!fraction.is_empty() && !has_seconds) {
        return None;
    }
    let [hour, minute, second] = sexagesimal(whole)?;
    let micros = if fraction.is_empty() { 0 } else { civil::fraction_micros(fraction)? };
    civil::time_of(hour, minute, second * MICROS_PER_SECOND + micros)
}

/// Parses an ISO 8601 offset, which is positive east of Greenwich.
fn offset(text: &str) -> Option<Zone> {
    let [hours, minutes, seconds] = sexagesimal(&text[1..])?;
    let east = (minutes < 60 && seconds < 60).then_some(hours * 3_600 + minutes * 60 + seconds)?;
    Zone::fixed(if text.starts_with('-') { -east } else { east })
}
