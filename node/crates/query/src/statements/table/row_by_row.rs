//! Writes the rows of a statement while the cluster version has no transactions, as in an upgrade.
//!
//! Each event names the version that was read, and has no effect if another writer came first. The
//! statement finds those events in the log, and does the work for their keys again. Every row
//! therefore changes atomically, but the statement does not.

use std::sync::Arc;

use alluvium_core::ids::ViewId;
use alluvium_core::stream::Frontier;
use alluvium_sql::error::SqlError;
use arrow::array::{BooleanArray, RecordBatch};
use arrow::compute::{concat_batches, filter_record_batch, not};
use datafusion::execution::memory_pool::MemoryReservation;

use super::attempt::{Attempts, Prepared};
use super::returning::{self, Returning};
use super::statements::{Change, Existing, Verb};
use super::{Written, write};
use crate::context::{Context, staging};
use crate::events;
use crate::statements::transaction::locks;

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

pub(super) async fn write_rows(
    context: &Context,
    change: &Change,
    returning: Option<&Returning>,
    memory: &MemoryReservation,
    attempts: &mut Attempts<'_>,
) -> Result<Written, SqlError> {
    let mut progress = Progress::default();
    let outcome = async {
        Box::pin(write_all(context, change, returning, memory, attempts, &mut progress)).await?;
        let Some(returning) = returning else { return Ok(None) };
        Box::pin(self::returned(context, change, returning, memory, &progress)).await.map(Some)
    };
    let returned = outcome.await.map_err(|error| error.after_rows(progress.count()))?;
    Ok(Written { count: progress.count(), returned, frontier: progress.frontier })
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
        if matches!(change.existing, Existing::Replace(_)) && prepared.rows.num_rows() != 0 {
            locks::check_present(context, table).await?;
        }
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
        staging::record_direct_write(context);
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
