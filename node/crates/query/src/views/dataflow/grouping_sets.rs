//! Rewrites `ROLLUP`, `CUBE` and `GROUPING SETS` into plain aggregates.
//!
//! Each row is repeated for each set, with nulls for the keys that the set lacks, and one aggregate
//! groups by the keys and the id of the set. The empty set has a row even without any input, so it
//! is an aggregate of its own.

use std::sync::Arc;

use alluvium_sql::error::SqlError;
use alluvium_sql::tree::PlanTree;
use datafusion::common::tree_node::Transformed;
use datafusion::common::{Result, ScalarValue};
use datafusion::logical_expr::utils::{enumerate_grouping_sets, grouping_set_to_exprlist};
use datafusion::logical_expr::{
    Aggregate, Expr, GroupingSet, LogicalPlan, LogicalPlanBuilder, ident, lit, when,
};

/// The column with the id of a row's set.
const SET: &str = "_grouping_set";

/// The most sets of one aggregate. A `CUBE` of six keys has this many.
const SETS_MAX: usize = 64;

/// The id of a set, as `grouping` reads it, and its keys.
pub(super) type Set = (ScalarValue, Vec<Expr>);

pub(super) fn has_sets(aggregate: &Aggregate) -> bool {
    matches!(aggregate.group_expr[..], [Expr::GroupingSet(_)])
}

/// Applies [`expand`] throughout a query.
pub(super) fn expand_all(query: &LogicalPlan) -> Result<Transformed<LogicalPlan>> {
    query.clone().rewrite_all_up(|node| match node {
        LogicalPlan::Aggregate(own) if has_sets(&own) => expand(&own).map(Transformed::yes),
        other => Ok(Transformed::no(other)),
    })
}

/// Returns a plan with the same rows and columns as an aggregate that [`has_sets`].
pub(super) fn expand(aggregate: &Aggregate) -> Result<LogicalPlan> {
    let keys = grouping_set_to_exprlist(&aggregate.group_expr)?;
    let (totals, sets): (Vec<Set>, Vec<Set>) =
        sets_of(aggregate, &keys)?.into_iter().partition(|(_, own)| own.is_empty());
    let mut branches = Vec::new();
    if !sets.is_empty() {
        branches.push(by_sets(aggregate, &keys, &sets)?);
    }
    for (id, _) in totals {
        let fields = aggregate.schema.fields()[..keys.len()].iter();
        let nulls = fields.map(|field| ScalarValue::try_new_null(field.data_type()).map(lit));
        let constants = nulls.chain([Ok(lit(id))]).collect::<Result<_>>()?;
        branches.push(grouped(aggregate, Arc::clone(&aggregate.input), Vec::new(), constants)?);
    }

    // Unite the branches, and give the columns their former names.
    let first = LogicalPlanBuilder::from(branches.remove(0));
    let all = branches.into_iter().try_fold(first, LogicalPlanBuilder::union)?;
    let columns = all.schema().columns().into_iter().zip(aggregate.schema.iter());
    let named = columns.map(|(column, (table, field))| {
        Expr::Column(column).alias_qualified(table.cloned(), field.name())
    });
    all.project(Vec::from_iter(named))?.build()
}

pub(super) fn sets_of(aggregate: &Aggregate, keys: &[&Expr]) -> Result<Vec<Set>> {
    // The product with the empty set spells out a `ROLLUP` or `CUBE`.
    let empty = Expr::GroupingSet(GroupingSet::GroupingSets(vec![Vec::new()]));
    let product = enumerate_grouping_sets(vec![aggregate.group_expr[0].clone(), empty])?;
    let [Expr::GroupingSet(GroupingSet::GroupingSets(all))] = &product[..] else {
        return Err(SqlError::internal("the grouping sets were not listed").into());
    };
    if !(1..=SETS_MAX).contains(&all.len()) || 32 < keys.len() {
        return Err(SqlError::unsupported(format!(
            "a view maintains up to {SETS_MAX} grouping sets of 32 keys: list fewer with GROUPING \
             SETS"
        ))
        .into());
    }

    // An id has a bit for each key that the set lacks, after the number of equal sets before it.
    let mask =
        |set: &[Expr]| keys.iter().fold(0, |bits, key| bits << 1 | u64::from(!set.contains(key)));
    let id_type = aggregate.schema.field(keys.len()).data_type();
    let each = all.iter().enumerate().map(|(index, set)| {
        let repeats = all[..index].iter().filter(|other| mask(other) == mask(set)).count() as u64;
        Ok((ScalarValue::from(repeats << keys.len() | mask(set)).cast_to(id_type)?, set.clone()))
    });
    each.collect()
}

/// Returns the groups of all sets that have keys.
fn by_sets(aggregate: &Aggregate, keys: &[&Expr], sets: &[Set]) -> Result<LogicalPlan> {
    let ids = Vec::from_iter(sets.iter().map(|(id, _)| id.clone()));
    let list = ScalarValue::List(ScalarValue::new_list_nullable(&ids, &ids[0].data_type()));
    let columns = aggregate.input.schema().columns().into_iter().map(Expr::Column);
    let rows = LogicalPlanBuilder::from(Arc::clone(&aggregate.input))
        .project(Vec::from_iter(columns.chain([lit(list).alias(SET)])))?
        .unnest_column(SET)?;

    // A key of all sets stays as it is, so that a horizon can free the groups of a window.
    let mut groups = Vec::new();
    for key in keys.iter().copied() {
        let having = sets.iter().filter(|(_, own)| own.contains(key));
        let having = Vec::from_iter(having.map(|(id, _)| lit(id.clone())));
        groups.push(if having.len() == sets.len() {
            key.clone()
        } else {
            when(ident(SET).in_list(having, false), key.clone().unalias()).end()?
        });
    }
    groups.push(ident(SET));
    grouped(aggregate, Arc::new(rows.build()?), groups, Vec::new())
}

/// Returns `constants`, `groups` and the results of the calls, in columns with numbered names.
fn grouped(
    aggregate: &Aggregate,
    input: Arc<LogicalPlan>,
    groups: Vec<Expr>,
    constants: Vec<Expr>,
) -> Result<LogicalPlan> {
    let rows = if groups.is_empty() && aggregate.aggr_expr.is_empty() {
        LogicalPlanBuilder::empty(true)
    } else {
        LogicalPlan::Aggregate(Aggregate::try_new(input, groups, aggregate.aggr_expr.clone())?)
            .into()
    };
    let values = constants.into_iter().chain(rows.schema().columns().into_iter().map(Expr::Column));
    let named = values.enumerate().map(|(index, value)| value.alias(format!("_grouped_{index}")));
    rows.project(Vec::from_iter(named))?.build()
}
