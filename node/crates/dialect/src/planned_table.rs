//! A table that stands for a resolved plan: a view, or a table under a row policy.
//!
//! DataFusion would put such a plan into the reader's while it plans the statement, where the
//! reader's time zone would apply to it. This table hides its plan until [`inline`] is called.

use std::sync::Arc;

use alluvium_sql::error::SqlError;
use alluvium_sql::limits;
use alluvium_sql::tree::PlanTree;
use arrow::datatypes::{Schema, SchemaRef};
use async_trait::async_trait;
use datafusion::catalog::Session;
use datafusion::common::Result;
use datafusion::common::tree_node::Transformed;
use datafusion::datasource::{TableProvider, TableType, source_as_provider};
use datafusion::logical_expr::{Expr, LogicalPlan, LogicalPlanBuilder};
use datafusion::physical_plan::ExecutionPlan;

/// A resolved plan as a table.
#[derive(Debug)]
pub struct PlannedTable {
    plan: LogicalPlan,
    schema: SchemaRef,
    query: Option<String>,
}

impl PlannedTable {
    /// Creates the table. `plan` may contain placeholders if the table is only listed.
    pub fn new(plan: LogicalPlan, query: Option<&str>) -> PlannedTable {
        let schema = Arc::new(Schema::new(plan.schema().fields().clone()));
        PlannedTable { plan, schema, query: query.map(str::to_owned) }
    }
}

#[async_trait]
impl TableProvider for PlannedTable {
    fn schema(&self) -> SchemaRef {
        Arc::clone(&self.schema)
    }

    fn table_type(&self) -> TableType {
        TableType::View
    }

    fn get_table_definition(&self) -> Option<&str> {
        self.query.as_deref()
    }

    async fn scan(
        &self,
        _: &dyn Session,
        _: Option<&Vec<usize>>,
        _: &[Expr],
        _: Option<usize>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        Err(SqlError::internal("a view was scanned before it was inlined").into())
    }
}

/// Replaces each scan of a [`PlannedTable`] with the table's plan.
pub fn inline(plan: LogicalPlan) -> Result<LogicalPlan, SqlError> {
    let inlined = plan.rewrite_all_down(|node| {
        let LogicalPlan::TableScan(scan) = &node else { return Ok(Transformed::no(node)) };
        let table = source_as_provider(&scan.source).ok();
        let Some(table) = table.as_ref().and_then(|table| table.downcast_ref::<PlannedTable>())
        else {
            return Ok(Transformed::no(node));
        };
        let named = LogicalPlanBuilder::from(table.plan.clone()).alias(scan.table_name.clone())?;
        Ok(Transformed::yes(named.build()?))
    })?;
    if inlined.transformed {
        limits::check_plan(&inlined.data)?;
    }
    Ok(inlined.data)
}
