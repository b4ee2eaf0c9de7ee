//! Exact column statistics of a segment.
//!
//! They come from the Parquet writer, are merged without rereading events, and are stored in the
//! manifest in a custom encoding. Queries compute `min` and `max` from them, so a bound is omitted
//! if it is inexact or its type has no useful order.

use std::cmp::Ordering;
use std::sync::Arc;

use alluvium_core::codec::{Malformed, Reader, Writer};
use arrow::array::{
    Array, ArrayRef, AsArray, BinaryArray, BooleanArray, Date32Array, Decimal128Array,
    Float32Array, Float64Array, Int16Array, Int32Array, Int64Array, StringArray,
    Time64MicrosecondArray, TimestampMicrosecondArray, make_comparator,
};
use arrow::compute::SortOptions;
use arrow::datatypes::{
    DataType, Date32Type, Decimal128Type, Float32Type, Float64Type, Int16Type, Int32Type,
    Int64Type, Time64MicrosecondType, TimeUnit, TimestampMicrosecondType,
};

/// Maximum length of a string or binary bound. Longer bounds are omitted, because the manifest is
/// always read in full.
const BOUND_BYTES_MAX: usize = 256;

/// Statistics of one column.
#[derive(Clone, Debug)]
pub struct ColumnStatistics {
    /// The column name.
    pub name: String,
    /// The minimum, as a one-row array of the column's type. `None` if all values are null, the
    /// bound is too long, any value is NaN, or the type is unordered.
    pub min: Option<ArrayRef>,
    /// The maximum, with the same conventions as `min`.
    pub max: Option<ArrayRef>,
    /// The number of nulls.
    pub null_count: u64,
}

/// True if bounds are stored for this type.
pub(crate) fn has_bounds(data_type: &DataType) -> bool {
    matches!(
        data_type,
        DataType::Boolean
            | DataType::Int16
            | DataType::Int32
            | DataType::Int64
            | DataType::Float32
            | DataType::Float64
            | DataType::Decimal128(_, _)
            | DataType::Utf8
            | DataType::Binary
            | DataType::Date32
            | DataType::Time64(TimeUnit::Microsecond)
            | DataType::Timestamp(TimeUnit::Microsecond, _)
    )
}

/// Returns the minimum (`Less`) or maximum (`Greater`) of an array as a one-row array, or `None` if
/// there is none or it is unusable as a bound.
pub(crate) fn extreme(values: &ArrayRef, wanted: Ordering) -> Option<ArrayRef> {
    let compare = make_comparator(values, values, SortOptions::default()).ok()?;
    let mut best = None;
    for row in (0..values.len()).filter(|&row| values.is_valid(row)) {
        match best {
            Some(found) if compare(row, found) != wanted => {}
            Some(_) | None => best = Some(row),
        }
    }
    let bound = values.slice(best?, 1);
    is_useful(&bound).then_some(bound)
}

/// Merges the statistics of several files, each with its number of rows. Returns `None` if their
/// columns differ.
pub(crate) fn merge(parts: &[(u64, &[ColumnStatistics])]) -> Option<Vec<ColumnStatistics>> {
    let ((_, first), _) = parts.split_first()?;
    let mut merged = Vec::with_capacity(first.len());
    for (index, column) in first.iter().enumerate() {
        let mut same = Vec::with_capacity(parts.len());
        let mut null_count = 0;
        for (row_count, part) in parts {
            let other = part.get(index).filter(|other| other.name == column.name)?;
            null_count += other.null_count;
            // A column of nulls has no bounds, but does not invalidate those of the others.
            if other.null_count != *row_count {
                same.push(other);
            }
        }
        merged.push(ColumnStatistics {
            name: column.name.clone(),
            min: merge_bounds(&same, |column| &column.min, Ordering::Less),
            max: merge_bounds(&same, |column| &column.max, Ordering::Greater),
            null_count,
        });
    }
    Some(merged)
}

fn merge_bounds(
    columns: &[&ColumnStatistics],
    bound: impl Fn(&ColumnStatistics) -> &Option<ArrayRef>,
    wanted: Ordering,
) -> Option<ArrayRef> {
    // A file without a bound may contain any value.
    let bounds: Option<Vec<&dyn Array>> =
        columns.iter().map(|column| bound(column).as_deref()).collect();
    let bounds = arrow::compute::concat(&bounds?).ok()?;
    extreme(&bounds, wanted)
}

fn is_useful(bound: &ArrayRef) -> bool {
    match bound.data_type() {
        DataType::Float32 => !bound.as_primitive::<Float32Type>().value(0).is_nan(),
        DataType::Float64 => !bound.as_primitive::<Float64Type>().value(0).is_nan(),
        DataType::Utf8 => bound.as_string::<i32>().value(0).len() <= BOUND_BYTES_MAX,
        DataType::Binary => bound.as_binary::<i32>().value(0).len() <= BOUND_BYTES_MAX,
        // All other types in `has_bounds` are small and ordered.
        other => has_bounds(other),
    }
}

/// Encodes the statistics of a column:
///
/// ```text
/// name text | nulls u64 | type u8 (0: no bounds) | type parameters | optional min | optional max
/// ```
pub(crate) fn encode(column: &ColumnStatistics, row: &mut Writer) {
    row.text(&column.name);
    row.u64(column.null_count);
    let Some(example) = column.min.as_ref().or(column.max.as_ref()) else {
        row.u8(NO_BOUNDS);
        return;
    };
    encode_type(example.data_type(), row);
    for bound in [&column.min, &column.max] {
        row.flag(bound.is_some());
        if let Some(bound) = bound {
            encode_value(bound, row);
        }
    }
}

/// Decodes the output of [`encode`].
pub(crate) fn decode(row: &mut Reader<'_>) -> Result<ColumnStatistics, Malformed> {
    let name = row.text()?.to_owned();
    let null_count = row.u64()?;
    let Some(data_type) = decode_type(row)? else {
        return Ok(ColumnStatistics { name, min: None, max: None, null_count });
    };
    let min = if row.flag()? { Some(decode_value(&data_type, row)?) } else { None };
    let max = if row.flag()? { Some(decode_value(&data_type, row)?) } else { None };
    Ok(ColumnStatistics { name, min, max, null_count })
}

/// The minimum length of the output of [`encode`].
pub(crate) const ENCODED_BYTES_MIN: usize = 4 + 8 + 1;

const NO_BOUNDS: u8 = 0;
const BOOLEAN: u8 = 1;
const INT16: u8 = 2;
const INT32: u8 = 3;
const INT64: u8 = 4;
const FLOAT32: u8 = 5;
const FLOAT64: u8 = 6;
const DECIMAL128: u8 = 7;
const UTF8: u8 = 8;
const BINARY: u8 = 9;
const DATE32: u8 = 10;
const TIME64: u8 = 11;
const TIMESTAMP: u8 = 12;

fn encode_type(data_type: &DataType, row: &mut Writer) {
    match data_type {
        DataType::Boolean => row.u8(BOOLEAN),
        DataType::Int16 => row.u8(INT16),
        DataType::Int32 => row.u8(INT32),
        DataType::Int64 => row.u8(INT64),
        DataType::Float32 => row.u8(FLOAT32),
        DataType::Float64 => row.u8(FLOAT64),
        DataType::Decimal128(precision, scale) => {
            row.u8(DECIMAL128);
            row.u8(*precision);
            row.u8(scale.cast_unsigned());
        }
        DataType::Utf8 => row.u8(UTF8),
        DataType::Binary => row.u8(BINARY),
        DataType::Date32 => row.u8(DATE32),
        DataType::Time64(_) => row.u8(TIME64),
        DataType::Timestamp(_, zone) => {
            row.u8(TIMESTAMP);
            row.flag(zone.is_some());
            if let Some(zone) = zone {
                row.text(zone);
            }
        }
        other => unreachable!("bounds are not stored for {other}"),
    }
}

fn decode_type(row: &mut Reader<'_>) -> Result<Option<DataType>, Malformed> {
    let at = row.position();
    Ok(Some(match row.u8()? {
        NO_BOUNDS => return Ok(None),
        BOOLEAN => DataType::Boolean,
        INT16 => DataType::Int16,
        INT32 => DataType::Int32,
        INT64 => DataType::Int64,
        FLOAT32 => DataType::Float32,
        FLOAT64 => DataType::Float64,
        DECIMAL128 => DataType::Decimal128(row.u8()?, row.u8()?.cast_signed()),
        UTF8 => DataType::Utf8,
        BINARY => DataType::Binary,
        DATE32 => DataType::Date32,
        TIME64 => DataType::Time64(TimeUnit::Microsecond),
        TIMESTAMP => {
            let zone = if row.flag()? { Some(row.text()?.into()) } else { None };
            DataType::Timestamp(TimeUnit::Microsecond, zone)
        }
        found => {
            let found = u64::from(found);
            return Err(Malformed::Unknown { what: "type of a bound", found, at });
        }
    }))
}

fn encode_value(value: &ArrayRef, row: &mut Writer) {
    match value.data_type() {
        DataType::Boolean => row.flag(value.as_boolean().value(0)),
        DataType::Int16 => row.u16(value.as_primitive::<Int16Type>().value(0).cast_unsigned()),
        DataType::Int32 => row.u32(value.as_primitive::<Int32Type>().value(0).cast_unsigned()),
        DataType::Int64 => row.i64(value.as_primitive::<Int64Type>().value(0)),
        DataType::Float32 => row.u32(value.as_primitive::<Float32Type>().value(0).to_bits()),
        DataType::Float64 => row.u64(value.as_primitive::<Float64Type>().value(0).to_bits()),
        DataType::Decimal128(_, _) => {
            row.raw(&value.as_primitive::<Decimal128Type>().value(0).to_le_bytes());
        }
        DataType::Utf8 => row.text(value.as_string::<i32>().value(0)),
        DataType::Binary => row.bytes(value.as_binary::<i32>().value(0)),
        DataType::Date32 => row.u32(value.as_primitive::<Date32Type>().value(0).cast_unsigned()),
        DataType::Time64(_) => row.i64(value.as_primitive::<Time64MicrosecondType>().value(0)),
        DataType::Timestamp(_, _) => {
            row.i64(value.as_primitive::<TimestampMicrosecondType>().value(0));
        }
        other => unreachable!("bounds are not stored for {other}"),
    }
}

fn decode_value(data_type: &DataType, row: &mut Reader<'_>) -> Result<ArrayRef, Malformed> {
    Ok(match data_type {
        DataType::Boolean => Arc::new(BooleanArray::from(vec![row.flag()?])),
        DataType::Int16 => Arc::new(Int16Array::from(vec![row.u16()?.cast_signed()])),
        DataType::Int32 => Arc::new(Int32Array::from(vec![row.u32()?.cast_signed()])),
        DataType::Int64 => Arc::new(Int64Array::from(vec![row.i64()?])),
        DataType::Float32 => Arc::new(Float32Array::from(vec![f32::from_bits(row.u32()?)])),
        DataType::Float64 => Arc::new(Float64Array::from(vec![f64::from_bits(row.u64()?)])),
        DataType::Decimal128(precision, scale) => {
            let bytes = row.raw(16)?.try_into().expect("16 bytes");
            let value = Decimal128Array::from(vec![i128::from_le_bytes(bytes)]);
            let value = value.with_precision_and_scale(*precision, *scale);
            Arc::new(value.map_err(|error| Malformed::inconsistent(error.to_string()))?)
        }
        DataType::Utf8 => Arc::new(StringArray::from(vec![row.text()?])),
        DataType::Binary => Arc::new(BinaryArray::from(vec![row.bytes()?])),
        DataType::Date32 => Arc::new(Date32Array::from(vec![row.u32()?.cast_signed()])),
        DataType::Time64(_) => Arc::new(Time64MicrosecondArray::from(vec![row.i64()?])),
        DataType::Timestamp(_, zone) => {
            let value = TimestampMicrosecondArray::from(vec![row.i64()?]);
            Arc::new(value.with_timezone_opt(zone.clone()))
        }
        other => unreachable!("bounds are not stored for {other}"),
    })
}
