//! Decodes the events of a segment file from a backup, without a store.

use std::sync::Arc;

use alluvium_formats::layout::Layout;
use arrow::array::RecordBatch;
use parquet::errors::ParquetError;
use parquet::file::metadata::ParquetMetaDataReader;

use bytes::Bytes;
use parquet::arrow::arrow_reader::{ArrowReaderOptions, ParquetRecordBatchReaderBuilder};

use super::Restoring;
use crate::segment::schema;

/// Rows per batch.
const BATCH_ROWS: usize = 8_192;

impl Restoring {
    /// Returns the events of a segment file whose checksum the caller has verified, in order and
    /// in the segment schema of `layout`.
    ///
    /// # Errors
    /// Returns a description if the file is not a segment of that stream.
    pub fn events(
        file: Bytes,
        layout: Arc<Layout>,
    ) -> Result<impl Iterator<Item = Result<RecordBatch, String>> + use<>, String> {
        let open = || {
            let footer = ParquetMetaDataReader::new().parse_and_finish(&file)?;
            let found = schema::of_file(&footer, &layout)?;
            let options = ArrowReaderOptions::new().with_schema(Arc::clone(&found));
            let builder = ParquetRecordBatchReaderBuilder::try_new_with_options(file, options)?;
            Ok((builder.with_batch_size(BATCH_ROWS).build()?, found))
        };
        let (reader, found) = open().map_err(|error: ParquetError| error.to_string())?;
        Ok(reader.map(move |batch| {
            let batch = batch.map_err(|error| error.to_string())?;
            schema::to_segment(&batch, &found, &layout).map_err(|error| error.to_string())
        }))
    }
}
