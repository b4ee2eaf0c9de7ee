//! Decodes the events of a segment file from a backup, without a store.

use std::sync::Arc;

use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use bytes::Bytes;
use parquet::arrow::arrow_reader::{ArrowReaderOptions, ParquetRecordBatchReaderBuilder};

use super::Restoring;
use crate::segment::encode::{file_schema, to_file};

/// Rows per batch.
const BATCH_ROWS: usize = 8_192;

impl Restoring {
    /// Returns the events of a segment file whose checksum the caller has verified, in order and
    /// with the stream's segment schema.
    ///
    /// # Errors
    /// Returns a description if the file is not a segment with this schema.
    pub fn events(
        file: Bytes,
        schema: &SchemaRef,
    ) -> Result<impl Iterator<Item = Result<RecordBatch, String>> + use<>, String> {
        let options = ArrowReaderOptions::new().with_schema(file_schema(schema));
        let reader = ParquetRecordBatchReaderBuilder::try_new_with_options(file, options)
            .and_then(|builder| builder.with_batch_size(BATCH_ROWS).build())
            .map_err(|error| error.to_string())?;
        let schema = Arc::clone(schema);
        Ok(reader.map(move |batch| {
            batch.and_then(|batch| to_file(&batch, &schema)).map_err(|error| error.to_string())
        }))
    }
}
