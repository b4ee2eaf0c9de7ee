//! Computes from the log of a table the rows that it had, or its net changes since a frontier.
//!
//! A query sorts the [events](alluvium_core::schema::table) by key and version, spilling if
//! necessary. [`Replay`] then applies the events of one key after another:
//!
//! ```text
//! changes = Σ (row of k at the cut − row of k at `since`)     over all keys k
//! ```

use std::sync::Arc;

use alluvium_core::ids::{Offset, PartitionNumber};
use alluvium_core::schema::table::{DELETED, NO_ROW, REPLACES, SNAPSHOT, takes_effect};
use alluvium_core::stream::{Frontier, Stream};
use alluvium_formats::columns::{APPENDED_AT, OFFSET, PARTITION};
use alluvium_sql::error::SqlError;
use alluvium_views::dataflow::Changes;
use arrow::array::{Array, AsArray, RecordBatch};
use arrow::compute::interleave_record_batch;
use arrow::datatypes::{Int32Type, Int64Type};
use datafusion::common::{Column, JoinType, ScalarValue};
use datafusion::logical_expr::{Expr, LogicalPlan, LogicalPlanBuilder, case, ident, lit};
use futures::future::ready;
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};

use super::cut::Cut;
use crate::context::Context;
use crate::events::Keys;
use crate::host::Freshness;
use crate::integers::{to_i32, to_i64};

/// Up to this many new events, only their keys are replayed. Those must fit into memory.
const CHANGED_KEYS_MAX: u64 = 100_000;

/// Changes whose rows begin with the columns that a query of the table has, the hidden ones too.
pub(crate) type ChangeStream = BoxStream<'static, Result<Changes, SqlError>>;

/// The number of a batch in [`Replay::batches`], and that of a row in it.
type RowIndex = (usize, usize);

struct Replay {
    table: Arc<Stream>,
    since: Frontier,
    /// The rows that the open key has from earlier batches, and then the batch that is applied.
    batches: Vec<RecordBatch>,
    /// The key whose events are being applied, and the version of its row.
    key: Vec<u8>,
    version: i64,
    /// The row of that key at `since`, and after the events so far.
    before: Option<RowIndex>,
    after: Option<RowIndex>,
    /// The changes of the keys that are complete.
    changes: Vec<(RowIndex, i64)>,
}

/// Returns the rows at a cut whose keys pass `filters`.
pub(super) async fn rows(
    context: &Context,
    cut: &Cut,
    filters: Vec<Expr>,
) -> Result<ChangeStream, SqlError> {
    let events = filters.into_iter().try_fold(events(context, cut)?, LogicalPlanBuilder::filter)?;
    replay(context, &cut.stream, events, Frontier::default()).await
}

/// Returns the changes between two frontiers, or `None` if the log does not have the first.
pub(crate) async fn changes(
    context: &Context,
    table: &Arc<Stream>,
    since: &Frontier,
    until: &Frontier,
) -> Result<Option<ChangeStream>, SqlError> {
    let pins = context.host.pin(table, &Freshness::Linearizable).await?;

    // A frontier from before a growth lacks the new partitions.
    let complete = |frontier: &Frontier| {
        let mut frontier = frontier.clone();
        let gained = pins.iter().map(|pin| pin.partition);
        frontier.include(gained.filter(|it| table.definition.first_partitions() <= it.0));
        frontier
    };
    let since = &complete(since);
    let until = &complete(until);
    let is_held = |partition: &PartitionNumber, start: Offset| {
        (start..=until.0[partition]).contains(&since.0[partition])
    };
    if !since.0.keys().eq(until.0.keys())
        || !pins.iter().all(|pin| is_held(&pin.partition, pin.start))
    {
        return Ok(None);
    }
    let cut = Cut { stream: Arc::clone(table), pins, frontier: until.clone(), newest: None };
    let mut events = events(context, &cut)?;

    let mut new = cut.earlier();
    for pin in &mut new {
        pin.start = since.0[&pin.partition];
    }
    if new.iter().map(|pin| pin.end.since(pin.start)).sum::<u64>() <= CHANGED_KEYS_MAX {
        let keys = |side: &'static str| {
            Vec::from_iter(key_names(table).map(|key| Column::new(Some(side), key)))
        };
        let changed = context.scan_events(table, &new)?.filter(ident(SNAPSHOT).is_null())?;
        let changed = changed.project(key_names(table).map(ident))?.distinct()?.alias("changed")?;
        let all = events.alias("all")?.build()?;
        events = changed.join(all, JoinType::RightSemi, (keys("changed"), keys("all")), None)?;
    }
    replay(context, table, events, since.clone()).await.map(Some)
}

pub(super) fn key_names(table: &Stream) -> impl Iterator<Item = String> {
    let definition = &table.definition;
    definition.partition_by.iter().map(|key| definition.schema.columns()[*key].name.clone())
}

/// Plans the events that lead to the rows at a cut. Their `_offset` is the version that they write.
fn events(context: &Context, cut: &Cut) -> Result<LogicalPlanBuilder, SqlError> {
    let shaped = |events: LogicalPlanBuilder, version: Expr, expected: Expr| {
        let own = cut.stream.definition.schema.own_columns().iter().map(|it| ident(&it.name));
        let no_time = lit(ScalarValue::TimestampMicrosecond(None, None));
        let hidden = [ident(PARTITION), version.alias(OFFSET), no_time.alias(APPENDED_AT)];
        events.project(own.chain(hidden).chain([ident(DELETED), expected.alias(REPLACES)]))
    };
    let written = context.scan_events(&cut.stream, &cut.earlier())?;
    let written =
        shaped(written.filter(ident(SNAPSHOT).is_null())?, ident(OFFSET), ident(REPLACES))?;
    if !cut.is_trimmed() {
        return Ok(written);
    }

    // A compacted partition starts at a snapshot, whose rows may lie beyond the cut.
    let mut start = case(ident(PARTITION));
    for pin in &cut.pins {
        start = start.when(lit(to_i32(pin.partition)), lit(to_i64(pin.start)));
    }
    let is_repeated = ident(SNAPSHOT).eq(start.end()?).and(ident(DELETED).is_not_true());
    let repeated = context.scan_events(&cut.stream, &cut.pins)?.filter(is_repeated)?;
    let repeated: LogicalPlan =
        shaped(repeated, ident(REPLACES), lit(ScalarValue::Int64(None)))?.build()?;
    Ok(written.union(repeated)?)
}

async fn replay(
    context: &Context,
    table: &Arc<Stream>,
    events: LogicalPlanBuilder,
    since: Frontier,
) -> Result<ChangeStream, SqlError> {
    // A key moves only to partitions with higher numbers.
    let order = Vec::from_iter(key_names(table).map(ident).chain([PARTITION, OFFSET].map(ident)));
    let sorted = context.run_plan(events.sort_by(order)?.build()?).await?;
    let mut replay = Replay {
        table: Arc::clone(table),
        since,
        batches: Vec::new(),
        key: Vec::new(),
        version: NO_ROW,
        before: None,
        after: None,
        changes: Vec::new(),
    };
    let with_end = sorted.map_ok(Some).chain(stream::iter([Ok(None)]));
    Ok(with_end.try_filter_map(move |batch| ready(replay.advance(batch))).boxed())
}

impl Replay {
    /// Takes the next events, or `None` at their end. Returns the changes that are complete.
    fn advance(&mut self, events: Option<RecordBatch>) -> Result<Option<Changes>, SqlError> {
        match events {
            Some(events) => self.apply(events)?,
            None => self.finish_key(),
        }

        // Keep only the rows of the open key. They stay equal if they are the same row.
        let batches = std::mem::take(&mut self.batches);
        let mut keep = |(batch, row): RowIndex| {
            self.batches.push(batches[batch].slice(row, 1));
            (self.batches.len() - 1, 0)
        };
        let is_unchanged = self.before == self.after;
        self.before = self.before.map(&mut keep);
        self.after = if is_unchanged { self.before } else { self.after.map(keep) };

        if self.changes.is_empty() {
            return Ok(None);
        }
        let (indexes, weights): (Vec<_>, Vec<_>) = self.changes.drain(..).unzip();
        let rows = interleave_record_batch(&Vec::from_iter(&batches), &indexes)?;
        Ok(Some(Changes { rows, weights }))
    }

    fn apply(&mut self, events: RecordBatch) -> Result<(), SqlError> {
        let partitions = events[PARTITION].as_primitive::<Int32Type>();
        let versions = events[OFFSET].as_primitive::<Int64Type>();
        let expected = events[REPLACES].as_primitive::<Int64Type>();
        let deleted = events[DELETED].as_boolean();
        for (row, key) in Keys::of(&self.table, &events)?.iter().enumerate() {
            if key != self.key {
                self.finish_key();
                key.clone_into(&mut self.key);
            }
            if !takes_effect(expected.is_valid(row).then(|| expected.value(row)), self.version) {
                continue;
            }
            let is_deletion = deleted.is_valid(row) && deleted.value(row);
            self.version = if is_deletion { NO_ROW } else { versions.value(row) };
            self.after = (!is_deletion).then_some((self.batches.len(), row));

            let since = self.since.0.get(&PartitionNumber(partitions.value(row).unsigned_abs()));
            if since.is_some_and(|since| versions.value(row) < to_i64(*since)) {
                self.before = self.after;
            }
        }
        self.batches.push(events);
        Ok(())
    }

    fn finish_key(&mut self) {
        let before = self.before.take();
        let after = self.after.take();
        if before != after {
            self.changes.extend(before.map(|row| (row, -1)));
            self.changes.extend(after.map(|row| (row, 1)));
        }
        self.version = NO_ROW;
    }
}
