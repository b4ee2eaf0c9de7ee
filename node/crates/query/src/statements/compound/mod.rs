//! Statements that consist of several writes: `MERGE`, and `WITH` that contains writes (ADR 0038).
//!
//! Such a statement is a list of *steps*, which are ordinary statements in one transaction. A step
//! reads the results of earlier ones from memory, and its queries do not see their writes.

pub(super) mod describe;
mod merge;
mod with;

use std::sync::Arc;

use alluvium_formats::rows::own_bytes;
use alluvium_sql::error::{SqlError, SqlState};
use alluvium_sql::parser::tag::CommandTag;
use alluvium_sql::parser::with_writes::shares_volatile_rows;
use alluvium_sql::parser::{Read, Statement};
use arrow::array::RecordBatch;
use arrow::compute::concat_batches;
use datafusion::execution::memory_pool::{MemoryConsumer, MemoryReservation};
use datafusion::sql::parser::Statement as Parsed;
use datafusion::sql::sqlparser::ast;
use futures::future::BoxFuture;
use futures::{FutureExt, TryStreamExt};

use self::merge::{MergeStep, Tally};
use super::transaction::atomically;
use crate::context::{Context, QueryResult, in_memory, staging};
use crate::host::Freshness;

/// The most times that a `MERGE` starts over because other transactions have changed its matches.
const ATTEMPTS_MAX: usize = 20;

struct Step {
    statement: Statement,
    /// The table of the schema `_target` in which later steps find the result.
    result: Option<String>,
    merge: Option<MergeStep>,
}

pub(crate) fn is_compound(statement: &ast::Statement) -> bool {
    matches!(statement, ast::Statement::Merge(_) | ast::Statement::Query(_))
}

fn steps(context: &Context, statement: &ast::Statement) -> Result<Vec<Step>, SqlError> {
    match statement {
        ast::Statement::Merge(merge) => merge::steps(context, merge),
        ast::Statement::Query(query) => with::steps(context, query),
        _ => Err(SqlError::internal("the statement has no steps")),
    }
}

/// Runs a statement for which [`is_compound`] is true.
pub(crate) fn run<'a>(
    context: &'a Context,
    statement: &'a ast::Statement,
) -> BoxFuture<'a, Result<QueryResult, SqlError>> {
    Box::pin(
        async move { atomically(context, &|context| attempt(context, statement).boxed()).await },
    )
}

/// Returns the statement of a query that needs steps, so that a volatile `WITH` query runs once.
pub(super) fn with_shared_rows(read: &Read) -> Option<&ast::Statement> {
    let Parsed::Statement(statement) = &read.statement else { return None };
    matches!(&**statement, ast::Statement::Query(query) if shares_volatile_rows(query))
        .then_some(&**statement)
}

/// Runs the result of [`with_shared_rows`], which needs no transaction.
pub(super) fn read<'a>(
    context: &'a Context,
    statement: &'a ast::Statement,
) -> BoxFuture<'a, Result<QueryResult, SqlError>> {
    Box::pin(async move {
        let result = run_steps(context.clone(), statement).await?;
        result.ok_or_else(|| SqlError::internal("a query has started over"))
    })
}

async fn attempt(
    mut context: Context,
    statement: &ast::Statement,
) -> Result<QueryResult, SqlError> {
    let (Some(_), Some(transaction)) = (staging::open(&context)?, context.transaction.clone())
    else {
        return Err(SqlError::unsupported(
            "MERGE and writes inside WITH need transactions, which begin once every node is \
             upgraded and none sets hold_cluster_version: use INSERT … ON CONFLICT, or separate \
             statements",
        ));
    };
    let start = Arc::new(transaction.savepoint());
    context.statement_start = Some(Arc::clone(&start));
    for _ in 0..ATTEMPTS_MAX {
        match Box::pin(run_steps(context.clone(), statement)).await {
            Ok(Some(result)) => return Ok(result),
            outcome => {
                // After some errors, the caller too runs the statement again.
                transaction.roll_back_to(&start);
                outcome?;
            }
        }
    }
    let reason = "the rows that MERGE matches keep changing; lock them first with FOR UPDATE";
    Err(SqlError::unavailable(reason).with_state(SqlState::SerializationFailure))
}

/// Returns `None` if the statement must start over.
async fn run_steps(
    mut context: Context,
    statement: &ast::Statement,
) -> Result<Option<QueryResult>, SqlError> {
    let memory =
        MemoryConsumer::new("the rows of MERGE or WITH").register(&context.runtime().memory_pool);
    let mut tally = Tally::default();
    let mut notices = Vec::new();
    let mut last = QueryResult::done(CommandTag::Select);
    for step in steps(&context, statement)? {
        last = Box::pin(super::dispatch(&context, step.statement, Freshness::Linearizable, None))
            .await?;
        notices.append(&mut last.notices);

        // The last result is computed here too, so that an error in it undoes the writes.
        let rows = collect(&mut last, &memory).await?;
        if let Some(merge) = &step.merge {
            if !tally.add(&context, merge, &rows, last.tag)? {
                return Ok(None);
            }
            last = if matches!(merge, MergeStep::Returning) {
                QueryResult::of(rows.clone(), tally.tag())
            } else {
                QueryResult::done(tally.tag())
            };
        }
        if let Some(name) = step.result {
            context.subquery_results.insert(name, in_memory(rows)?);
        } else if step.merge.is_none() && rows.num_rows() != 0 {
            last.batches = crate::output::ready(vec![rows]);
        }
    }
    notices.dedup();
    Ok(Some(QueryResult { notices, ..last }))
}

/// Takes all rows of a result.
async fn collect(
    result: &mut QueryResult,
    memory: &MemoryReservation,
) -> Result<RecordBatch, SqlError> {
    let mut stream = std::mem::replace(&mut result.batches, crate::output::ready(Vec::new()));
    let mut batches = Vec::new();
    while let Some(batch) = stream.try_next().await? {
        memory.try_grow(own_bytes(&batch))?;
        batches.push(batch);
    }
    Ok(concat_batches(&result.schema, &batches)?)
}
