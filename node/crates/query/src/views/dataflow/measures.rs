//! Rewrites the query of a replacement so that it reads the rows which its predecessor has, and
//! computes only the new aggregates from events (ADR 0024).
//!
//! ```text
//! Limit, Sort, …                      Limit, Sort, …
//!   Projection, Filter         →        Projection, Filter
//!     Aggregate: old and new              Left Join on the keys
//!       input                               the kept parts
//!                                           a new part: the new aggregates of the input
//! ```
//!
//! All expressions that are compared here are over the columns of the new query's aggregate.

use std::sync::Arc;

use alluvium_dialect::original::scalar_subquery::has_subquery;
use alluvium_sql::error::SqlError;
use alluvium_sql::tree::Tree;
use datafusion::common::NullEquality;
use datafusion::common::tree_node::{Transformed, TreeNodeRecursion};
use datafusion::logical_expr::utils::{conjunction, split_conjunction};
use datafusion::logical_expr::{
    Aggregate, Expr, Filter, Join, JoinConstraint, JoinType, LogicalPlan, Projection, lit, when,
};

use super::parts::Parts;

/// A query that has all aggregates of a former one, over the same groups.
pub(super) struct Extension<'a> {
    query: &'a LogicalPlan,
    former_query: &'a LogicalPlan,
    aggregate: &'a Aggregate,
    former: &'a Aggregate,
    /// For each aggregate, its index in the former query, unless it is new.
    pub sources: Vec<Option<usize>>,
}

/// The rows of some filters and projections over an aggregate.
struct Selection {
    columns: Vec<Expr>,
    conditions: Vec<Expr>,
}

/// Pairs of an expression and what takes its place.
type Substitutes = Vec<(Expr, Expr)>;

/// Returns the last aggregate of a plan, unless other rows than its own reach the result.
pub(crate) fn last_aggregate(mut plan: &LogicalPlan) -> Option<&Aggregate> {
    loop {
        if let LogicalPlan::Aggregate(aggregate) = plan {
            return Some(aggregate);
        }
        if plan.expressions().iter().any(has_subquery) {
            return None;
        }
        let inputs = plan.inputs();
        let [input] = inputs[..] else { return None };
        plan = input;
    }
}

impl<'a> Extension<'a> {
    /// Compares two queries. Returns `None` unless the first extends the second.
    pub fn of(query: &'a LogicalPlan, former_query: &'a LogicalPlan) -> Option<Extension<'a>> {
        let aggregate = last_aggregate(query)?;
        let former = last_aggregate(former_query)?;
        if aggregate.input != former.input || aggregate.group_expr != former.group_expr {
            return None;
        }
        let known = Vec::from_iter(former.aggr_expr.iter().map(bare));
        let source_of = |call: &Expr| known.iter().position(|it| *it == bare(call));
        let sources = Vec::from_iter(aggregate.aggr_expr.iter().map(source_of));
        let keeps_all = (0..known.len()).all(|source| sources.contains(&Some(source)));

        // A session that has lost its first events would have another key in the new part.
        let is_session =
            |key: &Expr| matches!(key, Expr::ScalarFunction(call) if call.name() == "session");
        let splits_sessions = sources.contains(&None) && former.group_expr.iter().any(is_session);
        let extension = Extension { query, former_query, aggregate, former, sources };
        (keeps_all && !splits_sessions).then_some(extension)
    }

    /// Returns the former query up to its aggregate.
    pub fn former_part(&self) -> LogicalPlan {
        LogicalPlan::Aggregate(self.former.clone())
    }

    /// Returns the query for the keys and the new aggregates, if there are any.
    pub fn new_part(&self) -> Result<Option<LogicalPlan>, SqlError> {
        let Aggregate { input, group_expr, aggr_expr, .. } = self.aggregate;
        let calls = Vec::from_iter(self.added().map(|index| aggr_expr[index].clone()));
        if calls.is_empty() {
            return Ok(None);
        }
        let part = Aggregate::try_new(Arc::clone(input), group_expr.clone(), calls)?;
        Ok(Some(LogicalPlan::Aggregate(part)))
    }

    /// Returns the number of grouping keys.
    pub fn key_count(&self) -> usize {
        self.aggregate.group_expr.len()
    }

    /// Returns the place of each aggregate, given those of the former ones and the new part.
    pub fn places(&self, former: &[(usize, usize)], part: usize) -> Option<Vec<(usize, usize)>> {
        let mut new = (self.key_count()..).map(|column| (part, column));
        let place = |source: &Option<usize>| match source {
            Some(source) => former.get(*source).copied(),
            None => new.next(),
        };
        self.sources.iter().map(place).collect()
    }

    /// Returns the query over parts that are all aggregates, which have these places.
    pub fn over_groups(
        &self,
        parts: &Parts,
        places: &[(usize, usize)],
    ) -> Result<Option<LogicalPlan>, SqlError> {
        // The first part has every group.
        let mut rows = parts.scan(0)?;
        let mut columns = vec![columns_of(&rows)];
        let keys = columns[0][..self.key_count()].to_vec();
        for part in 1..parts.plans.len() {
            let scan = parts.scan(part)?;
            columns.push(columns_of(&scan));
            rows = left_join(rows, &keys, scan)?;
        }

        let mut substitutes = Substitutes::from_iter(self.columns().into_iter().zip(keys));
        for (index, &(part, column)) in places.iter().enumerate() {
            let Some(value) = columns.get(part).and_then(|it| it.get(column)) else {
                return Ok(None);
            };
            let value = if part == 0 { value.clone() } else { self.or_empty(index, value)? };
            substitutes.push((self.call_column(index), value));
        }
        self.over(rows, &substitutes, &[])
    }

    /// Returns the query over the former result, which is the last kept part. Returns `None` if
    /// that lacks rows or values which the query needs.
    pub fn over_result(&self, parts: &Parts) -> Result<Option<LogicalPlan>, SqlError> {
        // Find out what the former result shows.
        let mut former_columns = self.columns()[..self.key_count()].to_vec();
        for source in 0..self.former.aggr_expr.len() {
            let index = self.sources.iter().position(|it| *it == Some(source));
            former_columns.extend(index.map(|index| self.call_column(index)));
        }
        let Some(shown) = selection(self.former_query, &former_columns, true)? else {
            return Ok(None);
        };
        let mut rows = parts.scan(parts.kept - 1)?;
        let mut substitutes =
            Substitutes::from_iter(shown.columns.into_iter().zip(columns_of(&rows)));
        substitutes.retain(|(expr, _)| !expr.column_refs().is_empty());

        // The new aggregates can be joined only if it shows all keys.
        if parts.kept < parts.plans.len() {
            let mut keys = Vec::new();
            for key in &self.columns()[..self.key_count()] {
                let Some((_, column)) = substitutes.iter().find(|(expr, _)| expr == key) else {
                    return Ok(None);
                };
                keys.push(column.clone());
            }
            let scan = parts.scan(parts.kept)?;
            for (index, value) in self.added().zip(&columns_of(&scan)[keys.len()..]) {
                substitutes.push((self.call_column(index), self.or_empty(index, value)?));
            }
            rows = left_join(rows, &keys, scan)?;
        }
        self.over(rows, &substitutes, &shown.conditions)
    }

    /// Returns the query with `rows` in the place of its aggregate. They satisfy `applied` already.
    fn over(
        &self,
        rows: LogicalPlan,
        substitutes: &[(Expr, Expr)],
        applied: &[Expr],
    ) -> Result<Option<LogicalPlan>, SqlError> {
        // Find the filters and projections that follow the aggregate.
        let mut above = Vec::new();
        let mut node = self.query;
        let Selection { columns, mut conditions } = loop {
            if let Some(found) = selection(node, &self.columns(), false)? {
                break found;
            }
            above.push(node);
            node = node.inputs()[0];
        };
        if applied.iter().any(|condition| !conditions.contains(condition)) {
            return Ok(None);
        }
        conditions.retain(|condition| !applied.contains(condition));

        // Compute the same from the rows.
        let columns = substitute_all(columns, substitutes)?;
        let conditions = substitute_all(conditions, substitutes)?;
        let is_known =
            |expr: &Expr| expr.column_refs().into_iter().all(|it| rows.schema().has_column(it));
        if !columns.iter().chain(&conditions).all(is_known) {
            return Ok(None);
        }
        let mut plan = rows;
        if let Some(condition) = conjunction(conditions) {
            plan = LogicalPlan::Filter(Filter::try_new(condition, Arc::new(plan))?);
        }
        let named = columns.into_iter().zip(node.schema().iter());
        let named = named.map(|(expr, (table, field))| {
            expr.alias_qualified(table.cloned(), field.name().as_str())
        });
        plan = LogicalPlan::Projection(Projection::try_new(named.collect(), Arc::new(plan))?);

        // Put the other nodes back on top.
        for node in above.into_iter().rev() {
            plan = node.clone().map_children(|_| Ok(Transformed::yes(plan.clone())))?.data;
        }
        Ok(Some(plan))
    }

    /// Returns the indexes of the new aggregates.
    fn added(&self) -> impl Iterator<Item = usize> {
        (0..self.sources.len()).filter(|index| self.sources[*index].is_none())
    }

    /// Returns the columns of the keys, and then those of the aggregates.
    fn columns(&self) -> Vec<Expr> {
        self.aggregate.schema.columns().into_iter().map(Expr::Column).collect()
    }

    fn call_column(&self, index: usize) -> Expr {
        self.columns().swap_remove(self.key_count() + index)
    }

    /// Returns the value of an aggregate, or its result for no rows if its part lacks the group.
    fn or_empty(&self, index: usize, value: &Expr) -> Result<Expr, SqlError> {
        let Expr::AggregateFunction(call) = bare(&self.aggregate.aggr_expr[index]) else {
            return Err(SqlError::internal("an aggregate is no function call"));
        };
        let field = self.aggregate.schema.field(self.key_count() + index);
        let empty = call.func.default_value(field.data_type())?;
        if empty.is_null() {
            return Ok(value.clone());
        }
        Ok(when(value.clone().is_null(), lit(empty)).otherwise(value.clone())?)
    }
}

/// Returns what a plan selects from an aggregate with these columns, unless other nodes than
/// filters and projections lie between. With `ignores_order`, there may be sorts and aliases too.
fn selection(
    plan: &LogicalPlan,
    columns: &[Expr],
    ignores_order: bool,
) -> Result<Option<Selection>, SqlError> {
    let input = match plan {
        LogicalPlan::Aggregate(_) => {
            return Ok(Some(Selection { columns: columns.to_vec(), conditions: Vec::new() }));
        }
        LogicalPlan::Projection(projection) => &projection.input,
        LogicalPlan::Filter(filter) => &filter.input,
        LogicalPlan::Sort(sort) if ignores_order && sort.fetch.is_none() => &sort.input,
        LogicalPlan::SubqueryAlias(alias) if ignores_order => &alias.input,
        _ => return Ok(None),
    };
    let Some(mut found) = selection(input, columns, ignores_order)? else { return Ok(None) };
    let below = Substitutes::from_iter(columns_of(input).into_iter().zip(found.columns.clone()));
    if let LogicalPlan::Projection(projection) = plan {
        found.columns = substitute_all(projection.expr.iter().map(bare).collect(), &below)?;
    }
    if let LogicalPlan::Filter(filter) = plan {
        let conditions = split_conjunction(&filter.predicate).into_iter().map(bare).collect();
        found.conditions.extend(substitute_all(conditions, &below)?);
    }
    Ok(Some(found))
}

/// Replaces the largest parts of each expression that have a substitute.
fn substitute_all(exprs: Vec<Expr>, substitutes: &[(Expr, Expr)]) -> Result<Vec<Expr>, SqlError> {
    let substitute = |part: Expr| {
        Ok(match substitutes.iter().find(|(known, _)| *known == part) {
            Some((_, value)) => Transformed::new(value.clone(), true, TreeNodeRecursion::Jump),
            None => Transformed::no(part),
        })
    };
    let mut replaced = Vec::with_capacity(exprs.len());
    for expr in exprs {
        replaced.push(expr.transform_down(substitute)?.data);
    }
    Ok(replaced)
}

/// Joins each row with the group of `part` that has its keys, if there is one.
fn left_join(rows: LogicalPlan, keys: &[Expr], part: LogicalPlan) -> Result<LogicalPlan, SqlError> {
    let on = keys.iter().cloned().zip(columns_of(&part)).collect();
    Ok(LogicalPlan::Join(Join::try_new(
        Arc::new(rows),
        Arc::new(part),
        on,
        None,
        JoinType::Left,
        JoinConstraint::On,
        NullEquality::NullEqualsNull,
        false,
    )?))
}

fn columns_of(plan: &LogicalPlan) -> Vec<Expr> {
    plan.schema().columns().into_iter().map(Expr::Column).collect()
}

/// Returns an expression without its aliases.
fn bare(expr: &Expr) -> Expr {
    expr.clone().unalias_nested().data
}
