//! Tells which rows of values can be stored without an [`Intake`](crate::rows::Intake).

use alluvium_core::schema::constraint::Constraint;
use alluvium_core::schema::{Column, ColumnType, Computed, StreamSchema};

use super::{Value, row_bytes};
use crate::columns::log_type;
use crate::rows::{BATCH_BYTES_MAX, is_padded_key};

/// Returns true if an intake would neither change nor refuse a row that [`is_complete`] accepts,
/// takes no default, and has each value in its canonical form.
#[must_use]
pub fn has_plain_rules(schema: &StreamSchema) -> bool {
    let is_plain = |column: &Column| {
        super::is_plain(&log_type(&column.column_type))
            && !matches!(column.column_type, ColumnType::Json | ColumnType::Jsonb)
            && !matches!(column.options.computed, Some(Computed::Generated(_)))
            && !is_padded_key(column)
    };
    schema.input().dead_letters.is_none()
        && !schema.constraints().iter().any(Constraint::is_enforced)
        && schema.own_columns().iter().all(is_plain)
}

/// Returns true if a row has a value in each column that is NOT NULL, and fits into a batch.
#[must_use]
pub fn is_complete(schema: &StreamSchema, row: &[Value]) -> bool {
    let mut cells = schema.own_columns().iter().zip(row);
    cells.all(|(column, value)| column.nullable || !matches!(value, Value::Null))
        && row_bytes(row) < BATCH_BYTES_MAX
}
