//! The table over a set of files.
//!
//! Conditions on the columns in paths rule files out before they are opened. Of the others, the
//! Parquet files with plain types are read in ranges, and the rest by the readers of ingest.

use std::collections::BTreeMap;
use std::sync::Arc;

use alluvium_connectors::files::{
    Fetched, FileEntry, FileOptions, Store, path_columns, path_values, read_chunks,
};
use alluvium_core::schema::{Column, StreamSchema};
use alluvium_formats::files::{ChunkRows, ReadOptions, SampleCheck, Source};
use alluvium_sql::error::SqlError;
use arrow::array::{ArrayRef, AsArray, RecordBatch, RecordBatchOptions};
use arrow::compute::cast;
use arrow::datatypes::SchemaRef;
use async_trait::async_trait;
use datafusion::catalog::Session;
use datafusion::common::{DFSchema, ScalarValue};
use datafusion::datasource::{TableProvider, TableType};
use datafusion::error::Result;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::logical_expr::{Expr, TableProviderFilterPushDown};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::empty::EmptyExec;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::streaming::{PartitionStream, StreamingTableExec};
use datafusion::physical_plan::union::UnionExec;
use futures::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;

use super::{external, parquet, scan_schema, stream_schema};
use crate::host::Host;
use crate::integers::to_usize;
use crate::scan::estimated::with_row_estimate;

/// The most notices about the files of one table. A thousand files may all have the same.
const NOTICES_MAX: usize = 10;

/// The bytes that a row is taken to have in a file. It is low, because files may be compressed, and
/// a join had better take a small input for a large one than the reverse.
const ROW_BYTES: u64 = 16;

/// The files of a table.
#[derive(Debug)]
pub(crate) enum FileSet {
    /// They are listed by each scan.
    Unlisted { host: Arc<dyn Host>, server: Option<String>, url: String },
    /// They were listed for the statement. Inference may have fetched some of them.
    Listed { store: Store, files: Vec<FileEntry>, fetched: Fetched },
}

#[derive(Debug)]
pub(crate) struct FilesTable {
    files: FileSet,
    columns: Vec<Column>,
    schema: SchemaRef,
    options: FileOptions,
    /// A line for each scan that says how many files it reads.
    pruning: Mutex<Vec<String>>,
    /// What inference and the scans that have been planned guess or leave out.
    notices: Mutex<Vec<String>>,
}

/// A file that a scan reads.
#[derive(Clone, Debug)]
pub(super) struct ScannedFile {
    pub(super) entry: FileEntry,
    /// The values in its path, by the name of their column.
    pub(super) constants: BTreeMap<String, ScalarValue>,
    fetched: Option<Source>,
}

/// Estimates the rows of files from their sizes, unless one of those is unknown.
fn row_estimate(files: &[ScannedFile]) -> Option<usize> {
    let sizes = files.iter().map(|file| (file.entry.size != 0).then_some(file.entry.size));
    Some(to_usize(sizes.sum::<Option<u64>>()?.div_ceil(ROW_BYTES)))
}

impl FilesTable {
    pub(crate) fn new(
        files: FileSet,
        columns: Vec<Column>,
        options: FileOptions,
    ) -> Result<FilesTable, SqlError> {
        Ok(FilesTable {
            files,
            schema: scan_schema(&columns)?,
            columns,
            options,
            pruning: Mutex::default(),
            notices: Mutex::default(),
        })
    }

    /// Adds those of some notices that are new.
    pub(crate) fn add_notices(&self, notices: Vec<String>) {
        let mut known = self.notices.lock();
        for notice in notices {
            if !known.contains(&notice) {
                known.push(notice);
            }
        }
    }

    /// Returns what the readers guess or leave out, as far as planning has found.
    pub(crate) fn notices(&self) -> Vec<String> {
        first_notices(self.notices.lock().clone())
    }

    /// Returns what `EXPLAIN` says about the scans that have been planned.
    pub(crate) fn pruning(&self) -> Vec<String> {
        self.pruning.lock().clone()
    }

    /// Lists all files, and those that can have rows which pass the filters.
    async fn select(
        &self,
        state: &dyn Session,
        filters: &[Expr],
    ) -> Result<(Store, Vec<FileEntry>, Vec<ScannedFile>), SqlError> {
        let (store, entries) = match &self.files {
            FileSet::Listed { store, files, .. } => (store.clone(), files.clone()),
            FileSet::Unlisted { host, server, url } => {
                let store = host.connectors()?.store(&host.foreign(), server.as_deref(), url)?;
                let files = store.list().await?;
                (store, files)
            }
        };
        let paths = self.path_rows(&store, &entries)?;
        let (passes, total, mut files) =
            (passing(state, &paths, filters)?, entries.len(), Vec::new());
        for (row, entry) in entries.iter().cloned().enumerate().filter(|(row, _)| passes[*row]) {
            let values = paths.schema_ref().fields().iter().zip(paths.columns());
            let constants = values.map(|(field, values)| {
                Ok((field.name().clone(), ScalarValue::try_from_array(values, row)?))
            });
            files.push(ScannedFile {
                entry,
                constants: constants.collect::<Result<_>>()?,
                fetched: None,
            });
        }
        let (read, pruned) = (files.len(), total - files.len());
        self.pruning.lock().push(format!("{store}: {read} of {total} files read, {pruned} pruned"));
        Ok((store, entries, files))
    }

    /// Looks at the start of the files that are read whole, and returns the options to read them.
    async fn survey(
        &self,
        store: &Store,
        all: &[FileEntry],
        read: &mut [ScannedFile],
        stored: &StreamSchema,
    ) -> ReadOptions {
        let mut options = self.options.clone();
        let mut fetched = match &self.files {
            FileSet::Listed { fetched, .. } => fetched.clone(),
            FileSet::Unlisted { .. } => Fetched::default(),
        };
        let entries: Vec<FileEntry> = read.iter().map(|file| file.entry.clone()).collect();
        if 1 < all.len() && options.read.shared_marks.is_empty() {
            let is_open = store.share_marks(&entries, &mut options, &mut fetched).await;
            // A condition that rules files out must not change the values of the others.
            if is_open && entries.len() < all.len() {
                store.share_marks(all, &mut options, &mut fetched).await;
            }
        }
        self.add_notices(store.notices(&entries, stored, &options, &mut fetched).await);
        if store.surveyed_files_max() < all.len() {
            options.read.sample_check = Some(SampleCheck::new(&self.notices()));
        }
        read.iter_mut().for_each(|file| file.fetched = fetched.get(&file.entry));
        options.ignoring_extra_columns()
    }

    /// Returns a row for each file, with the columns whose values are in the paths.
    fn path_rows(&self, store: &Store, files: &[FileEntry]) -> Result<RecordBatch, SqlError> {
        let in_paths = path_columns(files, &self.options);
        let indices: Vec<usize> =
            in_paths.iter().filter_map(|it| self.schema.index_of(&it.name).ok()).collect();
        let values = indices.iter().map(|&at| {
            Ok(cast(
                &path_values(store, files, &self.columns[at], &self.options)?,
                self.schema.field(at).data_type(),
            )?)
        });
        let values = values.collect::<Result<_, SqlError>>()?;
        batch(Arc::new(self.schema.project(&indices)?), values, files.len())
    }
}

/// Replaces the notices beyond [`NOTICES_MAX`] by their count.
pub(crate) fn first_notices(mut notices: Vec<String>) -> Vec<String> {
    if NOTICES_MAX < notices.len() {
        let count = notices.drain(NOTICES_MAX..).count();
        notices.push(format!("and {count} more about these files"));
    }
    notices
}

/// Returns false for each row that one of the filters rules out by these columns alone.
fn passing(state: &dyn Session, rows: &RecordBatch, filters: &[Expr]) -> Result<Vec<bool>> {
    let (schema, mut passes) = (DFSchema::try_from(rows.schema())?, vec![true; rows.num_rows()]);
    for filter in filters.iter().filter(|filter| !filter.is_volatile()) {
        if filter.column_refs().iter().any(|it| rows.column_by_name(&it.name).is_none()) {
            continue;
        }
        // An earlier condition may guard this one. If the error is real, the scan's filter has it.
        let outcome =
            state.create_physical_expr(filter.clone(), &schema).and_then(|it| it.evaluate(rows));
        if let Ok(outcome) = outcome.and_then(|it| it.into_array(rows.num_rows())) {
            let outcomes = outcome.as_boolean_opt().into_iter().flatten();
            passes.iter_mut().zip(outcomes).for_each(|(passes, it)| *passes &= it == Some(true));
        }
    }
    Ok(passes)
}

fn batch(
    schema: SchemaRef,
    columns: Vec<ArrayRef>,
    row_count: usize,
) -> Result<RecordBatch, SqlError> {
    let options = RecordBatchOptions::new().with_row_count(Some(row_count));
    Ok(RecordBatch::try_new_with_options(schema, columns, &options)?)
}

#[async_trait]
impl TableProvider for FilesTable {
    fn schema(&self) -> SchemaRef {
        Arc::clone(&self.schema)
    }

    fn table_type(&self) -> TableType {
        TableType::Base
    }

    fn supports_filters_pushdown(
        &self,
        filters: &[&Expr],
    ) -> Result<Vec<TableProviderFilterPushDown>> {
        Ok(vec![TableProviderFilterPushDown::Inexact; filters.len()])
    }

    async fn scan(
        &self,
        state: &dyn Session,
        projection: Option<&Vec<usize>>,
        filters: &[Expr],
        limit: Option<usize>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let projection = projection.cloned().unwrap_or_else(|| (0..self.columns.len()).collect());
        let schema = Arc::new(self.schema.project(&projection)?);
        let (store, all, files) = self.select(state, filters).await?;
        let wanted: Vec<&Column> = projection.iter().map(|at| &self.columns[*at]).collect();
        let (groups, mut others) = parquet::sort_out(&store, files, &wanted, &self.options).await?;
        let scans = groups.into_iter().map(|group| group.scan(state, &store, &schema, limit));
        let mut scans = scans.collect::<Result<Vec<_>>>()?;
        if let Some(first) = others.first() {
            let stored = self.columns.iter().filter(|it| !first.constants.contains_key(&it.name));
            let stored = stream_schema(&Vec::from_iter(stored.cloned()))?;
            let options = self.survey(&store, &all, &mut others, &stored).await;
            let read = (stored, options);
            let shares = others.chunks(others.len().div_ceil(state.config().target_partitions()));
            let partitions = shares.map(|files| -> Arc<dyn PartitionStream> {
                let (store, files, schema) = (store.clone(), files.to_vec(), Arc::clone(&schema));
                Arc::new(WholeFiles { store, files, schema, read: read.clone() })
            });
            let partitions = partitions.collect();
            let scan = StreamingTableExec::try_new(
                Arc::clone(&schema),
                partitions,
                None,
                [],
                false,
                limit,
            )?;
            scans.push(match row_estimate(&others) {
                Some(row_count) => with_row_estimate(Arc::new(scan), row_count),
                None => Arc::new(scan),
            });
        }
        if scans.is_empty() {
            Ok(Arc::new(EmptyExec::new(schema)))
        } else {
            UnionExec::try_new(scans)
        }
    }
}

/// Files that are read from start to end, one after the other.
#[derive(Clone, Debug)]
struct WholeFiles {
    store: Store,
    files: Vec<ScannedFile>,
    schema: SchemaRef,
    read: (StreamSchema, ReadOptions),
}

impl PartitionStream for WholeFiles {
    fn schema(&self) -> &SchemaRef {
        &self.schema
    }

    fn execute(&self, context: Arc<TaskContext>) -> SendableRecordBatchStream {
        let WholeFiles { store, files, schema, read } = self.clone();
        let rows_max = context.session_config().batch_size();
        let batches = stream::iter(files).then(move |file| {
            let (store, schema, read) = (store.clone(), Arc::clone(&schema), read.clone());
            async move {
                let source = match file.fetched.clone() {
                    Some(source) => source,
                    None => store.fetch(&file.entry).await?,
                };
                let chunks = read_chunks(source, read, rows_max);
                Ok::<_, SqlError>(chunks.map(move |chunk| file.rows(&schema, chunk?.rows)))
            }
        });
        Box::pin(RecordBatchStreamAdapter::new(
            Arc::clone(&self.schema),
            batches.try_flatten().map_err(external),
        ))
    }
}

impl ScannedFile {
    /// Returns rows of the file in the schema of the scan.
    fn rows(&self, schema: &SchemaRef, rows: ChunkRows) -> Result<RecordBatch, SqlError> {
        let ChunkRows::Batch(rows) = rows else {
            return Err(SqlError::internal("rows without computed columns were left as JSON"));
        };
        let columns = schema.fields().iter().map(|field| match self.constants.get(field.name()) {
            Some(constant) => constant.to_array_of_size(rows.num_rows()),
            None => Ok(cast(&rows[field.name()], field.data_type())?),
        });
        batch(Arc::clone(schema), columns.collect::<Result<_>>()?, rows.num_rows())
    }
}
