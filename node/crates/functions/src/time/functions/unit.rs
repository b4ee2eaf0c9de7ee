//! The units of `date_trunc` and the fields of `extract`.

use alluvium_sql::error::SqlError;

use crate::scalar::call::Computed;
use crate::scalar::types::Type;

/// A unit or a field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Unit {
    Nanosecond,
    Microsecond,
    Millisecond,
    Second,
    Minute,
    Hour,
    Day,
    Week,
    Month,
    Quarter,
    Year,
    Decade,
    Century,
    Millennium,
    DayOfWeek,
    IsoDayOfWeek,
    DayOfYear,
    IsoYear,
    Julian,
    Epoch,
    Offset,
    OffsetHour,
    OffsetMinute,
}

impl Unit {
    /// Parses a name, in any case and with PostgreSQL's abbreviations.
    pub(super) fn parse(name: &str) -> Computed<Unit> {
        Ok(match name.trim_matches(['\'', '"']).to_ascii_lowercase().as_str() {
            "nanosecond" | "nanoseconds" => Unit::Nanosecond,
            "microsecond" | "microseconds" | "us" | "usec" | "usecs" => Unit::Microsecond,
            "millisecond" | "milliseconds" | "ms" | "msec" | "msecs" => Unit::Millisecond,
            "second" | "seconds" | "s" | "sec" | "secs" => Unit::Second,
            "minute" | "minutes" | "m" | "min" | "mins" => Unit::Minute,
            "hour" | "hours" | "h" | "hr" | "hrs" => Unit::Hour,
            "day" | "days" | "d" => Unit::Day,
            "week" | "weeks" | "w" => Unit::Week,
            "month" | "months" | "mon" | "mons" => Unit::Month,
            "quarter" | "qtr" => Unit::Quarter,
            "year" | "years" | "y" | "yr" | "yrs" => Unit::Year,
            "decade" | "decades" | "dec" | "decs" => Unit::Decade,
            "century" | "centuries" | "c" | "cent" => Unit::Century,
            "millennium" | "millennia" | "millenium" | "mil" | "mils" => Unit::Millennium,
            "dow" => Unit::DayOfWeek,
            "isodow" => Unit::IsoDayOfWeek,
            "doy" => Unit::DayOfYear,
            "isoyear" => Unit::IsoYear,
            "julian" => Unit::Julian,
            "epoch" => Unit::Epoch,
            "timezone" => Unit::Offset,
            "timezone_hour" => Unit::OffsetHour,
            "timezone_minute" => Unit::OffsetMinute,
            _ => {
                return Err(SqlError::invalid(format!(
                    "unit \"{name}\" is not recognized: use one such as 'hour', 'day' or 'month'"
                )));
            }
        })
    }

    /// Returns a parser of the units for which `applies` is true, for values of type `of`.
    pub(super) fn parser(
        of: Type,
        applies: impl Fn(Unit) -> bool,
    ) -> impl Fn(&str) -> Computed<Unit> {
        move |name| match Unit::parse(name)? {
            unit if applies(unit) => Ok(unit),
            _ => Err(SqlError::invalid(format!(
                "unit \"{name}\" is not supported for type {}",
                of.name()
            ))),
        }
    }

    /// Returns the length of a unit of up to an hour, in microseconds.
    pub(super) fn micros(self) -> Option<i64> {
        Some(match self {
            Unit::Microsecond => 1,
            Unit::Millisecond => 1_000,
            Unit::Second => 1_000_000,
            Unit::Minute => 60_000_000,
            Unit::Hour => 3_600_000_000,
            _ => return None,
        })
    }

    /// Returns the length of a unit of at least a month, in months.
    pub(super) fn months(self) -> Option<i64> {
        Some(match self {
            Unit::Month => 1,
            Unit::Quarter => 3,
            Unit::Year => 12,
            Unit::Decade => 120,
            Unit::Century => 1_200,
            Unit::Millennium => 12_000,
            _ => return None,
        })
    }
}
