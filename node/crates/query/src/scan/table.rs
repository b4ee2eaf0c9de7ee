//! A stream as a DataFusion table: one read snapshot, planned as a union of segment, tail and
//! remote scans, or as offset ranges if the statement runs on several nodes.
//!
//! Each stream is pinned once per statement, before planning, so all references to it read the same
//! events. If the statement also reads views of the stream, the snapshot is replaced by one at
//! their frontier before the first scan. This module neither blocks nor reads files.
//!
//! Invariant: a plan from this module yields each event of the snapshot exactly once.

use std::sync::{Arc, OnceLock};

use alluvium_core::ids::Offset;
use alluvium_core::schema::HIDDEN_COLUMNS;
use alluvium_core::stream::Stream;
use alluvium_formats::layout::Layout;
use alluvium_sql::tree::Tree;
use arrow::datatypes::{Field, FieldRef, Schema, SchemaRef};
use async_trait::async_trait;
use datafusion::catalog::{Session, TableProvider};
use datafusion::common::config::TableParquetOptions;
use datafusion::common::pruning::PruningStatistics;
use datafusion::common::stats::Precision;
use datafusion::common::{ColumnStatistics, DFSchema, ScalarValue, Statistics};
use datafusion::datasource::TableType;
use datafusion::datasource::listing::PartitionedFile;
use datafusion::datasource::memory::MemorySourceConfig;
use datafusion::datasource::physical_plan::parquet::ParquetRowSelection;
use datafusion::datasource::physical_plan::{FileGroup, FileScanConfigBuilder, ParquetSource};
use datafusion::datasource::source::DataSourceExec;
use datafusion::datasource::table_schema::TableSchema;
use datafusion::error::Result;
use datafusion::logical_expr::utils::conjunction;
use datafusion::logical_expr::{Expr, TableProviderFilterPushDown};
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_optimizer::pruning::{PruningPredicate, PruningPredicateBuilder};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::empty::EmptyExec;
use datafusion::physical_plan::filter::FilterExec;
use datafusion::physical_plan::projection::{ProjectionExec, ProjectionExpr};
use datafusion::physical_plan::union::UnionExec;
use parquet::arrow::arrow_reader::RowSelection;

use super::segments::{Footers, PinnedSegment, SegmentReaders, store_url};
use super::snapshot::{
    OffsetBounds, ReadSnapshot, SegmentBounds, SegmentPart, TailPart, has_bounds,
};
use super::versions::VersionAdapters;
use super::{estimates, gaps, key_partitions, positions};
use crate::distributed::codec::Codec;
use crate::distributed::pull::RemoteExec;
use crate::distributed::routing::Routing;
use crate::distributed::scan::{RangeScanExec, Scan};
use crate::integers::{to_i32, to_i64};

/// Minimum number of tail rows for a parallel scan.
const TAIL_SPLIT_ROWS: usize = 65_536;

/// The table provider for one snapshot of a stream.
#[derive(Debug)]
pub(crate) struct StreamTable {
    stream: Arc<Stream>,
    /// The schema exposed to SQL: the scan schema, or only its visible columns, which come first.
    shown: SchemaRef,
    /// The full scan schema, and the form in which its columns are stored.
    stored: Arc<Layout>,
    pinned: ReadSnapshot,
    /// Replaces `pinned` once it is set.
    repinned: OnceLock<ReadSnapshot>,
    footers: Arc<Footers>,
}

/// Controls whether a table exposes the hidden columns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HiddenColumns {
    Included,
    Excluded,
}

impl HiddenColumns {
    /// Returns whether a scan of a stream with this schema has them.
    pub(crate) fn of(stream: &Stream, shown: &SchemaRef) -> HiddenColumns {
        let is_own = stream.definition.schema.own_columns().len() == shown.fields().len();
        if is_own { HiddenColumns::Excluded } else { HiddenColumns::Included }
    }
}

impl StreamTable {
    pub(crate) fn new(
        stream: &Arc<Stream>,
        hidden: HiddenColumns,
        snapshot: ReadSnapshot,
        footers: Arc<Footers>,
    ) -> StreamTable {
        let stored = Arc::new(Layout::new(&stream.definition.schema));
        let shown = match hidden {
            HiddenColumns::Included => Arc::clone(stored.scan()),
            HiddenColumns::Excluded => visible(stored.scan()),
        };
        let (stream, pinned) = (Arc::clone(stream), snapshot);
        StreamTable { stream, shown, stored, pinned, repinned: OnceLock::new(), footers }
    }

    /// Returns the name of the stream.
    pub(crate) fn name(&self) -> &str {
        &self.stream.definition.name
    }

    /// Replaces the snapshot before the table is scanned. Only the first call has an effect.
    pub(crate) fn repin(&self, snapshot: ReadSnapshot) {
        self.repinned.get_or_init(|| snapshot);
    }

    fn snapshot(&self) -> &ReadSnapshot {
        self.repinned.get().unwrap_or(&self.pinned)
    }

    /// Drops the parts of the snapshot in which no row can pass the filters.
    fn prune(&self, state: &dyn Session, filters: &[Expr]) -> Result<ReadSnapshot> {
        let Some(filter) = conjunction(filters.iter().cloned()) else {
            return Ok(self.snapshot().clone());
        };
        let schema = DFSchema::try_from(Arc::clone(&self.shown))?;
        let filter = state.create_physical_expr(filter, &schema)?;
        self.prune_by(filter, Arc::clone(&self.shown))
    }

    /// Like [`Self::prune`], with a physical predicate over `schema`.
    fn prune_by(&self, filter: Arc<dyn PhysicalExpr>, schema: SchemaRef) -> Result<ReadSnapshot> {
        let mut snapshot = self.snapshot().clone();
        let excluded = key_partitions::excluded(&self.stream.definition, &filter);
        snapshot.segments.retain(|part| !excluded.contains(&part.partition));
        snapshot.tails.retain(|part| !excluded.contains(&part.partition));
        snapshot.remote.retain(|part| !excluded.contains(&part.offsets.partition));

        let builder = PruningPredicateBuilder::new().with_file_schema(schema);
        let Ok(predicate) = builder.try_build(filter) else {
            // A predicate that cannot be evaluated on bounds prunes nothing.
            return Ok(snapshot);
        };
        let bounds = SegmentBounds { parts: &snapshot.segments, layout: &self.stored };
        let kept = keep(&predicate, &bounds)?;
        snapshot.segments = select(snapshot.segments, &kept);
        let kept = keep(&predicate, &OffsetBounds::of_tails(&snapshot.tails))?;
        snapshot.tails = select(snapshot.tails, &kept);
        let kept = keep(&predicate, &OffsetBounds::remote(&snapshot.remote))?;
        snapshot.remote = select(snapshot.remote, &kept);
        Ok(snapshot)
    }

    /// Plans a scan that another node has described. The table must expose its hidden columns.
    pub(crate) fn scan_filtered(
        &self,
        state: &dyn Session,
        Scan { columns, schema, filter, limit, .. }: &Scan,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let Some(filter) = filter else {
            return self.scan_snapshot(state, self.snapshot().clone(), columns, *limit);
        };
        let snapshot = self.prune_by(Arc::clone(filter), Arc::clone(schema))?;
        let events = self.scan_snapshot(state, snapshot, columns, *limit)?;
        Ok(Arc::new(FilterExec::try_new(Arc::clone(filter), events)?))
    }

    fn scan_snapshot(
        &self,
        state: &dyn Session,
        snapshot: ReadSnapshot,
        projection: &[usize],
        limit: Option<usize>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let mut snapshot = snapshot.without(self.stream.definition.schema.deleted())?;
        let schema = Arc::new(self.shown.project(projection)?);
        let mut inputs: Vec<Arc<dyn ExecutionPlan>> = Vec::new();
        if positions::are_all_columns(&schema) {
            let tiered = snapshot.segments.extract_if(.., |part| {
                part.segment.guard.is_remote() && part.segment.gap_count == 0
            });
            let tiered = Vec::from_iter(tiered);
            if !tiered.is_empty() {
                inputs.push(positions::scan(&schema, &tiered, limit)?);
            }
        }
        for part in snapshot.segments.extract_if(.., |part| part.needs_filter()) {
            inputs.push(self.scan_sparse(state, part, projection)?);
        }
        if !snapshot.segments.is_empty() {
            inputs.push(self.scan_segments(state, snapshot.segments, projection, limit, None)?);
        }
        if !snapshot.tails.is_empty() {
            inputs.push(self.scan_tails(state, snapshot.tails, projection, limit)?);
        }
        if !snapshot.remote.is_empty() {
            let (scan, codec) =
                (Scan::new(&self.stream, projection, limit)?, Codec::of(state.config())?);
            inputs.push(Arc::new(RemoteExec::new(scan, snapshot.remote, codec)));
        }
        if inputs.is_empty() {
            return Ok(Arc::new(EmptyExec::new(schema)));
        }
        UnionExec::try_new(inputs)
    }

    /// Plans the scan of a part of a segment that has gaps.
    fn scan_sparse(
        &self,
        state: &dyn Session,
        part: SegmentPart,
        projection: &[usize],
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let condition = gaps::condition(&part);
        let offset = self.stored.scan().index_of(HIDDEN_COLUMNS[1])?;
        let mut columns = projection.to_vec();
        columns.extend((!projection.contains(&offset)).then_some(offset));
        let (first, end) = (part.segment.first, part.segment.end);
        let whole = SegmentPart { first, end, deleted: Default::default(), ..part };
        let events =
            self.scan_segments(state, vec![whole], &columns, None, Some(condition.clone()))?;

        let schema = events.schema();
        let condition =
            state.create_physical_expr(condition, &DFSchema::try_from(Arc::clone(&schema))?)?;
        let wanted =
            schema.fields().iter().take(projection.len()).enumerate().map(|(index, field)| {
                ProjectionExpr::new(Arc::new(Column::new(field.name(), index)), field.name())
            });
        Ok(Arc::new(ProjectionExec::try_new(
            wanted,
            Arc::new(FilterExec::try_new(condition, events)?),
        )?))
    }

    /// Plans the scan of segments, which may skip the pages in which no row meets `pruning`.
    fn scan_segments(
        &self,
        state: &dyn Session,
        segments: Vec<SegmentPart>,
        projection: &[usize],
        limit: Option<usize>,
        pruning: Option<Expr>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let stored = |field: &FieldRef| {
            Arc::new(Field::clone(field).with_name(self.stored.stored_name(field.name())))
        };
        let fields: Vec<FieldRef> = self.stored.scan().fields().iter().map(stored).collect();
        let (partition, file_fields): (Vec<FieldRef>, Vec<FieldRef>) =
            fields.iter().cloned().partition(|field| field.name() == "_partition");
        let file_schema = Arc::new(Schema::new(file_fields));
        let table_schema = TableSchema::builder(Arc::clone(&file_schema))
            .with_table_partition_cols(partition)
            .build();
        let whole = Arc::clone(table_schema.table_schema());
        let indexes = projection
            .iter()
            .map(|&index| whole.index_of(fields[index].name()))
            .collect::<Result<Vec<usize>, _>>()?;
        let files = segments
            .iter()
            .map(|part| self.file(part, &file_schema))
            .collect::<Result<Vec<PartitionedFile>>>()?;
        let statistics = Statistics::try_merge_iter(
            files.iter().filter_map(|file| file.statistics.as_deref()),
            &whole,
        )?;
        let groups = groups(files, state.config().target_partitions(), &whole)?;
        let parquet = &state.config_options().execution.parquet;
        let mut options = TableParquetOptions { global: parquet.clone(), ..Default::default() };
        for name in self.stored.filtered() {
            options.global.bloom_filter_on_read = true;
            let column = options.column_specific_options.entry(name.clone()).or_default();
            column.bloom_filter_enabled = Some(true);
        }
        let readers = SegmentReaders { footers: Arc::clone(&self.footers) };
        let mut source = ParquetSource::new(table_schema)
            .with_table_parquet_options(options)
            .with_parquet_file_reader_factory(Arc::new(readers));
        if let Some(pruning) = pruning {
            source = source
                .with_predicate(state.create_physical_expr(pruning, &DFSchema::try_from(whole)?)?);
        }
        let scan = FileScanConfigBuilder::new(store_url(), Arc::new(source))
            .with_file_groups(groups)
            .with_statistics(statistics)
            .with_expr_adapter(Some(Arc::new(VersionAdapters(Arc::clone(&self.stored)))))
            .with_projection_indices(Some(indexes))?
            .with_limit(limit)
            .build();
        named_like(DataSourceExec::from_data_source(scan), &self.stored.scan().project(projection)?)
    }

    fn file(&self, part: &SegmentPart, file_schema: &SchemaRef) -> Result<PartitionedFile> {
        let file_name = part.segment.path.file_name().unwrap_or_default().to_string_lossy();
        let shown_path = format!("{}/{}/{file_name}", self.name(), part.partition);
        let mut file = PartitionedFile::new(shown_path, part.segment.file_bytes)
            .with_extension(PinnedSegment(part.segment.clone()))
            .with_partition_values(vec![ScalarValue::Int32(Some(to_i32(part.partition)))]);
        if !part.is_whole() {
            // This file's rows are in offset order without gaps, so an offset range is a row range.
            let row = |offset: Offset| count(offset.since(part.segment.first));
            let read = part.deleted.others(part.first..part.end).into_iter();
            let read = read.map(|range| row(range.start)..row(range.end));
            let selection = RowSelection::from_consecutive_ranges(read, row(part.segment.end));
            file = file.with_extension(ParquetRowSelection::new(selection));
        }
        Ok(file.with_statistics(Arc::new(statistics(part, file_schema)?)))
    }

    fn scan_tails(
        &self,
        state: &dyn Session,
        tails: Vec<TailPart>,
        projection: &[usize],
        limit: Option<usize>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let rows: usize = tails.iter().map(|part| part.rows.num_rows()).sum();
        let wanted = if rows < TAIL_SPLIT_ROWS { 1 } else { state.config().target_partitions() };
        let wanted = wanted.clamp(1, tails.len());
        let mut plan_partitions = vec![Vec::new(); wanted];
        let share = rows.div_ceil(wanted);
        let mut before = 0;
        for part in tails {
            let index = (before / share.max(1)).min(wanted - 1);
            before += part.rows.num_rows();
            plan_partitions[index].push(part.rows);
        }
        plan_partitions.retain(|batches| !batches.is_empty());
        let source = MemorySourceConfig::try_new(
            &plan_partitions,
            Arc::clone(self.stored.scan()),
            Some(projection.to_vec()),
        )?;
        let source = source.with_show_sizes(false).with_limit(limit);
        Ok(DataSourceExec::from_data_source(source))
    }
}

#[async_trait]
impl TableProvider for StreamTable {
    fn schema(&self) -> SchemaRef {
        Arc::clone(&self.shown)
    }

    fn table_type(&self) -> TableType {
        TableType::Base
    }

    // Inexact: filters prune segments and pages, and a filter operator above checks each row.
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
        let all: Vec<usize> = (0..self.shown.fields().len()).collect();
        let projection = projection.unwrap_or(&all);
        let snapshot = self.prune(state, filters)?;
        let routing = state.config().get_extension::<Routing>();
        let Some(routing) = routing.filter(|routing| routing.covers(self.stream.id)) else {
            return self.scan_snapshot(state, snapshot, projection, limit);
        };
        let scan = Scan::new(&self.stream, projection, limit)?;
        let partitions = state.config().target_partitions();
        let own = (self.snapshot().segments.as_slice(), &*self.stored);
        let estimates = estimates::of_scan(state, own, &scan.schema, filters);
        let ranges = RangeScanExec::new(scan, snapshot.ranges(), partitions, routing);
        Ok(Arc::new(ranges.with_estimates(estimates)))
    }
}

/// Gives the columns of a segment scan, which have their stored names, the names in `shown`.
pub(crate) fn named_like(
    scan: Arc<dyn ExecutionPlan>,
    shown: &Schema,
) -> Result<Arc<dyn ExecutionPlan>> {
    let stored = scan.schema();
    let pairs = || stored.fields().iter().zip(shown.fields());
    if pairs().all(|(stored, shown)| stored.name() == shown.name()) {
        return Ok(scan);
    }
    let columns = pairs().enumerate().map(|(index, (stored, shown))| {
        ProjectionExpr::new(Arc::new(Column::new(stored.name(), index)), shown.name())
    });
    Ok(Arc::new(ProjectionExec::try_new(columns, scan)?))
}

/// Returns true if the plan may scan segments. Such plans are never cached.
pub(crate) fn reads_segments(plan: &Arc<dyn ExecutionPlan>) -> Result<bool> {
    plan.exists(|plan| {
        let scan = plan.downcast_ref::<DataSourceExec>();
        let files = scan.and_then(DataSourceExec::downcast_to_file_source::<ParquetSource>);
        Ok(files.is_some() || plan.is::<RangeScanExec>())
    })
}

/// Returns the columns that `*` expands to.
pub(crate) fn visible(scan: &SchemaRef) -> SchemaRef {
    let fields = scan.fields().iter();
    let fields = fields.filter(|field| !HIDDEN_COLUMNS.contains(&field.name().as_str())).cloned();
    Arc::new(Schema::new_with_metadata(fields.collect::<Vec<_>>(), scan.metadata().clone()))
}

/// Returns, for each container, true if it may hold a matching row.
fn keep(predicate: &PruningPredicate, bounds: &dyn PruningStatistics) -> Result<Vec<bool>> {
    if bounds.num_containers() == 0 {
        return Ok(Vec::new());
    }
    predicate.prune(bounds)
}

fn select<T>(parts: Vec<T>, kept: &[bool]) -> Vec<T> {
    parts.into_iter().zip(kept).filter(|(_, kept)| **kept).map(|(part, _)| part).collect()
}

fn count(rows: u64) -> usize {
    usize::try_from(rows).expect("the row count of a file fits in a usize")
}

/// Distributes files over plan partitions, largest first, each to the partition with the fewest
/// bytes.
fn groups(
    mut files: Vec<PartitionedFile>,
    wanted: usize,
    schema: &Schema,
) -> Result<Vec<FileGroup>> {
    files.sort_by_key(|file| std::cmp::Reverse(file.object_meta.size));
    let mut groups: Vec<(u64, Vec<PartitionedFile>)> = vec![Default::default(); wanted.max(1)];
    for file in files {
        let emptiest = groups.iter_mut().min_by_key(|(bytes, _)| *bytes);
        let (bytes, group) = emptiest.expect("there is at least one plan partition");
        *bytes += file.object_meta.size;
        group.push(file);
    }
    let groups = groups.into_iter().map(|(_, files)| files).filter(|files| !files.is_empty());
    groups
        .map(|files| {
            let known = files.iter().filter_map(|file| file.statistics.as_deref());
            let statistics = Statistics::try_merge_iter(known, schema)?;
            Ok(FileGroup::new(files).with_statistics(Arc::new(statistics)))
        })
        .collect()
}

/// Returns the statistics of the rows that are read from one file.
fn statistics(part: &SegmentPart, file_schema: &SchemaRef) -> Result<Statistics> {
    let columns = file_schema
        .fields()
        .iter()
        .map(|field| column_statistics(part, field))
        .collect::<Result<Vec<ColumnStatistics>>>()?;
    Ok(Statistics {
        num_rows: Precision::Exact(part.row_count()),
        total_byte_size: Precision::Absent,
        column_statistics: columns,
    })
}

fn column_statistics(part: &SegmentPart, field: &FieldRef) -> Result<ColumnStatistics> {
    let mut known = ColumnStatistics::new_unknown();
    if field.name() == "_offset" && part.segment.gap_count == 0 {
        let read = part.deleted.others(part.first..part.end);
        let bound = |offset: Option<i64>| Precision::Exact(ScalarValue::Int64(offset));
        known.null_count = Precision::Exact(0);
        known.min_value = bound(read.first().map(|range| to_i64(range.start)));
        known.max_value = bound(read.last().map(|range| to_i64(range.end) - 1));
        known.distinct_count = Precision::Exact(part.row_count());
        return Ok(known);
    }
    let Some(column) = part.column(field.name()) else {
        return Ok(known);
    };
    let value = |array: &Option<arrow::array::ArrayRef>| -> Result<Precision<ScalarValue>> {
        let Some(array) = array.as_ref().filter(|_| has_bounds(field.data_type())) else {
            return Ok(Precision::Absent);
        };
        let value = ScalarValue::try_from_array(array, 0)?.cast_to(field.data_type())?;
        Ok(Precision::Exact(value))
    };
    known.null_count = Precision::Exact(count(column.null_count));
    known.min_value = value(&column.min)?;
    known.max_value = value(&column.max)?;
    // For part of a file, the statistics are still valid bounds but no longer exact.
    if !part.is_whole() {
        known.null_count = known.null_count.to_inexact();
        known.min_value = known.min_value.to_inexact();
        known.max_value = known.max_value.to_inexact();
    }
    Ok(known)
}
