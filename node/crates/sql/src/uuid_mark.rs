//! Recognizes the fields that hold UUIDs, which are text with a mark in the field's metadata.

use alluvium_core::schema::ColumnType;
use alluvium_formats::columns::{TYPE_KEY, TYPE_UUID, column_type_of, column_type_of_field};
use arrow::datatypes::Field;

/// Returns true if the field holds UUIDs or lists of them.
pub fn is_marked(field: &Field) -> bool {
    field.metadata().get(TYPE_KEY).is_some_and(|mark| mark == TYPE_UUID)
}

/// Returns the column type of a field. Unlike the mark of JSON, that of a UUID counts.
pub fn type_of(field: &Field) -> Option<ColumnType> {
    if is_marked(field) { column_type_of_field(field) } else { column_type_of(field.data_type()) }
}
