//! Point plans, which run statements on a few rows without the planner (ADR 0041).
//!
//! A plan is built only from a statement that has succeeded, so its names, types and privileges
//! need no check. It is valid for one caller, one set of settings and one version of the catalog.
//!
//! `table` recognizes the statements that name a whole primary key, and `range` the queries of a
//! short range of stored rows, which `range_read` reads. A lookup in a fold keeps its cached plan.
//! [`crate::statements::point`] runs them all.

pub(crate) mod range;
mod range_read;
mod syntax;
pub(crate) mod table;
pub(crate) mod write_queue;

use std::sync::Arc;

use alluvium_core::meta::access::caller::Caller;
use alluvium_sql::parser::Statement;
use alluvium_sql::parser::parameters::{Parameter, Placeholders};
use alluvium_sql::settings::SessionSettings;
use arrow::datatypes::SchemaRef;
use parking_lot::Mutex;

use self::range::RangeTemplate;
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
    /// An `INSERT` into a stream.
    Append(Box<InsertTemplate>),
    /// The statement has no point plan.
    General,
}

/// The point plan of a prepared statement. Its session keeps it, whatever the shared cache evicts.
#[derive(Debug, Default)]
pub struct PreparedPlan(Mutex<Option<(Key, CatalogVersion, Arc<PointPlan>)>>);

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
    /// Returns the plan of a statement whose result had `schema`, if it has one.
    pub fn of(context: &Context, query: &CacheableQuery, schema: &SchemaRef) -> Option<PointPlan> {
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
}

impl PreparedPlan {
    /// Returns the plan if it was built for such an execution, and the version of its catalog.
    pub(crate) fn get(&self, execution: Execution<'_>) -> Option<(CatalogVersion, Arc<PointPlan>)> {
        let kept = self.0.lock();
        let (key, version, plan) = kept.as_ref()?;
        key.is_of(execution).then(|| (version.clone(), Arc::clone(plan)))
    }

    /// Returns true if the kept plan, which may be outdated, selects the row of a key from a table.
    pub(crate) fn reads_table(&self) -> bool {
        self.0.lock().as_ref().is_some_and(|(.., plan)| {
            matches!(&**plan, PointPlan::Table(it) if matches!(it.action, Action::Select(..)))
        })
    }

    pub(crate) fn set(&self, key: &Key, version: &CatalogVersion, plan: &Arc<PointPlan>) {
        *self.0.lock() = Some((key.clone(), version.clone(), Arc::clone(plan)));
    }
}
