//! Rewrites the query of a replacement so that it reads the rows which its predecessor has, and
//! computes only the new aggregates from events (ADR 0024).
//!
//! ```text
//! Join, Filter, Limit, …              Join, Filter, Limit, …
//!   Aggregate: old and new     →        Left Join on the keys
//!     input                               the kept parts
//!                                         a new part: the new calls over the input
//! ```
//!
//! This module pairs the aggregates of the two queries. `groups` keeps those of the predecessor,
//! and `result` (with `selection`) its whole plan. `sessions` plans the new part for sessions.
//! `rows` adds columns to a result without pairing any aggregate. `sets` tells the grouping sets in
//! a result apart.

mod equality;
mod groups;
mod result;
mod rows;
mod selection;
mod sessions;
mod sets;

use std::collections::BTreeSet;
use std::sync::Arc;

use alluvium_core::view::ViewOptions;
use alluvium_dataflow::plan::DataflowPlan;
use alluvium_sql::error::SqlError;
use alluvium_sql::tree::{PlanTree, Tree};
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::common::{DFSchema, NullEquality};
use datafusion::execution::SessionState;
use datafusion::functions_aggregate::expr_fn::count;
use datafusion::logical_expr::{
    Aggregate, Expr, Join, JoinConstraint, JoinType, LogicalPlan, lit, when,
};

use self::equality::AggregateShape;
use super::Optimized;
use super::parts::Parts;

/// A query, and the generation from which it is to inherit.
pub(super) struct Replacement<'a> {
    pub state: &'a SessionState,
    pub options: &'a ViewOptions,
    pub query: &'a LogicalPlan,
    pub former_query: &'a LogicalPlan,
    pub former_stored: &'a Optimized,
    pub former_plan: &'a DataflowPlan,
    pub pairing: &'a Pairing,
}

/// The query of a replacement over parts.
pub(super) struct Rewritten {
    /// It is not optimized.
    pub query: LogicalPlan,
    pub parts: Parts,
    /// The numbers of the aggregates whose new calls read only the retained events.
    pub extended: Vec<usize>,
}

/// The distinct aggregates of two queries, each before those below it.
pub(super) struct Pairing {
    pub extensions: Vec<Extension>,
    pub formers: Vec<Aggregate>,
}

/// An aggregate of the new query.
pub(super) struct Extension {
    pub aggregate: Aggregate,
    /// The number of a former aggregate with the same groups, all of whose calls it has.
    pub former: Option<usize>,
    /// For each call, its index in that aggregate, unless it is new.
    pub sources: Vec<Option<usize>>,
}

impl Pairing {
    pub fn of(query: &LogicalPlan, former_query: &LogicalPlan) -> Result<Pairing, SqlError> {
        let formers = aggregates_of(former_query)?;
        let shapes = formers.iter().map(AggregateShape::of).collect::<Result<Vec<_>, _>>()?;
        let mut extensions = Vec::new();
        for aggregate in aggregates_of(query)? {
            extensions.push(Extension::of(aggregate, &formers, &shapes)?);
        }
        Ok(Pairing { extensions, formers })
    }

    /// Returns true if exactly one aggregate of each query has sessions.
    fn has_one_session(&self) -> bool {
        let has_session = |aggregate: &&Aggregate| sessions::session_of(aggregate).is_some();
        let own = self.extensions.iter().map(|extension| &extension.aggregate);
        own.filter(has_session).count() == 1 && self.formers.iter().filter(has_session).count() == 1
    }

    /// Returns the number of a node of the new query, if it is an aggregate.
    fn number_of(&self, node: &LogicalPlan) -> Option<usize> {
        let LogicalPlan::Aggregate(aggregate) = node else { return None };
        self.extensions.iter().position(|it| it.aggregate == *aggregate)
    }
}

impl Extension {
    /// Pairs an aggregate with one of `formers`, which have these `shapes`.
    fn of(
        aggregate: Aggregate,
        formers: &[Aggregate],
        shapes: &[AggregateShape],
    ) -> Result<Extension, SqlError> {
        let shape = AggregateShape::of(&aggregate)?;
        let candidates =
            formers.iter().enumerate().filter(|(number, _)| shape.extends(&shapes[*number]));
        let best = candidates.max_by_key(|(_, former)| {
            (former.input == aggregate.input, former.aggr_expr.len(), **former == aggregate)
        });
        let former = best.map(|(number, _)| number);
        let calls = shape.calls.iter();
        let sources =
            calls.map(|call| shapes[former?].calls.iter().position(|it| it == call)).collect();
        Ok(Extension { aggregate, former, sources })
    }

    /// Returns the query for the keys and the new calls.
    fn new_part(&self) -> Result<LogicalPlan, SqlError> {
        let Aggregate { input, group_expr, .. } = &self.aggregate;
        let part = Aggregate::try_new(Arc::clone(input), group_expr.clone(), self.new_calls())?;
        Ok(LogicalPlan::Aggregate(part))
    }

    /// Returns the number of columns before the calls. The id of a grouping set is the last.
    fn key_count(&self) -> usize {
        self.aggregate.schema.fields().len() - self.aggregate.aggr_expr.len()
    }

    /// Returns the indexes of the new calls.
    fn added(&self) -> impl Iterator<Item = usize> {
        (0..self.sources.len()).filter(|index| self.sources[*index].is_none())
    }

    /// Returns the calls of the new part.
    ///
    /// An erasure takes an event out of a join or a session if that stores its key. Further counts
    /// make the new part store the columns that the kept one does, so both lose the same events.
    fn new_calls(&self) -> Vec<Expr> {
        let Aggregate { input, aggr_expr, .. } = &self.aggregate;
        let mut calls = Vec::from_iter(self.added().map(|index| aggr_expr[index].clone()));
        let stores =
            |node: &LogicalPlan| Ok(matches!(node, LogicalPlan::Join(_) | LogicalPlan::Window(_)));
        if self.session().is_some() || input.exists(stores).unwrap_or(false) {
            let read = |calls: &[Expr]| {
                BTreeSet::from_iter(calls.iter().flat_map(Expr::column_refs).cloned())
            };
            let others = &read(aggr_expr) - &read(&calls);
            calls.extend(others.into_iter().map(|column| count(Expr::Column(column))));
        }
        calls
    }

    /// Returns the value of a call, or its result for no rows if its part lacks the group.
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

/// Returns the distinct aggregates of a plan and its subqueries, each before those below it.
fn aggregates_of(plan: &LogicalPlan) -> Result<Vec<Aggregate>, SqlError> {
    let mut found = Vec::new();
    plan.visit_all(|node| {
        if let LogicalPlan::Aggregate(aggregate) = node
            && !found.contains(aggregate)
        {
            found.push(aggregate.clone());
        }
        Ok(TreeNodeRecursion::Continue)
    })?;
    Ok(found)
}

/// Joins each row with the group of `part` that has its keys, if there is one.
fn left_join(rows: LogicalPlan, keys: &[Expr], part: LogicalPlan) -> Result<LogicalPlan, SqlError> {
    let on = keys.iter().cloned().zip(columns_of(part.schema())).collect();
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

fn columns_of(schema: &DFSchema) -> Vec<Expr> {
    schema.columns().into_iter().map(Expr::Column).collect()
}

/// Gives expressions the names of the columns of a schema.
fn named_like(exprs: Vec<Expr>, schema: &DFSchema) -> Vec<Expr> {
    let pairs = exprs.into_iter().zip(schema.iter());
    pairs.map(|(expr, (table, field))| expr.alias_qualified(table.cloned(), field.name())).collect()
}

/// Returns an expression without its aliases.
fn bare(expr: &Expr) -> Expr {
    expr.clone().unalias_nested().data
}
