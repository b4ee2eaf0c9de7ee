//! Execution of `INSERT`, `UPDATE` and `DELETE` on a table.
//!
//! A statement reads the rows that it changes and computes all their new values before it writes
//! any. Each event names the version that was read, and has no effect if another writer came first.
//! The statement finds those events in the log, and does the work for their keys again. Every row
//! therefore changes atomically, and no lock spans nodes. There is no atomicity across rows.
//!
//! `statements` reduces each statement to queries, `attempt` runs them, and `write` appends
//! what `events` builds. `returning` evaluates `RETURNING`, and `describe` plans the queries
//! without running them. `guard` writes the events of a restricted client in the same way.

mod attempt;
pub(crate) mod compaction;
pub mod describe;
pub(crate) mod events;
pub(crate) mod guard;
mod returning;
pub(crate) mod statements;
mod write;

use std::sync::Arc;

use alluvium_core::ids::ViewId;
use alluvium_core::stream::{Frontier, Stream};
use alluvium_sql::error::{ErrorKind, SqlError};
use arrow::array::{BooleanArray, RecordBatch};
use arrow::compute::{concat_batches, filter_record_batch, not};
use datafusion::execution::memory_pool::{MemoryConsumer, MemoryReservation};
use datafusion::sql::sqlparser::ast;

use self::attempt::{Attempts, Prepared};
use self::returning::Returning;
use self::statements::{Change, Verb};
use crate::context::{Context, QueryResult};

/// The effect of a statement so far.
#[derive(Default)]
struct Progress {
    /// The rows that were changed, in the log schema.
    rows: Vec<RecordBatch>,
    /// The results of a row-wise `RETURNING` list for those rows.
    returned: Vec<RecordBatch>,
    frontier: Frontier,
}

impl Progress {
    fn count(&self) -> u64 {
        self.rows.iter().map(|rows| rows.num_rows() as u64).sum()
    }
}

pub(crate) async fn insert_rows(
    context: &Context,
    table: Arc<Stream>,
    insert: ast::Insert,
    names_hidden: bool,
) -> Result<QueryResult, SqlError> {
    run_change(context, statements::insertion(context, table, insert, names_hidden)?).await
}

/// Runs `UPDATE` or `DELETE`.
pub(crate) async fn change_rows(
    context: &Context,
    statement: ast::Statement,
) -> Result<QueryResult, SqlError> {
    run_change(context, statements::alteration(context, statement)?).await
}

async fn run_change(context: &Context, change: Change) -> Result<QueryResult, SqlError> {
    let returning = Box::pin(returning::returning(context, &change)).await?;
    let returning = returning.as_ref();
    let memory = MemoryConsumer::new("the changed rows").register(&context.runtime().memory_pool);
    let carried = returning.map(Returning::carried).unwrap_or_default();
    let mut attempts = Attempts::new(context, &change, &memory, carried);
    let mut progress = Progress::default();
    let outcome = async {
        Box::pin(write_all(context, &change, returning, &memory, &mut attempts, &mut progress))
            .await?;
        let Some(returning) = returning else { return Ok(None) };
        Box::pin(self::returned(context, &change, returning, &memory, &progress)).await.map(Some)
    };
    let returned = outcome.await.map_err(|error| match error.kind() {
        // These errors would make the engine run the whole statement again.
        ErrorKind::NotFound | ErrorKind::Denied if progress.count() != 0 => {
            SqlError::unavailable(error).after_rows(progress.count())
        }
        _ => error.after_rows(progress.count()),
    })?;
    let count = progress.count();
    let as_of = vec![(change.table.definition.name.clone(), progress.frontier)];
    let tag = change.verb.tag(count);
    let result = match returned {
        Some(rows) => QueryResult::of(rows, tag),
        None if change.verb == Verb::Insert => QueryResult::inserted(count, Vec::new())?,
        None => QueryResult::done(tag),
    };
    Ok(QueryResult { tag, as_of, notices: attempts.notices, ..result })
}

/// Writes the rows of a statement, and again those that meet another writer's.
async fn write_all(
    context: &Context,
    change: &Change,
    returning: Option<&Returning>,
    memory: &MemoryReservation,
    attempts: &mut Attempts<'_>,
    progress: &mut Progress,
) -> Result<(), SqlError> {
    let table = &change.table;
    let mut retry_permit = None;
    loop {
        // Compute the remaining rows from the current state of the table.
        let prepared = attempts.prepare().await?;
        // Every list runs before the write, which an error in it must prevent.
        let mut results = None;
        if let Some(returning) = returning {
            let all =
                Box::pin(returning::evaluate_list(context, returning, &prepared, memory)).await?;
            results = returning.is_row_wise.then_some(all);
        }

        // Append one event for each row, conditional on the version that was read.
        let Prepared { rows, read_at, .. } = prepared;
        let events = match change.verb {
            Verb::Delete => events::deleting(table, &rows)?,
            Verb::Insert | Verb::Update => rows.clone(),
        };
        let applied =
            write::write_events(context, table, &events, &read_at, &mut progress.frontier).await?;
        let applied = BooleanArray::from(applied);
        progress.rows.push(filter_record_batch(&rows, &applied)?);
        if let Some(results) = results {
            progress.returned.push(returning::of_applied(results, &applied)?);
        }
        if applied.false_count() == 0 {
            return Ok(());
        }

        // Another writer changed some rows first. Only those are computed again.
        attempts.keep_only(&filter_record_batch(&rows, &not(&applied)?)?)?;
        if retry_permit.is_none() {
            // Statements that all try again at once would mostly fail again.
            let retries =
                Arc::clone(&context.dataflows()?.copy(ViewId::of_table(table.id), 0).retries);
            retry_permit = Some(retries.lock_owned().await);
        }
    }
}

/// Returns the result of the `RETURNING` list, once all rows are written.
async fn returned(
    context: &Context,
    change: &Change,
    returning: &Returning,
    memory: &MemoryReservation,
    progress: &Progress,
) -> Result<RecordBatch, SqlError> {
    if let Some(first) = progress.returned.first() {
        return Ok(concat_batches(first.schema_ref(), &progress.returned)?);
    }
    // The list summarizes the rows, and only those that took effect may count.
    let rows = concat_batches(&events::log_schema(&change.table), &progress.rows)?;
    returning::evaluate_list(
        context,
        returning,
        &Prepared::plain(rows, Frontier::default())?,
        memory,
    )
    .await
}
