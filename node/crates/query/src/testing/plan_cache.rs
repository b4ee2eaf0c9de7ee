//! Shows tests what an engine has cached.

use std::sync::Arc;

use alluvium_sql::error::SqlError;
use alluvium_sql::parser::parameters::Parameter;
use futures::future::BoxFuture;

use crate::context::plan_cache::CacheableQuery;
use crate::context::{Context, QueryResult};
use crate::engine::Engine;
use crate::host::Freshness;
use crate::statements::point::Candidate;

/// Returns the same engine without its cached plans and templates.
#[must_use]
pub fn without_plans(engine: &Engine) -> Engine {
    let context =
        Context { plans: Arc::default(), points: Arc::default(), ..engine.inner.context().clone() };
    Engine { inner: Arc::new(context) }
}

/// Returns the number of cached plans.
#[must_use]
pub fn plan_count(engine: &Engine) -> usize {
    engine.inner.context().plans.entry_count()
}

/// Returns true if a cached plan serves a query with these parameters.
#[must_use]
pub fn has_plan(engine: &Engine, sql: &str, parameters: &[Parameter]) -> bool {
    let context = engine.inner.context();
    context.cached(&cacheable(context, sql, parameters)).is_some()
}

/// Returns true if the defaults and the other rules of a stream need no batch for one row.
#[must_use]
pub fn has_plain_rules(engine: &Engine, name: &str) -> bool {
    let context = engine.inner.context();
    let stream = &context.host.catalog()[name];
    let computed = context.computed.get(&context.base, stream).expect("the stream is valid");
    let mut columns = stream.definition.schema.columns().iter().enumerate();
    computed.plain_rules(stream, &|_| true).is_some()
        && columns.all(|(index, column)| {
            column.default_text().is_none() || computed.plain_default(index, column).is_some()
        })
}

/// Runs a statement from its template. Returns `None` if it has none.
pub fn run_template<'a>(
    engine: &'a Engine,
    sql: &str,
    parameters: &[Parameter],
) -> BoxFuture<'a, Result<Option<QueryResult>, SqlError>> {
    let context = engine.inner.context();
    let query = cacheable(context, sql, parameters);
    Box::pin(async move {
        let Some(candidate) = Candidate::of(context, &query, None) else { return Ok(None) };
        Box::pin(candidate.run(context, &Freshness::Linearizable)).await
    })
}

fn cacheable(context: &Context, sql: &str, parameters: &[Parameter]) -> CacheableQuery {
    let query = CacheableQuery::new(sql, parameters, &context.caller, &context.settings);
    query.expect("the test passes a cacheable statement")
}
