//! Applies a session's time zone to the `TIMESTAMPTZ` values of a `COPY` that name no offset.

use std::sync::Arc;

use alluvium_formats::rows::array_items;
use alluvium_formats::zone::Zone;
use arrow::array::{Array, ArrayRef, AsArray, ListArray, RecordBatch, TimestampMicrosecondArray};
use arrow::datatypes::{DataType, TimestampMicrosecondType};
use arrow::error::ArrowError;

/// Corrects `batch`, which was converted from the columns of `texts` as if the zone were UTC.
pub(super) fn to_utc(
    batch: RecordBatch,
    texts: &RecordBatch,
    zone: Zone,
) -> Result<RecordBatch, ArrowError> {
    if zone.is_utc() {
        return Ok(batch);
    }
    let (schema, mut columns, _) = batch.into_parts();
    for (field, column) in schema.fields().iter().zip(&mut columns) {
        let Some(texts) = texts.column_by_name(field.name()) else { continue };
        let texts = texts.as_string::<i32>().iter();
        match field.data_type() {
            DataType::Timestamp(_, Some(_)) => {
                let is_local = texts.map(|text| text.is_some_and(|text| !has_offset(text)));
                *column = shifted(column, is_local.collect(), zone);
            }
            DataType::List(item) if matches!(item.data_type(), DataType::Timestamp(_, Some(_))) => {
                let (item, offsets, values, nulls) = column.as_list::<i32>().clone().into_parts();
                let is_local = texts.zip(offsets.lengths()).flat_map(|(text, length)| {
                    // A list in JSON has no such items, and is in UTC like all JSON.
                    let mut items = text.and_then(|it| array_items(it).ok()).unwrap_or_default();
                    items.resize(length, None);
                    items.into_iter().map(|text| text.is_some_and(|text| !has_offset(&text)))
                });
                let values = shifted(&values, is_local.collect(), zone);
                *column = Arc::new(ListArray::try_new(item, offsets, values, nulls)?);
            }
            _ => {}
        }
    }
    RecordBatch::try_new(schema, columns)
}

fn shifted(column: &ArrayRef, is_local: Vec<bool>, zone: Zone) -> ArrayRef {
    let values = column.as_primitive::<TimestampMicrosecondType>().iter().zip(is_local);
    let values =
        values.map(|(at, is_local)| if is_local { at.map(|at| zone.to_utc(at)) } else { at });
    let values: TimestampMicrosecondArray = values.collect();
    Arc::new(values.with_data_type(column.data_type().clone()))
}

/// Returns true if the text of a timestamp has an offset or a zone after its date and time.
fn has_offset(text: &str) -> bool {
    let time = text.trim().split_once([' ', 'T', 't']).map_or("", |(_, time)| time);
    time.contains(['+', '-', 'Z', 'z']) || time.to_ascii_uppercase().ends_with("UTC")
}
