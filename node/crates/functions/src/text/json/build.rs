//! Functions that make JSON from SQL values.
//!
//! A kernel sees the types of its arguments but not the marks of their fields. An argument that is
//! JSON already is therefore passed through [`EMBED`], which moves the mark into its type.

use std::borrow::Cow;
use std::sync::Arc;

use alluvium_formats::columns::{TYPE_JSON, TYPE_KEY};
use alluvium_sql::error::SqlError;
use arrow::array::{Array, ArrayRef, AsArray, StructArray};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Field, Fields};
use datafusion::error::DataFusionError;

use super::value::{parse, quoted};
use crate::declaration::{Declaration, Subject};
use crate::scalar::call::{Call, Row};
use crate::scalar::definition::Definition;
use crate::scalar::kernel::{Kernel, Outcome, json_field};
use crate::scalar::parameters::Kind::{Any, Text};
use crate::text::output;

/// Wraps JSON in a struct that stands for its only field.
pub const EMBED: Definition = Definition::new(
    Declaration::internal("json_embedded"),
    &[Text],
    Kernel::Columns(|_| DataType::Struct(embedded()), embed),
)
.hidden();

/// The functions of this module. All but the first take SQL values.
pub(crate) const FUNCTIONS: &[Definition] = &[
    EMBED,
    Definition::new(
        Declaration::public(Subject::JSON, "to_json", "(value) → json", "The value as JSON."),
        &[Any],
        Kernel::Json(single),
    ),
    Definition::new(
        Declaration::public(Subject::JSON, "to_jsonb", "(value) → json", "The value as JSON."),
        &[Any],
        Kernel::Jsonb(|row| normalized(single(row))),
    ),
    Definition::new(
        Declaration::public(
            Subject::JSON,
            "array_to_json",
            "(array) → json",
            "The array as a JSON array.",
        ),
        &[Any],
        Kernel::Json(single),
    ),
    variadic(
        Declaration::public(
            Subject::JSON,
            "json_build_array",
            "(value, …) → json",
            "A JSON array of the arguments.",
        ),
        Kernel::Json(array),
    ),
    variadic(
        Declaration::public(
            Subject::JSON,
            "jsonb_build_array",
            "(value, …) → json",
            "A JSON array of the arguments.",
        ),
        Kernel::Jsonb(|row| normalized(array(row))),
    ),
    variadic(
        Declaration::public(
            Subject::JSON,
            "json_build_object",
            "(key, value, …) → json",
            "A JSON object of the pairs.",
        ),
        Kernel::Json(object),
    ),
    variadic(
        Declaration::public(
            Subject::JSON,
            "jsonb_build_object",
            "(key, value, …) → json",
            "A JSON object of the pairs.",
        ),
        Kernel::Jsonb(|row| normalized(object(row))),
    ),
];

const fn variadic(declaration: Declaration, kernel: Kernel) -> Definition {
    Definition::new(declaration, &[], kernel).repeated(Any).with_nulls()
}

/// Returns true if the function converts its arguments to JSON.
pub fn takes_values(name: &str) -> bool {
    FUNCTIONS[1..].iter().any(|function| function.name() == name)
}

/// Returns true if a field is marked as JSON by a column's type or by an operator.
pub fn is_marked(field: &Field) -> bool {
    let has = |key: &str, value: &str| field.metadata().get(key).is_some_and(|it| it == value);
    field.data_type().is_string() && (has(TYPE_KEY, TYPE_JSON) || has("is_json", "true"))
}

/// The name of the field of an embedded value. No column of a struct has an empty name.
const EMBEDDED: &str = "";

fn embedded() -> Fields {
    Fields::from(vec![json_field(EMBEDDED)])
}

fn embed(call: &Call) -> Result<ArrayRef, DataFusionError> {
    let texts = cast(call.column(0), &DataType::Utf8)?;
    let nulls = texts.logical_nulls();
    Ok(Arc::new(StructArray::try_new(embedded(), vec![texts], nulls)?))
}

fn normalized(json: Outcome<Cow<'_, str>>) -> Outcome<Cow<'_, str>> {
    json?.map(|json| Ok(parse(&json)?.to_string().into())).transpose()
}

/// Returns an argument as JSON.
pub(super) fn argument(row: Row<'_>, index: usize) -> Result<String, SqlError> {
    row.value(index).map_or(Ok("null".into()), |(values, at)| value(values, at, false))
}

fn single(row: Row<'_>) -> Outcome<Cow<'_, str>> {
    Ok(Some(argument(row, 0)?.into()))
}

fn array(row: Row<'_>) -> Outcome<Cow<'_, str>> {
    let elements = (0..row.len()).map(|index| argument(row, index));
    Ok(Some(format!("[{}]", join(elements, ", ")?).into()))
}

fn object(row: Row<'_>) -> Outcome<Cow<'_, str>> {
    if !row.len().is_multiple_of(2) {
        return Err(SqlError::invalid("the arguments of a JSON object must be keys and values"));
    }
    let members = (0..row.len()).step_by(2).map(|index| {
        let key = argument(row, index)?;
        if key == "null" || key.starts_with(['[', '{']) {
            return Err(SqlError::invalid("the key of a JSON object must be a scalar, not null"));
        }
        let key = if key.starts_with('"') { key } else { quoted(&key) };
        Ok(format!("{key} : {}", argument(row, index + 1)?))
    });
    Ok(Some(format!("{{{}}}", join(members, ", ")?).into()))
}

fn join(
    parts: impl Iterator<Item = Result<String, SqlError>>,
    separator: &str,
) -> Result<String, SqlError> {
    Ok(parts.collect::<Result<Vec<_>, _>>()?.join(separator))
}

fn value(values: &dyn Array, at: usize, is_json: bool) -> Result<String, SqlError> {
    if values.is_null(at) {
        return Ok("null".into());
    }
    if let Some(elements) = output::list_at(values, at) {
        let is_json = matches!(values.data_type(), DataType::List(item) if is_marked(item));
        let elements = (0..elements.len()).map(|at| value(&elements, at, is_json));
        return Ok(format!("[{}]", join(elements, ",")?));
    }
    if let Some(record) = values.as_struct_opt() {
        if record.column_names() == [EMBEDDED] {
            return value(record.column(0), at, true);
        }
        let members = record.fields().iter().zip(record.columns()).map(|(field, values)| {
            Ok(format!("{}:{}", quoted(field.name()), value(values, at, is_marked(field))?))
        });
        return Ok(format!("{{{}}}", join(members, ",")?));
    }
    let Some(text) = output::text(values, at)? else { return Ok("null".into()) };
    let is_finite = text.ends_with(|last: char| last.is_ascii_digit());
    Ok(match values.data_type() {
        DataType::Boolean => values.as_boolean().value(at).to_string(),
        DataType::Timestamp(_, Some(_)) => quoted(&text.replace('Z', "+00:00")),
        other if is_json || (other.is_numeric() && is_finite) => text.into_owned(),
        _ => quoted(&text),
    })
}
