//! Answers parts of an optimized plan from indexes: first rows, pages, totals and ranks.
//!
//! The rewrite reads snapshots, and so blocks. A plan that fits no pattern stays as it is, and
//! scans.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use alluvium_dataflow::rows::Chosen;
use alluvium_dialect::numbers::without_merged_zeros;
use alluvium_sql::error::SqlError;
use alluvium_sql::tree::PlanTree;
use alluvium_views::dataflow::{Index, SortKey};
use datafusion::common::DFSchema;
use datafusion::common::tree_node::Transformed;
use datafusion::logical_expr::{
    Aggregate, EmptyRelation, Expr, Limit, LogicalPlan, Projection, SkipType, Sort, lit,
};

use super::access::Access;
use super::chain::{Chain, reading, unsorted};
use super::ranks;
use crate::views::dataflow::options_of;

/// Rewrites every part of a plan that an index can answer.
pub(crate) fn rewrite(plan: LogicalPlan) -> Result<LogicalPlan, SqlError> {
    let rewritten = plan.rewrite_all_down(|node| {
        let shorter = match &node {
            LogicalPlan::Aggregate(aggregate) => total(aggregate)?,
            LogicalPlan::Limit(limit) => page(limit)?,
            LogicalPlan::Sort(sort) => in_order(sort, 0)?,
            LogicalPlan::Filter(filter) => ranks::rewrite(filter)?,
            _ => None,
        };
        Ok(shorter.map_or(Transformed::no(node), Transformed::yes))
    })?;
    Ok(rewritten.data)
}

/// Replaces `count(*)` by its value.
fn total(aggregate: &Aggregate) -> Result<Option<LogicalPlan>, SqlError> {
    let is_total = aggregate.group_expr.is_empty() && aggregate.aggr_expr.iter().all(counts_rows);
    let Some(chain) = is_total.then(|| Chain::of(&aggregate.input)).flatten() else {
        return Ok(None);
    };
    let Some(count) = count(&chain)? else { return Ok(None) };
    let nothing = EmptyRelation { produce_one_row: true, schema: Arc::new(DFSchema::empty()) };
    let values = aggregate.schema.iter();
    let values =
        values.map(|(table, field)| lit(count).alias_qualified(table.cloned(), field.name()));
    let row = Projection::try_new(values.collect(), Arc::new(LogicalPlan::EmptyRelation(nothing)))?;
    Ok(Some(LogicalPlan::Projection(row)))
}

fn counts_rows(expr: &Expr) -> bool {
    match expr {
        Expr::Alias(alias) => counts_rows(&alias.expr),
        Expr::AggregateFunction(call) => {
            let is_constant = |arg: &Expr| arg.as_literal().is_some_and(|value| !value.is_null());
            let is_plain = !call.params.distinct && call.params.filter.is_none();
            call.func.name() == "count" && is_plain && call.params.args.iter().all(is_constant)
        }
        _ => false,
    }
}

fn count(chain: &Chain) -> Result<Option<i64>, SqlError> {
    let (plan, entries) = (&chain.table.plan, chain.table.entries()?);
    if chain.terms.is_empty() {
        return Ok(Some(chain.table.reading()?.progress.rows));
    }
    for (order, index) in chain.table.indexes() {
        let access = Access::by(plan, order, &chain.terms)?;
        if access.is_exact {
            let spans = access.ranges.iter().map(|range| index.positions(&*entries, range));
            let counts = spans.map(|span| span.map(|span| span.end - span.start));
            return counts.sum::<Result<i64, _>>().map(Some).map_err(SqlError::unavailable);
        }
    }
    Ok(None)
}

/// Starts the read of a sorted page at its first row.
fn page(limit: &Limit) -> Result<Option<LogicalPlan>, SqlError> {
    let (SkipType::Literal(skipped @ 1..), LogicalPlan::Sort(sort)) =
        (limit.get_skip_type()?, limit.input.as_ref())
    else {
        return Ok(None);
    };
    Ok(in_order(sort, skipped)?.map(|rest| {
        LogicalPlan::Limit(Limit { skip: None, fetch: limit.fetch.clone(), input: Arc::new(rest) })
    }))
}

/// Reads the input of a sort from an index that has its order, without the first `skipped` rows.
/// The physical plan then has no need for the sort.
fn in_order(sort: &Sort, skipped: usize) -> Result<Option<LogicalPlan>, SqlError> {
    let Some(chain) = Chain::of(&sort.input) else { return Ok(None) };
    // DataFusion loses the limit of a sort if it finds the rows in order below another sort.
    let sort = &Sort { input: Arc::new(unsorted(&sort.input)?), ..sort.clone() };
    let keys = sort.expr.iter().map(|it| Some((chain.key(&it.expr, &sort.input)?, options_of(it))));
    let otherwise = || (skipped == 0).then(|| LogicalPlan::Sort(sort.clone()));
    let Some(keys) = keys.collect::<Option<Vec<SortKey>>>() else { return Ok(otherwise()) };
    let plan = &chain.table.plan;
    if sort.fetch.is_some() && plan.graph.output.order().starts_with(&keys) {
        chain.table.reading()?.is_by_key.store(true, Ordering::Relaxed);
    }
    let narrowest = Access::best(&chain.table, &chain.terms)?.narrowness().0;
    for (order, index) in chain.table.indexes() {
        let access = Access::by(plan, order, &chain.terms)?;
        let is_fit = narrowest <= access.narrowness().0 && (skipped == 0 || access.is_exact);
        let ([range], true) =
            (access.ranges.as_slice(), is_fit && sorts(index, access.fixed, &keys))
        else {
            continue;
        };
        let range = match i64::try_from(skipped).unwrap_or(i64::MAX) {
            0 => range.clone(),
            count => {
                index.skip(&*chain.table.entries()?, range, count).map_err(SqlError::unavailable)?
            }
        };
        let input = Arc::new(reading(&sort.input, chain.table.with(Chosen { order, range }))?);
        let expr = sort.expr.iter().map(|key| key.with_expr(without_merged_zeros(&key.expr)));
        let fetch = sort.fetch.map(|fetch| fetch.saturating_sub(skipped));
        return Ok(Some(LogicalPlan::Sort(Sort { expr: expr.collect(), input, fetch })));
    }
    Ok(otherwise())
}

/// Returns true if the rows of an index that agree in their `fixed` first columns are sorted by
/// `keys`. Beyond the columns of its definition, only keys that are stored as they compare count.
fn sorts(index: &Index, fixed: usize, keys: &[SortKey]) -> bool {
    let (constant, varying) = index.rows.order().split_at(fixed);
    let keys = keys.iter().filter(|key| constant.iter().all(|(column, _)| *column != key.0));
    keys.zip(fixed..).all(|(key, place)| {
        let data_type = index.rows.schema().field(key.0).data_type();
        let is_comparable =
            !data_type.is_nested() && (place < index.width || !data_type.is_floating());
        is_comparable && varying.get(place - fixed) == Some(key)
    })
}
