//! Execution of statements, in folders by the object that they concern.
//!
//! Each statement is a function over a [`Context`]. [`run`] parses a text and calls the right one.

pub(crate) mod access;
pub(crate) mod block;
pub(crate) mod catalog;
pub(crate) mod describe;
mod drop;
pub(crate) mod foreign;
mod indexes;
pub(crate) mod load;
mod locking;
mod open_transactions;
pub(crate) mod point;
pub(crate) mod read_only;
mod rename;
mod spool;
pub(crate) mod stream;
pub(crate) mod table;
pub(crate) mod transaction;
pub(crate) mod view;

use alluvium_core::meta::access::Privilege;
use alluvium_sql::error::{ErrorKind, SqlError};
use alluvium_sql::parser::Statement;
use alluvium_sql::parser::parameters::{Parameter, Placeholders};
use alluvium_sql::parser::tag::CommandTag;
use futures::future::BoxFuture;

use self::block::Scope;
use self::catalog::needs_current_catalog;
use crate::catalog::system;
use crate::context::plan_cache::CacheableQuery;
use crate::context::result::QueryResult;
use crate::context::row_policy::writes::is_violation;
use crate::context::{Context, deletions};
use crate::host::{Freshness, guard};
use crate::statements::foreign::statements;
use crate::statements::stream::create;
use crate::statements::stream::delete;
use crate::statements::stream::insert;

/// Runs one statement. The future is boxed because a statement may run others.
pub(crate) fn run<'a>(
    context: &'a Context,
    sql: &'a str,
    parameters: &'a [Parameter],
    freshness: Freshness,
) -> BoxFuture<'a, Result<QueryResult, SqlError>> {
    Box::pin(async move {
        let mut result = run_with_catch_up(context, sql, parameters, freshness).await?;
        let read = Vec::from_iter(result.as_of.iter().map(|(name, _)| name.as_str()));
        result.notices.extend(context.host.source_notices(&read));
        // A transaction that was ended meanwhile may have read without its own writes.
        context.transaction.iter().try_for_each(|transaction| transaction.check())?;
        Ok(result)
    })
}

/// Runs a statement. If a name is unknown, outdated or denied, retries once after the catalog
/// has caught up, and again whenever a deletion has overtaken it. This is safe because a statement
/// has no effect until all of its names are resolved.
async fn run_with_catch_up(
    context: &Context,
    sql: &str,
    parameters: &[Parameter],
    freshness: Freshness,
) -> Result<QueryResult, SqlError> {
    let mut has_caught_up = false;
    loop {
        let (before, _) = context.host.catalogs();
        let error = match run_one(context, sql, parameters, freshness.clone()).await {
            Err(error) if is_violation(&error) => return Err(error),
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::Denied) => error,
            answer => return answer,
        };
        let (after, _) = context.host.catalogs();
        if deletions::changed(&before, &after).next().is_some() {
            continue;
        }
        if has_caught_up {
            return Err(error);
        }
        context.host.catch_up().await?;
        has_caught_up = true;
    }
}

async fn run_one(
    context: &Context,
    sql: &str,
    parameters: &[Parameter],
    freshness: Freshness,
) -> Result<QueryResult, SqlError> {
    context.check_length(sql)?;
    context.transaction.iter().try_for_each(|transaction| transaction.check())?;
    let query = CacheableQuery::new(sql, parameters, &context.caller, &context.settings);
    // Cached plans read the present.
    let query = query.filter(|_| context.snapshot().is_none());
    if let Some(query) = &query
        && let Some(answer) = Box::pin(context.run_cached(query, &freshness)).await?
    {
        return Ok(answer);
    }
    let candidate = query.as_ref().and_then(|query| point::Candidate::of(context, query));
    if let Some(candidate) = &candidate
        && let Some(answer) = Box::pin(candidate.run(context, &freshness)).await?
    {
        return Ok(answer);
    }
    let statement = context.parse(sql, Placeholders::Values(parameters))?;
    read_only::check_may_run(context, &statement, sql)?;
    let scope = Scope::of(&statement);
    let run = Box::pin(run_parsed(context, statement, sql, parameters, freshness, query));
    let Some(transaction) = context.transaction.as_ref().filter(|_| scope != Scope::Transaction)
    else {
        let result = run.await?;
        if let Some(candidate) = candidate {
            candidate.prepare(context, &result);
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
    if !needs_current_catalog(&statement) {
        return dispatch(context, statement, freshness, query).await;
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
            None => Box::pin(table::change_rows(context, *change)).await,
        },
        Statement::ShowIndexes => indexes::show_indexes(context),
        Statement::CreateStream { definition, if_not_exists, tag } => {
            Box::pin(create::create_stream(context, *definition, if_not_exists)).await?;
            Ok(QueryResult::done(tag))
        }
        Statement::CreateStreamAs(statement) => {
            Box::pin(create::create_stream_as(context, *statement, &freshness)).await
        }
        Statement::ShowCreate { name } => create::show_create_stream(context, &name),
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
            let of = Some(rights.caller()).filter(|_| !is_operator);
            context.host.kill_query(&id, of).await?;
            Ok(QueryResult::done(CommandTag::KillQuery))
        }
    }
}
