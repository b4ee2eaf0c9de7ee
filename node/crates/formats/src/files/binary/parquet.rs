//! Opens a Parquet file so that no value loses a part.
//!
//! By default the `parquet` crate reads INT96 as nanoseconds, which wrap after the year 2262, and
//! drops the months of intervals.

use std::fs::File;
use std::io::BufReader;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use arrow::datatypes::{DataType, Field, FieldRef, Schema, TimeUnit};
use arrow::error::ArrowError;
use bytes::Bytes;
use parquet::arrow::arrow_reader::{
    ArrowReaderMetadata, ArrowReaderOptions, ParquetRecordBatchReaderBuilder,
};
use parquet::arrow::{ARROW_SCHEMA_META_KEY, parquet_to_arrow_schema};
use parquet::basic::{ConvertedType, LogicalType, Type as PhysicalType};
use parquet::errors::{ParquetError, Result};
use parquet::file::metadata::{
    FileMetaData, ParquetMetaData, ParquetMetaDataReader, RowGroupMetaData,
};
use parquet::file::reader::{ChunkReader, Length};
use parquet::schema::types::{ColumnDescPtr, SchemaDescriptor, Type, TypePtr};

use super::repair::{self, INTERVAL_BYTES};
use super::{Decoder, invalid, random_access, rows_per_batch};
use crate::files::{Counted, Input};

/// Returns a decoder whose batches have at most `rows_max` rows.
pub(super) fn open(input: &mut Input, rows_max: usize) -> Result<Decoder, ArrowError> {
    let (file, read_bytes) = random_access(input, &[])?;
    let file = CountedFile { length: Length::len(&file), file, read_bytes };
    let metadata = ParquetMetaDataReader::new().parse_and_finish(&file)?;
    let groups = || metadata.row_groups().iter();
    let bytes = groups().map(unpacked_bytes).fold(0, u64::saturating_add);
    if let Some(bytes_max) = input.unpacked_bytes_max.filter(|bytes_max| *bytes_max < bytes) {
        return Err(invalid(format!(
            "the file unpacks to more than {bytes_max} bytes; load it with `alluvium ingest`"
        )));
    }
    let fitting =
        groups().map(|it| rows_per_batch(it.num_rows().unsigned_abs(), unpacked_bytes(it)));
    let batch_rows = fitting.fold(rows_max, usize::min);
    let builder = ParquetRecordBatchReaderBuilder::new_with_metadata(file, lossless(metadata)?);
    Ok(Box::new(builder.with_batch_size(batch_rows).build()?))
}

/// Estimates the size of a row group once it is decoded.
fn unpacked_bytes(group: &RowGroupMetaData) -> u64 {
    let sizes = group.columns().iter().map(|column| {
        column.unencoded_byte_array_data_bytes().unwrap_or(0).max(column.uncompressed_size())
    });
    sizes.map(i64::unsigned_abs).fold(0, u64::saturating_add)
}

/// Chooses the Arrow type in which each column is decoded.
fn lossless(metadata: ParquetMetaData) -> Result<ArrowReaderMetadata> {
    let file = metadata.file_metadata();
    let (written, pairs) = (file.schema_descr(), file.key_value_metadata());
    // Arrow's writers fill only the parts of an interval that their own type has.
    let is_from_arrow = pairs.into_iter().flatten().any(|pair| pair.key == ARROW_SCHEMA_META_KEY);
    let root = written.root_schema_ptr();
    let read = SchemaDescriptor::new(if is_from_arrow { root } else { with_raw_intervals(&root)? });
    let schema = parquet_to_arrow_schema(&read, pairs)?;
    let mut leaves = written.columns().iter();
    let fields: Vec<_> = schema.fields().iter().map(|it| annotated(it, &mut leaves)).collect();
    // Some writers leave the file's own count at 0, which the decoder takes for a batch's size.
    let counts = metadata.row_groups().iter().map(RowGroupMetaData::num_rows);
    let row_count = counts.fold(0, i64::saturating_add);
    let file = FileMetaData::new(file.version(), row_count, None, None, read.into(), None);
    let metadata = ParquetMetaData::new(file, metadata.into_builder().take_row_groups());
    let options = ArrowReaderOptions::new().with_schema(Arc::new(Schema::new(fields)));
    ArrowReaderMetadata::try_new(Arc::new(metadata), options)
}

/// Returns the type with plain bytes in place of intervals.
fn with_raw_intervals(written: &TypePtr) -> Result<TypePtr> {
    let raw = match written.as_ref() {
        Type::GroupType { basic_info, fields } => Type::GroupType {
            basic_info: basic_info.clone(),
            fields: fields.iter().map(with_raw_intervals).collect::<Result<_>>()?,
        },
        Type::PrimitiveType { basic_info, type_length: INTERVAL_BYTES, .. }
            if basic_info.converted_type() == ConvertedType::INTERVAL =>
        {
            Type::primitive_type_builder(basic_info.name(), PhysicalType::FIXED_LEN_BYTE_ARRAY)
                .with_repetition(basic_info.repetition())
                .with_length(INTERVAL_BYTES)
                .build()?
        }
        Type::PrimitiveType { .. } => return Ok(Arc::clone(written)),
    };
    Ok(Arc::new(raw))
}

/// Adds to a field what its Parquet columns, the next of `leaves`, say about their values.
fn annotated(field: &FieldRef, leaves: &mut std::slice::Iter<'_, ColumnDescPtr>) -> FieldRef {
    let field = Field::clone(field);
    let children = repair::children(field.data_type());
    if field.data_type().is_nested() {
        let children = children.iter().map(|child| annotated(child, leaves)).collect();
        let data_type = repair::with_children(field.data_type(), children);
        return Arc::new(field.with_data_type(data_type));
    }
    let Some(leaf) = leaves.next() else { return Arc::new(field) };
    Arc::new(match (field.data_type(), leaf.logical_type_ref(), leaf.converted_type()) {
        (DataType::Timestamp(_, zone), ..) if leaf.physical_type() == PhysicalType::INT96 => {
            let micros = DataType::Timestamp(TimeUnit::Microsecond, zone.clone());
            field.with_data_type(micros)
        }
        (_, _, ConvertedType::INTERVAL) => repair::extended(field, repair::INTERVAL),
        (_, Some(LogicalType::Uuid), _) => repair::extended(field, repair::UUID),
        (_, _, ConvertedType::JSON) => repair::extended(field, repair::JSON),
        _ => field,
    })
}

/// A Parquet file that counts the bytes read from it, including those read through page readers.
struct CountedFile {
    file: File,
    length: u64,
    read_bytes: Arc<AtomicU64>,
}

impl Length for CountedFile {
    fn len(&self) -> u64 {
        self.length
    }
}

impl ChunkReader for CountedFile {
    type T = Counted<BufReader<File>>;

    fn get_read(&self, start: u64) -> Result<Self::T> {
        let inner = self.file.get_read(start)?;
        Ok(Counted { inner, read_bytes: Arc::clone(&self.read_bytes) })
    }

    fn get_bytes(&self, start: u64, length: usize) -> Result<Bytes> {
        // The buffer is allocated before it is read.
        if self.length.saturating_sub(start) < length as u64 {
            return Err(ParquetError::EOF("the file is cut off or damaged".into()));
        }
        self.read_bytes.fetch_add(length as u64, Ordering::Relaxed);
        self.file.get_bytes(start, length)
    }
}
