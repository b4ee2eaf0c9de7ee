//! The Arrow schema with which a segment file is decoded.
//!
//! The readers supply it, so that Parquet does not decode the schema that is embedded in the file,
//! which it would trust without validation.

use std::collections::HashMap;
use std::sync::Arc;

use alluvium_formats::layout::{Layout, LayoutError, VERSION_KEY};
use arrow::array::RecordBatch;
use arrow::datatypes::{Field, FieldRef, Schema, SchemaRef};
use parquet::arrow::parquet_to_arrow_schema;
use parquet::errors::ParquetError;
use parquet::file::metadata::ParquetMetaData;

use super::encode::file_schema;

/// Returns the version of its stream's schema under which a file was written.
pub(crate) fn version(footer: &ParquetMetaData) -> u32 {
    let mut pairs = footer.file_metadata().key_value_metadata().into_iter().flatten();
    let pair = pairs.find(|pair| pair.key == VERSION_KEY);
    pair.and_then(|pair| pair.value.as_ref()?.parse().ok()).unwrap_or(0)
}

/// Returns the columns of a file and its version, for a reader that has `layout`.
pub(crate) fn of_file(
    footer: &ParquetMetaData,
    layout: &Layout,
) -> Result<SchemaRef, ParquetError> {
    let (known, version) = (file_schema(layout.segment()), version(footer));
    if version == layout.version() {
        return Ok(known);
    }
    let found = parquet_to_arrow_schema(footer.file_metadata().schema_descr(), None)?;
    // Only numbers differ in type between versions. For other columns the layout is more precise
    // than Parquet's own types.
    let field = |found: &FieldRef| match known.field_with_name(found.name()) {
        Ok(known) if !known.data_type().is_numeric() => {
            known.clone().with_nullable(found.is_nullable())
        }
        _ => Field::clone(found),
    };
    let fields: Vec<Field> = found.fields().iter().map(field).collect();
    let metadata = HashMap::from([(VERSION_KEY.to_owned(), version.to_string())]);
    Ok(Arc::new(Schema::new_with_metadata(fields, metadata)))
}

/// Converts a batch of a file with the columns `found` to the segment schema of `layout`.
pub(crate) fn to_segment(
    batch: &RecordBatch,
    found: &SchemaRef,
    layout: &Layout,
) -> Result<RecordBatch, LayoutError> {
    // Parquet's batches lack the metadata that holds the version.
    layout.to_segment(&RecordBatch::try_new(Arc::clone(found), batch.columns().to_vec())?)
}
