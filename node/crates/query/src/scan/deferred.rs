//! A table whose rows are computed when its scan is executed.

use std::sync::Arc;

use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::conform;
use arrow::array::RecordBatch;
use arrow::datatypes::SchemaRef;
use async_trait::async_trait;
use datafusion::catalog::{Session, TableProvider};
use datafusion::error::Result;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::logical_expr::expr_rewriter::unnormalize_cols;
use datafusion::logical_expr::{Expr, TableProviderFilterPushDown, TableType};
use datafusion::physical_plan::ExecutionPlan;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::streaming::{PartitionStream, StreamingTableExec};
use futures::future::BoxFuture;
use futures::{StreamExt, TryFutureExt};

use super::estimated::with_row_estimate;
use crate::output::BatchStream;

/// Computes rows that begin with the table's columns. It may leave out those that fail a filter.
type Compute = dyn Fn(Vec<Expr>) -> BoxFuture<'static, Result<BatchStream, SqlError>> + Send + Sync;

/// The table, and also one scan of it.
#[derive(Clone)]
pub(crate) struct DeferredTable {
    schema: SchemaRef,
    compute: Arc<Compute>,
    /// The columns whose comparisons with constants are passed to `compute`.
    keys: Vec<String>,
    filters: Vec<Expr>,
    /// The most rows that the table can have, if that is known.
    rows_max: Option<usize>,
}

impl DeferredTable {
    pub(crate) fn new(schema: SchemaRef, compute: Arc<Compute>) -> DeferredTable {
        DeferredTable { schema, compute, keys: Vec::new(), filters: Vec::new(), rows_max: None }
    }

    pub(crate) fn with_keys(self, keys: Vec<String>) -> DeferredTable {
        DeferredTable { keys, ..self }
    }

    pub(crate) fn with_rows_max(self, rows_max: usize) -> DeferredTable {
        DeferredTable { rows_max: Some(rows_max), ..self }
    }

    /// Other filters could fail on a row that is read but is not in the table.
    fn compares_key(&self, filter: &Expr) -> bool {
        let is_key = |expr: &Expr| expr.try_as_col().is_some_and(|it| self.keys.contains(&it.name));
        let is_constant = |expr: &Expr| expr.as_literal().is_some();
        match filter {
            Expr::BinaryExpr(both) if both.op.is_logic_operator() => {
                self.compares_key(&both.left) && self.compares_key(&both.right)
            }
            Expr::BinaryExpr(comparison) => {
                is_key(&comparison.left) && is_constant(&comparison.right)
            }
            Expr::InList(list) => is_key(&list.expr) && list.list.iter().all(is_constant),
            _ => false,
        }
    }
}

#[async_trait]
impl TableProvider for DeferredTable {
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
        use TableProviderFilterPushDown::{Inexact, Unsupported};
        let support =
            |filter: &&Expr| if self.compares_key(filter) { Inexact } else { Unsupported };
        Ok(filters.iter().map(support).collect())
    }

    async fn scan(
        &self,
        _: &dyn Session,
        projection: Option<&Vec<usize>>,
        filters: &[Expr],
        limit: Option<usize>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let filters = unnormalize_cols(filters.iter().cloned());
        let scan = Arc::new(DeferredTable { filters, ..self.clone() });
        let schema = Arc::clone(&self.schema);
        let scan = StreamingTableExec::try_new(schema, vec![scan], projection, None, false, limit)?;
        Ok(match self.rows_max {
            Some(row_count) => with_row_estimate(Arc::new(scan), row_count),
            None => Arc::new(scan),
        })
    }
}

impl PartitionStream for DeferredTable {
    fn schema(&self) -> &SchemaRef {
        &self.schema
    }

    fn execute(&self, _: Arc<TaskContext>) -> SendableRecordBatchStream {
        let schema = Arc::clone(&self.schema);
        let conformed = move |batch: Result<RecordBatch, SqlError>| {
            let batch = batch?;
            let columns = batch.columns()[..schema.fields().len()].to_vec();
            Ok(conform(&schema, columns, batch.num_rows())?)
        };
        let batches = (self.compute)(self.filters.clone()).try_flatten_stream().map(conformed);
        Box::pin(RecordBatchStreamAdapter::new(Arc::clone(&self.schema), batches))
    }
}

impl std::fmt::Debug for DeferredTable {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("DeferredTable").field("filters", &self.filters).finish_non_exhaustive()
    }
}
