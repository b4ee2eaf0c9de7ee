//! Finds the events that end [loads](crate::loads) in the log of a table.

use std::sync::Arc;

use alluvium_core::schema::table::{LOAD_END, REPLACES, SNAPSHOT};
use alluvium_core::stream::Stream;
use alluvium_formats::columns::{APPENDED_AT, OFFSET, PARTITION, scan_schema};
use alluvium_sql::error::SqlError;
use arrow::array::AsArray;
use arrow::datatypes::{Int32Type, Int64Type, TimestampMicrosecondType};
use futures::TryStreamExt;

use crate::host::DataflowHost;
use crate::loads::LoadedRows;
use crate::pins::PartitionPin;

/// Returns the loads that end among the pinned events of a table.
pub(crate) async fn find(
    host: &dyn DataflowHost,
    table: &Arc<Stream>,
    pins: &[PartitionPin],
) -> Result<Vec<LoadedRows>, SqlError> {
    let mut loads = Vec::new();
    if pins.iter().all(|pin| pin.start == pin.end) {
        return Ok(loads);
    }
    let schema = scan_schema(&table.definition.schema);
    let mut columns = Vec::new();
    for name in [REPLACES, SNAPSHOT, PARTITION, OFFSET, APPENDED_AT] {
        columns.push(schema.index_of(name)?);
    }

    let mut batches = host.read_events(table, pins, &columns).await?;
    while let Some(batch) = batches.try_next().await? {
        let counts = batch[REPLACES].as_primitive::<Int64Type>();
        let snapshots = batch[SNAPSHOT].as_primitive::<Int64Type>();
        let partitions = batch[PARTITION].as_primitive::<Int32Type>();
        let offsets = batch[OFFSET].as_primitive::<Int64Type>();
        let times = batch[APPENDED_AT].as_primitive::<TimestampMicrosecondType>();
        for (row, snapshot) in snapshots.iter().enumerate() {
            if snapshot == Some(LOAD_END) {
                let end = offsets.value(row);
                loads.push(LoadedRows {
                    table: table.id,
                    partition: partitions.value(row),
                    offsets: end - counts.value(row)..end,
                    committed_at: times.value(row),
                });
            }
        }
    }
    Ok(loads)
}
