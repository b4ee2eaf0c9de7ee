//! Values that a schema has typed already, such as those of Avro and Protobuf.
//!
//! A column of the value's own kind stores it as it is. Any other column reads the value's JSON, so
//! the same conversions are allowed as for JSON input.

use std::fmt::{self, Display, Formatter, Write as _};
use std::sync::Arc;

use alluvium_core::schema::EpochUnit;
use arrow::temporal_conversions::timestamp_us_to_datetime;
use bytes::Bytes;

use super::epoch;
use crate::calendar::{MICROS_PER_DAY, MICROS_PER_SECOND};

/// The size that is counted for a value, apart from its text or bytes.
const VALUE_BYTES: usize = 8;

/// The fields of a record, or the entries of a map.
pub type Members = Vec<(Arc<str>, Datum)>;

/// One value. It is displayed as JSON.
#[derive(Clone, Debug, PartialEq)]
pub enum Datum {
    /// No value.
    Null,
    /// True or false.
    Boolean(bool),
    /// A whole number.
    Integer(i64),
    /// A float of 32 bits, which need not be finite.
    Real(f32),
    /// A float of 64 bits, which need not be finite.
    Double(f64),
    /// A string.
    Text(Arc<str>),
    /// Binary data.
    Bytes(Bytes),
    /// Days since 1970.
    Date(i64),
    /// The time since midnight.
    Time(i64, EpochUnit),
    /// The time since 1970 on a local clock.
    Timestamp(i64, EpochUnit),
    /// The time since 1970 in UTC.
    TimestampTz(i64, EpochUnit),
    /// A length of time.
    Duration(i64, EpochUnit),
    /// The text of one JSON value. A decimal is a JSON number.
    Json(Bytes),
    /// An array.
    List(Vec<Datum>),
    /// A record or a map.
    Record(Members),
}

impl Datum {
    /// Returns the size that counts against the limits of a batch.
    #[must_use]
    pub fn byte_count(&self) -> usize {
        let content = match self {
            Datum::Text(text) => text.len(),
            Datum::Bytes(bytes) | Datum::Json(bytes) => bytes.len(),
            Datum::List(items) => items.iter().map(Datum::byte_count).sum(),
            Datum::Record(members) => {
                members.iter().map(|(name, value)| name.len() + value.byte_count()).sum()
            }
            _ => 0,
        };
        VALUE_BYTES + content
    }

    /// Returns a whole number, or the number with which a date, time or duration was written.
    #[must_use]
    pub fn count(&self) -> Option<i64> {
        match *self {
            Datum::Integer(count)
            | Datum::Date(count)
            | Datum::Time(count, _)
            | Datum::Timestamp(count, _)
            | Datum::TimestampTz(count, _)
            | Datum::Duration(count, _) => Some(count),
            _ => None,
        }
    }

    /// Returns a date, time or duration in microseconds, if a column can hold it.
    pub(super) fn micros(&self) -> Option<i64> {
        let (micros, range) = match *self {
            Datum::Date(days) => (days.checked_mul(MICROS_PER_DAY), epoch::MICROS),
            Datum::Time(count, unit) => (micros_of(count, unit), 0..MICROS_PER_DAY),
            Datum::Timestamp(count, unit) | Datum::TimestampTz(count, unit) => {
                (micros_of(count, unit), epoch::MICROS)
            }
            Datum::Duration(count, unit) => return micros_of(count, unit),
            _ => return None,
        };
        micros.filter(|micros| range.contains(micros))
    }

    /// Writes a date or time as ISO 8601, or as its number if it is out of range.
    fn write_time(&self, f: &mut Formatter<'_>, count: i64, format: &str) -> fmt::Result {
        match self.micros().and_then(timestamp_us_to_datetime) {
            Some(time) => write!(f, "\"{}\"", time.format(format)),
            None => write!(f, "{count}"),
        }
    }
}

impl Display for Datum {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let separator = |index| if index == 0 { "" } else { "," };
        match self {
            Datum::Null => f.write_str("null"),
            Datum::Boolean(value) => write!(f, "{value}"),
            Datum::Integer(value) => write!(f, "{value}"),
            Datum::Real(value) => write_float(f, *value),
            Datum::Double(value) => write_float(f, *value),
            Datum::Text(text) => Quoted(text).fmt(f),
            Datum::Bytes(bytes) => {
                f.write_str("\"\\\\x")?;
                bytes.iter().try_for_each(|byte| write!(f, "{byte:02x}"))?;
                f.write_char('"')
            }
            Datum::Date(days) => self.write_time(f, *days, "%F"),
            Datum::Time(count, _) => self.write_time(f, *count, "%T%.f"),
            Datum::Timestamp(count, _) => self.write_time(f, *count, "%FT%T%.f"),
            Datum::TimestampTz(count, _) => self.write_time(f, *count, "%FT%T%.fZ"),
            Datum::Duration(count, _) => match self.micros() {
                Some(micros) => write!(f, "\"{micros} microseconds\""),
                None => write!(f, "{count}"),
            },
            Datum::Json(text) => f.write_str(&String::from_utf8_lossy(text)),
            Datum::List(items) => {
                f.write_char('[')?;
                for (index, item) in items.iter().enumerate() {
                    write!(f, "{}{item}", separator(index))?;
                }
                f.write_char(']')
            }
            Datum::Record(members) => {
                f.write_char('{')?;
                for (index, (name, value)) in members.iter().enumerate() {
                    write!(f, "{}{}:{value}", separator(index), Quoted(name))?;
                }
                f.write_char('}')
            }
        }
    }
}

/// A text that is displayed as a JSON string.
pub(super) struct Quoted<'a>(pub &'a str);

impl Display for Quoted<'_> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_char('"')?;
        for letter in self.0.chars() {
            match letter {
                '"' | '\\' => write!(f, "\\{letter}")?,
                ..' ' => write!(f, "\\u{:04x}", u32::from(letter))?,
                _ => f.write_char(letter)?,
            }
        }
        f.write_char('"')
    }
}

/// Writes a float. JSON has no NaN or infinity, so those are strings, as in PostgreSQL.
fn write_float<T>(f: &mut Formatter<'_>, value: T) -> fmt::Result
where
    T: Copy + Display + fmt::LowerExp + Into<f64>,
{
    let wide: f64 = value.into();
    match wide {
        f64::INFINITY => f.write_str("\"Infinity\""),
        f64::NEG_INFINITY => f.write_str("\"-Infinity\""),
        _ if wide.is_nan() => f.write_str("\"NaN\""),
        _ if wide != 0.0 && !(1e-5..1e16).contains(&wide.abs()) => write!(f, "{value:e}"),
        _ if wide.fract() == 0.0 => write!(f, "{value}.0"),
        _ => write!(f, "{value}"),
    }
}

fn micros_of(count: i64, unit: EpochUnit) -> Option<i64> {
    match unit {
        EpochUnit::Seconds => count.checked_mul(MICROS_PER_SECOND),
        EpochUnit::Milliseconds => count.checked_mul(1_000),
        EpochUnit::Microseconds => Some(count),
        EpochUnit::Nanoseconds => Some(count.div_euclid(1_000)),
    }
}
