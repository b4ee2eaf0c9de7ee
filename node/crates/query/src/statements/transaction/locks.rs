//! Locks rows of a table, and finds those that have changed since they were read.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use alluvium_core::ids::PartitionNumber;
use alluvium_core::schema::table::{NO_ROW, REPLACES};
use alluvium_core::stream::{Frontier, Stream};
use alluvium_formats::columns::{OFFSET, PARTITION};
use alluvium_formats::rows::key_hashes;
use alluvium_sql::error::SqlError;
use arrow::array::{AsArray, BooleanArray, RecordBatch};
use arrow::datatypes::{Int32Type, Int64Type};

use crate::context::stored::Found;
use crate::context::{Context, keyed_rows};
use crate::events::Keys;
use crate::host::transactions::{LockOptions, OpenTransaction};
use crate::host::{Freshness, HostError};
use crate::integers::to_i64;
use crate::transaction::overlay;

/// Returns the options with which a statement locks rows.
pub(crate) fn options(context: &Context) -> LockOptions {
    let transaction = context.transaction.as_ref();
    let delays_upserts = transaction.map_or(Duration::ZERO, |it| it.delays_upserts);
    LockOptions { timeout: context.settings.lock_timeout, delays_upserts }
}

/// Locks the keys of events in the log schema. Returns a frontier that includes all changes to
/// their rows.
pub(crate) async fn lock(
    context: &Context,
    open: &dyn OpenTransaction,
    table: &Arc<Stream>,
    events: &RecordBatch,
    options: LockOptions,
) -> Result<Frontier, SqlError> {
    if events.num_rows() == 0 {
        return Ok(Frontier::default());
    }
    let keys = table.definition.partition_by.iter().map(|key| Arc::clone(events.column(*key)));
    lock_hashes(context, open, table, key_hashes(&Vec::from_iter(keys)), options).await
}

/// Like [`lock`], but takes the hashes of the keys.
pub(crate) async fn lock_hashes(
    context: &Context,
    open: &dyn OpenTransaction,
    table: &Arc<Stream>,
    hashes: Vec<u64>,
    options: LockOptions,
) -> Result<Frontier, SqlError> {
    let locked = open.lock(table, hashes, options).await?;
    if table.definition.schema.version() < locked.schema_version {
        check_present(context, table).await?;
    }
    Ok(locked.frontier)
}

/// Checks, after rows were read, that no node had given their table other columns. Writing the
/// rows again would otherwise lose the values of a new column.
pub(crate) async fn check_present(context: &Context, table: &Stream) -> Result<(), SqlError> {
    context.host.catch_up().await?;
    let name = &table.definition.name;
    let schema = &table.definition.schema;
    let is_same = context.host.catalog().get(name).is_some_and(|present| {
        let now = &present.definition.schema;
        (present.id, now.columns(), now.stored_columns())
            == (table.id, schema.columns(), schema.stored_columns())
            && now.constraints() == schema.constraints()
    });
    if is_same { Ok(()) } else { Err(HostError::StreamChanged { name: name.clone() }.into()) }
}

/// Returns the rows with some keys, with their hidden columns, as the statement's transaction sees
/// them. Also returns the frontier at which they were read.
pub(crate) async fn current_rows(
    context: &Context,
    table: &Arc<Stream>,
    keys: &Keys,
    freshness: &Freshness,
) -> Result<(RecordBatch, Frontier), SqlError> {
    let (mut rows, frontier) = committed_rows(context, table, keys, freshness).await?;
    if let Some(transaction) = &context.transaction
        && let Some(own) = transaction.read(table, |buffer| overlay::rows(buffer, keys, &rows))?
    {
        rows = own;
    }
    Ok((rows, frontier))
}

/// Like [`current_rows`], but without the writes of the transaction.
pub(crate) async fn committed_rows(
    context: &Context,
    table: &Arc<Stream>,
    keys: &Keys,
    freshness: &Freshness,
) -> Result<(RecordBatch, Frontier), SqlError> {
    // A write is not planned again if a node fails during its read, so the read is repeated.
    match read_committed(context, table, keys, freshness).await {
        Err(error) if error.is_lost_lease() => {
            Box::pin(read_committed(context, table, keys, freshness)).await
        }
        outcome => outcome,
    }
}

async fn read_committed(
    context: &Context,
    table: &Arc<Stream>,
    keys: &Keys,
    freshness: &Freshness,
) -> Result<(RecordBatch, Frontier), SqlError> {
    let plan = context.table_plan(table)?;
    if let Some(found) = Box::pin(keyed_rows::read(context, &plan, keys, freshness)).await? {
        return Ok(found);
    }
    let stored = context.rows_table(table)?;
    let unlimited = (usize::MAX, usize::MAX);
    let found = Box::pin(context.find(&stored, (0, keys.columns.clone()), unlimited, freshness));
    let Found { rows, mut frontiers, .. } = found.await?;
    Ok((rows, frontiers.remove(&table.id).unwrap_or_default()))
}

/// Marks the events whose rows no longer have the version in `_replaces`. The versions were read
/// at `read_at`, and the rows were locked at `locked_at`.
pub(crate) async fn changed_rows(
    context: &Context,
    table: &Arc<Stream>,
    events: &RecordBatch,
    read_at: &Frontier,
    locked_at: Frontier,
) -> Result<BooleanArray, SqlError> {
    let is_read = |(partition, end)| read_at.0.get(partition).is_some_and(|read| end <= read);
    if locked_at.0.iter().all(is_read) {
        return Ok(vec![false; events.num_rows()].into());
    }
    let keys = Keys::of(table, events)?;
    let freshness = Freshness::AtLeast(vec![(table.id, locked_at)]);
    let (rows, _) = current_rows(context, table, &keys, &freshness).await?;
    let found = Keys::of(table, &rows)?;

    let settled_partitions = table.definition.settled_partitions();
    // A row that has moved to a new partition may have got its former offset there.
    let partitions = rows[PARTITION].as_primitive::<Int32Type>().values().iter();
    let versions =
        partitions.zip(rows[OFFSET].as_primitive::<Int64Type>()).map(|(partition, offset)| {
            let partition = PartitionNumber(partition.unsigned_abs());
            let read_end = to_i64(read_at.0.get(&partition).copied().unwrap_or_default());
            offset.filter(|offset| partition.0 < settled_partitions || *offset < read_end)
        });
    let versions: HashMap<&[u8], Option<i64>> = found.iter().zip(versions).collect();
    let read = keys.iter().zip(events[REPLACES].as_primitive::<Int64Type>());
    let has_changed = read.map(|(key, read)| {
        let present = versions.get(key).copied().unwrap_or(Some(NO_ROW));
        Some(read.is_some() && read != present)
    });
    Ok(has_changed.collect())
}
