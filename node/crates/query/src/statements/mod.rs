//! Execution of statements, in folders by the object that they concern.
//!
//! Each statement is a function over a [`Context`]. [`run`] parses a text and calls the right one.

pub(crate) mod access;
pub(crate) mod block;
pub(crate) mod catalog;
mod comments;
mod compound;
pub(crate) mod constraints;
pub(crate) mod describe;
mod drop;
pub(crate) mod foreign;
mod functions;
mod indexes;
pub(crate) mod load;
mod locking;
mod open_transactions;
pub(crate) mod point;
pub(crate) mod read_only;
mod rename;
mod sequences;
mod show_create;
mod spool;
pub(crate) mod stream;
pub(crate) mod table;
mod temporary;
pub(crate) mod transaction;
mod truncate;
pub(crate) mod view;

use std::time::Duration;

use alluvium_core::meta::access::Privilege;
use alluvium_sql::error::{ErrorKind, SqlError, SqlState};
use alluvium_sql::parser::Statement;
use alluvium_sql::parser::parameters::{Parameter, Placeholders};
use alluvium_sql::parser::tag::CommandTag;
use datafusion::sql::sqlparser::ast;
use futures::future::BoxFuture;

use self::block::Scope;
use self::catalog::needs_current_catalog;
use crate::catalog::system;
use crate::context::plan_cache::CacheableQuery;
use crate::context::point::PreparedPlan;
use crate::context::result::QueryResult;
use crate::context::row_policy::writes::is_violation;
use crate::context::{Context, deletions};
use crate::host::{Freshness, guard};
use crate::statements::foreign::statements;
use crate::statements::stream::create;
use crate::statements::stream::delete;
use crate::statements::stream::insert;
use crate::statements::stream::insert_literals::LiteralInsert;

/// Runs one statement. The future is boxed because a statement may run others.
pub(crate) fn run<'a>(
    context: &'a Context,
    sql: &'a str,
    parameters: &'a [Parameter],
    freshness: Freshness,
) -> BoxFuture<'a, Result<QueryResult, SqlError>> {
    run_prepared(context, sql, parameters, freshness, None)
}

/// Like [`run`], for a statement whose session may keep its plan.
pub(crate) fn run_prepared<'a>(
    context: &'a Context,
    sql: &'a str,
    parameters: &'a [Parameter],
    freshness: Freshness,
    prepared: Option<&'a PreparedPlan>,
) -> BoxFuture<'a, Result<QueryResult, SqlError>> {
    Box::pin(async move {
        let mut result = run_with_catch_up(context, sql, parameters, freshness, prepared).await?;
        let read = Vec::from_iter(result.as_of.iter().map(|(name, _)| name.as_str()));
        result.notices.extend(context.host.source_notices(&read));
        // A transaction that was ended meanwhile may have read without its own writes.
        context.transaction.iter().try_for_each(|transaction| transaction.check())?;
        Ok(result)
    })
}

/// The most retries of an outdated plan while the catalog stays the same. After an `ALTER`,
/// concurrent statements change the copy of a table between its old and its new plan.
const OUTDATED_RETRIES_MAX: u32 = 12;

/// The pause before such a retry grows by this much each time.
const OUTDATED_PAUSE: Duration = Duration::from_millis(2);

/// Runs a statement. If a name is unknown, outdated or denied, retries after the catalog has caught
/// up, and again whenever an `ALTER`, a deletion or the copy of a table has overtaken it. This is
/// safe because a statement has no effect until all of its names are resolved.
async fn run_with_catch_up(
    context: &Context,
    sql: &str,
    parameters: &[Parameter],
    freshness: Freshness,
    prepared: Option<&PreparedPlan>,
) -> Result<QueryResult, SqlError> {
    let mut retry_count = 0;
    loop {
        let (before, _) = context.host.catalogs();
        let error = match run_one(context, sql, parameters, freshness.clone(), prepared).await {
            Err(error) if is_violation(&error) => return Err(error),
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::Denied) => error,
            answer => return answer,
        };
        let (after, _) = context.host.catalogs();
        let follows_schema = error.is_outdated() || error.state() == SqlState::UndefinedColumn;
        let is_overtaken = before.iter().any(|(name, old)| {
            let Some(new) = after.get(name) else { return false };
            new.id != old.id || follows_schema && new.definition.schema != old.definition.schema
        });
        if is_overtaken || deletions::changed(&before, &after).next().is_some() {
            continue;
        }
        if retry_count != 0 {
            if !error.is_outdated() || OUTDATED_RETRIES_MAX <= retry_count {
                return Err(error);
            }
            tokio::time::sleep(OUTDATED_PAUSE * retry_count).await;
        }
        context.host.catch_up().await?;
        retry_count += 1;
    }
}

async fn run_one(
    context: &Context,
    sql: &str,
    parameters: &[Parameter],
    freshness: Freshness,
    prepared: Option<&PreparedPlan>,
) -> Result<QueryResult, SqlError> {
    context.transaction.iter().try_for_each(|transaction| transaction.check())?;
    let query = CacheableQuery::new(sql, parameters, &context.caller, &context.settings);
    // A statement with parameters that can be cached is faster with a template.
    if (query.is_none() || parameters.is_empty())
        && let Some((context, statement)) = LiteralInsert::of(context, sql, parameters)
            .and_then(|rows| rows.bind(context, parameters))
    {
        read_only::check_may_run(&context, &statement, "INSERT")?;
        return Box::pin(dispatch(&context, statement, freshness, None)).await;
    }
    context.check_length(sql)?;
    // Cached plans read the present, and would outlive the bodies of functions.
    let query = query.filter(|_| context.snapshot().is_none() && !context.may_call_function(sql));
    let candidate = query.as_ref().and_then(|query| point::Candidate::of(context, query, prepared));
    if let Some(candidate) = &candidate
        && let Some(answer) = candidate.run(context, &freshness).await?
    {
        return Ok(answer);
    }
    if let Some(query) = &query
        && let Some(answer) = Box::pin(context.run_cached(query, &freshness)).await?
    {
        return Ok(answer);
    }
    Box::pin(plan_and_run(context, sql, parameters, freshness, query.clone(), candidate)).await
}

/// Runs a statement that no cached plan serves.
async fn plan_and_run(
    context: &Context,
    sql: &str,
    parameters: &[Parameter],
    freshness: Freshness,
    query: Option<CacheableQuery>,
    candidate: Option<point::Candidate<'_>>,
) -> Result<QueryResult, SqlError> {
    let statement = context.parse(sql, Placeholders::Values(parameters))?;
    read_only::check_may_run(context, &statement, sql)?;
    let scope = Scope::of(&statement);
    let run = Box::pin(run_parsed(context, statement, sql, parameters, freshness, query));
    let Some(transaction) = context.transaction.as_ref().filter(|_| scope != Scope::Transaction)
    else {
        let result = run.await?;
        if let Some(candidate) = candidate {
            Box::pin(candidate.prepare(context, result.tag, &result.schema)).await;
        }
        return Ok(result);
    };

    // The statement takes effect at once, whatever becomes of the transaction.
    let before = transaction.savepoint();
    let mut result = run.await?;
    transaction.record_catalog_change();
    result
        .notices
        .extend(transaction.kept_since(&before).rows.map(|cause| cause.reason().to_owned()));
    Ok(result)
}

async fn run_parsed(
    context: &Context,
    mut statement: Statement,
    sql: &str,
    parameters: &[Parameter],
    freshness: Freshness,
    query: Option<CacheableQuery>,
) -> Result<QueryResult, SqlError> {
    if locking::has_clause(&mut statement) {
        return Box::pin(locking::run(context, sql, parameters)).await;
    }
    if let Statement::Read(read) = &statement
        && !matches!(freshness, Freshness::AsOf(_))
        && let Some(query) = compound::with_shared_rows(read)
    {
        return compound::read(context, query).await;
    }
    if !needs_current_catalog(&statement) {
        let is_query = matches!(statement, Statement::Read(_));
        return match dispatch(context, statement, freshness.clone(), query).await {
            Err(error) if is_query && error.is_lost_lease() => {
                run_current(context, sql, parameters, freshness).await
            }
            outcome => outcome,
        };
    }
    let attempt = || run_current(context, sql, parameters, freshness.clone());
    // This drops only its own stream, after a failure, and no conflict may prevent that.
    if matches!(statement, Statement::CreateStreamAs(_)) {
        return attempt().await;
    }
    guard::run(context.host.as_ref(), attempt).await
}

/// Runs a statement once the catalog has caught up.
fn run_current<'a>(
    context: &'a Context,
    sql: &'a str,
    parameters: &'a [Parameter],
    freshness: Freshness,
) -> BoxFuture<'a, Result<QueryResult, SqlError>> {
    Box::pin(async move {
        // A change of the catalog waits twice as long for an election as a read does.
        if context.host.catch_up().await.is_err() {
            context.host.catch_up().await?;
        }
        // The names are resolved again, since the search path may lead to other objects.
        let statement = context.parse(sql, Placeholders::Values(parameters))?;
        temporary::prepare(context, &statement, sql).await?;
        dispatch(context, statement, freshness, None).await
    })
}

async fn dispatch(
    context: &Context,
    statement: Statement,
    freshness: Freshness,
    query: Option<CacheableQuery>,
) -> Result<QueryResult, SqlError> {
    match statement {
        Statement::Read(read) => match context.snapshot() {
            Some(snapshot) => Box::pin(context.read_snapshot(read, snapshot)).await,
            None => Box::pin(context.read(read, &freshness, query)).await,
        },
        Statement::ReadAsOf { query, time } => {
            // Uncommitted rows belong to no time yet.
            let context = Context { transaction: None, ..context.clone() };
            Box::pin(context.read_as_of(*query, *time)).await
        }
        Statement::Insert { insert, names_hidden } => {
            Box::pin(insert::insert(context, *insert, names_hidden, &freshness)).await
        }
        Statement::Change(change) => match delete::deletion(context, &change)? {
            Some((stream, query)) => Box::pin(delete::delete_events(context, &stream, query)).await,
            None => match *change {
                ast::Statement::Truncate(tables) => Box::pin(truncate::run(context, &tables)).await,
                change => match stream::update::of(context, &change)? {
                    Some(update) => Box::pin(stream::update::run(context, &update)).await,
                    None => Box::pin(table::change_rows(context, change)).await,
                },
            },
        },
        Statement::ShowIndexes => indexes::show_indexes(context),
        Statement::CreateStream { definition, if_not_exists, tag } => {
            let notices =
                Box::pin(create::create_stream(context, *definition, if_not_exists)).await?;
            Ok(QueryResult { notices, ..QueryResult::done(tag) })
        }
        Statement::CreateStreamAs(statement) => {
            Box::pin(create::create_stream_as(context, *statement, &freshness)).await
        }
        Statement::ShowCreate { kind, name } => show_create::run(context, &kind, &name),
        Statement::Stream(statement) => stream::run_stream_statement(context, statement).await,
        Statement::Catalog(statement) => {
            Box::pin(catalog::run_catalog_statement(context, statement)).await
        }
        Statement::ShowStreams => {
            let catalog = context.host.catalog();
            let host = context.host.as_ref();
            let rows = system::table(host, &catalog, &context.rights(), "streams").await?;
            Ok(QueryResult::of(rows, CommandTag::Show("STREAMS")))
        }
        Statement::Describe { name } => catalog::describe_table(context, &name),
        Statement::View(statement) => {
            // An audit compares a view with its query, which must not see uncommitted rows.
            let context = Context { transaction: None, ..context.clone() };
            Box::pin(view::run_view_statement(&context, statement)).await
        }
        Statement::Access(statement) => {
            Box::pin(access::run_access_statement(context, statement)).await
        }
        Statement::Foreign(statement) => {
            Box::pin(statements::run_foreign(context, statement, &freshness)).await
        }
        Statement::KillTransaction { id } => Box::pin(open_transactions::kill(context, &id)).await,
        Statement::ShowTransaction { id } => Box::pin(open_transactions::show(context, &id)).await,
        Statement::KillQuery { id } => {
            let rights = context.rights();
            let is_operator = rights.on_cluster(Privilege::Operate).is_ok();
            let of = (!is_operator).then_some(rights.caller());
            context.host.kill_query(&id, of).await?;
            Ok(QueryResult::done(CommandTag::KillQuery))
        }
    }
}
