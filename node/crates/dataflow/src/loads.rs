//! Gives the rows of a [load](alluvium_core::transaction::Load) the time of its commit.
//!
//! In the log, they have the times at which they were staged. An event between such a time and the
//! commit would meet them on a node that joins it later, and miss them on one that joins it at
//! once. The event that [ends a load](alluvium_core::schema::table) has the commit time, and is
//! released together with the rows. A copy looks for it before it applies any of them.

use std::ops::Range;
use std::sync::Arc;

use alluvium_core::ids::StreamId;
use alluvium_formats::columns::{APPENDED_AT, OFFSET, PARTITION};
use alluvium_sql::error::SqlError;
use arrow::array::{AsArray, RecordBatch, TimestampMicrosecondArray};
use arrow::datatypes::{Int32Type, Int64Type, TimestampMicrosecondType};

/// The rows of one load in one partition, in the values of the hidden columns.
#[derive(Clone, Debug)]
pub(crate) struct LoadedRows {
    pub table: StreamId,
    pub partition: i32,
    pub offsets: Range<i64>,
    pub committed_at: i64,
}

/// Replaces the append times of loaded rows among some events of a table. Only the scan of a
/// temporal join has these times.
pub(crate) fn with_commit_times(
    loads: &[LoadedRows],
    table: StreamId,
    events: RecordBatch,
) -> Result<RecordBatch, SqlError> {
    let schema = events.schema();
    let found = schema.column_with_name(APPENDED_AT).filter(|_| !loads.is_empty());
    let Some((column, field)) = found else { return Ok(events) };

    let partitions = events[PARTITION].as_primitive::<Int32Type>().values();
    let offsets = events[OFFSET].as_primitive::<Int64Type>().values();
    let mut times =
        events[APPENDED_AT].as_primitive::<TimestampMicrosecondType>().values().to_vec();
    for load in loads.iter().filter(|load| load.table == table) {
        for (row, time) in times.iter_mut().enumerate() {
            if partitions[row] == load.partition && load.offsets.contains(&offsets[row]) {
                *time = load.committed_at;
            }
        }
    }

    let times = TimestampMicrosecondArray::from(times).with_data_type(field.data_type().clone());
    let mut columns = events.columns().to_vec();
    columns[column] = Arc::new(times);
    Ok(RecordBatch::try_new(schema, columns)?)
}
