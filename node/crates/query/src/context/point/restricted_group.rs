//! Reads a few groups of a fold for a caller whom a row policy restricts.
//!
//! The planner keeps no plan that has a policy. The groups are therefore read by an unrestricted
//! lookup, which also has the columns of the policy, and are then tested.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use alluvium_core::meta::access::RowsVisible;
use alluvium_core::meta::access::caller::Caller;
use alluvium_formats::sql::ddl;
use alluvium_formats::value::Value;
use alluvium_sql::parser::Statement;
use alluvium_sql::parser::parameters::{Parameter, Placeholders};
use alluvium_sql::parser::tag::CommandTag;
use arrow::datatypes::SchemaRef;
use datafusion::sql::sqlparser::ast::{self, Expr};
use futures::FutureExt;

use super::ValueRows;
use super::policy::{Policy, Reader, Tester};
use super::syntax::{ColumnNames, PlainQuery};
use crate::context::insert_columns::quoted;
use crate::context::plan_cache::{CacheableQuery, CachedPlan};
use crate::context::result::are_plain_rows;
use crate::context::{Context, QueryResult};
use crate::host::Freshness;
use crate::output::plain_schema;
use crate::views::fold::lookup::compares_parameters;

/// A lookup by keys of a fold.
#[derive(Debug)]
pub(crate) struct RestrictedGroup {
    lookup: Arc<CachedPlan>,
    policy: Policy,
    /// The columns of `lookup` that the query selects.
    pub(super) returned: Vec<usize>,
    /// The schema that the planner has given the result.
    schema: SchemaRef,
    /// Is set once [`RestrictedGroup::few_groups`] has read in vain, which can take long.
    has_many: AtomicBool,
}

impl RestrictedGroup {
    /// Returns the plan of a query whose result had `schema`, if it is such a lookup.
    pub(super) async fn of(
        context: &Context,
        query: &CacheableQuery,
        schema: &SchemaRef,
    ) -> Option<RestrictedGroup> {
        if context.caller == Caller::Unrestricted || !compares_parameters(query.sql()) {
            return None;
        }
        let (sql, policy, returned) = widened(context, query.sql())?;
        let lookup = Box::pin(unrestricted_lookup(context, &sql, query.parameters())).await?;
        let read =
            Some(plain_schema(&lookup.plan.schema())).filter(|it| are_plain_rows(&[], it))?;
        let types = returned.iter().map(|column| read.field(*column).data_type());
        let has_types = types.eq(schema.fields().iter().map(|field| field.data_type()));
        let (schema, has_many) = (Arc::clone(schema), AtomicBool::new(false));
        has_types.then_some(RestrictedGroup { lookup, policy, returned, schema, has_many })
    }

    /// Runs the lookup. Returns `None` if it must be planned.
    pub async fn run(
        &self,
        context: &Context,
        parameters: &[Parameter],
        freshness: &Freshness,
    ) -> Option<QueryResult> {
        if !self.policy.is_immediate() && !matches!(freshness, Freshness::Linearizable) {
            return None;
        }
        let tester = Tester::Waiting(context, self.policy.epoch());

        // An error may come from a hidden group.
        let read = match self.lookup.run_group(context, parameters, freshness).await.ok()? {
            Some(read) => read,
            None => Box::pin(self.few_groups(context, parameters, freshness)).await?,
        };
        let rows = self.visible(tester, read.values.as_ref()?).await?;
        let result = QueryResult::of_values(&self.schema, rows, CommandTag::Select, read.as_of);
        Some(QueryResult { notices: read.notices, ..result })
    }

    /// Runs a lookup that names a part of the key, or whose result is computed from its groups.
    async fn few_groups(
        &self,
        context: &Context,
        parameters: &[Parameter],
        freshness: &Freshness,
    ) -> Option<QueryResult> {
        if self.has_many.load(Ordering::Relaxed) {
            return None;
        }
        let read = context.hit_values(&self.lookup.bind(parameters)?, freshness).await.ok()?;
        self.has_many.fetch_or(read.is_none(), Ordering::Relaxed);
        read
    }

    /// Like [`CachedPlan::try_values`].
    pub fn try_values(
        &self,
        context: &Context,
        reader: Reader<'_>,
        parameters: &[Parameter],
    ) -> Option<ValueRows> {
        if !self.policy.is_immediate() {
            return None;
        }
        let ValueRows { rows, notices } = self.lookup.try_values(context, parameters)?;
        let rows = self.visible(Tester::Immediate(reader), &rows).now_or_never()??;
        Some(ValueRows { rows, notices })
    }

    /// Returns the rows of the result, given the groups that the lookup has found.
    async fn visible(&self, tester: Tester<'_>, rows: &[Vec<Value>]) -> Option<Vec<Vec<Value>>> {
        let rows = Vec::from_iter(rows.iter().map(Vec::as_slice));
        let verdicts = self.policy.test_each(tester, &rows).await?;
        let selected = |row: &[Value]| self.returned.iter().map(|at| row[*at].clone()).collect();
        Some(rows.into_iter().zip(verdicts).filter(|it| it.1).map(|it| selected(it.0)).collect())
    }
}

/// Adds the columns of the policy to a query. Returns its text, the policy for its rows, and the
/// places of the selected columns in them.
fn widened(context: &Context, sql: &str) -> Option<(String, Policy, Vec<usize>)> {
    let Statement::Read(read) = context.parse(sql, Placeholders::Typed(&[])).ok()? else {
        return None;
    };
    let query = PlainQuery::of(sql, &read.statement).filter(|query| query.limit.is_none())?;
    let view = &query.relation;
    let allowed = Some(context.rights().rows(view)).filter(|rows| *rows != RowsVisible::All)?;
    let fold = context.compiled_view(view).ok()?;
    let origins = [Arc::clone(&fold.maintained.as_ref()?.stream)];
    let columns = Arc::clone(&fold.schema);
    let names = ColumnNames(columns.fields().iter().map(|field| field.name().clone()).collect());

    // Find the columns to read.
    let selected = names.selected(query.items)?;
    let tested = context.condition(view, &allowed).ok()?.columns_read(&columns);
    let needed = Vec::from_iter(BTreeSet::from_iter(selected.iter().copied().chain(tested)));
    let returned = selected.iter().map(|column| needed.binary_search(column).ok());
    let read = columns.project(&needed).ok()?.into();
    let policy = Policy::of_columns(context, view, &read, &origins, &allowed);
    if policy.is_planned() {
        return None;
    }

    // The text runs without restrictions, so it takes nothing from the caller but parameters.
    let name = |column: &usize| quoted(&names.0[*column]).to_string();
    let terms = names.equalities(query.condition)?.into_iter().map(|(column, value)| {
        let is_parameter =
            matches!(value, Expr::Value(it) if matches!(it.value, ast::Value::Placeholder(_)));
        is_parameter.then(|| format!("{} = {value}", name(&column)))
    });
    let text = format!(
        "SELECT {} FROM {} WHERE {}",
        Vec::from_iter(needed.iter().map(name)).join(", "),
        ddl::table_name(view),
        terms.collect::<Option<Vec<_>>>()?.join(" AND ")
    );
    Some((text, policy, returned.collect::<Option<_>>()?))
}

/// Plans a lookup without privileges and policies, and returns its generic plan if it has one.
async fn unrestricted_lookup(
    context: &Context,
    sql: &str,
    parameters: &[Parameter],
) -> Option<Arc<CachedPlan>> {
    let context = Context { caller: Caller::Unrestricted, ..context.clone() };
    let query = CacheableQuery::new(sql, parameters, &context.caller, &context.settings)?;
    if context.cached_lookup(&query).is_none() {
        let Statement::Read(read) = context.parse(sql, Placeholders::Values(parameters)).ok()?
        else {
            return None;
        };
        context.read(read, &Freshness::Linearizable, Some(query.clone())).await.ok()?;
    }
    context.cached_lookup(&query).filter(|cached| cached.is_final())
}
