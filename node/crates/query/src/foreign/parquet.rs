//! Scans Parquet files in ranges: only the wanted columns of the row groups that can match.
//!
//! This applies to a file whose wanted columns need no more than a lossless cast. For any other,
//! only the readers of ingest know the conversion.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use alluvium_connectors::files::{FileEntry, FileOptions, Store};
use alluvium_core::schema::{Column, ColumnType};
use alluvium_formats::columns::{column_type_of_field, log_type};
use alluvium_formats::names::column_names;
use alluvium_sql::error::SqlError;
use arrow::datatypes::{DataType, Field, Schema, SchemaRef};
use bytes::Bytes;
use datafusion::catalog::Session;
use datafusion::common::Statistics;
use datafusion::common::config::TableParquetOptions;
use datafusion::common::stats::Precision;
use datafusion::datasource::listing::PartitionedFile;
use datafusion::datasource::physical_plan::{
    FileGroup, FileScanConfigBuilder, ParquetFileMetrics, ParquetFileReaderFactory, ParquetSource,
};
use datafusion::datasource::source::DataSourceExec;
use datafusion::datasource::table_schema::TableSchema;
use datafusion::error::Result;
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::metrics::ExecutionPlanMetricsSet;
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use parquet::arrow::arrow_reader::ArrowReaderOptions;
use parquet::arrow::async_reader::AsyncFileReader;
use parquet::arrow::parquet_to_arrow_schema;
use parquet::basic::Type;
use parquet::errors::{ParquetError, Result as ParquetResult};
use parquet::file::metadata::ParquetMetaData;

use super::files::ScannedFile;
use crate::scan::segments::{store_url, without_bounds};
use crate::scan::table::named_like;

/// The number of footers that are fetched at a time.
const FOOTERS_MAX: usize = 16;

/// Files that have the same names for the wanted columns.
pub(super) struct Group {
    /// The name of each wanted column in the files, or `None` if its value is in their paths.
    names: Vec<Option<String>>,
    files: Vec<(ScannedFile, usize)>,
}

/// Returns the files that can be read in ranges, and the others.
pub(super) async fn sort_out(
    store: &Store,
    files: Vec<ScannedFile>,
    wanted: &[&Column],
    options: &FileOptions,
) -> Result<(Vec<Group>, Vec<ScannedFile>), SqlError> {
    let footers = stream::iter(files).map(|file| async move {
        let footer = if options.may_be_parquet(&file.entry) {
            store.footer(&file.entry).await?
        } else {
            None
        };
        Ok::<_, SqlError>((file, footer))
    });
    let mut footers = footers.buffered(FOOTERS_MAX).boxed();
    let (mut groups, mut others) = (BTreeMap::<_, Vec<_>>::new(), Vec::new());
    while let Some((file, footer)) = footers.try_next().await? {
        // A zone gives times without one another meaning.
        let footer = footer.filter(|_| options.read.time_zone.is_none());
        match footer.and_then(|it| Some((stored_names(&it.metadata, &file, wanted)?, it.metadata)))
        {
            Some((names, metadata)) => {
                let rows =
                    metadata.row_groups().iter().map(|it| it.num_rows().unsigned_abs() as usize);
                groups.entry(names).or_default().push((file, rows.fold(0, usize::saturating_add)));
            }
            None => others.push(file),
        }
    }
    Ok((groups.into_iter().map(|(names, files)| Group { names, files }).collect(), others))
}

/// Returns the names for a [`Group`], unless a wanted column is missing or needs a conversion.
fn stored_names(
    metadata: &ParquetMetaData,
    file: &ScannedFile,
    wanted: &[&Column],
) -> Option<Vec<Option<String>>> {
    let (leaves, pairs) =
        (metadata.file_metadata().schema_descr(), metadata.file_metadata().key_value_metadata());
    let schema = parquet_to_arrow_schema(leaves, pairs).ok()?;
    let plain_names =
        column_names(&Vec::from_iter(schema.fields().iter().map(|it| it.name().as_str())));
    let names = wanted.iter().map(|column| {
        if file.constants.contains_key(&column.name) {
            return Some(None);
        }
        let exact = schema.index_of(&column.name).ok();
        let field =
            schema.field(exact.or_else(|| plain_names.iter().position(|it| *it == column.name))?);
        let mut own_leaves =
            leaves.columns().iter().filter(|it| it.path().parts().first() == Some(field.name()));
        let is_plain = is_plain(field, &column.column_type)
            && own_leaves.all(|it| it.physical_type() != Type::INT96);
        is_plain.then(|| Some(field.name().clone()))
    });
    let names: Vec<Option<String>> = names.collect::<Option<_>>()?;
    let mut seen = std::collections::BTreeSet::new();
    let is_distinct =
        names.iter().flatten().chain(file.constants.keys()).all(|name| seen.insert(name));
    is_distinct.then_some(names)
}

/// Returns true if a cast gives the values that ingest would.
fn is_plain(field: &Field, wanted: &ColumnType) -> bool {
    use DataType::{
        Decimal128, Dictionary, Int8, Int16, Int32, Interval, Timestamp, UInt8, UInt16, UInt32,
    };
    match (field.data_type(), wanted) {
        (Int8 | UInt8, ColumnType::SmallInt)
        | (Int8 | UInt8 | Int16 | UInt16, ColumnType::Integer)
        | (Int8 | UInt8 | Int16 | UInt16 | Int32 | UInt32, ColumnType::BigInt)
        | (Timestamp(_, None), ColumnType::Timestamp)
        | (Timestamp(_, Some(_)), ColumnType::TimestampTz)
        | (DataType::LargeBinary | DataType::BinaryView, ColumnType::Bytes) => true,
        (Dictionary(_, values), ColumnType::Text) => values.is_string(),
        (stored, ColumnType::Text) => stored.is_string(),
        (Decimal128(digits, places), ColumnType::Numeric { precision, scale }) => {
            digits <= precision && i16::from(*places) == i16::from(*scale)
        }
        (Interval(_), _) => false,
        (stored, _) => {
            *stored == log_type(wanted) && column_type_of_field(field).as_ref() == Some(wanted)
        }
    }
}

impl Group {
    /// Plans the scan of the wanted columns, which `schema` has.
    pub(super) fn scan(
        self,
        state: &dyn Session,
        store: &Store,
        schema: &SchemaRef,
        limit: Option<usize>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let fields = || schema.fields().iter().zip(&self.names);
        let stored = fields()
            .filter_map(|(field, name)| Some(Field::clone(field).with_name(name.as_ref()?)));
        let in_paths: Vec<_> =
            fields().filter(|(_, name)| name.is_none()).map(|(it, _)| Arc::clone(it)).collect();
        let table = TableSchema::builder(Arc::new(Schema::new(stored.collect::<Vec<_>>())));
        let table = table.with_table_partition_cols(in_paths.clone()).build();
        let whole = Arc::clone(table.table_schema());
        let indices =
            fields().map(|(field, name)| whole.index_of(name.as_ref().unwrap_or(field.name())));
        let indices = indices.collect::<Result<Vec<_>, _>>()?;
        let row_count = self.files.iter().map(|(_, rows)| *rows).fold(0, usize::saturating_add);
        let files = self.files.into_iter().map(|(file, _)| {
            let values =
                in_paths.iter().map(|field| file.constants[field.name()].clone()).collect();
            let planned = PartitionedFile::new(file.entry.path.clone(), file.entry.size);
            planned.with_partition_values(values).with_extension(file.entry)
        });
        let groups =
            FileGroup::new(files.collect()).split_files(state.config().target_partitions());
        let mut global = state.config_options().execution.parquet.clone();
        // The page index would have the bounds of floats, and costs a request.
        global.enable_page_index = false;
        let source = ParquetSource::new(table)
            .with_table_parquet_options(TableParquetOptions { global, ..Default::default() })
            .with_parquet_file_reader_factory(Arc::new(RangeReaders(store.clone())));
        let scan = FileScanConfigBuilder::new(store_url(), Arc::new(source))
            .with_file_groups(groups)
            .with_statistics(
                Statistics::new_unknown(&whole).with_num_rows(Precision::Exact(row_count)),
            )
            .with_projection_indices(Some(indices))?
            .with_limit(limit);
        named_like(DataSourceExec::from_data_source(scan.build()), schema)
    }
}

#[derive(Debug)]
struct RangeReaders(Store);

impl ParquetFileReaderFactory for RangeReaders {
    fn create_reader(
        &self,
        partition_index: usize,
        file: PartitionedFile,
        _metadata_size_hint: Option<usize>,
        metrics: &ExecutionPlanMetricsSet,
    ) -> Result<Box<dyn AsyncFileReader + Send>> {
        let entry = file
            .extension::<FileEntry>()
            .ok_or_else(|| SqlError::internal("a file was not listed"))?;
        let metrics = ParquetFileMetrics::new(partition_index, &entry.path, metrics);
        Ok(Box::new(RangeReader { store: self.0.clone(), entry: FileEntry::clone(entry), metrics }))
    }
}

struct RangeReader {
    store: Store,
    entry: FileEntry,
    metrics: ParquetFileMetrics,
}

impl AsyncFileReader for RangeReader {
    fn get_bytes(&mut self, range: Range<u64>) -> BoxFuture<'_, ParquetResult<Bytes>> {
        self.get_byte_ranges(vec![range]).map(|all| Ok(all?.pop().unwrap_or_default())).boxed()
    }

    fn get_byte_ranges(
        &mut self,
        ranges: Vec<Range<u64>>,
    ) -> BoxFuture<'_, ParquetResult<Vec<Bytes>>> {
        Box::pin(async move {
            let all = self.store.ranges(&self.entry, &ranges).await.map_err(through_parquet)?;
            self.metrics.bytes_scanned.add(all.iter().map(Bytes::len).sum());
            Ok(all)
        })
    }

    fn get_metadata<'a>(
        &'a mut self,
        _options: Option<&'a ArrowReaderOptions>,
    ) -> BoxFuture<'a, ParquetResult<Arc<ParquetMetaData>>> {
        Box::pin(async move {
            let footer = self.store.footer(&self.entry).await.map_err(through_parquet)?;
            let footer =
                footer.ok_or_else(|| ParquetError::General("the footer is gone".into()))?;
            // Any float column of a foreign file may hold NaN.
            Ok(Arc::new(without_bounds(ParquetMetaData::clone(&footer.metadata), |_| false)?))
        })
    }
}

fn through_parquet(error: impl Into<SqlError>) -> ParquetError {
    ParquetError::External(Box::new(error.into()))
}
