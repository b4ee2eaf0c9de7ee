//! Turns the records and offsets of a transaction into the events of its commit.

use std::collections::BTreeMap;
use std::sync::Arc;

use alluvium_core::codec::Malformed;
use alluvium_core::ids::{PartitionNumber, StreamId};
use alluvium_core::transactional_producer::{BYTES_MAX, OpenTransaction, StagedBatch};
use alluvium_formats::rows;
use alluvium_query::SqlError;
use alluvium_runtime::ingest::ClientRows;
use alluvium_runtime::ingest::streams::ServedStream;
use arrow::array::RecordBatch;
use tokio::sync::{Semaphore, SemaphorePermit};

use super::writes::Writes;
use super::{Result, TransactionalId};
use crate::node::Node;
use crate::subscription::consumers::{Commit, Consumers, POSITIONS, position_row};

/// The bytes of records that all commits of the node may have in memory.
static MEMORY: Semaphore = Semaphore::const_new(BYTES_MAX as usize);

/// Waits until the records of a transaction may be read into memory.
pub(super) async fn reserve_memory(open: &OpenTransaction) -> SemaphorePermit<'static> {
    let byte_count = open.byte_count.min(BYTES_MAX) as u32;
    MEMORY.acquire_many(byte_count).await.expect("the semaphore is never closed")
}

pub(super) async fn write_records(
    id: TransactionalId<'_>,
    writes: &mut Writes<'_>,
    batches: Vec<StagedBatch>,
) -> Result<()> {
    // Another node may have taken the batches under a newer catalog.
    id.node.meta.catch_up().await.map_err(SqlError::unavailable)?;
    let streams = id.node.streams.all();

    let mut by_stream: BTreeMap<StreamId, Vec<StagedBatch>> = BTreeMap::new();
    for batch in batches {
        by_stream.entry(batch.stream).or_default().push(batch);
    }
    // As in Kafka, the records of a deleted topic go with it, and the others commit.
    for served in streams.values() {
        if let Some(batches) = by_stream.remove(&served.stream.id) {
            write_stream(id, writes, served, batches).await?;
        }
    }
    Ok(())
}

async fn write_stream(
    id: TransactionalId<'_>,
    writes: &mut Writes<'_>,
    served: &Arc<ServedStream>,
    batches: Vec<StagedBatch>,
) -> Result<()> {
    // The stream may have become a mirror since it took the batches.
    id.node.appends.check_not_copy(&served.stream).await?;
    let definition = &served.stream.definition;
    let mut by_partition: BTreeMap<Option<PartitionNumber>, Vec<RecordBatch>> = BTreeMap::new();
    for batch in batches {
        let chosen = definition.partition_by.is_empty().then_some(batch.partition);
        let events = events_of(served, batch)?;
        by_partition.entry(chosen).or_default().push(events);
    }
    for (chosen, mut events) in by_partition {
        // The policies of a table depend on the rows that are replaced now.
        if definition.schema.is_table() {
            let all = rows::concat(&served.log_schema, &events);
            writes.lock(&served.stream, &all).await?;
            events = vec![id.node.appends.guard_records(id.by, served, all).await?];
        }
        writes.add(&served.stream, events, chosen)?;
    }
    Ok(())
}

/// Decodes a batch. If its stream has been altered, it is read like the events from before that.
fn events_of(served: &ServedStream, batch: StagedBatch) -> Result<RecordBatch> {
    let schema = Arc::clone(&served.log_schema);
    if batch.payload.is_empty() {
        return Ok(RecordBatch::new_empty(schema));
    }
    let stored = rows::decode_any_payload(batch.payload);
    let stored = stored.map_err(|error| Malformed::inconsistent(error.to_string()))?;
    let mut columns = Vec::new();
    for (index, field) in schema.fields().iter().enumerate() {
        let at = served.layout.locate(index, stored.schema_ref()).map_err(SqlError::unavailable)?;
        let found = at.map(|at| stored.column(at));
        columns.push(served.layout.values(index, found, stored.num_rows(), field.data_type())?);
    }
    Ok(RecordBatch::try_new(schema, columns)?)
}

pub(super) async fn write_offsets(
    node: &Node,
    writes: &mut Writes<'_>,
    open: &OpenTransaction,
) -> Result<()> {
    if open.offsets.is_empty() {
        return Ok(());
    }
    Consumers::of(node).create(POSITIONS).await?;
    let table = node.appends.stream(POSITIONS.0).await?;
    let mut lines = String::new();
    for (place, (next, metadata)) in open.offsets.clone() {
        let commit = Commit { stream: place.stream, partition: place.partition, next, metadata };
        lines += &position_row(&place.group, &commit).to_string();
    }
    let rows = ClientRows::Json(lines.into());
    let events = super::table::events(node, &table, rows).await?;
    writes.lock(&table.stream, &events).await?;
    writes.add(&table.stream, vec![events], None)
}
