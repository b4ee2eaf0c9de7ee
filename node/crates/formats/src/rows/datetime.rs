//! Parses dates, times and timestamps in every form that a stream accepts.
//!
//! Each function tries ISO 8601 first, then a number, then the forms of SQL casts
//! ([`crate::time_fields`]). Where a cast would guess, the text is refused.

use alluvium_core::schema::EpochUnit;
use arrow::compute::kernels::cast_utils::Parser as _;
use arrow::datatypes::Date32Type;

use super::epoch::{self, BadTime};
use super::style::{DateOrder, ValueStyle};
use super::text;
use crate::calendar::{MICROS_PER_DAY, MICROS_PER_SECOND};
use crate::time_fields::{Clock, TimeFields};
use crate::zone::Zone;

/// The length in bytes beyond which a text is not split into fields.
const TEXT_BYTES_MAX: usize = 128;

/// Parses a date into days since 1970. The date of a timestamp is the one that is written, whatever
/// its offset.
#[inline]
pub(super) fn date(
    text: &str,
    unit: Option<EpochUnit>,
    style: &ValueStyle,
) -> Result<i32, BadTime> {
    text::date(text).map_or_else(|| other_date(text, unit, style), Ok)
}

/// Parses a time into microseconds since midnight.
#[inline]
pub(super) fn time(text: &str) -> Result<i64, BadTime> {
    text::time(text).or_else(|| other_time(text)).ok_or(BadTime::Malformed)
}

/// Parses a timestamp into microseconds since 1970 in UTC. It is a local time of `zone` unless it
/// has its own.
#[inline]
pub(super) fn timestamp(
    text: &str,
    unit: Option<EpochUnit>,
    zone: Zone,
    style: &ValueStyle,
) -> Result<i64, BadTime> {
    text::timestamp(text, zone).map_or_else(|| other_timestamp(text, unit, zone, style), Ok)
}

/// Reads a number as microseconds since midnight, if it is too large to count a longer unit.
pub(super) fn time_of_number(digits: &str) -> Option<i64> {
    digits.parse().ok().filter(|micros| (MICROS_PER_DAY / 1_000..MICROS_PER_DAY).contains(micros))
}

/// Splits a text into fields.
pub(super) fn fields(text: &str) -> Result<TimeFields<'_>, BadTime> {
    (text.len() <= TEXT_BYTES_MAX)
        .then_some(text)
        .and_then(TimeFields::of)
        .ok_or(BadTime::Malformed)
}

fn other_date(text: &str, unit: Option<EpochUnit>, style: &ValueStyle) -> Result<i32, BadTime> {
    let is_compact =
        unit.is_none() && text.len() == 8 && text.bytes().all(|it| it.is_ascii_digit());
    let day = match count(text, unit, Zone::UTC, style).filter(|_| !is_compact) {
        Some(Ok(micros)) if micros % MICROS_PER_DAY == 0 => micros / MICROS_PER_DAY,
        // The day of an instant depends on a zone that a number does not have.
        Some(Ok(_)) => return Err(BadTime::NotMidnight),
        Some(Err(bad)) => return Err(bad),
        // ISO 8601 gives a sign to the years before 0 and after 9999.
        None if text.starts_with(['+', '-']) => {
            return Date32Type::parse(text).ok_or(BadTime::Malformed);
        }
        None => match iso_timestamp_date(text) {
            Some(day) => day.into(),
            None => day_and_time(&fields(text)?, style)?.0,
        },
    };
    i32::try_from(day).map_err(|_| BadTime::Malformed)
}

fn iso_timestamp_date(text: &str) -> Option<i32> {
    text::timestamp(text, Zone::UTC).and_then(|_| text::date(text.get(.."YYYY-MM-DD".len())?))
}

fn other_time(text: &str) -> Option<i64> {
    if text.bytes().all(|digit| digit.is_ascii_digit()) {
        return match *text.as_bytes() {
            [_, _, _, _] => text::time(&format!("{}:{}", &text[..2], &text[2..])),
            [_, _, _, _, _, _] => {
                text::time(&format!("{}:{}:{}", &text[..2], &text[2..4], &text[4..]))
            }
            _ => time_of_number(text),
        };
    }
    let fields = fields(text).ok().filter(|it| !it.mentions_date() && it.zone.is_none())?;
    micros_of(fields.clock?).filter(|micros| *micros < MICROS_PER_DAY)
}

fn other_timestamp(
    text: &str,
    unit: Option<EpochUnit>,
    zone: Zone,
    style: &ValueStyle,
) -> Result<i64, BadTime> {
    if let Some(micros) = count(text, unit, zone, style) {
        return micros;
    }
    let fields = fields(text)?;
    let (day, time) = day_and_time(&fields, style)?;
    if fields.zone_name.is_some_and(is_ambiguous_zone) {
        return Err(BadTime::AmbiguousZone);
    }
    Ok(fields.zone.unwrap_or(zone).to_utc(day * MICROS_PER_DAY + time))
}

/// Reads a number as a time. Returns `None` if the text is no number.
fn count(
    text: &str,
    unit: Option<EpochUnit>,
    zone: Zone,
    style: &ValueStyle,
) -> Option<Result<i64, BadTime>> {
    epoch::of_text(&style.plain_number(text)?, unit, zone)
}

/// Returns the days since 1970 and the microseconds since midnight.
fn day_and_time(fields: &TimeFields<'_>, style: &ValueStyle) -> Result<(i64, i64), BadTime> {
    let time = fields.clock.map_or(Some(0), micros_of).ok_or(BadTime::Malformed)?;
    let in_order = |order| fields.date(order).filter(|_| matches!(fields.year_digits(), 2 | 4));
    let date = match (fields.separator, style.date_order) {
        _ if !fields.depends_on_order() => in_order(DateOrder::DayFirst),
        (None, _) => None,
        (Some(_), Some(order)) => in_order(order),
        (Some('.'), None) if in_order(DateOrder::DayFirst).is_some() => {
            in_order(DateOrder::DayFirst)
        }
        // Even `13/04/2024` is refused, so that the outcome does not depend on the day of the
        // month.
        (Some(_), None) => {
            let either = in_order(DateOrder::DayFirst).or(in_order(DateOrder::MonthFirst));
            return Err(either.map_or(BadTime::Malformed, |_| BadTime::AmbiguousOrder));
        }
    };
    Ok((date.ok_or(BadTime::Malformed)?.to_days(), time))
}

/// Returns the microseconds since midnight. As in PostgreSQL, a leap second is the first second of
/// the next minute, and 24:00 is the end of the day.
fn micros_of(Clock { hour, minute, second, fraction }: Clock<'_>) -> Option<i64> {
    let seconds = hour * 3_600 + minute * 60 + second;
    let micros = seconds * MICROS_PER_SECOND + text::fraction_micros(fraction.as_bytes());
    let is_valid = minute < 60 && second <= 60 && (hour < 24 || micros == MICROS_PER_DAY);
    is_valid.then_some(micros)
}

/// Returns true for `UTC+1`, which is west of Greenwich in POSIX and east of it in common use, and
/// for `IST`, which PostgreSQL takes for Israel.
fn is_ambiguous_zone(name: &str) -> bool {
    let is_posix = !name.contains('/') && name.contains(|letter: char| letter.is_ascii_digit());
    is_posix || name.eq_ignore_ascii_case("IST")
}
