//! Splits the text of a date or a time into its fields, for SQL casts and for ingestion.
//!
//! | part | forms |
//! |---|---|
//! | date | `2024-03-09`, `2024/3/9`, `3/9/2024`, `20240309`, `Mar 9, 2024`, `9-March-2024 BC` |
//! | time | `14:05`, `14:05:09.123`, `2:05 pm`, `140509`, after a space or a `T` |
//! | zone | `Z`, `+02`, `-0330`, `+05:30`, `PST`, `Europe/Berlin` |

use crate::calendar::{Date, MONTHS, WEEKDAYS};
use crate::zone::Zone;

/// The order of the day and the month in a date such as `03/04/2024`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DateOrder {
    /// Day, month, year.
    DayFirst,
    /// Month, day, year.
    MonthFirst,
}

/// A time of day as it is written. Its numbers may be out of range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Clock<'a> {
    /// The hour on the 24-hour clock.
    pub hour: i64,
    /// The minute.
    pub minute: i64,
    /// The whole seconds.
    pub second: i64,
    /// The digits after the decimal point of the seconds.
    pub fraction: &'a str,
}

/// What a text says about a time.
#[derive(Debug, Default)]
pub struct TimeFields<'a> {
    /// The numbers of the date, in the order of the text.
    parts: Vec<&'a str>,
    /// The month, if it is given by name.
    month: Option<i64>,
    is_bc: bool,
    /// The last of `-`, `/` and `.` between the parts of the date.
    pub separator: Option<char>,
    /// The time of day.
    pub clock: Option<Clock<'a>>,
    /// The zone or the offset.
    pub zone: Option<Zone>,
    /// The text of the zone, unless that is an ISO 8601 offset.
    pub zone_name: Option<&'a str>,
}

impl<'a> TimeFields<'a> {
    /// Splits a text, unless it has an unknown word or gives a field twice.
    #[must_use]
    pub fn of(text: &'a str) -> Option<TimeFields<'a>> {
        let is_epoch = text.trim().eq_ignore_ascii_case("epoch");
        let text = if is_epoch { "1970-01-01 Z" } else { text };
        let mut fields = TimeFields::default();
        for mut word in text.split(|letter: char| letter.is_whitespace() || letter == ',') {
            while !word.is_empty() {
                word = fields.take(word)?;
            }
        }
        Some(fields)
    }

    /// Returns true if the text has a number that is part of a date.
    #[must_use]
    pub fn mentions_date(&self) -> bool {
        !self.parts.is_empty()
    }

    /// Returns true if the date is three numbers that do not begin with the year.
    #[must_use]
    pub fn depends_on_order(&self) -> bool {
        matches!(self.parts.as_slice(), [first, _, _] if first.len() <= 2)
    }

    /// Returns the number of digits with which the year is written.
    #[must_use]
    pub fn year_digits(&self) -> usize {
        let year = self.parts.first().filter(|first| 2 < first.len()).or(self.parts.last());
        year.map_or(0, |year| year.len())
    }

    /// Returns the date, if it is complete and valid. Two digits are a year from 1970 to 2069.
    #[must_use]
    pub fn date(&self, order: DateOrder) -> Option<Date> {
        let number = |digits: &str| digits.parse::<i64>().ok();
        let (year, month, day) = match (self.parts.as_slice(), self.month, order) {
            (&[year, month, day], None, _) if 2 < year.len() => (year, number(month)?, day),
            (&[month, day, year], None, DateOrder::MonthFirst)
            | (&[day, month, year], None, DateOrder::DayFirst) => (year, number(month)?, day),
            (&[year, day], Some(month), _) if 2 < year.len() => (year, month, day),
            (&[day, year], Some(month), _) => (year, month, day),
            _ => return None,
        };
        let year = match number(year)? {
            short if year.len() <= 2 && !self.is_bc => short + if short < 70 { 2000 } else { 1900 },
            0 => return None,
            year if self.is_bc => 1 - year,
            year => year,
        };
        Some(Date { year, month, day: number(day)? }).filter(|date| date.is_valid())
    }

    fn date_part_count(&self) -> usize {
        self.parts.len() + usize::from(self.month.is_some())
    }

    /// Reads the field at the start of a word and returns the rest.
    fn take(&mut self, word: &'a str) -> Option<&'a str> {
        let has_date = self.date_part_count() == 3;
        let (digits, rest) = split_while(word, |letter| letter.is_ascii_digit());
        // Web servers log a colon between the year and the hour: `04/Mar/2024:10:15:00`.
        if let Some(clock) = rest.strip_prefix(':')
            && digits.len() == 4
            && self.date_part_count() == 2
        {
            self.parts.push(digits);
            return Some(clock);
        }
        if rest.starts_with(':') || (has_date && !digits.is_empty()) {
            let (time, rest) = split_while(word, |it| it.is_ascii_digit() || ":.".contains(it));
            return set(&mut self.clock, clock(time)?).map(|()| rest);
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
        match rest.strip_prefix(['-', '/', '.']).filter(|_| self.date_part_count() < 3) {
            Some(next) => {
                self.separator = rest.chars().next();
                Some(next)
            }
            None => Some(rest),
        }
    }

    /// Reads a word that begins with `letters` and is not a month.
    fn take_name(&mut self, word: &'a str, letters: &str, after: &'a str) -> Option<&'a str> {
        match letters.to_ascii_lowercase().as_str() {
            "t" if after.starts_with(|letter: char| letter.is_ascii_digit()) => {}
            "ad" => {}
            "bc" => self.is_bc = true,
            half @ ("am" | "pm") => {
                let clock = self.clock.as_mut().filter(|clock| clock.hour <= 12)?;
                clock.hour = clock.hour % 12 + if half == "pm" { 12 } else { 0 };
            }
            _ if position(&WEEKDAYS, letters).is_some() => {}
            _ => {
                self.zone_name = Some(word);
                return set(&mut self.zone, Zone::parse_argument(word).ok()?).map(|()| "");
            }
        }
        Some(after)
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

fn clock(text: &str) -> Option<Clock<'_>> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let has_seconds = whole.matches(':').count() == 2 || whole.len() == 6;
    let is_fraction = has_seconds && fraction.bytes().all(|digit| digit.is_ascii_digit());
    if whole.len() < 3 || !(fraction.is_empty() || is_fraction) {
        return None;
    }
    let [hour, minute, second] = sexagesimal(whole)?;
    Some(Clock { hour, minute, second, fraction })
}

/// Parses an ISO 8601 offset, which is positive east of Greenwich.
fn offset(text: &str) -> Option<Zone> {
    let [hours, minutes, seconds] = sexagesimal(&text[1..])?;
    let east = (minutes < 60 && seconds < 60).then_some(hours * 3_600 + minutes * 60 + seconds)?;
    Zone::fixed(if text.starts_with('-') { -east } else { east })
}
