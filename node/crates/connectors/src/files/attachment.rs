//! Tables that travel inside a Parquet file without being among its rows.
//!
//! An attachment is a Parquet file of its own, which lies between the last row group and the
//! footer. The footer's metadata has its range of bytes as `start-end`. Other readers never fetch
//! it, whereas they would have to parse a value in the metadata.

use arrow::array::{RecordBatch, RecordBatchReader};
use arrow::compute::concat_batches;
use parquet::arrow::ArrowWriter;
use parquet::arrow::arrow_reader::ParquetRecordBatchReaderBuilder;
use parquet::basic::{Compression, ZstdLevel};
use parquet::file::metadata::KeyValue;
use parquet::file::properties::{WriterProperties, WriterVersion};

use super::store::temp_failed;
use super::{FileEntry, Footer, Store};
use crate::{ConnectorError, Result};

/// Adds an attachment after the rows that have been written.
pub(super) fn write(
    file: &mut ArrowWriter<std::fs::File>,
    name: &str,
    rows: &RecordBatch,
) -> Result<()> {
    // Without a dictionary, this version stores the differences between integers.
    let properties = WriterProperties::builder()
        .set_writer_version(WriterVersion::PARQUET_2_0)
        .set_dictionary_enabled(false)
        .set_compression(Compression::ZSTD(ZstdLevel::default()));
    let mut inner = ArrowWriter::try_new(Vec::new(), rows.schema(), Some(properties.build()))?;
    inner.write(rows)?;
    file.flush()?;
    let start = file.bytes_written();
    file.write_all(&inner.into_inner()?).map_err(temp_failed)?;
    let range = format!("{start}-{}", file.bytes_written());
    file.append_key_value_metadata(KeyValue::new(name.into(), range));
    Ok(())
}

impl Store {
    /// Reads the attachment that has this name, if the file has one.
    pub async fn attachment(
        &self,
        file: &FileEntry,
        footer: &Footer,
        name: &str,
    ) -> Result<Option<RecordBatch>> {
        let Some(range) = footer.annotation(name) else { return Ok(None) };
        let range = range.split_once('-');
        let range = range.and_then(|(start, end)| Some(start.parse().ok()?..end.parse().ok()?));
        let damaged = || ConnectorError::Invalid(format!("{} is damaged", self.url(&file.path)));
        let bytes = self.ranges(file, &[range.ok_or_else(damaged)?]).await?.pop();
        let reader = ParquetRecordBatchReaderBuilder::try_new(bytes.unwrap_or_default());
        let reader = reader.and_then(|builder| builder.build()).map_err(|_| damaged())?;
        let schema = reader.schema();
        let batches: std::result::Result<Vec<RecordBatch>, _> = reader.collect();
        Ok(Some(concat_batches(&schema, &batches.map_err(|_| damaged())?)?))
    }
}
