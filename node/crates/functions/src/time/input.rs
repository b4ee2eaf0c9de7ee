//! Parses dates, times and intervals as PostgreSQL's casts from text do.
//!
//! [`alluvium_formats::time_fields`] lists the forms.

use alluvium_formats::calendar::MICROS_PER_SECOND;
use alluvium_formats::rows;
use alluvium_formats::time_fields::{Clock, DateOrder, TimeFields};
use alluvium_formats::zone::Zone;
use alluvium_sql::error::{SqlError, SqlState};
use arrow::compute::kernels::cast_utils::parse_interval_month_day_nano;
use arrow::datatypes::{DataType, IntervalMonthDayNano};
use datafusion::common::ScalarValue;

use super::civil::{self, MICROS_PER_HOUR};
use crate::scalar::types::Type;

/// Parses a date into days since 1970. A time and a zone are ignored.
pub fn date(text: &str) -> Result<i32, SqlError> {
    let day = Fields::of(text).and_then(|fields| fields.day?.try_into().ok());
    day.ok_or_else(|| invalid(Type::Date, text, "2024-03-09"))
}

/// Parses a time into microseconds since midnight. A date and a zone are ignored.
pub fn time(text: &str) -> Result<i64, SqlError> {
    let fields = Fields::of(text).filter(|it| !it.mentions_date || it.day.is_some());
    let time = fields.and_then(|fields| fields.time).filter(|time| *time < 24 * MICROS_PER_HOUR);
    time.ok_or_else(|| invalid(Type::Time, text, "14:05:09"))
}

/// Parses a `TIMESTAMP`. A zone is ignored.
pub fn local(text: &str) -> Result<i64, SqlError> {
    let local = Fields::of(text).and_then(|fields| fields.local());
    local.ok_or_else(|| invalid(Type::Local, text, "2024-03-09 14:05:09"))
}

/// Parses a `TIMESTAMPTZ`, which is a local time of `zone` unless it names its own zone.
pub fn instant(text: &str, zone: Zone) -> Result<i64, SqlError> {
    let instant = Fields::of(text).and_then(|it| Some(it.zone.unwrap_or(zone).to_utc(it.local()?)));
    instant.ok_or_else(|| invalid(Type::Instant, text, "2024-03-09 14:05:09+01"))
}

/// Parses an interval. A number without a unit counts seconds.
pub fn interval(text: &str) -> Result<IntervalMonthDayNano, SqlError> {
    rows::interval(text)
        .or_else(|| rows::interval(&format!("{text} seconds")))
        .or_else(|| parse_interval_month_day_nano(text).ok())
        .ok_or_else(|| invalid(Type::Interval, text, "1 day 02:30:00"))
}

/// Returns what a cast of `text` to a date or timestamp type gives, unless the cast fails or
/// depends on the session's zone.
pub fn value_in_any_zone(text: &str, data_type: &DataType) -> Option<ScalarValue> {
    let fields = Fields::of(text)?;
    match Type::of(data_type)? {
        Type::Date => Some(ScalarValue::Date32(Some(fields.day?.try_into().ok()?))),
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
    .with_state(SqlState::InvalidDatetimeFormat)
}

/// The checked fields of a text.
struct Fields {
    mentions_date: bool,
    day: Option<i64>,
    time: Option<i64>,
    zone: Option<Zone>,
}

impl Fields {
    fn of(text: &str) -> Option<Fields> {
        let fields = TimeFields::of(text)?;
        let time = match fields.clock {
            Some(Clock { hour, minute, second, fraction }) => {
                let micros = second * MICROS_PER_SECOND + civil::fraction_micros(fraction)?;
                Some(civil::time_of(hour, minute, micros)?)
            }
            None => None,
        };
        let date = fields.date(DateOrder::MonthFirst);
        let day = date.and_then(|date| civil::day_of(date.year, date.month, date.day));
        Some(Fields { mentions_date: fields.mentions_date(), day, time, zone: fields.zone })
    }

    fn local(&self) -> Option<i64> {
        civil::join(self.day?, self.time.unwrap_or(0)).ok()
    }
}
