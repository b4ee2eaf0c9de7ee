//! Formats a time or an interval by a pattern in PostgreSQL's syntax.

use std::fmt::Write;

use alluvium_formats::calendar::{Date, MICROS_PER_SECOND};
use alluvium_formats::zone;
use alluvium_sql::error::SqlError;

use super::template::{self, Field, Item, Number, Style};
use super::value::Value;
use crate::scalar::call::Computed;
use crate::time::civil::{self, MICROS_PER_HOUR, MICROS_PER_MINUTE, MONTHS, WEEKDAYS};

const ROMAN_MONTHS: [&str; 12] =
    ["I", "II", "III", "IV", "V", "VI", "VII", "VIII", "IX", "X", "XI", "XII"];

/// The fields of a value. Those of an interval may be negative and exceed their usual range.
struct Fields {
    date: Date,
    micros: i64,
    /// The day since 1970, which an interval lacks.
    day: Option<i64>,
    offset: i32,
}

/// Appends a formatted value to `text`.
pub(super) fn write(items: &[Item], value: Value, text: &mut String) -> Computed<()> {
    let fields = Fields::of(value);
    for item in items {
        let written = match *item {
            Item::Literal(letter) => {
                text.push(letter);
                Some(())
            }
            Item::Field(Field::Number(number, width), style) => {
                fields.write_number(number, width, style, text)
            }
            Item::Field(Field::ZoneName, style) => fields.day.map(|_| {
                if let Value::Instant(instant, zone) = value {
                    style.case.write(&zone.abbreviation(instant), text);
                }
            }),
            Item::Field(field, style) => fields.write_word(field, style, text),
        };
        written.ok_or_else(|| {
            SqlError::invalid(
                "an interval or a time has no weekday, week, name of a month, era or zone: remove \
                 that field from the pattern",
            )
        })?;
    }
    Ok(())
}

impl Fields {
    fn of(value: Value) -> Fields {
        let (local, offset) = match value {
            Value::Local(local) => (local, 0),
            Value::Instant(instant, zone) => (zone.to_local(instant), zone.offset_seconds(instant)),
            Value::Interval(interval) => {
                let months = i64::from(interval.months);
                let date =
                    Date { year: months / 12, month: months % 12, day: interval.days.into() };
                return Fields { date, micros: interval.nanoseconds / 1_000, day: None, offset: 0 };
            }
        };
        let (day, micros) = civil::split(local);
        Fields { date: Date::from_days(day), micros, day: Some(day), offset }
    }

    fn number(&self, number: Number, width: usize) -> Option<i64> {
        let Date { year, month, day } = self.date;
        let power = |digits: usize| 10_i64.pow(digits as u32);
        let last_digits = |year: i64| {
            let year = if self.day.is_some() { civil::period(year, 1).abs() } else { year };
            if width < 4 { year % power(width) } else { year }
        };
        let day_of_year = || self.day.map_or((year * 12 + month) * 30 + day, civil::day_of_year);
        Some(match number {
            Number::Year | Number::YearWithComma => last_digits(year),
            Number::IsoYear => last_digits(civil::iso_week(self.day?).0),
            Number::Century => self.day.map_or(year / 100, |_| civil::period(year, 100)),
            Number::Quarter => (month + 2) / 3,
            Number::Month => month,
            Number::Week => (day_of_year() - 1) / 7 + 1,
            Number::IsoWeek => civil::iso_week(self.day?).1,
            Number::WeekOfMonth => (day - 1) / 7 + 1,
            Number::Day => day,
            Number::DayOfYear => day_of_year(),
            Number::IsoDayOfYear => {
                (civil::iso_week(self.day?).1 - 1) * 7 + civil::iso_weekday(self.day?)
            }
            Number::Weekday => civil::iso_weekday(self.day?) % 7 + 1,
            Number::IsoWeekday => civil::iso_weekday(self.day?),
            Number::Julian => self.day? + civil::JULIAN_EPOCH,
            Number::Hour12 => {
                Some(self.micros / MICROS_PER_HOUR % 12).filter(|it| *it != 0).unwrap_or(12)
            }
            Number::Hour24 => self.micros / MICROS_PER_HOUR,
            Number::Minute => self.micros / MICROS_PER_MINUTE % 60,
            Number::Second => self.micros / MICROS_PER_SECOND % 60,
            Number::SecondOfDay => self.micros / MICROS_PER_SECOND,
            Number::Fraction => self.micros % MICROS_PER_SECOND / power(6 - width),
            Number::ZoneMinutes => self.day.map(|_| i64::from(self.offset.abs() / 60 % 60))?,
        })
    }

    fn write_number(
        &self,
        number: Number,
        width: usize,
        style: Style,
        text: &mut String,
    ) -> Option<()> {
        let (value, start) = (self.number(number, width)?, text.len());
        let width = match number {
            Number::Fraction | Number::ZoneMinutes => width,
            _ if !style.is_padded => 0,
            Number::Day | Number::DayOfYear => width,
            _ => width + usize::from(value < 0),
        };
        match number {
            Number::YearWithComma => write!(text, "{},{:03}", value / 1_000, value % 1_000).ok()?,
            _ => write!(text, "{value:0width$}").ok()?,
        }
        if let Some(case) = style.ordinal {
            case.write(template::ordinal_suffix(&text[start..]), text);
        }
        Some(())
    }

    fn write_word(&self, field: Field, style: Style, text: &mut String) -> Option<()> {
        let month = || self.day.map(|_| (self.date.month - 1) as usize);
        let weekday = || self.day.map(|day| WEEKDAYS[(civil::iso_weekday(day) % 7) as usize]);
        let offset = || self.day.map(|_| zone::offset_text(self.offset / 60 * 60));
        let is_pm = 12 <= self.micros / MICROS_PER_HOUR % 24;
        let (word, width): (&str, usize) = match field {
            Field::Month => (MONTHS[month()?], 9),
            Field::ShortMonth => (&MONTHS[month()?][..3], 0),
            Field::RomanMonth => (ROMAN_MONTHS[month()?], 4),
            Field::Weekday => (weekday()?, 9),
            Field::ShortWeekday => (&weekday()?[..3], 0),
            Field::Meridiem { has_dots: true } => (if is_pm { "P.M." } else { "A.M." }, 0),
            Field::Meridiem { has_dots: false } => (if is_pm { "PM" } else { "AM" }, 0),
            Field::Era { has_dots } => {
                let is_bc = self.day.map(|_| self.date.year <= 0)?;
                ([["AD", "BC"], ["A.D.", "B.C."]][usize::from(has_dots)][usize::from(is_bc)], 0)
            }
            Field::ZoneHours => (&offset()?[..3], 0),
            Field::Offset => (&offset()?, 0),
            Field::Exact | Field::ZoneName | Field::Number(..) => ("", 0),
        };
        style.case.write(word, text);
        if style.is_padded {
            text.extend(std::iter::repeat_n(' ', width.saturating_sub(word.len())));
        }
        Some(())
    }
}
