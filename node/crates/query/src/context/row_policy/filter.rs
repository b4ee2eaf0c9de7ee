//! Evaluates a policy on rows in memory: those of a write, a lookup or a subscription.

use std::sync::Arc;

use alluvium_core::meta::access::RowsVisible;
use alluvium_core::stream::Stream;
use alluvium_dialect::SessionFunctions;
use alluvium_formats::columns;
use alluvium_sql::error::SqlError;
use alluvium_sql::parser::tag::CommandTag;
use alluvium_sql::tree::Tree;
use alluvium_views::dataflow::{conform, nullable};
use alluvium_views::fold::Evaluate;
use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, Int64Array, RecordBatch};
use arrow::compute::prep_null_mask_filter;
use arrow::datatypes::{DataType, Field, Int64Type, Schema, SchemaRef};
use datafusion::common::DFSchema;
use datafusion::logical_expr::{Expr, LogicalPlan};
use futures::FutureExt;
use futures::future::BoxFuture;

use super::condition::Condition;
use crate::alter::mentions;
use crate::catalog::Tables;
use crate::computed::row_expression::{RowExpression, is_clock};
use crate::context::partitioned::is_function_of_rows;
use crate::context::{Context, Pinned, Planning, in_memory};
use crate::foreign;
use crate::host::Freshness;
use crate::scan::table::{HiddenColumns, visible};
use crate::views::ViewCompiler;
use crate::views::fold::maintained_part::unqualified;

/// The column that numbers the rows which a query tests. No table can have such a name.
const NUMBER: &str = "row number";

/// The policies on a table, for one caller with one session's settings.
#[derive(Debug)]
pub struct RowFilter {
    pub(crate) engine: Context,
    pub(crate) condition: Condition,
    /// The table's own columns, all nullable.
    schema: SchemaRef,
    /// The condition, unless it reads other tables or the clock and so needs a query each time.
    compiled: Option<Arc<dyn Evaluate>>,
}

/// The part of the engine's interface that filters rows outside a statement.
pub(crate) trait FilterRows {
    fn row_filter<'a>(
        &'a self,
        table: &'a str,
        allowed: &'a RowsVisible,
    ) -> BoxFuture<'a, Result<Option<RowFilter>, SqlError>>;
}

impl FilterRows for Context {
    fn row_filter<'a>(
        &'a self,
        table: &'a str,
        allowed: &'a RowsVisible,
    ) -> BoxFuture<'a, Result<Option<RowFilter>, SqlError>> {
        async move {
            if *allowed == RowsVisible::All {
                return Ok(None);
            }
            let condition = self.condition(table, allowed)?;
            let filter = RowFilter::new(self, condition, &self.policy_columns(table)?).await?;
            if filter.compiled.is_none() {
                // A subscriber learns now, not at the first change, that a subquery is denied.
                filter.validate().await?;
            }
            Ok(Some(filter))
        }
        .boxed()
    }
}

impl Context {
    /// Returns the columns that a policy on a stream, view or foreign table may use.
    pub(crate) fn policy_columns(&self, table: &str) -> Result<SchemaRef, SqlError> {
        if let Some(stream) = self.host.catalog().get(table) {
            return Ok(own_columns(stream));
        }
        match foreign::table(&self.host.foreign(), table) {
            Some(table) => Ok(foreign::scan_schema(&table.columns)?),
            None => Ok(Arc::clone(&self.compiled_view(table)?.schema)),
        }
    }

    /// Compiles policies for single rows with these columns, in any session of the caller. Returns
    /// `None` if they read other tables or call a volatile function.
    pub(crate) fn row_condition(
        &self,
        table: &str,
        columns: &SchemaRef,
        allowed: &RowsVisible,
    ) -> Option<RowExpression> {
        let condition = self.condition(table, allowed).ok();
        let condition = condition.filter(|condition| condition.reads.is_empty())?;
        let schema = nullable(columns.fields());
        let rows = in_memory(RecordBatch::new_empty(Arc::clone(&schema))).ok()?;
        let planned = Box::pin(self.plan_condition(condition, rows, Tables::new()));
        let (state, plan) = planned.now_or_never()?.ok()?;
        let predicate = unqualified(row_wise_predicate(&plan, is_clock)?.clone()).ok()?;
        RowExpression::new(&state, predicate, &DFSchema::try_from(schema).ok()?)
    }
}

pub(crate) fn own_columns(stream: &Stream) -> SchemaRef {
    visible(&columns::query_schema(&stream.definition.schema))
}

impl RowFilter {
    pub(crate) async fn new(
        engine: &Context,
        condition: Condition,
        columns: &SchemaRef,
    ) -> Result<RowFilter, SqlError> {
        let schema = nullable(columns.fields());
        let mut compiled = None;
        if condition.reads.is_empty() {
            let rows = in_memory(RecordBatch::new_empty(Arc::clone(&schema)))?;
            let (state, plan) =
                engine.plan_condition(condition.clone(), rows, Tables::new()).await?;
            if let Some(predicate) = row_wise_predicate(&plan, |_| false) {
                let columns = DFSchema::try_from(Arc::clone(&schema))?;
                compiled = Some(ViewCompiler::predicate(&state, predicate.clone(), &columns)?);
            }
        }
        Ok(RowFilter { engine: engine.for_policies(), condition, schema, compiled })
    }

    /// Returns true if the verdict on a row may depend on this column.
    #[must_use]
    pub fn reads(&self, column: &str) -> bool {
        mentions(&self.condition.text, column).unwrap_or(true)
    }

    /// Returns true for each row that passes. The rows must have the table's columns, and may have
    /// others.
    ///
    /// # Errors
    /// Fails if the condition does.
    pub fn passes<'a>(
        &'a self,
        rows: &'a RecordBatch,
    ) -> BoxFuture<'a, Result<BooleanArray, SqlError>> {
        self.evaluate(rows).boxed()
    }

    async fn evaluate(&self, rows: &RecordBatch) -> Result<BooleanArray, SqlError> {
        if rows.num_rows() == 0 {
            return Ok(BooleanArray::from(Vec::<bool>::new()));
        }
        let rows = self.own_rows(rows)?;
        // A query fails less often, because it lets one term guard another.
        let verdicts = self.compiled.as_ref().and_then(|compiled| compiled.evaluate(&rows).ok());
        match verdicts.as_ref().and_then(|verdicts| verdicts.as_boolean_opt()) {
            Some(verdicts) if verdicts.null_count() == 0 => Ok(verdicts.clone()),
            Some(verdicts) => Ok(prep_null_mask_filter(verdicts)),
            None => Box::pin(self.query(&rows)).await,
        }
    }

    /// Returns the table's own columns of some rows.
    pub(crate) fn own_rows(&self, rows: &RecordBatch) -> Result<RecordBatch, SqlError> {
        let mut columns = Vec::new();
        for field in self.schema.fields() {
            columns.push(Arc::clone(rows.column(rows.schema_ref().index_of(field.name())?)));
        }
        Ok(conform(&self.schema, columns, rows.num_rows())?)
    }

    /// Checks that the caller can plan the condition and read the tables of its subqueries.
    pub(crate) async fn validate(&self) -> Result<(), SqlError> {
        self.plan_without_rows().await.map(drop)
    }

    pub(crate) async fn plan_without_rows(
        &self,
    ) -> Result<(Pinned, Planning, LogicalPlan), SqlError> {
        let rows = RecordBatch::new_empty(Arc::clone(&self.schema));
        Box::pin(self.plan(&rows)).await
    }

    async fn query(&self, rows: &RecordBatch) -> Result<BooleanArray, SqlError> {
        let (pinned, planning, plan) = self.plan(rows).await?;
        let result =
            self.engine.execute(None, &pinned, &planning, &plan, CommandTag::Select).await?;
        Ok(verdicts_of(&result.collect().await?, rows.num_rows()))
    }

    /// Plans the query for those of the rows that pass, each with its [`NUMBER`].
    async fn plan(&self, rows: &RecordBatch) -> Result<(Pinned, Planning, LogicalPlan), SqlError> {
        let Condition { table, query, reads, .. } = &self.condition;
        let target = Tables::from([(table.clone(), in_memory(numbered(rows)?)?)]);
        let pinned = self.engine.pin(reads, &Freshness::Linearizable).await?;
        let planning = self.engine.state(&pinned, HiddenColumns::Excluded, reads, target).await?;
        let plan = self.engine.plan(&planning.state, query.clone()).await?;
        Ok((pinned, planning, plan))
    }
}

/// Adds the column [`NUMBER`].
pub(crate) fn numbered(rows: &RecordBatch) -> Result<RecordBatch, SqlError> {
    let number = Arc::new(Field::new(NUMBER, DataType::Int64, false));
    let schema = Arc::new(Schema::new([rows.schema_ref().fields(), &[number][..]].concat()));
    let numbers: ArrayRef = Arc::new(Int64Array::from_iter_values((0..).take(rows.num_rows())));
    Ok(RecordBatch::try_new(schema, [rows.columns(), &[numbers]].concat())?)
}

/// Returns true for each of `row_count` [`numbered`] rows that is among those that have passed.
pub(crate) fn verdicts_of(passed: &[RecordBatch], row_count: usize) -> BooleanArray {
    let mut verdicts = vec![false; row_count];
    for batch in passed {
        for number in batch[NUMBER].as_primitive::<Int64Type>().values() {
            verdicts[number.unsigned_abs() as usize] = true;
        }
    }
    verdicts.into()
}

/// Returns the predicate of a condition's query if it depends only on the row, the session and the
/// calls that `is_allowed` accepts.
fn row_wise_predicate(plan: &LogicalPlan, is_allowed: fn(&Expr) -> bool) -> Option<&Expr> {
    let LogicalPlan::Projection(projection) = plan else { return None };
    let LogicalPlan::Filter(filter) = projection.input.as_ref() else { return None };
    let varies = |part: &Expr| {
        Ok(!is_function_of_rows(part) && !SessionFunctions::is_call(part) && !is_allowed(part))
    };
    let is_over_table = matches!(filter.input.as_ref(), LogicalPlan::SubqueryAlias(alias)
        if matches!(alias.input.as_ref(), LogicalPlan::TableScan(_)));
    (is_over_table && !filter.predicate.exists(varies).ok()?).then_some(&filter.predicate)
}
