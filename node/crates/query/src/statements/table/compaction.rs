//! Bounds the log of a table, and removes replaced and deleted rows from it.
//!
//! The owner of a partition appends a *snapshot*: all rows as they are at some offset, and an event
//! that ends them ([`alluvium_core::schema::table`]). Once that is older than the table's history,
//! the log starts at the snapshot's offset. Copies that are current ignore snapshots.
//!
//! All that a round needs to know is in the log, so any owner can go on where another has stopped.

use std::collections::BTreeMap;
use std::sync::Arc;

use alluvium_core::ids::{Offset, PartitionNumber};
use alluvium_core::schema::table::{DELETED, SNAPSHOT};
use alluvium_core::stream::{Frontier, Stream};
use alluvium_core::time::Time;
use alluvium_dataflow::rows::{Batches, begin_all};
use alluvium_formats::columns::{APPENDED_AT, OFFSET, PARTITION};
use alluvium_sql::error::SqlError;
use arrow::array::{AsArray, Int32Array, new_null_array};
use arrow::compute::filter_record_batch;
use arrow::compute::kernels::cmp::eq;
use arrow::datatypes::{Int32Type, Int64Type, TimestampMicrosecondType};
use futures::future::BoxFuture;
use futures::{FutureExt, TryStreamExt};

use crate::context::Context;
use crate::events::{Marks, log_schema, marked};
use crate::host::{Freshness, PartitionPin};
use crate::integers::{to_i32, to_i64};
use crate::statements::table::{temporal_readers, write};
use crate::statements::transaction::locks;
use crate::views::dataflow::tables::event_columns;

/// The part of the engine's interface that compacts tables.
pub(crate) trait Compact {
    fn compact<'a>(
        &'a self,
        table: &'a Arc<Stream>,
        partitions: &'a [PartitionNumber],
        now: Time,
    ) -> BoxFuture<'a, Result<(), SqlError>>;
}

/// What the log of a partition holds.
#[derive(Default)]
struct Survey {
    /// The events, apart from those that end a snapshot.
    events: u64,
    /// The complete snapshots after the start of the log, each with the time of its end.
    snapshots: BTreeMap<Offset, Time>,
}

impl Compact for Context {
    fn compact<'a>(
        &'a self,
        table: &'a Arc<Stream>,
        partitions: &'a [PartitionNumber],
        now: Time,
    ) -> BoxFuture<'a, Result<(), SqlError>> {
        compact_owned(self, table, partitions, now).boxed()
    }
}

async fn compact_owned(
    context: &Context,
    table: &Arc<Stream>,
    partitions: &[PartitionNumber],
    now: Time,
) -> Result<(), SqlError> {
    let Some(options) = table.definition.schema.table() else { return Ok(()) };
    // A snapshot behind a source's gate would stay unseen, and be written again in each round.
    for source in context.host.foreign().values() {
        if source.replication.closed_gates().any(|(name, _)| *name == table.definition.name) {
            return Ok(());
        }
    }

    // Begin two reads of the same state: one counts the rows, and the other copies them.
    let rows = context.rows_table(table)?;
    let held = context.local_snapshot(&rows, &Freshness::Linearizable).await?;
    let begin = || begin_all(Arc::clone(&rows.plan), held.store.clone());
    let counted = begin().await;
    let copied = begin().await;
    let frontier = held.progress.frontiers[&table.id].clone();
    drop(held);

    // Trim each log to its last snapshot that is older than the history. A log with a younger
    // snapshot waits for that one, so only a log without any can need a new one.
    let mut events = BTreeMap::new();
    let pins =
        context.host.pin(table, &Freshness::AsOf(vec![(table.id, frontier.clone())])).await?;
    for pin in pins.into_iter().filter(|pin| partitions.contains(&pin.partition)) {
        let partition = pin.partition;
        let survey = survey_log(context, table, pin).await?;
        let mut snapshots = survey.snapshots.iter();
        if let Some((start, at)) = snapshots.rfind(|(_, at)| at.after(options.history) <= now) {
            if let Some(checked) = temporal_readers::allow_compaction(context, table, *at).await? {
                context.host.trim(table, partition, *start, checked).await?;
            }
        } else if survey.snapshots.is_empty() && survey.events != 0 {
            events.insert(partition, survey.events);
        }
    }

    // A partition with as many rows as events has nothing to remove.
    let due = with_obsolete_events(events, counted).await?;
    if !due.is_empty() {
        locks::check_present(context, table).await?;
        write_snapshots(context, table, &due, &frontier, copied).await?;
    }
    Ok(())
}

/// Counts the events of a partition, and finds its complete snapshots.
async fn survey_log(
    context: &Context,
    table: &Arc<Stream>,
    pin: PartitionPin,
) -> Result<Survey, SqlError> {
    let start = pin.start;
    let positions = event_columns(table);
    // The time of the append follows the offset.
    let columns = [positions.deleted, positions.snapshot, positions.offset + 1];
    let mut survey = Survey::default();
    let mut batches = context.log().read(table, &[pin], &columns).await?;
    while let Some(batch) = batches.try_next().await? {
        let snapshots = batch[SNAPSHOT].as_primitive::<Int64Type>();
        let times = batch[APPENDED_AT].as_primitive::<TimestampMicrosecondType>().values();
        for ((snapshot, deleted), time) in
            snapshots.iter().zip(batch[DELETED].as_boolean()).zip(times)
        {
            // The event that ends a snapshot is a deletion that has the snapshot's offset. The one
            // that ends a load has 0 instead, which is after no start.
            let ended = snapshot.filter(|_| deleted == Some(true));
            match ended.map(|offset| Offset(offset.unsigned_abs())) {
                Some(offset) if start < offset => {
                    survey.snapshots.insert(offset, Time(*time));
                }
                Some(_) => {}
                None => survey.events += 1,
            }
        }
    }
    Ok(survey)
}

/// Appends the rows of some partitions as their snapshots at `frontier`.
async fn write_snapshots(
    context: &Context,
    table: &Stream,
    partitions: &[PartitionNumber],
    frontier: &Frontier,
    mut rows: Batches,
) -> Result<(), SqlError> {
    let snapshot = |partition| frontier.0.get(partition).copied().map(to_i64);

    // Append each row to its own partition, with the offset of the event that it repeats.
    while let Some(batch) = rows.try_next().await? {
        for partition in partitions {
            let own = eq(&batch[PARTITION], &Int32Array::new_scalar(to_i32(*partition)))?;
            let own = filter_record_batch(&batch, &own)?;
            let replaces = Some(Arc::clone(&own[OFFSET]));
            let marks = Marks { deletes: false, replaces, snapshot: snapshot(partition) };
            let events = marked(table, own.columns(), marks)?;
            write::append_pieces(context, table, *partition, events, &mut Vec::new()).await?;
        }
    }

    // End the snapshots only now, so that no log is trimmed to one that was interrupted.
    let nulls = Vec::from_iter(
        log_schema(table).fields().iter().map(|field| new_null_array(field.data_type(), 1)),
    );
    for partition in partitions {
        let end = marked(
            table,
            &nulls,
            Marks { deletes: true, replaces: None, snapshot: snapshot(partition) },
        )?;
        context.host.append_to(table, *partition, end).await?;
    }
    Ok(())
}

/// Returns the partitions that have fewer rows than `events`.
async fn with_obsolete_events(
    mut events: BTreeMap<PartitionNumber, u64>,
    mut rows: Batches,
) -> Result<Vec<PartitionNumber>, SqlError> {
    while !events.is_empty()
        && let Some(batch) = rows.try_next().await?
    {
        for partition in batch[PARTITION].as_primitive::<Int32Type>().values() {
            let left = events.entry(PartitionNumber(partition.unsigned_abs()));
            left.and_modify(|left| *left = left.saturating_sub(1));
        }
    }
    Ok(events.into_iter().filter(|(_, left)| *left != 0).map(|(partition, _)| partition).collect())
}
