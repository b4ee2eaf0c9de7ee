//! Converts maps, structs and lists for the columns that hold them in another form.

use std::sync::Arc;

use arrow::array::{
    Array, ArrayRef, AsArray as _, ListArray, MapArray, StringArray, StringBuilder,
};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Field, FieldRef};
use arrow::error::ArrowError;
use arrow::json::writer::{Encoder, EncoderFactory, EncoderOptions, NullableEncoder, make_encoder};

use crate::columns::{TYPE_JSON, TYPE_KEY};

/// Returns each value as JSON text. Nulls stay null.
pub(super) fn json_texts(array: &dyn Array) -> Result<StringArray, ArrowError> {
    let field = Arc::new(Field::new_list_field(array.data_type().clone(), true));
    encode(&field, array)
}

/// Returns a column of maps as lists of structs with a key and a value.
pub(super) fn map_entries(array: &ArrayRef) -> ArrayRef {
    let (field, offsets, entries, nulls, _is_sorted) = array.as_map().clone().into_parts();
    Arc::new(ListArray::new(field, offsets, Arc::new(entries), nulls))
}

fn encode(field: &FieldRef, array: &dyn Array) -> Result<StringArray, ArrowError> {
    let options = EncoderOptions::default()
        .with_explicit_nulls(true)
        .with_encoder_factory(Arc::new(Encoders));
    let mut encoder = make_encoder(field, array, &options)?;
    let mut texts = StringBuilder::with_capacity(array.len(), 0);
    let mut text = Vec::new();
    for row in 0..array.len() {
        if encoder.is_null(row) {
            texts.append_null();
            continue;
        }
        text.clear();
        encoder.encode(row, &mut text);
        texts.append_value(std::str::from_utf8(&text)?);
    }
    Ok(texts.finish())
}

/// Writes what Arrow cannot: maps whose keys are not strings, and values that are JSON already.
#[derive(Debug)]
struct Encoders;

impl EncoderFactory for Encoders {
    fn make_default_encoder<'a>(
        &self,
        field: &'a FieldRef,
        array: &'a dyn Array,
        _options: &'a EncoderOptions,
    ) -> Result<Option<NullableEncoder<'a>>, ArrowError> {
        let is_json = field.metadata().get(TYPE_KEY).is_some_and(|mark| mark == TYPE_JSON);
        let texts = match (array.as_map_opt(), array.as_string_opt::<i32>()) {
            (Some(maps), _) => objects(maps)?,
            (_, Some(texts)) if is_json => texts.clone(),
            _ => return Ok(None),
        };
        let nulls = texts.nulls().cloned();
        Ok(Some(NullableEncoder::new(Box::new(Verbatim(texts)), nulls)))
    }
}

fn objects(maps: &MapArray) -> Result<StringArray, ArrowError> {
    let offsets = maps.value_offsets();
    let (first, end) = (offsets[0] as usize, offsets[maps.len()] as usize);
    let entries = maps.entries().slice(first, end - first);
    let keys = json_texts(&cast(entries.column(0), &DataType::Utf8)?)?;
    let values = encode(&entries.fields()[1], entries.column(1))?;
    let mut members = keys
        .iter()
        .zip(&values)
        .map(|(key, value)| format!("{}:{}", key.unwrap_or("null"), value.unwrap_or("null")));
    let objects = maps.offsets().lengths().enumerate().map(|(row, length)| {
        let members: Vec<String> = members.by_ref().take(length).collect();
        maps.is_valid(row).then(|| format!("{{{}}}", members.join(",")))
    });
    Ok(objects.collect())
}

struct Verbatim(StringArray);

impl Encoder for Verbatim {
    fn encode(&mut self, row: usize, out: &mut Vec<u8>) {
        out.extend_from_slice(self.0.value(row).as_bytes());
    }
}
