//! Encodes the key and decodes the row of a table or view as plain values, without building arrays.
//!
//! The bytes are those of Arrow's row format. In an ascending column with nulls last, they are:
//!
//! ```text
//! fixed width:  1 | big-endian, sign flipped        null: ff | zeros
//! text, bytes:  2 | blocks       empty: 1           null: ff
//! list:         2 | blocks of an item | … | 1       null: ff
//! struct:       1 | its members                     null: ff | a null for each member
//! block:        8 bytes, or 32 from the fifth on | ff, or in the last one the bytes used
//! ```
//!
//! With nulls first, a null begins with 0. A descending column inverts the bytes of its values,
//! except for the 1 before a struct or a value of fixed width. The content of an item's blocks is
//! that item as an ascending column.

use std::sync::Arc;

use arrow::compute::SortOptions;
use arrow::datatypes::{DataType, IntervalMonthDayNano, IntervalUnit, TimeUnit};

use super::{LIST_ITEMS_MAX, Value, is_plain};

const VALID: u8 = 1;
const NULL_FIRST: u8 = 0;
const NULL_LAST: u8 = 0xff;
const EMPTY_TEXT: u8 = 1;
const TEXT: u8 = 2;
const CONTINUED: u8 = 0xff;
const SIGN: u8 = 0x80;

/// Returns the sizes of the blocks of a text.
fn block_sizes() -> impl Iterator<Item = usize> {
    [8; 4].into_iter().chain(std::iter::repeat(32))
}

/// Encodes ascending columns. Returns `None` if one of its values is null or has no order.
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
            Value::BigInt(number)
            | Value::Time(number)
            | Value::Timestamp(number)
            | Value::TimestampTz(number) => {
                put_signed(number.to_be_bytes(), &mut bytes);
            }
            Value::Real(number) => put_signed(in_order(number.to_be_bytes()), &mut bytes),
            Value::Double(number) => put_signed(in_order(number.to_be_bytes()), &mut bytes),
            Value::Numeric(units, ..) => put_signed(units.to_be_bytes(), &mut bytes),
            Value::Text(text) => put_text(text.as_bytes(), &mut bytes),
            Value::Bytes(value) => put_text(value, &mut bytes),
            Value::Null
            | Value::Interval(_)
            | Value::List(_)
            | Value::Struct(_)
            | Value::Other(_) => {
                return None;
            }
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

/// Returns true if [`decode`] can read the first `width` of some columns.
pub fn can_decode<'a>(
    mut columns: impl Iterator<Item = (usize, &'a DataType)>,
    width: usize,
) -> bool {
    columns.all(|(column, data_type)| {
        is_plain(data_type) || width <= column && data_type.primitive_width().is_some()
    })
}

/// Decodes the first `width` columns of a row. `columns` has the index, the type and the order of
/// each, as they are encoded. Returns `None` if the row is malformed or has a long list, or unless
/// [`can_decode`].
pub fn decode<'a>(
    columns: impl Iterator<Item = (usize, &'a DataType, SortOptions)>,
    bytes: &[u8],
    width: usize,
) -> Option<Vec<Value>> {
    let mut row = vec![Value::Null; width];
    let mut reader = Reader { bytes, mask: 0, room: 0 };
    for (column, data_type, options) in columns {
        reader.mask = if options.descending { u8::MAX } else { 0 };
        reader.room = LIST_ITEMS_MAX;
        match (row.get_mut(column), data_type.primitive_width()) {
            (Some(value), _) => *value = reader.value(data_type)?,
            (None, Some(skipped)) => reader.bytes = reader.bytes.get(1 + skipped..)?,
            (None, None) => drop(reader.value(data_type)?),
        }
    }
    reader.bytes.is_empty().then_some(row)
}

/// The rest of a row.
struct Reader<'a> {
    bytes: &'a [u8],
    /// The bits that the next column has inverted.
    mask: u8,
    /// The number of items that the lists of that column may still have.
    room: usize,
}

impl Reader<'_> {
    fn value(&mut self, data_type: &DataType) -> Option<Value> {
        let marker = *self.bytes.split_off_first()?;
        let value = match data_type {
            DataType::Utf8 | DataType::Utf8View => {
                Value::Text(String::from_utf8(self.blocks(marker)?).ok()?)
            }
            DataType::Binary | DataType::BinaryView => Value::Bytes(self.blocks(marker)?),
            DataType::List(item) => Value::List(self.items(marker, item.data_type())?),
            DataType::Struct(fields) => {
                let members =
                    fields.iter().map(|it| Some((Arc::clone(it), self.value(it.data_type())?)));
                Value::Struct(members.collect::<Option<_>>()?)
            }
            DataType::Boolean => Value::Boolean(self.byte()? != 0),
            DataType::Int16 => Value::SmallInt(i16::from_be_bytes(self.signed()?)),
            DataType::Int32 => Value::Integer(i32::from_be_bytes(self.signed()?)),
            DataType::Int64 => Value::BigInt(i64::from_be_bytes(self.signed()?)),
            DataType::Float32 => Value::Real(f32::from_be_bytes(in_order(self.signed()?))),
            DataType::Float64 => Value::Double(f64::from_be_bytes(in_order(self.signed()?))),
            &DataType::Decimal128(precision, scale) => {
                Value::Numeric(i128::from_be_bytes(self.signed()?), precision, scale)
            }
            DataType::Date32 => Value::Date(i32::from_be_bytes(self.signed()?)),
            DataType::Time64(TimeUnit::Microsecond) => {
                Value::Time(i64::from_be_bytes(self.signed()?))
            }
            DataType::Interval(IntervalUnit::MonthDayNano) => {
                Value::Interval(IntervalMonthDayNano {
                    months: i32::from_be_bytes(self.signed()?),
                    days: i32::from_be_bytes(self.signed()?),
                    nanoseconds: i64::from_be_bytes(self.signed()?),
                })
            }
            DataType::Timestamp(TimeUnit::Microsecond, zone) => {
                let micros = i64::from_be_bytes(self.signed()?);
                if zone.is_some() { Value::TimestampTz(micros) } else { Value::Timestamp(micros) }
            }
            _ => return None,
        };
        Some(if matches!(marker, NULL_FIRST | NULL_LAST) { Value::Null } else { value })
    }

    fn byte(&mut self) -> Option<u8> {
        Some(*self.bytes.split_off_first()? ^ self.mask)
    }

    fn signed<const WIDTH: usize>(&mut self) -> Option<[u8; WIDTH]> {
        let stored: [u8; WIDTH] = self.bytes.split_off(..WIDTH)?.try_into().ok()?;
        let mut number = stored.map(|byte| byte ^ self.mask);
        number[0] ^= SIGN;
        Some(number)
    }

    /// Returns the content of the blocks that follow `marker`.
    fn blocks(&mut self, marker: u8) -> Option<Vec<u8>> {
        let mut text = Vec::new();
        if marker ^ self.mask != TEXT {
            return Some(text);
        }
        for size in block_sizes() {
            let block = self.bytes.split_off(..size)?;
            let used = self.byte()?;
            let content = if used == CONTINUED { block } else { block.get(..used.into())? };
            text.extend(content.iter().map(|byte| byte ^ self.mask));
            if used != CONTINUED {
                break;
            }
        }
        Some(text)
    }

    /// Returns the items of the list that begins with `marker`.
    fn items(&mut self, mut marker: u8, data_type: &DataType) -> Option<Vec<Value>> {
        let mut items = Vec::new();
        while marker ^ self.mask == TEXT {
            let bytes = self.blocks(marker)?;
            let mut item = Reader { bytes: &bytes, mask: 0, room: self.room.checked_sub(1)? };
            items.push(item.value(data_type)?);
            self.room = item.room;
            marker = *self.bytes.split_off_first()?;
        }
        Some(items)
    }
}

#[cfg(test)]
mod tests {
    use arrow::datatypes::{Field, Fields, Schema};
    use arrow::row::{RowConverter, SortField};
    use cluster_fuzz::Target;
    use proptest::prelude::*;

    use super::*;
    use crate::value::{batch_of, is_ordered};

    const ASCENDING: SortOptions = SortOptions { descending: false, nulls_first: false };

    fn members() -> Fields {
        let tags = DataType::new_list(DataType::Utf8, true);
        Fields::from(vec![Field::new("n", DataType::Int64, true), Field::new("tags", tags, true)])
    }

    fn types() -> Vec<DataType> {
        let time =
            |zone: Option<&str>| DataType::Timestamp(TimeUnit::Microsecond, zone.map(Into::into));
        let texts = [DataType::Utf8View, DataType::Utf8, DataType::Boolean];
        let integers = [DataType::Int16, DataType::Int32, DataType::Int64];
        let fractions = [DataType::Float32, DataType::Float64, DataType::Decimal128(38, 2)];
        let times = [DataType::Date32, time(None), time(Some("+00:00"))];
        let others =
            [DataType::Binary, DataType::BinaryView, DataType::Time64(TimeUnit::Microsecond)];
        let list = |item| DataType::new_list(item, true);
        let interval = DataType::Interval(IntervalUnit::MonthDayNano);
        let unordered = [interval, list(DataType::Utf8), list(DataType::Int64)];
        let pair = DataType::Struct(members());
        let nested = [pair.clone(), list(pair), list(list(DataType::Utf8))];
        [texts, integers, fractions, times, others, unordered, nested].concat()
    }

    /// Returns a row of [`types`].
    fn row(text: &str, number: i64) -> Vec<Value> {
        let float = number as f64 / 3.0;
        let units = i128::from(number) << 40;
        let words = Value::List(text.split('a').map(|item| Value::Text(item.into())).collect());
        let pair =
            |values: [Value; 2]| Value::Struct(members().iter().cloned().zip(values).collect());
        [
            [
                Value::Text(text.into()),
                Value::Text(text.repeat(2)),
                Value::Boolean(number % 2 == 0),
            ],
            [Value::SmallInt(number as i16), Value::Integer(number as i32), Value::BigInt(number)],
            [Value::Real(float as f32), Value::Double(float), Value::Numeric(units, 38, 2)],
            [Value::Date(number as i32), Value::Timestamp(number), Value::TimestampTz(number)],
            [Value::Bytes(text.into()), Value::Bytes(vec![0xff; text.len()]), Value::Time(number)],
            [
                Value::Interval(IntervalMonthDayNano::new(number as i32, -1, number)),
                words.clone(),
                Value::List([Value::BigInt(number), Value::Null][..text.len() % 3].to_vec()),
            ],
            [
                pair([Value::BigInt(number), words.clone()]),
                Value::List(vec![Value::Null, pair([Value::Null, Value::Null])]),
                Value::List(vec![words, Value::Null, Value::List(Vec::new())]),
            ],
        ]
        .concat()
    }

    fn decoded(bytes: &[u8], options: SortOptions, width: usize) -> Option<Vec<Value>> {
        decode(types().iter().enumerate().map(|(index, it)| (index, it, options)), bytes, width)
    }

    fn encoded_by_arrow(row: &[Value], options: SortOptions) -> Vec<u8> {
        let types = || types().into_iter().take(row.len());
        let fields = Vec::from_iter(types().map(|it| Field::new("c", it, true)));
        let batch = batch_of(&Arc::new(Schema::new(fields)), &[row]).unwrap();
        let fields = types().map(|it| SortField::new_with_options(it, options));
        let rows = RowConverter::new(fields.collect()).unwrap().convert_columns(batch.columns());
        rows.unwrap().row(0).data().to_vec()
    }

    proptest! {
        #[test]
        fn the_bytes_are_those_of_arrow(text in "[aÿ\\x00]{0,70}", number: i64, nulls: u32) {
            let mut row = row(&text, number);
            let key = &row[..types().iter().take_while(|it| is_ordered(it)).count()];
            prop_assert_eq!(encode_key(key), Some(encoded_by_arrow(key, ASCENDING)));

            (0..row.len()).filter(|it| nulls >> it & 1 == 1).for_each(|it| row[it] = Value::Null);
            for options in [ASCENDING, ASCENDING.desc(), ASCENDING.nulls_first(), !ASCENDING] {
                let bytes = encoded_by_arrow(&row, options);
                for width in [1, 6, row.len()] {
                    let decoded = decoded(&bytes, options, width);
                    prop_assert_eq!(decoded.as_deref(), Some(&row[..width]));
                }
            }
        }
    }

    mod fuzz {
        use super::*;

        #[test]
        fn row_values() {
            let seeds = [("", 0), ("a text that has more than four blocks", -7)];
            let seeds = seeds.map(|(text, number)| encoded_by_arrow(&row(text, number), ASCENDING));
            let types = types();
            Target::new("row_values", env!("CARGO_MANIFEST_DIR")).run(seeds.to_vec(), |input| {
                for options in [ASCENDING, !ASCENDING] {
                    let row = decoded(input, options, types.len()).unwrap_or_default();
                    assert!(row.iter().zip(&types).all(|(value, it)| value.has_type(it)));
                }
            });
        }
    }
}
