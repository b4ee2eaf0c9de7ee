//! Runs a query on PostgreSQL.
//!
//! A hash join reads its smaller side first, and then tells the scan of the other side which keys
//! it has: all of them if they are few, and otherwise their range. The query is sent only then,
//! with those keys as further conditions.

use std::fmt;
use std::sync::Arc;

use alluvium_connectors::postgres::{RemoteTable, TextRows};
use alluvium_connectors::{Connectors, Settings};
use alluvium_core::schema::Column;
use alluvium_sql::error::SqlError;
use arrow::datatypes::SchemaRef;
use datafusion::common::Statistics;
use datafusion::common::stats::Precision;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::config::ConfigOptions;
use datafusion::datasource::source::DataSource;
use datafusion::error::Result;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::logical_expr::{Expr, binary_expr, ident, lit};
use datafusion::physical_expr::expressions::{
    self, BinaryExpr, DynamicFilterPhysicalExpr, InListExpr, Literal,
};
use datafusion::physical_expr::projection::ProjectionExprs;
use datafusion::physical_expr::{
    EquivalenceProperties, Partitioning, PhysicalExpr, split_conjunction,
};
use datafusion::physical_plan::DisplayFormatType;
use datafusion::physical_plan::filter_pushdown::{FilterPushdownPropagation, PushedDown};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use futures::{StreamExt, TryStreamExt, stream};

use super::external;
use super::remote_sql::{self, Sql};
use crate::output::{BatchStream, plain_batch};

#[derive(Clone, Debug)]
pub(super) struct PostgresScan {
    pub(super) connectors: Arc<Connectors>,
    pub(super) server: String,
    pub(super) settings: Settings,
    pub(super) table: RemoteTable,
    pub(super) schema: SchemaRef,
    /// The types as which the outputs are parsed.
    pub(super) columns: Vec<Column>,
    pub(super) outputs: Vec<Sql>,
    pub(super) conditions: Vec<Sql>,
    /// The keys of the groups, if the outputs are aggregates.
    pub(super) keys: Option<Vec<Sql>>,
    pub(super) limit: Option<usize>,
    pub(super) row_count: Option<usize>,
    pub(super) join_filters: Vec<Arc<dyn PhysicalExpr>>,
}

impl PostgresScan {
    fn sql(&self, further: &[Sql]) -> String {
        let list =
            |all: &[Sql], separator| Vec::from_iter(all.iter().map(|it| &*it.text)).join(separator);
        let outputs = match (list(&self.outputs, ", "), &self.keys) {
            (none, Some(_)) if none.is_empty() => "count(*)".into(),
            (outputs, _) => outputs,
        };
        let mut sql = format!("SELECT {outputs} FROM {}", self.table.sql);
        let conditions = [&self.conditions[..], further].concat();
        if !conditions.is_empty() {
            sql += &format!(" WHERE {}", list(&conditions, " AND "));
        }
        if let Some(keys @ [_, ..]) = self.keys.as_deref() {
            sql += &format!(" GROUP BY {}", list(keys, ", "));
        }
        if let Some(limit) = self.limit.and_then(|limit| i64::try_from(limit).ok()) {
            sql += &format!(" LIMIT {limit}");
        }
        sql
    }

    /// Returns what the joins above know by now. They check every row themselves.
    fn join_conditions(&self) -> Vec<Sql> {
        let output = |name: &str| self.outputs.get(self.schema.index_of(name).ok()?).cloned();
        let filters = self
            .join_filters
            .iter()
            .filter_map(|it| it.downcast_ref::<DynamicFilterPhysicalExpr>()?.current().ok());
        let parts = filters
            .flat_map(|it| Vec::from_iter(split_conjunction(&it).into_iter().filter_map(logical)));
        parts
            .filter(|it| *it != lit(true))
            .filter_map(|it| remote_sql::write(&it, &output))
            .collect()
    }

    async fn run(self) -> Result<BatchStream, SqlError> {
        let pooled = self.connectors.pooled(&self.settings).await?;
        let (sql, rows) =
            (self.sql(&self.join_conditions()), TextRows::new(&self.table, self.columns));
        let batches = pooled.connection.batches(&sql, rows).await?;
        let batches = stream::try_unfold((batches, pooled), |(mut batches, pooled)| async move {
            let Some(batch) = batches.try_next().await? else {
                pooled.release();
                return Ok::<_, SqlError>(None);
            };
            Ok(Some((batch, (batches, pooled))))
        });
        Ok(batches.map(move |batch| plain_batch(&self.schema, batch?)).boxed())
    }
}

/// Converts the forms of which the filter of a join consists.
fn logical(expr: &Arc<dyn PhysicalExpr>) -> Option<Expr> {
    if let Some(binary) = expr.downcast_ref::<BinaryExpr>() {
        Some(binary_expr(logical(binary.left())?, *binary.op(), logical(binary.right())?))
    } else if let Some(list) = expr.downcast_ref::<InListExpr>() {
        let items = list.list().iter().map(logical).collect::<Option<_>>()?;
        Some(logical(list.expr())?.in_list(items, list.negated()))
    } else if let Some(cast) = expr.downcast_ref::<expressions::CastExpr>() {
        Some(datafusion::logical_expr::cast(logical(cast.expr())?, cast.cast_type().clone()))
    } else if let Some(literal) = expr.downcast_ref::<Literal>() {
        Some(lit(literal.value().clone()))
    } else {
        expr.downcast_ref::<expressions::Column>().map(|column| ident(column.name()))
    }
}

impl DataSource for PostgresScan {
    fn open(
        &self,
        _partition: usize,
        _context: Arc<TaskContext>,
    ) -> Result<SendableRecordBatchStream> {
        let batches = stream::once(self.clone().run()).try_flatten().map_err(external);
        Ok(Box::pin(RecordBatchStreamAdapter::new(Arc::clone(&self.schema), batches)))
    }

    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter) -> fmt::Result {
        let keys = if self.join_filters.is_empty() { "" } else { ", with the keys of the join" };
        write!(f, "server={}, sql={}{keys}", self.server, self.sql(&[]))
    }

    fn output_partitioning(&self) -> Partitioning {
        Partitioning::UnknownPartitioning(1)
    }

    fn eq_properties(&self) -> EquivalenceProperties {
        EquivalenceProperties::new(Arc::clone(&self.schema))
    }

    fn partition_statistics(&self, _partition: Option<usize>) -> Result<Arc<Statistics>> {
        let rows = self.row_count.into_iter().chain(self.limit).min();
        let rows = rows.map_or(Precision::Absent, Precision::Inexact);
        Ok(Arc::new(Statistics::new_unknown(&self.schema).with_num_rows(rows)))
    }

    fn with_fetch(&self, limit: Option<usize>) -> Option<Arc<dyn DataSource>> {
        Some(Arc::new(PostgresScan { limit, ..self.clone() }))
    }

    fn fetch(&self) -> Option<usize> {
        self.limit
    }

    fn try_swapping_with_projection(
        &self,
        _: &ProjectionExprs,
    ) -> Result<Option<Arc<dyn DataSource>>> {
        Ok(None)
    }

    fn try_pushdown_filters(
        &self,
        filters: Vec<Arc<dyn PhysicalExpr>>,
        _config: &ConfigOptions,
    ) -> Result<FilterPushdownPropagation<Arc<dyn DataSource>>> {
        let result = FilterPushdownPropagation::with_parent_pushdown_result(vec![
            PushedDown::No;
            filters.len()
        ]);
        if self.limit.is_some() || self.keys.is_some() {
            return Ok(result);
        }
        let mut scan = self.clone();
        scan.join_filters
            .extend(filters.into_iter().filter(|it| it.is::<DynamicFilterPhysicalExpr>()));
        Ok(result.with_updated_node(Arc::new(scan) as Arc<dyn DataSource>))
    }

    fn apply_expressions(
        &self,
        visit: &mut dyn FnMut(&Arc<dyn PhysicalExpr>) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        let mut filters = self.join_filters.iter();
        filters.try_fold(TreeNodeRecursion::Continue, |flow, it| flow.visit_sibling(|| visit(it)))
    }
}
