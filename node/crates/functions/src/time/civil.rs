//! Calendar arithmetic on days and microseconds since 1970, and on intervals.

use alluvium_formats::calendar::{Date, MICROS_PER_DAY, MICROS_PER_SECOND};
use alluvium_formats::zone::Zone;
use alluvium_sql::error::{SqlError, SqlState};
use arrow::datatypes::IntervalMonthDayNano;

pub(super) use alluvium_formats::calendar::{MONTHS, WEEKDAYS};

pub(super) const MICROS_PER_MINUTE: i64 = 60 * MICROS_PER_SECOND;
pub(super) const MICROS_PER_HOUR: i64 = 60 * MICROS_PER_MINUTE;
pub(super) const NANOS_PER_MICRO: i64 = 1_000;
pub(super) const NANOS_PER_DAY: i64 = MICROS_PER_DAY * NANOS_PER_MICRO;

/// The length of a month where intervals are compared, multiplied or justified.
pub(super) const DAYS_PER_MONTH: i64 = 30;

/// The Julian day number of 1970-01-01.
pub(super) const JULIAN_EPOCH: i64 = 2_440_588;

/// The last year of a computed time. Later ones could not be printed.
const YEAR_MAX: i64 = 262_000;

/// Returns the error for a value that its type cannot hold.
pub(super) fn out_of_range(what: &str) -> SqlError {
    SqlError::invalid(format!("{what} out of range")).with_state(SqlState::DatetimeOverflow)
}

/// Splits a timestamp into its day and the microseconds since midnight.
pub(super) fn split(micros: i64) -> (i64, i64) {
    (micros.div_euclid(MICROS_PER_DAY), micros.rem_euclid(MICROS_PER_DAY))
}

/// Returns the day if it lies between 4714 BC, as in PostgreSQL, and [`YEAR_MAX`].
pub(super) fn checked_day(day: i64) -> Option<i64> {
    (-JULIAN_EPOCH..first_day(YEAR_MAX + 1, 1)).contains(&day).then_some(day)
}

/// Returns the time that is `micros` after the start of `day`.
pub(super) fn join(day: i64, micros: i64) -> Result<i64, SqlError> {
    let time = day.checked_mul(MICROS_PER_DAY).and_then(|midnight| midnight.checked_add(micros));
    time.filter(|time| checked_day(split(*time).0).is_some())
        .ok_or_else(|| out_of_range("timestamp"))
}

/// Returns the first day of a month. Months outside 1 to 12 belong to other years.
pub(super) fn first_day(year: i64, month: i64) -> i64 {
    let (years, month) = ((month - 1).div_euclid(12), (month - 1).rem_euclid(12) + 1);
    Date { year: year + years, month, day: 1 }.to_days()
}

/// Returns the number of days in a month.
pub(super) fn month_length(year: i64, month: i64) -> i64 {
    first_day(year, month + 1) - first_day(year, month)
}

/// Returns the day of a date, or `None` if there is no such date.
pub(super) fn day_of(year: i64, month: i64, day: i64) -> Option<i64> {
    let date = Date { year, month, day };
    let is_valid = (-YEAR_MAX..=YEAR_MAX).contains(&year) && date.is_valid();
    is_valid.then(|| date.to_days()).and_then(checked_day)
}

/// Returns the microseconds since midnight of a clock time. A leap second and 24:00 are accepted.
pub(super) fn time_of(hour: i64, minute: i64, micros: i64) -> Option<i64> {
    let is_valid = (0..=24).contains(&hour)
        && (0..60).contains(&minute)
        && (0..=MICROS_PER_MINUTE).contains(&micros);
    let time = is_valid.then(|| hour * MICROS_PER_HOUR + minute * MICROS_PER_MINUTE + micros);
    time.filter(|time| *time <= MICROS_PER_DAY)
}

/// Returns the day of the week, from 1 for Monday to 7.
pub(super) fn iso_weekday(day: i64) -> i64 {
    (day + 3).rem_euclid(7) + 1
}

/// Returns the day of the year, from 1.
pub(super) fn day_of_year(day: i64) -> i64 {
    day - first_day(Date::from_days(day).year, 1) + 1
}

/// Returns the ISO 8601 year and week of a day, which are those of the week's Thursday.
pub(super) fn iso_week(day: i64) -> (i64, i64) {
    let thursday = day - iso_weekday(day) + 4;
    (Date::from_days(thursday).year, (day_of_year(thursday) - 1) / 7 + 1)
}

/// Returns the number of the period of `length` years that has an astronomical year. Periods count
/// from the year 1, and there is no period 0.
pub(super) fn period(year: i64, length: i64) -> i64 {
    if 0 < year { (year - 1) / length + 1 } else { year / length - 1 }
}

/// Adds months to a local time. A day that the new month lacks becomes its last day.
pub(super) fn add_months(local: i64, months: i64) -> Result<i64, SqlError> {
    let (day, time) = split(local);
    let Date { year, month, day } = Date::from_days(day);
    let day = day.min(month_length(year, month + months));
    join(first_day(year, month + months) + day - 1, time)
}

/// Adds the months and then the days of an interval in local time, and the rest as elapsed time.
pub(super) fn add(mut time: i64, step: IntervalMonthDayNano, zone: Zone) -> Result<i64, SqlError> {
    if step.months != 0 {
        time = zone.to_utc(add_months(zone.to_local(time), step.months.into())?);
    }
    if step.days != 0 {
        time = zone.to_utc(join(step.days.into(), zone.to_local(time))?);
    }
    join(0, time.saturating_add(step.nanoseconds / NANOS_PER_MICRO))
}

/// Builds an interval from its months, days and nanoseconds.
pub(super) fn interval(
    months: i128,
    days: i128,
    nanos: i128,
) -> Result<IntervalMonthDayNano, SqlError> {
    match (months.try_into(), days.try_into(), nanos.try_into()) {
        (Ok(months), Ok(days), Ok(nanos)) => Ok(IntervalMonthDayNano::new(months, days, nanos)),
        _ => Err(out_of_range("interval")),
    }
}

/// Returns the length of an interval in nanoseconds.
pub(super) fn length(interval: IntervalMonthDayNano) -> i128 {
    let days = i64::from(interval.months) * DAYS_PER_MONTH + i64::from(interval.days);
    i128::from(days) * i128::from(NANOS_PER_DAY) + i128::from(interval.nanoseconds)
}

/// Rounds the digits after a decimal point to microseconds.
pub(super) fn fraction_micros(digits: &str) -> Option<i64> {
    let is_number = digits.bytes().all(|digit| digit.is_ascii_digit());
    let fraction: f64 = format!("0.{digits}0").parse().ok().filter(|_| is_number)?;
    Some((fraction * 1e6).round_ties_even() as i64)
}
