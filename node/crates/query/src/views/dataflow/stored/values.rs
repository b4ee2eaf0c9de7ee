//! The stored forms of types, fields and constants.
//!
//! ```text
//! field:    name text | type | nullable flag | metadata
//! metadata: list of (key text | value text), in the order of the keys
//! constant: type | content
//! content:  flag, which is clear for a null | the value; a number is little-endian
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow::array::{ArrayData, ListArray, StructArray, make_array, new_empty_array};
use arrow::buffer::{Buffer, OffsetBuffer};
use arrow::datatypes::{DataType, Field, FieldRef, IntervalUnit, TimeUnit, UnionFields, UnionMode};
use datafusion::common::ScalarValue;

use super::codec::{Decoder, Encoder, PlanError, Result, malformed, named};

/// The types that have no parameters.
const PLAIN_TYPES: &[(&str, DataType)] = &[
    ("null", DataType::Null),
    ("boolean", DataType::Boolean),
    ("i8", DataType::Int8),
    ("i16", DataType::Int16),
    ("i32", DataType::Int32),
    ("i64", DataType::Int64),
    ("u8", DataType::UInt8),
    ("u16", DataType::UInt16),
    ("u32", DataType::UInt32),
    ("u64", DataType::UInt64),
    ("f32", DataType::Float32),
    ("f64", DataType::Float64),
    ("text", DataType::Utf8),
    ("large text", DataType::LargeUtf8),
    ("text view", DataType::Utf8View),
    ("bytes", DataType::Binary),
    ("large bytes", DataType::LargeBinary),
    ("bytes view", DataType::BinaryView),
    ("date", DataType::Date32),
    ("date ms", DataType::Date64),
    ("time s", DataType::Time32(TimeUnit::Second)),
    ("time ms", DataType::Time32(TimeUnit::Millisecond)),
    ("time us", DataType::Time64(TimeUnit::Microsecond)),
    ("time ns", DataType::Time64(TimeUnit::Nanosecond)),
    ("duration s", DataType::Duration(TimeUnit::Second)),
    ("duration ms", DataType::Duration(TimeUnit::Millisecond)),
    ("duration us", DataType::Duration(TimeUnit::Microsecond)),
    ("duration ns", DataType::Duration(TimeUnit::Nanosecond)),
    ("interval", DataType::Interval(IntervalUnit::MonthDayNano)),
    ("interval months", DataType::Interval(IntervalUnit::YearMonth)),
    ("interval days", DataType::Interval(IntervalUnit::DayTime)),
];

const UNITS: &[(&str, TimeUnit)] = &[
    ("s", TimeUnit::Second),
    ("ms", TimeUnit::Millisecond),
    ("us", TimeUnit::Microsecond),
    ("ns", TimeUnit::Nanosecond),
];

const UNION_MODES: &[(&str, UnionMode)] =
    &[("sparse", UnionMode::Sparse), ("dense", UnionMode::Dense)];

impl Encoder<'_> {
    pub fn field(&mut self, field: &FieldRef) -> Result<()> {
        self.writer.text(field.name());
        self.data_type(field.data_type())?;
        self.writer.flag(field.is_nullable());
        self.metadata(&BTreeMap::from_iter(field.metadata().clone()))
    }

    pub fn metadata(&mut self, entries: &BTreeMap<String, String>) -> Result<()> {
        self.writer.count(entries.len());
        for (key, value) in entries {
            self.writer.text(key);
            self.writer.text(value);
        }
        Ok(())
    }

    pub fn data_type(&mut self, data_type: &DataType) -> Result<()> {
        self.nested(|encoder| encoder.type_of_kind(data_type))
    }

    fn type_of_kind(&mut self, data_type: &DataType) -> Result<()> {
        match data_type {
            DataType::Timestamp(unit, zone) => {
                self.writer.text("timestamp");
                self.choice(UNITS, unit)?;
                self.optional(zone.as_deref(), Self::text)
            }
            DataType::Decimal128(precision, scale) => self.decimal("decimal", *precision, *scale),
            DataType::Decimal256(precision, scale) => {
                self.decimal("wide decimal", *precision, *scale)
            }
            DataType::List(item) => {
                self.writer.text("list");
                self.field(item)
            }
            DataType::Struct(fields) => {
                self.writer.text("struct");
                self.list(&fields[..], Self::field)
            }
            DataType::Dictionary(key, value) => {
                self.writer.text("dictionary");
                self.data_type(key)?;
                self.data_type(value)
            }
            DataType::Union(fields, mode) => {
                self.writer.text("union");
                self.writer.count(fields.iter().count());
                for (id, field) in fields.iter() {
                    self.writer.u8(id.cast_unsigned());
                    self.field(field)?;
                }
                self.choice(UNION_MODES, mode)
            }
            plain => self.choice(PLAIN_TYPES, plain),
        }
    }

    fn decimal(&mut self, kind: &str, precision: u8, scale: i8) -> Result<()> {
        self.writer.text(kind);
        self.writer.u8(precision);
        self.writer.u8(scale.cast_unsigned());
        Ok(())
    }

    pub fn constant(&mut self, value: &ScalarValue) -> Result<()> {
        self.data_type(&value.data_type())?;
        self.content(value)
    }

    fn content(&mut self, value: &ScalarValue) -> Result<()> {
        self.writer.flag(!value.is_null());
        match value {
            _ if value.is_null() => {}
            ScalarValue::Boolean(Some(value)) => self.writer.flag(*value),
            ScalarValue::Utf8(Some(text))
            | ScalarValue::LargeUtf8(Some(text))
            | ScalarValue::Utf8View(Some(text)) => self.writer.text(text),
            ScalarValue::Binary(Some(bytes))
            | ScalarValue::LargeBinary(Some(bytes))
            | ScalarValue::BinaryView(Some(bytes)) => self.writer.bytes(bytes),
            ScalarValue::Dictionary(_, value) => self.content(value)?,
            ScalarValue::List(list) => {
                let items = list.value(0);
                self.writer.count(items.len());
                for index in 0..items.len() {
                    self.content(&ScalarValue::try_from_array(&items, index)?)?;
                }
            }
            ScalarValue::Struct(row) => {
                for column in row.columns() {
                    self.content(&ScalarValue::try_from_array(column, 0)?)?;
                }
            }
            number => {
                let width = width_of(&number.data_type())?;
                let data = number.to_array()?.to_data();
                self.writer.raw(&data.buffers()[0].as_slice()[..width]);
            }
        }
        Ok(())
    }
}

impl Decoder<'_> {
    pub fn field(&mut self) -> Result<FieldRef> {
        let name = self.text()?;
        let data_type = self.data_type()?;
        let field = Field::new(name, data_type, self.reader.flag()?);
        Ok(Arc::new(field.with_metadata(self.metadata()?.into_iter().collect())))
    }

    pub fn metadata(&mut self) -> Result<BTreeMap<String, String>> {
        let entries = self.list(|decoder| Ok((decoder.text()?, decoder.text()?)))?;
        Ok(BTreeMap::from_iter(entries))
    }

    pub fn data_type(&mut self) -> Result<DataType> {
        self.nested(Self::type_of_kind)
    }

    fn type_of_kind(&mut self) -> Result<DataType> {
        Ok(match self.reader.text()? {
            "timestamp" => {
                let unit = self.choice(UNITS)?;
                DataType::Timestamp(unit, self.optional(Self::text)?.map(Arc::from))
            }
            "decimal" => DataType::Decimal128(self.reader.u8()?, self.reader.u8()?.cast_signed()),
            "wide decimal" => {
                DataType::Decimal256(self.reader.u8()?, self.reader.u8()?.cast_signed())
            }
            "list" => DataType::List(self.field()?),
            "struct" => DataType::Struct(self.list(Self::field)?.into()),
            "dictionary" => {
                let key = self.data_type()?;
                if !key.is_dictionary_key_type() {
                    return Err(malformed("the key of a dictionary is not an integer"));
                }
                DataType::Dictionary(Box::new(key), Box::new(self.data_type()?))
            }
            "union" => {
                let members = self
                    .list(|decoder| Ok((decoder.reader.u8()?.cast_signed(), decoder.field()?)))?;
                if members.is_empty() {
                    return Err(malformed("a union has no members"));
                }
                let (ids, fields): (Vec<i8>, Vec<FieldRef>) = members.into_iter().unzip();
                DataType::Union(UnionFields::try_new(ids, fields)?, self.choice(UNION_MODES)?)
            }
            plain => named(PLAIN_TYPES, plain)?,
        })
    }

    pub fn constant(&mut self) -> Result<ScalarValue> {
        let data_type = self.data_type()?;
        self.content(&data_type)
    }

    fn content(&mut self, data_type: &DataType) -> Result<ScalarValue> {
        if !self.reader.flag()? {
            return Ok(ScalarValue::try_from(data_type)?);
        }
        Ok(match data_type {
            DataType::Boolean => ScalarValue::Boolean(Some(self.reader.flag()?)),
            DataType::Utf8 => ScalarValue::Utf8(Some(self.text()?)),
            DataType::LargeUtf8 => ScalarValue::LargeUtf8(Some(self.text()?)),
            DataType::Utf8View => ScalarValue::Utf8View(Some(self.text()?)),
            DataType::Binary => ScalarValue::Binary(Some(self.reader.bytes()?.to_vec())),
            DataType::LargeBinary => ScalarValue::LargeBinary(Some(self.reader.bytes()?.to_vec())),
            DataType::BinaryView => ScalarValue::BinaryView(Some(self.reader.bytes()?.to_vec())),
            DataType::Dictionary(key, value) => {
                ScalarValue::Dictionary(key.clone(), Box::new(self.content(value)?))
            }
            DataType::List(item) => {
                let items = self.list(|decoder| decoder.content(item.data_type()))?;
                let offsets = OffsetBuffer::from_lengths([items.len()]);
                let values = if items.is_empty() {
                    new_empty_array(item.data_type())
                } else {
                    ScalarValue::iter_to_array(items)?
                };
                let list = ListArray::try_new(Arc::clone(item), offsets, values, None)?;
                ScalarValue::List(Arc::new(list))
            }
            DataType::Struct(fields) => {
                let mut columns = Vec::new();
                for field in fields {
                    columns.push(self.content(field.data_type())?.to_array()?);
                }
                ScalarValue::Struct(Arc::new(StructArray::try_new(fields.clone(), columns, None)?))
            }
            number => {
                let bytes = Buffer::from_slice_ref(self.reader.raw(width_of(number)?)?);
                let data = ArrayData::builder(number.clone()).len(1).add_buffer(bytes).build()?;
                ScalarValue::try_from_array(&make_array(data), 0)?
            }
        })
    }
}

/// Returns the number of bytes in a number, date, time or interval.
fn width_of(data_type: &DataType) -> Result<usize> {
    let unsupported = || PlanError::Unsupported(format!("a constant of the type {data_type}"));
    data_type.primitive_width().ok_or_else(unsupported)
}
