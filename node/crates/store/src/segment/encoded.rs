//! Events that are encoded as row groups before they are logged, so that no replica encodes them.
//!
//! Such a payload of a log entry has this layout, in the notation of [`alluvium_core::codec`]:
//!
//! ```text
//! "ALVS" | version u8 = 1 | row count u32 | size as Arrow u64 | schema bytes
//! list of column statistics | a Parquet file, up to the end
//! ```
//!
//! The schema is an Arrow IPC stream without batches. The file lacks the offsets and append times,
//! which the events get when their entry is applied. Any other payload begins with four bytes 0xff.

use std::fmt;
use std::sync::Arc;

use alluvium_core::codec::{Malformed, Reader, Writer};
use alluvium_core::ids::GroupId;
use alluvium_formats::layout::version_of;
use alluvium_formats::rows;
use arrow::array::{ArrayRef, RecordBatch};
use arrow::compute::{CastOptions, cast_with_options};
use arrow::datatypes::{FieldRef, SchemaRef};
use arrow::ipc::writer::StreamWriter;
use bytes::Bytes;
use parquet::arrow::arrow_reader::{ArrowReaderOptions, ParquetRecordBatchReaderBuilder};
use parquet::errors::ParquetError;

use super::encode::{MemoryFile, file_schema, rows_error};
use super::{ColumnStatistics, statistics};
use crate::error::StoreError;

const MARKER: &[u8; 4] = b"ALVS";
const VERSION: u8 = 1;

/// Events in the encoding of segments, with their stored columns. Cloning copies no events.
#[derive(Clone)]
pub struct EncodedRows {
    payload: Bytes,
    schema: SchemaRef,
    decoded_bytes: u64,
    pub(crate) file: MemoryFile,
}

impl EncodedRows {
    /// Encodes batches that have one schema, with Bloom filters of the `filtered` columns.
    ///
    /// # Errors
    /// [`StoreError::Rows`] if there are no rows, or if Parquet cannot store them.
    pub fn encode(
        group: GroupId,
        batches: &[RecordBatch],
        filtered: &[String],
    ) -> Result<EncodedRows, StoreError> {
        let failed = |reason: &dyn fmt::Display| rows_error(group, "encode", &reason.to_string());
        let schema = batches.first().ok_or_else(|| failed(&"there are no rows"))?.schema();
        let file = MemoryFile::encode(group, &schema, batches, filtered)?;
        let mut head = Vec::new();
        let written = StreamWriter::try_new(&mut head, &schema).and_then(|mut it| it.finish());
        written.map_err(|error| failed(&error))?;

        let mut writer = Writer::with_capacity(file.bytes.len() + 2 * head.len());
        writer.raw(MARKER);
        writer.u8(VERSION);
        writer.u32(u32::try_from(file.row_count).map_err(|error| failed(&error))?);
        writer.u64(batches.iter().map(|batch| rows::own_bytes(batch) as u64).sum());
        writer.bytes(&head);
        writer.count(file.columns.len());
        file.columns.iter().for_each(|column| statistics::encode(column, &mut writer));
        writer.raw(&file.bytes);
        EncodedRows::parse(&writer.finish()).map_err(|error| failed(&error))
    }

    /// Returns true if the payload of a log entry has this encoding.
    #[must_use]
    pub fn is_in(payload: &[u8]) -> bool {
        payload.starts_with(MARKER)
    }

    /// Reads the description of the events in a payload, but not the events.
    ///
    /// # Errors
    /// If the description is malformed.
    pub fn parse(payload: &Bytes) -> Result<EncodedRows, Malformed> {
        let mut reader = Reader::new(payload);
        if reader.raw(MARKER.len())? != MARKER {
            return Err(Malformed::inconsistent("the payload has no row groups"));
        }
        reader.version(VERSION)?;
        let (row_count, decoded_bytes) = (u64::from(reader.u32()?), reader.u64()?);
        let empty = rows::read_ipc(payload.slice_ref(reader.bytes()?));
        let schema = empty.map_err(|error| Malformed::inconsistent(error.to_string()))?.schema();
        let count = reader.count(statistics::ENCODED_BYTES_MIN)?;
        let columns = (0..count).map(|_| statistics::decode(&mut reader));
        let columns = columns.collect::<Result<Arc<[_]>, _>>()?;
        let names = schema.fields().iter().map(|field| field.name());
        if !names.eq(columns.iter().map(|column| &column.name)) {
            return Err(Malformed::inconsistent("the statistics are of other columns"));
        }
        let file = MemoryFile { bytes: payload.slice(reader.position()..), row_count, columns };
        Ok(EncodedRows { payload: payload.clone(), schema, decoded_bytes, file })
    }

    /// Returns the payload for a log entry.
    #[must_use]
    pub fn payload(&self) -> &Bytes {
        &self.payload
    }

    /// Returns the number of events.
    #[must_use]
    pub fn row_count(&self) -> u64 {
        self.file.row_count
    }

    /// Returns the version of the stream's schema that the events have.
    #[must_use]
    pub fn version(&self) -> u32 {
        version_of(&self.schema)
    }

    /// Returns the memory that the events take once a reader has decoded them.
    pub(crate) fn memory_bytes(&self) -> u64 {
        self.decoded_bytes.saturating_add(self.payload.len() as u64)
    }

    /// Returns the statistics of a column.
    pub(crate) fn statistics(&self, name: &str) -> Option<&ColumnStatistics> {
        self.file.columns.iter().find(|column| column.name == name)
    }

    /// Decodes the events.
    ///
    /// # Panics
    /// If the payload did not come from [`EncodedRows::encode`]. The log has checksums.
    #[must_use]
    pub fn decode(&self) -> RecordBatch {
        self.try_decode().expect("a payload that passed its checksum was encoded by this code")
    }

    fn try_decode(&self) -> Result<RecordBatch, ParquetError> {
        let options = ArrowReaderOptions::new().with_schema(file_schema(&self.schema));
        let file = self.file.bytes.clone();
        let mut reader = ParquetRecordBatchReaderBuilder::try_new_with_options(file, options)?
            .with_batch_size(usize::try_from(self.row_count())?)
            .build()?;
        let stored = reader.next().transpose()?;
        let stored = stored.filter(|rows| rows.num_rows() as u64 == self.row_count());
        let stored = stored.ok_or_else(|| ParquetError::EOF("rows are missing".into()))?;
        // Intervals are stored as text.
        let exact = CastOptions { safe: false, ..CastOptions::default() };
        let restored = |(column, field): (&ArrayRef, &FieldRef)| {
            cast_with_options(column, field.data_type(), &exact)
        };
        let columns = stored.columns().iter().zip(self.schema.fields()).map(restored);
        Ok(RecordBatch::try_new(Arc::clone(&self.schema), columns.collect::<Result<_, _>>()?)?)
    }
}

impl fmt::Debug for EncodedRows {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "EncodedRows({} rows, {} bytes)", self.row_count(), self.payload.len())
    }
}
