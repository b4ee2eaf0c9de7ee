//! Leaves an aggregation over a PostgreSQL table to the server, if it can compute all of it.

use std::sync::Arc;

use alluvium_core::schema::Column;
use alluvium_formats::columns::column_type_of_field;
use alluvium_sql::tree::Tree;
use arrow::datatypes::{Field, Schema};
use datafusion::common::tree_node::Transformed;
use datafusion::datasource::{provider_as_source, source_as_provider};
use datafusion::error::Result;
use datafusion::logical_expr::{
    Aggregate, Expr, LogicalPlan, LogicalPlanBuilder, TableScan, ident,
};
use datafusion::optimizer::{ApplyOrder, OptimizerConfig, OptimizerRule};

use super::postgres::{Grouping, PostgresTable};

#[derive(Debug)]
pub(crate) struct RemoteAggregates;

impl OptimizerRule for RemoteAggregates {
    fn name(&self) -> &'static str {
        "remote_aggregates"
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        Some(ApplyOrder::BottomUp)
    }

    fn rewrite(
        &self,
        plan: LogicalPlan,
        _: &dyn OptimizerConfig,
    ) -> Result<Transformed<LogicalPlan>> {
        let LogicalPlan::Aggregate(aggregate) = &plan else { return Ok(Transformed::no(plan)) };
        let Some((scan, table)) = grouped(aggregate) else { return Ok(Transformed::no(plan)) };
        let outputs = aggregate.schema.iter().enumerate().map(|(at, (qualifier, field))| {
            ident(output_name(at)).alias_qualified(qualifier.cloned(), field.name())
        });
        let scan = LogicalPlanBuilder::scan(
            scan.table_name.clone(),
            provider_as_source(Arc::new(table)),
            None,
        )?;
        Ok(Transformed::yes(scan.project(outputs)?.build()?))
    }
}

/// Returns the scan below an aggregation, and the table of the aggregation's result.
fn grouped(aggregate: &Aggregate) -> Option<(&TableScan, PostgresTable)> {
    let (scan, above) = scan_below(&aggregate.input)?;
    let provider = source_as_provider(&scan.source).ok()?;
    let table = provider.downcast_ref::<PostgresTable>().filter(|_| scan.fetch.is_none())?;
    let expressions = aggregate.group_expr.iter().chain(&aggregate.aggr_expr);
    let expressions =
        expressions.map(|it| inlined(it.clone(), &above).ok().filter(|it| table.can_push(it)));
    let expressions: Vec<Expr> = expressions.collect::<Option<_>>()?;
    let keys = expressions[..aggregate.group_expr.len()].to_vec();
    // PostgreSQL takes a constant key for the position of an output.
    if keys.iter().any(|key| !key.any_column_refs()) {
        return None;
    }
    let fields = aggregate.schema.fields();
    let column =
        |field: &Arc<Field>| Some(Column::new(field.name(), column_type_of_field(field)?, true));
    let columns: Vec<Column> = fields.iter().map(column).collect::<Option<_>>()?;
    let fields =
        fields.iter().enumerate().map(|(at, it)| Field::clone(it).with_name(output_name(at)));
    let mut table = table.clone();
    table.schema = Arc::new(Schema::new(fields.collect::<Vec<_>>()));
    table.outputs = columns.into_iter().zip(expressions).collect();
    table.grouping = Some(Grouping { filters: scan.filters.clone(), keys });
    Some((scan, table))
}

/// Returns the scan at the bottom of a chain of projections and aliases, and that chain.
fn scan_below(mut plan: &LogicalPlan) -> Option<(&TableScan, Vec<&LogicalPlan>)> {
    let mut above = Vec::new();
    loop {
        let input = match plan {
            LogicalPlan::TableScan(scan) => return Some((scan, above)),
            LogicalPlan::Projection(projection) => &projection.input,
            LogicalPlan::SubqueryAlias(alias) => &alias.input,
            _ => return None,
        };
        above.push(plan);
        plan = input;
    }
}

/// Rewrites an expression over the top of a chain as one over its bottom.
fn inlined(expr: Expr, chain: &[&LogicalPlan]) -> Result<Expr> {
    chain.iter().try_fold(expr, |expr, node| {
        let replaced = expr.transform_up(|part| {
            let Expr::Column(column) = &part else { return Ok(Transformed::no(part)) };
            let at = node.schema().index_of_column(column)?;
            Ok(Transformed::yes(match node {
                LogicalPlan::Projection(projection) => projection.expr[at].clone(),
                _ => Expr::from(node.inputs()[0].schema().qualified_field(at)),
            }))
        });
        Ok(replaced?.data)
    })
}

fn output_name(index: usize) -> String {
    format!("output_{index}")
}
