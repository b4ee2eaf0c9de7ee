//! The Arrow schemas of a stream.
//!
//! | schema | used in | columns |
//! |---|---|---|
//! | log | log entries | the stream's columns |
//! | segment | tails and Parquet files | log, then `_offset`, `_appended_at` |
//! | scan | SQL | log, then `_partition`, `_offset`, `_appended_at` |
//!
//! Text is `Utf8` in the log, which is compact and can be decoded without copying, and `Utf8View`
//! in scans, which the SQL engine computes on (see [`to_scan`]). Types nested in lists and structs
//! are the same in all three schemas and match those of the Parquet reader.

mod hidden;
pub mod offsets;
#[cfg(test)]
mod tests;

use std::collections::HashMap;
use std::sync::Arc;

use alluvium_core::schema::{Column, ColumnType, StreamSchema};
use arrow::datatypes::{DataType, Field, Fields, IntervalUnit, Schema, SchemaRef, TimeUnit};

pub use self::hidden::{to_scan, with_hidden};

/// The hidden column with an event's partition number.
pub const PARTITION: &str = "_partition";
/// The hidden column with an event's offset in its partition.
pub const OFFSET: &str = "_offset";
/// The hidden column with the time at which the partition's owner accepted the event.
pub const APPENDED_AT: &str = "_appended_at";

/// The field metadata key for column types that have no Arrow equivalent.
pub const TYPE_KEY: &str = "alluvium.type";
/// The value of [`TYPE_KEY`] of a JSON column.
pub const TYPE_JSON: &str = "json";
/// The metadata key that a `JSONB` field has besides the mark of JSON, which older clients know.
pub const JSONB_KEY: &str = "alluvium.jsonb";
/// The value of [`JSONB_KEY`] of a stored column.
pub const JSONB_COLUMN: &str = "column";
/// The value of [`JSONB_KEY`] of the result of a function.
pub const JSONB_RESULT: &str = "result";
/// The value of [`TYPE_KEY`] of a UUID column. A list of UUIDs has it on its own field, because the
/// SQL engine loses the metadata of items.
pub const TYPE_UUID: &str = "uuid";

/// The time zone of every `TIMESTAMPTZ` column.
pub const UTC: &str = "UTC";

/// Returns the schema of rows in the log.
#[must_use]
pub fn log_schema(schema: &StreamSchema) -> SchemaRef {
    Arc::new(Schema::new(log_fields(schema)))
}

/// Every field of a table is nullable, because an event that deletes a row has only its key.
fn log_fields(schema: &StreamSchema) -> Vec<Field> {
    let columns = schema.columns().iter();
    columns.map(|it| field(&it.name, &it.column_type, it.nullable || schema.is_table())).collect()
}

/// Returns the schema of rows in tails and segments, given the log schema.
#[must_use]
pub fn segment_schema(log: &SchemaRef) -> SchemaRef {
    let hidden = [offset_field(), appended_at_field()];
    let fields: Vec<_> = log.fields().iter().cloned().chain(hidden.map(Arc::new)).collect();
    Arc::new(Schema::new_with_metadata(fields, log.metadata().clone()))
}

/// Returns the schema in which SQL reads events.
#[must_use]
pub fn scan_schema(schema: &StreamSchema) -> SchemaRef {
    let own = log_fields(schema).into_iter().map(|field| {
        let scan_type = scan_type(field.data_type());
        Arc::new(field.with_data_type(scan_type))
    });
    let hidden =
        [Field::new(PARTITION, DataType::Int32, false), offset_field(), appended_at_field()];
    let fields: Vec<_> = own.chain(hidden.map(Arc::new)).collect();
    Arc::new(Schema::new(fields))
}

/// Returns the columns that a query can name: the scan schema without a table's change columns.
#[must_use]
pub fn query_schema(schema: &StreamSchema) -> SchemaRef {
    let mut fields = scan_schema(schema).fields().to_vec();
    fields.drain(schema.own_columns().len()..schema.columns().len());
    Arc::new(Schema::new(fields))
}

/// Returns the Arrow type of a column in the log.
#[must_use]
pub fn log_type(column_type: &ColumnType) -> DataType {
    match column_type {
        ColumnType::Boolean => DataType::Boolean,
        ColumnType::SmallInt => DataType::Int16,
        ColumnType::Integer => DataType::Int32,
        ColumnType::BigInt => DataType::Int64,
        ColumnType::Real => DataType::Float32,
        ColumnType::Double => DataType::Float64,
        &ColumnType::Numeric { precision, scale } => {
            DataType::Decimal128(precision, i8::try_from(scale).expect("a scale is at most 38"))
        }
        ColumnType::Text | ColumnType::Json | ColumnType::Jsonb | ColumnType::Uuid => {
            DataType::Utf8
        }
        ColumnType::Bytes => DataType::Binary,
        ColumnType::Date => DataType::Date32,
        ColumnType::Time => DataType::Time64(TimeUnit::Microsecond),
        ColumnType::Timestamp => DataType::Timestamp(TimeUnit::Microsecond, None),
        ColumnType::TimestampTz => DataType::Timestamp(TimeUnit::Microsecond, Some(UTC.into())),
        ColumnType::Interval => DataType::Interval(IntervalUnit::MonthDayNano),
        ColumnType::List(item) => DataType::List(Arc::new(item_field(item))),
        ColumnType::Struct(columns) => DataType::Struct(Fields::from(fields(columns))),
    }
}

/// Returns the column type that can hold every value of an Arrow type, if there is one. Used to
/// infer a stream's schema from a file.
#[must_use]
pub fn column_type_of(data_type: &DataType) -> Option<ColumnType> {
    let column_type = match data_type {
        DataType::Boolean => ColumnType::Boolean,
        DataType::Int8 | DataType::Int16 | DataType::UInt8 => ColumnType::SmallInt,
        DataType::Int32 | DataType::UInt16 => ColumnType::Integer,
        DataType::Int64 | DataType::UInt32 => ColumnType::BigInt,
        DataType::UInt64 => ColumnType::Numeric { precision: 20, scale: 0 },
        DataType::Float16 | DataType::Float32 => ColumnType::Real,
        DataType::Float64 => ColumnType::Double,
        DataType::Decimal32(precision, scale)
        | DataType::Decimal64(precision, scale)
        | DataType::Decimal128(precision, scale)
        | DataType::Decimal256(precision, scale) => {
            let scale = u8::try_from(*scale).ok()?;
            if 38 < *precision || *precision < scale {
                return None;
            }
            ColumnType::Numeric { precision: *precision, scale }
        }
        DataType::Utf8 | DataType::LargeUtf8 | DataType::Utf8View => ColumnType::Text,
        DataType::Binary
        | DataType::LargeBinary
        | DataType::BinaryView
        | DataType::FixedSizeBinary(_) => ColumnType::Bytes,
        DataType::Date32 | DataType::Date64 => ColumnType::Date,
        DataType::Time32(_) | DataType::Time64(_) => ColumnType::Time,
        DataType::Timestamp(_, None) => ColumnType::Timestamp,
        DataType::Timestamp(_, Some(_)) => ColumnType::TimestampTz,
        DataType::Interval(_) | DataType::Duration(_) => ColumnType::Interval,
        DataType::Dictionary(_, values) => return column_type_of(values),
        DataType::List(item) | DataType::LargeList(item) | DataType::FixedSizeList(item, _) => {
            ColumnType::List(Box::new(column_type_of_field(item)?))
        }
        DataType::Struct(fields) => {
            let columns = fields.iter().map(|field| {
                let column_type = column_type_of_field(field)?;
                Some(Column::new(field.name().clone(), column_type, field.is_nullable()))
            });
            ColumnType::Struct(columns.collect::<Option<_>>()?)
        }
        // An all-null column has no value type, and the other types have no equivalent.
        DataType::Null
        | DataType::ListView(_)
        | DataType::LargeListView(_)
        | DataType::Union(_, _)
        | DataType::Map(_, _)
        | DataType::RunEndEncoded(_, _) => return None,
    };
    Some(column_type)
}

/// Like [`column_type_of`], but recognizes JSON and UUID columns by their field metadata.
#[must_use]
pub fn column_type_of_field(field: &Field) -> Option<ColumnType> {
    let marked = field.metadata().get(TYPE_KEY).map(String::as_str);
    let json = || {
        if field.metadata().contains_key(JSONB_KEY) { ColumnType::Jsonb } else { ColumnType::Json }
    };
    match (column_type_of(field.data_type())?, marked) {
        (ColumnType::Text, Some(TYPE_JSON)) => Some(json()),
        (ColumnType::List(item), Some(TYPE_JSON)) if *item == ColumnType::Text => {
            Some(ColumnType::List(Box::new(json())))
        }
        (other, Some(TYPE_UUID)) => Some(with_uuids(other)),
        (other, _) => Some(other),
    }
}

/// Like [`column_type_of_field`], but gives a type to the columns of a file that have no
/// equivalent: JSON to a map, and text to a column of nulls or of decimals beyond 38 digits.
#[must_use]
pub fn column_type_of_input(field: &Field) -> Option<ColumnType> {
    let is_stored_as_it_is = |column_type: &ColumnType| log_type(column_type) == *field.data_type();
    if let Some(column_type) = column_type_of_field(field).filter(is_stored_as_it_is) {
        return Some(column_type);
    }
    match field.data_type() {
        DataType::Null => Some(ColumnType::Text),
        DataType::Map(..) => Some(ColumnType::Json),
        DataType::Struct(fields) if fields.is_empty() => Some(ColumnType::Json),
        DataType::Struct(fields) => {
            let column = |field: &Arc<Field>| {
                Some(Column::new(field.name(), column_type_of_input(field)?, true))
            };
            fields.iter().map(column).collect::<Option<_>>().map(ColumnType::Struct)
        }
        DataType::List(item)
        | DataType::LargeList(item)
        | DataType::FixedSizeList(item, _)
        | DataType::ListView(item)
        | DataType::LargeListView(item) => {
            Some(ColumnType::List(Box::new(column_type_of_input(item)?)))
        }
        DataType::RunEndEncoded(_, values) => column_type_of_input(values),
        DataType::Decimal256(..) => column_type_of_field(field).or(Some(ColumnType::Text)),
        _ => column_type_of_field(field),
    }
}

/// Replaces text with UUID, also as the item type of lists.
fn with_uuids(column_type: ColumnType) -> ColumnType {
    if let ColumnType::List(item) = column_type {
        return ColumnType::List(Box::new(with_uuids(*item)));
    }
    if column_type == ColumnType::Text { ColumnType::Uuid } else { column_type }
}

fn fields(columns: &[Column]) -> Vec<Field> {
    columns.iter().map(|column| field(&column.name, &column.column_type, column.nullable)).collect()
}

/// Returns the field of a column in the log.
#[must_use]
pub fn field(name: &str, column_type: &ColumnType, nullable: bool) -> Field {
    let mut innermost = column_type;
    while let ColumnType::List(item) = innermost {
        innermost = item;
    }
    let field = item_field(column_type).with_name(name).with_nullable(nullable);
    if *innermost == ColumnType::Uuid { marked(field, TYPE_UUID) } else { field }
}

fn item_field(item: &ColumnType) -> Field {
    let field = Field::new_list_field(log_type(item), true);
    let mut field = if item.is_json() { marked(field, TYPE_JSON) } else { field };
    if *item == ColumnType::Jsonb {
        field.metadata_mut().insert(JSONB_KEY.into(), JSONB_COLUMN.into());
    }
    field
}

fn marked(field: Field, mark: &str) -> Field {
    field.with_metadata(HashMap::from([(TYPE_KEY.into(), mark.into())]))
}

fn offset_field() -> Field {
    Field::new(OFFSET, DataType::Int64, false)
}

fn appended_at_field() -> Field {
    Field::new(APPENDED_AT, log_type(&ColumnType::TimestampTz), false)
}

/// Returns the type in which SQL reads a column of the log.
#[must_use]
pub fn scan_type(log_type: &DataType) -> DataType {
    match log_type {
        DataType::Utf8 => DataType::Utf8View,
        DataType::Binary => DataType::BinaryView,
        other => other.clone(),
    }
}
