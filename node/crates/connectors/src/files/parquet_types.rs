//! Converts the values that Parquet has no type for.
//!
//! Parquet's interval has neither a sign nor microseconds, so an interval is written as text.

use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::compute::cast;
use arrow::datatypes::{DataType, FieldRef, Fields, Schema, SchemaRef};

use crate::Result;

/// Returns the schema of the file that holds rows of `schema`.
pub(super) fn file_schema(schema: &Schema) -> SchemaRef {
    let fields: Fields = schema.fields().iter().map(file_field).collect();
    Arc::new(Schema::new_with_metadata(fields, schema.metadata().clone()))
}

/// Returns the rows with the types of [`file_schema`].
pub(super) fn file_rows(rows: &RecordBatch) -> Result<RecordBatch> {
    let schema = file_schema(rows.schema_ref());
    if schema == rows.schema() {
        return Ok(rows.clone());
    }
    let mut columns = Vec::new();
    for (column, field) in rows.columns().iter().zip(schema.fields()) {
        columns.push(cast(column.as_ref(), field.data_type())?);
    }
    Ok(RecordBatch::try_new(schema, columns)?)
}

fn file_field(field: &FieldRef) -> FieldRef {
    let data_type = match field.data_type() {
        DataType::Interval(_) => DataType::Utf8,
        DataType::List(item) => DataType::List(file_field(item)),
        DataType::Struct(fields) => DataType::Struct(fields.iter().map(file_field).collect()),
        _ => return Arc::clone(field),
    };
    Arc::new(field.as_ref().clone().with_data_type(data_type))
}
