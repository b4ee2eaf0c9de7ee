//! Divides a query that ranks all its rows into those rows and the ranking.
//!
//! One change can move every rank. The rows are therefore stored with an index in the order of the
//! ranking, from which a read [finds](crate::views::dataflow::read) the ranks that it needs.

use alluvium_core::index::{IndexColumn, IndexDefinition};
use alluvium_dialect::numbers::without_merged_zeros;
use alluvium_dialect::original::scalar_subquery::has_subquery;
use alluvium_sql::error::SqlError;
use arrow::datatypes::SchemaRef;
use datafusion::logical_expr::{Expr, LogicalPlan, LogicalPlanBuilder};

use crate::views::analysis;
use crate::views::dataflow::{column_of, function_of};
use crate::views::placeholder::stored_scan;

/// The ranking at the top of a query.
pub(super) struct Ranking {
    /// The input of the window function.
    input: LogicalPlan,
    /// The same rows, with distinct names for their columns.
    pub rows: LogicalPlan,
    /// The order of the function.
    pub index: IndexDefinition,
}

impl Ranking {
    pub fn of(query: &LogicalPlan) -> Result<Ranking, SqlError> {
        use LogicalPlan::{Filter, Limit, Projection, Sort, SubqueryAlias};
        let none = || SqlError::unsupported("the view is not one ranking by its columns");
        let mut node = query;
        while matches!(node, Filter(_) | Limit(_) | Projection(_) | Sort(_) | SubqueryAlias(_)) {
            if node.expressions().iter().any(has_subquery) {
                return Err(none());
            }
            node = node.inputs()[0];
        }
        let LogicalPlan::Window(window) = node else { return Err(none()) };
        let [function] = window.window_expr.as_slice() else { return Err(none()) };
        let function = function_of(function).ok_or_else(none)?;
        if !["rank", "row_number"].contains(&function.fun.name()) {
            return Err(none());
        }

        let schema = window.input.schema();
        let name_of = |column: usize| format!("{} ({})", schema.field(column).name(), column + 1);
        let partition = function.params.partition_by.iter().map(|key| (key, false, false));
        let order = function.params.order_by.iter().map(|it| (&it.expr, !it.asc, it.nulls_first));
        let mut columns = Vec::new();
        for (key, descending, nulls_first) in partition.chain(order) {
            let name = name_of(column_of(&without_merged_zeros(key), schema).ok_or_else(none)?);
            columns.push(IndexColumn { name, descending, nulls_first });
        }
        let input = LogicalPlan::clone(&window.input);
        let named = schema.columns().into_iter().enumerate();
        let named = named.map(|(place, column)| Expr::Column(column).alias(name_of(place)));
        let rows = LogicalPlanBuilder::from(input.clone()).project(named)?.build()?;
        Ok(Ranking { input, rows, index: IndexDefinition { name: "ranking".into(), columns } })
    }

    /// Returns the query over the rows as they are stored.
    pub fn over(&self, query: LogicalPlan, stored: &SchemaRef) -> Result<LogicalPlan, SqlError> {
        analysis::replace(query, &self.input, &stored_scan(self.input.schema(), stored, &[])?)
    }
}
