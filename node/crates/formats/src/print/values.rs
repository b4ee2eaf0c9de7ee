//! Formats values in the syntax that appends accept, so that printed rows can be appended again.
//!
//! Arrow's JSON writer prints bytes as bare hex, which is indistinguishable from text, and a JSON
//! column as a quoted string. This module prints bytes as `\x` and hex, embeds JSON values
//! unquoted, and prints durations as intervals.

use std::sync::{Arc, LazyLock};

use alluvium_core::schema::ColumnType;
use arrow::array::{Array, ArrayAccessor, ArrayRef, AsArray, RecordBatch, StringArray};
use arrow::compute::{CastOptions, cast_with_options};
use arrow::datatypes::{
    DataType, Field, FieldRef, Float32Type, Float64Type, IntervalUnit, Schema, TimeUnit,
    TimestampMicrosecondType,
};
use arrow::error::ArrowError;
use arrow::json::writer::{
    Encoder, EncoderFactory, EncoderOptions, NullableEncoder, WriterBuilder, make_encoder,
};
use arrow::temporal_conversions::timestamp_us_to_datetime;

use crate::columns::column_type_of_field;
use crate::rows::{Datum, is_json};

/// Arrow's default encoders.
static DEFAULT_ENCODERS: LazyLock<EncoderOptions> = LazyLock::new(EncoderOptions::default);

/// Casts duration columns to intervals.
pub(super) fn with_intervals(batch: &RecordBatch) -> Result<RecordBatch, ArrowError> {
    let is_difference = |field: &FieldRef| matches!(field.data_type(), DataType::Duration(_));
    let schema = batch.schema_ref();
    if !schema.fields().iter().any(is_difference) {
        return Ok(batch.clone());
    }
    let interval = DataType::Interval(IntervalUnit::MonthDayNano);
    let options = CastOptions { safe: false, ..CastOptions::default() };
    let mut fields = Vec::new();
    let mut columns = Vec::new();
    for (field, column) in schema.fields().iter().zip(batch.columns()) {
        let mut column = Arc::clone(column);
        // An interval cannot hold a duration above 292 years, so such a column is left as it is.
        if is_difference(field)
            && let Ok(intervals) = cast_with_options(&column, &interval, &options)
        {
            column = intervals;
        }
        fields.push(Field::clone(field).with_data_type(column.data_type().clone()));
        columns.push(column);
    }
    RecordBatch::try_new(Arc::new(Schema::new(fields)), columns)
}

/// Returns a JSON writer configured with this module's encoders.
pub(super) fn json() -> WriterBuilder {
    WriterBuilder::new()
        .with_explicit_nulls(true)
        .with_encoder_factory(Arc::new(AppendableEncoders))
}

/// Encodes each value of a column as JSON text, for formats without lists and structs.
pub(super) fn json_texts(field: &FieldRef, column: &ArrayRef) -> Result<ArrayRef, ArrowError> {
    let options = EncoderOptions::default();
    let options =
        options.with_explicit_nulls(true).with_encoder_factory(Arc::new(AppendableEncoders));
    let mut encoder = make_encoder(field, column.as_ref(), &options)?;
    let texts = (0..column.len()).map(|row| {
        let mut text = Vec::new();
        if column.is_null(row) {
            return Ok(None);
        }
        encoder.encode(row, &mut text);
        String::from_utf8(text).map(Some)
    });
    let texts = texts.collect::<Result<StringArray, _>>();
    Ok(Arc::new(texts.map_err(|error| ArrowError::JsonError(error.to_string()))?))
}

/// Formats a binary column as `\x` and hex. Returns `None` for other column types.
pub(super) fn byte_texts(column: &ArrayRef) -> Option<ArrayRef> {
    fn texts<'a>(values: impl Iterator<Item = Option<&'a [u8]>>) -> ArrayRef {
        let texts = values.map(|value| {
            value.map(|bytes| {
                let mut text = Vec::with_capacity(2 + 2 * bytes.len());
                push_hex(bytes, "\\x", &mut text);
                String::from_utf8(text).expect("digits are ASCII")
            })
        });
        Arc::new(texts.collect::<StringArray>())
    }
    match column.data_type() {
        DataType::Binary => Some(texts(column.as_binary::<i32>().iter())),
        DataType::LargeBinary => Some(texts(column.as_binary::<i64>().iter())),
        DataType::BinaryView => Some(texts(column.as_binary_view().iter())),
        _ => None,
    }
}

fn push_hex(bytes: &[u8], begin: &str, out: &mut Vec<u8>) {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    out.extend_from_slice(begin.as_bytes());
    for byte in bytes {
        out.push(DIGITS[usize::from(byte >> 4)]);
        out.push(DIGITS[usize::from(byte & 15)]);
    }
}

#[derive(Debug)]
struct AppendableEncoders;

impl EncoderFactory for AppendableEncoders {
    fn make_default_encoder<'a>(
        &self,
        field: &'a FieldRef,
        array: &'a dyn Array,
        _options: &'a EncoderOptions,
    ) -> Result<Option<NullableEncoder<'a>>, ArrowError> {
        let as_text = || make_encoder(field, array, &DEFAULT_ENCODERS);
        let encoder: Box<dyn Encoder + 'a> = match array.data_type() {
            DataType::Binary => Box::new(Hex(array.as_binary::<i32>())),
            DataType::LargeBinary => Box::new(Hex(array.as_binary::<i64>())),
            DataType::BinaryView => Box::new(Hex(array.as_binary_view())),
            DataType::Utf8 if holds_json(field) => {
                Box::new(Json { values: array.as_string::<i32>(), as_text: as_text()? })
            }
            DataType::Utf8View if holds_json(field) => {
                Box::new(Json { values: array.as_string_view(), as_text: as_text()? })
            }
            DataType::Timestamp(TimeUnit::Microsecond, _) => {
                let times = array.as_primitive::<TimestampMicrosecondType>();
                // Arrow would write its error message, without escapes.
                let special = |row| {
                    let micros = times.value(row);
                    let text = if micros < 0 { "-infinity" } else { "infinity" };
                    timestamp_us_to_datetime(micros).is_none().then(|| Datum::Text(text.into()))
                };
                Box::new(SpecialValues { special, usual: as_text()? })
            }
            _ => return Ok(None),
        };
        Ok(Some(NullableEncoder::new(encoder, array.nulls().cloned())))
    }
}

/// Like [`AppendableEncoders`], with strings instead of nulls for NaN and the infinities.
#[derive(Debug)]
pub(super) struct RecordEncoders;

impl EncoderFactory for RecordEncoders {
    fn make_default_encoder<'a>(
        &self,
        field: &'a FieldRef,
        array: &'a dyn Array,
        options: &'a EncoderOptions,
    ) -> Result<Option<NullableEncoder<'a>>, ArrowError> {
        if !matches!(array.data_type(), DataType::Float32 | DataType::Float64) {
            return AppendableEncoders.make_default_encoder(field, array, options);
        }
        let special = move |row| {
            let value = match array.as_primitive_opt::<Float64Type>() {
                Some(doubles) => doubles.value(row),
                None => array.as_primitive::<Float32Type>().value(row).into(),
            };
            (!value.is_finite()).then_some(Datum::Double(value))
        };
        let usual = make_encoder(field, array, &DEFAULT_ENCODERS)?;
        let encoder = Box::new(SpecialValues { special, usual });
        Ok(Some(NullableEncoder::new(encoder, array.nulls().cloned())))
    }
}

/// Writes the value that `special` returns for a row, and leaves the other rows to Arrow.
struct SpecialValues<'a, F> {
    special: F,
    usual: NullableEncoder<'a>,
}

impl<F: Fn(usize) -> Option<Datum>> Encoder for SpecialValues<'_, F> {
    fn encode(&mut self, row: usize, out: &mut Vec<u8>) {
        match (self.special)(row) {
            Some(value) => out.extend_from_slice(value.to_string().as_bytes()),
            None => self.usual.encode(row, out),
        }
    }
}

/// Returns true if the field's strings are JSON. Arrow passes the list's field for list items.
fn holds_json(field: &FieldRef) -> bool {
    let mut column_type = column_type_of_field(field);
    while let Some(ColumnType::List(item)) = column_type {
        column_type = Some(*item);
    }
    column_type.as_ref().is_some_and(ColumnType::is_json)
}

struct Hex<A>(A);

impl<'a, A: ArrayAccessor<Item = &'a [u8]>> Encoder for Hex<A> {
    fn encode(&mut self, row: usize, out: &mut Vec<u8>) {
        push_hex(self.0.value(row), "\"\\\\x", out);
        out.push(b'"');
    }
}

/// Writes JSON values verbatim, on one line. A value that an expression has turned into invalid
/// JSON is written as a string.
struct Json<'a, A> {
    values: A,
    as_text: NullableEncoder<'a>,
}

impl<'a, A: ArrayAccessor<Item = &'a str>> Encoder for Json<'a, A> {
    fn encode(&mut self, row: usize, out: &mut Vec<u8>) {
        let text = self.values.value(row);
        if !is_json(text) {
            return self.as_text.encode(row, out);
        }
        // Raw line breaks occur only between tokens, because strings escape them.
        let on_one_line = |byte| if matches!(byte, b'\n' | b'\r') { b' ' } else { byte };
        out.extend(text.bytes().map(on_one_line));
    }
}
