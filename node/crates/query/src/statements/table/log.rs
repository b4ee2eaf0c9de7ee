//! Reads a range of a table's log, for the source that writes it.

use std::sync::Arc;

use alluvium_core::schema::table::SNAPSHOT;
use alluvium_core::stream::{Frontier, Stream};
use alluvium_sql::error::SqlError;
use arrow::array::RecordBatch;
use arrow::compute::{filter_record_batch, is_null};
use futures::StreamExt;

use crate::context::Context;
use crate::host::Freshness;
use crate::output::BatchStream;
use crate::views::dataflow::tables::event_columns;

pub(crate) async fn between(
    context: &Context,
    table: &Arc<Stream>,
    names: Vec<String>,
    from: &Frontier,
    to: Frontier,
) -> Result<BatchStream, SqlError> {
    let mut pins = context.host.pin(table, &Freshness::AsOf(vec![(table.id, to)])).await?;
    for pin in &mut pins {
        pin.start = pin.start.max(from.0.get(&pin.partition).copied().unwrap_or_default());
    }
    pins.retain(|pin| pin.start < pin.end);
    if pins.is_empty() {
        return Ok(crate::output::ready(Vec::new()));
    }
    let at = event_columns(table);
    let mut columns = vec![at.deleted, at.snapshot, at.offset];
    columns.extend(names.iter().filter_map(|name| table.definition.schema.position(name)));
    columns.sort_unstable();
    let events = context.log().read(table, &pins, &columns).await?;
    Ok(events.map(|events| without_snapshots(&events?)).boxed())
}

fn without_snapshots(events: &RecordBatch) -> Result<RecordBatch, SqlError> {
    Ok(filter_record_batch(events, &is_null(&events[SNAPSHOT])?)?)
}
