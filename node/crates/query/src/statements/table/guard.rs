//! Applies privileges and policies to events that a client appends without SQL.
//!
//! An event of a table replaces or deletes the row with its key, whatever that row is. For a
//! restricted caller the rows are therefore read first, and each event is made conditional on the
//! version that was checked. An event that meets another writer's is checked and written again.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;

use alluvium_core::ids::{Offset, PartitionNumber};
use alluvium_core::meta::access::{Privilege, RowCommand};
use alluvium_core::schema::table::{DELETED, NO_ROW, NO_VERSION};
use alluvium_core::stream::{Frontier, Stream};
use alluvium_formats::columns::OFFSET;
use alluvium_formats::rows::partitions_of;
use alluvium_sql::error::SqlError;
use arrow::array::{AsArray, BooleanArray, Int64Array, RecordBatch, UInt64Array};
use arrow::compute::{filter_record_batch, take_record_batch};
use arrow::datatypes::Int64Type;
use futures::FutureExt;
use futures::future::BoxFuture;

use super::settling;
use super::write::AppendedRows;
use crate::context::Context;
use crate::events::Keys;
use crate::host::Freshness;
use crate::integers::to_i64;
use crate::statements::table::write;
use crate::statements::transaction::commit::present;
use crate::statements::transaction::locks;
use crate::views::dataflow::tables::event_columns;

/// The most times that an event is written again. In each round, some writer of its row succeeds.
const ROUNDS_MAX: usize = 256;

/// Events that the caller may append.
#[derive(Debug)]
pub struct CheckedEvents {
    /// The events in the log schema, as many as were given and in their order.
    pub events: RecordBatch,
    /// The frontier at which the rows of a table were read.
    read_at: Frontier,
    /// For the last event of each key, the version of its row there. Others have [`NO_VERSION`].
    versions: Vec<i64>,
}

/// One event of a table, and the stored row with its key.
struct Write {
    command: RowCommand,
    event: u64,
    stored: Option<u64>,
}

/// The part of the engine's interface that guards appends.
pub(crate) trait GuardAppends {
    fn check_events<'a>(
        &'a self,
        stream: &'a Arc<Stream>,
        events: RecordBatch,
        skipped: &'a [PartitionNumber],
    ) -> BoxFuture<'a, Result<CheckedEvents, SqlError>>;

    fn settle_events<'a>(
        &'a self,
        table: &'a Arc<Stream>,
        checked: CheckedEvents,
        appended: &'a [(PartitionNumber, Range<Offset>)],
    ) -> BoxFuture<'a, Result<Frontier, SqlError>>;
}

impl GuardAppends for Context {
    fn check_events<'a>(
        &'a self,
        stream: &'a Arc<Stream>,
        events: RecordBatch,
        skipped: &'a [PartitionNumber],
    ) -> BoxFuture<'a, Result<CheckedEvents, SqlError>> {
        async move {
            if stream.definition.schema.is_table() && events.num_rows() != 0 {
                Box::pin(settling::settle_keys(self, stream, &events)).await?;
                return check_table_events(self, stream, &events, skipped).await;
            }
            self.check_new_rows(stream, RowCommand::Insert, &events).await?;
            Ok(CheckedEvents { events, read_at: Frontier::default(), versions: Vec::new() })
        }
        .boxed()
    }

    fn settle_events<'a>(
        &'a self,
        table: &'a Arc<Stream>,
        checked: CheckedEvents,
        appended: &'a [(PartitionNumber, Range<Offset>)],
    ) -> BoxFuture<'a, Result<Frontier, SqlError>> {
        async move {
            let present = present(self, table.id).unwrap_or_else(|| Arc::clone(table));
            let mut applied = outcomes(self, table, &present, &checked, appended).await?;
            let has_split = present.definition.routing() != table.definition.routing();
            if has_split {
                locks::check_present(self, table).await?;
            }
            let table = if has_split { &present } else { table };
            let mut events = checked.events;
            let mut written = Frontier::default();
            for _ in 0..ROUNDS_MAX {
                if !applied.contains(&false) {
                    return Ok(written);
                }
                let is_left = BooleanArray::from_iter(applied.iter().map(|applied| Some(!applied)));
                let left = filter_record_batch(&events, &is_left)?;
                Box::pin(settling::settle_keys(self, table, &left)).await?;
                let again = check_table_events(self, table, &left, &[]).await?;
                events = again.events;
                applied =
                    write::write_events(self, table, &events, &again.read_at, &mut written).await?;
            }
            Err(SqlError::in_doubt("other writers keep changing the same rows"))
        }
        .boxed()
    }
}

/// Returns false for each appended event that had no effect, and should have had one.
async fn outcomes(
    context: &Context,
    table: &Arc<Stream>,
    present: &Stream,
    checked: &CheckedEvents,
    appended: &[(PartitionNumber, Range<Offset>)],
) -> Result<Vec<bool>, SqlError> {
    let CheckedEvents { events, read_at, versions } = checked;
    let mut applied = vec![true; events.num_rows()];
    let partitions = partitions_of(&table.definition, events, 0);

    // The events that were routed again after a split had no effect.
    let mut appended = appended.to_vec();
    let known = table.definition.schema.partitioning().splits.len();
    if let Some(splits) = present.definition.schema.partitioning().splits.get(known) {
        appended.retain(|(partition, range)| {
            splits.get(partition.0 as usize).is_some_and(|split| range.start < *split)
        });
        for (row, own) in partitions.iter().enumerate() {
            applied[row] = appended.iter().any(|(partition, _)| partition == own);
        }
    }
    for (partition, range) in &appended {
        let own = (0..).zip(&partitions).filter(|(_, own)| *own == partition);
        let rows: Vec<u64> = own.map(|(row, _)| row).collect();
        let offsets = Vec::from_iter((range.start.0..range.end.0).map(Offset));
        if rows.len() != offsets.len() {
            // The producer has used this sequence for another batch.
            continue;
        }
        if range.start < read_at.0.get(partition).copied().unwrap_or_default() {
            // The batch was sent before, and its sender may not have seen the end. A row that
            // is older than its event shows that the event had no effect.
            for (row, offset) in rows.iter().zip(offsets) {
                let row = *row as usize;
                applied[row] = !(0..to_i64(offset)).contains(&versions[row]);
            }
            continue;
        }
        let part = AppendedRows { partition: *partition, rows: &rows, offsets: &offsets };
        for row in write::superseded_rows(context, table, events, part, read_at).await? {
            applied[row] = false;
        }
    }
    Ok(applied)
}

/// Checks events whose keys the caller's transaction has locked. Returns the last one of each key,
/// with the version that it was checked against.
pub(crate) async fn check_locked_events(
    context: &Context,
    table: &Arc<Stream>,
    events: &RecordBatch,
) -> Result<RecordBatch, SqlError> {
    let checked = check_table_events(context, table, events, &[]).await?;
    let is_last = checked.versions.iter().map(|version| Some(*version != NO_VERSION));
    Ok(filter_record_batch(&checked.events, &is_last.collect())?)
}

async fn check_table_events(
    context: &Context,
    table: &Arc<Stream>,
    events: &RecordBatch,
    skipped: &[PartitionNumber],
) -> Result<CheckedEvents, SqlError> {
    // Read the rows that have the events' keys.
    let keys = Keys::of(table, events)?;
    let (stored, read_at) =
        locks::current_rows(context, table, &keys, &Freshness::Linearizable).await?;
    let stored_keys = Keys::of(table, &stored)?;
    let stored_rows: HashMap<&[u8], u64> = stored_keys.iter().zip(0..).collect();

    // Find out what each event does. Of the events for one key, only the last takes effect.
    let partitions = partitions_of(&table.definition, events, 0);
    let deletes = events[DELETED].as_boolean().iter();
    let mut writes = Vec::new();
    let mut lasts = HashMap::new();
    for (event, (key, deletes)) in keys.iter().zip(deletes).enumerate() {
        let stored = stored_rows.get(key).copied();
        let is_repeated = lasts.insert(key, (event, stored)).is_some();
        if skipped.contains(&partitions[event]) {
            continue;
        }
        let command = if deletes == Some(true) {
            RowCommand::Delete
        } else if is_repeated || stored.is_some() {
            RowCommand::Update
        } else {
            RowCommand::Insert
        };
        writes.push(Write { command, event: event as u64, stored });
    }
    check_writes(context, table, &writes, events, &stored).await?;

    // Name the version that each event was checked against.
    let offsets = stored[OFFSET].as_primitive::<Int64Type>();
    let mut versions = vec![NO_VERSION; events.num_rows()];
    for (event, stored) in lasts.into_values() {
        versions[event] = stored.map_or(NO_ROW, |row| offsets.value(row as usize));
    }
    let replaces = versions.iter().zip(&partitions).map(|(version, partition)| {
        if skipped.contains(partition) { NO_VERSION } else { *version }
    });
    let mut columns = events.columns().to_vec();
    columns[event_columns(table).replaces] = Arc::new(Int64Array::from_iter_values(replaces));
    Ok(CheckedEvents { events: RecordBatch::try_new(events.schema(), columns)?, read_at, versions })
}

async fn check_writes(
    context: &Context,
    table: &Stream,
    writes: &[Write],
    events: &RecordBatch,
    stored: &RecordBatch,
) -> Result<(), SqlError> {
    let rights = context.rights();
    let name = &table.definition.name;
    for (command, privilege, cause) in [
        (RowCommand::Insert, Privilege::Insert, ""),
        (RowCommand::Update, Privilege::Update, ", and a row with one of these keys exists"),
        (RowCommand::Delete, Privilege::Delete, ""),
    ] {
        let own = Vec::from_iter(writes.iter().filter(|write| write.command == command));
        if own.is_empty() {
            continue;
        }
        let allowed = rights.on_table(privilege, name);
        allowed.map_err(|refused| SqlError::from(refused).with_suffix(cause))?;
        if rights.has_unchecked_writes(name) {
            continue;
        }
        let old = UInt64Array::from_iter_values(own.iter().filter_map(|write| write.stored));
        context.check_existing_rows(table, command, &take_record_batch(stored, &old)?).await?;
        if command != RowCommand::Delete {
            let new = UInt64Array::from_iter_values(own.iter().map(|write| write.event));
            context.check_new_rows(table, command, &take_record_batch(events, &new)?).await?;
        }
    }
    Ok(())
}
