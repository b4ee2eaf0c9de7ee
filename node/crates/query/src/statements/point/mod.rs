//! Runs statements from their [point plans](PointPlan).
//!
//! Invariant: a point plan has the result and the effect that planning would. In any doubtful case
//! it returns `None` before it writes, and leaves the statement to the planner.

mod group_commit;
mod read;
mod row_write;
mod staged;

use std::sync::Arc;

use alluvium_sql::error::SqlError;
use alluvium_sql::parser::parameters::Parameter;
use alluvium_sql::parser::tag::CommandTag;
use arrow::datatypes::{Schema, SchemaRef};

use self::staged::Write;
use crate::context::plan_cache::{CacheableQuery, CatalogVersion};
use crate::context::point::table::{Action, TableTemplate};
use crate::context::point::{Execution, KeptPlan, PointPlan, PreparedPlan, ValueRows};
use crate::context::result::are_plain_rows;
use crate::context::{Context, QueryResult, literals};
use crate::host::Freshness;

/// A statement that may have a point plan, with its values as parameters.
pub(crate) struct Candidate<'a> {
    query: &'a CacheableQuery,
    /// The same statement as the client has sent it.
    received: &'a CacheableQuery,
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
            received: query,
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
            PointPlan::Table(template) if !matches!(template.action, Action::Select(..)) => {
                Box::pin(write(context, template, parameters)).await?
            }
            PointPlan::Table(template) if matches!(freshness, Freshness::Linearizable) => {
                Box::pin(read::select(context, template, parameters)).await?
            }
            PointPlan::Groups(cached) => {
                let group = Box::pin(cached.run_group(context, parameters, freshness)).await?;
                if group.is_none() {
                    let Some(hit) = cached.bind(parameters) else { return Ok(None) };
                    return Box::pin(context.run_hit(hit, freshness)).await;
                }
                group
            }
            PointPlan::RestrictedGroup(group) => {
                Box::pin(group.run(context, parameters, freshness)).await
            }
            PointPlan::Append(template) => Box::pin(template.append(context, parameters)).await?,
            PointPlan::Range(template) if matches!(freshness, Freshness::Linearizable) => {
                Box::pin(template.run(context, parameters, &self.version)).await?
            }
            PointPlan::Table(_) | PointPlan::Range(_) | PointPlan::General => None,
        };
        Ok(result.inspect(|_| context.host.count_point_statement()))
    }

    /// Returns the session's plan, or else the one in the shared cache.
    fn plan(&self, context: &Context) -> Option<Arc<PointPlan>> {
        let key = self.query.key_of_types();
        let Some(prepared) = self.prepared else { return context.points.get(key, &self.version) };
        let execution = Execution {
            sql: self.received.sql(),
            parameters: self.received.parameters(),
            caller: &context.caller,
            settings: &context.settings,
        };
        if let Some(kept) = prepared.get(execution)
            && kept.version.is_same(&self.version)
        {
            return Some(Arc::clone(&kept.plan));
        }
        context.points.get(key, &self.version).inspect(|plan| self.keep(plan))
    }

    /// Leaves a plan with the session, if that has prepared the statement.
    fn keep(&self, plan: &Arc<PointPlan>) {
        let Some(prepared) = self.prepared else { return };
        let has_literals = self.received.parameters().is_empty();
        prepared.set(KeptPlan {
            key: self.received.key_of_types().clone(),
            version: self.version.clone(),
            plan: Arc::clone(plan),
            literals: if has_literals { self.query.parameters().to_vec() } else { Vec::new() },
        });
    }

    /// Caches the point plan of a statement that the planner has just run, or that it has none.
    pub async fn prepare(self, context: &Context, tag: CommandTag, schema: &SchemaRef) {
        let is_eligible = tag == CommandTag::Select || literals::starts_write(self.query.sql());
        if !is_eligible
            || !self.version.is_same(&context.catalog_version())
            || self.plan(context).is_some()
        {
            return;
        }
        let key = self.query.key_of_types();
        let plan = Arc::new(PointPlan::of(context, self.query, schema).await);
        self.keep(&plan);
        context.points.insert(key.clone(), self.version, plan);
    }
}

/// Runs a write to a table. Returns `None` if it must be planned.
async fn write(
    context: &Context,
    template: &Arc<TableTemplate>,
    parameters: &[Parameter],
) -> Result<Option<QueryResult>, SqlError> {
    if let Action::Insert(insert, _) = &template.action
        && !insert.has_one_row()
    {
        return Box::pin(staged::run(context, template, Write::Rows(insert, parameters))).await;
    }

    let joins_group = context.transaction.is_none() && template.forms_groups();
    let _running = joins_group.then(|| template.queue.enter());
    let Some(write) = row_write::bind(context, template, parameters).await? else {
        return Ok(None);
    };
    if joins_group {
        return group_commit::run(context, template, write).await;
    }
    Box::pin(staged::run(context, template, Write::Row(&write))).await
}

/// Returns the plan of a prepared read, if it is still valid for an execution.
fn valid_read(
    context: &Context,
    prepared: &PreparedPlan,
    execution: Execution<'_>,
) -> Option<Arc<KeptPlan>> {
    let kept = prepared.is_read().then(|| prepared.get(execution))??;
    kept.version.is_same(&context.catalog_version_for(execution.caller)).then_some(kept)
}

/// Like [`try_read`], but also for a range, and only if the result has at most `rows_max` rows of
/// plain values with the types of `schema`.
pub(crate) fn try_read_values(
    context: &Context,
    prepared: &PreparedPlan,
    execution: Execution<'_>,
    schema: &Schema,
    rows_max: u64,
) -> Option<ValueRows> {
    let kept = valid_read(context, prepared, execution)?;
    let parameters = kept.parameters(execution);
    if kept.plan.width() != Some(schema.fields().len()) || !are_plain_rows(&[], schema) {
        return None;
    }
    let reader = execution.into();
    let result = match kept.plan.as_ref() {
        PointPlan::Table(template) => {
            read::try_select_values(context, reader, template, parameters)?
        }
        PointPlan::RestrictedGroup(group) => group.try_values(context, reader, parameters)?,
        PointPlan::Groups(cached) => cached.try_values(context, parameters)?,
        PointPlan::Range(template) => {
            let result = template.try_values(context, reader, parameters)?;
            kept.version
                .is_same(&context.catalog_version_for(execution.caller))
                .then_some(result)?
        }
        PointPlan::Append(_) | PointPlan::General => return None,
    };
    if rows_max < result.rows.len() as u64 || !are_plain_rows(&result.rows, schema) {
        return None;
    }
    context.host.count_point_statement();
    Some(result)
}

/// Runs a prepared `SELECT` by the key of a table or a fold outside a transaction, if that needs no
/// wait. The caller and the settings of `context` play no part.
pub(crate) fn try_read(
    context: &Context,
    prepared: &PreparedPlan,
    execution: Execution<'_>,
) -> Option<QueryResult> {
    let kept = valid_read(context, prepared, execution)?;
    let parameters = kept.parameters(execution);
    let mut result = match kept.plan.as_ref() {
        PointPlan::Table(template) => {
            let result = read::try_select(context, execution.into(), template, parameters)?;
            context.host.count_point_statement();
            result
        }
        PointPlan::Groups(cached) => context.try_run_hit(&cached.bind(parameters)?)?,
        PointPlan::Range(_)
        | PointPlan::RestrictedGroup(_)
        | PointPlan::Append(_)
        | PointPlan::General => return None,
    };
    let read = Vec::from_iter(result.as_of.iter().map(|(name, _)| name.as_str()));
    result.notices.extend(context.host.source_notices(&read));
    Some(result)
}
