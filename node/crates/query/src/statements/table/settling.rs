//! Settles a table that has gained partitions (ADR 0032).
//!
//! A row is *stray* while its last event is in an ancestor of its key's partition. Writing it
//! again, unchanged, frees the logs of both from each other.

use std::sync::Arc;
use std::time::Duration;

use alluvium_core::meta::access::caller::Caller;
use alluvium_core::stream::{Frontier, Stream};
use alluvium_dataflow::ranges::ends;
use alluvium_formats::columns::PARTITION;
use alluvium_formats::rows::partitions_of;
use alluvium_sql::error::SqlError;
use arrow::array::{AsArray, RecordBatch};
use arrow::compute::filter_record_batch;
use arrow::datatypes::Int32Type;
use futures::{StreamExt, TryStreamExt, stream};

use crate::context::Context;
use crate::events::{Keys, Marks, marked};
use crate::host::Freshness;
use crate::host::transactions::{Commit, LockOptions, PendingWrite};
use crate::integers::to_i32;
use crate::statements::transaction::locks;

/// The rows of one transaction. Other writers of these rows wait for it.
const ROWS_AT_ONCE: usize = 2_048;

/// The wait for a lock ends before any search for deadlocks, whose victim could be a client.
const LOCKING: LockOptions = LockOptions {
    timeout: Some(Duration::from_millis(100)),
    delays_upserts: Duration::from_secs(2),
};

/// The wait for the rows of a client's batch. Its own Kafka transaction may have locked them.
const KEY_WAIT_MAX: Duration = Duration::from_secs(2);

/// Moves all stray rows, and returns a frontier that has none. After a failure, fewer remain.
pub(super) async fn settle(context: &Context, table: &Arc<Stream>) -> Result<Frontier, SqlError> {
    let rows = context.rows_table(table)?;
    let pins = context.pin_sources(&rows.plan, &Freshness::Linearizable).await?;
    let reading = context.read_reached(&rows, context.reach(&rows, &pins).await?, &pins).await?;
    let (_, slices) = reading.begin(0, vec![rows.plan.graph.output.all()]).await?;

    // A row that a client has locked holds up only its own batch.
    let mut outcome = Ok(());
    let mut batches = stream::iter(slices).flatten();
    while let Some(batch) = batches.try_next().await? {
        let events = strays(table, &batch)?;
        for first in (0..events.num_rows()).step_by(ROWS_AT_ONCE) {
            let part = events.slice(first, ROWS_AT_ONCE.min(events.num_rows() - first));
            outcome = outcome.and(write_again(context, table, &part, LOCKING).await);
        }
    }
    outcome?;
    Ok(ends(&context.host.pin(table, &Freshness::Linearizable).await?))
}

/// Moves the stray rows that have the keys of some events, so that those can name their versions.
pub(super) async fn settle_keys(
    context: &Context,
    table: &Arc<Stream>,
    events: &RecordBatch,
) -> Result<(), SqlError> {
    if !table.definition.is_unsettled() {
        return Ok(());
    }
    let keys = Keys::of(table, events)?;
    let (rows, _) = locks::committed_rows(context, table, &keys, &Freshness::Linearizable).await?;
    write_again(
        context,
        table,
        &strays(table, &rows)?,
        LockOptions { timeout: Some(KEY_WAIT_MAX), ..LOCKING },
    )
    .await
}

/// Locks the keys of some events, and writes those of their rows that are still stray.
async fn write_again(
    context: &Context,
    table: &Arc<Stream>,
    events: &RecordBatch,
    options: LockOptions,
) -> Result<(), SqlError> {
    if events.num_rows() == 0 {
        return Ok(());
    }
    let open = context.host.open_transaction(&Caller::Unrestricted);
    let open = open.ok_or_else(|| SqlError::internal("a table has grown without transactions"))?;
    let locked_at = locks::lock(context, open.as_ref(), table, events, options).await?;
    let freshness = Freshness::AtLeast(vec![(table.id, locked_at)]);
    let (rows, _) =
        locks::committed_rows(context, table, &Keys::of(table, events)?, &freshness).await?;
    let write = PendingWrite { stream: Arc::clone(table), events: vec![strays(table, &rows)?] };
    match open.commit(vec![write], &[]).await? {
        Commit::Done(_) => Ok(()),
        Commit::Retry => {
            Err(SqlError::unavailable("rows could not move to their new partition; try again"))
        }
    }
}

/// Returns the events that write the stray ones of some stored rows.
fn strays(table: &Stream, rows: &RecordBatch) -> Result<RecordBatch, SqlError> {
    let events = marked(table, rows.columns(), Marks::default())?;
    let present = rows[PARTITION].as_primitive::<Int32Type>().values();
    let routed = partitions_of(&table.definition, &events, 0).into_iter();
    let is_stray = routed.zip(present).map(|(routed, present)| Some(*present < to_i32(routed)));
    Ok(filter_record_batch(&events, &is_stray.collect())?)
}
