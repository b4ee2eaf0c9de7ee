//! Encodes events as a Parquet file.
//!
//! This module chooses column encodings and row group sizes. Its callers schedule the writes and
//! update the manifest.

use std::cmp::Ordering;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use alluvium_core::ids::GroupId;
use alluvium_core::schema::HIDDEN_COLUMNS;
use alluvium_formats::layout::{Layout, VERSION_KEY};
use arrow::array::{Array, ArrayRef, AsArray, Float32Array, Float64Array, RecordBatch};
use arrow::compute::cast;
use arrow::datatypes::{DataType, Field, Fields, Float32Type, Float64Type, Schema, SchemaRef};
use bytes::Bytes;
use parquet::arrow::ArrowSchemaConverter;
use parquet::arrow::arrow_reader::statistics::StatisticsConverter;
use parquet::arrow::arrow_writer::{ArrowWriter, ArrowWriterOptions};
use parquet::basic::{Compression, Encoding};
use parquet::errors::ParquetError;
use parquet::file::metadata::{KeyValue, ParquetMetaData, SortingColumn};
use parquet::file::properties::{WriterProperties, WriterPropertiesBuilder};
use parquet::schema::types::ColumnPath;

use super::blocks::BlockChecksums;
use super::file_writer::{HasSpace, SegmentFileWriter, finish_file};
use super::{Checksums, ColumnStatistics, statistics};
use crate::error::StoreError;

/// The name of the offset column.
pub(crate) const OFFSET: &str = HIDDEN_COLUMNS[1];

/// Rows per row group: small enough for pruning and for splitting a scan over two cores, and large
/// enough for dictionaries to pay off.
pub(crate) const ROW_GROUP_ROWS: usize = 128 << 10;

/// Rows per page.
const PAGE_ROWS: usize = 20_000;

/// The dictionary size per row group at which a decimal column stops using a dictionary. Prices
/// repeat and stay below it; measurements do not.
const DECIMAL_DICTIONARY_BYTES: usize = 16 << 10;

/// The share of row groups without a value that their Bloom filters fail to exclude. A filter then
/// takes about two bytes for each distinct value.
const FALSE_POSITIVE_RATE: f64 = 0.01;

/// The length, checksums and statistics of a written and synced file.
#[derive(Debug)]
pub(crate) struct Content {
    pub(crate) row_count: u64,
    pub(crate) file_bytes: u64,
    pub(crate) checksums: Checksums,
    pub(crate) columns: Vec<ColumnStatistics>,
    pub(crate) blocks: BlockChecksums,
}

/// A Parquet file in memory, whose column chunks can be copied into a segment.
#[derive(Clone, Debug)]
pub(crate) struct MemoryFile {
    pub(crate) bytes: Bytes,
    pub(crate) row_count: u64,
    pub(crate) columns: Arc<[ColumnStatistics]>,
}

/// Writes one segment file.
pub(crate) struct Encoder<W: Write + Send = SegmentFileWriter> {
    group: GroupId,
    path: PathBuf,
    schema: SchemaRef,
    writer: ArrowWriter<W>,
    columns: Vec<RunningStatistics>,
}

/// Statistics accumulated while a column is written.
#[derive(Clone, Debug, Default)]
struct RunningStatistics {
    null_count: u64,
    /// The bounds of a floating-point column. Parquet's own statistics ignore NaN and do not
    /// preserve the sign of zero.
    bounds: Option<(f64, f64)>,
    has_nan: bool,
}

impl Encoder {
    /// Creates a file for batches in the segment schema of a layout.
    pub(crate) fn create(
        group: GroupId,
        path: &Path,
        layout: &Layout,
        has_space: HasSpace,
    ) -> Result<Encoder, StoreError> {
        Encoder::with_schema(group, path, layout.segment(), layout.filtered(), has_space)
    }

    /// Creates a file for batches in a schema, with Bloom filters of the `filtered` columns.
    pub(crate) fn with_schema(
        group: GroupId,
        path: &Path,
        segment_schema: &SchemaRef,
        filtered: &[String],
        has_space: HasSpace,
    ) -> Result<Encoder, StoreError> {
        let file = SegmentFileWriter::create(path, has_space)?;
        Encoder::new(group, (file, path), segment_schema, filtered, ROW_GROUP_ROWS)
    }

    /// Writes the footer and syncs the file.
    pub(crate) fn finish(mut self) -> Result<Content, StoreError> {
        let (row_count, columns) = self.write_footer()?;
        finish_file(self.writer.inner(), &self.path, row_count, columns)
    }
}

impl MemoryFile {
    /// Encodes batches as row groups of about equal size.
    pub(crate) fn encode(
        group: GroupId,
        schema: &SchemaRef,
        batches: &[RecordBatch],
        filtered: &[String],
    ) -> Result<MemoryFile, StoreError> {
        let total = batches.iter().map(RecordBatch::num_rows).sum::<usize>().max(1);
        let group_rows = total.div_ceil(total.div_ceil(ROW_GROUP_ROWS));
        let file = (Vec::new(), Path::new("memory"));
        let mut encoder = Encoder::new(group, file, schema, filtered, group_rows)?;
        batches.iter().try_for_each(|batch| encoder.write(batch))?;
        let (row_count, columns) = encoder.write_footer()?;
        let bytes = std::mem::take(encoder.writer.inner_mut()).into();
        Ok(MemoryFile { bytes, row_count, columns: columns.into() })
    }
}

impl<W: Write + Send> Encoder<W> {
    fn new(
        group: GroupId,
        (file, path): (W, &Path),
        segment_schema: &SchemaRef,
        filtered: &[String],
        group_rows: usize,
    ) -> Result<Encoder<W>, StoreError> {
        let schema = file_schema(segment_schema);
        let properties = properties(&schema, filtered).map_err(failed(group, path))?;
        let properties =
            properties.into_builder().set_max_row_group_row_count(Some(group_rows)).build();
        let options = ArrowWriterOptions::new().with_properties(properties);
        let writer = ArrowWriter::try_new_with_options(file, Arc::clone(&schema), options)
            .map_err(failed(group, path))?;
        let columns = vec![RunningStatistics::default(); schema.fields().len()];
        Ok(Encoder { group, path: path.to_path_buf(), schema, writer, columns })
    }

    pub(crate) fn write(&mut self, batch: &RecordBatch) -> Result<(), StoreError> {
        let batch = to_file(batch, &self.schema)
            .map_err(|error| rows_error(self.group, "encode rows", &error.to_string()))?;
        for (running, column) in self.columns.iter_mut().zip(batch.columns()) {
            running.count(column);
        }
        self.writer.write(&batch).map_err(failed(self.group, &self.path))
    }

    /// Returns the number of rows and their statistics.
    fn write_footer(&mut self) -> Result<(u64, Vec<ColumnStatistics>), StoreError> {
        let metadata = self.writer.finish().map_err(failed(self.group, &self.path))?;
        Ok((metadata.file_metadata().num_rows().unsigned_abs(), self.statistics(&metadata)?))
    }

    fn statistics(&self, metadata: &ParquetMetaData) -> Result<Vec<ColumnStatistics>, StoreError> {
        let mut columns = Vec::with_capacity(self.columns.len());
        for (running, field) in self.columns.iter().zip(self.schema.fields()) {
            let (min, max) = match field.data_type() {
                DataType::Float32 | DataType::Float64 => running.float_bounds(field.data_type()),
                other if statistics::has_bounds(other) => {
                    bounds(metadata, &self.schema, field.name())
                        .map_err(failed(self.group, &self.path))?
                }
                _ => (None, None),
            };
            let (name, null_count) = (field.name().clone(), running.null_count);
            columns.push(ColumnStatistics { name, min, max, null_count });
        }
        Ok(columns)
    }
}

impl RunningStatistics {
    fn count(&mut self, column: &ArrayRef) {
        self.null_count += column.null_count() as u64;
        match column.data_type() {
            DataType::Float32 => {
                let values = column.as_primitive::<Float32Type>();
                self.has_nan |= values.values().iter().any(|value| value.is_nan());
                let bounds = arrow::compute::min(values).zip(arrow::compute::max(values));
                self.widen(bounds.map(|(min, max)| (f64::from(min), f64::from(max))));
            }
            DataType::Float64 => {
                let values = column.as_primitive::<Float64Type>();
                self.has_nan |= values.values().iter().any(|value| value.is_nan());
                self.widen(arrow::compute::min(values).zip(arrow::compute::max(values)));
            }
            _ => {}
        }
    }

    fn widen(&mut self, bounds: Option<(f64, f64)>) {
        let Some((min, max)) = bounds else { return };
        let (low, high) = self.bounds.unwrap_or((min, max));
        let low = if min.total_cmp(&low) == Ordering::Less { min } else { low };
        let high = if max.total_cmp(&high) == Ordering::Greater { max } else { high };
        self.bounds = Some((low, high));
    }

    fn float_bounds(&self, data_type: &DataType) -> (Option<ArrayRef>, Option<ArrayRef>) {
        let Some((min, max)) = self.bounds.filter(|_| !self.has_nan) else {
            return (None, None);
        };
        let array = |value: f64| -> ArrayRef {
            if *data_type == DataType::Float32 {
                // The value was widened from `f32`, so the cast is lossless.
                Arc::new(Float32Array::from(vec![value as f32]))
            } else {
                Arc::new(Float64Array::from(vec![value]))
            }
        };
        (Some(array(min)), Some(array(max)))
    }
}

/// Returns a schema that Parquet can store. Intervals become text such as `1 mons 2 days`, which
/// readers cast back to intervals.
pub(crate) fn file_schema(segment_schema: &SchemaRef) -> SchemaRef {
    let fields = file_fields(segment_schema.fields());
    if &fields == segment_schema.fields() {
        return Arc::clone(segment_schema);
    }
    Arc::new(Schema::new_with_metadata(fields, segment_schema.metadata().clone()))
}

fn file_fields(fields: &Fields) -> Fields {
    fields.iter().map(file_field).collect()
}

fn file_field(field: &Arc<Field>) -> Arc<Field> {
    let data_type = match field.data_type() {
        DataType::Interval(_) => DataType::Utf8,
        DataType::List(item) => DataType::List(file_field(item)),
        DataType::Struct(fields) => DataType::Struct(file_fields(fields)),
        other => other.clone(),
    };
    Arc::new(field.as_ref().clone().with_data_type(data_type))
}

/// Casts the columns of a batch to the types in `schema`.
fn to_file(
    batch: &RecordBatch,
    schema: &SchemaRef,
) -> Result<RecordBatch, arrow::error::ArrowError> {
    let mut columns = Vec::with_capacity(batch.num_columns());
    for (column, field) in batch.columns().iter().zip(schema.fields()) {
        if column.data_type() == field.data_type() {
            columns.push(Arc::clone(column));
        } else {
            columns.push(cast(column, field.data_type())?);
        }
    }
    RecordBatch::try_new(Arc::clone(schema), columns)
}

/// Returns the Parquet writer settings. They are based on the CPU time per value for an access log,
/// in a release build:
///
/// - Delta-encoded integers cost a quarter as much as dictionary or compressed plain encoding, and
///   take half the space.
/// - Compressed floats cost four times as much as plain ones, and save 40% of the space.
/// - Zstd saves a quarter of the space compared to LZ4, but makes scans two to three times as
///   expensive.
pub(crate) fn properties(
    schema: &Schema,
    filtered: &[String],
) -> Result<WriterProperties, ParquetError> {
    let mut builder = WriterProperties::builder()
        .set_created_by(concat!("alluvium ", env!("CARGO_PKG_VERSION")).to_owned())
        .set_compression(Compression::LZ4_RAW)
        .set_max_row_group_row_count(Some(ROW_GROUP_ROWS))
        .set_data_page_row_count_limit(PAGE_ROWS)
        .set_statistics_truncate_length(Some(256));
    if let Some(version) = schema.metadata().get(VERSION_KEY) {
        let version = KeyValue::new(VERSION_KEY.to_owned(), version.clone());
        builder = builder.set_key_value_metadata(Some(vec![version]));
    }
    for field in schema.fields() {
        builder = column_properties(builder, field);
    }
    for path in filtered.iter().map(|name| ColumnPath::from(name.as_str())) {
        builder = builder
            .set_column_bloom_filter_fpp(path.clone(), FALSE_POSITIVE_RATE)
            .set_column_bloom_filter_max_ndv(path, ROW_GROUP_ROWS as u64);
    }
    if let Some(column_idx) = offset_leaf(schema)? {
        let sorted = SortingColumn { column_idx, descending: false, nulls_first: false };
        builder = builder.set_sorting_columns(Some(vec![sorted]));
    }
    Ok(builder.build())
}

fn column_properties(builder: WriterPropertiesBuilder, field: &Field) -> WriterPropertiesBuilder {
    let path = ColumnPath::from(field.name().as_str());
    match field.data_type() {
        // LZ4 gains little on bit-packed deltas, unless they are as regular as those of timestamps.
        DataType::Int16 | DataType::Int32 | DataType::Int64 | DataType::Date32 => builder
            .set_column_dictionary_enabled(path.clone(), false)
            .set_column_encoding(path.clone(), Encoding::DELTA_BINARY_PACKED)
            .set_column_compression(path, Compression::UNCOMPRESSED),
        DataType::Time64(_) | DataType::Timestamp(_, _) => builder
            .set_column_dictionary_enabled(path.clone(), false)
            .set_column_encoding(path, Encoding::DELTA_BINARY_PACKED),
        DataType::Float32 | DataType::Float64 => builder
            .set_column_dictionary_enabled(path.clone(), false)
            .set_column_compression(path, Compression::UNCOMPRESSED),
        // Parquet stores decimals of up to 18 digits as integers.
        DataType::Decimal128(..=18, _) => builder
            .set_column_dictionary_page_size_limit(path.clone(), DECIMAL_DICTIONARY_BYTES)
            .set_column_encoding(path.clone(), Encoding::DELTA_BINARY_PACKED)
            .set_column_compression(path, Compression::UNCOMPRESSED),
        DataType::Decimal128(_, _) => {
            builder.set_column_dictionary_page_size_limit(path, DECIMAL_DICTIONARY_BYTES)
        }
        // Strings, binaries and nested columns use a dictionary while it stays small.
        _ => builder,
    }
}

/// Returns the index of the offset column among the leaves of the Parquet schema.
fn offset_leaf(schema: &Schema) -> Result<Option<i32>, ParquetError> {
    let parquet = ArrowSchemaConverter::new().convert(schema)?;
    let leaf = parquet.columns().iter().position(|column| {
        let parts = column.path().parts();
        parts.len() == 1 && parts[0] == OFFSET
    });
    Ok(leaf.and_then(|leaf| i32::try_from(leaf).ok()))
}

/// Returns the exact bounds of a column across all row groups.
fn bounds(
    metadata: &ParquetMetaData,
    schema: &Schema,
    name: &str,
) -> Result<(Option<ArrayRef>, Option<ArrayRef>), ParquetError> {
    let groups = || metadata.row_groups().iter();
    let parquet = metadata.file_metadata().schema_descr();
    let converter = StatisticsConverter::try_new(name, schema, parquet)?;
    let nulls = converter.row_group_null_counts(groups())?;
    let exact = [
        converter.row_group_is_min_value_exact(groups())?,
        converter.row_group_is_max_value_exact(groups())?,
    ];
    let bounds = [converter.row_group_mins(groups())?, converter.row_group_maxes(groups())?];
    // An all-null row group has no bounds, but does not invalidate those of the others.
    let complete = |index: usize| {
        metadata.row_groups().iter().enumerate().all(|(row, group)| {
            let all_null =
                nulls.is_valid(row) && i64::try_from(nulls.value(row)) == Ok(group.num_rows());
            let known = bounds[index].is_valid(row);
            let exact = exact[index].is_valid(row) && exact[index].value(row);
            all_null || (known && exact)
        })
    };
    let min = complete(0).then(|| statistics::extreme(&bounds[0], Ordering::Less)).flatten();
    let max = complete(1).then(|| statistics::extreme(&bounds[1], Ordering::Greater)).flatten();
    Ok((min, max))
}

/// Converts Parquet writer errors. I/O errors are preserved, so that a full disk is recognised.
pub(crate) fn failed(group: GroupId, path: &Path) -> impl Fn(ParquetError) -> StoreError {
    let path = path.to_path_buf();
    move |error| match error {
        ParquetError::External(inner) => match inner.downcast::<io::Error>() {
            Ok(source) => StoreError::Io { action: "write", path: path.clone(), source: *source },
            Err(other) => rows_error(group, "write a segment", &other.to_string()),
        },
        other => rows_error(group, "write a segment", &other.to_string()),
    }
}

pub(super) fn rows_error(group: GroupId, action: &'static str, reason: &str) -> StoreError {
    StoreError::Rows { group, action, reason: reason.to_owned() }
}

#[cfg(test)]
mod tests {
    use arrow::array::{
        BinaryArray, BooleanArray, Date32Array, Decimal128Array, Int16Array, Int32Array,
        StringArray, Time64MicrosecondArray,
    };

    use super::*;

    /// Spans two row groups, so that bounds must be combined.
    const ROWS: usize = ROW_GROUP_ROWS + 1_000;

    /// Writes a single-column file in uneven batches and returns its statistics.
    fn written(column: ArrayRef) -> ColumnStatistics {
        let dir = tempfile::tempdir().unwrap();
        let field = Field::new("c", column.data_type().clone(), true);
        let schema = Arc::new(Schema::new(vec![field]));
        let rows = RecordBatch::try_new(Arc::clone(&schema), vec![column]).unwrap();
        let path = dir.path().join("file");
        let mut encoder =
            Encoder::with_schema(GroupId(1), &path, &schema, &[], Box::new(|_| true)).unwrap();
        let mut at = 0;
        while at < rows.num_rows() {
            let count = (7_777 + at % 3_001).min(rows.num_rows() - at);
            encoder.write(&rows.slice(at, count)).unwrap();
            at += count;
        }
        let content = encoder.finish().unwrap();
        assert_eq!(content.file_bytes, path.metadata().unwrap().len());
        assert_eq!(content.checksums.file, crc32fast::hash(&std::fs::read(&path).unwrap()));
        content.columns.into_iter().next().unwrap()
    }

    fn check(column: ArrayRef) {
        let found = written(Arc::clone(&column));
        let name = column.data_type().to_string();
        assert_eq!(found.null_count, column.null_count() as u64, "{name}");
        for (bound, wanted) in [(&found.min, Ordering::Less), (&found.max, Ordering::Greater)] {
            let expected = statistics::extreme(&column, wanted).expect("a bound");
            assert_eq!(bound.as_ref(), Some(&expected), "{name} {wanted:?}");
        }
    }

    fn scattered() -> impl Iterator<Item = Option<i64>> {
        // No nulls in the first thousand rows, only nulls at the end, and one third nulls in
        // between.
        let some = |row: usize| row < 1_000 || (!row.is_multiple_of(3) && row < ROWS - 500);
        (0..ROWS).map(move |row| some(row).then(|| (row as i64 * 7_919) % 10_007 - 5_000))
    }

    #[test]
    fn bounds_are_exact_for_every_type_that_has_them() {
        let money = scattered().map(|n| n.map(i128::from)).collect::<Decimal128Array>();
        let text = scattered().map(|n| n.map(|n| format!("t{n}"))).collect::<StringArray>();
        let bytes: Vec<Option<[u8; 8]>> = scattered().map(|n| n.map(i64::to_be_bytes)).collect();
        let floats = || scattered().map(|n| n.map(|n| n as f64 / 7.0));
        check(Arc::new(scattered().map(|n| n.map(|n| n < 0)).collect::<BooleanArray>()));
        check(Arc::new(scattered().map(|n| n.map(|n| n as i16)).collect::<Int16Array>()));
        check(Arc::new(scattered().map(|n| n.map(|n| n as i32)).collect::<Int32Array>()));
        check(Arc::new(scattered().map(|n| n.map(|n| n as i32)).collect::<Date32Array>()));
        check(Arc::new(scattered().collect::<Time64MicrosecondArray>()));
        check(Arc::new(money.with_precision_and_scale(12, 2).unwrap()));
        check(Arc::new(text));
        check(Arc::new(bytes.iter().map(Option::as_ref).collect::<BinaryArray>()));
        check(Arc::new(floats().collect::<Float64Array>()));
        check(Arc::new(floats().map(|n| n.map(|n| n as f32)).collect::<Float32Array>()));
    }

    #[test]
    fn a_file_stops_growing_when_the_disk_is_full() {
        const CAPACITY_BYTES: u64 = 1 << 20;
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let numbers = Float64Array::from_iter_values((0..300_000).map(|n| f64::from(n).sqrt()));
        let rows = RecordBatch::try_from_iter([("n", Arc::new(numbers) as ArrayRef)]).unwrap();
        let grown = path.clone();
        let has_space =
            Box::new(move |bytes| grown.metadata().unwrap().len() + bytes <= CAPACITY_BYTES);
        let mut encoder =
            Encoder::with_schema(GroupId(1), &path, rows.schema_ref(), &[], has_space).unwrap();
        let error = encoder.write(&rows).and_then(|()| encoder.finish()).unwrap_err();
        assert!(error.is_full(), "{error}");
        let bytes = path.metadata().unwrap().len();
        assert!((CAPACITY_BYTES / 2..=CAPACITY_BYTES).contains(&bytes), "{bytes} bytes");
    }

    #[test]
    fn zeroes_keep_their_sign() {
        check(Arc::new(Float64Array::from(vec![0.0, -0.0])));
        check(Arc::new(Float64Array::from(vec![0.0, 0.0])));
        check(Arc::new(Float32Array::from(vec![-0.0, -0.0])));
    }

    #[test]
    fn omits_inexact_bounds() {
        let long = |letter: &str| letter.repeat(300);
        let columns: [(ArrayRef, [bool; 2]); 6] = [
            (Arc::new(Float64Array::from(vec![1.0, f64::NAN, 2.0])), [false, false]),
            (Arc::new(Float32Array::from(vec![1.0, -f32::NAN, 2.0])), [false, false]),
            (Arc::new(Float64Array::from(vec![None, None])), [false, false]),
            (Arc::new(StringArray::from(vec![None::<&str>, None])), [false, false]),
            (Arc::new(StringArray::from(vec!["a".to_owned(), long("b")])), [true, false]),
            (Arc::new(StringArray::from(vec![long("a"), "b".to_owned()])), [false, true]),
        ];
        for (column, [min, max]) in columns {
            let found = written(Arc::clone(&column));
            assert_eq!([found.min.is_some(), found.max.is_some()], [min, max], "{column:?}");
        }
    }
}
