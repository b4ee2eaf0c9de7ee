//! Reads numbers as times.
//!
//! A column may declare the unit. Otherwise the magnitude decides, so that each unit covers the
//! years from 1973 to 5138:
//!
//! | magnitude | unit |
//! |---|---|
//! | below 10^11 | seconds |
//! | below 10^14 | milliseconds |
//! | below 10^17 | microseconds |
//! | from 10^17 | nanoseconds |
//!
//! Dates without separators, such as `20240304` and `20240304101500`, are read as what they spell.
//! As counts they would lie in 1970 or after 2500.

use std::ops::Range;

use alluvium_core::schema::EpochUnit;

use super::number::{self, BadNumber, Exact};
use crate::calendar::{Date, MICROS_PER_DAY, MICROS_PER_SECOND};
use crate::zone::Zone;

/// The years 1 to 9999, in days since 1970.
pub(super) const DAYS: Range<i64> = -719_162..2_932_897;

/// The same years in microseconds.
pub(super) const MICROS: Range<i64> = DAYS.start * MICROS_PER_DAY..DAYS.end * MICROS_PER_DAY;

/// The reason a text or a number is not a time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BadTime {
    /// The text has no known form, or its fields are out of range.
    Malformed,
    /// The order of the day and the month is unknown.
    AmbiguousOrder,
    /// The zone means different offsets to different writers.
    AmbiguousZone,
    /// The number could spell a date or count from 1970.
    AmbiguousNumber,
    /// The number is given as a date, but is a time within a day.
    NotMidnight,
    /// The number, in this unit, is outside the years 1 to 9999.
    OutOfRange(EpochUnit),
}

/// Reads the text of a number as microseconds since 1970. Returns `None` if it is no number.
pub(super) fn of_text(
    text: &str,
    unit: Option<EpochUnit>,
    zone: Zone,
) -> Option<Result<i64, BadTime>> {
    let number = match number::integer(text.as_bytes()) {
        Ok(whole) => return Some(of_integer(whole, unit, zone)),
        Err(BadNumber::Malformed) => return None,
        Err(BadNumber::Inexact | BadNumber::OutOfRange) => number::exact(text.as_bytes()).ok()?,
    };
    let whole = number.floor(0).and_then(|whole| i64::try_from(whole).ok()).unwrap_or(i64::MAX);
    Some(match unit {
        None if spelled(whole).is_some() => Err(BadTime::AmbiguousNumber),
        _ => counted(number, unit.unwrap_or_else(|| unit_of(whole))),
    })
}

/// Reads a whole number as microseconds since 1970. A date that it spells is local to `zone`.
#[inline]
pub(super) fn of_integer(number: i64, unit: Option<EpochUnit>, zone: Zone) -> Result<i64, BadTime> {
    if unit.is_none()
        && let Some(local) = spelled(number)
    {
        return local.map(|local| zone.to_utc(local));
    }
    let unit = unit.unwrap_or_else(|| unit_of(number));
    let micros = match unit {
        EpochUnit::Seconds => number.saturating_mul(MICROS_PER_SECOND),
        EpochUnit::Milliseconds => number.saturating_mul(1_000),
        EpochUnit::Microseconds => number,
        EpochUnit::Nanoseconds => number.div_euclid(1_000),
    };
    if MICROS.contains(&micros) { Ok(micros) } else { Err(BadTime::OutOfRange(unit)) }
}

/// Returns the unit that the magnitude of a number implies.
#[must_use]
pub fn unit_of(number: i64) -> EpochUnit {
    match number.unsigned_abs() {
        0..100_000_000_000 => EpochUnit::Seconds,
        100_000_000_000..100_000_000_000_000 => EpochUnit::Milliseconds,
        100_000_000_000_000..100_000_000_000_000_000 => EpochUnit::Microseconds,
        _ => EpochUnit::Nanoseconds,
    }
}

/// Converts a count with a fraction, or one beyond 64 bits, to microseconds, rounding down.
fn counted(number: Exact, unit: EpochUnit) -> Result<i64, BadTime> {
    let digits = match unit {
        EpochUnit::Seconds => 6,
        EpochUnit::Milliseconds => 3,
        EpochUnit::Microseconds => 0,
        EpochUnit::Nanoseconds => -3,
    };
    let micros = number.floor(digits).and_then(|micros| i64::try_from(micros).ok());
    micros.filter(|micros| MICROS.contains(micros)).ok_or(BadTime::OutOfRange(unit))
}

/// Returns the local time that a number spells with a year from 1900 to 2199, or `None` for a
/// count. Ten digits are always a count, because they are the seconds of the present.
fn spelled(number: i64) -> Option<Result<i64, BadTime>> {
    let local = match number {
        19_000_000..22_000_000 => local_time(number * 1_000_000),
        19_000_000_000_000..22_000_000_000_000 => local_time(number),
        19_000_000_000_000_000..22_000_000_000_000_000 => {
            local_time(number / 1_000).map(|local| local + number % 1_000 * 1_000)
        }
        // A date with hours and minutes is also a count of milliseconds in 1976.
        190_000_000_000..220_000_000_000 => {
            return local_time(number * 100).map(|_| Err(BadTime::AmbiguousNumber));
        }
        _ => return None,
    };
    Some(local.ok_or(BadTime::AmbiguousNumber))
}

/// Reads the digits `YYYYMMDDHHMMSS`.
fn local_time(digits: i64) -> Option<i64> {
    let [second, minute, hour, day, month] =
        [0, 1, 2, 3, 4].map(|at| digits / 100_i64.pow(at) % 100);
    let date = Date { year: digits / 100_i64.pow(5), month, day };
    let is_valid = date.is_valid() && hour < 24 && minute < 60 && second < 60;
    let seconds = hour * 3_600 + minute * 60 + second;
    is_valid.then(|| date.to_days() * MICROS_PER_DAY + seconds * MICROS_PER_SECOND)
}
