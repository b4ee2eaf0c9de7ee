//! The text of values in a script, and when two texts are the same value.
//!
//! A value has the text that PostgreSQL sends. Null is `NULL`. What a line cannot hold is spelled
//! out: `(empty)`, `(NULL)` for that text, `(bar)`, `(newline)`, and `(space)` at a value's end.
//!
//! The type of our column decides how it is compared. Exact numbers, JSON and `TIMESTAMPTZ` are
//! compared by value, and floats to 15 digits. Everything else must have the same text.

use alluvium_core::schema::ColumnType;
use alluvium_formats::columns::column_type_of_field;
use alluvium_formats::postgres::numbers;
use arrow::array::{Array, AsArray, RecordBatch};
use arrow::compute::cast;
use arrow::datatypes::{
    DataType, Date32Type, Field, Float32Type, Float64Type, IntervalMonthDayNanoType, IntervalUnit,
    Schema,
};
use arrow::util::display::array_value_to_string;
use bytes::BytesMut;
use chrono::NaiveDateTime;

/// Returns a line for each row.
pub fn lines(batch: &RecordBatch) -> Vec<String> {
    let line = |row| {
        let cells = batch.columns().iter().map(|column| cell(text(column, row)));
        cells.collect::<Vec<_>>().join("|")
    };
    (0..batch.num_rows()).map(line).collect()
}

/// Rewrites a line so that equal values have equal text.
pub fn comparable(line: &str, schema: &Schema) -> String {
    let cells = line.split('|').enumerate().map(|(at, cell)| {
        let by_value = schema.fields().get(at).and_then(|field| canonical(cell, field));
        by_value.unwrap_or_else(|| cell.into())
    });
    cells.collect::<Vec<_>>().join("|")
}

fn cell(text: Option<String>) -> String {
    let Some(text) = text else { return "NULL".into() };
    let text = text.replace('|', "(bar)").replace('\n', "(newline)");
    match text.as_str() {
        "" => "(empty)".into(),
        "NULL" => "(NULL)".into(),
        other => other.strip_suffix(' ').map_or(other.into(), |rest| format!("{rest}(space)")),
    }
}

fn text(array: &dyn Array, row: usize) -> Option<String> {
    if array.logical_nulls().is_some_and(|nulls| nulls.is_null(row)) {
        return None;
    }
    let plain = || array_value_to_string(array, row).unwrap_or_else(|error| error.to_string());
    Some(match array.data_type() {
        DataType::Boolean => if array.as_boolean().value(row) { "t" } else { "f" }.into(),
        DataType::Binary | DataType::LargeBinary | DataType::BinaryView => {
            format!("\\x{}", plain())
        }
        DataType::List(_) => list(&array.as_list::<i32>().value(row)),
        DataType::LargeList(_) => list(&array.as_list::<i64>().value(row)),
        DataType::FixedSizeList(..) => list(&array.as_fixed_size_list().value(row)),
        _ => float_or_time(array, row).unwrap_or_else(plain),
    })
}

fn float_or_time(array: &dyn Array, row: usize) -> Option<String> {
    let mut out = BytesMut::new();
    match array.data_type() {
        DataType::Float32 => {
            let value = array.as_primitive::<Float32Type>().value(row);
            numbers::put_float(&mut out, value.into(), value);
        }
        DataType::Float64 => {
            let value = array.as_primitive::<Float64Type>().value(row);
            numbers::put_float(&mut out, value, value);
        }
        DataType::Date32 => {
            numbers::put_date(&mut out, array.as_primitive::<Date32Type>().value(row).into());
        }
        DataType::Time32(_) | DataType::Time64(_) => {
            numbers::put_clock(&mut out, numbers::time(array, row)?);
        }
        DataType::Timestamp(_, zone) => {
            numbers::put_timestamp(&mut out, numbers::timestamp(array, row)?);
            out.extend_from_slice(if zone.is_some() { b"+00" } else { b"" });
        }
        DataType::Duration(_) => {
            let (days, micros) = numbers::difference(array, row)?;
            numbers::put_interval(&mut out, 0, days, micros);
        }
        DataType::Interval(_) => {
            let array = cast(array, &DataType::Interval(IntervalUnit::MonthDayNano)).ok()?;
            let value = array.as_primitive::<IntervalMonthDayNanoType>().value(row);
            numbers::put_interval(&mut out, value.months, value.days, value.nanoseconds / 1_000);
        }
        _ => return None,
    }
    String::from_utf8(out.into()).ok()
}

fn list(items: &dyn Array) -> String {
    let is_special = |c: char| c.is_ascii_whitespace() || "{},\"\\".contains(c);
    let item = |at| match text(items, at) {
        None => "NULL".into(),
        Some(text) if items.data_type().is_nested() => text,
        Some(text)
            if text.is_empty()
                || text.eq_ignore_ascii_case("null")
                || text.contains(is_special) =>
        {
            format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""))
        }
        Some(text) => text,
    };
    format!("{{{}}}", (0..items.len()).map(item).collect::<Vec<_>>().join(","))
}

/// Returns the one text of a value that has several, or `None` to compare the text as it is.
fn canonical(text: &str, field: &Field) -> Option<String> {
    match field.data_type() {
        // Adding zero turns -0 into 0.
        float if float.is_floating() => Some(format!("{:.14e}", text.parse::<f64>().ok()? + 0.0)),
        exact if exact.is_numeric() && text.contains('.') => {
            Some(text.trim_end_matches('0').trim_end_matches('.').into())
        }
        DataType::Timestamp(_, Some(_)) => instant(text.trim_matches('"')),
        DataType::List(item) | DataType::LargeList(item) => {
            let items = text.strip_prefix('{')?.strip_suffix('}')?.split(',');
            let items = items.map(|text| canonical(text, item).unwrap_or_else(|| text.into()));
            Some(format!("{{{}}}", items.collect::<Vec<_>>().join(",")))
        }
        _ if column_type_of_field(field) == Some(ColumnType::Json) => {
            let mut value: serde_json::Value = serde_json::from_str(text).ok()?;
            value.sort_all_objects();
            Some(value.to_string())
        }
        _ => None,
    }
}

/// Converts a time with an offset such as `+01` or `-04:56:02` to UTC.
fn instant(text: &str) -> Option<String> {
    let (local, offset) = NaiveDateTime::parse_and_remainder(text, "%Y-%m-%d %H:%M:%S%.f").ok()?;
    let (sign, parts) = offset.split_at_checked(1)?;
    let mut seconds = 0;
    for (part, unit) in parts.split(':').zip([3_600, 60, 1]) {
        seconds += part.parse::<i64>().ok()? * unit;
    }
    let east = chrono::TimeDelta::seconds(if sign == "-" { -seconds } else { seconds });
    Some((local - east).to_string())
}
