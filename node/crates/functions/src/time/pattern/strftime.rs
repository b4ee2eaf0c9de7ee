//! Patterns with `%` directives, which `chrono` interprets.

use std::fmt::Write;

use alluvium_formats::zone::Zone;
use alluvium_sql::error::{SqlError, SqlState};
use chrono::format::{Parsed, StrftimeItems};
use chrono::{DateTime, FixedOffset, NaiveTime, Utc};

use super::value::Value;
use crate::scalar::call::{Computed, zone_of};
use crate::time::civil::{self, NANOS_PER_DAY};

/// Returns true if a pattern has a `%` directive.
pub(crate) fn is_pattern(text: &str) -> bool {
    text.split('%').skip(1).any(|after| {
        let after =
            after.trim_start_matches(|it: char| it.is_ascii_digit() || "-_.:#".contains(it));
        after.starts_with(|letter: char| letter.is_ascii_alphabetic() || letter == '+')
    })
}

/// Returns an instant with the offset that a zone has then.
pub(crate) fn in_zone(instant: i64, zone: Zone) -> Computed<DateTime<FixedOffset>> {
    let offset = FixedOffset::east_opt(zone.offset_seconds(instant));
    let offset = offset.ok_or_else(|| civil::out_of_range("time zone offset"))?;
    Ok(in_utc(instant)?.with_timezone(&offset))
}

fn in_utc(instant: i64) -> Computed<DateTime<Utc>> {
    let time = DateTime::from_timestamp_micros(civil::join(0, instant)?);
    time.ok_or_else(|| civil::out_of_range("timestamp"))
}

/// Appends a formatted value to `text`.
pub(super) fn write(pattern: &str, value: Value, text: &mut String) -> Computed<()> {
    let written = match value {
        Value::Local(time) => write!(text, "{}", in_utc(time)?.naive_utc().format(pattern)),
        Value::Instant(time, Zone::UTC) => write!(text, "{}", in_utc(time)?.format(pattern)),
        Value::Instant(time, zone) => write!(text, "{}", in_zone(time, zone)?.format(pattern)),
        Value::Interval(interval) => match i64::try_from(civil::length(interval)) {
            Ok(nanos @ 0..NANOS_PER_DAY) => {
                write!(text, "{}", in_utc(nanos / 1_000)?.time().format(pattern))
            }
            _ => Err(std::fmt::Error),
        },
    };
    written.map_err(|_| {
        SqlError::invalid(format!(
            "the pattern \"{pattern}\" has a % directive that is unknown or does not apply to the \
             value: use a pattern such as 'YYYY-MM-DD HH24:MI:SS'"
        ))
        .with_state(SqlState::InvalidText)
    })
}

/// Returns the local time in a text, and its zone if it names one.
pub(super) fn read(pattern: &str, text: &str) -> Computed<(i64, Option<Zone>)> {
    let failed = |error: chrono::ParseError| {
        SqlError::invalid(format!("\"{text}\" does not match the pattern \"{pattern}\": {error}"))
            .classified()
    };
    let mut parsed = Parsed::new();
    chrono::format::parse(&mut parsed, text, StrftimeItems::new(pattern)).map_err(failed)?;
    let offset = parsed.offset().or(parsed.timestamp().map(|_| 0));
    let local = if parsed.hour_mod_12().is_none() && parsed.timestamp().is_none() {
        parsed.to_naive_date().map(|date| date.and_time(NaiveTime::MIN))
    } else {
        parsed.to_naive_datetime_with_offset(offset.unwrap_or(0))
    };
    // `chrono` skips the name of a zone.
    let name = text.split_whitespace().last().filter(|_| pattern.trim_end().ends_with(" %Z"));
    let zone = offset.and_then(|offset| Zone::fixed(offset.into()));
    Ok((
        local.map_err(failed)?.and_utc().timestamp_micros(),
        zone.or(name.map(zone_of).transpose()?),
    ))
}
