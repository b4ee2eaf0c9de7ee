//! Converts the columns of a Parquet or Arrow file to types that an append accepts.

use std::sync::Arc;

use alluvium_core::schema::ColumnType;
use arrow::array::{
    Array as _, ArrayRef, AsArray as _, BinaryArray, IntervalMonthDayNanoArray, RecordBatch,
    RecordBatchOptions, StringArray, make_array,
};
use arrow::compute::{CastOptions, can_cast_types, cast, cast_with_options};
use arrow::datatypes::{DataType, Field, FieldRef, Float64Type, IntervalMonthDayNano, Schema};
use arrow::error::ArrowError;

use crate::columns::{TYPE_JSON, TYPE_KEY, TYPE_UUID, column_type_of_field};
use crate::uuid::Uuid;

/// The metadata key of an Arrow extension type.
const EXTENSION_KEY: &str = "ARROW:extension:name";
/// The extension type of 16 bytes that are a UUID.
pub(super) const UUID: &str = "arrow.uuid";
/// The extension type of text that is JSON.
pub(super) const JSON: &str = "arrow.json";
/// The extension type of Parquet's intervals: months, days and milliseconds of four bytes each.
pub(super) const INTERVAL: &str = "alluvium.parquet_interval";
/// The size of such an interval.
pub(super) const INTERVAL_BYTES: i32 = 12;

/// Marks a field as having an extension type.
pub(super) fn extended(field: Field, name: &str) -> Field {
    with_entry(field, EXTENSION_KEY, name)
}

/// Returns the fields of a struct, or the one field of a list or a map.
pub(super) fn children(data_type: &DataType) -> &[FieldRef] {
    match data_type {
        DataType::Struct(fields) => fields,
        DataType::List(item)
        | DataType::LargeList(item)
        | DataType::FixedSizeList(item, _)
        | DataType::ListView(item)
        | DataType::LargeListView(item)
        | DataType::Map(item, _) => std::slice::from_ref(item),
        _ => &[],
    }
}

/// Replaces the [`children`] of a type.
pub(super) fn with_children(data_type: &DataType, children: Vec<FieldRef>) -> DataType {
    match (data_type, children.first().cloned()) {
        (DataType::Struct(_), _) => DataType::Struct(children.into()),
        (DataType::List(_), Some(item)) => DataType::List(item),
        (DataType::LargeList(_), Some(item)) => DataType::LargeList(item),
        (DataType::FixedSizeList(_, size), Some(item)) => DataType::FixedSizeList(item, *size),
        (DataType::ListView(_), Some(item)) => DataType::ListView(item),
        (DataType::LargeListView(_), Some(item)) => DataType::LargeListView(item),
        (DataType::Map(_, is_sorted), Some(entries)) => DataType::Map(entries, *is_sorted),
        (other, _) => other.clone(),
    }
}

/// Replaces the extension types of a batch, at any depth, with the types of a stream's log.
pub(super) fn repair(batch: &RecordBatch) -> Result<RecordBatch, ArrowError> {
    let columns = batch.schema_ref().fields().iter().zip(batch.columns());
    let columns = columns.map(|(field, array)| repair_column(field, array));
    batch_of(columns.collect::<Result<_, _>>()?, batch.num_rows())
}

fn repair_column(field: &FieldRef, array: &ArrayRef) -> Result<(FieldRef, ArrayRef), ArrowError> {
    let extension = field.metadata().get(EXTENSION_KEY).map(String::as_str);
    let (array, mark): (ArrayRef, _) = match (extension, field.data_type()) {
        (Some(UUID), DataType::FixedSizeBinary(16)) => {
            let uuids = array.as_fixed_size_binary().iter().map(|it| Uuid::from_bytes(it?));
            let texts: StringArray = uuids.map(|uuid| Some(uuid?.to_string())).collect();
            (Arc::new(texts), Some(TYPE_UUID))
        }
        (Some(INTERVAL), DataType::FixedSizeBinary(INTERVAL_BYTES)) => {
            let intervals = array.as_fixed_size_binary().iter().map(|it| interval(it?));
            (Arc::new(intervals.collect::<IntervalMonthDayNanoArray>()), None)
        }
        (Some(JSON), _) => (Arc::clone(array), Some(TYPE_JSON)),
        (_, nested) if !children(nested).is_empty() => (repair_children(array)?, None),
        _ => return Ok((Arc::clone(field), Arc::clone(array))),
    };
    let field = Field::clone(field).with_data_type(array.data_type().clone());
    let field = mark.into_iter().fold(field, |field, mark| with_entry(field, TYPE_KEY, mark));
    Ok((Arc::new(field), array))
}

fn repair_children(array: &ArrayRef) -> Result<ArrayRef, ArrowError> {
    let data = array.to_data();
    let (mut fields, mut arrays) = (Vec::new(), Vec::new());
    for (field, child) in children(array.data_type()).iter().zip(data.child_data()) {
        let (field, child) = repair_column(field, &make_array(child.clone()))?;
        fields.push(field);
        arrays.push(child.to_data());
    }
    let data_type = with_children(array.data_type(), fields);
    if data_type == *array.data_type() {
        return Ok(Arc::clone(array));
    }
    Ok(make_array(data.into_builder().data_type(data_type).child_data(arrays).build()?))
}

fn interval(bytes: &[u8]) -> Option<IntervalMonthDayNano> {
    let (&[months, days, millis], []) = bytes.as_chunks::<4>() else { return None };
    let nanos = i64::from(u32::from_le_bytes(millis)) * 1_000_000;
    Some(IntervalMonthDayNano::new(i32::from_le_bytes(months), i32::from_le_bytes(days), nanos))
}

fn with_entry(mut field: Field, key: &str, value: &str) -> Field {
    field.metadata_mut().insert(key.into(), value.into());
    field
}

fn batch_of(columns: Vec<(FieldRef, ArrayRef)>, rows: usize) -> Result<RecordBatch, ArrowError> {
    let (fields, arrays): (Vec<_>, Vec<_>) = columns.into_iter().unzip();
    let options = RecordBatchOptions::new().with_row_count(Some(rows));
    RecordBatch::try_new_with_options(Arc::new(Schema::new(fields)), arrays, &options)
}

/// Applies casts that an append would reject, such as number to text, and fails if a value does not
/// fit. The types in a file are often an accident of the tool that wrote it.
pub(in crate::files) fn loosen(
    field: &Field,
    array: &ArrayRef,
    wanted: &Field,
) -> Result<ArrayRef, String> {
    loosen_column(field, array, wanted)
        .map_err(|error| format!("column \"{}\": {error}", wanted.name()))
}

fn loosen_column(field: &Field, array: &ArrayRef, wanted: &Field) -> Result<ArrayRef, ArrowError> {
    let (found, target) = (array.data_type(), wanted.data_type());
    if let DataType::Dictionary(_, values) = found {
        return loosen_column(field, &cast(array, values)?, wanted);
    }
    let is_uuid = |field| column_type_of_field(field) == Some(ColumnType::Uuid);
    let target = match target {
        DataType::Binary if is_uuid(field) && *found == DataType::Utf8 => {
            let uuids = array.as_string::<i32>().iter().map(|text| Some(Uuid::parse(text?)?.0));
            return Ok(Arc::new(uuids.collect::<BinaryArray>()));
        }
        // Arrow would take every number but 0 for true.
        DataType::Boolean if found.is_numeric() => {
            return Ok(Arc::new(number_texts(array)?));
        }
        _ if is_uuid(wanted) || is_left_to_conform(found, wanted) => return Ok(Arc::clone(array)),
        target => target,
    };
    cast_with_options(array, target, &CastOptions { safe: false, ..CastOptions::default() })
}

/// Returns numbers as texts, without the `.0` of floats.
fn number_texts(array: &ArrayRef) -> Result<StringArray, ArrowError> {
    let numbers = cast(array, &DataType::Float64)?;
    let numbers = numbers.as_primitive::<Float64Type>().iter();
    Ok(numbers.map(|number| Some(number?.to_string())).collect())
}

/// Returns true if the column is left to [`crate::rows::conform`], which accepts each value or
/// reports its row. An Arrow cast would truncate numbers, take them all for microseconds, wrap
/// scalars in lists and write nested values in a syntax that is not JSON.
fn is_left_to_conform(found: &DataType, wanted: &Field) -> bool {
    let target = wanted.data_type();
    let is_json = column_type_of_field(wanted).as_ref().is_some_and(ColumnType::is_json);
    found.is_string()
        || found.is_numeric() && (target.is_numeric() || target.is_temporal())
        || found.is_nested() && is_json
        || matches!((found, target), (DataType::Timestamp(..), DataType::Timestamp(..)))
        || target.is_nested()
        || !can_cast_types(found, target)
}
