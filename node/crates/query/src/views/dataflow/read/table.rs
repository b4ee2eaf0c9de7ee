//! The result of a dataflow as a table of one statement.
//!
//! A scan begins to read during physical planning, while the statement holds the copy's lock. The
//! store then shows it the rows of that moment, however late they are fetched, and the dataflow
//! goes on meanwhile. Rows are read in stored order and only as fast as they are consumed.

use std::sync::{Arc, OnceLock};

use alluvium_core::ids::ViewId;
use alluvium_core::view::View;
use alluvium_dataflow::copies::StateStore;
use alluvium_dataflow::plan::DataflowPlan;
use alluvium_dataflow::rows::{Batches, Chosen, begin, begin_ranges};
use alluvium_dataflow::shards::Leased;
use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::Index;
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

use super::access::Access;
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
    /// Takes the place of `source` for leased rows, with the value of [`Source::is_reread`].
    shards: Arc<OnceLock<(Leased, bool)>>,
    /// Receives the time of the copy, for a statement that needs it.
    pub(crate) time: Option<SharedTime>,
}

/// The copy that a statement reads.
#[derive(Debug)]
pub(crate) struct Source {
    pub(crate) store: Arc<dyn StateStore>,
    /// The number of rows in the result.
    pub(crate) rows: i64,
    /// For each index of the plan, true if it is complete in this copy.
    pub(crate) complete: Vec<bool>,
    /// True if the statement may execute a scan more than once, as a recursive query does.
    pub(crate) is_reread: bool,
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
            shards: Arc::default(),
            time: None,
        }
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

    pub(super) fn source(&self) -> Result<&Source, SqlError> {
        self.source.get().ok_or_else(|| SqlError::internal("a view was scanned unlocked"))
    }

    /// Returns the indexes that the statement may read, each with the number of its order.
    pub(super) fn indexes(&self) -> Vec<(usize, &Index)> {
        let Some(source) = self.source.get() else { return Vec::new() };
        let all = (1_usize..).zip(&self.plan.graph.indexes);
        all.filter(|(order, _)| source.complete[order - 1]).collect()
    }

    /// Begins to read the rows that may pass some filters. Returns the number of their order, and
    /// the rows of each shard.
    async fn begin(&self, filters: &[Expr]) -> Result<(usize, Vec<Batches>), SqlError> {
        let plan = Arc::clone(&self.plan);
        if let Some(chosen) = self.chosen.clone() {
            let store = Arc::clone(&self.source()?.store);
            return Ok((chosen.order, vec![begin(plan, store, chosen).await]));
        }
        let mut terms: Vec<Expr> = filters.iter().flat_map(split_conjunction).cloned().collect();
        if plan.is_table && self.shards.get().is_some() {
            // Another node may store added columns elsewhere. Only the key is first in every copy.
            let schema = plan.graph.output.schema();
            let is_key =
                |name: &String| plan.order.iter().any(|(key, _)| schema.field(*key).name() == name);
            terms.retain(|term| term.column_refs().iter().all(|column| is_key(&column.name)));
        }
        let Access { order, ranges, .. } = Access::best(self, &terms)?;
        if let Some((shards, _)) = self.shards.get() {
            return Ok((order, shards.begin(&ranges).await?));
        }
        let (order, rows) =
            begin_ranges(plan, Arc::clone(&self.source()?.store), order, ranges).await?;
        Ok((order, vec![rows]))
    }

    /// Supplies the shards. They must stay held until the physical plan is complete.
    pub(crate) fn supply_shards(&self, shards: Leased, is_reread: bool) {
        self.shards.get_or_init(|| (shards, is_reread));
    }

    /// Supplies the copy. It must stay locked until the physical plan is complete.
    pub(crate) fn supply(&self, source: Source) {
        self.source.get_or_init(|| source);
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
        _: &dyn Session,
        projection: Option<&Vec<usize>>,
        filters: &[Expr],
        limit: Option<usize>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let (order, batches) = self.begin(filters).await?;
        let schema = Arc::clone(self.plan.graph.output.schema());
        let projection =
            projection.cloned().unwrap_or_else(|| (0..self.shown.fields().len()).collect());
        let is_reread = self.shards.get().map(|(_, is_reread)| *is_reread);
        if is_reread.map_or_else(|| self.source().map(|it| it.is_reread), Ok)? {
            let batches = [stream::iter(batches).flatten().try_collect().await?];
            return Ok(MemorySourceConfig::try_new_exec(&batches, schema, Some(projection))?);
        }
        let ordering = self.ordering(order, &projection);
        let parts = batches.into_iter().map(|batches| {
            Arc::new(Begun { schema: Arc::clone(&schema), batches: Mutex::new(Some(batches)) })
                as Arc<dyn PartitionStream>
        });
        let parts = parts.collect();
        Ok(Arc::new(StreamingTableExec::try_new(
            schema,
            parts,
            Some(&projection),
            ordering,
            false,
            limit,
        )?))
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
