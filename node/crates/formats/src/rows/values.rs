//! Builds a scalar log column from strings, numbers and booleans. Every way into a stream reads the
//! text of a value here.

use std::sync::Arc;

use alluvium_core::schema::{ColumnType, EpochUnit};
use arrow::array::{
    ArrayRef, BinaryBuilder, BooleanBuilder, Decimal128Builder, PrimitiveBuilder, StringBuilder,
};
use arrow::datatypes::{
    Date32Type, Float32Type, Float64Type, Int16Type, Int32Type, Int64Type,
    IntervalMonthDayNanoType, Time64MicrosecondType, TimestampMicrosecondType,
};

use super::datetime;
use super::datum::Datum;
use super::epoch::BadTime;
use super::interval::interval;
use super::number::{self, BadNumber};
use super::style::ValueStyle;
use super::text;
use super::value_error::{ValueError, ValueErrorKind};
use crate::calendar::MICROS_PER_DAY;
use crate::columns::log_type;
use crate::uuid::{TEXT_BYTES, Uuid};
use crate::zone::Zone;

/// An array builder. The column type alone determines the variant.
pub(super) enum Values {
    Boolean(BooleanBuilder),
    SmallInt(PrimitiveBuilder<Int16Type>),
    Integer(PrimitiveBuilder<Int32Type>),
    BigInt(PrimitiveBuilder<Int64Type>),
    Real(PrimitiveBuilder<Float32Type>),
    Double(PrimitiveBuilder<Float64Type>),
    Numeric {
        values: Decimal128Builder,
        precision: u8,
        scale: u8,
    },
    Text(StringBuilder),
    Uuid(StringBuilder),
    Bytes(BinaryBuilder),
    Date {
        values: PrimitiveBuilder<Date32Type>,
        unit: Option<EpochUnit>,
    },
    Time(PrimitiveBuilder<Time64MicrosecondType>),
    Timestamp {
        values: PrimitiveBuilder<TimestampMicrosecondType>,
        unit: Option<EpochUnit>,
        has_zone: bool,
    },
    Interval(PrimitiveBuilder<IntervalMonthDayNanoType>),
}

/// The result of appending a value. An error has no location yet, and leaves the builder unchanged.
type Pushed<T = ()> = Result<T, Box<ValueError>>;

impl Values {
    /// Creates a builder for `capacity` values, or returns `None` for lists and structs. JSON is
    /// stored as text. `unit` is the declared unit of numbers that are given as times.
    pub fn new(
        column_type: &ColumnType,
        unit: Option<EpochUnit>,
        capacity: usize,
    ) -> Option<Values> {
        /// The number of bytes to preallocate per string.
        const TEXT_BYTES_USUAL: usize = 16;
        let bytes = capacity * TEXT_BYTES_USUAL;
        let with_type = log_type(column_type);
        Some(match column_type {
            ColumnType::Boolean => Values::Boolean(BooleanBuilder::with_capacity(capacity)),
            ColumnType::SmallInt => Values::SmallInt(PrimitiveBuilder::with_capacity(capacity)),
            ColumnType::Integer => Values::Integer(PrimitiveBuilder::with_capacity(capacity)),
            ColumnType::BigInt => Values::BigInt(PrimitiveBuilder::with_capacity(capacity)),
            ColumnType::Real => Values::Real(PrimitiveBuilder::with_capacity(capacity)),
            ColumnType::Double => Values::Double(PrimitiveBuilder::with_capacity(capacity)),
            &ColumnType::Numeric { precision, scale } => {
                let values = Decimal128Builder::with_capacity(capacity).with_data_type(with_type);
                Values::Numeric { values, precision, scale }
            }
            ColumnType::Text | ColumnType::Json | ColumnType::Jsonb => {
                Values::Text(StringBuilder::with_capacity(capacity, bytes))
            }
            ColumnType::Uuid => {
                Values::Uuid(StringBuilder::with_capacity(capacity, capacity * TEXT_BYTES))
            }
            ColumnType::Bytes => Values::Bytes(BinaryBuilder::with_capacity(capacity, bytes)),
            ColumnType::Date => {
                Values::Date { values: PrimitiveBuilder::with_capacity(capacity), unit }
            }
            ColumnType::Time => Values::Time(PrimitiveBuilder::with_capacity(capacity)),
            ColumnType::Timestamp | ColumnType::TimestampTz => {
                let values = PrimitiveBuilder::with_capacity(capacity).with_data_type(with_type);
                Values::Timestamp {
                    values,
                    unit,
                    has_zone: *column_type == ColumnType::TimestampTz,
                }
            }
            ColumnType::Interval => Values::Interval(PrimitiveBuilder::with_capacity(capacity)),
            ColumnType::List(_) | ColumnType::Struct(_) => return None,
        })
    }

    /// Appends a null.
    pub fn push_null(&mut self) {
        match self {
            Values::Boolean(values) => values.append_null(),
            Values::SmallInt(values) => values.append_null(),
            Values::Integer(values) => values.append_null(),
            Values::BigInt(values) => values.append_null(),
            Values::Real(values) => values.append_null(),
            Values::Double(values) => values.append_null(),
            Values::Numeric { values, .. } => values.append_null(),
            Values::Text(values) | Values::Uuid(values) => values.append_null(),
            Values::Bytes(values) => values.append_null(),
            Values::Date { values, .. } => values.append_null(),
            Values::Time(values) => values.append_null(),
            Values::Timestamp { values, .. } => values.append_null(),
            Values::Interval(values) => values.append_null(),
        }
    }

    /// Parses a string as the column's type and appends it. Only text keeps its padding.
    #[inline]
    pub fn push_text(&mut self, padded: &str, style: &ValueStyle) -> Pushed {
        let text = padded.trim_ascii();
        match self {
            Values::Text(values) => values.append_value(padded),
            Values::Uuid(values) => {
                values.append_value(read(text, "UUID", Uuid::parse)?.encode(&mut [0; TEXT_BYTES]));
            }
            Values::Boolean(values) => values.append_value(read(text, "BOOLEAN", text::boolean)?),
            Values::Bytes(values) => {
                values.append_value(read(text, "BYTEA (\\x and hex)", text::bytes)?);
            }
            Values::Date { values, unit } => {
                let day = datetime::date(text, *unit, style);
                values.append_value(day.map_err(|bad| bad_time(text, "DATE", bad))?);
            }
            Values::Time(values) => {
                values
                    .append_value(datetime::time(text).map_err(|bad| bad_time(text, "TIME", bad))?);
            }
            Values::Timestamp { values, unit, has_zone } => {
                let zone = if *has_zone { style.zone } else { Zone::UTC };
                let time = datetime::timestamp(text, *unit, zone, style);
                values.append_value(time.map_err(|bad| bad_time(text, "TIMESTAMP", bad))?);
            }
            Values::Interval(values) => values.append_value(read(text, "INTERVAL", interval)?),
            Values::SmallInt(_)
            | Values::Integer(_)
            | Values::BigInt(_)
            | Values::Real(_)
            | Values::Double(_)
            | Values::Numeric { .. } => {
                let Some(digits) = style.plain_number(text) else {
                    return Err(unreadable(text, "a number with a decimal comma"));
                };
                return self.push_number(&digits);
            }
        }
        Ok(())
    }

    /// Parses a numeric literal and appends it.
    #[inline]
    pub fn push_number(&mut self, digits: &str) -> Pushed {
        let bad =
            |type_name: &'static str| move |bad: BadNumber| bad_number(digits, type_name, bad);
        match self {
            Values::SmallInt(values) => {
                values.append_value(narrow(digits).map_err(bad("SMALLINT"))?);
            }
            Values::Integer(values) => {
                values.append_value(narrow(digits).map_err(bad("INTEGER"))?);
            }
            Values::BigInt(values) => {
                values.append_value(number::integer(digits.as_bytes()).map_err(bad("BIGINT"))?);
            }
            Values::Real(values) => {
                values.append_value(number::float(digits).map_err(bad("REAL"))?);
            }
            Values::Double(values) => {
                values.append_value(number::float(digits).map_err(bad("DOUBLE PRECISION"))?);
            }
            Values::Numeric { values, precision, scale } => {
                let value = number::decimal(digits.as_bytes(), *precision, *scale);
                values.append_value(value.map_err(|bad| {
                    bad_number(digits, &format!("NUMERIC({precision}, {scale})"), bad)
                })?);
            }
            Values::Date { .. } | Values::Timestamp { .. } => return self.push_time_number(digits),
            Values::Boolean(values) => match digits {
                "0" | "1" => values.append_value(digits == "1"),
                _ => return Err(not_for_numbers(digits, "BOOLEAN")),
            },
            Values::Time(values) => {
                let time = datetime::time_of_number(digits);
                values.append_value(time.ok_or_else(|| not_for_numbers(digits, "TIME"))?);
            }
            Values::Text(_) => return Err(not_for_numbers(digits, "TEXT")),
            Values::Uuid(_) => return Err(not_for_numbers(digits, "UUID")),
            Values::Bytes(_) => return Err(not_for_numbers(digits, "BYTEA")),
            Values::Interval(_) => return Err(not_for_numbers(digits, "INTERVAL")),
        }
        Ok(())
    }

    /// Appends a number as a date or a timestamp, which it means with or without quotes.
    #[inline(never)]
    fn push_time_number(&mut self, digits: &str) -> Pushed {
        self.push_text(digits, &ValueStyle::STANDARD)
    }

    /// Appends a value that needs no conversion, and returns false for any other.
    pub fn push_datum(&mut self, datum: &Datum) -> Pushed<bool> {
        let count = datum.count();
        let out_of_range =
            || ValueError::value(0, format!("{datum} is out of range for the column"));
        let micros = || datum.micros().ok_or_else(out_of_range);
        match (self, datum, count) {
            (Values::Boolean(values), Datum::Boolean(value), _) => values.append_value(*value),
            (Values::Real(values), Datum::Real(value), _) => values.append_value(*value),
            (Values::Double(values), Datum::Double(value), _) => values.append_value(*value),
            (Values::Bytes(values), Datum::Bytes(bytes), _) => values.append_value(bytes),
            (values, Datum::Text(text), _) => values.push_text(text, &ValueStyle::STANDARD)?,
            (Values::BigInt(values), _, Some(count)) => values.append_value(count),
            (Values::Integer(values), _, Some(count)) => {
                values.append_value(count.try_into().map_err(|_| out_of_range())?);
            }
            (Values::Date { values, .. }, Datum::Date(_), _) => {
                values.append_value((micros()? / MICROS_PER_DAY) as i32);
            }
            (Values::Time(values), Datum::Time(..), _) => values.append_value(micros()?),
            (
                Values::Timestamp { values, .. },
                Datum::Timestamp(..) | Datum::TimestampTz(..),
                _,
            ) => {
                values.append_value(micros()?);
            }
            (_, Datum::Integer(_), _) | (_, _, None) => return Ok(false),
            // The JSON of a time that is out of range is a number, whose unit would be guessed.
            (_, _, Some(_)) => return micros().map(|_| false),
        }
        Ok(true)
    }

    /// Appends a boolean.
    pub fn push_bool(&mut self, value: bool) -> Pushed {
        let Values::Boolean(values) = self else {
            return Err(ValueError::value(0, format!("{value} is a boolean, the column is not")));
        };
        values.append_value(value);
        Ok(())
    }

    /// Returns the finished column.
    pub fn finish(&mut self) -> ArrayRef {
        match self {
            Values::Boolean(values) => Arc::new(values.finish()),
            Values::SmallInt(values) => Arc::new(values.finish()),
            Values::Integer(values) => Arc::new(values.finish()),
            Values::BigInt(values) => Arc::new(values.finish()),
            Values::Real(values) => Arc::new(values.finish()),
            Values::Double(values) => Arc::new(values.finish()),
            Values::Numeric { values, .. } => Arc::new(values.finish()),
            Values::Text(values) | Values::Uuid(values) => Arc::new(values.finish()),
            Values::Bytes(values) => Arc::new(values.finish()),
            Values::Date { values, .. } => Arc::new(values.finish()),
            Values::Time(values) => Arc::new(values.finish()),
            Values::Timestamp { values, .. } => Arc::new(values.finish()),
            Values::Interval(values) => Arc::new(values.finish()),
        }
    }
}

/// Truncates a string for use in an error message.
pub(super) fn clip(text: &str) -> String {
    const CHARACTERS_MAX: usize = 60;
    match text.char_indices().nth(CHARACTERS_MAX) {
        None => text.to_owned(),
        Some((at, _)) => format!("{}…", &text[..at]),
    }
}

fn narrow<T: TryFrom<i64>>(digits: &str) -> Result<T, BadNumber> {
    let value = number::integer(digits.as_bytes())?;
    T::try_from(value).map_err(|_| BadNumber::OutOfRange)
}

fn read<T>(text: &str, type_name: &str, parse: impl Fn(&str) -> Option<T>) -> Pushed<T> {
    parse(text).ok_or_else(|| unreadable(text, type_name))
}

#[cold]
fn unreadable(text: &str, type_name: &str) -> Box<ValueError> {
    ValueError::value(0, format!("\"{}\" cannot be read as {type_name}", clip(text)))
}

#[cold]
fn not_for_numbers(digits: &str, type_name: &str) -> Box<ValueError> {
    ValueError::value(0, format!("{} is a number, the column is {type_name}", clip(digits)))
}

#[cold]
fn bad_number(digits: &str, type_name: &str, bad: BadNumber) -> Box<ValueError> {
    let problem = match bad {
        BadNumber::Malformed => return unreadable(digits, type_name),
        BadNumber::OutOfRange => format!("is out of range for {type_name}"),
        BadNumber::Inexact => format!("has more decimal places than {type_name} allows"),
    };
    ValueError::value(0, format!("{} {problem}", clip(digits)))
}

/// Returns the error for a text or a number that is not a value of a date or time type.
#[cold]
pub(super) fn bad_time(text: &str, type_name: &str, bad: BadTime) -> Box<ValueError> {
    let shown = clip(text);
    let reason = match bad {
        BadTime::Malformed => return unreadable(text, type_name),
        BadTime::AmbiguousOrder => {
            let reason = format!(
                "\"{shown}\" is ambiguous: dates of this form may begin with the day or the month, \
                 unlike YYYY-MM-DD"
            );
            return ValueError::new(0, ValueErrorKind::AmbiguousDate(reason));
        }
        BadTime::AmbiguousZone => {
            format!("\"{shown}\" has a zone with several meanings; write an offset such as +05:30")
        }
        BadTime::AmbiguousNumber => format!(
            "{shown} looks like a date without separators, but may count from 1970; write it as \
             YYYY-MM-DD HH:MM:SS, or declare the column's unit with EPOCH"
        ),
        BadTime::NotMidnight => format!(
            "{shown} is neither a date such as 20240304 nor midnight UTC counted from 1970; write \
             it as YYYY-MM-DD"
        ),
        BadTime::OutOfRange(unit) => {
            format!("{shown} {} from 1970 is outside the years 1 to 9999", unit.name())
        }
    };
    ValueError::value(0, reason)
}
