//! Casts a column to its log type, rejecting values that the cast would change.

use std::sync::Arc;

use alluvium_core::schema::{Column, ColumnType, DeclaredType, EpochUnit};
use arrow::array::{
    Array, ArrayRef, AsArray as _, BinaryArray, Int64Array, ListArray, StringArray, StringBuilder,
    StructArray, TimestampMicrosecondArray, new_null_array,
};
use arrow::buffer::{OffsetBuffer, ScalarBuffer};
use arrow::compute::{CastOptions, can_cast_types, cast_with_options};
use arrow::datatypes::{
    DataType, Decimal128Type, FieldRef, Fields, Float32Type, Float64Type, TimeUnit,
    TimestampMicrosecondType, TimestampNanosecondType,
};
use arrow::util::display::{ArrayFormatter, FormatOptions};

use super::cells::{self, BadValue};
use super::conform::conform_columns;
use super::json::{ColumnReader, require_json};
use super::style::ValueStyle;
use super::value_error::{ValueError, ValueErrorKind};
use super::values::{Values, bad_time, clip};
use super::{epoch, nested};
use crate::calendar::Date;
use crate::columns::log_type;
use crate::uuid::{TEXT_BYTES, Uuid};
use crate::zone::Zone;

type CastResult = Result<ArrayRef, Box<ValueError>>;

/// Converts values to the log type of `column`, as an append does. NOT NULL is not checked.
pub fn convert(array: &ArrayRef, column: &Column) -> Result<ArrayRef, BadValue> {
    cast_column(array, column).map_err(|error| BadValue::new(error, column))
}

/// Casts `array` to the log type of `column`.
pub(super) fn cast_column(array: &ArrayRef, column: &Column) -> CastResult {
    if is_padded_key(column) {
        let texts = cast_to(array, &ColumnType::Text, None)?;
        return cells::read_texts(
            ColumnReader::new(column, texts.len()),
            texts.as_string::<i32>(),
            &ValueStyle::STANDARD,
        );
    }
    cast_to(array, &column.column_type, column.options.epoch_unit)
}

/// Returns true for a `CHAR(n)` column of a primary key, whose spaces at the end do not count.
pub(crate) fn is_padded_key(column: &Column) -> bool {
    column.options.is_key
        && column.column_type == ColumnType::Text
        && matches!(column.options.declared, Some(DeclaredType::Char(_)))
}

/// Casts `array` to a log type, with `unit` for numbers that are given as times.
fn cast_to(array: &ArrayRef, column_type: &ColumnType, unit: Option<EpochUnit>) -> CastResult {
    let (found, target) = (array.data_type(), log_type(column_type));
    let unpacked = match found {
        DataType::Null => return Ok(new_null_array(&target, array.len())),
        DataType::Dictionary(_, values) => Some(values.as_ref()),
        DataType::RunEndEncoded(_, values) => Some(values.data_type()),
        DataType::LargeUtf8 | DataType::Utf8View => Some(&DataType::Utf8),
        _ => None,
    };
    if let Some(unpacked) = unpacked {
        return cast_to(&cast(array, unpacked, column_type)?, column_type, unit);
    }
    let is_map = matches!(found, DataType::Map(..));
    match (column_type, &target) {
        (ColumnType::Text, _) => cast_scalar(array, column_type, &target),
        (ColumnType::Json, _) => cast_json(array),
        (ColumnType::Jsonb, _) => read_texts(cast_json(array)?.as_string(), column_type, unit),
        _ if *found == DataType::Utf8 => read_texts(array.as_string(), column_type, unit),
        (ColumnType::List(_), _) if is_map => {
            cast_to(&nested::map_entries(array), column_type, unit)
        }
        (ColumnType::Struct(_), _) if is_map => cast_to(&cast_json(array)?, column_type, unit),
        (ColumnType::List(item), DataType::List(field)) => cast_list(array, item, unit, field),
        (ColumnType::Struct(columns), DataType::Struct(fields)) => {
            cast_struct(array, columns, fields)
        }
        (ColumnType::Uuid, _) if is_binary(found) => {
            uuids_of_bytes(cast(array, &DataType::Binary, column_type)?.as_binary())
        }
        (ColumnType::Timestamp | ColumnType::TimestampTz, _) if found.is_signed_integer() => {
            let numbers = cast(array, &DataType::Int64, column_type)?;
            Ok(Arc::new(timestamps_of(numbers.as_primitive(), unit)?.with_data_type(target)))
        }
        (
            ColumnType::Date | ColumnType::Time | ColumnType::Timestamp | ColumnType::TimestampTz,
            _,
        ) if found.is_numeric() => times_of_numbers(array, column_type, unit),
        (ColumnType::Numeric { precision, .. }, _) => {
            let fitted = cast_scalar(array, column_type, &target)?;
            // Arrow checks decimal precision neither when casting nor when decoding.
            let numbers = fitted.as_primitive::<Decimal128Type>();
            let checked = numbers.null_if_overflow_precision(*precision).with_data_type(target);
            let checked: ArrayRef = Arc::new(checked);
            check_lost(array, &checked, column_type)?;
            Ok(checked)
        }
        _other_scalar => cast_scalar(array, column_type, &target),
    }
}

fn cast_scalar(array: &ArrayRef, column_type: &ColumnType, target: &DataType) -> CastResult {
    let found = array.data_type();
    if found == target {
        return Ok(Arc::clone(array));
    }
    match (found, target) {
        (found, DataType::Binary) if is_binary(found) => cast(array, target, column_type),
        // Round to the nearest float, as PostgreSQL does.
        (found, DataType::Float32 | DataType::Float64) if found.is_numeric() => {
            let fitted = cast(array, target, column_type)?;
            check_float_range(array, &fitted, column_type)?;
            Ok(fitted)
        }
        (found, target) if found.is_numeric() && target.is_numeric() => {
            let fitted = cast(array, target, column_type)?;
            check_same(array, &fitted, column_type)?;
            Ok(fitted)
        }
        (DataType::Date32 | DataType::Date64, DataType::Date32 | DataType::Timestamp(_, _)) => {
            cast(array, target, column_type)
        }
        (DataType::Time32(_) | DataType::Time64(_), DataType::Time64(_)) => {
            cast(array, target, column_type)
        }
        (DataType::Timestamp(unit, _), DataType::Timestamp(_, zone)) => {
            // Arrow stores zoned timestamps in UTC, so changing the zone leaves the values
            // unchanged.
            let plain = DataType::Timestamp(TimeUnit::Microsecond, None);
            let micros = match unit {
                TimeUnit::Nanosecond => floor_to_micros(array),
                TimeUnit::Second | TimeUnit::Millisecond | TimeUnit::Microsecond => {
                    let unzoned = unzoned(array, *unit);
                    cast(&unzoned, &plain, column_type)?
                }
            };
            let micros = micros.as_primitive::<TimestampMicrosecondType>().clone();
            Ok(Arc::new(micros.with_timezone_opt(zone.clone())))
        }
        (DataType::Interval(_) | DataType::Duration(_), DataType::Interval(_)) => {
            cast(array, target, column_type)
        }
        (found, _) => Err(wrong_type(found, column_type)),
    }
}

fn is_binary(data_type: &DataType) -> bool {
    use DataType::{BinaryView, FixedSizeBinary, LargeBinary};
    matches!(data_type, DataType::Binary | LargeBinary | BinaryView | FixedSizeBinary(_))
}

fn wrong_type(found: &DataType, column_type: &ColumnType) -> Box<ValueError> {
    let (found, expected) = (found.to_string(), column_type.to_string());
    ValueError::new(0, ValueErrorKind::Type { found, expected })
}

/// Casts with Arrow and fails on the first value that the target type cannot represent.
fn cast(array: &ArrayRef, target: &DataType, column_type: &ColumnType) -> CastResult {
    if !can_cast_types(array.data_type(), target) {
        return Err(wrong_type(array.data_type(), column_type));
    }
    // A safe cast turns such values into nulls, which identifies the row. An error would not.
    let options = CastOptions { safe: true, ..CastOptions::default() };
    let fitted = cast_with_options(array, target, &options)
        .map_err(|error| ValueError::value(0, error.to_string()))?;
    check_lost(array, &fitted, column_type)?;
    Ok(fitted)
}

/// Fails on the first value that the cast turned into null.
fn check_lost(
    array: &ArrayRef,
    fitted: &ArrayRef,
    column_type: &ColumnType,
) -> Result<(), Box<ValueError>> {
    if array.logical_null_count() == fitted.null_count() {
        return Ok(());
    }
    let nulls = array.logical_nulls();
    let is_lost = |&row: &usize| {
        fitted.is_null(row) && nulls.as_ref().is_none_or(|nulls| nulls.is_valid(row))
    };
    match (0..array.len()).find(is_lost) {
        Some(row) => Err(does_not_fit(array, row, column_type)),
        None => Ok(()),
    }
}

fn does_not_fit(array: &ArrayRef, row: usize, column_type: &ColumnType) -> Box<ValueError> {
    let options = FormatOptions::default();
    let value = ArrayFormatter::try_new(array, &options)
        .and_then(|formatter| formatter.value(row).try_to_string())
        // Formatting fails for an out-of-range time or an unknown time zone.
        .unwrap_or_else(|_| "the value".into());
    ValueError::value(row, format!("{} does not fit {column_type}", clip(&value)))
}

/// Checks that casting back gives the same numbers.
fn check_same(
    array: &ArrayRef,
    fitted: &ArrayRef,
    column_type: &ColumnType,
) -> Result<(), Box<ValueError>> {
    let found = array.data_type();
    let can_differ = match (found, fitted.data_type()) {
        (found, target) if found.is_floating() || is_decimal(found) => found != target,
        // An integer that fits the target integer or decimal type is always exact.
        _ => false,
    };
    if !can_differ {
        return Ok(());
    }
    let back = cast(fitted, found, column_type)?;
    let different = if found.is_floating() {
        let (before, after) = (as_doubles(array, column_type)?, as_doubles(&back, column_type)?);
        let (before, after) =
            (before.as_primitive::<Float64Type>(), after.as_primitive::<Float64Type>());
        (0..before.len()).find(|&row| before.is_valid(row) && before.value(row) != after.value(row))
    } else {
        let is_different = arrow::compute::kernels::cmp::distinct(array, &back)
            .map_err(|error| ValueError::value(0, error.to_string()))?;
        (0..array.len()).find(|&row| is_different.value(row))
    };
    match different {
        Some(row) => Err(does_not_fit(array, row, column_type)),
        None => Ok(()),
    }
}

/// Fails on the first number that became an infinite or a zero `REAL`.
fn check_float_range(
    array: &ArrayRef,
    fitted: &ArrayRef,
    column_type: &ColumnType,
) -> Result<(), Box<ValueError>> {
    let Some(reals) = fitted.as_primitive_opt::<Float32Type>() else { return Ok(()) };
    let doubles = as_doubles(array, column_type)?;
    let is_lost = |(double, real): (Option<f64>, Option<f32>)| {
        double.zip(real).is_some_and(|(double, real)| {
            (real.is_infinite() || real == 0.0) && double != f64::from(real)
        })
    };
    match doubles.as_primitive::<Float64Type>().iter().zip(reals).position(is_lost) {
        Some(row) => Err(does_not_fit(array, row, column_type)),
        None => Ok(()),
    }
}

fn is_decimal(data_type: &DataType) -> bool {
    use DataType::{Decimal32, Decimal64, Decimal128, Decimal256};
    matches!(data_type, Decimal32(..) | Decimal64(..) | Decimal128(..) | Decimal256(..))
}

fn as_doubles(array: &ArrayRef, column_type: &ColumnType) -> CastResult {
    cast(array, &DataType::Float64, column_type)
}

/// Rounds nanoseconds down. Plain division would round times before 1970 up.
fn floor_to_micros(array: &ArrayRef) -> ArrayRef {
    let nanos = array.as_primitive::<TimestampNanosecondType>();
    let micros = nanos.unary::<_, TimestampMicrosecondType>(|nanos| nanos.div_euclid(1_000));
    Arc::new(micros)
}

fn unzoned(array: &ArrayRef, unit: TimeUnit) -> ArrayRef {
    let plain = DataType::Timestamp(unit, None);
    let data = array.to_data().into_builder().data_type(plain).build();
    arrow::array::make_array(data.expect("removing the time zone keeps the layout"))
}

fn read_texts(
    texts: &StringArray,
    column_type: &ColumnType,
    unit: Option<EpochUnit>,
) -> CastResult {
    let reader = ColumnReader::of_type(column_type, unit, texts.len());
    cells::read_texts(reader, texts, &ValueStyle::STANDARD)
}

fn timestamps_of(
    numbers: &Int64Array,
    unit: Option<EpochUnit>,
) -> Result<TimestampMicrosecondArray, Box<ValueError>> {
    let timestamp = |row: usize, number: i64| {
        epoch::of_integer(number, unit, Zone::UTC)
            .map_err(|bad| bad_time(&number.to_string(), "TIMESTAMP", bad).at_row(row))
    };
    let rows = numbers.iter().enumerate();
    rows.map(|(row, number)| number.map(|number| timestamp(row, number)).transpose()).collect()
}

/// Reads numbers like their text in JSON. The text of a float has the fewest digits that identify
/// it, so 1709543700.123 keeps its milliseconds.
fn times_of_numbers(
    array: &ArrayRef,
    column_type: &ColumnType,
    unit: Option<EpochUnit>,
) -> CastResult {
    // Arrow, Avro and Parquet count dates in days.
    let may_be_days =
        *column_type == ColumnType::Date && unit.is_none() && array.data_type().is_integer();
    let texts = cast(array, &DataType::Utf8, column_type)?;
    let mut values = Values::new(column_type, unit, array.len()).expect("a scalar column");
    for (row, digits) in texts.as_string::<i32>().iter().enumerate() {
        let Some(digits) = digits else {
            values.push_null();
            continue;
        };
        let pushed =
            match digits.parse().ok().filter(|days| may_be_days && epoch::DAYS.contains(days)) {
                Some(days) => {
                    values.push_text(&Date::from_days(days).to_string(), &ValueStyle::STANDARD)
                }
                None => values.push_number(digits),
            };
        pushed.map_err(|error| error.at_row(row))?;
    }
    Ok(values.finish())
}

fn uuids_of_bytes(values: &BinaryArray) -> CastResult {
    let mut texts = StringBuilder::with_capacity(values.len(), 0);
    for (row, bytes) in values.iter().enumerate() {
        let Some(bytes) = bytes else {
            texts.append_null();
            continue;
        };
        let uuid = Uuid::from_bytes(bytes).ok_or_else(|| {
            ValueError::value(row, format!("a UUID has 16 bytes, not {}", bytes.len()))
        })?;
        texts.append_value(uuid.encode(&mut [0; TEXT_BYTES]));
    }
    Ok(Arc::new(texts.finish()))
}

/// Checks text, and writes maps, structs and lists as JSON.
fn cast_json(array: &ArrayRef) -> CastResult {
    if array.data_type().is_nested() {
        let texts =
            nested::json_texts(array).map_err(|error| ValueError::value(0, error.to_string()))?;
        return cast_json(&(Arc::new(texts) as ArrayRef));
    }
    let texts = cast_scalar(array, &ColumnType::Json, &DataType::Utf8)?;
    for (row, text) in texts.as_string::<i32>().iter().enumerate() {
        text.map_or(Ok(()), require_json).map_err(|error| error.at_row(row))?;
    }
    Ok(texts)
}

fn cast_list(
    array: &ArrayRef,
    item: &ColumnType,
    unit: Option<EpochUnit>,
    field: &FieldRef,
) -> CastResult {
    let list_type = ColumnType::List(Box::new(item.clone()));
    let item_sent = match array.data_type() {
        DataType::List(sent)
        | DataType::LargeList(sent)
        | DataType::FixedSizeList(sent, _)
        | DataType::ListView(sent)
        | DataType::LargeListView(sent) => sent,
        found => return Err(wrong_type(found, &list_type)),
    };
    let array = cast(array, &DataType::List(Arc::clone(item_sent)), &list_type)?;
    let list: &ListArray = array.as_list();
    let offsets = list.value_offsets();
    let (first, end) = (offsets[0], offsets[list.len()]);
    let sent = list.values().slice(first as usize, (end - first) as usize);
    let items = cast_to(&sent, item, unit).map_err(|error| {
        // The item belongs to the last list that starts at or before it.
        let item_at = error.row as i32 + first;
        let row = offsets[..list.len()].partition_point(|&offset| offset <= item_at) - 1;
        let place = (item_at - offsets[row]) as usize;
        error.item(place).at_row(row)
    })?;
    let offsets: ScalarBuffer<i32> = offsets.iter().map(|offset| offset - first).collect();
    let (field, nulls) = (Arc::clone(field), list.nulls().cloned());
    ListArray::try_new(field, OffsetBuffer::new(offsets), items, nulls)
        .map(|list| Arc::new(list) as ArrayRef)
        .map_err(|error| ValueError::value(0, error.to_string()))
}

fn cast_struct(array: &ArrayRef, columns: &[Column], fields: &Fields) -> CastResult {
    let DataType::Struct(sent) = array.data_type() else {
        return Err(wrong_type(array.data_type(), &ColumnType::Struct(columns.to_vec())));
    };
    let array: &StructArray = array.as_struct();
    let nulls = array.nulls();
    let fitted = conform_columns(columns, sent, array.columns(), array.len(), nulls)?;
    StructArray::try_new_with_length(fields.clone(), fitted, nulls.cloned(), array.len())
        .map(|array| Arc::new(array) as ArrayRef)
        .map_err(|error| ValueError::value(0, error.to_string()))
}
