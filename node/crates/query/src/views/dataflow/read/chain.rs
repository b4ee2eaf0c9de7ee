//! Recognizes the part of an optimized plan that only filters and rearranges a stored result.

use std::sync::Arc;

use alluvium_dialect::numbers::without_merged_zeros;
use alluvium_sql::tree::Tree;
use datafusion::common::Column;
use datafusion::common::tree_node::Transformed;
use datafusion::datasource::{provider_as_source, source_as_provider};
use datafusion::error::Result;
use datafusion::logical_expr::utils::split_conjunction;
use datafusion::logical_expr::{Expr, LogicalPlan, TableScan};

use super::table::RowsTable;
use crate::barrier;
use crate::views::dataflow::column_of;

/// A scan of a whole copy of a result, and the filters and projections above it.
pub(super) struct Chain {
    pub table: RowsTable,
    /// For each column of the top node, the column of the result that it shows.
    pub columns: Vec<Option<usize>>,
    /// The conditions, over the columns of the result. One that needs other values is null.
    pub terms: Vec<Expr>,
}

impl Chain {
    pub fn of(plan: &LogicalPlan) -> Option<Chain> {
        match plan {
            LogicalPlan::TableScan(scan) if scan.fetch.is_none() => {
                let provider = source_as_provider(&scan.source).ok()?;
                let table = provider
                    .downcast_ref::<RowsTable>()
                    .filter(|it| it.chosen.is_none() && it.entries().is_ok())?;
                let all = || (0..scan.projected_schema.fields().len()).collect();
                let columns = scan.projection.clone().unwrap_or_else(all).into_iter().map(Some);
                Some(Chain { table: table.clone(), columns: columns.collect(), terms: Vec::new() })
            }
            LogicalPlan::Filter(filter) => {
                let mut chain = Chain::of(&filter.input)?;
                let terms = chain.terms_of(&filter.predicate, &filter.input);
                chain.terms.extend(terms);
                Some(chain)
            }
            LogicalPlan::Projection(projection) => {
                let chain = Chain::of(&projection.input)?;
                let columns =
                    projection.expr.iter().map(|expr| chain.column(expr, &projection.input));
                Some(Chain { columns: columns.collect(), ..chain })
            }
            LogicalPlan::SubqueryAlias(alias) => Chain::of(&alias.input),
            LogicalPlan::Sort(sort) if sort.fetch.is_none() => Chain::of(&sort.input),
            other => Chain::of(barrier::input_of(other)?),
        }
    }

    /// Returns the column of the result that an expression names. The columns of `top` must begin
    /// with those of the chain.
    pub fn column(&self, expr: &Expr, top: &LogicalPlan) -> Option<usize> {
        *self.columns.get(column_of(expr, top.schema())?)?
    }

    /// Like [`Chain::column`], for a key by which rows are sorted or partitioned.
    pub fn key(&self, expr: &Expr, top: &LogicalPlan) -> Option<usize> {
        self.column(&without_merged_zeros(expr), top)
    }

    /// Splits a condition over the columns of `top` into terms as [`Chain::terms`] holds them.
    pub fn terms_of(&self, condition: &Expr, top: &LogicalPlan) -> Vec<Expr> {
        let schema = self.table.plan.graph.output.schema();
        let renamed = |part: Expr| match self.column(&part, top) {
            Some(column) => {
                Ok(Transformed::yes(Column::new_unqualified(schema.field(column).name()).into()))
            }
            None if part.try_as_col().is_some() => Ok(Transformed::yes(Expr::default())),
            None => Ok(Transformed::no(part)),
        };
        let terms = split_conjunction(condition).into_iter();
        terms
            .map(|term| term.clone().transform_down(renamed).map(|it| it.data).unwrap_or_default())
            .collect()
    }
}

/// Returns a chain without its sorts, which come from the `ORDER BY` of a view.
pub(super) fn unsorted(chain: &LogicalPlan) -> Result<LogicalPlan> {
    let replaced = chain.clone().transform_up(|node| match node {
        LogicalPlan::Sort(sort) => Ok(Transformed::yes(Arc::unwrap_or_clone(sort.input))),
        other => Ok(Transformed::no(other)),
    });
    Ok(replaced?.data)
}

/// Returns a chain that reads `table` instead.
pub(super) fn reading(chain: &LogicalPlan, table: RowsTable) -> Result<LogicalPlan> {
    let source = provider_as_source(Arc::new(table));
    let replaced = chain.clone().transform_up(|node| match node {
        LogicalPlan::TableScan(scan) => Ok(Transformed::yes(LogicalPlan::TableScan(TableScan {
            source: source.clone(),
            ..scan
        }))),
        other => Ok(Transformed::no(other)),
    });
    Ok(replaced?.data)
}
