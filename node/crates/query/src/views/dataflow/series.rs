//! Turns `FROM generate_series(…)` over constant integers into a constant relation.

use std::sync::Arc;

use alluvium_sql::error::SqlError;
use datafusion::common::utils::SingleRowListArrayBuilder;
use datafusion::common::{Result, ScalarValue};
use datafusion::datasource::source_as_provider;
use datafusion::functions_table::generate_series::GenerateSeriesTable;
use datafusion::logical_expr::{EmptyRelation, LogicalPlan, LogicalPlanBuilder, TableScan, lit};

/// The most rows of a series. They are part of the plan.
const ROWS_MAX: usize = 100_000;

/// Returns a plan with the rows of a scan, if it reads a series.
pub(super) fn listed(scan: &TableScan) -> Result<Option<LogicalPlan>> {
    let Ok(provider) = source_as_provider(&scan.source) else { return Ok(None) };
    let Some(series) = provider.downcast_ref::<GenerateSeriesTable>() else { return Ok(None) };
    let Some(rows) = series.as_generator(ROWS_MAX + 1)?.write().generate_next_batch()? else {
        let schema = Arc::clone(&scan.projected_schema);
        return Ok(Some(LogicalPlan::EmptyRelation(EmptyRelation {
            produce_one_row: false,
            schema,
        })));
    };
    if ROWS_MAX < rows.num_rows() {
        return Err(SqlError::unsupported(format!(
            "a series in a materialized view has at most {ROWS_MAX} rows: insert them into a \
             table, and read that"
        ))
        .into());
    }
    let list: ScalarValue =
        SingleRowListArrayBuilder::new(Arc::clone(rows.column(0))).build_list_scalar();
    let name = rows.schema_ref().field(0).name();
    let values = LogicalPlanBuilder::empty(true).project([lit(list).alias(name)])?;
    values.unnest_column(name.as_str())?.alias(scan.table_name.clone())?.build().map(Some)
}
