//! The result of a dataflow as a table of one statement.
//!
//! A scan begins to read a snapshot during physical planning, and the dataflow goes on meanwhile.
//! Rows are read in stored order and only as fast as they are consumed.

use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock, Weak};

use alluvium_core::ids::ViewId;
use alluvium_core::view::View;
use alluvium_dataflow::plan::DataflowPlan;
use alluvium_dataflow::reading::{Reading, SENT_RANGES_MAX};
use alluvium_dataflow::rows::{Batches, Chosen};
use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::{Index, Stored};
use arrow::array::{Array, ArrayRef};
use arrow::datatypes::SchemaRef;
use async_trait::async_trait;
use datafusion::catalog::{Session, TableProvider};
use datafusion::datasource::TableType;
use datafusion::datasource::memory::MemorySourceConfig;
use datafusion::error::Result;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::logical_expr::utils::split_conjunction;
use datafusion::logical_expr::{Expr, TableProviderFilterPushDown};
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_expr::{LexOrdering, PhysicalSortExpr};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::streaming::{PartitionStream, StreamingTableExec};
use futures::stream;
use futures::{StreamExt, TryStreamExt};
use parking_lot::Mutex;

use super::access::{Access, listed_keys};
use crate::distributed::routing::Routing;
use crate::distributed::snapshot_scan::SnapshotScanExec;
use crate::integers::to_usize;
use crate::scan::estimated::with_row_estimate;
use crate::scan::table::{HiddenColumns, visible};
use crate::views::dataflow::clock::SharedTime;

/// The table provider for the result of one dataflow. Clones read the same copy.
#[derive(Clone, Debug)]
pub(crate) struct RowsTable {
    pub(crate) view: Arc<View>,
    pub(crate) plan: Arc<DataflowPlan>,
    /// The leading columns of the result that the statement sees.
    shown: SchemaRef,
    /// The rows to read. Without it, the filters of a scan decide.
    pub(super) chosen: Option<Chosen>,
    source: Arc<OnceLock<Source>>,
    /// True for a companion whose rows the statement could also compute.
    pub(crate) is_optional: bool,
    /// The hashes of the only keys of a table that the statement reads.
    pub(crate) key_hashes: OnceLock<Vec<u64>>,
    /// Receives the time of the copy, for a statement that needs it.
    pub(crate) time: Option<SharedTime>,
}

/// The copy that a statement reads.
#[derive(Debug)]
struct Source {
    /// It ends with the planning, so that only the scans which have begun keep their snapshots.
    reading: Weak<Reading>,
    /// True if the statement may execute a scan more than once, as a recursive query does.
    is_reread: bool,
}

/// A scan that has begun, and can be executed once.
struct Begun {
    schema: SchemaRef,
    batches: Mutex<Option<Batches>>,
}

impl RowsTable {
    pub(crate) fn new(view: Arc<View>, plan: Arc<DataflowPlan>) -> RowsTable {
        let shown = Arc::clone(plan.graph.output.schema());
        RowsTable {
            view,
            plan,
            shown,
            chosen: None,
            source: Arc::default(),
            is_optional: false,
            key_hashes: OnceLock::new(),
            time: None,
        }
    }

    /// Returns the rows of a view that a query names.
    pub(crate) fn named(view: Arc<View>, plan: Arc<DataflowPlan>) -> RowsTable {
        RowsTable { is_optional: view.id.companion().is_some(), ..RowsTable::new(view, plan) }
    }

    /// Returns the rows of a table with or without their hidden columns.
    pub(crate) fn showing(&self, hidden: HiddenColumns) -> RowsTable {
        let all = self.plan.graph.output.schema();
        let shown = if hidden == HiddenColumns::Included { Arc::clone(all) } else { visible(all) };
        RowsTable { shown, ..self.clone() }
    }

    pub(super) fn with(&self, chosen: Chosen) -> RowsTable {
        RowsTable { chosen: Some(chosen), ..self.clone() }
    }

    pub(super) fn reading(&self) -> Result<Arc<Reading>, SqlError> {
        let reading = self.source.get().and_then(|source| source.reading.upgrade());
        reading.ok_or_else(|| SqlError::internal("a view was scanned without a snapshot"))
    }

    /// Returns the stored entries, unless the rows can only be scanned.
    pub(super) fn entries(&self) -> Result<Arc<dyn Stored>, SqlError> {
        self.reading()?
            .entries
            .clone()
            .ok_or_else(|| SqlError::internal("the view can only be scanned"))
    }

    /// Returns the indexes that the statement may read, each with the number of its order.
    pub(super) fn indexes(&self) -> Vec<(usize, &Index)> {
        let Ok(reading) = self.reading() else { return Vec::new() };
        let all = (1_usize..).zip(&self.plan.graph.indexes);
        all.filter(|(order, _)| reading.has_order(*order)).collect()
    }

    /// Begins to read the rows that may pass some filters. Returns the number of their order, and
    /// the rows of each shard.
    async fn begin(&self, filters: &[Expr]) -> Result<(usize, Vec<Batches>), SqlError> {
        let reading = self.reading()?;
        if let Some(Chosen { order, range }) = self.chosen.clone() {
            return reading.begin(order, vec![range]).await;
        }
        let Access { order, ranges, .. } = self.access(filters)?;
        reading.begin(order, ranges).await
    }

    fn access(&self, filters: &[Expr]) -> Result<Access, SqlError> {
        Access::best(self, &Vec::from_iter(filters.iter().flat_map(split_conjunction).cloned()))
    }

    /// Returns the primary keys to which filters limit a table, as an array for each column.
    pub(crate) fn keys_in(&self, filters: &[Expr]) -> Option<Vec<ArrayRef>> {
        let terms = Vec::from_iter(filters.iter().flat_map(split_conjunction));
        self.plan.is_table.then(|| listed_keys(&self.plan, &terms))?
    }

    /// Returns the most rows that a scan with these filters is expected to read.
    fn row_estimate(&self, filters: &[Expr]) -> Result<usize, SqlError> {
        let stored = to_usize(self.reading()?.progress.rows.unsigned_abs());
        let listed = self.keys_in(filters).and_then(|keys| Some(keys.first()?.len()));
        Ok(listed.map_or(stored, |listed| listed.min(stored)))
    }

    /// Plans a scan on the nodes that have the rows, unless the statement needs only the first
    /// ones.
    fn scan_in_place(
        &self,
        routing: Arc<Routing>,
        projection: &[usize],
        filters: &[Expr],
    ) -> Result<Option<SnapshotScanExec>, SqlError> {
        let reading = self.reading()?;
        let is_short = self.chosen.is_some() || reading.is_by_key.load(Ordering::Relaxed);
        let Some(rows) = reading.leased().filter(|_| !is_short) else { return Ok(None) };
        let Access { order, mut ranges, .. } = self.access(filters)?;
        if SENT_RANGES_MAX < ranges.len() {
            ranges = vec![self.plan.order(order).all()];
        }
        let scans = rows.scans(order, &ranges);
        let schema = self.plan.graph.output.schema();
        SnapshotScanExec::new(&self.view.definition.name, rows, scans, schema, projection, routing)
            .map(Some)
    }

    /// Supplies the rows. The caller must keep them until the physical plan is complete.
    pub(crate) fn supply(&self, reading: &Arc<Reading>, is_reread: bool) {
        self.source.get_or_init(|| Source { reading: Arc::downgrade(reading), is_reread });
        if let Some(time) = &self.time {
            *time.lock() = reading.progress.time;
        }
    }

    /// Returns the order of the rows, as far as the projection keeps its columns.
    fn ordering(&self, order: usize, projection: &[usize]) -> Option<LexOrdering> {
        let output = self.plan.order(order);
        LexOrdering::new(output.order().iter().map_while(|(column, options)| {
            let field = output.schema().field(*column);
            let index = projection.iter().position(|it| it == column)?;
            let key = Arc::new(Column::new(field.name(), index));
            (!field.data_type().is_nested()).then(|| PhysicalSortExpr::new(key, *options))
        }))
    }
}

#[async_trait]
impl TableProvider for RowsTable {
    fn schema(&self) -> SchemaRef {
        Arc::clone(&self.shown)
    }

    fn table_type(&self) -> TableType {
        let is_table = self.plan.streams.iter().any(|it| ViewId::of_table(it.id) == self.view.id);
        if is_table { TableType::Base } else { TableType::View }
    }

    // Inexact: filters narrow the range, and a filter operator above checks each row.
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
        let schema = Arc::clone(self.plan.graph.output.schema());
        let projection =
            projection.cloned().unwrap_or_else(|| (0..self.shown.fields().len()).collect());
        let routing = state.config().get_extension::<Routing>();
        if let Some(routing) = routing.filter(|it| limit.is_none() && it.covers_rows(self.view.id))
            && let Some(scan) = self.scan_in_place(routing, &projection, filters)?
        {
            return Ok(Arc::new(scan));
        }
        let (order, batches) = self.begin(filters).await?;
        if self.source.get().is_some_and(|source| source.is_reread) {
            let batches = [stream::iter(batches).flatten().try_collect().await?];
            return Ok(MemorySourceConfig::try_new_exec(&batches, schema, Some(projection))?);
        }
        let is_in_order = !self.reading()?.progress.has_logged_rows();
        let ordering = self.ordering(order, &projection).filter(|_| is_in_order);
        let parts = batches.into_iter().map(|batches| {
            Arc::new(Begun { schema: Arc::clone(&schema), batches: Mutex::new(Some(batches)) })
                as Arc<dyn PartitionStream>
        });
        let parts = parts.collect();
        let scan =
            StreamingTableExec::try_new(schema, parts, Some(&projection), ordering, false, limit)?;
        Ok(with_row_estimate(Arc::new(scan), self.row_estimate(filters)?))
    }
}

impl PartitionStream for Begun {
    fn schema(&self) -> &SchemaRef {
        &self.schema
    }

    fn execute(&self, _: Arc<TaskContext>) -> SendableRecordBatchStream {
        let batches = self.batches.lock().take();
        let again = || stream::iter([Err(SqlError::internal("a view was scanned twice"))]).boxed();
        let batches = batches.unwrap_or_else(again).map_err(Into::into);
        Box::pin(RecordBatchStreamAdapter::new(Arc::clone(&self.schema), batches))
    }
}

impl std::fmt::Debug for Begun {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Begun").finish_non_exhaustive()
    }
}
