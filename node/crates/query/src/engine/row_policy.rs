//! Row-level security: applies row policies as a filter on a table.

use std::sync::Arc;

use alluvium_core::meta::access::RowsVisible;
use alluvium_formats::columns;
use arrow::datatypes::DataType;
use datafusion::common::{DFSchema, TableReference};
use datafusion::datasource::{TableProvider, provider_as_source};
use datafusion::execution::SessionState;
use datafusion::logical_expr::{Expr, ExprSchemable, LogicalPlanBuilder, lit};

use super::EngineInner;
use crate::catalog::{CATALOG, PUBLIC};
use crate::dialect::planned_table::PlannedTable;
use crate::error::SqlError;
use crate::rights::Rights;
use crate::scan::table::visible;
use crate::{dialect, foreign, parser};

impl EngineInner {
    /// Restricts a table to the rows that the caller may see.
    pub(crate) fn rows_for(
        &self,
        rights: &Rights,
        name: &str,
        table: Arc<dyn TableProvider>,
    ) -> Result<Arc<dyn TableProvider>, SqlError> {
        let conditions = match rights.rows(name) {
            RowsVisible::All => return Ok(table),
            RowsVisible::Where(conditions) => conditions,
        };
        let reference = TableReference::full(CATALOG, PUBLIC, name);
        let scan = LogicalPlanBuilder::scan(reference, provider_as_source(table), None)?;
        let schema = Arc::clone(scan.schema());
        let state = dialect::condition_state(&self.base)?;
        let mut passes: Option<Expr> = None;
        for condition in &conditions {
            let condition = parse(&state, condition, &schema)?;
            passes = Some(match passes {
                None => condition,
                Some(before) => before.or(condition),
            });
        }
        let plan = scan.filter(passes.unwrap_or_else(|| lit(false)))?.build()?;
        Ok(Arc::new(PlannedTable::new(dialect::resolve(&state, plan)?, None)))
    }

    /// Validates the condition of a policy against its table, which must exist.
    pub(crate) fn check_condition(&self, table: &str, condition: &str) -> Result<(), SqlError> {
        let schema = match self.host.catalog().get(table) {
            Some(stream) => visible(&columns::query_schema(&stream.definition.schema)),
            None => match foreign::table(&self.host.foreign(), table) {
                Some(table) => foreign::scan_schema(&table.columns)?,
                None => Arc::clone(&self.compiled_view(table)?.schema),
            },
        };
        let schema = DFSchema::try_from(schema)?;
        parse(&dialect::condition_state(&self.base)?, condition, &schema).map(|_| ())
    }
}

fn parse(state: &SessionState, text: &str, schema: &DFSchema) -> Result<Expr, SqlError> {
    parser::check_expression(text)?;
    let expression = dialect::condition(state, text, schema)?;
    let found = expression.get_type(schema)?;
    if found != DataType::Boolean {
        return Err(SqlError::invalid(format!(
            "the condition of a policy must be boolean, not {found}"
        )));
    }
    Ok(expression)
}
