//! Placeholder tables in the compiled plan of a view.
//!
//! A plan is compiled once and executed many times, each time over the tables of a different
//! statement. It therefore refers to tables symbolically, and [`super::expand`] substitutes the
//! real ones.

use std::sync::Arc;

use alluvium_core::stream::Stream;
use alluvium_dataflow::plan::Upstream;
use alluvium_sql::error::SqlError;
use alluvium_sql::tree::PlanTree;
use alluvium_views::dataflow::SortKey;
use alluvium_views::plan::Maintained;
use arrow::datatypes::SchemaRef;
use async_trait::async_trait;
use datafusion::catalog::{Session, TableProvider};
use datafusion::common::tree_node::Transformed;
use datafusion::common::{Column, DFSchema, TableReference};
use datafusion::datasource::{TableType, provider_as_source, source_as_provider};
use datafusion::error::Result;
use datafusion::logical_expr::{Expr, LogicalPlan, LogicalPlanBuilder, TableScan};
use datafusion::physical_plan::ExecutionPlan;

/// The table name of a view's stored rows inside its plan.
const GROUPS: &str = "_groups";

/// The table that a placeholder represents.
#[derive(Clone, Debug)]
pub(crate) enum PlaceholderKind {
    /// The events of a stream.
    Stream(Arc<Stream>),
    /// The rows of another view, by name.
    View(String),
    /// What this view stores: the groups of its fold, or the result of its dataflow.
    Groups,
    /// The changes of another view, in the plan of a dataflow.
    Input(Upstream),
    /// The changes of this view's fold, in the plan of its companion.
    Fold(Arc<Maintained>),
}

/// A table that has a schema but cannot be scanned.
#[derive(Debug)]
pub(crate) struct Placeholder {
    pub(crate) stands_for: PlaceholderKind,
    schema: SchemaRef,
}

impl Placeholder {
    pub(crate) fn new(stands_for: PlaceholderKind, schema: SchemaRef) -> Placeholder {
        Placeholder { stands_for, schema }
    }
}

#[async_trait]
impl TableProvider for Placeholder {
    fn schema(&self) -> SchemaRef {
        Arc::clone(&self.schema)
    }

    fn table_type(&self) -> TableType {
        TableType::Base
    }

    async fn scan(
        &self,
        _: &dyn Session,
        _: Option<&Vec<usize>>,
        _: &[Expr],
        _: Option<usize>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        Err(SqlError::internal("a placeholder table was scanned before its view was expanded")
            .into())
    }
}

/// Returns the kind and schema of a scan's table if it is a placeholder.
pub(crate) fn stands_for(scan: &TableScan) -> Option<(PlaceholderKind, SchemaRef)> {
    let provider = source_as_provider(&scan.source).ok()?;
    let placeholder = provider.downcast_ref::<Placeholder>()?;
    Some((placeholder.stands_for.clone(), Arc::clone(&placeholder.schema)))
}

/// Returns the stream if the scan's table is a placeholder for one.
pub(crate) fn stream_of(scan: &TableScan) -> Option<Arc<Stream>> {
    match stands_for(scan)?.0 {
        PlaceholderKind::Stream(stream) => Some(stream),
        PlaceholderKind::View(_)
        | PlaceholderKind::Groups
        | PlaceholderKind::Input(_)
        | PlaceholderKind::Fold(_) => None,
    }
}

/// Returns a scan of a view's stored rows, sorted by `order`, with the same columns as the part of
/// the query that it replaces.
pub(super) fn stored_scan(
    part: &DFSchema,
    groups: &SchemaRef,
    order: &[SortKey],
) -> Result<LogicalPlan, SqlError> {
    let table = Placeholder::new(PlaceholderKind::Groups, Arc::clone(groups));
    let source = provider_as_source(Arc::new(table));
    let mut scan = LogicalPlanBuilder::scan(GROUPS, source, None)?;
    if !order.is_empty() {
        scan = scan.sort(order.iter().map(|(column, options)| {
            let column = Expr::Column(Column::new(Some(GROUPS), groups.field(*column).name()));
            column.sort(!options.descending, options.nulls_first)
        }))?;
    }
    let mut columns = Vec::new();
    for ((qualifier, field), group) in part.iter().zip(groups.fields()) {
        let column = Expr::Column(Column::new(Some(GROUPS), group.name()));
        let column = if group.data_type() == field.data_type() {
            column
        } else {
            datafusion::logical_expr::cast(column, field.data_type().clone())
        };
        let column = alluvium_dialect::uuid::marked_like(field, group, column);
        columns.push(column.alias_qualified(qualifier.cloned(), field.name()));
    }
    Ok(scan.project(columns)?.build()?)
}

/// Makes the scans of what the view `name` stores stand for `kind`. They get the name of the view,
/// because two scans that differ only in their tables count as equal.
pub(super) fn replace_groups(
    plan: LogicalPlan,
    kind: &PlaceholderKind,
    name: &str,
) -> Result<LogicalPlan, SqlError> {
    let replaced = plan.rewrite_all_up(|node| {
        let LogicalPlan::TableScan(scan) = &node else { return Ok(Transformed::no(node)) };
        let Some((PlaceholderKind::Groups, schema)) = stands_for(scan) else {
            return Ok(Transformed::no(node));
        };
        let source = provider_as_source(Arc::new(Placeholder::new(kind.clone(), schema)));
        let scan = LogicalPlanBuilder::scan(TableReference::bare(name), source, None)?;
        Ok(Transformed::yes(scan.alias(GROUPS)?.build()?))
    })?;
    Ok(replaced.data)
}
