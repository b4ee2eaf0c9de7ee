//! Reads a time by a pattern in PostgreSQL's syntax.
//!
//! As in PostgreSQL, any separator matches any other, spaces around fields are skipped, fields that
//! the text lacks have their lowest value, and text after the last field is ignored.

use alluvium_formats::calendar::MICROS_PER_SECOND;
use alluvium_formats::zone::Zone;
use alluvium_sql::error::{SqlError, SqlState};

use super::template::{Field, Item, Number, Style};
use crate::scalar::call::Computed;
use crate::time::civil::{self, MONTHS, WEEKDAYS};

/// The fields that have been read.
#[derive(Default)]
struct Fields {
    numbers: Vec<(Number, i64)>,
    is_pm: bool,
    is_bc: bool,
    /// The sign and the hours of the offset.
    offset: Option<(i64, i64)>,
}

/// Returns the local time in a text, and its zone if it has an offset.
pub(super) fn read(items: &[Item], text: &str) -> Computed<(i64, Option<Zone>)> {
    let (mut fields, mut rest) = (Fields::default(), text);
    for (index, item) in items.iter().enumerate() {
        let next = items.get(index + 1);
        match *item {
            _ if rest.is_empty() => break,
            Item::Literal(letter) => rest = skip(letter, rest, next),
            Item::Field(field, style) => {
                check_readable(field)?;
                let after = fields.take(field, style, next, rest.trim_start());
                rest = after.ok_or_else(|| mismatch(text, rest))?.trim_start();
            }
        }
    }
    fields.time().ok_or_else(|| {
        let text: String = text.chars().take(64).collect();
        SqlError::invalid(format!("date/time field value out of range: \"{text}\""))
            .with_state(SqlState::DatetimeOverflow)
    })
}

fn mismatch(text: &str, rest: &str) -> SqlError {
    let [text, rest]: [String; 2] = [text, rest].map(|it| it.chars().take(64).collect());
    SqlError::invalid(format!(
        "invalid value \"{rest}\" in \"{text}\": it does not match its field in the pattern"
    ))
}

fn check_readable(field: Field) -> Computed<()> {
    use Number::{Century, WeekOfMonth, YearWithComma};
    match field {
        Field::ZoneName
        | Field::Offset
        | Field::RomanMonth
        | Field::Number(Century | WeekOfMonth | YearWithComma, _) => Err(SqlError::unsupported(
            "TZ, OF, RM, CC, W and Y,YYY work only in to_char: use TZH:TZM, MM, DD or YYYY",
        )),
        _ => Ok(()),
    }
}

/// Skips what a literal character of the pattern stands for.
fn skip<'a>(literal: char, text: &'a str, next: Option<&Item>) -> &'a str {
    let is_separator = |letter: char| letter.is_ascii() && !letter.is_ascii_alphanumeric();
    let is_sign = matches!(next, Some(Item::Field(Field::ZoneHours, _))) && text.starts_with('-');
    let skipped = text.strip_prefix(|letter| !is_separator(literal) || is_separator(letter));
    skipped.filter(|_| !is_sign).unwrap_or(text)
}

/// Returns the index of the word that `text` begins with, and the rest.
fn take_word<'a>(words: &[&str], text: &'a str) -> Option<(i64, &'a str)> {
    (0..).zip(words).find_map(|(index, word)| {
        let (start, rest) = text.split_at_checked(word.len())?;
        start.eq_ignore_ascii_case(word).then_some((index, rest))
    })
}

/// Returns the leading digits, of which there must be `width` if it is given, and the rest.
fn take_digits(text: &str, width: Option<usize>) -> Option<(&str, &str)> {
    let count = text.bytes().take_while(u8::is_ascii_digit).count();
    let width = width.unwrap_or(count);
    (0 < width && width <= count.min(9)).then(|| text.split_at(width))
}

impl Fields {
    fn take<'a>(
        &mut self,
        field: Field,
        style: Style,
        next: Option<&Item>,
        text: &'a str,
    ) -> Option<&'a str> {
        let (index, rest) = match field {
            Field::Number(number, width) => {
                let is_followed = matches!(next, Some(Item::Field(Field::Number(..), _)));
                let is_fixed = is_followed && style.is_padded && style.ordinal.is_none();
                let (digits, rest) = take_digits(text, is_fixed.then_some(width))?;
                self.set_digits(number, width, digits)?;
                return style.ordinal.map_or(Some(rest), |_| Some(rest.get(2..).unwrap_or("")));
            }
            Field::ZoneHours => {
                let is_followed = matches!(next, Some(Item::Field(Field::Number(..), _)));
                let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
                let (digits, rest) = take_digits(unsigned, is_followed.then_some(2))?;
                self.offset =
                    Some((if text.starts_with('-') { -1 } else { 1 }, digits.parse().ok()?));
                return Some(rest);
            }
            Field::Month => take_word(&MONTHS, text)?,
            Field::ShortMonth => take_word(&MONTHS.map(|name| &name[..3]), text)?,
            Field::Weekday => take_word(&WEEKDAYS, text)?,
            Field::ShortWeekday => take_word(&WEEKDAYS.map(|name| &name[..3]), text)?,
            Field::Meridiem { .. } => take_word(&["AM", "PM", "A.M.", "P.M."], text)?,
            Field::Era { .. } => take_word(&["AD", "BC", "A.D.", "B.C."], text)?,
            Field::Exact | Field::ZoneName | Field::Offset | Field::RomanMonth => (0, text),
        };
        match field {
            Field::Month | Field::ShortMonth => self.set(Number::Month, index + 1)?,
            Field::Meridiem { .. } => self.is_pm = index % 2 == 1,
            Field::Era { .. } => self.is_bc = index % 2 == 1,
            _ => {}
        }
        Some(rest)
    }

    fn set_digits(&mut self, number: Number, width: usize, digits: &str) -> Option<()> {
        let value = match (number, digits.parse::<i64>().ok()?) {
            (Number::Fraction, _) => civil::fraction_micros(digits)?,
            // A short year is the nearest to 2020.
            (Number::Year | Number::IsoYear, year) if width < 4 && digits.len() < 4 => match year {
                0..70 | 100..520 => year + 2_000,
                70..100 => year + 1_900,
                _ => year + 1_000,
            },
            (_, value) => value,
        };
        self.set(number, value)
    }

    /// Sets a field, unless it already has another value.
    fn set(&mut self, number: Number, value: i64) -> Option<()> {
        match self.get(number) {
            Some(known) => (known == value).then_some(()),
            None => {
                self.numbers.push((number, value));
                Some(())
            }
        }
    }

    fn get(&self, number: Number) -> Option<i64> {
        self.numbers.iter().find(|(it, _)| *it == number).map(|(_, value)| *value)
    }

    fn day(&self) -> Option<i64> {
        let or_first = |number| self.get(number).filter(|value| *value != 0).unwrap_or(1);
        if let Some(julian) = self.get(Number::Julian) {
            return Some(julian - civil::JULIAN_EPOCH);
        }
        if let Some(year) = self.get(Number::IsoYear) {
            let fourth = civil::day_of(year, 1, 4).filter(|_| self.get(Number::Month).is_none())?;
            let in_weeks = (or_first(Number::IsoWeek) - 1) * 7 + or_first(Number::IsoWeekday);
            return Some(
                fourth - civil::iso_weekday(fourth)
                    + self.get(Number::IsoDayOfYear).unwrap_or(in_weeks),
            );
        }
        if self.get(Number::IsoWeek).or(self.get(Number::IsoDayOfYear)).is_some() {
            return None;
        }
        let year =
            self.get(Number::Year).map_or(0, |year| if self.is_bc { 1 - year } else { year });
        match self.get(Number::DayOfYear).or(self.get(Number::Week).map(|week| week * 7 - 6)) {
            Some(count) if self.get(Number::Day).is_none() => {
                let day = civil::day_of(year, 1, 1)? + count - 1;
                (0 < count && day < civil::first_day(year + 1, 1)).then_some(day)
            }
            _ => civil::day_of(year, or_first(Number::Month), or_first(Number::Day)),
        }
    }

    fn time(&self) -> Option<(i64, Option<Zone>)> {
        let below = |number, end: i64| Some(self.get(number).unwrap_or(0)).filter(|it| *it < end);
        let hour = match self.get(Number::Hour12) {
            Some(hour) => (1..=12).contains(&hour).then_some(hour % 12)?,
            None => below(Number::Hour24, 24)?,
        };
        let hour = if self.is_pm && hour < 12 { hour + 12 } else { hour };
        let clock = (hour * 60 + below(Number::Minute, 60)?) * 60 + below(Number::Second, 60)?;
        let seconds = if clock == 0 { below(Number::SecondOfDay, 86_400)? } else { clock };
        let micros = seconds * MICROS_PER_SECOND + self.get(Number::Fraction).unwrap_or(0);
        let zone = match self.offset {
            Some((sign, hours)) => {
                Some(Zone::fixed(sign * (hours * 60 + below(Number::ZoneMinutes, 60)?) * 60)?)
            }
            None => None,
        };
        Some((civil::join(self.day()?, micros).ok()?, zone))
    }
}
