//! View expansion: binds the placeholders in a view's plan to the tables of one statement.

use std::collections::BTreeMap;
use std::sync::Arc;

use alluvium_sql::error::SqlError;
use alluvium_sql::tree::PlanTree;
use arrow::datatypes::SchemaRef;
use datafusion::catalog::TableProvider;
use datafusion::common::tree_node::Transformed;
use datafusion::datasource::provider_as_source;
use datafusion::error::{DataFusionError, Result};
use datafusion::logical_expr::{LogicalPlan, LogicalPlanBuilder, TableScan};

use crate::views::placeholder::{PlaceholderKind, stands_for};

/// Returns the table for a stream, given its name and the required schema.
pub(crate) type FindStream<'a> =
    dyn Fn(&str, &SchemaRef) -> Result<Arc<dyn TableProvider>, SqlError> + 'a;

/// The tables of one statement.
pub(crate) struct Tables<'a> {
    /// Resolves a stream, with or without its hidden columns, or the input of a dataflow.
    pub(crate) stream: &'a FindStream<'a>,
    /// The plans of the views that are already expanded, which include this view's sources.
    pub(crate) plans: &'a BTreeMap<String, LogicalPlan>,
    /// What the view that is being expanded stores.
    pub(crate) stored: Option<Arc<dyn TableProvider>>,
}

/// Replaces the placeholders in a view's plan with the tables of a statement.
pub(crate) fn expand(plan: &LogicalPlan, tables: &Tables<'_>) -> Result<LogicalPlan, SqlError> {
    let expanded = plan.clone().rewrite_all_up(|node| {
        let LogicalPlan::TableScan(scan) = &node else {
            return Ok(Transformed::no(node));
        };
        match stands_for(scan) {
            None => Ok(Transformed::no(node)),
            Some((index, schema)) => Ok(Transformed::yes(put_in(scan, index, &schema, tables)?)),
        }
    })?;
    Ok(expanded.data)
}

fn put_in(
    scan: &TableScan,
    index: PlaceholderKind,
    schema: &SchemaRef,
    tables: &Tables<'_>,
) -> Result<LogicalPlan, DataFusionError> {
    let table: Arc<dyn TableProvider> = match index {
        PlaceholderKind::View(name) => {
            let plan = tables.plans.get(&name).cloned();
            let plan = plan.ok_or_else(|| {
                SqlError::internal(format!(
                    "view \"{name}\" was not expanded before the views that read it"
                ))
            })?;
            return LogicalPlanBuilder::from(plan).alias(scan.table_name.clone())?.build();
        }
        PlaceholderKind::Stream(stream) => (tables.stream)(&stream.definition.name, schema)?,
        PlaceholderKind::Input(input) => (tables.stream)(&input.view.definition.name, schema)?,
        PlaceholderKind::Groups | PlaceholderKind::Fold(_) => {
            tables.stored.clone().ok_or_else(|| SqlError::internal("a view stores nothing"))?
        }
    };
    Ok(LogicalPlan::TableScan(TableScan { source: provider_as_source(table), ..scan.clone() }))
}
