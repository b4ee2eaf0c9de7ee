//! Single values, for statements on one row.
//!
//! An Arrow array takes several allocations, whatever its length. Rows of values therefore become a
//! batch only where one is stored, and then together with those of concurrent statements.

pub mod row_format;
pub mod rules;

use std::cmp::Ordering;
use std::sync::Arc;

use alluvium_core::routing::KeyBytes;
use arrow::array::{
    Array, ArrayRef, AsArray as _, BinaryArray, BinaryViewArray, BooleanArray, ListArray,
    PrimitiveArray, RecordBatch, StringArray, StringViewArray, StructArray, new_null_array,
};
use arrow::buffer::{NullBuffer, OffsetBuffer};
use arrow::compute::{SortOptions, cast, concat};
use arrow::datatypes::{
    ArrowPrimitiveType, DataType, Date32Type, Decimal128Type, FieldRef, Fields, Float32Type,
    Float64Type, Int16Type, Int32Type, Int64Type, IntervalMonthDayNano, IntervalMonthDayNanoType,
    IntervalUnit, SchemaRef, Time64MicrosecondType, TimeUnit, TimestampMicrosecondType,
};
use arrow::error::ArrowError;

/// The most items in all lists of a plain value. More take much less memory as an Arrow array.
pub const LIST_ITEMS_MAX: usize = 4_096;

/// The value of a column. All but [`Value::Other`] are *plain*.
#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    /// The null of any type.
    Null,
    /// `BOOLEAN`
    Boolean(bool),
    /// `SMALLINT`
    SmallInt(i16),
    /// `INTEGER`
    Integer(i32),
    /// `BIGINT`
    BigInt(i64),
    /// `REAL`
    Real(f32),
    /// `DOUBLE PRECISION`
    Double(f64),
    /// `NUMERIC`, as its unscaled value, its precision and its scale.
    Numeric(i128, u8, i8),
    /// Any type that is stored as text.
    Text(String),
    /// `BYTEA`
    Bytes(Vec<u8>),
    /// Days since 1970.
    Date(i32),
    /// Microseconds since midnight.
    Time(i64),
    /// Microseconds since 1970.
    Timestamp(i64),
    /// Microseconds since 1970 in UTC.
    TimestampTz(i64),
    /// `INTERVAL`
    Interval(IntervalMonthDayNano),
    /// A list of plain values.
    List(Vec<Value>),
    /// A struct of plain values, each with its field.
    Struct(Vec<(FieldRef, Value)>),
    /// Any other value, as the only element of an array.
    Other(ArrayRef),
}

/// Returns true if the values of a type are plain, except for long lists.
#[must_use]
pub fn is_plain(data_type: &DataType) -> bool {
    match data_type {
        DataType::List(item) => is_plain(item.data_type()),
        DataType::Struct(fields) => fields.iter().all(|field| is_plain(field.data_type())),
        other => is_ordered(other) || *other == DataType::Interval(IntervalUnit::MonthDayNano),
    }
}

/// Returns true if the values of a type are plain, and can be compared and be used as keys.
#[must_use]
pub fn is_ordered(data_type: &DataType) -> bool {
    use DataType::{Binary, BinaryView, Boolean, Date32, Decimal128, Time64, Timestamp};
    use DataType::{Float32, Float64, Int16, Int32, Int64, Utf8, Utf8View};
    matches!(data_type, Boolean | Int16 | Int32 | Int64 | Float32 | Float64 | Decimal128(..))
        || matches!(data_type, Utf8 | Utf8View | Binary | BinaryView | Date32)
        || matches!(data_type, Time64(TimeUnit::Microsecond) | Timestamp(TimeUnit::Microsecond, _))
}

impl Value {
    /// Copies a value out of an array.
    #[must_use]
    pub fn at(array: &dyn Array, row: usize) -> Value {
        if array.is_null(row) {
            return Value::Null;
        }
        match array.data_type() {
            DataType::Boolean => Value::Boolean(array.as_boolean().value(row)),
            DataType::Int16 => Value::SmallInt(array.as_primitive::<Int16Type>().value(row)),
            DataType::Int32 => Value::Integer(array.as_primitive::<Int32Type>().value(row)),
            DataType::Int64 => Value::BigInt(array.as_primitive::<Int64Type>().value(row)),
            DataType::Float32 => Value::Real(array.as_primitive::<Float32Type>().value(row)),
            DataType::Float64 => Value::Double(array.as_primitive::<Float64Type>().value(row)),
            &DataType::Decimal128(precision, scale) => {
                Value::Numeric(array.as_primitive::<Decimal128Type>().value(row), precision, scale)
            }
            DataType::Utf8 => Value::Text(array.as_string::<i32>().value(row).into()),
            DataType::Utf8View => Value::Text(array.as_string_view().value(row).into()),
            DataType::Binary => Value::Bytes(array.as_binary::<i32>().value(row).into()),
            DataType::BinaryView => Value::Bytes(array.as_binary_view().value(row).into()),
            DataType::Date32 => Value::Date(array.as_primitive::<Date32Type>().value(row)),
            DataType::Time64(TimeUnit::Microsecond) => {
                Value::Time(array.as_primitive::<Time64MicrosecondType>().value(row))
            }
            DataType::Timestamp(TimeUnit::Microsecond, zone) => {
                let micros = array.as_primitive::<TimestampMicrosecondType>().value(row);
                if zone.is_some() { Value::TimestampTz(micros) } else { Value::Timestamp(micros) }
            }
            DataType::Interval(IntervalUnit::MonthDayNano) => {
                Value::Interval(array.as_primitive::<IntervalMonthDayNanoType>().value(row))
            }
            other => {
                let mut room = LIST_ITEMS_MAX;
                let nested = is_plain(other).then(|| Value::nested_at(array, row, &mut room));
                nested.flatten().unwrap_or_else(|| Value::Other(array.slice(row, 1)))
            }
        }
    }

    /// Copies a value of a plain type, unless its lists have more than `room` items.
    fn nested_at(array: &dyn Array, row: usize, room: &mut usize) -> Option<Value> {
        match array.data_type() {
            DataType::List(_) if array.is_valid(row) => {
                let items = array.as_list::<i32>().value(row);
                *room = room.checked_sub(items.len())?;
                let items = (0..items.len()).map(|item| Value::nested_at(&items, item, room));
                items.collect::<Option<_>>().map(Value::List)
            }
            DataType::Struct(fields) if array.is_valid(row) => {
                let members =
                    fields.iter().zip(array.as_struct().columns()).map(|(field, column)| {
                        Some((Arc::clone(field), Value::nested_at(column, row, room)?))
                    });
                members.collect::<Option<_>>().map(Value::Struct)
            }
            _ => Some(Value::at(array, row)),
        }
    }

    /// Returns true if an array has this value in a row. As in a key, floats must have equal bits.
    #[must_use]
    pub fn is_at(&self, array: &dyn Array, row: usize) -> bool {
        if let (Value::Text(text), Some(texts)) = (self, array.as_string_view_opt()) {
            return texts.is_valid(row) && texts.value(row) == text;
        }
        if let (Value::Bytes(bytes), Some(all)) = (self, array.as_binary_view_opt()) {
            return all.is_valid(row) && all.value(row) == bytes;
        }
        match (self, Value::at(array, row)) {
            (Value::Real(one), Value::Real(other)) => one.to_bits() == other.to_bits(),
            (Value::Double(one), Value::Double(other)) => one.to_bits() == other.to_bits(),
            (one, other) => *one == other,
        }
    }

    /// Compares values of one [ordered](is_ordered) type as `ORDER BY` does. Others count as equal.
    #[must_use]
    pub fn compare(&self, other: &Value, options: SortOptions) -> Ordering {
        let null = if options.nulls_first { Ordering::Less } else { Ordering::Greater };
        // NaN is the largest float, and both zeros are equal.
        let floats = |one: f64, other: f64| {
            one.partial_cmp(&other).unwrap_or_else(|| one.is_nan().cmp(&other.is_nan()))
        };
        let ascending = match (self, other) {
            (Value::Null, Value::Null) => Ordering::Equal,
            (Value::Null, _) => return null,
            (_, Value::Null) => return null.reverse(),
            (Value::Boolean(one), Value::Boolean(other)) => one.cmp(other),
            (Value::SmallInt(one), Value::SmallInt(other)) => one.cmp(other),
            (Value::Integer(one), Value::Integer(other))
            | (Value::Date(one), Value::Date(other)) => one.cmp(other),
            (Value::BigInt(one), Value::BigInt(other))
            | (Value::Time(one), Value::Time(other))
            | (Value::Timestamp(one), Value::Timestamp(other))
            | (Value::TimestampTz(one), Value::TimestampTz(other)) => one.cmp(other),
            (Value::Real(one), Value::Real(other)) => floats((*one).into(), (*other).into()),
            (Value::Double(one), Value::Double(other)) => floats(*one, *other),
            (Value::Numeric(one, ..), Value::Numeric(other, ..)) => one.cmp(other),
            (Value::Text(one), Value::Text(other)) => one.cmp(other),
            (Value::Bytes(one), Value::Bytes(other)) => one.cmp(other),
            _ => Ordering::Equal,
        };
        if options.descending { ascending.reverse() } else { ascending }
    }

    /// Returns true if the value is plain, and an array of this type could have it.
    #[must_use]
    pub fn has_type(&self, data_type: &DataType) -> bool {
        match (self, data_type) {
            (Value::Numeric(_, precision, scale), _) => {
                *data_type == DataType::Decimal128(*precision, *scale)
            }
            (Value::List(items), DataType::List(field)) => {
                items.iter().all(|item| item.has_type(field.data_type()))
            }
            (Value::Struct(members), DataType::Struct(fields)) => {
                members.len() == fields.len()
                    && members.iter().zip(fields).all(|((own, value), field)| {
                        own.name() == field.name() && value.has_type(field.data_type())
                    })
            }
            (Value::Null, _)
            | (Value::Boolean(_), DataType::Boolean)
            | (Value::SmallInt(_), DataType::Int16)
            | (Value::Integer(_), DataType::Int32)
            | (Value::BigInt(_), DataType::Int64)
            | (Value::Real(_), DataType::Float32)
            | (Value::Double(_), DataType::Float64)
            | (Value::Text(_), DataType::Utf8 | DataType::Utf8View)
            | (Value::Bytes(_), DataType::Binary | DataType::BinaryView)
            | (Value::Date(_), DataType::Date32)
            | (Value::Time(_), DataType::Time64(TimeUnit::Microsecond))
            | (Value::Interval(_), DataType::Interval(IntervalUnit::MonthDayNano))
            | (Value::Timestamp(_), DataType::Timestamp(TimeUnit::Microsecond, None))
            | (Value::TimestampTz(_), DataType::Timestamp(TimeUnit::Microsecond, Some(_))) => true,
            _ => false,
        }
    }
}

/// Returns the values of the first `width` columns in a row.
#[must_use]
pub fn row_of(batch: &RecordBatch, row: usize, width: usize) -> Vec<Value> {
    batch.columns()[..width].iter().map(|column| Value::at(column, row)).collect()
}

/// Returns about the size that a row has in a batch.
#[must_use]
pub fn row_bytes(row: &[Value]) -> usize {
    row.iter().map(value_bytes).sum()
}

fn value_bytes(value: &Value) -> usize {
    match value {
        Value::Null | Value::Boolean(_) => 1,
        Value::SmallInt(_) => 2,
        Value::Integer(_) | Value::Real(_) | Value::Date(_) => 4,
        Value::BigInt(_)
        | Value::Double(_)
        | Value::Time(_)
        | Value::Timestamp(_)
        | Value::TimestampTz(_) => 8,
        Value::Numeric(..) | Value::Interval(_) => 16,
        Value::Text(text) => 4 + text.len(),
        Value::Bytes(bytes) => 4 + bytes.len(),
        Value::List(items) => 4 + row_bytes(items),
        Value::Struct(members) => members.iter().map(|(_, member)| value_bytes(member)).sum(),
        Value::Other(array) => crate::rows::own_column_bytes(array),
    }
}

/// Returns the hash that [`crate::rows::key_hashes`] gives a key, if its types are all ordered.
#[must_use]
pub fn key_hash(key: &[Value]) -> Option<u64> {
    let mut bytes = KeyBytes::new();
    for value in key {
        match value {
            Value::Null => bytes.push_null(),
            Value::Boolean(flag) => bytes.push_bool(*flag),
            Value::SmallInt(number) => bytes.push_i64((*number).into()),
            Value::Integer(number) | Value::Date(number) => bytes.push_i64((*number).into()),
            Value::BigInt(number)
            | Value::Time(number)
            | Value::Timestamp(number)
            | Value::TimestampTz(number) => {
                bytes.push_i64(*number);
            }
            Value::Real(number) => bytes.push_f64((*number).into()),
            Value::Double(number) => bytes.push_f64(*number),
            Value::Numeric(units, _, scale) => bytes.push_i128(*units, (*scale).try_into().ok()?),
            Value::Text(text) => bytes.push_text(text),
            Value::Bytes(value) => bytes.push_bytes(value),
            Value::Interval(_) | Value::List(_) | Value::Struct(_) | Value::Other(_) => {
                return None;
            }
        }
    }
    Some(alluvium_core::routing::hash(bytes.as_slice()))
}

/// Builds a batch, which needs a row unless all its columns are plain. A row that is too short
/// ends with nulls.
///
/// # Errors
/// Fails if a value does not fit its column.
pub fn batch_of(schema: &SchemaRef, rows: &[&[Value]]) -> Result<RecordBatch, ArrowError> {
    let columns = schema.fields().iter().enumerate().map(|(column, field)| {
        let values = rows.iter().map(|row| row.get(column).unwrap_or(&Value::Null));
        array_of(field.data_type(), &Vec::from_iter(values))
    });
    RecordBatch::try_new(Arc::clone(schema), columns.collect::<Result<_, _>>()?)
}

/// Builds one column of such a batch.
///
/// # Errors
/// Fails if a value does not fit the type.
pub fn array_of(data_type: &DataType, values: &[&Value]) -> Result<ArrayRef, ArrowError> {
    let mismatch = || ArrowError::CastError(format!("a value is not of type {data_type}"));
    if !is_plain(data_type) || values.iter().any(|value| matches!(value, Value::Other(_))) {
        let arrays = values.iter().map(|value| match value {
            Value::Null => Ok(new_null_array(data_type, 1)),
            Value::Other(array) => cast(array, data_type),
            plain if is_plain(data_type) => array_of(data_type, &[plain]),
            _ => Err(mismatch()),
        });
        let arrays = arrays.collect::<Result<Vec<_>, _>>()?;
        return concat(&Vec::from_iter(arrays.iter().map(AsRef::as_ref)));
    }
    if !values.iter().all(|value| value.has_type(data_type)) {
        return Err(mismatch());
    }

    // Each value is now null, or has the one variant of this type.
    macro_rules! contents {
        ($pattern:pat => $content:expr) => {
            values.iter().map(|value| if let $pattern = value { Some($content) } else { None })
        };
    }
    Ok(match data_type {
        DataType::Boolean => {
            Arc::new(BooleanArray::from_iter(contents!(Value::Boolean(it) => *it)))
        }
        DataType::Utf8 => {
            Arc::new(StringArray::from(Vec::from_iter(contents!(Value::Text(it) => it.as_str()))))
        }
        DataType::Utf8View => {
            Arc::new(StringViewArray::from_iter(contents!(Value::Text(it) => it)))
        }
        DataType::Binary => {
            Arc::new(BinaryArray::from(Vec::from_iter(contents!(Value::Bytes(it) => &it[..]))))
        }
        DataType::BinaryView => {
            Arc::new(BinaryViewArray::from_iter(contents!(Value::Bytes(it) => it)))
        }
        DataType::List(item) => {
            lists(item, &Vec::from_iter(contents!(Value::List(it) => &it[..])))?
        }
        DataType::Struct(fields) => {
            structs(fields, &Vec::from_iter(contents!(Value::Struct(it) => &it[..])))?
        }
        DataType::Int16 => numbers::<Int16Type>(data_type, contents!(Value::SmallInt(it) => *it)),
        DataType::Int32 => numbers::<Int32Type>(data_type, contents!(Value::Integer(it) => *it)),
        DataType::Int64 => numbers::<Int64Type>(data_type, contents!(Value::BigInt(it) => *it)),
        DataType::Float32 => numbers::<Float32Type>(data_type, contents!(Value::Real(it) => *it)),
        DataType::Float64 => numbers::<Float64Type>(data_type, contents!(Value::Double(it) => *it)),
        DataType::Date32 => numbers::<Date32Type>(data_type, contents!(Value::Date(it) => *it)),
        DataType::Decimal128(..) => {
            numbers::<Decimal128Type>(data_type, contents!(Value::Numeric(it, ..) => *it))
        }
        DataType::Time64(_) => {
            numbers::<Time64MicrosecondType>(data_type, contents!(Value::Time(it) => *it))
        }
        DataType::Interval(_) => {
            numbers::<IntervalMonthDayNanoType>(data_type, contents!(Value::Interval(it) => *it))
        }
        _timestamp => numbers::<TimestampMicrosecondType>(
            data_type,
            contents!(Value::Timestamp(it) | Value::TimestampTz(it) => *it),
        ),
    })
}

fn lists(item: &FieldRef, lists: &[Option<&[Value]>]) -> Result<ArrayRef, ArrowError> {
    let offsets = OffsetBuffer::from_lengths(lists.iter().map(|list| list.map_or(0, <[_]>::len)));
    let items = Vec::from_iter(lists.iter().flatten().copied().flatten());
    let items = array_of(item.data_type(), &items)?;
    let nulls = NullBuffer::from_iter(lists.iter().map(Option::is_some));
    let nulls = (nulls.null_count() != 0).then_some(nulls);
    Ok(Arc::new(ListArray::try_new(Arc::clone(item), offsets, items, nulls)?))
}

fn structs(
    fields: &Fields,
    structs: &[Option<&[(FieldRef, Value)]>],
) -> Result<ArrayRef, ArrowError> {
    let columns = fields.iter().enumerate().map(|(index, field)| {
        let values = structs.iter().map(|it| it.map_or(&Value::Null, |members| &members[index].1));
        array_of(field.data_type(), &Vec::from_iter(values))
    });
    let columns = columns.collect::<Result<_, _>>()?;
    let nulls = NullBuffer::from_iter(structs.iter().map(Option::is_some));
    let nulls = (nulls.null_count() != 0).then_some(nulls);
    Ok(Arc::new(StructArray::try_new_with_length(fields.clone(), columns, nulls, structs.len())?))
}

/// Builds an array, which has a null mask only if it needs one.
fn numbers<T: ArrowPrimitiveType>(
    data_type: &DataType,
    values: impl Iterator<Item = Option<T::Native>> + Clone,
) -> ArrayRef {
    let has_nulls = values.clone().any(|value| value.is_none());
    let nulls = has_nulls.then(|| values.clone().map(|value| value.is_some()).collect());
    let values = Vec::from_iter(values.map(Option::unwrap_or_default));
    Arc::new(PrimitiveArray::<T>::new(values.into(), nulls).with_data_type(data_type.clone()))
}

#[cfg(test)]
mod tests {
    use arrow::array::{Int64Array, make_comparator};
    use arrow::datatypes::{Field, Schema};

    use super::*;
    use crate::rows::key_hashes;

    /// Returns a batch with the numbers 0 and 7, and a null, in each plain type.
    fn sample() -> RecordBatch {
        let zoned = DataType::Timestamp(TimeUnit::Microsecond, Some("+00:00".into()));
        let types = [
            [DataType::Boolean, DataType::Int16, DataType::Int32, DataType::Int64],
            [DataType::Float32, DataType::Float64, DataType::Decimal128(9, 2), DataType::Utf8],
            [DataType::Date32, DataType::Timestamp(TimeUnit::Microsecond, None), zoned, {
                DataType::Time64(TimeUnit::Microsecond)
            }],
        ];
        let numbers = Int64Array::from(vec![Some(0), None, Some(7)]);
        let mut columns =
            Vec::from_iter(types.concat().iter().map(|it| cast(&numbers, it).unwrap()));
        columns.push(Arc::new(BinaryArray::from(vec![Some(&b""[..]), None, Some(b"7")])));
        let days = [Some(0), None, Some(7)].map(|it| Some(IntervalMonthDayNano::new(0, it?, 0)));
        columns.push(Arc::new(PrimitiveArray::<IntervalMonthDayNanoType>::from_iter(days)));
        let lists = [Some(vec![]), None, Some(vec![Some(7), None])];
        columns.push(Arc::new(ListArray::from_iter_primitive::<Int64Type, _, _>(lists)));
        let members = vec![Field::new("n", DataType::Int64, true)].into();
        let nulls = numbers.nulls().cloned();
        columns.push(Arc::new(StructArray::new(members, vec![Arc::new(numbers)], nulls)));
        let fields = columns.iter().map(|column| Field::new("c", column.data_type().clone(), true));
        RecordBatch::try_new(Arc::new(Schema::new(Vec::from_iter(fields))), columns).unwrap()
    }

    #[test]
    fn rows_of_values_give_their_batch_again() {
        let batch = sample();
        let rows = [0, 1, 2].map(|row| row_of(&batch, row, batch.num_columns()));
        assert_eq!(batch_of(&batch.schema(), &rows.each_ref().map(Vec::as_slice)).unwrap(), batch);
        batch_of(&batch.schema(), &[&rows[0][1..]]).unwrap_err();
    }

    #[test]
    fn a_long_list_stays_an_array_and_shares_a_column_with_plain_ones() {
        let lists = [LIST_ITEMS_MAX, LIST_ITEMS_MAX + 1].map(|count| Some(vec![Some(7); count]));
        let lists = ListArray::from_iter_primitive::<Int64Type, _, _>(lists);
        let values = [0, 1].map(|row| Value::at(&lists, row));
        assert!(matches!(values, [Value::List(_), Value::Other(_)]));
        let built = array_of(lists.data_type(), &values.each_ref()).unwrap();
        assert_eq!(built.as_list::<i32>(), &lists);
    }

    #[test]
    fn the_lists_within_a_value_share_one_limit() {
        let list = DataType::new_list(DataType::Int64, true);
        let fields = Fields::from_iter(["a", "b"].map(|name| Field::new(name, list.clone(), true)));
        for (count, is_plain) in [(LIST_ITEMS_MAX / 2, true), (LIST_ITEMS_MAX / 2 + 1, false)] {
            let items = Value::List(vec![Value::BigInt(7); count]);
            let pair = Value::Struct(fields.iter().map(|it| (it.clone(), items.clone())).collect());
            let array = array_of(&DataType::Struct(fields.clone()), &[&pair]).unwrap();
            assert_eq!(Value::at(&array, 0) == pair, is_plain);
        }
    }

    #[test]
    fn plain_values_sort_like_those_in_an_array() {
        let first = SortOptions::default();
        let batch = sample();
        for column in batch.columns().iter().filter(|column| is_ordered(column.data_type())) {
            for options in [first, first.desc(), first.nulls_last(), !first] {
                let expected = make_comparator(column, column, options).unwrap();
                for (one, other) in [(0, 0), (0, 1), (0, 2), (1, 1), (1, 2), (2, 0)] {
                    let found = Value::at(column, one).compare(&Value::at(column, other), options);
                    assert_eq!(found, expected(one, other), "{column:?}");
                }
            }
        }
        let compare = |one, other| Value::Double(one).compare(&Value::Double(other), first);
        assert_eq!(compare(-f64::NAN, f64::INFINITY), Ordering::Greater);
        assert_eq!([compare(-0.0, 0.0), compare(-f64::NAN, f64::NAN)], [Ordering::Equal; 2]);
    }

    #[test]
    fn a_value_is_found_and_routed_like_that_in_an_array() {
        for column in sample().columns() {
            for (row, hash) in key_hashes(&[Arc::clone(column)]).into_iter().enumerate() {
                let value = Value::at(column, row);
                let is_hashed = is_ordered(column.data_type()) || value == Value::Null;
                assert_eq!(key_hash(std::slice::from_ref(&value)), is_hashed.then_some(hash));
                assert_eq!(Vec::from_iter((0..3).filter(|it| value.is_at(column, *it))), [row]);
            }
        }
    }
}
