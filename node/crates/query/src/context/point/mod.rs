//! Point plans, which run statements on a few rows without the planner (ADR 0041).
//!
//! A plan is built only from a statement that has succeeded, so its names, types and privileges
//! need no check. It is valid for one caller, one set of settings and one version of the catalog.
//!
//! `table` recognizes the statements that name a whole primary key, and `range` the queries of a
//! short range of stored rows, which `range_read` reads. A lookup in a fold keeps its cached plan,
//! which `group_read` runs for a whole key, and `restricted_group` under a row policy. `cell` reads
//! constants and parameters, `rules` completes and checks the row of a write, and `policy` tests
//! rows against the caller's policies. [`crate::statements::point`] runs them all.

pub(crate) mod cell;
mod group_read;
pub(crate) mod policy;
pub(crate) mod range;
mod range_read;
pub(crate) mod restricted_group;
pub(crate) mod rules;
mod syntax;
pub(crate) mod table;
pub(crate) mod write_queue;

use std::sync::Arc;

use alluvium_core::meta::access::caller::Caller;
use alluvium_formats::value::Value;
use alluvium_sql::parser::Statement;
use alluvium_sql::parser::parameters::{Parameter, Placeholders};
use alluvium_sql::settings::SessionSettings;
use arrow::datatypes::SchemaRef;
use parking_lot::Mutex;

use self::range::RangeTemplate;
use self::restricted_group::RestrictedGroup;
use self::syntax::PlainQuery;
use self::table::{Action, TableTemplate};
use super::Context;
use super::plan_cache::{CacheableQuery, CachedPlan, CatalogVersion, Key};
use super::prepared_insert::InsertTemplate;

/// A statement, for the parameter types that it was built with.
#[derive(Debug)]
pub(crate) enum PointPlan {
    Table(Arc<TableTemplate>),
    Range(Box<RangeTemplate>),
    /// A lookup in a fold.
    Groups(Arc<CachedPlan>),
    /// A lookup in a fold that has a row policy.
    RestrictedGroup(Box<RestrictedGroup>),
    /// An `INSERT` into a stream.
    Append(Box<InsertTemplate>),
    /// The statement has no point plan.
    General,
}

/// The point plan of a prepared statement. Its session keeps it, whatever the shared cache evicts.
#[derive(Debug, Default)]
pub struct PreparedPlan(Mutex<Option<Arc<KeptPlan>>>);

/// The plan of a prepared statement, and what it was built for.
#[derive(Debug)]
pub(crate) struct KeptPlan {
    /// The statement as the session has prepared it.
    pub key: Key,
    pub version: CatalogVersion,
    pub plan: Arc<PointPlan>,
    /// The literals that have become the plan's parameters, if the statement has none of its own.
    pub literals: Vec<Parameter>,
}

/// The whole result of a short read.
#[derive(Debug)]
pub struct ValueRows {
    /// The selected values of each row.
    pub rows: Vec<Vec<Value>>,
    /// Warnings for the client.
    pub notices: Vec<String>,
}

/// One execution of a statement in a session.
#[derive(Clone, Copy, Debug)]
pub struct Execution<'a> {
    /// The text of the statement.
    pub sql: &'a str,
    /// The values of its parameters.
    pub parameters: &'a [Parameter],
    /// The role that runs it.
    pub caller: &'a Caller,
    /// The settings of the session.
    pub settings: &'a Arc<SessionSettings>,
}

impl PointPlan {
    /// Returns the plan of a statement whose result had `schema`.
    pub async fn of(context: &Context, query: &CacheableQuery, schema: &SchemaRef) -> PointPlan {
        if let Some(plan) = PointPlan::recognize(context, query, schema) {
            return plan;
        }
        let group = RestrictedGroup::of(context, query, schema).await;
        group.map_or(PointPlan::General, |group| PointPlan::RestrictedGroup(Box::new(group)))
    }

    /// Returns the plan of a statement, unless it has none or needs another query to be planned.
    fn recognize(
        context: &Context,
        query: &CacheableQuery,
        schema: &SchemaRef,
    ) -> Option<PointPlan> {
        if let Some(cached) = context.cached_lookup(query).filter(|cached| cached.is_final()) {
            return Some(PointPlan::Groups(cached));
        }
        let parameters = query.parameters();
        let template = match context.parse(query.sql(), Placeholders::Typed(&[])).ok()? {
            Statement::Read(read) => {
                let query = PlainQuery::of(query.sql(), &read.statement)?;
                let Some(template) = TableTemplate::of_query(context, &query, parameters, schema)
                else {
                    let template = RangeTemplate::of(context, &query, parameters, schema)?;
                    return Some(PointPlan::Range(Box::new(template)));
                };
                template
            }
            Statement::Insert { mut insert, .. } => {
                let target = context.target(&insert).ok()?;
                let rows = context.insert_template(Arc::clone(&target), &mut insert, parameters)?;
                if !target.definition.schema.is_table() {
                    let is_plain = insert.on.is_none() && insert.returning.is_none();
                    return is_plain.then(|| PointPlan::Append(Box::new(rows)));
                }
                TableTemplate::of_insert(context, &insert, rows, parameters, schema)?
            }
            Statement::Change(change) => {
                TableTemplate::of_change(context, &change, parameters, schema)?
            }
            _ => return None,
        };
        Some(PointPlan::Table(Arc::new(template)))
    }

    /// Returns the number of columns in the result of a query.
    pub fn width(&self) -> Option<usize> {
        match self {
            PointPlan::Table(template) => template.returned.as_ref().map(Vec::len),
            PointPlan::Range(template) => Some(template.returned.len()),
            PointPlan::Groups(cached) => Some(cached.plan.schema().fields().len()),
            PointPlan::RestrictedGroup(group) => Some(group.returned.len()),
            PointPlan::Append(_) | PointPlan::General => None,
        }
    }
}

impl PreparedPlan {
    /// Returns the plan if it was built for such an execution. Its catalog may be outdated.
    pub(crate) fn get(&self, execution: Execution<'_>) -> Option<Arc<KeptPlan>> {
        self.0.lock().as_ref().filter(|kept| kept.key.is_of(execution)).cloned()
    }

    /// Returns true if the kept plan, which may be outdated, only reads.
    pub(crate) fn is_read(&self) -> bool {
        self.0.lock().as_ref().is_some_and(|kept| match kept.plan.as_ref() {
            PointPlan::Table(template) => matches!(template.action, Action::Select(..)),
            PointPlan::Range(_) | PointPlan::Groups(_) | PointPlan::RestrictedGroup(_) => true,
            PointPlan::Append(_) | PointPlan::General => false,
        })
    }

    pub(crate) fn set(&self, kept: KeptPlan) {
        *self.0.lock() = Some(Arc::new(kept));
    }
}

impl KeptPlan {
    /// Returns the values of the plan's parameters in an execution.
    pub fn parameters<'a>(&'a self, execution: Execution<'a>) -> &'a [Parameter] {
        if execution.parameters.is_empty() { &self.literals } else { execution.parameters }
    }
}
