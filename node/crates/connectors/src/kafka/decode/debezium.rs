//! Converts Debezium's change events to the upserts and deletes of a table.
//!
//! Debezium writes dates and times as numbers, and in JSON bytes as base64. Where no schema has
//! said what a value means, the type of its column decides, and a doubtful value is refused.

use std::ops::Range;

use alluvium_core::schema::table::DELETED;
use alluvium_core::schema::{ColumnType, EpochUnit, StreamSchema, UnknownFields};
use alluvium_formats::rows::{Datum, Match, Members, Names, epoch_unit_of, is_json};

use super::json::{base64, member, parsed};
use super::logical::Logical;

/// The text that Debezium sends for a large value that an update has not changed, and the UUID that
/// it derives from that text.
const UNAVAILABLE: &str = "__debezium_unavailable_value";
const UNAVAILABLE_UUID: &str = "b68a35a7-17ad-35b3-af2a-ae46edb4545a";

/// The mark of a null that may stand for such a value. No text of PostgreSQL has a zero byte.
const DOUBTFUL_NULL: &str = "\0null";

/// The fewest items with which an array is presumed to be stored out of line. PostgreSQL begins
/// with that in rows of 2 kB.
const LARGE_ITEMS_MIN: usize = 128;

/// The size that no form of the placeholder reaches in JSON.
const PLACEHOLDER_BYTES_MAX: usize = 256;

const MILLIS_PER_DAY: i64 = 86_400_000;

/// The years 1900 to 2199, and the year 9999, in seconds since 1970.
const USUAL_YEARS: Range<i64> = -2_208_988_800..7_258_118_400;
const LAST_YEAR: Range<i64> = 253_370_764_800..253_402_300_800;

/// Returns the row of a change event, or `None` if the event changes no row.
pub(super) fn row(
    event: Datum,
    table: &StreamSchema,
    names: &Names,
) -> Result<Option<Members>, String> {
    let Datum::Record(envelope) = parsed(event) else {
        return Err("the value is not a change event of Debezium: it is not an object".into());
    };
    let op = member(&envelope, "op").map(Datum::to_string).unwrap_or_default();
    let side = match op.trim_matches('"') {
        "c" | "r" | "u" => "after",
        "d" => "before",
        "m" => return Ok(None),
        "t" => return Err("a TRUNCATE is not applied; delete the rows with SQL".into()),
        _ => return Err("the value is not a change event of Debezium: it has no known op".into()),
    };
    let is_partial =
        op.trim_matches('"') == "u" && member(&envelope, "before") == Some(&Datum::Null);
    let values = envelope.into_iter().find(|(name, _)| **name == *side);
    let Some(Datum::Record(values)) = values.map(|(_, values)| parsed(values)) else {
        return Err(format!("the change event has no row in \"{side}\""));
    };
    let is_deleted = side == "before";
    let mut row = vec![(DELETED.into(), Datum::Boolean(is_deleted))];
    for (name, mut value) in values {
        let column = match names.find(&name) {
            Match::Column(index) => Some(&table.columns()[index]),
            Match::Unknown if table.input().unknown_fields != UnknownFields::Ignore => None,
            Match::Unknown | Match::Dropped => continue,
        };
        if is_deleted && !column.is_some_and(|column| column.options.is_key) {
            continue;
        }
        if is_placeholder(&value) {
            if column.is_none_or(|column| column.options.is_key) {
                return Err(format!("the event lacks \"{name}\"; set REPLICA IDENTITY FULL"));
            }
            value = Datum::Text(UNAVAILABLE.into());
        } else if is_partial
            && value == Datum::Null
            && column.is_some_and(|column| lacks_placeholder(&column.column_type))
        {
            value = Datum::Text(DOUBTFUL_NULL.into());
        } else if let Some(column) = column {
            value = for_column(value, &column.column_type, column.options.epoch_unit)
                .map_err(|remedy| format!("the unit of \"{name}\" is unknown; {remedy}"))?;
        }
        row.push((name, value));
    }
    Ok(Some(row))
}

/// Returns true if a value in a decoded change event may stand for the one that the row has
/// already.
#[must_use]
pub fn is_unchanged(value: &Datum) -> bool {
    matches!(value, Datum::Text(text) if [UNAVAILABLE, DOUBTFUL_NULL].contains(&&**text))
}

/// Returns the value to store for one that [`is_unchanged`], given the row's earlier value.
/// Returns `None` if that does not decide it.
#[must_use]
pub fn resolve_unchanged(value: &Datum, earlier: Option<&Datum>) -> Option<Datum> {
    if earlier.is_some_and(is_unchanged) {
        return None;
    }
    if matches!(value, Datum::Text(text) if **text == *UNAVAILABLE) {
        return earlier.cloned();
    }
    let was_large = matches!(earlier, Some(Datum::List(items)) if LARGE_ITEMS_MIN <= items.len());
    (!was_large).then_some(Datum::Null)
}

/// Returns true for the arrays for which Debezium 3.6 sends null instead of a placeholder.
fn lacks_placeholder(column: &ColumnType) -> bool {
    use ColumnType::{BigInt, Bytes, Date, Integer, Json, Text, Uuid};
    let ColumnType::List(item) = column else { return false };
    !matches!(**item, BigInt | Bytes | Date | Integer | Json | Text | Uuid)
}

/// Returns true for the placeholder of an unchanged value, in the form that it has for any type.
fn is_placeholder(value: &Datum) -> bool {
    match value {
        Datum::Bytes(bytes) => bytes == UNAVAILABLE,
        Datum::Text(text) if text.len() <= PLACEHOLDER_BYTES_MAX => {
            [UNAVAILABLE, UNAVAILABLE_UUID].contains(&&**text)
                || base64(text).is_some_and(|bytes| bytes == UNAVAILABLE)
                || text.starts_with('{') && is_placeholder(&Datum::Json(text.to_string().into()))
        }
        Datum::Json(text) if text.len() <= PLACEHOLDER_BYTES_MAX => match parsed(value.clone()) {
            Datum::Json(_) => false,
            other => is_placeholder(&other),
        },
        // An `hstore` has it as its only key and value.
        Datum::Record(members) => members.len() == 1 && member(members, UNAVAILABLE).is_some(),
        Datum::List(items) if items.len() == 1 => is_placeholder(&items[0]),
        // An array of numbers or times has one item for each byte.
        Datum::List(items) if items.len() == UNAVAILABLE.len() => {
            items.iter().zip(UNAVAILABLE.bytes()).all(|(item, byte)| {
                item.count() == Some(byte.into()) || item.to_string().parse() == Ok(f64::from(byte))
            })
        }
        _ => false,
    }
}

/// Interprets a value by its column. The error is the remedy for a time whose unit is doubtful.
fn for_column(
    value: Datum,
    column: &ColumnType,
    unit: Option<EpochUnit>,
) -> Result<Datum, &'static str> {
    let has_schema = !matches!(value, Datum::Json(_));
    if column.is_json() {
        return Ok(match parsed(value.clone()) {
            Datum::Text(text) if is_json(&text) => Datum::Json(text.to_string().into()),
            _ => value,
        });
    }
    Ok(match (column, parsed(value)) {
        (ColumnType::List(item), Datum::List(items)) => {
            let items = items.into_iter().map(|value| for_column(value, item, unit));
            Datum::List(items.collect::<Result<_, _>>()?)
        }
        (ColumnType::Bytes, Datum::Text(text)) if !has_schema => {
            base64(&text).map_or(Datum::Text(text), Datum::Bytes)
        }
        (ColumnType::Numeric { .. } | ColumnType::Double, record @ Datum::Record(_)) => {
            Logical::VariableDecimal.apply(record)
        }
        (ColumnType::Date, Datum::Integer(days)) if i32::try_from(days).is_ok() => {
            Datum::Date(days)
        }
        (ColumnType::Time, Datum::Integer(1..MILLIS_PER_DAY)) => {
            return Err("send the schema, or set time.precision.mode=isostring");
        }
        (ColumnType::Time, Datum::Integer(count)) => Datum::Time(count, EpochUnit::Microseconds),
        (ColumnType::Interval, Datum::Integer(count)) => {
            Datum::Duration(count, EpochUnit::Microseconds)
        }
        (ColumnType::Timestamp | ColumnType::TimestampTz, Datum::Integer(count)) => {
            let unit = unit.or_else(|| evident_unit(count));
            Datum::Timestamp(count, unit.ok_or("send the schema, or declare it with EPOCH")?)
        }
        (_, other) => other,
    })
}

/// Returns the unit that a number's magnitude implies, if that gives a usual year. Databases write
/// "never" as a day in 9999, which would pass for 1978 in the next shorter unit.
fn evident_unit(count: i64) -> Option<EpochUnit> {
    let unit = epoch_unit_of(count);
    let seconds = [1, 1_000, 1_000_000, 1_000_000_000].map(|per_second| count / per_second);
    let mut readings = EpochUnit::ALL.into_iter().zip(seconds);
    let is_usual = readings.any(|(other, seconds)| other == unit && USUAL_YEARS.contains(&seconds));
    let may_be_never = seconds[1..].iter().any(|seconds| LAST_YEAR.contains(seconds));
    (is_usual && !may_be_never).then_some(unit)
}
