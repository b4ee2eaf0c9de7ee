//! Encodes result values in PostgreSQL's text and binary formats.

use alluvium_formats::calendar::MICROS_PER_DAY;
use alluvium_formats::postgres::numbers;
use alluvium_formats::postgres::types::{JSONB, PG_TYPES, PgType, UUID, pg_type};
use alluvium_formats::uuid::Uuid;
use alluvium_formats::value::Value;
use arrow::array::{Array, ArrayRef, AsArray};
use arrow::datatypes::{
    DataType, Date32Type, Decimal128Type, Decimal256Type, DecimalType, Field, FieldRef,
    Float16Type, Float32Type, Float64Type, Int8Type, Int16Type, Int32Type, Int64Type,
    IntervalDayTimeType, IntervalMonthDayNano, IntervalMonthDayNanoType, IntervalUnit,
    IntervalYearMonthType, SchemaRef, UInt8Type, UInt16Type, UInt32Type, UInt64Type, i256,
};
use arrow::record_batch::RecordBatch;
use bytes::{BufMut, BytesMut};

use super::message::{Backend, FieldDescription};
use super::style::Style;

/// The byte before the text of a binary `jsonb`.
const JSONB_VERSION: u8 = 1;
/// The days from 1970-01-01 to 2000-01-01, the epoch of binary dates and timestamps.
const EPOCH_DAYS: i32 = 10_957;

const EPOCH_MICROS: i64 = EPOCH_DAYS as i64 * MICROS_PER_DAY;

/// The PostgreSQL types and formats of a result's columns.
#[derive(Clone, Debug)]
pub struct Columns {
    schema: SchemaRef,
    types: Vec<PgType>,
    formats: Vec<Format>,
}

/// The wire format of a column.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Format {
    Text,
    Binary,
}

impl Columns {
    /// Resolves the format codes of a result. `formats` is empty for all text, or has one code for
    /// all columns, or one per column.
    pub fn new(schema: &SchemaRef, formats: &[i16]) -> Result<Columns, String> {
        let count = schema.fields().len();
        if 1 < formats.len() && formats.len() != count {
            return Err(format!("{} formats were given for {count} columns", formats.len()));
        }
        let form = |place: usize| match formats.get(place).or(formats.first()) {
            None | Some(0) => Ok(Format::Text),
            Some(1) => Ok(Format::Binary),
            Some(other) => Err(format!("unsupported format code {other}; use 0 or 1")),
        };
        let formats = (0..count).map(form).collect::<Result<_, _>>()?;
        let types = schema.fields().iter().map(|field| pg_type(field)).collect();
        Ok(Columns { schema: schema.clone(), types, formats })
    }

    /// Writes a `RowDescription`.
    pub fn describe(&self, out: &mut Backend) {
        let columns = self.schema.fields().iter().zip(self.types.iter().zip(&self.formats));
        let fields: Vec<FieldDescription<'_>> = columns
            .map(|(field, (pg_type, form))| FieldDescription {
                name: field.name(),
                oid: pg_type.oid,
                size: pg_type.size,
                modifier: pg_type.modifier,
                format: i16::from(*form == Format::Binary),
            })
            .collect();
        out.row_description(&fields);
    }

    /// Writes a `DataRow`.
    pub fn row(&self, batch: &RecordBatch, row: usize, style: &Style, out: &mut Backend) {
        let columns = batch.columns().iter();
        self.put_row(columns.map(|column| nullable_cell(column, row)), style, out);
    }

    /// Like [`Columns::row`].
    pub fn row_of_values(&self, row: &[Value], style: &Style, out: &mut Backend) {
        let cells = row.iter().zip(self.schema.fields()).map(|(value, field)| {
            match (value, field.data_type()) {
                (Value::List(_), DataType::List(item)) if item.data_type().is_nested() => {
                    Some(Cell::PlainJson(value))
                }
                _ => cell_of_value(value),
            }
        });
        self.put_row(cells, style, out);
    }

    fn put_row<'a>(
        &self,
        cells: impl ExactSizeIterator<Item = Option<Cell<'a>>>,
        style: &Style,
        out: &mut Backend,
    ) {
        out.message(b'D', |body| {
            body.put_u16(u16::try_from(cells.len()).unwrap_or(u16::MAX));
            for (place, cell) in cells.enumerate() {
                let at = body.len();
                body.put_i32(-1);
                if let Some(cell) = cell {
                    self.put_cell(place, &cell, style, body);
                    let length = i32::try_from(body.len() - at - 4).unwrap_or(i32::MAX);
                    body[at..at + 4].copy_from_slice(&length.to_be_bytes());
                }
            }
        });
    }

    /// Writes one value of the column at `place`. Returns false, writing nothing, if it is null.
    pub fn put_value(
        &self,
        place: usize,
        column: &ArrayRef,
        row: usize,
        style: &Style,
        out: &mut BytesMut,
    ) -> bool {
        nullable_cell(column, row).inspect(|cell| self.put_cell(place, cell, style, out)).is_some()
    }

    fn put_cell(&self, place: usize, cell: &Cell<'_>, style: &Style, out: &mut BytesMut) {
        match self.formats[place] {
            Format::Text => text(cell, style, out),
            Format::Binary => binary(cell, self.types[place].oid, style, out),
        }
    }

    /// Describes the columns as other types with the same encodings.
    pub fn with_oids(mut self, oids: &[u32]) -> Columns {
        self.types.iter_mut().zip(oids).for_each(|(pg_type, oid)| pg_type.oid = *oid);
        self
    }
}

/// A non-null value.
enum Cell<'a> {
    Bool(bool),
    Int(i64),
    UInt(u64),
    Real(f32),
    Double(f64),
    Text(&'a str),
    Bytes(&'a [u8]),
    /// Days since 1970.
    Date(i32),
    /// Microseconds since midnight.
    Time(i64),
    /// Microseconds since 1970.
    Timestamp(i64),
    TimestampTz(i64),
    Interval {
        months: i32,
        days: i32,
        micros: i64,
    },
    /// A decimal number as text.
    Numeric(String),
    List(ArrayRef),
    PlainList(&'a [Value]),
    /// A struct, or a list of lists or structs, as the only element of an array.
    Json(ArrayRef),
    PlainJson(&'a Value),
    Other(String),
}

fn cell_of_value(value: &Value) -> Option<Cell<'_>> {
    Some(match value {
        Value::Null => return None,
        Value::Boolean(flag) => Cell::Bool(*flag),
        Value::SmallInt(number) => Cell::Int((*number).into()),
        Value::Integer(number) => Cell::Int((*number).into()),
        Value::BigInt(number) => Cell::Int(*number),
        Value::Real(number) => Cell::Real(*number),
        Value::Double(number) => Cell::Double(*number),
        &Value::Numeric(units, precision, scale) => {
            Cell::Numeric(Decimal128Type::format_decimal(units, precision, scale))
        }
        Value::Text(text) => Cell::Text(text),
        Value::Bytes(bytes) => Cell::Bytes(bytes),
        Value::Date(days) => Cell::Date(*days),
        Value::Time(micros) => Cell::Time(*micros),
        Value::Timestamp(micros) => Cell::Timestamp(*micros),
        Value::TimestampTz(micros) => Cell::TimestampTz(*micros),
        Value::Interval(interval) => cell_of_interval(*interval),
        Value::List(items) => Cell::PlainList(items),
        Value::Struct(_) => Cell::PlainJson(value),
        Value::Other(array) => cell(array, 0),
    })
}

fn nullable_cell(array: &dyn Array, row: usize) -> Option<Cell<'_>> {
    (array.is_valid(row) && *array.data_type() != DataType::Null).then(|| cell(array, row))
}

fn cell(array: &dyn Array, row: usize) -> Cell<'_> {
    match array.data_type() {
        DataType::Boolean => Cell::Bool(array.as_boolean().value(row)),
        DataType::Int8 => Cell::Int(array.as_primitive::<Int8Type>().value(row).into()),
        DataType::Int16 => Cell::Int(array.as_primitive::<Int16Type>().value(row).into()),
        DataType::Int32 => Cell::Int(array.as_primitive::<Int32Type>().value(row).into()),
        DataType::Int64 => Cell::Int(array.as_primitive::<Int64Type>().value(row)),
        DataType::UInt8 => Cell::Int(array.as_primitive::<UInt8Type>().value(row).into()),
        DataType::UInt16 => Cell::Int(array.as_primitive::<UInt16Type>().value(row).into()),
        DataType::UInt32 => Cell::Int(array.as_primitive::<UInt32Type>().value(row).into()),
        DataType::UInt64 => Cell::UInt(array.as_primitive::<UInt64Type>().value(row)),
        DataType::Float16 => Cell::Real(array.as_primitive::<Float16Type>().value(row).into()),
        DataType::Float32 => Cell::Real(array.as_primitive::<Float32Type>().value(row)),
        DataType::Float64 => Cell::Double(array.as_primitive::<Float64Type>().value(row)),
        DataType::Utf8 => Cell::Text(array.as_string::<i32>().value(row)),
        DataType::LargeUtf8 => Cell::Text(array.as_string::<i64>().value(row)),
        DataType::Utf8View => Cell::Text(array.as_string_view().value(row)),
        DataType::Binary => Cell::Bytes(array.as_binary::<i32>().value(row)),
        DataType::LargeBinary => Cell::Bytes(array.as_binary::<i64>().value(row)),
        DataType::BinaryView => Cell::Bytes(array.as_binary_view().value(row)),
        DataType::FixedSizeBinary(_) => Cell::Bytes(array.as_fixed_size_binary().value(row)),
        DataType::Date32 => Cell::Date(array.as_primitive::<Date32Type>().value(row)),
        DataType::Time32(_) | DataType::Time64(_) => {
            numbers::time(array, row).map_or_else(|| other(array, row), Cell::Time)
        }
        DataType::Timestamp(_, zone) => match (numbers::timestamp(array, row), zone) {
            (Some(micros), None) => Cell::Timestamp(micros),
            (Some(micros), Some(_)) => Cell::TimestampTz(micros),
            (None, _) => other(array, row),
        },
        DataType::Interval(unit) => interval(array, *unit, row),
        DataType::Duration(_) => match numbers::difference(array, row) {
            Some((days, micros)) => Cell::Interval { months: 0, days, micros },
            None => other(array, row),
        },
        &DataType::Decimal128(precision, scale) => {
            let value: i128 = array.as_primitive::<Decimal128Type>().value(row);
            Cell::Numeric(Decimal128Type::format_decimal(value, precision, scale))
        }
        &DataType::Decimal256(precision, scale) => {
            let value: i256 = array.as_primitive::<Decimal256Type>().value(row);
            Cell::Numeric(Decimal256Type::format_decimal(value, precision, scale))
        }
        DataType::List(item) | DataType::LargeList(item) | DataType::FixedSizeList(item, _) => {
            let is_nested =
                item.data_type().is_list() || matches!(item.data_type(), DataType::Struct(_));
            if is_nested { Cell::Json(array.slice(row, 1)) } else { Cell::List(items(array, row)) }
        }
        DataType::Struct(_) => Cell::Json(array.slice(row, 1)),
        _ => other(array, row),
    }
}

/// Returns the elements of a list of any layout.
fn items(array: &dyn Array, row: usize) -> ArrayRef {
    match array.data_type() {
        DataType::LargeList(_) => array.as_list::<i64>().value(row),
        DataType::FixedSizeList(..) => array.as_fixed_size_list().value(row),
        _ => array.as_list::<i32>().value(row),
    }
}

fn interval(array: &dyn Array, unit: IntervalUnit, row: usize) -> Cell<'_> {
    match unit {
        IntervalUnit::YearMonth => Cell::Interval {
            months: array.as_primitive::<IntervalYearMonthType>().value(row),
            days: 0,
            micros: 0,
        },
        IntervalUnit::DayTime => {
            let value = array.as_primitive::<IntervalDayTimeType>().value(row);
            let micros = i64::from(value.milliseconds) * 1_000;
            Cell::Interval { months: 0, days: value.days, micros }
        }
        IntervalUnit::MonthDayNano => {
            cell_of_interval(array.as_primitive::<IntervalMonthDayNanoType>().value(row))
        }
    }
}

fn cell_of_interval(value: IntervalMonthDayNano) -> Cell<'static> {
    Cell::Interval { months: value.months, days: value.days, micros: value.nanoseconds / 1_000 }
}

fn cells(array: &dyn Array) -> impl ExactSizeIterator<Item = Option<Cell<'_>>> {
    (0..array.len()).map(|row| array.is_valid(row).then(|| cell(array, row)))
}

/// Formats a value of any other type with Arrow's display function.
fn other(array: &dyn Array, row: usize) -> Cell<'static> {
    let text = arrow::util::display::array_value_to_string(array, row);
    Cell::Other(text.unwrap_or_else(|error| error.to_string()))
}

fn text(cell: &Cell<'_>, style: &Style, out: &mut BytesMut) {
    match cell {
        Cell::Bool(value) => out.put_u8(if *value { b't' } else { b'f' }),
        Cell::Text(text) => out.put_slice(text.as_bytes()),
        Cell::Int(value) => put(out, format_args!("{value}")),
        Cell::UInt(value) => put(out, format_args!("{value}")),
        Cell::Real(value) => style.put_float(out, *value, f32::DIGITS),
        Cell::Double(value) => style.put_float(out, *value, f64::DIGITS),
        Cell::Bytes(bytes) => {
            out.put_slice(b"\\x");
            bytes.iter().for_each(|byte| put(out, format_args!("{byte:02x}")));
        }
        Cell::Date(days) => {
            numbers::put_date(out, i64::from(*days));
            numbers::put_era(out, i64::from(*days));
        }
        Cell::Time(micros) => numbers::put_clock(out, *micros),
        Cell::Timestamp(micros) => {
            numbers::put_timestamp(out, *micros);
            numbers::put_era(out, micros.div_euclid(MICROS_PER_DAY));
        }
        Cell::TimestampTz(micros) => style.put_timestamptz(out, *micros),
        Cell::Interval { months, days, micros } => style.put_interval(out, *months, *days, *micros),
        Cell::Numeric(digits) => out.put_slice(digits.as_bytes()),
        Cell::List(values) => put_list(cells(values), style, out),
        Cell::PlainList(values) => put_list(values.iter().map(cell_of_value), style, out),
        Cell::Json(_) | Cell::PlainJson(_) => out.put_slice(json(Some(cell), style).as_bytes()),
        Cell::Other(text) => out.put_slice(text.as_bytes()),
    }
}

fn put(out: &mut BytesMut, text: std::fmt::Arguments<'_>) {
    use std::fmt::Write;
    // Writing to a growable buffer cannot fail.
    let _ = out.write_fmt(text);
}

/// Writes an array literal such as `{1,NULL,"a b"}`.
fn put_list<'a>(cells: impl Iterator<Item = Option<Cell<'a>>>, style: &Style, out: &mut BytesMut) {
    out.put_u8(b'{');
    for (place, cell) in cells.enumerate() {
        if place != 0 {
            out.put_u8(b',');
        }
        let Some(cell) = cell else {
            out.put_slice(b"NULL");
            continue;
        };
        let mut item = BytesMut::new();
        text(&cell, style, &mut item);
        let is_plain = |byte: &u8| !b"{},\"\\ \t\n\r\x0b\x0c".contains(byte);
        if !item.is_empty() && item.iter().all(is_plain) && !item.eq_ignore_ascii_case(b"null") {
            out.put_slice(&item);
            continue;
        }
        out.put_u8(b'"');
        for byte in &item {
            if matches!(byte, b'"' | b'\\') {
                out.put_u8(b'\\');
            }
            out.put_u8(*byte);
        }
        out.put_u8(b'"');
    }
    out.put_u8(b'}');
}

fn binary(cell: &Cell<'_>, oid: u32, style: &Style, out: &mut BytesMut) {
    match cell {
        Cell::Bool(value) => out.put_u8(u8::from(*value)),
        Cell::Int(value) => match oid {
            21 => out.put_i16(i16::try_from(*value).unwrap_or(i16::MAX)),
            23 | 26 => out.put_i32(i32::try_from(*value).unwrap_or(i32::MAX)),
            _ => out.put_i64(*value),
        },
        Cell::UInt(value) => numbers::put_numeric(out, &value.to_string()),
        Cell::Real(value) => out.put_f32(*value),
        Cell::Double(value) => out.put_f64(*value),
        Cell::Text(text) if oid == JSONB => {
            out.put_u8(JSONB_VERSION);
            out.put_slice(text.as_bytes());
        }
        Cell::Text(text) => match (oid == UUID).then(|| Uuid::parse(text)).flatten() {
            Some(Uuid(bytes)) => out.put_slice(&bytes),
            None => out.put_slice(text.as_bytes()),
        },
        Cell::Bytes(bytes) => out.put_slice(bytes),
        Cell::Date(days) => out.put_i32(days.saturating_sub(EPOCH_DAYS)),
        Cell::Time(micros) => out.put_i64(*micros),
        Cell::Timestamp(micros) | Cell::TimestampTz(micros) => {
            out.put_i64(micros.saturating_sub(EPOCH_MICROS));
        }
        Cell::Interval { months, days, micros } => {
            out.put_i64(*micros);
            out.put_i32(*days);
            out.put_i32(*months);
        }
        Cell::Numeric(digits) => numbers::put_numeric(out, digits),
        Cell::List(values) => {
            let item = item_oid(oid, values.data_type());
            binary_list(cells(values), item, values.null_count() != 0, style, out);
        }
        Cell::PlainList(values) => {
            let item = item_oid(oid, &DataType::Utf8);
            let has_nulls = values.contains(&Value::Null);
            binary_list(values.iter().map(cell_of_value), item, has_nulls, style, out);
        }
        Cell::Json(_) | Cell::PlainJson(_) => out.put_slice(json(Some(cell), style).as_bytes()),
        Cell::Other(text) => out.put_slice(text.as_bytes()),
    }
}

/// Returns the type of the items of an array type, or else that of `fallback`.
fn item_oid(array: u32, fallback: &DataType) -> u32 {
    let known = PG_TYPES.iter().find(|known| known.array == array);
    known.map_or_else(|| pg_type(&Field::new("item", fallback.clone(), true)).oid, |it| it.oid)
}

fn binary_list<'a>(
    cells: impl ExactSizeIterator<Item = Option<Cell<'a>>>,
    item: u32,
    has_nulls: bool,
    style: &Style,
    out: &mut BytesMut,
) {
    let count = i32::try_from(cells.len()).unwrap_or(i32::MAX);
    out.put_i32(i32::from(count != 0));
    out.put_i32(i32::from(has_nulls));
    out.put_u32(item);
    if count == 0 {
        return;
    }
    out.put_i32(count);
    out.put_i32(1);
    for cell in cells {
        let Some(cell) = cell else {
            out.put_i32(-1);
            continue;
        };
        let at = out.len();
        out.put_i32(0);
        binary(&cell, item, style, out);
        let length = i32::try_from(out.len() - at - 4).unwrap_or(i32::MAX);
        out[at..at + 4].copy_from_slice(&length.to_be_bytes());
    }
}

/// Formats a struct, a list or one of their members as JSON.
fn json(cell: Option<&Cell<'_>>, style: &Style) -> String {
    let Some(cell) = cell else { return "null".into() };
    match cell {
        Cell::Json(value) => match value.as_struct_opt() {
            Some(members) => {
                let cells = members.columns().iter().map(|column| nullable_cell(column, 0));
                json_object(members.fields().iter().zip(cells), style)
            }
            None => json(Some(&Cell::List(items(value, 0))), style),
        },
        Cell::PlainJson(Value::Struct(members)) => {
            json_object(members.iter().map(|(field, value)| (field, cell_of_value(value))), style)
        }
        Cell::PlainJson(list) => json(cell_of_value(list).as_ref(), style),
        Cell::List(values) => {
            json_list((0..values.len()).map(|row| nullable_cell(values, row)), style)
        }
        Cell::PlainList(values) => json_list(values.iter().map(cell_of_value), style),
        Cell::Bool(value) => value.to_string(),
        Cell::Int(_) | Cell::UInt(_) | Cell::Numeric(_) => written(cell, style),
        Cell::Real(value) if value.is_finite() => written(cell, style),
        Cell::Double(value) if value.is_finite() => written(cell, style),
        Cell::Real(_)
        | Cell::Double(_)
        | Cell::Text(_)
        | Cell::Bytes(_)
        | Cell::Date(_)
        | Cell::Time(_)
        | Cell::Timestamp(_)
        | Cell::TimestampTz(_)
        | Cell::Interval { .. }
        | Cell::Other(_) => quoted(&written(cell, style)),
    }
}

fn json_object<'a>(
    members: impl Iterator<Item = (&'a FieldRef, Option<Cell<'a>>)>,
    style: &Style,
) -> String {
    let members = members
        .map(|(field, cell)| format!("{}:{}", quoted(field.name()), json(cell.as_ref(), style)));
    format!("{{{}}}", Vec::from_iter(members).join(","))
}

fn json_list<'a>(cells: impl Iterator<Item = Option<Cell<'a>>>, style: &Style) -> String {
    format!("[{}]", Vec::from_iter(cells.map(|cell| json(cell.as_ref(), style))).join(","))
}

fn written(cell: &Cell<'_>, style: &Style) -> String {
    let mut out = BytesMut::new();
    text(cell, style, &mut out);
    String::from_utf8_lossy(&out).into_owned()
}

fn quoted(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}
