//! Divides a query that ranks all its rows into those rows and the ranking.
//!
//! One change can move every rank. The rows are therefore stored with an index in the order of the
//! ranking, from which a read [finds](crate::views::dataflow::read) the ranks that it needs. The
//! same serves a top N by columns that its result does not show.

use alluvium_core::index::{IndexColumn, IndexDefinition};
use alluvium_dialect::numbers::without_merged_zeros;
use alluvium_dialect::original::scalar_subquery::has_subquery;
use alluvium_sql::error::SqlError;
use arrow::datatypes::SchemaRef;
use datafusion::logical_expr::{Expr, FetchType, LogicalPlan, LogicalPlanBuilder, Sort, SortExpr};

use super::CompiledView;
use crate::views::analysis;
use crate::views::dataflow::{column_of, function_of};
use crate::views::placeholder::stored_scan;

/// The ranking at the top of a query.
pub(super) struct Ranking {
    /// The input of the window function or sort.
    input: LogicalPlan,
    /// The same rows, with distinct names for their columns.
    pub rows: LogicalPlan,
    /// The order of that.
    pub index: IndexDefinition,
}

/// A result that consists of the first rows of a ranking's index.
pub(crate) struct FirstRows {
    /// The stored column that each of the result's copies.
    pub columns: Vec<usize>,
    pub count: usize,
}

/// Returns the nodes from the top of a query down to the first that does more than choose, sort or
/// project rows.
fn top(query: &LogicalPlan) -> impl Iterator<Item = &LogicalPlan> {
    use LogicalPlan::{Filter, Limit, Projection, Sort, SubqueryAlias};
    std::iter::successors(Some(query), |node| {
        let is_simple =
            matches!(node, Filter(_) | Limit(_) | Projection(_) | Sort(_) | SubqueryAlias(_));
        is_simple.then(|| node.inputs()[0])
    })
}

/// Returns the sort that gives the result of a query its order.
pub(super) fn last_sort(query: &LogicalPlan) -> Option<&Sort> {
    top(query).find_map(|node| if let LogicalPlan::Sort(sort) = node { Some(sort) } else { None })
}

/// Returns the input and the order of the one ranking, or else of the sort, at the top of a query.
fn ordered(query: &LogicalPlan) -> Option<(&LogicalPlan, Vec<SortExpr>)> {
    if top(query).any(|node| node.expressions().iter().any(has_subquery)) {
        return None;
    }
    let LogicalPlan::Window(window) = top(query).last()? else {
        return last_sort(query).map(|sort| (sort.input.as_ref(), sort.expr.clone()));
    };
    let [function] = window.window_expr.as_slice() else { return None };
    let function =
        function_of(function).filter(|it| ["rank", "row_number"].contains(&it.fun.name()))?;
    let partition = function.params.partition_by.iter().map(|key| key.clone().sort(true, false));
    Some((&window.input, partition.chain(function.params.order_by.clone()).collect()))
}

impl Ranking {
    pub fn of(query: &LogicalPlan) -> Result<Ranking, SqlError> {
        let none = || SqlError::unsupported("the view is not one ranking by its columns");
        let (input, keys) = ordered(query).ok_or_else(none)?;
        let schema = input.schema();
        let name_of = |column: usize| format!("{} ({})", schema.field(column).name(), column + 1);
        let mut columns = Vec::new();
        for SortExpr { expr, asc, nulls_first } in keys {
            let name = name_of(column_of(&without_merged_zeros(&expr), schema).ok_or_else(none)?);
            columns.push(IndexColumn { name, descending: !asc, nulls_first });
        }
        let input = input.clone();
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

impl CompiledView {
    /// Describes the result of a companion with a [`Ranking`], if that is a plain top N.
    pub(crate) fn first_rows(&self) -> Option<FirstRows> {
        let query = self.plan.logical();
        let mut columns = Vec::from_iter(0..query.schema().fields().len());
        let mut count = None;
        let mut is_sorted = false;

        // Trace the columns down to the stored rows, through one limit and then one sort.
        for node in top(query) {
            match node {
                LogicalPlan::SubqueryAlias(_) => {}
                LogicalPlan::Projection(projection) => {
                    for column in &mut columns {
                        *column = column_of(&projection.expr[*column], projection.input.schema())?;
                    }
                }
                LogicalPlan::Limit(limit) if count.is_none() && limit.skip.is_none() => {
                    let Ok(FetchType::Literal(fetch)) = limit.get_fetch_type() else { return None };
                    count = Some(fetch?);
                }
                LogicalPlan::Sort(sort)
                    if count.is_some() && !is_sorted && sort.fetch.is_none() =>
                {
                    is_sorted = true;
                }
                LogicalPlan::TableScan(scan) if is_sorted && scan.projection.is_none() => {
                    return Some(FirstRows { columns, count: count? });
                }
                _ => return None,
            }
        }
        None
    }
}
