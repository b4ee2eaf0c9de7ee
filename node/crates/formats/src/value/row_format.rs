//! Encodes the key and decodes the row of a table as plain values, without building arrays.
//!
//! The bytes are those of Arrow's row format, ascending and with nulls last:
//!
//! ```text
//! fixed width:  1 | big-endian, sign flipped        null: ff | zeros
//! text:         2 | blocks       empty: 1           null: ff
//! block:        8 bytes, or 32 from the fifth on | ff, or in the last one the bytes used
//! ```

use arrow::datatypes::{DataType, TimeUnit};

use super::Value;

const VALID: u8 = 1;
const NULL: u8 = 0xff;
const EMPTY_TEXT: u8 = 1;
const TEXT: u8 = 2;
const CONTINUED: u8 = 0xff;
const SIGN: u8 = 0x80;

/// Returns the sizes of the blocks of a text.
fn block_sizes() -> impl Iterator<Item = usize> {
    [8; 4].into_iter().chain(std::iter::repeat(32))
}

/// Encodes a primary key. Returns `None` if one of its values is null or not plain.
#[must_use]
pub fn encode_key(key: &[Value]) -> Option<Vec<u8>> {
    let mut bytes = Vec::with_capacity(32);
    for value in key {
        match value {
            Value::Boolean(flag) => bytes.extend([VALID, u8::from(*flag)]),
            Value::SmallInt(number) => put_signed(number.to_be_bytes(), &mut bytes),
            Value::Integer(number) | Value::Date(number) => {
                put_signed(number.to_be_bytes(), &mut bytes);
            }
            Value::BigInt(number) | Value::Timestamp(number) | Value::TimestampTz(number) => {
                put_signed(number.to_be_bytes(), &mut bytes);
            }
            Value::Real(number) => put_signed(in_order(number.to_be_bytes()), &mut bytes),
            Value::Double(number) => put_signed(in_order(number.to_be_bytes()), &mut bytes),
            Value::Numeric(units, ..) => put_signed(units.to_be_bytes(), &mut bytes),
            Value::Text(text) => put_text(text.as_bytes(), &mut bytes),
            Value::Null | Value::Other(_) => return None,
        }
    }
    Some(bytes)
}

fn put_signed<const WIDTH: usize>(mut number: [u8; WIDTH], out: &mut Vec<u8>) {
    number[0] ^= SIGN;
    out.push(VALID);
    out.extend(number);
}

/// Makes the bytes of a float sort like those of a signed integer, or turns them back.
fn in_order<const WIDTH: usize>(mut float: [u8; WIDTH]) -> [u8; WIDTH] {
    if float[0] & SIGN != 0 {
        float = float.map(|byte| !byte);
        float[0] |= SIGN;
    }
    float
}

fn put_text(mut text: &[u8], out: &mut Vec<u8>) {
    out.push(if text.is_empty() { EMPTY_TEXT } else { TEXT });
    for size in block_sizes() {
        let Some(block) = text.split_off(..size.min(text.len())).filter(|it| !it.is_empty()) else {
            return;
        };
        out.extend_from_slice(block);
        out.resize(out.len() + size - block.len(), 0);
        out.push(if text.is_empty() { block.len() as u8 } else { CONTINUED });
    }
}

/// Decodes the first `width` columns of a row. `columns` has the index and the type of each, in the
/// order of their encoding. Returns `None` if the row is malformed, or one of those is not plain.
pub fn decode<'a>(
    columns: impl Iterator<Item = (usize, &'a DataType)>,
    mut bytes: &[u8],
    width: usize,
) -> Option<Vec<Value>> {
    let mut row = vec![Value::Null; width];
    for (column, data_type) in columns {
        match row.get_mut(column) {
            Some(value) => *value = take_value(data_type, &mut bytes)?,
            // The hidden columns have fixed widths.
            None => bytes = bytes.get(1 + data_type.primitive_width()?..)?,
        }
    }
    bytes.is_empty().then_some(row)
}

fn take_value(data_type: &DataType, bytes: &mut &[u8]) -> Option<Value> {
    let marker = *bytes.split_off_first()?;
    let value = match data_type {
        DataType::Utf8 | DataType::Utf8View if marker == TEXT => Value::Text(take_text(bytes)?),
        DataType::Utf8 | DataType::Utf8View => Value::Text(String::new()),
        DataType::Boolean => Value::Boolean(*bytes.split_off_first()? != 0),
        DataType::Int16 => Value::SmallInt(i16::from_be_bytes(take_signed(bytes)?)),
        DataType::Int32 => Value::Integer(i32::from_be_bytes(take_signed(bytes)?)),
        DataType::Int64 => Value::BigInt(i64::from_be_bytes(take_signed(bytes)?)),
        DataType::Float32 => Value::Real(f32::from_be_bytes(in_order(take_signed(bytes)?))),
        DataType::Float64 => Value::Double(f64::from_be_bytes(in_order(take_signed(bytes)?))),
        &DataType::Decimal128(precision, scale) => {
            Value::Numeric(i128::from_be_bytes(take_signed(bytes)?), precision, scale)
        }
        DataType::Date32 => Value::Date(i32::from_be_bytes(take_signed(bytes)?)),
        DataType::Timestamp(TimeUnit::Microsecond, zone) => {
            let micros = i64::from_be_bytes(take_signed(bytes)?);
            if zone.is_some() { Value::TimestampTz(micros) } else { Value::Timestamp(micros) }
        }
        _ => return None,
    };
    Some(if marker == NULL { Value::Null } else { value })
}

fn take_signed<const WIDTH: usize>(bytes: &mut &[u8]) -> Option<[u8; WIDTH]> {
    let mut number: [u8; WIDTH] = bytes.split_off(..WIDTH)?.try_into().ok()?;
    number[0] ^= SIGN;
    Some(number)
}

fn take_text(bytes: &mut &[u8]) -> Option<String> {
    let mut text = Vec::new();
    for size in block_sizes() {
        let block = bytes.split_off(..size)?;
        let used = *bytes.split_off_first()?;
        if used != CONTINUED {
            text.extend_from_slice(block.get(..used.into())?);
            break;
        }
        text.extend_from_slice(block);
    }
    String::from_utf8(text).ok()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow::compute::SortOptions;
    use arrow::datatypes::{Field, Schema};
    use arrow::row::{RowConverter, SortField};
    use cluster_fuzz::Target;
    use proptest::prelude::*;

    use super::*;
    use crate::value::batch_of;

    fn types() -> Vec<DataType> {
        let time =
            |zone: Option<&str>| DataType::Timestamp(TimeUnit::Microsecond, zone.map(Into::into));
        let texts = [DataType::Utf8View, DataType::Utf8, DataType::Boolean];
        let integers = [DataType::Int16, DataType::Int32, DataType::Int64];
        let fractions = [DataType::Float32, DataType::Float64, DataType::Decimal128(38, 2)];
        [texts, integers, fractions, [DataType::Date32, time(None), time(Some("+00:00"))]].concat()
    }

    /// Returns a row of [`types`].
    fn row(text: &str, number: i64) -> Vec<Value> {
        let float = number as f64 / 3.0;
        let units = i128::from(number) << 40;
        [
            [
                Value::Text(text.into()),
                Value::Text(text.repeat(2)),
                Value::Boolean(number % 2 == 0),
            ],
            [Value::SmallInt(number as i16), Value::Integer(number as i32), Value::BigInt(number)],
            [Value::Real(float as f32), Value::Double(float), Value::Numeric(units, 38, 2)],
            [Value::Date(number as i32), Value::Timestamp(number), Value::TimestampTz(number)],
        ]
        .concat()
    }

    fn encoded_by_arrow(row: &[Value]) -> Vec<u8> {
        let fields = Vec::from_iter(types().into_iter().map(|it| Field::new("c", it, true)));
        let batch = batch_of(&Arc::new(Schema::new(fields)), &[row]).unwrap();
        let options = SortOptions { descending: false, nulls_first: false };
        let fields = types().into_iter().map(|it| SortField::new_with_options(it, options));
        let rows = RowConverter::new(fields.collect()).unwrap().convert_columns(batch.columns());
        rows.unwrap().row(0).data().to_vec()
    }

    proptest! {
        #[test]
        fn the_bytes_are_those_of_arrow(text in "[aÿ\\x00]{0,70}", number: i64, nulls: u16) {
            let mut row = row(&text, number);
            prop_assert_eq!(encode_key(&row), Some(encoded_by_arrow(&row)));

            (0..row.len()).filter(|it| nulls >> it & 1 == 1).for_each(|it| row[it] = Value::Null);
            let types = types();
            let bytes = encoded_by_arrow(&row);
            for width in [6, row.len()] {
                let decoded = decode(types.iter().enumerate(), &bytes, width);
                prop_assert_eq!(decoded.as_deref(), Some(&row[..width]));
            }
        }
    }

    mod fuzz {
        use super::*;

        #[test]
        fn row_values() {
            let seeds = [("", 0), ("a text that has more than four blocks", -7)];
            let seeds = seeds.map(|(text, number)| encoded_by_arrow(&row(text, number)));
            let types = types();
            Target::new("row_values", env!("CARGO_MANIFEST_DIR")).run(seeds.to_vec(), |input| {
                let Some(row) = decode(types.iter().enumerate(), input, types.len()) else {
                    return;
                };
                assert!(row.iter().zip(&types).all(|(value, data_type)| value.has_type(data_type)));
            });
        }
    }
}
