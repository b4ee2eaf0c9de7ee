//! Runs statements from their [point plans](PointPlan).
//!
//! Invariant: a point plan has the result and the effect that planning would. In any doubtful case
//! it returns `None` before it writes, and leaves the statement to the planner.

mod group_commit;
mod table;

use std::sync::Arc;

use alluvium_formats::value::Value;
use alluvium_sql::error::SqlError;
use alluvium_sql::parser::tag::CommandTag;
use arrow::datatypes::Schema;

use self::table::Bound;
use crate::context::plan_cache::{CacheableQuery, CatalogVersion};
use crate::context::point::table::Action;
use crate::context::point::{Execution, PointPlan, PreparedPlan};
use crate::context::{Context, QueryResult, literals};
use crate::host::Freshness;

/// A statement that may have a point plan, with its values as parameters.
pub(crate) struct Candidate<'a> {
    query: &'a CacheableQuery,
    prepared: Option<&'a PreparedPlan>,
    /// The version before the statement ran.
    version: CatalogVersion,
}

impl<'a> Candidate<'a> {
    pub fn of(
        context: &Context,
        query: &'a CacheableQuery,
        prepared: Option<&'a PreparedPlan>,
    ) -> Option<Candidate<'a>> {
        Some(Candidate {
            query: query.parameterized()?,
            prepared,
            version: context.catalog_version(),
        })
    }

    /// Runs the statement from its point plan. Returns `None` if it must be planned.
    pub async fn run(
        &self,
        context: &Context,
        freshness: &Freshness,
    ) -> Result<Option<QueryResult>, SqlError> {
        let Some(plan) = self.plan(context) else { return Ok(None) };
        let parameters = self.query.parameters();
        let result = match plan.as_ref() {
            PointPlan::Table(template) if group_commit::applies(context, template) => {
                Box::pin(group_commit::run(context, template, parameters)).await?
            }
            PointPlan::Table(template) => {
                Bound::new(template, parameters).run(context, freshness).await?
            }
            PointPlan::Groups(cached) => {
                let Some(hit) = cached.bind(parameters) else { return Ok(None) };
                return Box::pin(context.run_hit(hit, freshness)).await;
            }
            PointPlan::Append(template) => Box::pin(template.append(context, parameters)).await?,
            PointPlan::Range(template) if matches!(freshness, Freshness::Linearizable) => {
                Box::pin(template.run(context, parameters, &self.version)).await?
            }
            PointPlan::Range(_) | PointPlan::General => None,
        };
        Ok(result.inspect(|_| context.host.count_point_statement()))
    }

    /// Returns the session's plan, or else the one in the shared cache.
    fn plan(&self, context: &Context) -> Option<Arc<PointPlan>> {
        let key = self.query.key_of_types();
        let Some(prepared) = self.prepared else { return context.points.get(key, &self.version) };
        let execution = Execution {
            sql: self.query.sql(),
            parameters: self.query.parameters(),
            caller: &context.caller,
            settings: &context.settings,
        };
        if let Some((version, plan)) = prepared.get(execution)
            && version.is_same(&self.version)
        {
            return Some(plan);
        }
        let plan = context.points.get(key, &self.version)?;
        prepared.set(key, &self.version, &plan);
        Some(plan)
    }

    /// Caches the point plan of a statement that the planner has just run, or that it has none.
    pub fn prepare(self, context: &Context, result: &QueryResult) {
        let is_eligible =
            result.tag == CommandTag::Select || literals::starts_write(self.query.sql());
        if !is_eligible
            || !self.version.is_same(&context.catalog_version())
            || self.plan(context).is_some()
        {
            return;
        }
        let key = self.query.key_of_types();
        let plan = Arc::new(
            PointPlan::of(context, self.query, &result.schema).unwrap_or(PointPlan::General),
        );
        if let Some(prepared) = self.prepared {
            prepared.set(key, &self.version, &plan);
        }
        context.points.insert(key.clone(), self.version, plan);
    }
}

/// The result of a `SELECT` by primary key.
#[derive(Debug)]
pub struct RowResult {
    /// The selected values, if the key has a row.
    pub row: Option<Vec<Value>>,
    /// Warnings for the client.
    pub notices: Vec<String>,
}

/// Returns the plan of a prepared statement, if it is still valid for an execution.
fn valid_plan(
    context: &Context,
    prepared: &PreparedPlan,
    execution: Execution<'_>,
) -> Option<Arc<PointPlan>> {
    let (version, plan) = prepared.get(execution)?;
    version.is_same(&context.catalog_version_for(execution.caller)).then_some(plan)
}

/// Like [`try_read`], for the plain values of a table's row that have the types of `schema`.
pub(crate) fn try_read_row(
    context: &Context,
    prepared: &PreparedPlan,
    execution: Execution<'_>,
    schema: &Schema,
) -> Option<RowResult> {
    if !prepared.reads_table() {
        return None;
    }
    let plan = valid_plan(context, prepared, execution)?;
    let PointPlan::Table(template) = plan.as_ref() else { return None };
    let Action::Select(key, limit) = &template.action else { return None };
    let columns = template.returned.as_ref().filter(|it| it.len() == schema.fields().len())?;
    limit.bind(execution.parameters)?;
    let (row, _) = Bound::new(template, execution.parameters).try_values(context, key)?;
    let row = row.map(|row| Vec::from_iter(columns.iter().map(|column| row[*column].clone())));
    if !row.iter().flatten().zip(schema.fields()).all(|(it, field)| it.has_type(field.data_type()))
    {
        return None;
    }
    context.host.count_point_statement();
    Some(RowResult {
        row,
        notices: context.host.source_notices(&[&template.table.definition.name]),
    })
}

/// Runs a prepared `SELECT` by the key of a table or a fold outside a transaction, if that needs no
/// wait. The caller and the settings of `context` play no part.
pub(crate) fn try_read(
    context: &Context,
    prepared: &PreparedPlan,
    execution: Execution<'_>,
) -> Option<QueryResult> {
    let plan = valid_plan(context, prepared, execution)?;
    let mut result = match plan.as_ref() {
        PointPlan::Table(template) => {
            let Action::Select(key, limit) = &template.action else { return None };
            limit.bind(execution.parameters)?;
            let result = Bound::new(template, execution.parameters).try_select(context, key)?;
            context.host.count_point_statement();
            result
        }
        PointPlan::Groups(cached) => context.try_run_hit(&cached.bind(execution.parameters)?)?,
        PointPlan::Range(_) | PointPlan::Append(_) | PointPlan::General => return None,
    };
    let read = Vec::from_iter(result.as_of.iter().map(|(name, _)| name.as_str()));
    result.notices.extend(context.host.source_notices(&read));
    Some(result)
}
