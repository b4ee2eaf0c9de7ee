//! The result of a dataflow as a table of one statement.
//!
//! A scan begins to read during physical planning, while the statement holds the copy's lock. The
//! store then shows it the rows of that moment, however late they are fetched, and the dataflow
//! goes on meanwhile. Rows are read in stored order and only as fast as they are consumed.

use std::ops::ControlFlow;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use alluvium_core::view::View;
use alluvium_views::dataflow::KeyRange;
use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use async_trait::async_trait;
use datafusion::catalog::{Session, TableProvider};
use datafusion::datasource::TableType;
use datafusion::datasource::memory::MemorySourceConfig;
use datafusion::error::Result;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::logical_expr::{Expr, TableProviderFilterPushDown};
use datafusion::physical_expr::expressions::Column;
use datafusion::physical_expr::{LexOrdering, PhysicalSortExpr};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::streaming::{PartitionStream, StreamingTableExec};
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use tokio::sync::mpsc;

use super::key_range;
use crate::error::SqlError;
use crate::host::copies::{StateStore, unavailable};
use crate::views::dataflow::DataflowPlan;

/// Batches of a result, in stored order.
pub(crate) type Batches = BoxStream<'static, Result<RecordBatch, SqlError>>;

/// The table provider for the result of one dataflow.
#[derive(Debug)]
pub(crate) struct RowsTable {
    pub(crate) view: Arc<View>,
    pub(crate) plan: Arc<DataflowPlan>,
    source: OnceLock<Source>,
}

/// The copy that a statement reads.
#[derive(Debug)]
pub(crate) struct Source {
    pub(crate) store: Arc<dyn StateStore>,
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
        RowsTable { view, plan, source: OnceLock::new() }
    }

    /// Supplies the copy. It must stay locked until the physical plan is complete.
    pub(crate) fn supply(&self, source: Source) {
        self.source.get_or_init(|| source);
    }

    /// Returns the order of the rows, as far as the projection keeps its columns.
    fn ordering(&self, projection: &[usize]) -> Option<LexOrdering> {
        let output = &self.plan.graph.output;
        LexOrdering::new(output.order().iter().map_while(|(column, options)| {
            let field = output.schema().field(*column);
            let index = projection.iter().position(|it| it == column)?;
            let key = Arc::new(Column::new(field.name(), index));
            (!field.data_type().is_nested()).then(|| PhysicalSortExpr::new(key, *options))
        }))
    }
}

/// Begins to read a range. When this returns, later steps no longer affect the rows.
pub(crate) async fn begin(
    plan: Arc<DataflowPlan>,
    store: Arc<dyn StateStore>,
    range: KeyRange,
) -> Batches {
    let (sender, mut receiver) = mpsc::channel(1);
    let read_all = move || {
        let read = plan.graph.output.read(&*store, &range, &mut |batch| {
            let sent = sender.blocking_send(Ok(Some(batch)));
            if sent.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        // The reader may have gone away.
        let _ = sender.blocking_send(read.map(|()| None).map_err(unavailable));
    };
    // The thread waits for a slow reader, so it must not be one of those that run the steps. Its
    // name tells the node that a panic in it fails only this statement.
    if let Err(error) = std::thread::Builder::new().name("query".into()).spawn(read_all) {
        return stream::iter([Err(unavailable(error))]).boxed();
    }
    let first = receiver.recv().await;
    let batches = stream::try_unfold((Some(first), receiver), |(first, mut receiver)| async {
        let next = match first {
            Some(first) => first,
            None => receiver.recv().await,
        };
        let next =
            next.unwrap_or_else(|| Err(SqlError::internal("the read of a view ended early")));
        Ok(next?.map(|batch| (batch, (None, receiver))))
    });
    batches.boxed()
}

#[async_trait]
impl TableProvider for RowsTable {
    fn schema(&self) -> SchemaRef {
        Arc::clone(self.plan.graph.output.schema())
    }

    fn table_type(&self) -> TableType {
        TableType::View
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
        let source = self.source.get();
        let source = source.ok_or_else(|| SqlError::internal("a view was scanned unlocked"))?;
        let (schema, range) = (self.schema(), key_range::of(&self.plan.graph.output, filters)?);
        let batches = begin(Arc::clone(&self.plan), Arc::clone(&source.store), range).await;
        if source.is_reread {
            let batches = [batches.try_collect().await?];
            return Ok(MemorySourceConfig::try_new_exec(&batches, schema, projection.cloned())?);
        }
        let all: Vec<usize> = (0..schema.fields().len()).collect();
        let ordering = self.ordering(projection.unwrap_or(&all));
        let begun = Begun { schema: Arc::clone(&schema), batches: Mutex::new(Some(batches)) };
        let parts: Vec<Arc<dyn PartitionStream>> = vec![Arc::new(begun)];
        Ok(Arc::new(StreamingTableExec::try_new(
            schema, parts, projection, ordering, false, limit,
        )?))
    }
}

impl PartitionStream for Begun {
    fn schema(&self) -> &SchemaRef {
        &self.schema
    }

    fn execute(&self, _: Arc<TaskContext>) -> SendableRecordBatchStream {
        let batches = self.batches.lock().unwrap_or_else(PoisonError::into_inner).take();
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
