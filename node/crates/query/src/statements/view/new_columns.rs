//! Tries the new columns of a replacement on the rows of a view with a history.
//!
//! The heir would quarantine a row on which one of them fails, and the result may be its only copy.

use std::sync::Arc;

use alluvium_core::view::View;
use alluvium_dataflow::plan::DataflowPlan;
use alluvium_sql::error::{ErrorKind, SqlError};
use alluvium_sql::parser::tag::CommandTag;
use alluvium_sql::tree::Tree;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result};
use datafusion::datasource::provider_as_source;
use datafusion::logical_expr::{Expr, ExprSchemable, LogicalPlan, LogicalPlanBuilder};
use futures::TryStreamExt;

use crate::context::{Context, Pinned};
use crate::host::Freshness;
use crate::views::dataflow::read::table::RowsTable;

/// Runs `query`, whose only scan stands for the rows of `view`.
pub(super) async fn check(
    context: &Context,
    view: &View,
    plan: &Arc<DataflowPlan>,
    query: LogicalPlan,
) -> Result<(), SqlError> {
    // The query has the meaning of its view, whatever the session has set.
    let context = Context { settings: Arc::default(), ..context.clone() };
    let stored = Arc::new(RowsTable::new(Arc::new(view.clone()), Arc::clone(plan)));
    let query = query.transform_up(|node| match node {
        LogicalPlan::TableScan(scan) => {
            scan_as(&stored, &scan.projected_schema).map(Transformed::yes)
        }
        LogicalPlan::Sort(sort) => Ok(Transformed::yes(Arc::unwrap_or_clone(sort.input))),
        other => Ok(Transformed::no(other)),
    })?;

    let mut planning = context.empty_planning().await?;
    planning.dataflows.push(stored);
    let pins = context.pin_sources(plan, &Freshness::Linearizable).await?.into_values().collect();
    let pinned = Pinned { pins, freshness: Freshness::Linearizable, ..context.listed() };
    let mut rows =
        context.execute(None, &pinned, &planning, &query.data, CommandTag::AuditView).await?;
    let refusal = |error: SqlError| {
        if matches!(error.kind(), ErrorKind::Cancelled | ErrorKind::Unavailable) {
            return error;
        }
        SqlError::invalid(format!(
            "the new columns could not be computed for all rows of view \"{}\": {error}; it would \
             lose the rows that fail, so guard the expression with CASE or nullif",
            view.definition.name
        ))
    };
    while rows.batches.try_next().await.map_err(refusal)?.is_some() {}
    Ok(())
}

/// Returns a scan of stored rows with the names and types of `schema`.
fn scan_as(stored: &Arc<RowsTable>, schema: &DFSchema) -> Result<LogicalPlan> {
    let source = provider_as_source(Arc::<RowsTable>::clone(stored));
    let scan = LogicalPlanBuilder::scan("stored", source, None)?;
    let mut columns = Vec::new();
    for (column, (table, field)) in scan.schema().columns().into_iter().zip(schema.iter()) {
        let column = Expr::Column(column).cast_to(field.data_type(), scan.schema())?;
        columns.push(column.alias_qualified(table.cloned(), field.name()));
    }
    scan.project(columns)?.build()
}
