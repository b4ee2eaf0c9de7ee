//! Shows a transaction its own writes.
//!
//! The overlay is an ordinary plan, so filters still reach the scan of the committed rows:
//!
//! ```text
//! table:  (committed rows ANTI JOIN written keys) UNION ALL written rows
//! stream: (committed events UNION ALL written events) ANTI JOIN deleted positions
//! ```

use std::sync::Arc;

use alluvium_core::schema::table::{DELETED, REPLACES};
use alluvium_core::stream::Stream;
use alluvium_dialect::planned_table::PlannedTable;
use alluvium_formats::rows::partitions_of;
use alluvium_formats::value::Value;
use alluvium_sql::error::SqlError;
use alluvium_sql::settings::UTC;
use alluvium_views::dataflow::conform;
use arrow::array::{
    ArrayRef, AsArray, BooleanArray, Int32Array, Int64Array, NullArray, RecordBatch,
    TimestampMicrosecondArray,
};
use arrow::compute::{concat_batches, filter_record_batch, not};
use arrow::datatypes::SchemaRef;
use chrono::Utc;
use datafusion::common::{Column, JoinType};
use datafusion::datasource::{MemTable, TableProvider, provider_as_source};
use datafusion::logical_expr::LogicalPlanBuilder;

use super::buffer::{Buffer, UNCOMMITTED};
use crate::events::Keys;
use crate::integers::to_i32;
use crate::scan::table::HiddenColumns;
use crate::views::dataflow::tables::event_columns;

/// Returns a stream or table as the transaction sees it. `committed` has the hidden columns.
pub(crate) fn table(
    buffer: &mut Buffer,
    committed: Arc<dyn TableProvider>,
    hidden: HiddenColumns,
) -> Result<Arc<dyn TableProvider>, SqlError> {
    let stream = Arc::clone(buffer.stream());
    let schema = committed.schema();
    let events = buffer.current_events()?;
    let mut plan = LogicalPlanBuilder::scan("committed", provider_as_source(committed), None)?;
    if stream.definition.schema.is_table() {
        let keys = as_rows(&stream, &events, &schema)?.project(&stream.definition.partition_by)?;
        let rows = as_rows(&stream, &without_deletions(&events)?, &schema)?;
        plan = except(plan, vec![keys])?.union(scan("written", vec![rows])?.build()?)?;
    } else {
        let rows = as_rows(&stream, &events, &schema)?;
        plan = except(plan.union(scan("written", vec![rows])?.build()?)?, buffer.deleted())?;
    }
    let shown = match hidden {
        HiddenColumns::Included => schema.fields().len(),
        HiddenColumns::Excluded => stream.definition.schema.own_columns().len(),
    };
    Ok(Arc::new(PlannedTable::new(plan.select(0..shown)?.build()?, None)))
}

/// Returns the rows of a table with `keys` as the transaction sees them, given the committed ones.
pub(crate) fn rows(
    buffer: &mut Buffer,
    keys: &Keys,
    committed: &RecordBatch,
) -> Result<RecordBatch, SqlError> {
    let table = Arc::clone(buffer.stream());
    let (is_replaced, _) = buffer.last_events_of(&Keys::of(&table, committed)?)?;
    let kept = filter_record_batch(committed, &not(&is_replaced)?)?;
    let (_, events) = buffer.last_events_of(keys)?;
    let written = as_rows(&table, &without_deletions(&events)?, committed.schema_ref())?;
    Ok(concat_batches(committed.schema_ref(), [&kept, &written])?)
}

/// The own columns of a written row, and the version that it replaces.
pub(crate) type WrittenRow = (Vec<Value>, Value);

/// Returns the row of one key, which has none after its deletion. Returns `None` if the transaction
/// has not written the key.
pub(crate) fn written_row(
    buffer: &mut Buffer,
    key: &[Value],
) -> Result<Option<Option<WrittenRow>>, SqlError> {
    let Some(mut event) = buffer.last_event(key)? else { return Ok(None) };
    let at = event_columns(buffer.stream());
    if event[at.deleted] == Value::Boolean(true) {
        return Ok(Some(None));
    }
    let version = event.swap_remove(at.replaces);
    event.truncate(at.deleted);
    Ok(Some(Some((event, version))))
}

fn without_deletions(events: &RecordBatch) -> Result<RecordBatch, SqlError> {
    let deleted = events[DELETED].as_boolean().iter();
    let is_kept: BooleanArray = deleted.map(|deleted| Some(deleted != Some(true))).collect();
    Ok(filter_record_batch(events, &is_kept)?)
}

/// Converts events to `schema`, which has the stream's own and hidden columns. A row of a table
/// shows the version that it replaces.
fn as_rows(
    stream: &Stream,
    events: &RecordBatch,
    schema: &SchemaRef,
) -> Result<RecordBatch, SqlError> {
    let count = events.num_rows();
    let hidden: [ArrayRef; 3] = if stream.definition.schema.is_table() {
        let partitions = partitions_of(&stream.definition, events, 0).into_iter().map(to_i32);
        [
            Arc::new(Int32Array::from_iter_values(partitions)),
            Arc::clone(&events[REPLACES]),
            Arc::new(NullArray::new(count)),
        ]
    } else {
        let now = TimestampMicrosecondArray::from_value(Utc::now().timestamp_micros(), count);
        [
            Arc::new(Int32Array::from_value(UNCOMMITTED, count)),
            Arc::new(Int64Array::from_iter_values((0..).take(count))),
            Arc::new(now.with_timezone(UTC)),
        ]
    };
    let own = &events.columns()[..stream.definition.schema.own_columns().len()];
    Ok(conform(schema, [own, &hidden].concat(), count)?)
}

/// Removes the rows that equal one of `removed` in the columns of the same names.
fn except(
    plan: LogicalPlanBuilder,
    removed: Vec<RecordBatch>,
) -> Result<LogicalPlanBuilder, SqlError> {
    let Some(schema) = removed.first().map(RecordBatch::schema) else { return Ok(plan) };
    let columns = |table: &str| {
        Vec::from_iter(schema.fields().iter().map(|field| Column::new(Some(table), field.name())))
    };
    let removed = scan("removed", removed)?.build()?;
    let on = (columns("kept"), columns("removed"));
    Ok(plan.alias("kept")?.join(removed, JoinType::LeftAnti, on, None)?)
}

fn scan(name: &str, batches: Vec<RecordBatch>) -> Result<LogicalPlanBuilder, SqlError> {
    let table = MemTable::try_new(batches[0].schema(), vec![batches])?;
    Ok(LogicalPlanBuilder::scan(name, provider_as_source(Arc::new(table)), None)?)
}
