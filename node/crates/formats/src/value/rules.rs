//! The rules that a column's type sets for a row of values, as an [`Intake`] applies them.
//!
//! [`Intake`]: crate::rows::Intake

use alluvium_core::schema::{Column, ColumnType, StreamSchema};

use super::{Value, row_bytes};
use crate::jsonb;
use crate::rows::{BATCH_BYTES_MAX, is_json_value, is_padded_key};

/// Returns true if a column checks or changes the texts that it is given.
#[must_use]
pub fn has_canonical_form(column: &Column) -> bool {
    matches!(column.column_type, ColumnType::Json | ColumnType::Jsonb) || is_padded_key(column)
}

/// Gives a value the form in which a column stores it. Returns false if the column refuses it.
#[must_use]
pub fn canonicalize(column: &Column, value: &mut Value) -> bool {
    let Value::Text(text) = value else { return true };
    match column.column_type {
        ColumnType::Json => is_json_value(text),
        ColumnType::Jsonb => {
            is_json_value(text) && jsonb::normalize(text).map(|normal| *text = normal).is_ok()
        }
        _ => {
            if is_padded_key(column) {
                text.truncate(text.trim_end_matches(' ').len());
            }
            true
        }
    }
}

/// Returns true if a row is plain, has a value in each column that is NOT NULL, and fits into a
/// batch.
#[must_use]
pub fn is_complete(schema: &StreamSchema, row: &[Value]) -> bool {
    let mut cells = schema.own_columns().iter().zip(row);
    cells.all(|(column, value)| column.nullable || !matches!(value, Value::Null))
        && !row.iter().any(|value| matches!(value, Value::Other(_)))
        && row_bytes(row) < BATCH_BYTES_MAX
}
