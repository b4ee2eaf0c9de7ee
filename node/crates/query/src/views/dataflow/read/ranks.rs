//! Computes `rank` and `row_number` from an index, if a filter keeps few rows of the ranking.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::{Index, KeyRange, Ranking, StepError};
use arrow::array::{ArrayRef, Int64Array, RecordBatch};
use arrow::compute::{filter, is_not_null};
use arrow::datatypes::{Field, Schema};
use datafusion::common::{Column, ScalarValue};
use datafusion::datasource::{MemTable, provider_as_source};
use datafusion::logical_expr::expr::WindowFunction;
use datafusion::logical_expr::utils::split_conjunction;
use datafusion::logical_expr::{
    BinaryExpr, Expr, Filter, LogicalPlan, LogicalPlanBuilder, Operator,
};

use super::access::Access;
use super::chain::Chain;
use crate::views::dataflow::{column_of, function_of, options_of};

/// The most rows that are ranked one by one. Each costs as much as scanning a few hundred.
const ROWS_MAX: usize = 2_000;
const BYTES_MAX: usize = 16 << 20;

/// An index that has the order of a window function.
struct Ranked<'a> {
    index: &'a Index,
    ranking: Ranking,
    /// The whole partitions that the function's input has.
    partitions: Access,
}

/// Replaces the window below a filter by those of its rows that may pass.
pub(super) fn rewrite(above: &Filter) -> Result<Option<LogicalPlan>, SqlError> {
    if let LogicalPlan::Projection(narrowed) = above.input.as_ref()
        && narrowed.expr.iter().all(|expr| expr.try_as_col().is_some())
    {
        let below = Filter::try_new(above.predicate.clone(), Arc::clone(&narrowed.input))?;
        let project =
            |input| LogicalPlanBuilder::new(input).project(narrowed.expr.clone())?.build();
        return Ok(rewrite(&below)?.map(project).transpose()?);
    }
    let LogicalPlan::Window(window) = above.input.as_ref() else { return Ok(None) };
    let ([function], Some(chain)) = (window.window_expr.as_slice(), Chain::of(&window.input))
    else {
        return Ok(None);
    };
    let shown: Option<Vec<usize>> = chain.columns.iter().copied().collect();
    let Some((function, shown)) = function_of(function).zip(shown) else { return Ok(None) };
    let Some(ranked) = Ranked::find(&chain, function, &window.input)? else { return Ok(None) };
    let Some((order, ranges)) = ranked.candidates(&chain, above)? else { return Ok(None) };
    let store = &*chain.table.entries()?;
    let rows =
        match chain.table.plan.order(order).collect(store, &ranges, (ROWS_MAX + 1, BYTES_MAX)) {
            Ok(rows) if rows.num_rows() <= ROWS_MAX => rows,
            Ok(_) | Err(StepError::TooLarge) => return Ok(None),
            Err(error) => return Err(SqlError::unavailable(error)),
        };
    let ranks = ranked.index.ranks(store, &rows, ranked.ranking, &ranked.partitions.ranges);
    let ranks: ArrayRef = Arc::new(Int64Array::from(ranks.map_err(SqlError::unavailable)?));
    let (is_kept, columns) = (is_not_null(&ranks)?, shown.into_iter().map(|it| rows.column(it)));
    let columns = columns.chain([&ranks]).map(|values| filter(values, &is_kept));
    let input = Arc::new(in_place_of(&above.input, columns.collect::<Result<_, _>>()?)?);
    Ok(Some(LogicalPlan::Filter(Filter::try_new(above.predicate.clone(), input)?)))
}

impl<'a> Ranked<'a> {
    fn find(
        chain: &'a Chain,
        function: &WindowFunction,
        input: &LogicalPlan,
    ) -> Result<Option<Ranked<'a>>, SqlError> {
        let (name, params) = (function.fun.name(), &function.params);
        let partition: Option<BTreeSet<usize>> =
            params.partition_by.iter().map(|key| chain.key(key, input)).collect();
        let keys =
            params.order_by.iter().map(|it| Some((chain.key(&it.expr, input)?, options_of(it))));
        let ("rank" | "row_number", Some(partition), Some(keys)) =
            (name, partition, keys.collect::<Option<Vec<_>>>())
        else {
            return Ok(None);
        };
        let (plan, width) = (&chain.table.plan, partition.len() + keys.len());
        let indexes = chain.table.indexes().into_iter();
        for (order, index) in indexes.filter(|(_, index)| width <= index.width) {
            let (leading, rest) = index.rows.order().split_at(partition.len());
            let partitions = Access::by(plan, order, &chain.terms)?;
            let is_whole = partitions.is_exact && partitions.restricted <= partition.len();
            let leading: BTreeSet<usize> = leading.iter().map(|(column, _)| *column).collect();
            if is_whole && leading == partition && rest.starts_with(&keys) {
                let peers = (name == "rank").then_some(width);
                let ranking = Ranking { partition: partition.len(), peers };
                return Ok(Some(Ranked { index, ranking, partitions }));
            }
        }
        Ok(None)
    }

    /// Returns an order, and ranges of it that have all rows which pass the filter.
    fn candidates(
        &self,
        chain: &Chain,
        above: &Filter,
    ) -> Result<Option<(usize, Vec<KeyRange>)>, SqlError> {
        let Access { order, ranges, fixed, .. } = &self.partitions;
        if let Some(ranks) = wanted_ranks(above).filter(|_| *fixed == self.ranking.partition) {
            let store = &*chain.table.entries()?;
            let range = self.index.with_ranks(store, &ranges[0], self.ranking, ranks);
            return Ok(Some((*order, vec![range.map_err(SqlError::unavailable)?])));
        }
        let own = chain.terms_of(&above.predicate, &above.input);
        let (plan, all) = (&chain.table.plan, [chain.terms.as_slice(), &own].concat());
        // An order that only finds the partition is no help, however well it does that.
        let indexed = chain.table.indexes().into_iter().map(|(order, _)| order);
        for order in std::iter::once(0).chain(indexed) {
            let access = Access::by(plan, order, &all)?;
            if Access::by(plan, order, &chain.terms)?.narrowness().0 < access.narrowness().0 {
                return Ok(Some((order, access.ranges)));
            }
        }
        Ok(None)
    }
}

/// Returns the ranks, counted from zero, that can pass a filter, if they are few. The rank is the
/// last column of its input.
fn wanted_ranks(filter: &Filter) -> Option<Range<i64>> {
    let (columns, mut ranks) = (filter.input.schema(), 0..i64::MAX);
    for term in split_conjunction(&filter.predicate) {
        let Expr::BinaryExpr(BinaryExpr { left, op, right }) = term else { continue };
        let is_rank = column_of(left, columns) == Some(columns.fields().len() - 1);
        let (true, Some(&ScalarValue::Int64(Some(rank)))) = (is_rank, right.as_literal()) else {
            continue;
        };
        let (start, end) = match op {
            Operator::Eq => (rank.saturating_sub(1), rank),
            Operator::GtEq => (rank.saturating_sub(1), i64::MAX),
            Operator::Gt => (rank, i64::MAX),
            Operator::LtEq => (0, rank),
            Operator::Lt => (0, rank.saturating_sub(1)),
            _ => continue,
        };
        ranks = ranks.start.max(start)..ranks.end.min(end.max(0));
    }
    (ranks.end - ranks.start <= ROWS_MAX as i64).then_some(ranks)
}

/// Returns a plan with these rows and the columns of `node`.
fn in_place_of(node: &LogicalPlan, columns: Vec<ArrayRef>) -> Result<LogicalPlan, SqlError> {
    let (mut fields, mut names) = (Vec::new(), Vec::new());
    for (number, (table, field)) in node.schema().iter().enumerate() {
        let column = Expr::Column(Column::new_unqualified(number.to_string()));
        names.push(column.alias_qualified(table.cloned(), field.name()));
        fields.push(Field::clone(field).with_name(number.to_string()));
    }
    let rows = RecordBatch::try_new(Arc::new(Schema::new(fields)), columns)?;
    let table = provider_as_source(Arc::new(MemTable::try_new(rows.schema(), vec![vec![rows]])?));
    Ok(LogicalPlanBuilder::scan("ranked by an index", table, None)?.project(names)?.build()?)
}
