//! Raw streams, which keep records as they are.

use std::sync::Arc;

use alluvium_core::schema::StreamSchema;
use alluvium_core::schema::topic::headers_type;
use alluvium_formats::columns::{UTC, log_type};
use arrow::array::{
    Array, ArrayRef, AsArray, BinaryArray, ListArray, RecordBatch, StringArray, StructArray,
    TimestampMicrosecondArray,
};
use arrow::buffer::OffsetBuffer;
use arrow::datatypes::{DataType, TimestampMicrosecondType};
use bytes::Bytes;

use super::Record;
use crate::Result;

/// The columns of a raw stream, as `CREATE STREAM` takes them.
pub const COLUMNS: &str =
    "key BYTEA, value BYTEA, headers STRUCT<key TEXT, value BYTEA>[], timestamp TIMESTAMPTZ";

/// Converts the time of a record to microseconds, unless it lies beyond all calendars, as a count
/// of nanoseconds does.
#[must_use]
pub fn micros(ms: i64) -> Option<i64> {
    chrono::DateTime::from_timestamp_millis(ms).map(|time| time.timestamp_micros())
}

/// Converts records to the columns that a raw stream takes. A time without [`micros`] is null.
pub fn rows(schema: &StreamSchema, records: &[Record]) -> Result<RecordBatch> {
    let column = |name: &str| -> ArrayRef {
        let records = records.iter();
        match name {
            "key" => Arc::new(BinaryArray::from_iter(records.map(|it| it.key.as_deref()))),
            "value" => Arc::new(BinaryArray::from_iter(records.map(|it| it.value.as_deref()))),
            "headers" => Arc::new(headers(records.as_slice())),
            _ => {
                let micros = records.map(|it| it.timestamp.and_then(micros));
                Arc::new(TimestampMicrosecondArray::from_iter(micros).with_timezone(UTC))
            }
        }
    };
    let parts = schema.input_columns().filter(|column| column.is_record_part());
    let columns = parts.map(|it| (&it.name, column(&it.name), true));
    Ok(RecordBatch::try_from_iter_with_nullable(columns)?)
}

fn headers(records: &[Record]) -> ListArray {
    let DataType::List(item) = log_type(&headers_type()) else { unreachable!("it is a list") };
    let DataType::Struct(fields) = item.data_type().clone() else { unreachable!("of structs") };
    let all = || records.iter().flat_map(|record| &record.headers);
    let names = StringArray::from_iter(all().map(|(name, _)| Some(name)));
    let values = BinaryArray::from_iter(all().map(|(_, value)| value.as_deref()));
    let items = StructArray::new(fields, vec![Arc::new(names), Arc::new(values)], None);
    let offsets = OffsetBuffer::from_lengths(records.iter().map(|record| record.headers.len()));
    ListArray::new(item, offsets, Arc::new(items), None)
}

/// Fills records from the rows of a raw stream, whose columns have their types in the log.
pub fn fill(records: &mut [Record], rows: &RecordBatch) {
    let column = |name| rows.column_by_name(name);
    let binary = |name| column(name).and_then(|it| it.as_binary_opt::<i32>());
    let (keys, values) = (binary("key"), binary("value"));
    let times =
        column("timestamp").and_then(|it| it.as_primitive_opt::<TimestampMicrosecondType>());
    let headers = column("headers").filter(|it| *it.data_type() == log_type(&headers_type()));
    for (row, record) in records.iter_mut().enumerate() {
        record.key = keys.and_then(|keys| bytes(keys, row));
        record.value = values.and_then(|values| bytes(values, row));
        if let Some(times) = times.filter(|times| times.is_valid(row)) {
            record.timestamp = Some(times.value(row).div_euclid(1_000));
        }
        let Some(lists) = headers.filter(|lists| lists.is_valid(row)) else { continue };
        let (lists, items) = (lists.as_list::<i32>(), lists.as_list::<i32>().values().as_struct());
        let (names, values) = (items.column(0).as_string::<i32>(), items.column(1).as_binary());
        let own = lists.value_offsets()[row] as usize..lists.value_offsets()[row + 1] as usize;
        record.headers = own.map(|at| (names.value(at).to_owned(), bytes(values, at))).collect();
    }
}

fn bytes(column: &BinaryArray, row: usize) -> Option<Bytes> {
    column.is_valid(row).then(|| Bytes::copy_from_slice(column.value(row)))
}
