//! Traces the values of a plan back to the PostgreSQL columns that are read as text.

use std::sync::Arc;

use alluvium_connectors::postgres::TextColumn;
use datafusion::common::Column;
use datafusion::datasource::source_as_provider;
use datafusion::logical_expr::{Expr, LogicalPlan};

use super::postgres::PostgresTable;

/// The functions whose result is a value of their first argument, or else one of the same type.
const PASSING_FUNCTIONS: [&str; 12] = [
    "any_value",
    "coalesce",
    "first_value",
    "greatest",
    "lag",
    "last_value",
    "lead",
    "least",
    "max",
    "min",
    "nth_value",
    "nullif",
];

/// Returns the remote column whose values an expression of `node` has.
pub(super) fn of_expr(node: &LogicalPlan, expr: &Expr) -> Option<Arc<TextColumn>> {
    let passed = |function: &str, arguments: &[Expr]| {
        of_expr(node, arguments.first().filter(|_| PASSING_FUNCTIONS.contains(&function))?)
    };
    match expr {
        Expr::Column(column) => of_input(node, column),
        Expr::Alias(alias) => of_expr(node, &alias.expr),
        Expr::Case(case) => {
            let results = case.when_then_expr.iter().map(|(_, result)| result);
            results.chain(&case.else_expr).find_map(|result| of_expr(node, result))
        }
        Expr::ScalarFunction(call) => passed(call.name(), &call.args),
        Expr::AggregateFunction(call) => passed(call.func.name(), &call.params.args),
        Expr::WindowFunction(call) => passed(call.fun.name(), &call.params.args),
        Expr::ScalarSubquery(query) => of_output(&query.subquery, 0),
        _ => None,
    }
}

/// Returns the remote column whose values the output of `node` at `index` has.
pub(super) fn of_output(node: &LogicalPlan, index: usize) -> Option<Arc<TextColumn>> {
    let schema = node.schema();
    let name = schema.fields().get(index)?.name();
    match node {
        LogicalPlan::TableScan(scan) => {
            let provider = source_as_provider(&scan.source).ok()?;
            provider.downcast_ref::<PostgresTable>()?.text_column(name)
        }
        LogicalPlan::Projection(projection) => of_expr(node, projection.expr.get(index)?),
        LogicalPlan::SubqueryAlias(_)
        | LogicalPlan::Subquery(_)
        | LogicalPlan::Union(_)
        | LogicalPlan::RecursiveQuery(_) => {
            node.inputs().into_iter().find_map(|input| of_output(input, index))
        }
        // Any other node passes a column on, or names it after the expression that computes it.
        _ => {
            let column = Column::from(schema.qualified_field(index));
            if node.inputs().iter().any(|input| input.schema().has_column(&column)) {
                return of_input(node, &column);
            }
            let is_named = |expr: &&Expr| expr.qualified_name().1 == *name;
            of_expr(node, node.expressions().iter().find(is_named)?)
        }
    }
}

fn of_input(node: &LogicalPlan, column: &Column) -> Option<Arc<TextColumn>> {
    let position = |input: &LogicalPlan| input.schema().maybe_index_of_column(column);
    let (input, index) =
        node.inputs().into_iter().find_map(|input| Some((input, position(input)?)))?;
    of_output(input, index)
}
