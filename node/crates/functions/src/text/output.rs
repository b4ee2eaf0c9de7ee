//! Conversions between values and the text that PostgreSQL writes for them.
//!
//! Times keep the text of their casts, as in `2024-01-02T03:04:05`.

use std::borrow::Cow;
use std::fmt::Write;

use alluvium_formats::postgres::numbers::put_float;
use alluvium_sql::error::SqlError;
use alluvium_sql::parser::parameters::array_items;
use arrow::array::{Array, ArrayRef, AsArray};
use arrow::datatypes::{DataType, Float32Type, Float64Type};
use arrow::util::display::array_value_to_string;
use bytes::BytesMut;
use datafusion::error::DataFusionError;

use crate::declaration::Declaration;
use crate::scalar::call::{Row, text_at};
use crate::scalar::definition::Definition;
use crate::scalar::kernel::{Kernel, Outcome, Texts};
use crate::scalar::parameters::Kind::{Any, Text};

/// Converts any value to text.
pub const AS_TEXT: Definition = Definition::new(
    Declaration::internal("value_as_text"),
    &[Any],
    Kernel::Text(|row| argument(row, 0)),
)
.hidden();
/// Converts the elements of an array to text.
pub const AS_TEXTS: Definition =
    Definition::new(Declaration::internal("elements_as_text"), &[Any], Kernel::Texts(elements))
        .hidden();
/// Parses the text of an array.
pub const AS_ARRAY: Definition = Definition::new(
    Declaration::internal("text_as_array"),
    &[Text],
    Kernel::Texts(|row| array_items(row.text(0)).map(Some)),
)
.hidden();

/// The functions of this module.
pub(crate) const FUNCTIONS: &[Definition] = &[AS_TEXT, AS_TEXTS, AS_ARRAY];

/// Returns the text of an argument of any type.
pub(super) fn argument(row: Row<'_>, index: usize) -> Outcome<Cow<'_, str>> {
    row.value(index).map_or(Ok(None), |(values, at)| text(values, at))
}

fn elements(row: Row<'_>) -> Outcome<Texts> {
    let Some(values) = row.value(0).and_then(|(lists, at)| list_at(lists, at)) else {
        return Ok(None);
    };
    let texts = (0..values.len()).map(|at| Ok(text(&values, at)?.map(Cow::into_owned)));
    texts.collect::<Result<_, _>>().map(Some)
}

/// Returns the elements of a value, or `None` if its type is not an array.
pub(super) fn list_at(values: &dyn Array, at: usize) -> Option<ArrayRef> {
    match values.data_type() {
        DataType::List(_) => Some(values.as_list::<i32>().value(at)),
        DataType::LargeList(_) => Some(values.as_list::<i64>().value(at)),
        DataType::FixedSizeList(..) => Some(values.as_fixed_size_list().value(at)),
        _ => None,
    }
}

/// Returns the text of one value.
pub(super) fn text(values: &dyn Array, at: usize) -> Outcome<Cow<'_, str>> {
    if values.data_type().is_null() || values.is_null(at) {
        return Ok(None);
    }
    if let Some(text) = text_at(values, at) {
        return Ok(Some(text.into()));
    }
    if let Some(elements) = list_at(values, at) {
        return Ok(Some(array_text(&elements)?.into()));
    }
    let mut digits = BytesMut::new();
    match values.data_type() {
        DataType::Boolean => {
            return Ok(Some(if values.as_boolean().value(at) { "t" } else { "f" }.into()));
        }
        DataType::Float32 => {
            let value = values.as_primitive::<Float32Type>().value(at);
            put_float(&mut digits, value.into(), value);
        }
        DataType::Float64 => {
            let value = values.as_primitive::<Float64Type>().value(at);
            put_float(&mut digits, value, value);
        }
        other => {
            let text = array_value_to_string(values, at).map_err(DataFusionError::from)?;
            // Arrow writes bytes as hexadecimal digits.
            return Ok(Some(if other.is_binary() { format!("\\x{text}") } else { text }.into()));
        }
    }
    Ok(Some(String::from_utf8_lossy(&digits).into_owned().into()))
}

fn array_text(elements: &dyn Array) -> Result<String, SqlError> {
    let is_nested = crate::scalar::parameters::element_of(elements.data_type()).is_some();
    let is_special = |letter: char| "{},\"\\ \t\n\r\x0b\x0c".contains(letter);
    let mut out = String::from("{");
    for at in 0..elements.len() {
        if at != 0 {
            out.push(',');
        }
        match text(elements, at)? {
            None => out.push_str("NULL"),
            Some(text) if is_nested => out.push_str(&text),
            Some(text)
                if text.is_empty()
                    || text.eq_ignore_ascii_case("null")
                    || text.contains(is_special) =>
            {
                // Writing to a string cannot fail.
                let _ = write!(out, "\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""));
            }
            Some(text) => out.push_str(&text),
        }
    }
    out.push('}');
    Ok(out)
}
