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
use alluvium_core::slice::Slice;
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

use super::settling;
use crate::context::Context;
use crate::events::{Marks, log_schema, marked};
use crate::host::{Freshness, PartitionPin};
use crate::integers::{to_i32, to_i64};
use crate::statements::table::{temporal_readers, write};
use crate::statements::transaction::locks;
use crate::views::dataflow::read::table::RowsTable;
use crate::views::dataflow::tables::event_columns;

/// The part of the engine's interface that compacts tables.
pub(crate) trait Compact {
    fn settle<'a>(&'a self, table: &'a Arc<Stream>) -> BoxFuture<'a, Result<Frontier, SqlError>>;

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
    fn settle<'a>(&'a self, table: &'a Arc<Stream>) -> BoxFuture<'a, Result<Frontier, SqlError>> {
        settling::settle(self, table).boxed()
    }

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
    // A change log has no rows. A snapshot of a parent must not have rows that belong to a child.
    if !table.definition.schema.is_table() || table.definition.is_unsettled() {
        return Ok(());
    }

    // A snapshot behind a source's gate would stay unseen, and be written again in each round.
    for source in context.host.foreign().values() {
        if source.replication.closed_gates().any(|(name, _)| *name == table.definition.name) {
            return Ok(());
        }
    }

    let whole = context.rows_table(table)?;
    let Some(count) = context.divided_into(&whole.plan) else {
        return compact_copy(context, &whole, partitions, now).await;
    };
    if count != table.definition.partitions {
        return Ok(());
    }
    for &partition in partitions {
        let plan = whole.plan.of_shard(Slice { count, partition }.shard())?;
        compact_copy(context, &RowsTable::new(Arc::clone(&whole.view), plan), &[partition], now)
            .await?;
    }
    Ok(())
}

/// Compacts partitions whose rows are in one copy on this node.
async fn compact_copy(
    context: &Context,
    rows: &RowsTable,
    partitions: &[PartitionNumber],
    now: Time,
) -> Result<(), SqlError> {
    let table = &rows.plan.streams[0];
    let Some(options) = table.definition.schema.table() else { return Ok(()) };

    // Begin two reads of the same state: one counts the rows, and the other copies them.
    let held = context.local_snapshot(rows, &Freshness::Linearizable).await?;
    let begin = || begin_all(Arc::clone(&rows.plan), held.store.clone());
    let counted = begin().await;
    let copied = begin().await;
    let frontier = held.progress.frontiers[&table.id].clone();
    drop(held);

    // Trim each log to its last snapshot that is older than the history. A log with a younger
    // snapshot waits for that one, so only a log without any can need a new one.
    let mut events = BTreeMap::new();
    let exact = Freshness::AsOf(vec![(table.id, frontier.clone())]);
    let pins = context.host.pin_slices(table, &[Slice::of_shard(rows.plan.shard)], &exact).await?;
    for pin in pins.into_iter().filter(|pin| partitions.contains(&pin.partition)) {
        let partition = pin.partition;
        let holds_up_child = table.definition.splits_of(partition).any(|split| pin.start < split);
        let survey = survey_log(context, table, pin).await?;
        let mut snapshots = survey.snapshots.iter();
        if let Some((start, at)) = snapshots.rfind(|(_, at)| at.after(options.history) <= now) {
            if has_trimmed_ancestors(context, table, partition).await?
                && let Some(checked) =
                    temporal_readers::allow_compaction(context, table, *at).await?
            {
                context.host.trim(table, partition, *start, checked).await?;
            }
        } else if survey.snapshots.is_empty() && holds_up_child {
            events.insert(partition, u64::MAX);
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

/// Returns true if no other log has an earlier row of the partition's keys. That would come back if
/// the event that deleted it were gone.
async fn has_trimmed_ancestors(
    context: &Context,
    table: &Stream,
    partition: PartitionNumber,
) -> Result<bool, SqlError> {
    for (ancestor, split) in Vec::from_iter(table.definition.ancestors(partition)) {
        let slice = Slice { count: table.definition.partitions, partition: ancestor };
        if context.host.pin_slices(table, &[slice], &Freshness::Linearizable).await?[0].start
            < split
        {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Counts the events of a partition, and finds its complete snapshots.
async fn survey_log(
    context: &Context,
    table: &Arc<Stream>,
    pin: PartitionPin,
) -> Result<Survey, SqlError> {
    let start = pin.start;
    // A log never starts at a split. A reader that stands there could not tell that rows have left.
    let splits = Vec::from_iter(table.definition.splits_of(pin.partition));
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
                Some(offset) if start < offset && !splits.contains(&offset) => {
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
